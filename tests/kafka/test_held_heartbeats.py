"""Held heartbeats of KIP-848. A hold lasts half an hour here, so a test ends only if the broker releases it."""

import struct

import confluent_kafka
import pytest
from confluent_kafka.admin import AdminClient

from cluster import SOON_S, Cluster, until

HOUR_MS = 3_600_000
SETTINGS = [
    f"broker.group_heartbeat_hold_ms={HOUR_MS // 2}",
    f"broker.group_heartbeat_interval_ms={HOUR_MS // 2}",
    f"broker.group_session_timeout_ms={2 * HOUR_MS}",
    "broker.internal_topics_replication_factor=1",
]


@pytest.fixture
def cluster(binary, tmp_path):
    with Cluster(binary, tmp_path, brokers=1, settings=SETTINGS) as running:
        running.brokers[1].configure("node", metrics_listen=f"127.0.0.1:{running.brokers[1].port + 3}")
        running.start()
        yield running


def members(cluster):
    admin = AdminClient({"bootstrap.servers": cluster.kafka})
    return len(admin.describe_consumer_groups(["g"])["g"].result(SOON_S).members)


def has_joined(member):
    """The serialized group metadata has the member's epoch behind its magic.

    It is not positive before the response to the join.
    """
    return struct.unpack_from("i", member.consumer_group_metadata(), len("CGMDv2:"))[0] > 0


def join(cluster, own_topic, partitions=1):
    """Returns a member that has acknowledged its first assignment. Unless it is alone, that heartbeat is held.

    librdkafka does not acknowledge an empty assignment, so each member also subscribes to a topic of its own."""
    cluster.command("topic", "create", own_topic, "-p", partitions, "-r", 1)

    def heartbeats():
        return cluster.brokers[1].metric("highwater_kafka_requests_total", api="ConsumerGroupHeartbeat")

    member = confluent_kafka.Consumer(
        {"bootstrap.servers": cluster.kafka, "group.id": "g", "group.protocol": "consumer"}
    )
    # The member waits in its callback, so the acknowledgement is the next heartbeat after this count.
    before = []
    member.subscribe(sorted({"one", own_topic}), on_assign=lambda *_: before.append(heartbeats()))
    until("an acknowledgement", lambda: member.poll(0) is None and before and heartbeats() > before[0])
    return member


def test_a_held_heartbeat_ends_with_news_a_commit_a_close_or_a_shutdown(cluster):
    owner, standby = join(cluster, "one"), join(cluster, "two")
    assert (len(owner.assignment()), len(standby.assignment())) == (1, 1)
    owner.close()
    until("the partition to move", lambda: standby.poll(0) is None and len(standby.assignment()) == 2)

    cluster.command("topic", "create", "other", "-p", 1, "-r", 1)
    committer = join(cluster, "three")
    committer.commit(offsets=[confluent_kafka.TopicPartition("other", 0, 7)], asynchronous=False)
    assert committer.committed([confluent_kafka.TopicPartition("other", 0)], timeout=SOON_S)[0].offset == 7
    for member in (committer, join(cluster, "four")):
        member.close()

    # The owner does not poll, so a new member has to wait for its partition. It must leave the group all the same.
    owner = join(cluster, "shared", partitions=2)
    waiting = confluent_kafka.Consumer(
        {"bootstrap.servers": cluster.kafka, "group.id": "g", "group.protocol": "consumer"}
    )
    waiting.subscribe(["shared"])
    until("the response to the join", lambda: waiting.poll(0) is None and has_joined(waiting) and members(cluster) == 3)
    waiting.close()
    until("the member to leave", lambda: members(cluster) == 2)
    owner.close()

    held = join(cluster, "five")
    cluster.brokers[1].stop()
    cluster.brokers[1].start()
    for member in (held, standby):
        member.close()
