"""Raw requests check what KafkaJS, kafka-go and franz-go rely on, although the protocol does not demand it."""

import itertools

import pytest

import wire
from backups import created, next_catalog, restart, restore, uploaded
from client import Client, error_codes
from cluster import until

PARTITIONS = (0, 1)
LARGE = 1 << 20
EARLIEST = -2
COMPACTED = {"cleanup.policy": "compact", "segment.bytes": "1024", "min.cleanable.dirty.ratio": "0"}

# The layout of each partition of the compacted topic. Two batches fill a segment.
#
#   0..12    an idempotent producer; only 0 and 7 have keys of their own. Its last batch stays without its record
#   12..18   a committed transaction; only 13 has a key of its own, and 17 is the marker
#   18..22   records without a producer, and the end of the first leader epoch
#   22..28   more of them; 27 has the last value of the common key
#   28..30   an aborted record in a segment of its own, and its marker
#
# A snapshot has neither aborted records nor markers, so the restored topic ends in fillers.
OWN_KEYS, SECOND_EPOCH, END = (0, 7, 13), 22, 30
COMPACTED_OFFSETS = [0, 7, 13, 17, 27, 28, 29]
RESTORED_OFFSETS = [0, 7, 13, 27]


@pytest.fixture(scope="module")
def bucket(tmp_path_factory):
    return tmp_path_factory.mktemp("bucket")


@pytest.fixture(scope="module")
def cluster(binary, bucket, tmp_path_factory):
    with created(binary, tmp_path_factory.mktemp("raw"), 1, bucket) as single:
        single.brokers[1].configure("broker", compaction_interval_ms=100)
        single.start()
        yield single


def begin(raw, name, partitions=(0,)):
    """Returns a new producer with an open transaction."""
    raw.call("FindCoordinator", 3, {"Key": raw.prefix + name, "KeyType": 1})
    producer = raw.init(None, name, timeout=600_000)
    assert not any(error_codes(raw.add_partitions(None, producer, partitions)))
    return producer


def fetch(raw, topic, offsets, max_bytes=LARGE, partition_max_bytes=LARGE, isolation=0):
    """Returns the response for each partition in `offsets`."""
    partitions = [
        {"Partition": index, "FetchOffset": offset, "PartitionMaxBytes": partition_max_bytes}
        for index, offset in offsets.items()
    ]
    response = raw.call(
        "Fetch",
        11,
        {"MaxBytes": max_bytes, "IsolationLevel": isolation, "Topics": [{"Topic": topic, "Partitions": partitions}]},
    )
    assert set(error_codes(response)) == {0}, response
    return {partition["PartitionIndex"]: partition for partition in response["Responses"][0]["Partitions"]}


def record_offsets(raw, partition):
    """Returns the offsets of a partition's records and markers. Each batch has at most one."""
    responses = [fetch(raw, raw.topic, {partition: offset})[partition] for offset in range(END)]
    return sorted(
        {
            batch["BaseOffset"]
            for response in responses
            for batch in wire.batch_headers(response["Records"])
            if batch["Count"]
        }
    )


@pytest.fixture(scope="module")
def raw(cluster):
    """A client whose topic has the layout above. The timestamp of a record is `base_time` plus its offset."""
    client = Client(cluster.kafka)
    # A search by time also finds markers, unless the records are later than these.
    client.base_time += 86_400_000
    client.create(len(PARTITIONS), COMPACTED | {"message.timestamp.after.max.ms": "-1"})

    def write(offsets, producer=None, size=400):
        for (sequence, offset), partition in itertools.product(enumerate(offsets), PARTITIONS):
            key = b"%d" % offset if offset in OWN_KEYS else b"common"
            assert client.produce(None, [offset], producer, sequence, partition=partition, key=key, value=bytes(size))

    def begin_leader_epoch():
        restart(cluster)
        client.disconnect()
        client.after_restart(len(PARTITIONS))

    write(range(12), client.init(None))
    write(range(12, 17), producer := begin(client, "committed", PARTITIONS))
    client.end(None, producer, True)
    write(range(18, SECOND_EPOCH))
    begin_leader_epoch()
    write(range(SECOND_EPOCH, 28))
    write([28], producer := begin(client, "aborted", PARTITIONS), size=800)
    client.end(None, producer, False)
    # The restart also empties the cache, which would serve the removed records for some more seconds.
    begin_leader_epoch()
    until("compaction", lambda: all(record_offsets(client, partition) == COMPACTED_OFFSETS for partition in PARTITIONS))
    yield client
    client.disconnect()


@pytest.fixture(scope="module", params=["compacted", "restored"])
def log(request, cluster, bucket, raw):
    """The name of a topic, and the offsets of the records and markers in each of its partitions."""
    if request.param == "compacted":
        return raw.topic, COMPACTED_OFFSETS
    cluster.command("topic", "alter", raw.topic, "-c", "backup.enable=true")
    for partition in PARTITIONS:
        uploaded(cluster, bucket, raw.topic, END, f"snapshots/{partition}")
    next_catalog(cluster)
    restore(cluster, "topic", raw.topic, "--as", "restored")
    raw.await_leaders(len(PARTITIONS), "restored")
    return "restored", RESTORED_OFFSETS


def assert_has_next_records(response, offset, stored):
    batches = list(wire.batch_headers(response["Records"]))
    expected = [(later, 1) for later in stored if later >= offset]
    assert (
        batches
        and [(batch["BaseOffset"], batch["Count"]) for batch in batches[: len(expected)]] == expected[: len(batches)]
    ), offset
    if len(batches) > len(expected):
        [filler] = batches[len(expected) :]
        assert (filler["Count"], filler["ProducerId"], filler["Attributes"]) == (0, -1, 0), offset
        assert filler["BaseOffset"] + filler["LastOffsetDelta"] + 1 == response["HighWatermark"] == END, offset


def test_a_fetch_from_any_offset_has_the_next_record_and_a_filler_only_at_the_end(raw, log):
    topic, stored = log
    for offset, max_bytes, isolation in itertools.product(range(END), (1, 100, 600, LARGE), (0, 1)):
        assert_has_next_records(fetch(raw, topic, {0: offset}, max_bytes, max_bytes, isolation)[0], offset, stored)


def test_a_fetch_of_several_partitions_has_no_empty_batch_before_a_record(raw, log):
    topic, stored = log
    for first, second, limits in itertools.product(
        range(END), (0, 1, 18, 28), [(2 * LARGE, LARGE), (LARGE, 1), (1, LARGE)]
    ):
        offsets = {0: first, 1: second}
        served = {
            partition: response
            for partition, response in fetch(raw, topic, offsets, *limits).items()
            if response["Records"]
        }
        # Only one batch of a response may exceed the limits.
        assert len(served) >= (2 if limits == (2 * LARGE, LARGE) else 1), (offsets, limits)
        for partition, response in served.items():
            assert_has_next_records(response, offsets[partition], stored)


def test_list_offsets_states_the_leader_epoch_of_the_record(raw, log):
    topic, (first, second, current) = log[0], raw.epochs
    assert first < second < current
    for timestamp, expected in [
        (EARLIEST, (0, first)),
        (raw.base_time + 7, (7, first)),
        (raw.base_time + 27, (27, second)),
    ]:
        [found] = raw.list_offsets(None, timestamp, topic=topic)["Topics"][0]["Partitions"]
        assert (found["Offset"], found["LeaderEpoch"]) == expected


def test_aborted_transactions_are_sorted_by_their_first_offset(cluster):
    client = Client(cluster.kafka)
    client.create()
    outer, inner = begin(client, "outer"), begin(client, "inner")
    for producer in (outer, inner):
        assert client.produce(None, producer=producer, sequence=0)
    for producer in (inner, outer):
        client.end(None, producer, False)
    until("both markers are written", lambda: fetch(client, client.topic, {0: 0})[0]["LastStableOffset"] == 4)
    aborted = fetch(client, client.topic, {0: 0}, isolation=1)[0]["AbortedTransactions"]
    assert aborted == [{"ProducerId": outer.id, "FirstOffset": 0}, {"ProducerId": inner.id, "FirstOffset": 1}]
    client.close()
