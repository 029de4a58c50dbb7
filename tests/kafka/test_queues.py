"""Share groups with confluent-kafka and the Java client. Each group has the name of its topic."""

import collections
import contextlib
import json
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import AcknowledgeType, ShareConsumer
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, ResourceType

from clients import Confluent, Record
from cluster import SOON_S, until
from jvm import JARS, compiled
from test_failures import all_up  # noqa: F401 (fixture)
from test_reassign import move_off_leaders

KEYS = [b"key-%d" % n for n in range(30)]
# The names by which the workers of an ordered group sign their lines.
WORKERS = {b"librdkafka", *([b"batch_optimized", b"record_limit"] if JARS else [])}


def configure(config, group, configs):
    """Sets configs of a group, which then begins at the first record. `config` has the settings of the client."""
    configs = {"share.auto.offset.reset": "earliest", **configs}
    entries = [
        ConfigEntry(name, str(value), incremental_operation=AlterConfigOpType.SET) for name, value in configs.items()
    ]
    admin = AdminClient(config)
    [altered] = admin.incremental_alter_configs(
        [ConfigResource(ResourceType.GROUP, group, incremental_configs=entries)]
    ).values()
    altered.result(SOON_S)


@pytest.fixture
def new_queue(cluster, new_topic):
    def create(partitions=1, configs=None):
        queue = new_topic(partitions)
        configure({"bootstrap.servers": cluster.kafka}, queue, configs or {})
        return queue

    return create


def worker(cluster, queue, mode="implicit"):
    config = {
        "bootstrap.servers": cluster.kafka,
        "group.id": queue,
        "share.acknowledgement.mode": mode,
        "fetch.wait.max.ms": 100,
    }
    consumer = ShareConsumer(config)
    consumer.subscribe([queue])
    return consumer


def poll(consumer):
    messages = list(consumer.poll(0.05))
    assert [it.error() for it in messages if it.error()] == []
    return messages


def commit(consumer):
    assert not any(consumer.commit_sync(SOON_S).values())


@pytest.mark.skipif(not JARS, reason="HIGHWATER_KAFKA_CLIENTS_JARS is not set")
def test_java_share_consumer_and_administration(cluster):
    command = compiled("ShareClient").command(cluster.kafka, "java-share")
    ran = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=300)
    assert ran.returncode == 0, ran.stdout[-3000:]


def test_two_workers_share_one_partition_and_a_closed_worker_hands_its_records_over(cluster, new_queue):
    queue = new_queue()
    Confluent(cluster.kafka).produce(queue, [Record(b"%d" % n) for n in range(1200)], codec="zstd")
    with worker(cluster, queue) as staying:
        with worker(cluster, queue, "explicit") as leaving:
            held = [it.value() for it in until("records", lambda: poll(leaving))]
            counts = {}

            def receive(total):
                for it in poll(staying):
                    assert counts.setdefault(it.value(), it.delivery_count()) == it.delivery_count(), (
                        "an accepted record came again"
                    )
                return len(counts) >= total

            until("all other records", lambda: receive(1200 - len(held)))
            assert set(counts.values()) == {1} and counts.keys().isdisjoint(held)
        until("the released records", lambda: receive(1200))
        commit(staying)
    assert {counts[it] for it in held} == {2}


def test_released_records_back_off_and_become_dead_letters_like_rejected_ones(cluster, new_queue):
    dead_letters = "dlq.backing-off"
    cluster.command(
        "topic", "create", dead_letters, "-p", 1, "-r", 3, "--config", "errors.deadletterqueue.group.enable=true"
    )
    configs = {"errors.deadletterqueue.topic.name": dead_letters, "errors.deadletterqueue.copy.record.enable": "true"}
    queue = new_queue(configs={"share.delivery.count.limit": 3, "share.redelivery.backoff.ms": 400, **configs})
    decisions = {
        b"accept": AcknowledgeType.ACCEPT,
        b"reject": AcknowledgeType.REJECT,
        b"release": AcknowledgeType.RELEASE,
    }
    client = Confluent(cluster.kafka)
    client.produce(queue, [Record(it) for it in decisions])
    deliveries, times = [], []
    with worker(cluster, queue, "explicit") as consumer:
        while len(deliveries) < 5:
            for message in until("a delivery", lambda: poll(consumer)):
                deliveries.append((message.value(), message.delivery_count()))
                times.append(time.monotonic())
                consumer.acknowledge(message, decisions[message.value()])
            commit(consumer)
        letters = client.consume(dead_letters, {0: 0}, 2)
    assert deliveries == [(b"accept", 1), (b"reject", 1), (b"release", 1), (b"release", 2), (b"release", 3)]
    # Due times go by the cluster's clock, which a broker knows only roughly.
    assert times[3] - times[2] > 0.3 and times[4] - times[3] > 0.7
    described = [
        (it.value, *(dict(it.headers)[f"__dlq.errors.{name}"] for name in ("offset", "delivery.count")))
        for it in letters
    ]
    assert described == [(b"reject", b"1", b"1"), (b"release", b"2", b"3")]


class OrderedWork:
    """Workers of both clients in one ordered group. Each appends a line to one file before it accepts a record."""

    def __init__(self, cluster, queue, path):
        self.cluster, self.queue, self.path = cluster, queue, path
        self.sent = 0
        self.is_ending = False
        self.java = None
        path.touch()

    @contextlib.contextmanager
    def running(self):
        """Runs two workers of confluent-kafka and two of Java. None of them may see an error."""
        if JARS:
            command = compiled("ShareClient").command(self.cluster.kafka, "--work", self.queue, self.path)
            self.java = subprocess.Popen(command, stdin=subprocess.PIPE)
        with ThreadPoolExecutor() as threads:
            self.threads = [threads.submit(self.work) for _ in range(2)]
            try:
                yield
            finally:
                self.is_ending = True
                if self.java:
                    self.java.stdin.close()
                    self.java.wait(timeout=2 * SOON_S)
        self.check_workers()

    def check_workers(self):
        assert self.java is None or not self.java.poll(), "a worker of Java has failed"
        for it in self.threads:
            if it.done():
                it.result()

    def work(self):
        with worker(self.cluster, self.queue) as consumer:
            while not self.is_ending:
                self.process(poll(consumer))

    def process(self, messages):
        for it in messages:
            time.sleep(0.005)
            with open(self.path, "ab") as log:
                log.write(it.value() + b" librdkafka\n")

    def send(self, of_each_key):
        numbers = range(self.sent, self.sent + of_each_key)
        self.sent += of_each_key
        records = [Record(b"%s %d" % (key, n), key) for n in numbers for key in KEYS]
        Confluent(self.cluster.kafka).produce(self.queue, records, **{"enable.idempotence": True})

    def keep_busy(self):
        if self.is_done():
            self.send(10)

    def lines(self):
        self.check_workers()
        return [line.split() for line in self.path.read_bytes().split(b"\n")[:-1]]

    def progress(self):
        """Returns how many records of each key were processed.

        A key may repeat a record, but never skips one or goes back.
        """
        counts = collections.Counter()
        for key, number, by in self.lines():
            assert counts[key] - 1 <= int(number) <= counts[key], f"{by} got {number} of {key} after {counts[key] - 1}"
            counts[key] = int(number) + 1
        return counts

    def is_done(self, keys=KEYS):
        progress = self.progress()
        return all(progress[key] == self.sent for key in keys)


def test_each_key_stays_in_order_while_brokers_are_killed_and_the_leader_moves(cluster, new_queue, tmp_path):
    queue = new_queue(configs={"share.ordering": "key"})
    work = OrderedWork(cluster, queue, tmp_path / "processed")
    with work.running():
        until("all workers", lambda: work.keep_busy() or {by for _, _, by in work.lines()} == WORKERS)
        coordinator = json.loads(cluster.command("group", "describe", queue, "--output", "json"))["coordinator"]
        for number in dict.fromkeys([cluster.leader(queue), coordinator]):
            work.send(10)
            cluster.brokers[number].kill()
            until("all keys without the broker", work.is_done)
            cluster.brokers[number].start()
            until("a healthy cluster", cluster.is_healthy)

        with worker(cluster, queue) as slow:
            held = until("records", lambda: work.keep_busy() or poll(slow))
            move_off_leaders(cluster, queue)
            # The keys of the slow worker wait for it, also at the new leader. All other keys go on.
            work.send(5)
            until("the other keys", lambda: work.is_done(set(KEYS) - {it.key() for it in held}))
            progress = work.progress()
            assert [b"%s %d" % (it.key(), progress[it.key()]) for it in held] == [it.value() for it in held]
            work.process(held)
            until("all keys", lambda: work.process(poll(slow)) or work.is_done())
