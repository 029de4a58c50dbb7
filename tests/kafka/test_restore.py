"""A cluster is killed, and stock clients go on in a smaller one that is restored from the bucket."""

import contextlib
import json
import re
import shutil

import confluent_kafka
import pytest

from backups import (
    CLONE_WARNING,
    TIERED,
    add_broker,
    attempt,
    committed,
    confirm_configs,
    create,
    delete_topic,
    finding,
    growing,
    next_catalog,
    ranges,
    rejection,
    replicas,
    restore,
    running,
    tier_status,
    upload,
    uploaded,
    values,
)
from clients import Confluent, KafkaPython, Record
from cluster import SOON_S, until

# These records fill several blocks of a snapshot.
STATES = [Record(b"%09d," % number * 1000, key=b"%d" % number) for number in range(300)]


def read(client, topic, count, start=0, committed_only=False):
    return [(it.offset, it.value) for it in client.consume(topic, {0: start}, count, committed_only=committed_only)]


@pytest.fixture(scope="module")
def bucket(tmp_path_factory):
    return tmp_path_factory.mktemp("bucket")


@pytest.fixture(scope="module")
def objects(binary, bucket, tmp_path_factory):
    """Fills the bucket, and kills the cluster. Returns the files of some objects."""
    with running(binary, tmp_path_factory.mktemp("old"), 3, bucket) as old:
        old.command("topic", "create", "orders", "clicks", "-p", 1, "-r", 3, *TIERED, "-c", "retention.ms=30d")
        old.command(
            "topic", "create", "states", "-p", 1, "-r", 3, "-c", "cleanup.policy=compact", "-c", "backup.enable=true"
        )
        old.command("topic", "create", "plain", "-p", 2, "-r", 3)
        client, files = Confluent(old.kafka), {}
        for end in (1, 2):
            client.produce("clicks", [Record(b"click")])
            files["clicks", end] = uploaded(old, bucket, "clicks", end)
        client.produce("states", STATES)
        producer = confluent_kafka.Producer({**client.config, "transactional.id": "writer"})
        producer.init_transactions(SOON_S)
        for value, end in [(b"aborted", producer.abort_transaction), (b"committed", producer.commit_transaction)]:
            producer.begin_transaction()
            for topic in ("orders", "states"):
                producer.produce(topic, value, b"key")
            producer.flush(SOON_S)
            end(SOON_S)
        uploaded(old, bucket, "orders", 4)
        files["states"] = uploaded(old, bucket, "states", 304, "snapshots/0")
        # The open transaction keeps offset 4 out of the bucket.
        producer.begin_transaction()
        producer.produce("orders", b"lost")
        producer.flush(SOON_S)
        old.command("user", "create", "alice", stdin=b"a long password\n")
        old.command("acl", "create", "--allow", "User:alice", "--operation", "read", "--topic", "orders")
        old.command("quota", "set", "--for-user", "alice", "producer_byte_rate=1MiB")
        old.command("queue", "create", "workers", "--topic", "clicks", "--from", "offset:1", "--attempts", 7)
        old.command("queue", "work", "workers", "--until-empty", "--", "sh", "-c", "exit 65")
        uploaded(old, bucket, "dlq.workers", 1)
        committed(old, "behind", "orders", 2)
        committed(old, "ahead", "orders", 5)
        until("a catalog with all groups", lambda: [it["groups"] for it in restore(old, "list")] == [3])
    return files


@pytest.fixture(scope="module")
def new(binary, bucket, objects, tmp_path_factory):
    with running(binary, tmp_path_factory.mktemp("new"), 2, bucket) as cluster:
        yield cluster


def from_old(cluster):
    """Selects the backup of the killed cluster. Without that, the name of a restored topic means that topic itself."""
    return ["--from", *(it["name"] for it in restore(cluster, "list") if not it["is_own"])]


def test_a_cluster_comes_back_and_repeating_the_restore_rewinds_nothing(new):
    restored = restore(new, "cluster")
    assert {it["name"]: it["partitions"][0]["end"] for it in restored["topics"]} == {
        "clicks": 2,
        "dlq.workers": 1,
        "orders": 4,
        "plain": 0,
        "states": 304,
    }
    assert [restored[it] for it in ("groups", "acls", "users", "quotas")] == [3, 1, 1, 1]
    assert (committed(new, "behind", "orders"), committed(new, "ahead", "orders")) == (2, 4)
    queue = json.loads(new.command("queue", "describe", "workers", "-o", "json"))
    assert queue["partitions"][0]["start"] == 2
    assert '"7"' in new.command("queue", "describe", "workers", "--configs", "-o", "json")
    assert json.loads(new.command("queue", "redrive", "workers", "-o", "json"))["redriven"] == 1
    assert new.command("queue", "work", "workers", "--until-empty", "--format", "%o").strip() == "1"
    client = Confluent(new.kafka)
    assert client.produce("orders", [Record(b"new")]) == [(0, 4)]
    assert read(client, "orders", 2, committed_only=True) == [(2, b"committed"), (4, b"new")]
    assert read(KafkaPython(new.kafka), "states", 2, start=299) == [(299, STATES[-1].value), (302, b"committed")]

    committed(new, "behind", "orders", 5)
    until("a backup of each cluster", lambda: len(restore(new, "list", "--from", "prod")) == 2)
    owners = restore(new, "take-over", "--force")
    assert {it["topic"]: it["state"] for it in owners} == dict.fromkeys(
        ["clicks", "dlq.workers", "orders", "states"], "owner"
    )
    again = restore(new, "cluster", "--own", "--force")
    assert all(it["existed"] for it in again["topics"]) and again["groups"] == 0
    assert committed(new, "behind", "orders") == 5
    assert "topic orders owns its objects" in rejection(
        new, "topic", "orders", "--as", "second", "--own", "--force", *from_old(new)
    )
    new.command("tier", "flush", "orders")
    assert ranges(restore(new, "topic", "orders", "--as", "live")) == [(0, 5)]


def test_a_repeated_restore_warns_of_a_group_that_is_ahead_and_the_advice_rewinds_it(new):
    def warnings():
        done = attempt(new, "restore", "cluster")
        assert done.returncode == 0, done
        return done.stderr

    restore(new, "cluster")
    new.command("group", "delete", "behind", "--yes")
    with contextlib.closing(
        Confluent(new.kafka).consumer(**{"group.id": "behind", "auto.offset.reset": "latest"})
    ) as member:
        member.subscribe(["orders"])
        until("the member has joined", lambda: member.poll(0.05) or member.assignment())
        assert "the offsets of group behind are not restored" in warnings()
        member.commit(offsets=[confluent_kafka.TopicPartition("orders", 0, 4)], asynchronous=False)
    advice = re.search(
        r"group behind .* orders-0 is at 4 instead of 2\..*`highwater (.*)`, and repeat the restore", warnings()
    )
    assert advice and committed(new, "behind", "orders") == 4
    until("the group is deleted", lambda: attempt(new, *advice[1].split(), "--yes").returncode == 0)
    assert "group behind" not in warnings()
    assert committed(new, "behind", "orders") == 2


def test_a_snapshot_is_not_served_in_part_and_its_load_survives_kill_9(new, objects):
    intact = objects["states"].read_bytes()
    objects["states"].write_bytes(intact[:2_500_000] + b"corrupt" + intact[2_500_007:])
    restore(new, "topic", "states", "--as", "loading", *from_old(new))
    leader = new.brokers[new.leader("loading")]
    until(
        "the load stops", lambda: f"{objects['states'].name} is corrupt" in (leader.directory / "node.log").read_text()
    )
    assert "read from the bucket first" in str(new.describe("loading")["partitions"])
    for broker in new.brokers.values():
        broker.kill()
    objects["states"].write_bytes(intact)
    for broker in new.brokers.values():
        broker.start()
    client = Confluent(new.kafka)
    assert client.produce("loading", [Record(b"new", key=b"key")], **{"enable.idempotence": True}) == [(0, 304)]
    expected = [*enumerate(it.value for it in STATES), (302, b"committed"), (304, b"new")]
    assert read(client, "loading", len(expected), committed_only=True) == expected


@pytest.mark.parametrize("lost, left", [(1, (1, 2)), (2, (0, 1))])
def test_a_missing_object_fails_the_restore_unless_the_loss_is_accepted(new, objects, tmp_path, lost, left):
    file, command = objects["clicks", lost], ["topic", "clicks", "--as", f"without-{lost}", *from_old(new)]
    away = file.rename(tmp_path / "away")
    assert file.name in rejection(new, *command)
    restored = restore(new, *command, "--accept-loss")
    away.rename(file)
    assert ranges(restored) == [left]
    assert file.name in restored["warnings"][-1]
    for takeover in ([*command, "--own"], ["take-over", f"without-{lost}"]):
        assert f"without the offsets {lost - 1}..{lost}" in rejection(new, *takeover, "--force")


def test_records_that_expire_at_once_give_a_warning_and_stop_a_later_takeover(new):
    restored = restore(new, "topic", "clicks", "--as", "expiring", "-r", 1, "-c", "retention.ms=1", *from_old(new))
    assert "the offsets 0..2 of expiring-0 expire immediately by retention.ms=1" in restored["warnings"]
    again = ["topic", "clicks", "--as", "expiring", "--own", "--force"]
    assert "would be deleted from the bucket" in rejection(new, *again)
    assert "without retention.ms=-1" in rejection(new, *again, "-c", "retention.ms=-1")
    assert "without replication factor 2" in rejection(new, *again, "-r", "2")
    until("the records expire", lambda: tier_status(new, "expiring")["start_offset"] == 2)
    new.command("topic", "alter", "expiring", "-c", "retention.ms=-1")
    for takeover in (again, ["take-over", "expiring", "--force"]):
        assert "would be deleted from the bucket" in rejection(new, *takeover)


def test_the_times_of_backups_are_shown_and_checked(new):
    [old] = [it for it in restore(new, "list") if not it["is_own"]]
    assert {it["name"] for it in old["topics"] if it["uploaded_at"]} == {"clicks", "dlq.workers", "orders", "states"}
    too_early = ["--as", "early", "--before", "2020-01-01T00:00:00Z"]
    assert "state a later time" in rejection(new, "topic", "clicks", *too_early)
    assert "has no snapshot from before 2020" in rejection(new, "topic", "states", *too_early)


def test_a_corrupt_catalog_does_not_block_other_backups(new, bucket):
    [old] = [it for it in restore(new, "list") if not it["is_own"]]
    new.command("topic", "create", "mine", "-p", 1, "-r", 1)
    until("the topic is in the catalog", lambda: "'mine'" in str(restore(new, "list")))
    corrupt = bucket / old["catalog"].replace("/prod/", "/other/")
    corrupt.parent.mkdir(parents=True)
    corrupt.write_bytes(b"corrupt")
    try:
        assert "was not searched" in restore(new, "topic", "mine", "--as", "mine-2")["warnings"][0]
        assert "--from" in rejection(
            new, "topic", next(it["id"] for it in old["topics"] if it["name"] == "plain"), "--as", "plain-2"
        )
        restore(new, "topic", "plain", "--as", "plain-2", "--from", old["name"])
    finally:
        corrupt.unlink()


def test_the_deletion_of_a_topic_is_undone(new, bucket):
    def deletions():
        return [it["deleted_at"] for backup in restore(new, "list") for it in backup["topics"] if it["name"] == "oops"]

    new.command("topic", "create", "oops", "-p", 1, "-r", 2, *TIERED)
    client = Confluent(new.kafka)
    client.produce("oops", [Record(b"kept")])
    uploaded(new, bucket, "oops", 1)
    delete_topic(new, "oops")
    restore(new, "topic", "oops", "--own")
    assert read(client, "oops", 1) == [(0, b"kept")]
    until("the purge is cancelled", lambda: deletions() == [None])


def test_restored_metadata_gets_its_newer_configs_partitions_and_topics_back(binary, tmp_path):
    (bucket := tmp_path / "bucket").mkdir()
    with running(binary, tmp_path / "cluster", 1, bucket) as cluster:
        data = cluster.controller.directory / "data"
        cluster.command("topic", "create", "raised", "-r", 1, *TIERED, "-c", "retention.ms=1000")
        cluster.command("topic", "create", "enabled", "-r", 1, "-c", "retention.ms=-1")
        create(cluster, "grown", *TIERED)
        until("a catalog", lambda: restore(cluster, "list"))
        cluster.end()
        shutil.copytree(data, tmp_path / "copy")
        cluster.start()
        cluster.command("topic", "alter", "raised", "-c", "retention.ms=-1", "--yes")
        cluster.command("topic", "alter", "enabled", *TIERED)
        # The old retention would delete these records.
        records = [Record(b"%d" % number, timestamp=1000) for number in range(10)]
        for topic in ["raised", "enabled"]:
            Confluent(cluster.kafka).produce(topic, records)
            uploaded(cluster, bucket, topic, 10)
        cluster.command("topic", "alter", "grown", "--partitions", 2, "--yes")
        upload(cluster, "grown", "added", partition=1)
        create(cluster, "last", *TIERED)
        upload(cluster, "last", "created")
        next_catalog(cluster)
        cluster.end()
        shutil.rmtree(data)
        shutil.copytree(tmp_path / "copy", data)
        cluster.start()

        def tiers():
            rows = json.loads(cluster.command("tier", "status", "-o", "json"))
            return {row["topic"]: (row.get("start_offset"), row.get("end_offset")) for row in rows}

        for topic, configs in [("raised", ["-c", "retention.ms=-1"]), ("enabled", TIERED)]:
            until("the lost configs", lambda: re.search(f"other configs.* topic={topic} ", cluster.brokers[1].log()))
            cluster.command("topic", "alter", topic, *configs, "--yes")
        until("both tiers are found", lambda: tiers() == {"raised": (0, 10), "enabled": (0, 10), "grown": (0, 0)})
        assert read(Confluent(cluster.kafka), "raised", 10) == [(number, b"%d" % number) for number in range(10)]

        cluster.command("topic", "alter", "grown", "--partitions", 2, "--yes")
        until("the added partition finds its tier", lambda: tier_status(cluster, "grown", 1).get("end_offset") == 1)
        assert values(cluster, "grown", 1) == ["added"]
        catalog = re.search(r"is missing partitions.* topic=last .*catalog=(\S+)", cluster.brokers[1].log())[1]
        restore(cluster, "topic", "last", "--own", "--from", catalog)
        assert values(cluster, "last") == ["created"]
        confirm_configs(cluster)
        next_catalog(cluster)
        assert CLONE_WARNING not in cluster.brokers[1].log()


def test_a_partition_that_was_added_after_its_group_began_is_restored_with_offset_0(binary, tmp_path):
    (bucket := tmp_path / "bucket").mkdir()
    with running(binary, tmp_path / "old", 1, bucket) as old:
        create(old, "grown", *TIERED)
        upload(old, "grown", "read")
        committed(old, "billing", "grown", 1)
        old.command("topic", "alter", "grown", "--partitions", 2, "--yes")
        until("the group knows the partition", lambda: committed(old, "billing", "grown", partition=1) == 0)
        upload(old, "grown", "unread", partition=1)
        next_catalog(old)
    with running(binary, tmp_path / "new", 1, bucket) as new:
        restore(new, "cluster")
        assert [committed(new, "billing", "grown", partition=index) for index in (0, 1)] == [1, 0]


def test_a_restore_keeps_the_expired_jobs_of_a_queue_and_ends_only_its_own_pause(binary, tmp_path):
    (bucket := tmp_path / "bucket").mkdir()
    with running(binary, tmp_path / "old", 1, bucket) as old:
        create(old, "jobs", *TIERED)
        upload(old, "jobs", "done", "waiting")
        old.command("queue", "create", "workers", "--topic", "jobs", "--from", "offset:1")
        # These topics are restored between `jobs` and the groups, which gives retention time.
        old.command("topic", "create", *(f"later-{number}" for number in range(100)), "-p", 1, "-r", 1)
        next_catalog(old)
    with running(binary, tmp_path / "new", 1, bucket) as new:
        restored = restore(new, "cluster", "-c", "retention.ms=1")
        assert "Those from 1 on wait for a queue" in str(restored) and "stay paused" not in str(restored)
        until("the finished job expires", lambda: tier_status(new, "jobs")["start_offset"] > 0)
        assert values(new, "jobs") == ["waiting"]
        new.command("cluster", "config", "set", "log.deletion.paused=true")
        assert "stay paused" in attempt(new, "restore", "cluster").stderr
        until("deletion is still paused", lambda: finding(new, "deletion_paused"))


def test_a_restored_topic_gets_a_replica_on_a_broker_that_joins(binary, tmp_path):
    (bucket := tmp_path / "bucket").mkdir()
    with running(binary, tmp_path / "old", 1, bucket) as old:
        create(old, "orders", *TIERED)
        upload(old, "orders", "first")
        next_catalog(old)
    with growing(binary, tmp_path / "new", 1, bucket) as new:
        restore(new, "cluster")
        add_broker(new)
        until("a second replica", lambda: replicas(new, "orders") == {1, 2})
