"""Helpers for the tests of mirrors.

A mirror has the name of its test, and so do the topics and groups that it copies.
"""

import contextlib
import json
import re

import confluent_kafka
from confluent_kafka.admin import AdminClient

import wire
from backups import attempt, kill
from clients import Confluent, KafkaPython, Record
from cluster import SOON_S, Cluster, reserve_ports, until
from conftest import NOTHING_MOVES_BY_ITSELF, numbers

# Nothing listens here.
NOWHERE = f"127.0.0.1:{reserve_ports()}"


@contextlib.contextmanager
def created(binary, directory, brokers):
    """Creates a cluster that does not run yet, and kills it after the block.

    It can be a source, and can have mirrors.
    """
    cluster = Cluster(
        binary, directory, brokers, [*NOTHING_MOVES_BY_ITSELF, f"controller.default_replication_factor={brokers}"]
    )
    (directory / "sources").mkdir()
    for broker in cluster.brokers.values():
        broker.configure("mirror", sources_dir=str(directory / "sources"), refresh_interval_ms=200)
        broker.configure("node", metrics_listen=f"127.0.0.1:{broker.port + 3}")
        broker.configure(
            "broker", offsets_topic_partitions=3, transaction_topic_partitions=1, group_initial_rebalance_delay_ms=0
        )
        broker.configure("broker", retention_interval_ms=200, compaction_interval_ms=200)
    try:
        yield cluster
    finally:
        kill(cluster)
    for node in [*cluster.brokers.values(), cluster.controller]:
        assert "panicked" not in node.log(), node.log()[-3000:]


def name_of(request):
    """Returns a new name for the mirror of a test."""
    return re.sub(r"[^a-zA-Z0-9]+", "-", request.node.name.removeprefix("test_"))[:40] + f"-{next(numbers)}"


class Mirror:
    """A mirror in `cluster`.

    It copies the topics and groups whose names begin with its own name and a dot, and their dead letters.
    """

    def __init__(self, cluster, name):
        self.cluster, self.name = cluster, name

    def __enter__(self):
        return self

    def __exit__(self, *_):
        # The test may not have created the mirror, or may have deleted it.
        attempt(self.cluster, "mirror", "delete", self.name, "--delete-topics", "--accept-loss", "--yes")

    def named(self, suffix):
        return f"{self.name}.{suffix}"

    def point_at(self, bootstrap, ca=None, user=None, password=None):
        """Writes the file of the source."""
        text = f"bootstrap = {json.dumps(bootstrap.split(','))}\n"
        if ca:
            text += f'[tls]\nca = "{ca}"\n'
        if user:
            text += f'[sasl]\nmechanism = "SCRAM-SHA-512"\nuser = "{user}"\npassword = "{password}"\n'
        # Brokers read the file at any time, so it is replaced atomically.
        written = self.cluster.directory / "sources" / f"{self.name}.tmp"
        written.write_text(text)
        written.replace(written.with_suffix(".toml"))

    def attempt(self, command, *arguments):
        patterns = ["--topics", rf"(dlq\.)?{self.name}\..*", "--groups", rf"{self.name}\..*"]
        patterns = patterns if command == "create" and "--topics" not in arguments else []
        return attempt(self.cluster, "mirror", command, self.name, *patterns, *arguments)

    def run(self, command, *arguments):
        """Runs `highwater mirror COMMAND NAME`, and returns its output."""
        done = self.attempt(command, *arguments)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def json(self, command, *arguments):
        return json.loads(self.run(command, *arguments, "--output", "json"))

    def rejection(self, command, *arguments):
        """Returns the error of a command that must fail, in one line."""
        done = self.attempt(command, *arguments)
        assert done.returncode == 1, done
        return " ".join(done.stderr.split())

    def status(self):
        return json.loads(self.attempt("status", "--output", "json").stdout)

    def until(self, what, check):
        """Waits until `check` returns something true for the status, and returns that. A failure shows the status."""
        try:
            return until(what, lambda: check(self.status()), pause_s=0.1)
        except AssertionError as error:
            raise AssertionError(f"{error}\n{self.status()}") from None

    def until_listed(self, kind, name, what, check):
        """Waits until `check` is true for a topic or a group in the status, and returns its entry."""
        return self.until(
            f"{name} {what}",
            lambda status: next((it for it in status[f"{kind}s"] if it[kind] == name and check(it)), None),
        )

    def topic(self, topic):
        return self.until_listed("topic", topic, "is mirrored", lambda _: True)

    def until_copied(self, topic, *ends):
        """Waits until the partitions of a topic are copied up to exactly these offsets."""
        return self.until_listed("topic", topic, f"is copied up to {ends}", lambda it: tuple(copied_to(it)) == ends)

    def until_stopped(self, topic):
        """Returns why the topic has stopped."""
        return self.until_listed("topic", topic, "stops", lambda it: it["state"] == "stopped")["problem"]

    def until_problem(self, topic, text):
        return self.until_listed("topic", topic, f"reports {text!r}", lambda it: text in (it["problem"] or ""))

    def until_source_problem(self, text):
        self.until(
            f"the mirror reports {text!r}", lambda status: any(text in problem for problem in status["problems"])
        )

    def until_group(self, group, state):
        return self.until_listed("group", group, f"is {state}", lambda it: it["state"] == state)


def copied_to(topic_status):
    return [partition["copied_to"] for partition in topic_status["partitions"]]


def create_topic(cluster, topic, partitions=1, **configs):
    options = [it for key, value in configs.items() for it in ("--config", f"{key.replace('_', '.')}={value}")]
    cluster.command("topic", "create", topic, "-p", partitions, "-r", len(cluster.brokers), *options)
    return topic


def topics(cluster):
    # A consumer would look for its coordinator in the background, which creates __consumer_offsets.
    admin = AdminClient({"bootstrap.servers": cluster.kafka})
    return set(admin.list_topics(timeout=SOON_S).topics)


def numbered(sequence):
    return [b"%d" % number for number in sequence]


def write(cluster, topic, sequence, partition=0):
    """Writes one record for each number, with an idempotent producer."""
    records = [Record(value, partition=partition) for value in numbered(sequence)]
    KafkaPython(cluster.kafka).produce(topic, records, enable_idempotence=True)


def read(cluster, topic, partition=0, isolation="read_committed"):
    """Returns the records that librdkafka reads from a partition, up to its end."""
    client = Confluent(cluster.kafka)
    config = {"enable.partition.eof": True, "isolation.level": isolation, "fetch.wait.max.ms": 10, "check.crcs": True}
    records = []

    def is_at_end():
        for message in consumer.consume(10_000, timeout=0.05):
            if message.error() and message.error().code() == confluent_kafka.KafkaError._PARTITION_EOF:
                return True
            records.append(client.record(message))
        return False

    with contextlib.closing(client.consumer(**config)) as consumer:
        # With OFFSET_BEGINNING, librdkafka would wait for half a second.
        start, _ = consumer.get_watermark_offsets(confluent_kafka.TopicPartition(topic, partition), timeout=SOON_S)
        consumer.assign([confluent_kafka.TopicPartition(topic, partition, start)])
        until(f"{topic} is read to its end", is_at_end, pause_s=0)
    return records


def values(cluster, topic, **options):
    return [record.value for record in read(cluster, topic, **options)]


def offsets(cluster, topic, **options):
    return [record.offset for record in read(cluster, topic, **options)]


def call_leader(cluster, topic, api, version, body):
    """Sends a raw request to the leader of partition 0."""
    connection = wire.Connection(cluster.brokers[cluster.leader(topic)].kafka)
    with connection.socket:
        connection.send(api, version, body)
        return connection.receive(SOON_S)


def fetched_batches(cluster, topic, offset):
    """Returns the headers of the batches that a Kafka consumer gets from an offset of partition 0."""
    wanted = [{"Topic": topic, "Partitions": [{"Partition": 0, "FetchOffset": offset, "PartitionMaxBytes": 1 << 20}]}]
    [partition] = call_leader(cluster, topic, "Fetch", 11, {"MaxBytes": 1 << 20, "Topics": wanted})["Responses"][0][
        "Partitions"
    ]
    assert partition["ErrorCode"] == 0, partition
    return list(wire.batch_headers(partition["Records"]))


@contextlib.contextmanager
def member(kind, cluster, group, topic, assignor="range"):
    running = kind(cluster.kafka, group, topic, assignor)
    running.start()
    try:
        yield running
    finally:
        running.end()


def until_seen(running, count):
    """Waits until a member has read this many records, and returns their offsets."""
    until(f"the member reads {count} records", lambda: running.failure or len(running.seen) >= count)
    return [offset for _, offset, _ in running.seen]
