"""Replicas are moved to other brokers by kafka-python.

JavaClient.java does the same as `kafka-reassign-partitions.sh`.
"""

import kafka

from clients import Confluent, Record
from cluster import until
from loads import Reader, check_log
from members import MEMBERS
from test_admin import KafkaPythonAdmin

INVALID_REPLICAS, NOTHING_TO_CANCEL, UNKNOWN_TOPIC = 39, 85, 3


def test_replicas_are_moved_to_other_brokers_and_a_move_is_cancelled(cluster, new_topic):
    topic = new_topic(min_insync_replicas=1)
    admin = KafkaPythonAdmin(cluster.kafka)
    at = kafka.TopicPartition(topic, 0)

    def alter(replicas, partition=at):
        """Returns the number of the error. None: the request was accepted."""
        error = admin.call(lambda it: it.alter_partition_reassignments({partition: replicas}))[partition]
        return error and error.errno

    def moving(asked=(at,)):
        return admin.call(lambda it: it.list_partition_reassignments(asked)).get(at)

    def partition():
        return cluster.describe(topic)["partitions"][0]

    def move(replicas):
        assert alter(replicas) is None
        until(f"a move to {replicas}", lambda: moving() is None)
        until("in-sync replicas", lambda: sorted(partition()["isr"]) == sorted(replicas))
        assert partition()["replicas"] == replicas

    client = Confluent(cluster.kafka)
    client.produce(topic, [Record(b"%d" % n) for n in range(500)])
    # Fewer replicas than before (KIP-860).
    move([1])

    # Broker 3 can't catch up, so the move waits until it is cancelled.
    cluster.brokers[3].kill()
    # kafka-python fails if it picks a dead broker that is still listed.
    until("the broker to be fenced", lambda: cluster.online() == {1, 2})
    assert alter([3, 2]) is None
    found = moving()
    assert (found["replicas"], found["adding_replicas"], found["removing_replicas"]) == ([3, 2, 1], [3, 2], [1])
    assert moving(asked=None) == found
    assert alter(None) is None
    assert (moving(), partition()["replicas"]) == (None, [1])
    assert alter(None) == NOTHING_TO_CANCEL
    cluster.brokers[3].start()
    until("the broker back online", lambda: cluster.online() == set(cluster.brokers))

    move([3, 2])
    got = client.consume(topic, {0: 0}, 500)
    assert [it.value for it in got] == [b"%d" % n for n in range(500)]

    assert alter([2, 2]) == INVALID_REPLICAS
    assert alter([2, 9]) == INVALID_REPLICAS
    assert alter([1], kafka.TopicPartition(topic, 7)) == UNKNOWN_TOPIC
    assert alter([1], kafka.TopicPartition("not-there", 0)) == UNKNOWN_TOPIC


def move_off_leaders(cluster, *topics):
    """Moves each partition to the two brokers that do not lead it, and waits until that is done.

    The leader loses its replica. From the second call on, the broker that lost its replica before has to copy the log.
    """
    targets = {
        kafka.TopicPartition(topic, it["partition"]): [number for number in cluster.brokers if number != it["leader"]]
        for topic in topics
        for it in cluster.describe(topic)["partitions"]
    }
    admin = KafkaPythonAdmin(cluster.kafka)
    errors = admin.call(lambda it: it.alter_partition_reassignments(targets))
    assert errors == dict.fromkeys(targets)

    def are_moved():
        found = {
            kafka.TopicPartition(topic, it["partition"]): it
            for topic in topics
            for it in cluster.describe(topic)["partitions"]
        }
        return all(
            found[at]["replicas"] == brokers and found[at]["leader"] in brokers for at, brokers in targets.items()
        )

    until("all partitions moved", are_moved)


def test_clients_produce_and_consume_while_every_partition_moves_off_its_leader(cluster, client, load):
    reader = Reader(cluster.kafka, load.topic)
    member = MEMBERS[client.name](cluster.kafka, f"group-{load.topic}", load.topic, "range")
    try:
        reader.start()
        member.start()
        until("records from each partition", lambda: len({it[0] for it in list(member.seen)}) == 6 or member.failure)
        for _ in range(3):
            move_off_leaders(cluster, load.topic)
            load.until_acknowledged(1000)
        load.end()
        reader.end(load.sent)
        until("the member has read everything", lambda: len(member.seen) >= load.sent or member.failure)
        member.end()
    finally:
        reader.stopping.set()
        member.stopping.set()
    stored = check_log(client, load)
    assert sorted(member.seen) == sorted((it.partition, it.offset, it.value) for it in stored)
