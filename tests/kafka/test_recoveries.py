"""One broker recovers from deletions and from lost objects, by the steps of the guides."""

import contextlib
import re
import shutil
import subprocess

import confluent_kafka
import pytest

from backups import (
    SNAPSHOTS,
    TIERED,
    attempt,
    create,
    delete_records,
    delete_topic,
    finding,
    next_catalog,
    ranges,
    rejection,
    restart,
    restore,
    restore_point,
    running,
    tier_status,
    upload,
    uploaded,
    values,
)
from clients import Confluent, Record, take
from cluster import SOON_S, until


@pytest.fixture(scope="module")
def bucket(tmp_path_factory):
    return tmp_path_factory.mktemp("bucket")


@pytest.fixture(scope="module")
def cluster(binary, bucket, tmp_path_factory):
    with running(binary, tmp_path_factory.mktemp("recoveries"), 1, bucket) as started:
        yield started


@contextlib.contextmanager
def librdkafka(cluster, topic):
    """Yields a function that sends one value, and waits for its acknowledgement."""
    config = {"enable.idempotence": True, "topic.metadata.propagation.max.ms": 10 * SOON_S * 1000}
    producer = confluent_kafka.Producer(Confluent(cluster.kafka).config | config)

    def send(value):
        errors = []
        producer.produce(topic, value, on_delivery=lambda error, _: errors.append(error))
        producer.flush(SOON_S)
        assert errors == [None]

    yield send


@contextlib.contextmanager
def command_line(cluster, topic):
    """Like `librdkafka`, with one process of `highwater produce`."""
    command = [cluster.binary, "produce", topic, "--report", "--timeout", str(SOON_S), "-b", cluster.bootstrap]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:

        def send(value):
            print(value, file=process.stdin, flush=True)
            assert process.stdout.readline()

        yield send
    assert process.returncode == 0


@pytest.mark.parametrize("producer", [librdkafka, command_line])
def test_a_producer_that_runs_across_a_deletion_and_a_restore_loses_nothing(cluster, bucket, producer):
    topic, sent = producer.__name__, [str(number) for number in range(10)]
    create(cluster, topic, *TIERED)
    with producer(cluster, topic) as send:
        # A broker remembers five batches of a producer. `highwater produce` uses their sequence numbers again in the
        # restored topic.
        for value in sent[:3]:
            send(value)
        uploaded(cluster, bucket, topic, 3)
        # The restore loses a record that is not uploaded, so librdkafka's next sequence number does not continue the
        # restored ones.
        cluster.command("topic", "alter", topic, "-c", "remote.log.copy.disable=true")
        until("uploads are paused", lambda: tier_status(cluster, topic)["paused"])
        send("lost")
        delete_topic(cluster, topic)
        restore(cluster, "topic", topic, "--own")
        # Meanwhile the producer gets the new metadata. A record for the deleted topic would rightly fail.
        next_catalog(cluster)
        for value in sent[3:]:
            send(value)
    assert values(cluster, topic) == sent


def test_a_copy_stores_the_records_of_a_producer_that_has_written_to_its_source(cluster, bucket):
    producer = confluent_kafka.Producer(Confluent(cluster.kafka).config | {"enable.idempotence": True})
    create(cluster, "source", *TIERED)
    producer.produce("source", "old")
    uploaded(cluster, bucket, "source", 1)
    next_catalog(cluster)
    restore(cluster, "topic", "source", "--as", "copy")
    producer.produce("copy", "new")
    assert producer.flush(SOON_S) == 0
    assert values(cluster, "copy") == ["old", "new"]


def test_a_restore_ends_before_a_gap_or_is_complete_once_the_object_is_back(cluster, bucket, tmp_path):
    create(cluster, "gap", *TIERED)
    upload(cluster, "gap", "a", "b", "c", "d")
    next_catalog(cluster)
    file = uploaded(cluster, bucket, "gap", 3)
    away = file.rename(tmp_path / "away")
    error = rejection(cluster, "topic", "gap", "--as", "whole")
    assert all(text in error for text in (file.name, "offsets 3..4", "--end-before-gap", "offsets 0..2")), error
    assert ranges(restore(cluster, "topic", "gap", "--as", "early", "--accept-loss", "--end-before-gap")) == [(0, 2)]
    upload(cluster, "early", "new")
    assert values(cluster, "early") == ["a", "b", "new"]
    away.rename(file)
    restore(cluster, "topic", "gap", "--as", "whole")
    assert values(cluster, "whole") == ["a", "b", "c", "d"]


@pytest.mark.parametrize("topic", ["brought-back", "given-up"])
def test_a_consumer_waits_at_a_missing_object_until_it_is_back_or_discarded(cluster, bucket, tmp_path, topic):
    create(cluster, topic, *TIERED, "-c", "local.retention.ms=1", "-c", "segment.ms=1")
    upload(cluster, topic, "a", "b", "c")
    until("the records have left the disk", lambda: tier_status(cluster, topic)["local_start_offset"] >= 2)
    file = uploaded(cluster, bucket, topic, 2)
    away = file.rename(tmp_path / "away")
    with contextlib.closing(Confluent(cluster.kafka).consumer(**{"auto.offset.reset": "earliest"})) as consumer:
        consumer.assign([confluent_kafka.TopicPartition(topic, 0, 1)])
        until("a finding names the object", lambda: file.name in finding(cluster, "tier_object_missing"))
        if topic == "brought-back":
            away.rename(file)
            expected = [b"b", b"c"]
        else:
            delete_records(cluster, topic, file.name.split("-")[0])
            expected = [b"c"]
        assert take(len(expected), lambda: [message.value() for message in consumer.consume(10, 0.1)]) == expected


def test_a_copy_undoes_delete_records_while_the_objects_wait_for_their_deletion(cluster):
    create(cluster, "trimmed", *TIERED)
    upload(cluster, "trimmed", "a", "b")
    before = restore_point(cluster)
    delete_records(cluster, "trimmed", 1)
    upload(cluster, "trimmed", "c")
    cluster.command("topic", "alter", "trimmed", "--partitions", 2)
    upload(cluster, "trimmed", "d", partition=1)
    next_catalog(cluster)
    assert ranges(
        restore(cluster, "topic", "trimmed", "--as", "untrimmed", "--before", before, "-c", "retention.ms=-1")
    ) == [(0, 3), (0, 1)]
    assert (values(cluster, "trimmed"), values(cluster, "untrimmed")) == (["b", "c"], ["a", "b", "c"])


def test_an_older_snapshot_replaces_a_corrupt_one(cluster, bucket):
    create(cluster, "states", *SNAPSHOTS)
    cluster.command("produce", "states", "--key", "key", "--value", "older")
    uploaded(cluster, bucket, "states", 1, "snapshots/0")
    before = restore_point(cluster)
    cluster.command("produce", "states", "--key", "key", "--value", "newer")
    newest = uploaded(cluster, bucket, "states", 2, "snapshots/0")
    newest.write_bytes(newest.read_bytes().replace(b"newer", b"wrong"))
    restore(cluster, "topic", "states", "--as", "stalled")
    until("a finding names the snapshot", lambda: newest.name in finding(cluster, "restore_stalled"))
    cluster.command("topic", "delete", "stalled", "--yes")
    restore(cluster, "topic", "states", "--as", "stalled", "--before", before)

    newest.write_bytes(newest.read_bytes()[:-8])
    assert newest.name in rejection(cluster, "topic", "states", "--as", "without-footer")
    restore(cluster, "topic", "states", "--as", "without-footer", "--accept-loss")
    assert values(cluster, "stalled") == values(cluster, "without-footer") == ["older"]
    until("the finding is gone", lambda: not finding(cluster, "restore_stalled"))


def test_a_takeover_succeeds_after_records_have_expired_normally(cluster):
    create(cluster, "aging", *TIERED)
    upload(cluster, "aging", "a")
    topic_id = delete_topic(cluster, "aging")
    restore(cluster, "topic", "aging")
    cluster.command("topic", "alter", "aging", "-c", "retention.ms=1", "--yes")
    until("the record expires", lambda: tier_status(cluster, "aging").get("start_offset") == 1)
    assert restore(cluster, "take-over", "aging") == [{"topic": "aging", "state": "owner"}]
    until("the purge is cancelled", lambda: topic_id not in str(restore(cluster, "list")))


def test_a_restore_as_owner_needs_a_stated_retention_if_records_have_long_expired(cluster, bucket):
    create(cluster, "overdue", *TIERED, "-c", "retention.ms=1")
    command = ["topic", "overdue", "--own", "--before", restore_point(cluster)]
    cluster.command("topic", "alter", "overdue", "-c", "retention.ms=-1", "--yes")
    Confluent(cluster.kafka).produce("overdue", [Record(b"a", timestamp=1000)])
    uploaded(cluster, bucket, "overdue", 1)
    delete_topic(cluster, "overdue")
    assert "would be deleted from the bucket" in rejection(cluster, *command)
    restore(cluster, *command, "-c", "retention.ms=-1")
    assert values(cluster, "overdue") == ["a"]


def test_a_local_retention_without_tiering_gives_a_warning(cluster):
    for topic, options in [("untiered", []), ("tiered", TIERED)]:
        done = attempt(cluster, "topic", "create", topic, "-r", 1, "-c", "local.retention.ms=1h", *options)
        assert done.returncode == 0, done
        assert ("local.retention.ms has no effect without remote.storage.enable=true" in done.stderr) == (
            topic == "untiered"
        )


def test_the_copy_of_a_copy_survives_the_purge(cluster, bucket):
    for topic in ("first", "canary-1", "canary-2"):
        create(cluster, topic, *TIERED)
        upload(cluster, topic, "a")
    file = uploaded(cluster, bucket, "first", 1)
    delete_topic(cluster, "first")
    restore(cluster, "topic", "first", "--as", "look")
    upload(cluster, "look", "b")
    delete_topic(cluster, "look")
    restore(cluster, "topic", "look", "--as", "first", "--own")
    restart(cluster, deleted_topics_keep_ms=0)
    try:
        # The purge of the second canary proves that the pass which purged the first one is complete.
        for topic in ("canary-1", "canary-2"):
            canary = uploaded(cluster, bucket, topic, 1)
            cluster.command("topic", "delete", topic, "--yes")
            until("the canary is purged", lambda: not canary.exists())
        assert file.exists()
        assert values(cluster, "first") == ["a", "b"]
    finally:
        restart(cluster, deleted_topics_keep_ms=86_400_000)


def test_after_the_only_disk_is_lost_an_unclean_election_and_the_bucket_bring_the_records_back(binary, tmp_path):
    (bucket := tmp_path / "bucket").mkdir()
    with running(binary, tmp_path / "cluster", 1, bucket) as cluster:
        topics, broker = {"plain": [], "tiered": TIERED, "states": SNAPSHOTS}, cluster.brokers[1]
        for topic, options in topics.items():
            create(cluster, topic, *options)
            cluster.command("produce", topic, "-k", ":", stdin="1:a\n2:b\n")
        cluster.command("tier", "flush")
        broker.stop()
        shutil.rmtree(broker.directory / "data")
        restart(cluster)
        for topic in topics:
            cluster.command("topic", "elect-leaders", topic, "--unclean", "--yes")
            cluster.command("produce", topic, "--key", 3, "--value", "c")
        assert [values(cluster, topic) for topic in topics] == [["c"], ["a", "b", "c"], ["c"]]
        cluster.command("tier", "flush")
        warnings = restore(cluster, "topic", "states", "--as", "newest")["warnings"]
        before = re.search(r"--before (\S+) selects it", str(warnings))[1]
        restore(cluster, "topic", "states", "--as", "older", "--before", before)
        assert (values(cluster, "newest"), values(cluster, "older")) == (["c"], ["a", "b"])
