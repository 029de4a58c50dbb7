"""Consumers that read from the replica in their rack (KIP-392), and brokers with several listeners."""

import queue
import re
import subprocess
import threading

import confluent_kafka
import kafka
import pytest

from clients import CLIENTS, Confluent, KafkaPython, Record, flatten, take
from cluster import SOON_S, Cluster, until
from jvm import JARS, compiled

# The distance from a broker's port to that of its second listener, and from there to its metrics.
OUTER = 3


@pytest.fixture(scope="module")
def placed(binary, tmp_path_factory):
    """A cluster in which each broker has a rack of its own, and two listeners that are advertised with
    different hosts.
    """
    running = Cluster(binary, tmp_path_factory.mktemp("placed"))
    for number, broker in running.brokers.items():
        inner = broker.port
        broker.configure("broker", rack=f"rack-{number}")
        broker.configure("node", metrics_listen=f"127.0.0.1:{inner + 2 * OUTER}")
        broker.configure(
            "kafka",
            listeners=[f"EXTERNAL://127.0.0.1:{inner + OUTER}"],
            advertised_listeners=[f"EXTERNAL://localhost:{inner + OUTER}"],
        )
    with running:
        running.start()
        yield running


def make(cluster, topic, partitions=1):
    cluster.command("topic", "create", topic, "-p", partitions, "-r", 3)
    until("all replicas in sync", lambda: all(len(it["isr"]) == 3 for it in cluster.describe(topic)["partitions"]))
    return topic


class ConfluentReader:
    def __init__(self, bootstrap, topic, rack):
        config = {"client.rack": rack, "fetch.wait.max.ms": 100}
        self.consumer = Confluent(bootstrap).consumer(**config)
        self.consumer.assign([confluent_kafka.TopicPartition(topic, 0, 0)])

    def read(self, count):
        def poll():
            records = self.consumer.consume(1000, timeout=0.5)
            # Errors about a missing broker are reported here, and librdkafka recovers by itself.
            return [it.value() for it in records if it.error() is None]

        return take(count, poll)

    def close(self):
        self.consumer.close()


class KafkaPythonReader:
    def __init__(self, bootstrap, topic, rack):
        self.consumer = KafkaPython(bootstrap).consumer(
            client_rack=rack, fetch_max_wait_ms=100, metadata_max_age_ms=1000
        )
        self.consumer.assign([kafka.TopicPartition(topic, 0)])
        self.consumer.seek(kafka.TopicPartition(topic, 0), 0)

    def read(self, count):
        return take(count, lambda: [it.value for it in flatten(self.consumer.poll(timeout_ms=500))])

    def close(self):
        self.consumer.close()


class ProcessReader:
    """A program that prints the records that it reads."""

    def __init__(self, bootstrap, topic, rack):
        self.process = subprocess.Popen(self.command(bootstrap, topic, rack), stdout=subprocess.PIPE)
        self.lines = queue.SimpleQueue()
        threading.Thread(target=lambda: [self.lines.put(it[:-1]) for it in self.process.stdout], daemon=True).start()

    def read(self, count):
        return [self.lines.get(timeout=SOON_S) for _ in range(count)]

    def close(self):
        self.process.terminate()
        self.process.wait(timeout=SOON_S)


class KcatReader(ProcessReader):
    def command(self, bootstrap, topic, rack):
        options = ["-X", f"client.rack={rack}", "-X", "fetch.wait.max.ms=100"]
        return ["kcat", "-C", "-b", bootstrap, *options, "-t", topic, "-p", "0", "-o", "0", "-u", "-q"]


class JavaReader(ProcessReader):
    def command(self, bootstrap, topic, rack):
        return compiled("JavaClient").command(bootstrap, "--follow", topic, rack)


READERS = {"confluent-kafka": ConfluentReader, "kafka-python": KafkaPythonReader, "kcat": KcatReader}
if JARS:
    READERS["java"] = JavaReader


def kcat_waits_for_its_replica():
    """
    librdkafka before 2.1 stays with a dead replica for five minutes, and reports that with `-d topic`: "leader 1
    unchanged, not migrating away from preferred replica 2". It does not fetch during this time, and new metadata
    without the dead broker, changes nothing.
    """
    told = subprocess.run(["kcat", "-V"], capture_output=True, text=True, check=True).stdout
    major, minor = re.search(r"librdkafka (\d+)\.(\d+)", told).groups()
    return (int(major), int(minor)) < (2, 1)


def given_out(cluster, topic):
    """The number of records that each broker has sent to consumers."""
    return {
        number: it.metric("highwater_topic_records_out_total", topic=topic) for number, it in cluster.brokers.items()
    }


@pytest.mark.parametrize("name", READERS)
def test_consumers_read_from_the_replica_in_their_rack(placed, name):
    topic = make(placed, f"racks-{name}")
    leader = placed.leader(topic)
    near = next(it for it in placed.brokers if it != leader)
    reader = READERS[name](placed.kafka, topic, f"rack-{near}")
    sent = [Record(b"%d" % n, partition=0) for n in range(100)]
    Confluent(placed.kafka).produce(topic, sent)
    assert reader.read(100) == [it.value for it in sent]
    # The first read may begin at the leader, which names the closer replica. From now on only that replica is read.
    before = given_out(placed, topic)
    more = [Record(b"%d" % n, partition=0) for n in range(100, 200)]
    Confluent(placed.kafka).produce(topic, more)
    assert reader.read(100) == [it.value for it in more]
    after = given_out(placed, topic)
    assert {it: after[it] - before[it] for it in after} == {it: 100.0 if it == near else 0.0 for it in after}
    reader.close()


def test_consumers_go_back_to_the_leader_when_the_replica_in_their_rack_dies(placed):
    topic = make(placed, "racks-and-death")
    leader = placed.leader(topic)
    near = next(it for it in placed.brokers if it != leader)
    readers = {name: kind(placed.kafka, topic, f"rack-{near}") for name, kind in READERS.items()}
    waiting = {"kcat"} if kcat_waits_for_its_replica() else set()
    sent = [Record(b"%d" % n, partition=0) for n in range(200)]
    Confluent(placed.kafka).produce(topic, sent[:100])
    for name, reader in readers.items():
        assert reader.read(100) == [it.value for it in sent[:100]], name
    placed.brokers[near].kill()
    try:
        Confluent(placed.kafka).produce(topic, sent[100:])
        for name in readers.keys() - waiting:
            assert readers[name].read(100) == [it.value for it in sent[100:]], name
    finally:
        placed.brokers[near].start()
        until("the broker back online", lambda: placed.online() == set(placed.brokers))
    for name in waiting:
        assert readers[name].read(100) == [it.value for it in sent[100:]], name
    for reader in readers.values():
        reader.close()


def test_a_consumer_in_a_rack_without_a_replica_reads_from_the_leader(placed):
    topic = make(placed, "racks-nowhere")
    leader = placed.leader(topic)
    Confluent(placed.kafka).produce(topic, [Record(b"%d" % n, partition=0) for n in range(10)])
    reader = ConfluentReader(placed.kafka, topic, "rack-nowhere")
    assert len(reader.read(10)) == 10
    assert given_out(placed, topic) == {it: 10.0 if it == leader else 0.0 for it in placed.brokers}
    reader.close()


@pytest.mark.parametrize("name", CLIENTS)
def test_each_listener_returns_the_advertised_addresses_of_its_name(placed, name):
    topic = make(placed, f"listeners-{name}", 6)
    inner = {number: it.kafka for number, it in placed.brokers.items()}
    outer = {number: f"localhost:{int(it.split(':')[1]) + OUTER}" for number, it in inner.items()}
    for bootstrap, advertised in (inner[1], inner), (outer[2], outer):
        told = (
            confluent_kafka.Consumer({"bootstrap.servers": bootstrap, "group.id": "g"})
            .list_topics(timeout=SOON_S)
            .brokers
        )
        assert {number: f"{it.host}:{it.port}" for number, it in told.items()} == advertised
    # The records go to all partitions, so the client needs the address of every broker.
    sent = [Record(b"%d" % n, partition=n // 10) for n in range(60)]
    CLIENTS[name](outer[3]).produce(topic, sent)
    for bootstrap in inner[2], outer[1]:
        got = CLIENTS[name](bootstrap).consume(topic, {it: 0 for it in range(6)}, 60)
        assert sorted(int(it.value) for it in got) == list(range(60))
