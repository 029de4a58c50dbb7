"""Brokers that die and restart while clients send and read."""

import json

import confluent_kafka
import confluent_kafka.admin
import kafka.admin
import pytest

from cluster import SOON_S, until
from loads import TRANSACTION_LOADS, Reader, all_in_sync, check_log


@pytest.fixture(autouse=True)
def all_up(cluster):
    """Starts all brokers again after each test, even if it failed."""
    yield
    for broker in cluster.brokers.values():
        if broker.process.poll() is not None:
            broker.start()
    until("all brokers online", lambda: cluster.online() == set(cluster.brokers))


def test_a_killed_leader_loses_nothing_acknowledged_and_leaves_nothing_twice(cluster, client, load):
    load.until_acknowledged(1000)
    leader = cluster.leader(load.topic)
    cluster.brokers[leader].kill()
    load.until_acknowledged(2000)
    assert leader not in cluster.online()
    cluster.brokers[leader].start()
    until("the broker back online", lambda: cluster.online() == set(cluster.brokers))
    load.until_acknowledged(1000)
    load.end()
    check_log(client, load)
    until("all replicas in sync", lambda: all_in_sync(cluster, load.topic))


def test_a_rolling_restart_fails_no_request_of_a_client(cluster, client, load):
    reader = Reader(cluster.kafka, load.topic, brokers_stop=True)
    reader.start()
    for broker in cluster.brokers.values():
        load.until_acknowledged(500)
        broker.stop()
        load.until_acknowledged(500)
        broker.start()
        until("the broker back online", lambda: cluster.online() == set(cluster.brokers))
        until("all replicas in sync", lambda: all_in_sync(cluster, load.topic))
    load.end()
    check_log(client, load)
    reader.end(load.sent)


@pytest.mark.parametrize("name", ["confluent-kafka", "kafka-python"])
def test_an_administrator_can_make_the_preferred_replica_lead_again(cluster, new_topic, name):
    topic = new_topic()
    preferred = cluster.describe(topic)["partitions"][0]["replicas"][0]
    assert cluster.leader(topic) == preferred
    cluster.brokers[preferred].stop()
    until("another leader", lambda: cluster.leader(topic) not in (None, preferred))
    cluster.brokers[preferred].start()
    until("all replicas in sync", lambda: all_in_sync(cluster, topic))
    if name == "confluent-kafka":
        admin = confluent_kafka.admin.AdminClient({"bootstrap.servers": cluster.kafka})
        at = confluent_kafka.TopicPartition(topic, 0)
        asked = admin.elect_leaders(confluent_kafka.ElectionType.PREFERRED, [at])
        [outcome] = asked.result(SOON_S).values()
        assert outcome is None, outcome
    else:
        admin = kafka.admin.KafkaAdminClient(bootstrap_servers=cluster.kafka.split(","))
        admin.elect_leaders(0, {topic: [0]})
        admin.close()
    # The leader has changed immediately, so this was not the controller's own periodic election.
    assert cluster.leader(topic) == preferred


def test_transactions_are_whole_or_not_at_all_when_brokers_are_killed(cluster, new_topic):
    """Kills each broker in turn. So each producer loses leaders of its partitions, and its coordinator."""
    loads = {name: kind(cluster.kafka, new_topic(6), f"killed-{name}") for name, kind in TRANSACTION_LOADS.items()}
    for it in loads.values():
        it.start()

    def end(name):
        load = loads.pop(name)
        load.until_committed(10)
        load.end()
        load.check_log()

    def coordinator(name):
        return json.loads(cluster.command("transaction", "describe", f"killed-{name}", "--output", "json"))[
            "coordinator"
        ]

    for it in loads.values():
        it.until_committed(10)
    # kafka-python 3.0.12 loses the request that ends a transaction if it can't connect to the coordinator, and then
    # waits forever. So its producer stops before its coordinator is killed.
    for number in sorted(cluster.brokers, key=lambda it: it == coordinator("kafka-python")):
        if "kafka-python" in loads and number == coordinator("kafka-python"):
            end("kafka-python")
        broker = cluster.brokers[number]
        broker.kill()
        for it in loads.values():
            it.until_committed(20)
        assert number not in cluster.online()
        broker.start()
        until("the broker back online", lambda: cluster.online() == set(cluster.brokers))
        until("all replicas in sync", lambda: all(all_in_sync(cluster, it.topic) for it in loads.values()))
    for name in list(loads):
        end(name)
