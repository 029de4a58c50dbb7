"""Upgrades a cluster of the previous release node by node under load, and rolls it back.

pytest does not collect this file by itself. `just upgrade` builds the previous release, and names it in HIGHWATER_PREVIOUS.
"""

import os

from clients import Confluent
from cluster import Cluster, until
from conftest import NOTHING_MOVES_BY_ITSELF
from loads import ConfluentLoad, ConfluentTransactionLoad, Reader, all_in_sync, check_log


def test_a_rolling_upgrade_and_its_rollback_lose_nothing_and_fail_no_request(binary, tmp_path):
    previous = os.environ["HIGHWATER_PREVIOUS"]
    cluster = Cluster(previous, tmp_path / "cluster", settings=NOTHING_MOVES_BY_ITSELF, controllers=3)
    try:
        cluster.start()
        for topic in "records", "transactions":
            cluster.command("topic", "create", topic, "-p", 6, "-r", 3)
        records = ConfluentLoad(cluster.kafka, "records")
        transactions = ConfluentTransactionLoad(cluster.kafka, "transactions", "upgrade")
        reader = Reader(cluster.kafka, "records", brokers_stop=True)
        for client in records, transactions, reader:
            client.start()

        def restart(node, with_binary, step):
            node.stop()
            records.until_acknowledged(500)
            node.binary = str(with_binary)
            node.start()
            until("a healthy cluster", cluster.is_healthy)
            until("all replicas in sync", lambda: all_in_sync(cluster, "records") and all_in_sync(cluster, "transactions"))
            # Nodes of both versions have to read what this one writes to the metadata.
            cluster.command("topic", "create", step, "-r", 3)
            records.until_acknowledged(500)
            transactions.until_committed(3)

        nodes = [*cluster.controllers, *cluster.brokers.values()]
        for number, node in enumerate(nodes):
            restart(node, binary, f"upgraded-{number}")
        for number, node in enumerate(reversed(nodes)):
            restart(node, previous, f"rolled-back-{number}")

        records.end()
        transactions.end()
        check_log(Confluent(cluster.kafka), records)
        transactions.check_log()
        reader.end(records.sent)
    finally:
        cluster.end()
