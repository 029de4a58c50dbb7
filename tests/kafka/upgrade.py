"""Upgrades a cluster of the previous release.

pytest does not collect this file by itself. `just upgrade` builds the previous release, and names it in
HIGHWATER_PREVIOUS.
"""

import contextlib
import json
import os

import confluent_kafka
import pytest

from backups import committed
from clients import Confluent
from cluster import Cluster, reserve_ports, until
from conftest import NOTHING_MOVES_BY_ITSELF
from loads import ConfluentLoad, ConfluentTransactionLoad, Reader, check_log
from released_data import ORDERS, PRICES, read, write


@pytest.fixture
def previous():
    return os.environ["HIGHWATER_PREVIOUS"]


@contextlib.contextmanager
def cluster_of(release, tmp_path):
    cluster = Cluster(release, tmp_path / "cluster", settings=NOTHING_MOVES_BY_ITSELF, controllers=3)
    (tmp_path / "bucket").mkdir()
    for broker in cluster.brokers.values():
        broker.configure("tier", bucket=f"file://{tmp_path / 'bucket'}", upload_interval_ms=300)
        broker.configure("broker", compaction_interval_ms=200, retention_interval_ms=200)
    with cluster:
        cluster.start()
        yield cluster


def create_topic(cluster, name, partitions, *configs):
    flags = [word for config in configs for word in ("-c", config)]
    cluster.command("topic", "create", name, "-p", partitions, "-r", 3, *flags)


def write_compacted_and_tiered(cluster, settings):
    """Leaves PRICES in `prices` and ORDERS in `history`, whose first half is then only in the bucket."""
    create_topic(cluster, "prices", 1, "cleanup.policy=compact", "segment.ms=100", "min.cleanable.dirty.ratio=0.01")
    create_topic(cluster, "history", 1, "remote.storage.enable=true", "local.retention.ms=1", "segment.ms=100")
    producer = confluent_kafka.Producer({**settings, "enable.idempotence": True})
    write(producer, "prices", [(key, b"outdated") for key in PRICES])
    write(producer, "prices", PRICES.items())
    until("compaction", lambda: len(read(settings, "prices")) == len(PRICES))

    def tier():
        return json.loads(cluster.command("tier", "status", "history", "-o", "json"))[0]

    write(producer, "history", ORDERS[:10])
    until("an upload", lambda: tier()["end_offset"] == 10)
    write(producer, "history", ORDERS[10:])
    until("local retention", lambda: tier()["local_start_offset"] >= 10)


def test_a_rolling_upgrade_can_be_rolled_back_until_it_is_finalized(binary, previous, tmp_path):
    with cluster_of(previous, tmp_path) as cluster:
        settings = {"bootstrap.servers": cluster.kafka}
        records = ConfluentLoad(cluster.kafka, "records")
        transactions = ConfluentTransactionLoad(cluster.kafka, "transactions", "upgrade")
        for load in records, transactions:
            create_topic(cluster, load.topic, 6)
        reader = Reader(cluster.kafka, "records", brokers_stop=True)
        for client in records, transactions, reader:
            client.start()

        def restart(nodes, release, step):
            cluster.binary = str(release)
            for number, node in enumerate(nodes):
                node.stop()
                records.until_acknowledged(500)
                node.binary = str(release)
                node.start()
                until("a healthy cluster", cluster.is_healthy)
                # Nodes of both releases have to read what this one writes to the metadata.
                create_topic(cluster, f"{step}-{number}", 1)
                transactions.until_committed(3)

        nodes = [*cluster.brokers.values(), *cluster.controllers]
        restart(nodes, binary, "upgraded")
        # Nothing that clients and operators do with the new release may end the rollback.
        write_compacted_and_tiered(cluster, settings)
        committed(cluster, "billing", "history", 12)
        cluster.command("queue", "create", "jobs", "--topic", "history")
        cluster.command("cluster", "config", "set", "log.level=info")
        cluster.command("cluster", "finalize-upgrade", "--dry-run")
        restart(nodes[::-1], previous, "rolled-back")
        assert dict(read(settings, "prices")) == PRICES and read(settings, "history") == ORDERS
        assert committed(cluster, "billing", "history") == 12

        restart(nodes, binary, "upgraded-again")
        cluster.command("cluster", "finalize-upgrade")
        assert "nothing to finalize" in cluster.command("cluster", "finalize-upgrade")
        records.end()
        transactions.end()
        check_log(Confluent(cluster.kafka), records)
        transactions.check_log()
        reader.end(records.sent)


@pytest.mark.parametrize("receiver_is_new", [True, False])
def test_a_controller_catches_up_by_a_snapshot_of_the_other_release(binary, previous, tmp_path, receiver_is_new):
    sender, receiver = (previous, binary) if receiver_is_new else (binary, previous)
    # The log is purged after a few entries.
    settings = [*NOTHING_MOVES_BY_ITSELF, "controller.snapshot_interval_entries=5"]
    with Cluster(previous, tmp_path / "cluster", settings=settings, controllers=3) as cluster:
        late = cluster.controllers[2]
        late.configure("node", metrics_listen=f"127.0.0.1:{reserve_ports()}")
        for node in cluster.controllers:
            node.binary = str(sender)
        cluster.start()
        late.stop()
        for number in range(30):
            create_topic(cluster, f"missed-{number}", 1)
        late.binary = str(receiver)
        late.start()
        until("the controller to catch up", late.is_ready)
        assert late.metric("highwater_raft_applied_index") > 30
        # The quorum now needs the controller that has caught up.
        cluster.controller.stop()
        create_topic(cluster, "afterwards", 1)
        cluster.describe("missed-0")
