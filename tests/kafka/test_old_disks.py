"""Clusters that start from a copy of their disks, by the steps of the guides."""

import re

import pytest

from backups import (
    TIERED,
    confirm_configs,
    copy_disks,
    create,
    created,
    delete_records,
    finding,
    kill,
    next_catalog,
    restore,
    restore_point,
    running,
    tier_status,
    upload,
    uploaded,
    values,
)
from clients import Confluent, Record
from cluster import until

METADATA = ["controller-1"]


@pytest.fixture
def bucket(tmp_path_factory):
    return tmp_path_factory.mktemp("bucket")


@pytest.fixture
def copy(tmp_path):
    return tmp_path / "copy"


@pytest.fixture
def cluster(binary, bucket, copy, tmp_path):
    """A running cluster whose disks were copied when `orders` had one record, and `short` a retention of a second."""
    with running(binary, tmp_path / "cluster", 1, bucket, delete_delay_ms=0) as cluster:
        create(cluster, "orders", *TIERED)
        create(cluster, "short", *TIERED, "-c", "retention.ms=1000")
        upload(cluster, "orders", "old")
        next_catalog(cluster)
        cluster.end()
        copy_disks(cluster.directory, copy)
        cluster.start()
        yield cluster


def retention(cluster, topic):
    return next(config["value"] for config in cluster.describe(topic)["configs"] if config["name"] == "retention.ms")


def test_a_read_only_clone_leaves_its_original_alone(binary, cluster, bucket, copy, tmp_path):
    file = uploaded(cluster, bucket, "orders", 1)
    with created(binary, tmp_path / "clone", 1, bucket, read_only=True, delete_delay_ms=0) as clone:
        copy_disks(copy, clone.directory)
        clone.start()
        clone.command("produce", "orders", "--value", "clone")
        assert values(clone, "orders") == ["old", "clone"]
        delete_records(clone, "orders", 1)
        until("the clone's tier is empty", lambda: tier_status(clone, "orders").get("start_offset") == 1)
        next_catalog(cluster)
        assert list(file.parent.iterdir()) == [file]
        assert not finding(cluster, "tier_cluster_cloned")


def test_restored_metadata_is_not_compared_with_the_configs_of_a_clone(binary, cluster, bucket, copy, tmp_path):
    with created(binary, tmp_path / "clone", 1, bucket) as clone:
        copy_disks(copy, clone.directory)
        clone.start()
        # The clone's catalogs get higher metadata versions than the original will reach.
        for milliseconds in range(40, 0, -1):
            clone.command("topic", "alter", "short", "-c", f"retention.ms={milliseconds}", "--yes")
        next_catalog(clone)
        until("the clone is reported", lambda: finding(cluster, "tier_cluster_cloned"))
        kill(clone)
    cluster.command("tier", "resume-deletion")
    cluster.end()
    copy_disks(cluster.directory, copy)
    cluster.start()
    cluster.command("topic", "alter", "short", "-c", "retention.ms=-1", "--yes")
    cluster.command("tier", "flush")
    cluster.end()
    copy_disks(copy, cluster.directory, METADATA)
    cluster.start()
    lost = until("the lost configs", lambda: re.search(r"other configs.* topic=short .*\n", cluster.brokers[1].log()))
    assert '"retention.ms": "-1"' in lost[0]


def test_restored_metadata_keeps_the_objects_of_a_copy_that_it_lacks(cluster, copy):
    restore(cluster, "topic", "orders", "--as", "archive")
    cluster.command("topic", "alter", "orders", "-c", "retention.ms=1", "--yes")
    cluster.command("tier", "flush")
    cluster.end()
    copy_disks(copy, cluster.directory, METADATA)
    cluster.start()
    warning = r"is missing partitions.* topic=archive .*catalog=(\S+)"
    lost = until("the lost topic", lambda: re.search(warning, cluster.brokers[1].log()))
    restore(cluster, "topic", "archive", "--own", "--from", lost[1])
    cluster.command("topic", "alter", "orders", "-c", "retention.ms=1", "--yes")
    confirm_configs(cluster)
    until("the records of orders expire", lambda: tier_status(cluster, "orders").get("start_offset") == 1)
    next_catalog(cluster)
    assert values(cluster, "archive") == ["old"]


def test_a_copy_from_before_a_rollback_has_the_records_that_the_disks_lack(cluster, copy):
    upload(cluster, "orders", "lost")
    before = restore_point(cluster)
    cluster.end()
    copy_disks(copy, cluster.directory)
    cluster.start()
    until("the rollback is reported", lambda: finding(cluster, "tier_cluster_cloned"))
    cluster.command("tier", "resume-deletion")
    upload(cluster, "orders", "new", "newer")
    restore(cluster, "topic", "orders", "--as", "found", "--before", before)
    assert values(cluster, "found") == ["old", "lost"]


def test_an_older_retention_deletes_nothing_until_it_is_confirmed(cluster, bucket, copy):
    cluster.command("topic", "alter", "short", "-c", "retention.ms=-1", "--yes")
    Confluent(cluster.kafka).produce("short", [Record(b"ancient", timestamp=1000)])
    uploaded(cluster, bucket, "short", 1)
    cluster.end()
    copy_disks(copy, cluster.directory, METADATA)
    cluster.start()
    until("the tier is found", lambda: tier_status(cluster, "short").get("end_offset") == 1)
    next_catalog(cluster)
    assert (retention(cluster, "short"), values(cluster, "short")) == ("1000", ["ancient"])
    confirm_configs(cluster)
    until("the record expires", lambda: tier_status(cluster, "short").get("start_offset") == 1)
