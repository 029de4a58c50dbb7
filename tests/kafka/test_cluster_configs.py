"""Configs that change while a cluster runs, and limits that need a restart."""

import contextlib

import confluent_kafka
import pytest
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, ConfigSource, NewTopic

from backups import attempt, committed, create, values
from clients import Confluent, Record, take
from cluster import SOON_S, Cluster, until


@pytest.fixture
def cluster(binary, tmp_path):
    with Cluster(binary, tmp_path, 1, ["controller.default_replication_factor=1"]) as running:
        running.brokers[1].configure("broker", offsets_topic_partitions=1, retention_interval_ms=200)
        running.start()
        yield running


@pytest.fixture
def admin(cluster):
    return AdminClient({"bootstrap.servers": cluster.kafka})


def result(futures):
    [future] = futures.values()
    return future.result(SOON_S)


def configs_from(source, admin, topic):
    described = result(admin.describe_configs([ConfigResource("topic", topic)]))
    return {name: entry.value for name, entry in described.items() if ConfigSource(entry.source) == source}


def set_for_brokers(admin, name, value):
    entry = ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET)
    result(admin.incremental_alter_configs([ConfigResource("broker", "1", incremental_configs=[entry])]))


def test_a_definition_for_kafka_is_read_back_without_drift(cluster, admin):
    wanted = {"compression.type": "lz4", "segment.jitter.ms": "0", "flush.ms": "1000", "message.format.version": "3.0"}
    wanted |= {"unclean.leader.election.enable": "true", "index.interval.bytes": "0"}
    result(admin.create_topics([NewTopic("events", 1, 1, config=wanted)]))
    set_for_brokers(admin, "message.max.bytes", "5000000")
    assert configs_from(ConfigSource.DYNAMIC_TOPIC_CONFIG, admin, "events") == wanted
    assert configs_from(ConfigSource.DYNAMIC_DEFAULT_BROKER_CONFIG, admin, "events") == {"max.message.bytes": "5000000"}
    assert "no effect" in cluster.command("topic", "describe", "events")
    Confluent(cluster.kafka).produce("events", [Record(b"x" * 2_000_000)])


def test_a_shorter_default_retention_names_its_topics_and_waits_for_consent(cluster, admin):
    create(cluster, "follows")
    create(cluster, "keeps", "-c", "retention.ms=-1")
    for topic in ("follows", "keeps"):
        cluster.command("produce", topic, "--value", "a")
    with pytest.raises(confluent_kafka.KafkaException, match=r"1 topic \(follows\)"):
        set_for_brokers(admin, "log.retention.ms", "1")
    asked = attempt(cluster, "cluster", "config", "set", "log.retention.ms=1")
    assert asked.returncode == 2 and "follows" in asked.stderr and "keeps" not in asked.stderr
    assert "604800000" in cluster.command("cluster", "config", "get", "log.retention.ms")
    cluster.command("cluster", "config", "set", "log.retention.ms=1", "--yes")
    until("the record expires", lambda: Confluent(cluster.kafka).ends("follows", 0) == (1, 1))
    assert values(cluster, "keeps") == ["a"]


def test_automatic_creation_is_turned_on_and_off_for_both_protocols(cluster):
    cluster.command("cluster", "config", "set", "auto.create.topics.enable=true")
    Confluent(cluster.kafka).produce("by-kafka", [Record(b"a")])
    cluster.command("produce", "by-grpc", "--value", "a")
    read = attempt(cluster, "consume", "by-grcp", "--until-end")
    assert read.returncode == 1 and 'unknown topic "by-grcp"' in read.stderr
    assert "by-grcp" not in cluster.command("topic", "list")
    cluster.command("cluster", "config", "unset", "auto.create.topics.enable")
    assert attempt(cluster, "produce", "misspelt", "--value", "a").returncode == 1


def test_the_log_level_reaches_all_nodes_reverts_and_leaves_the_audit_log_on(cluster):
    def all_have(level):
        return all(f"the log level is now {level}" in node.log() for node in (cluster.controller, cluster.brokers[1]))

    cluster.command("cluster", "config", "set", "log.level=warn")
    until("the new level", lambda: all_have("warn"))
    cluster.command("cluster", "config", "set", "log.roll.ms=1234")
    until("the line in the audit log", lambda: "log.roll.ms=1234" in cluster.brokers[1].log())
    cluster.command("cluster", "config", "set", "log.level=warn", "--for", "200ms")
    until("the level reverts", lambda: all_have("info"))


def test_a_restart_with_higher_limits_admits_the_rejected_topic_and_group(cluster):
    def restart_with(limit):
        cluster.end()
        cluster.controller.configure("controller", cluster_partitions_max=limit)
        cluster.brokers[1].configure("limits", groups_per_coordinator_max=limit)
        cluster.start()

    restart_with(1)
    create(cluster, "first")
    committed(cluster, "first", "first", 0)
    assert "cluster_partitions_max" in attempt(cluster, "topic", "create", "second").stderr
    with pytest.raises(confluent_kafka.KafkaException, match="POLICY_VIOLATION"):
        committed(cluster, "second", "first", 0)
    restart_with(2)
    create(cluster, "second")
    assert committed(cluster, "second", "first", 0) == 0


def test_a_dead_letter_topic_does_not_get_the_short_defaults_of_the_cluster(cluster, admin):
    cluster.command(
        "cluster", "config", "set", "log.retention.ms=1", "log.retention.bytes=1", "log.cleanup.policy=compact"
    )
    create(cluster, "jobs")
    cluster.command("queue", "create", "jobs", "--topic", "jobs")
    assert configs_from(ConfigSource.DYNAMIC_DEFAULT_BROKER_CONFIG, admin, "dlq.jobs") == {}


def test_new_topics_and_queues_follow_the_defaults_of_the_cluster(cluster, admin):
    set_for_brokers(admin, "num.partitions", "4")
    set_for_brokers(admin, "group.share.record.lock.duration.ms", "7000")
    result(admin.create_topics([NewTopic("jobs")]))
    assert len(admin.list_topics("jobs", SOON_S).topics["jobs"].partitions) == 4
    cluster.command("queue", "create", "jobs", "--topic", "jobs")
    described = result(admin.describe_configs([ConfigResource("group", "jobs")]))
    assert described["share.record.lock.duration.ms"].value == "7000"
    assert "7s" in cluster.command("queue", "describe", "jobs").replace(" ", "")
    cluster.command("cluster", "config", "set", "default.replication.factor=2")
    with pytest.raises(confluent_kafka.KafkaException, match="INVALID_REPLICATION_FACTOR"):
        result(admin.create_topics([NewTopic("replicated")]))


def test_a_restart_with_a_lower_minimum_admits_a_short_session_timeout(cluster):
    def first_message():
        config = {"group.id": "g", "auto.offset.reset": "earliest"}
        config |= {"session.timeout.ms": 3000, "heartbeat.interval.ms": 200}
        with contextlib.closing(Confluent(cluster.kafka).consumer(**config)) as consumer:
            consumer.subscribe(["t"])
            return take(1, lambda: consumer.consume(1, 0.1))[0]

    create(cluster, "t")
    cluster.command("produce", "t", "--value", "a")
    assert first_message().error().code() == confluent_kafka.KafkaError.INVALID_SESSION_TIMEOUT
    cluster.end()
    cluster.brokers[1].configure("broker", group_classic_session_timeout_min_ms=1000)
    cluster.start()
    assert first_message().value() == b"a"


def test_groups_outlast_one_of_two_brokers_if_one_in_sync_replica_is_enough(binary, tmp_path):
    with Cluster(binary, tmp_path, 2, ["controller.default_replication_factor=2"]) as pair:
        for broker in pair.brokers.values():
            broker.configure("broker", internal_topics_replication_factor=2, offsets_topic_partitions=1)
        pair.start()
        pair.command("cluster", "config", "set", "min.insync.replicas=1")
        pair.command("topic", "create", "t")
        assert committed(pair, "g", "t", 1) == 1
        pair.brokers[2].stop()
        assert committed(pair, "g", "t", 2) == 2
