"""Jobs of a queue are neither lost nor mixed up by a restore, an unclean election, a reset, or a killed worker."""

import base64
import contextlib
import json
import os

import confluent_kafka
import pytest

from backups import TIERED, attempt, create, finding, growing, next_catalog, restore, running, values
from clients import Confluent, Record
from cluster import SOON_S, combined_nodes, reserve_ports, run_command, until


@pytest.fixture
def bucket(tmp_path_factory):
    return tmp_path_factory.mktemp("bucket")


@pytest.fixture(scope="module")
def cluster(binary, tmp_path_factory):
    with running(binary, tmp_path_factory.mktemp("cluster"), 1, tmp_path_factory.mktemp("bucket")) as started:
        yield started


def fail(cluster, queue, count):
    """Lets so many jobs fail, and waits for their dead letters."""
    before = len(values(cluster, f"dlq.{queue}"))
    attempt(cluster, "queue", "work", queue, "--max", count, "--", "false")
    until("the dead letters", lambda: len(values(cluster, f"dlq.{queue}")) == before + count)


def test_a_restore_has_the_dead_letters_that_its_offsets_have_passed(binary, bucket, tmp_path):
    with running(binary, tmp_path / "old", 1, bucket, intervals={"catalog_interval_ms": 300}) as old:
        create(old, "jobs", *TIERED)
        old.command("queue", "create", "jobs", "-t", "jobs", "--attempts", 1)
        old.command("produce", "jobs", "--value", "failed")
        old.command("tier", "flush")
        fail(old, "jobs", 1)
        next_catalog(old)
    with running(binary, tmp_path / "new", 1, bucket) as new:
        restore(new, "cluster")
        assert values(new, "dlq.jobs") == ["failed"]


def test_a_dead_letter_topic_gets_a_replica_on_a_broker_that_joins_a_single_server(binary, tmp_path):
    first, second, _ = combined_nodes(binary, tmp_path, reserve_ports(10)).values()
    first.configure("controller", voters=first.config["controller"]["voters"][:1])
    second.configure("node", roles=["broker"])
    second.configure("broker", controllers=[first.config["controller"]["listen"]])

    def command(*arguments):
        return run_command(binary, *arguments, "-b", first.kafka)

    def replicas():
        return json.loads(command("topic", "describe", "dlq.jobs", "-o", "json"))["partitions"][0]["replicas"]

    with contextlib.ExitStack() as started:
        first.start()
        started.callback(first.kill)
        until("the server is ready", first.is_ready)
        command("topic", "create", "jobs", "-p", 1)
        command("queue", "create", "jobs", "-t", "jobs")
        second.start()
        started.callback(second.kill)
        until("a second replica", lambda: second.check_running() or set(replicas()) == {1, 2})


def test_a_queue_gets_its_dead_letter_topic_where_the_default_replication_factor_does_not_fit(binary, bucket, tmp_path):
    with growing(binary, tmp_path, 1, bucket) as cluster:
        cluster.command("topic", "create", "jobs", "-p", 1, "-r", 1)
        cluster.command("queue", "create", "jobs", "-t", "jobs")
        assert cluster.describe("dlq.jobs")["partitions"][0]["replicas"] == [1]


def test_a_redrive_notices_that_an_unclean_election_has_reused_offsets(binary, bucket, tmp_path):
    with running(binary, tmp_path, 3, bucket) as cluster:
        unclean = ["--assignment", "1:2", "-c", "unclean.leader.election=proactive", "-c", "min.insync.replicas=1"]
        safe, takes_letters = ["--assignment", "3"], ["-c", "errors.deadletterqueue.group.enable=true"]
        for queue, of_topic, of_letters in [("u", unclean, safe), ("v", safe, unclean)]:
            cluster.command("topic", "create", queue, *of_topic)
            cluster.command("topic", "create", f"dlq.{queue}", *of_letters, *takes_letters)
            cluster.command("queue", "create", queue, "-t", queue, "--attempts", 1)
        cluster.brokers[2].stop()
        for queue in "uv":
            cluster.command("produce", queue, "--value", "original")
            fail(cluster, queue, 1)
        cluster.command("queue", "redrive", "v")
        cluster.brokers[1].kill()
        cluster.brokers[2].start()
        until("the brokers 2 and 3 are online", lambda: cluster.online() == {2, 3})
        cluster.command("produce", "u", "--value", "other", "--timeout", SOON_S)
        assert "unclean election" in cluster.command("queue", "redrive", "u", "--republish", "--timeout", SOON_S)
        assert values(cluster, "u") == ["other", "original"]
        fail(cluster, "v", 1)
        assert cluster.command("queue", "redrive", "v").startswith("1 dead letter")


def test_a_reset_and_a_deletion_ask_before_they_drop_unwritten_dead_letters(cluster):
    create(cluster, "pending")
    cluster.command("queue", "create", "pending", "-t", "pending", "--attempts", 1)
    cluster.command("topic", "delete", "dlq.pending")
    cluster.command("produce", "pending", "--value", "a")
    attempt(cluster, "queue", "work", "pending", "--max", 1, "--", "false")
    for command in (["reset-offsets", "pending", "--topic", "pending", "--to", "end"], ["delete", "pending"]):
        assert "drops 1 dead letter" in attempt(cluster, "queue", *command).stderr


def test_a_job_that_does_not_fit_into_a_dead_letter_waits_for_a_higher_limit(cluster):
    create(cluster, "oversized")
    cluster.command("queue", "create", "oversized", "-t", "oversized", "--attempts", 1)
    cluster.command("topic", "alter", "dlq.oversized", "-c", "max.message.bytes=2048")
    large = base64.b64encode(os.urandom(4096)).decode()
    for value in (large, "small"):
        cluster.command("produce", "oversized", "--value", value)
    attempt(cluster, "queue", "work", "oversized", "--max", 2, "--", "false")
    until("the small dead letter", lambda: values(cluster, "dlq.oversized") == ["small"])
    until("the reason", lambda: "raise max.message.bytes" in finding(cluster, "dead_letters_rejected"))
    cluster.command("topic", "alter", "dlq.oversized", "-c", "max.message.bytes=100000")
    until("the large dead letter", lambda: values(cluster, "dlq.oversized") == ["small", large])


def test_a_queue_of_committed_records_does_not_begin_within_a_transaction(cluster):
    create(cluster, "committed")
    producer = confluent_kafka.Producer(Confluent(cluster.kafka).config | {"transactional.id": "open"})
    producer.init_transactions(SOON_S)
    producer.begin_transaction()
    producer.produce("committed", "first")
    assert producer.flush(SOON_S) == 0
    cluster.command(
        "queue", "create", "committed", "-t", "committed", "--from", "end", "-c", "share.isolation.level=read_committed"
    )
    producer.produce("committed", "second")
    producer.commit_transaction(SOON_S)
    assert cluster.command("queue", "work", "committed", "--max", 1).split() == ["first"]


def test_a_command_reads_the_whole_value_after_its_worker_is_killed(cluster):
    create(cluster, "large")
    cluster.command("queue", "create", "large", "-t", "large")
    Confluent(cluster.kafka).produce("large", [Record(b"x" * 500_000)])
    assert attempt(cluster, "queue", "work", "large", "--", "sh", "-c", "kill -9 $PPID; wc -c").stdout.split() == [
        "500000"
    ]
