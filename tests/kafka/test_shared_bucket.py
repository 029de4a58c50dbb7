"""Clusters that share a bucket: rehearsals, clones and takeovers. Also brokers that should share one, and do not."""

import json
import os
import re
import shutil

import confluent_kafka
import pytest

from backups import (
    CLONE_WARNING,
    SNAPSHOTS,
    TIERED,
    attempt,
    committed,
    copy_disks,
    create,
    created,
    finding,
    kill,
    next_catalog,
    rejection,
    restart,
    restore,
    running,
    tier_status,
    upload,
    uploaded,
    values,
)
from clients import Confluent
from cluster import SOON_S, until


@pytest.fixture
def bucket(tmp_path_factory):
    return tmp_path_factory.mktemp("bucket")


@pytest.fixture(scope="module")
def flushed(binary, tmp_path_factory):
    """The bucket of a cluster that had the default intervals, and was killed right after `tier flush`."""
    bucket = tmp_path_factory.mktemp("flushed")
    with running(binary, tmp_path_factory.mktemp("source"), 1, bucket, intervals={}) as source:
        for topic, options in [("orders", TIERED), ("states", SNAPSHOTS), ("plain", [])]:
            create(source, topic, *options)
        # A partition's first snapshot and the catalog of a new topic need no flush. Those of the second round do.
        for offset, value in enumerate("ab", 1):
            for topic in ("orders", "states"):
                source.command("produce", topic, "--key", value, "--value", value)
            committed(source, "readers", "orders", offset)
            assert json.loads(source.command("tier", "flush", "-o", "json")) == {
                "partitions": 2,
                "skipped_topics": ["plain"],
            }
    return bucket


def modification_times(bucket):
    """Includes directories, whose times also show an object that was written and deleted again."""
    return {path: path.stat().st_mtime_ns for path in [bucket, *bucket.rglob("*")]}


def expire_all(cluster, topic):
    cluster.command("topic", "alter", topic, "-c", "retention.ms=1", "--yes")
    until(
        "all records expire",
        lambda: (status := tier_status(cluster, topic)).get("start_offset", -1) == status.get("end_offset"),
    )


def expire_repeatedly(cluster, topic):
    """Lets three objects expire in turn.

    A partition deletes at the interval at which it expires, so it has had its turns too.
    """
    # A broker deletes nothing until it has written catalogs.
    next_catalog(cluster)
    for _ in range(3):
        upload(cluster, topic, "expiring")
        expire_all(cluster, topic)


def test_a_rehearsal_has_all_that_was_flushed_and_writes_nothing(binary, flushed, tmp_path):
    before = modification_times(flushed)
    with running(
        binary, tmp_path, 1, flushed, read_only=True, delete_delay_ms=0, deleted_topics_keep_ms=0
    ) as rehearsal:
        restore(rehearsal, "cluster")
        assert committed(rehearsal, "readers", "orders") == 2
        for topic in ("orders", "states"):
            rehearsal.command("produce", topic, "--key", "c", "--value", "c", "--timeout", SOON_S)
            assert values(rehearsal, topic) == ["a", "b", "c"]
        expire_all(rehearsal, "orders")
        until("a finding", lambda: finding(rehearsal, "tier_read_only"))
        assert "tier.read_only" in rejection(rehearsal, "take-over", "--force")
        assert "tier.read_only" in attempt(rehearsal, "tier", "flush").stderr
        rehearsal.end()
    assert modification_times(flushed) == before


def test_an_earlier_catalog_replaces_a_corrupt_one_and_a_rehearsal_can_be_removed(binary, flushed, bucket, tmp_path):
    def files():
        return {path: time for path, time in modification_times(bucket).items() if path.is_file()}

    shutil.copytree(flushed, bucket, dirs_exist_ok=True)
    with running(binary, tmp_path, 1, bucket, cluster_id="rehearsal") as rehearsal:
        until("the check of the bucket is over", lambda: "the bucket can be used" in rehearsal.brokers[1].log())
        [backup] = restore(rehearsal, "list")
        (bucket / backup["catalog"]).write_bytes(b"corrupt")
        before = files()
        assert "--before" in rejection(rehearsal, "cluster")
        restore(rehearsal, "cluster", "--before", backup["written_at"])
        upload(rehearsal, "orders", "c")
        assert values(rehearsal, "orders") == ["a", "b", "c"]
        rehearsal.command("tier", "flush")
    for directory in ("rehearsal", "catalogs.v1/rehearsal"):
        shutil.rmtree(bucket / directory)
    assert files() == before


def test_a_flush_fails_at_an_open_transaction(binary, bucket, tmp_path):
    with running(binary, tmp_path, 1, bucket, intervals={}) as cluster:
        create(cluster, "orders", *TIERED)
        create(cluster, "states", *SNAPSHOTS)
        producer = confluent_kafka.Producer(
            Confluent(cluster.kafka).config | {"transactional.id": "open", "transaction.timeout.ms": 600_000}
        )
        producer.init_transactions(SOON_S)
        producer.begin_transaction()
        for topic in ("orders", "states"):
            producer.produce(topic, "value", "key")
        assert producer.flush(SOON_S) == 0

        def error(topic):
            done = attempt(cluster, "tier", "flush", topic, "--timeout", "500ms")
            assert done.returncode in (1, 3), done
            return done.stderr

        for topic in ("orders", "states"):
            # On a slow machine, a request can exceed the short timeout.
            until(
                "the flush names the cause",
                lambda: f"{topic}-0: the upload waits for an open transaction" in error(topic),
            )
        producer.commit_transaction(SOON_S)
        cluster.command("tier", "flush")
        assert tier_status(cluster, "orders")["end_offset"] == 2
        uploaded(cluster, bucket, "states", 2, "snapshots/0")


def test_a_clone_and_its_original_delete_nothing_until_deletion_is_resumed(binary, bucket, tmp_path):
    with (
        running(binary, tmp_path / "original", 1, bucket, delete_delay_ms=0) as original,
        created(binary, tmp_path / "clone", 1, bucket, delete_delay_ms=0) as clone,
    ):
        create(original, "states", *SNAPSHOTS)
        original.command("produce", "states", "--key", "a", "--value", "shared")
        for topic in ("orders", "idle", "expiring"):
            create(original, topic, *TIERED)
            upload(original, topic, "shared")
        file = uploaded(original, bucket, "expiring", 1)
        next_catalog(original)
        original.end()
        copy_disks(original.directory, clone.directory)
        original.start()
        upload(original, "orders", "original")
        next_catalog(original)
        clone.start()
        # The clone's objects are the later ones by their time, their offsets and their leader epoch.
        restart(clone)
        upload(clone, "orders", "clone", "clone")
        upload(clone, "idle", "clone")
        clone.command("produce", "states", "--key", "b", "--value", "clone")
        uploaded(clone, bucket, "states", 2, "snapshots/0")
        for cluster in (clone, original):
            expire_repeatedly(cluster, "expiring")
            assert file.exists()
            until(
                "both report the clone",
                lambda: finding(clone, "tier_cluster_cloned") and finding(original, "tier_cluster_cloned"),
            )
        kill(clone)
        assert "deletion resumed" in original.command("tier", "resume-deletion")
        until("the expired object is deleted", lambda: not file.exists())
        until("the finding is gone", lambda: not finding(original, "tier_cluster_cloned"))
        assert original.brokers[1].log().count(CLONE_WARNING) == 1
        original.command("tier", "flush")
    with running(binary, tmp_path / "restored", 1, bucket) as restored:
        restore(restored, "cluster")
        assert [values(restored, topic) for topic in ("orders", "idle", "states")] == [
            ["shared", "original"],
            ["shared"],
            ["shared"],
        ]


def test_a_cluster_that_was_taken_over_deletes_again_once_the_claim_is_deleted(binary, bucket, tmp_path):
    with running(binary, tmp_path / "old", 1, bucket, delete_delay_ms=0) as old:
        create(old, "orders", *TIERED)
        upload(old, "orders", "a")
        file = uploaded(old, bucket, "orders", 1)
        next_catalog(old)
        with running(binary, tmp_path / "new", 1, bucket, cluster_id="new") as new:
            restore(new, "cluster")
            assert "may still run" in rejection(new, "take-over")
            restore(new, "take-over", "--force")
            expire_all(old, "orders")
            # The old cluster finds the claim when it is about to delete.
            claim = re.search(
                r"Its claim is the object (\S+)\.", until("a finding", lambda: finding(old, "tier_taken_over"))
            )[1]
            assert values(new, "orders") == ["a"]
        assert file.exists()
        (bucket / claim).unlink()
        # A running broker looks for a known claim only once a minute.
        restart(old)
        upload(old, "orders", "b")
        until("the expired object is deleted", lambda: not file.exists())
        until("the finding is gone", lambda: not finding(old, "tier_taken_over"))


def test_a_takeover_fails_while_another_cluster_has_a_claim(binary, bucket, tmp_path):
    with running(binary, tmp_path / "old", 1, bucket) as old:
        create(old, "orders", *TIERED)
        upload(old, "orders", "a")
        file = uploaded(old, bucket, "orders", 1)
        next_catalog(old)
    owners = bucket.joinpath(*file.relative_to(bucket).parts[:2], "owner")
    claim = owners / "rival" / "00000001"
    with running(binary, tmp_path / "new", 1, bucket, cluster_id="new") as new:
        restore(new, "cluster")
        claim.parent.mkdir(parents=True)
        claim.touch()
        assert "rival@00000001" in rejection(new, "take-over", "--force")
        assert list(owners.glob("*/*")) == [claim]
        claim.unlink()
        restore(new, "take-over", "--force")
        assert [path.parent.name for path in owners.glob("*/*")] == ["new"]


def test_objects_in_the_wrong_bucket_are_read_once_they_are_copied(binary, bucket, tmp_path):
    (wrong := tmp_path / "wrong").mkdir()
    with running(binary, tmp_path / "cluster", 2, bucket) as cluster:
        create(cluster, "orders", *TIERED, "-c", "local.retention.ms=1", "-c", "segment.ms=1")
        leader = cluster.leader("orders")
        restart(cluster, leader, bucket="")
        until("a finding", lambda: finding(cluster, "tier_bucket_missing"))
        restart(cluster, leader, bucket=f"file://{wrong}")
        until("a finding", lambda: finding(cluster, "tier_buckets_differ"))
        upload(cluster, "orders", "a", "b")
        until("a record has left the disk", lambda: tier_status(cluster, "orders")["local_start_offset"] >= 1)
        restart(cluster, leader, bucket=f"file://{bucket}")
        # A hard link appears as a whole, as an object does in a real bucket.
        shutil.copytree(wrong / "prod", bucket / "prod", dirs_exist_ok=True, copy_function=os.link)
        upload(cluster, "orders", "c")
        assert values(cluster, "orders") == ["a", "b", "c"]
        until("the finding is gone", lambda: not finding(cluster, "tier_buckets_differ"))
