"""Mirrors of a scripted source, which sends what Apache Kafka or an attacker may send, and Highwater never does."""

import json
import random
import struct
import time
import zlib

import pytest

import mirrors
import wire
from clients import Confluent, KafkaPython, Record
from cluster import until
from loads import all_in_sync
from mirrors import Mirror, call_leader, copied_to, create_topic, fetched_batches, offsets, read, write
from scripted_source import Log, ScriptedSource

COMPACTED = {"cleanup.policy": "compact"}
TOPIC_AUTHORIZATION_FAILED = 29
GZIP, TRANSACTIONAL, CONTROL = 0x01, 0x10, 0x20
# The key and the value of a transaction marker.
COMMIT = {"attributes": TRANSACTIONAL | CONTROL, "key": struct.pack(">hh", 0, 1), "value": struct.pack(">hi", 0, 0)}


@pytest.fixture(scope="module")
def cluster(binary, tmp_path_factory):
    with mirrors.created(binary, tmp_path_factory.mktemp("target"), 3) as target:
        target.start()
        yield target


@pytest.fixture
def source():
    with ScriptedSource() as scripted:
        yield scripted


@pytest.fixture
def mirror(cluster, source, request):
    with Mirror(cluster, mirrors.name_of(request)) as new:
        new.point_at(source.address)
        yield new


def new_log(source, mirror, suffix="topic", **fields):
    """Creates a topic at the source. Returns its name and its log."""
    topic = mirror.named(suffix)
    source.logs[topic] = Log(**fields)
    return topic, source.logs[topic]


def until_fetched(log, times):
    count = log.fetches + times
    until(f"{times} more fetches", lambda: log.fetches >= count)


def assert_healthy(cluster, mirror):
    """Checks that each broker takes writes to an ordinary topic, and that all problems are the mirror's."""
    for broker in cluster.brokers.values():
        broker.check_running()
    topic = create_topic(cluster, f"own-{mirror.name}", 3)
    assert Confluent(cluster.kafka).produce(topic, [Record(b"v", partition=n) for n in range(3)]) == [
        (0, 0),
        (1, 0),
        (2, 0),
    ]

    def other_problems():
        findings = json.loads(cluster.command("explain", "--output", "json"))["findings"]
        return [
            it for it in findings if it["severity"] != "notice" and not it["code"].startswith(("mirror_", "source_"))
        ]

    until("the cluster has no other problem", lambda: not other_problems())


def test_gaps_between_and_within_batches_are_kept(source, cluster, mirror):
    topic, log = new_log(source, mirror, configs=COMPACTED)
    far = 5 << 31
    log.add(5)
    log.add(10, 1, deltas=[3], last_delta=9, attributes=GZIP)
    # Kafka keeps the last batch of a producer without its records.
    log.add(20, 0, last_delta=4, producer_id=7, epoch=0, sequence=0)
    log.add(30)
    log.add(far)
    mirror.run("create", "--wait")
    expected = read(cluster, topic)
    assert [(record.offset, record.value) for record in expected] == [
        (5, b"5"),
        (13, b"10"),
        (30, b"30"),
        (far, b"%d" % far),
    ]
    assert KafkaPython(cluster.kafka).consume(topic, {0: 0}, 4) == expected
    for offset, following in [(0, 5), (6, 10), (20, 30), (31, far)]:
        batches = fetched_batches(cluster, topic, offset)
        assert batches[0]["BaseOffset"] == following and all(batch["Count"] for batch in batches), batches
    mirror.run("verify")


def test_a_log_end_that_was_compacted_away_is_filled(source, cluster, mirror):
    """KAFKA-17076."""
    topic, log = new_log(source, mirror, configs=COMPACTED)
    log.add(0)
    log.end = 50
    mirror.run("create")
    mirror.until_copied(topic, 50)
    mirror.run("verify")
    # A new connection makes the mirror look for its last record, which lies before the filler.
    source.disconnect()
    log.add(50)
    mirror.until_copied(topic, 51)
    log.end = 60
    mirror.until_copied(topic, 60)
    mirror.run("cut-over", "--no-fence", "--force")
    assert Confluent(cluster.kafka).produce(topic, [Record(b"new", b"key")]) == [(0, 60)]
    assert offsets(cluster, topic) == [0, 50, 60]


def test_empty_throttled_responses_are_no_gap(source, cluster, mirror):
    topic, log = new_log(source, mirror, configs=COMPACTED)
    log.add(0)
    mirror.run("create", "--wait")
    source.throttle_ms = 30
    until_fetched(log, 2)
    log.add(1)
    log.add(2)
    started = time.monotonic()
    until_fetched(log, 30)
    assert time.monotonic() - started >= 0.5, "the mirror pauses as it is asked to"
    assert copied_to(mirror.topic(topic)) == [1]
    source.throttle_ms = 0
    mirror.until_copied(topic, 3)
    assert offsets(cluster, topic) == [0, 1, 2]


def test_empty_responses_are_no_gap_without_compaction(source, cluster, mirror):
    topic, log = new_log(source, mirror, overrides={"Records": b""})
    log.add(0, 3)
    mirror.run("create")
    until_fetched(log, 30)
    assert copied_to(mirror.topic(topic)) == [0]
    log.overrides = {}
    mirror.until_copied(topic, 3)
    assert offsets(cluster, topic) == [0, 1, 2]


def message_in_format_1(offset):
    checked = struct.pack(">bbqii", 1, 0, 1_500_000_000_000, -1, 3) + b"old"
    return struct.pack(">qiI", offset, len(checked) + 4, zlib.crc32(checked)) + checked


def test_an_old_message_format_stops_the_topic_at_its_offset(source, cluster, mirror):
    topic, log = new_log(source, mirror)
    log.add(0, 3)
    log.add_bytes(4, message_in_format_1(3))
    log.add(4)
    _, old = new_log(source, mirror, "old")
    old.add_bytes(1, message_in_format_1(0))
    assert any("message format 1" in warning for warning in mirror.json("create")["warnings"])
    assert "offset 3 has message format 1" in mirror.until_stopped(topic)
    assert offsets(cluster, topic) == [0, 1, 2]


def test_a_log_without_leader_epochs_is_copied_up_to_its_first_old_record(source, cluster, mirror):
    topic, log = new_log(source, mirror, configs={"message.format.version": "0.10.2-IV0"}, has_epochs=False)
    log.add(0, 3)
    assert any("raise it at the source" in warning for warning in mirror.json("create")["warnings"])
    mirror.until_copied(topic, 3)
    mirror.run("verify")
    log.add_bytes(4, message_in_format_1(3))
    assert "offset 3 has message format 1" in mirror.until_stopped(topic)


@pytest.mark.parametrize("has_epochs", [True, False])
def test_a_stale_high_watermark_is_no_divergence(source, cluster, mirror, has_epochs):
    topic, log = new_log(source, mirror, has_epochs=has_epochs)
    log.add(0, 3)
    mirror.run("create", "--wait")
    log.stale_high_watermark = 1
    log.leader_epoch += 1
    log.add(3)
    mirror.until_copied(topic, 4)


def test_a_topic_that_is_recreated_between_two_fetches_adds_no_record(source, cluster, mirror):
    topic, log = new_log(source, mirror)
    log.add(0, 3)
    mirror.run("create", "--wait")
    # The new topic has the same leader epoch, and a batch where the old one ends.
    recreated = Log()
    recreated.add(0, 3, value=b"new")
    recreated.add(3, 3, value=b"new")
    source.logs[topic] = recreated
    assert "created again" in mirror.until_stopped(topic)
    assert offsets(cluster, topic) == [0, 1, 2]


def test_a_topic_without_an_id_is_copied_with_a_warning(source, cluster, mirror):
    topic, log = new_log(source, mirror, topic_id=wire.NO_UUID)
    log.add(0, 3)
    assert any("no topic id" in warning for warning in mirror.json("create")["warnings"])
    mirror.until_copied(topic, 3)


def test_a_producer_id_of_this_cluster_stops_the_topic(source, cluster, mirror):
    own = create_topic(cluster, f"own-{mirror.name}")
    write(cluster, own, [0])
    next_id = fetched_batches(cluster, own, 0)[0]["ProducerId"] + 1
    topic, log = new_log(source, mirror)
    log.add(0, producer_id=0, epoch=0, sequence=0)
    log.add(1, producer_id=next_id, epoch=0, sequence=0)
    mirror.run("create")
    assert f"offset 1 has producer id {next_id}" in mirror.until_stopped(topic)
    assert offsets(cluster, topic) == [0]


def test_a_huge_log_start_offset_is_reached(source, cluster, mirror):
    start = 10**12
    topic, log = new_log(source, mirror, start=start)
    log.add(start, 2)
    mirror.run("create")
    assert mirror.until_copied(topic, start + 2)["missed_records"] is None
    until("the log starts as the source's", lambda: Confluent(cluster.kafka).ends(topic, 0) == (start, start + 2))
    assert offsets(cluster, topic) == [start, start + 1]
    until("all replicas are in sync", lambda: all_in_sync(cluster, topic))


def test_records_that_the_source_deleted_before_their_copy_are_reported(source, cluster, mirror):
    topic, log = new_log(source, mirror)
    log.add(0, 5)
    mirror.run("create", "--wait")
    later = Log(start=20, topic_id=log.topic_id)
    later.add(20)
    source.logs[topic] = later
    mirror.until_copied(topic, 21)
    assert "5 to 19" in mirror.topic(topic)["missed_records"]
    until("the log starts as the source's", lambda: Confluent(cluster.kafka).ends(topic, 0) == (20, 21))


def test_another_cluster_at_the_same_address_is_not_copied(source, cluster, mirror):
    topic, log = new_log(source, mirror)
    log.add(0)
    mirror.run("create", "--wait")
    source.cluster_id = "impostor"
    source.disconnect()
    mirror.until_source_problem("belongs to cluster impostor")
    log.add(1)
    other, _ = new_log(source, mirror, "other")
    assert "impostor" in mirror.rejection("cut-over", "--no-fence", "--force", "--abort-after", "1s")
    assert [(it["topic"], it["state"], copied_to(it)) for it in mirror.status()["topics"]] == [
        (topic, "following", [1])
    ]
    source.cluster_id = "scripted"
    mirror.until_copied(topic, 2)
    mirror.until_copied(other, 0)


def test_corrupt_responses_only_delay_the_copy(source, cluster, mirror):
    topic, log = new_log(source, mirror)
    log.add(0)
    mirror.run("create", "--wait")
    noise = random.Random(0).randbytes
    for offset, corrupt in enumerate(
        [
            lambda frame: frame[:8] + noise(len(frame) - 8),
            lambda frame: frame[:4] + noise(4) + frame[8:],
            lambda frame: struct.pack(">i", 2**31 - 1) + frame[4:],
            lambda frame: struct.pack(">i", -1) + frame[4:],
            lambda frame: struct.pack(">i", 18) + frame[4:18] + struct.pack(">i", 2**31 - 1),
            lambda frame: frame[:-1] + bytes([frame[-1] ^ 1]),
        ],
        start=1,
    ):
        source.corrupt = corrupt
        until_fetched(log, 1)
        log.add(offset)
        mirror.until_listed("topic", topic, f"reports corruption {offset}", lambda it: it["problem"])
        source.corrupt = None
        assert mirror.until_copied(topic, offset + 1)["state"] == "following"
    mirror.run("verify")
    assert_healthy(cluster, mirror)


# The options of batches at offset 1 that no correct broker has. Their CRCs are valid.
ODD_BATCHES = {
    "negative-producer": {"producer_id": -5, "epoch": 0, "sequence": 0},
    "highest-producer": {"producer_id": 2**63 - 1, "epoch": 2**15 - 1, "sequence": 2**31 - 1, "count": 2},
    "negative-epoch": {"producer_id": 1, "epoch": -7, "sequence": -7},
    "older-epoch": {"producer_id": 0, "epoch": 0, "sequence": 0},
    "sequence-gap": {"producer_id": 0, "epoch": 5, "sequence": 1000},
    "transaction-without-producer": {"attributes": TRANSACTIONAL},
    "open-with-negative-epoch": {"attributes": TRANSACTIONAL, "producer_id": 1, "epoch": -1, "sequence": 0},
    "open-with-highest-epoch": {"attributes": TRANSACTIONAL, "producer_id": 1, "epoch": 2**15 - 1, "sequence": 0},
    "open-with-negative-producer": {"attributes": TRANSACTIONAL, "producer_id": -5, "epoch": 0, "sequence": 0},
    "open-with-older-epoch": {"attributes": TRANSACTIONAL, "producer_id": 0, "epoch": 0, "sequence": 0},
    "marker-without-producer": COMMIT,
    "marker-without-transaction": COMMIT | {"producer_id": 9, "epoch": 0},
    "marker-without-key": COMMIT | {"producer_id": 0, "epoch": 5, "key": None},
    "marker-without-value": COMMIT | {"producer_id": 0, "epoch": 5, "value": None},
    "marker-of-unknown-type": COMMIT | {"producer_id": 0, "epoch": 5, "key": struct.pack(">hh", 0, 99)},
    "marker-without-record": COMMIT | {"producer_id": 0, "epoch": 5, "count": 0, "last_delta": 0},
    "two-markers": COMMIT | {"producer_id": 0, "epoch": 5, "count": 2},
    "control-without-transaction": COMMIT | {"attributes": CONTROL},
    "not-zstd": {"attributes": 4},
    "unknown-codec": {"attributes": 7},
    "trailing-bytes": {"trailer": b"\xff" * 9},
    "offset-outside-batch": {"deltas": [1000]},
    "widest-batch": {"last_delta": 2**31 - 1},
    "highest-timestamp": {"max_timestamp": 2**63 - 1},
    "lowest-timestamp": {"max_timestamp": -(2**63)},
}


def test_odd_batches_harm_no_broker(source, cluster, mirror):
    logs = {}
    for name, options in ODD_BATCHES.items():
        topic, logs[topic] = new_log(
            source, mirror, name, configs=COMPACTED | {"segment.ms": "1", "min.cleanable.dirty.ratio": "0"}
        )
        logs[topic].add(0, producer_id=0, epoch=5, sequence=0)
        logs[topic].add(1, **options)
        logs[topic].add(logs[topic].end)
    mirror.run("create")

    def is_settled(status):
        return all(it["problem"] or copied_to(it) == [logs[it["topic"]].end] for it in status["topics"])

    mirror.until("each topic is copied, or says why not", is_settled)
    # The check for divergence, the comparison and a recovery read the batches again.
    source.disconnect()
    assert mirror.attempt("verify").returncode in (0, 1, 4)
    cluster.brokers[2].kill()
    cluster.brokers[2].start()
    until("all replicas are in sync", lambda: all(all_in_sync(cluster, topic) for topic in logs))
    mirror.run("fail-over", "--yes")
    for topic in logs:
        [(_, offset)] = Confluent(cluster.kafka).produce(topic, [Record(b"new", b"new")])
        until(f"{topic} has no open transaction", lambda: last_stable_offset(cluster, topic) > offset, within_s=10)
    assert_healthy(cluster, mirror)


def last_stable_offset(cluster, topic):
    body = {"ReplicaId": -1, "IsolationLevel": 1, "Topics": [{"Name": topic, "Partitions": [{"Timestamp": -1}]}]}
    return call_leader(cluster, topic, "ListOffsets", 5, body)["Topics"][0]["Partitions"][0]["Offset"]


def test_absurd_offsets_harm_no_broker(source, cluster, mirror):
    highest = 2**63 - 1
    beyond_limit = [new_log(source, mirror, "batch"), new_log(source, mirror, "start", start=highest, end=highest)]
    beyond_limit[0][1].add(highest - 1)
    beyond_limit.append(new_log(source, mirror, "end", configs=COMPACTED, end=highest))
    lies = [
        {"HighWatermark": highest},
        {"LastStableOffset": highest},
        {"LastStableOffset": -highest},
        {"LogStartOffset": -highest},
    ]
    lying = [new_log(source, mirror, f"lie-{number}", overrides=lie) for number, lie in enumerate(lies)]
    for _, log in lying:
        log.add(0)
    mirror.run("create")
    for topic, _ in beyond_limit:
        assert "the limit is" in mirror.until_stopped(topic)
    for topic, _ in lying:
        mirror.until_copied(topic, 1)
        assert offsets(cluster, topic) == [0]
    # The table adds up the offsets.
    assert mirror.name in mirror.attempt("status").stdout
    assert_healthy(cluster, mirror)


def test_unrelated_groups_cost_few_requests(source, mirror):
    new_log(source, mirror)
    source.groups = [mirror.named(n) for n in range(2000)]
    mirror.run("create")
    until("all groups are read several times", lambda: sum(source.offset_fetches) >= 8000)
    assert len(source.offset_fetches) < sum(source.offset_fetches) / 50


def test_verify_fails_while_records_are_not_copied(source, mirror):
    topic, log = new_log(source, mirror)
    log.add(0, 3)
    log.add_bytes(9, b"")
    mirror.run("create")
    mirror.until_copied(topic, 3)
    verified = mirror.attempt("verify")
    assert verified.returncode == 4 and "offsets 3 to 8, which are not copied yet" in verified.stdout, verified


def test_an_unsupported_config_stops_a_cut_over_until_it_is_accepted(source, mirror):
    new_log(source, mirror, configs={"cleanup.policy": "archive"})
    assert "cleanup.policy=archive" in mirror.run("create", "--wait")
    assert "cleanup.policy=archive" in mirror.rejection("cut-over", "--no-fence")
    mirror.run("cut-over", "--no-fence", "--accept-loss")


def test_a_slow_tier_at_the_source_is_waited_for(source, mirror):
    topic, log = new_log(source, mirror, read_ms=900)
    log.add(0, 3)
    mirror.run("create")
    mirror.until_copied(topic, 3)
    source.disconnect()
    log.add(3)
    mirror.until_copied(topic, 4)


def test_partitions_that_keep_failing_share_their_look_ups(source, mirror):
    logs = dict(new_log(source, mirror, suffix=n) for n in range(60))
    for log in logs.values():
        log.add(0)
    mirror.run("create", "--wait")
    source.requests.clear()
    for log in logs.values():
        log.overrides = {"ErrorCode": TOPIC_AUTHORIZATION_FAILED, "Records": b""}
    until("each partition is checked three times", lambda: source.requests.count("Fetch") >= 180)
    assert source.requests.count("OffsetForLeaderEpoch") < 60
    for log in logs.values():
        log.overrides = {}
        log.add(1)
    for topic in logs:
        mirror.until_copied(topic, 2)


def test_records_that_kafka_streams_has_purged_are_not_missed(source, mirror):
    topic, log = new_log(source, mirror, suffix="by-key-repartition", configs={"retention.ms": "-1"})
    log.add(0, 5)
    mirror.run("create", "--wait")
    later = Log(start=20, topic_id=log.topic_id, configs=log.configs)
    later.add(20)
    source.logs[topic] = later
    mirror.until_copied(topic, 21)
    assert mirror.topic(topic)["missed_records"] is None
