"""The clusters that are measured: Highwater or Kafka on this machine, or any cluster that runs already."""

import contextlib
import functools
import os
import subprocess
import time
import uuid
from pathlib import Path

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

import cluster
import machine
from kafka_node import KafkaNode

TIMEOUT_S = 300
# Nodes that use fewer cores than this together have finished their work in the background. The next load waits for
# that, but not longer than `QUIET_WITHIN_S`.
QUIET_CORES, QUIET_WITHIN_S = 0.2, 5
# Highwater's checkpoint interval, and the disk writes within it that a cluster without work stays below.
CHECKPOINT_S, QUIET_WRITES = 5, 50
until = functools.partial(cluster.until, within_s=TIMEOUT_S, pause_s=0.02)


class Cluster:
    """Any Kafka-compatible cluster with at least three brokers. Leaving the `with` block deletes the new topics."""

    # The topic configs with which the cluster is measured, by the suffix of their column. The first is the default.
    variants = {"": {}}
    # The share of `--warm-up` that the cluster gets.
    warm_up_share = 1

    def __init__(self, bootstrap):
        self.bootstrap, self.topics, self.nodes, self.topic_config = bootstrap, [], {}, {}

    def __enter__(self):
        self.connect()
        return self

    def __exit__(self, *_):
        self.delete_topics()

    def connect(self):
        self.config = {"bootstrap.servers": self.bootstrap, "log_level": 0}
        self.admin = AdminClient(self.config)

    def describe(self):
        return f"a running cluster at {self.bootstrap}"

    def create_topic(self, partitions, replicas=None):
        """Returns the name of a new topic with three replicas, once the metadata has it. `replicas` are their ids."""
        name = f"highwater-bench-{uuid.uuid4().hex[:8]}"
        placement = {"replica_assignment": [replicas] * partitions} if replicas else {"replication_factor": 3}
        topic = NewTopic(name, partitions, config={"min.insync.replicas": "2"} | self.topic_config, **placement)
        self.admin.create_topics([topic], operation_timeout=TIMEOUT_S, request_timeout=TIMEOUT_S)[name].result()
        self.topics.append(name)
        until("the topic", lambda: len(self.admin.list_topics(name, TIMEOUT_S).topics[name].partitions) == partitions)
        return name

    def delete_topics(self):
        topics, self.topics = self.topics, []
        for deleted in self.admin.delete_topics(topics).values() if topics else ():
            deleted.result(TIMEOUT_S)

    def prepare(self):
        """Lets the cluster create its topic of offsets, which the first consumer would otherwise pay for."""
        topic = self.create_topic(1)

        def has_coordinator():
            # Kafka responds with NOT_COORDINATOR while it creates that topic.
            with contextlib.suppress(KafkaException):
                return consumer.committed([TopicPartition(topic, 0)], TIMEOUT_S)

        with contextlib.closing(Consumer(self.config | {"group.id": topic})) as consumer:
            until("a group coordinator", has_coordinator, pause_s=0.2)

    def keep_topics(self):
        """Excludes the topics so far from the clean-up. A Kafka node deletes nothing in the 30 s after its start."""
        self.topics = []

    def wait_for_files(self):
        """Waits until the logs of new topics have their files."""

    def clean_up(self):
        """Removes what a load has left."""
        self.delete_topics()

    def usage(self):
        """Returns what has been used so far. The clients' CPU time includes a child process once it has exited."""
        times = os.times()
        return {"client_cpu_s": time.process_time() + times.children_user + times.children_system}

    def cpu_seconds(self):
        return sum(machine.cpu_seconds(Path(f"/proc/{node.process.pid}")) for node in self.nodes.values())

    def memory_mib(self):
        return sum(machine.memory_bytes(node.process.pid) for node in self.nodes.values()) / 2**20 or None


class LocalCluster(Cluster):
    """Three nodes on this machine, each controller and broker. Leaving the `with` block kills them."""

    def __init__(self, path, file_system):
        super().__init__(None)
        self.path, self.file_system, self.resources = path.resolve(), file_system, contextlib.ExitStack()
        self.first_port = cluster.reserve_ports(10)

    def __enter__(self):
        try:
            self.replace()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        self.admin, self.topics = None, []
        for node in self.nodes.values():
            if node.process:
                node.kill()
        self.resources.close()

    def replace(self):
        """Kills the nodes if they run, and starts a new cluster without data."""
        self.__exit__()
        self.directory = self.resources.enter_context(self.file_system())
        self.create_nodes()
        self.bootstrap, self.started_at = ",".join(node.kafka for node in self.nodes.values()), time.monotonic()
        for node in self.nodes.values():
            node.start()
        until("three nodes", lambda: all(node.is_ready() for node in self.nodes.values()))
        self.connect()
        until("three brokers", lambda: len(self.admin.list_topics(timeout=TIMEOUT_S).brokers) == 3)

    def wait_until_gone(self, pattern):
        def is_gone():
            return not any(any(node.directory.glob(pattern)) for node in self.nodes.values())

        until(f"no more {pattern}", is_gone, pause_s=0.2)

    def wait_for_deletion(self, topics):
        """Waits for deletions that do not show in the nodes' CPU time."""

    def clean_up(self):
        """Also waits until the nodes have deleted the logs, and the disk has written everything."""
        topics = self.topics
        super().clean_up()
        self.wait_for_deletion(topics)
        end = time.monotonic() + QUIET_WITHIN_S
        until("quiet nodes", lambda: self.cores_during(0.25) < QUIET_CORES or time.monotonic() > end)
        machine.call("sync", "--file-system", self.directory)

    def cores_during(self, seconds):
        before = self.cpu_seconds()
        time.sleep(seconds)
        return (self.cpu_seconds() - before) / seconds

    def usage(self):
        used = super().usage() | {"server_cpu_s": self.cpu_seconds(), "idle_s": machine.idle_seconds()}
        return used if (writes := machine.disk_writes(self.directory)) is None else used | {"disk_writes": writes}


class Highwater(LocalCluster):
    """`path` is the binary."""

    variants = {"": {}, " without fsync": {"durability": "replicated"}}
    # Only the machine's memory and the disk need a warm-up.
    warm_up_share = 1 / 12

    def describe(self):
        return machine.call(self.path, "--version").splitlines()[0]

    def create_nodes(self):
        self.nodes = cluster.combined_nodes(self.path, self.directory, self.first_port)

    def active_controller(self):
        return next((number for number, node in self.nodes.items() if node.metric("highwater_controller_active")), None)

    def prepare(self):
        """Also grows the journals to their full size, as on any broker that has run for a while."""
        super().prepare()
        # A log copies at most 64 KiB at a time into the journal, so each round writes less than that to each partition.
        partitions, value = 100, bytes(60_000)
        topic, producer = self.create_topic(partitions), Producer(self.config | {"linger.ms": 0})

        def sizes():
            return [(node.directory / "broker/journal").stat().st_size for node in self.nodes.values()]

        before = None
        while before != (before := sizes()):
            for partition in range(partitions):
                producer.produce(topic, value, partition=partition)
            producer.flush(TIMEOUT_S)

    def wait_for_files(self):
        """Highwater creates the files of a large topic in the background, some seconds after the topic."""
        self.wait_until_gone("broker/*.new-*")

    def wait_for_checkpoints(self):
        """Waits until the logs have fsynced their checkpoints, which they do in the minutes after a write."""

        def is_quiet():
            before = self.usage().get("disk_writes", 0)
            time.sleep(CHECKPOINT_S)
            return self.usage().get("disk_writes", 0) - before < QUIET_WRITES

        until("a quiet disk", is_quiet)


class Kafka(LocalCluster):
    """`path` is an installation of Apache Kafka 4, with bin/ and libs/."""

    variants = {"": {}, " with fsync": {"flush.messages": "1"}}

    def describe(self):
        version = next(self.path.glob("libs/kafka_2.*.jar")).stem.partition("-")[2]
        java = f"{os.environ['JAVA_HOME']}/bin/java" if os.environ.get("JAVA_HOME") else "java"
        runtime = subprocess.run([java, "-version"], capture_output=True, text=True).stderr.splitlines()[1]
        return f"Apache Kafka {version} on {runtime}"

    def create_nodes(self):
        ports = {number: self.first_port + 2 * number for number in (1, 2, 3)}
        self.nodes = {number: KafkaNode(self.path, self.directory / str(number), number, ports) for number in ports}
        for node in self.nodes.values():
            node.begin_formatting()
        for node in self.nodes.values():
            assert node.process.wait(TIMEOUT_S) == 0, f"kafka-storage.sh has failed:\n{node.log()[-2000:]}"

    def active_controller(self):
        _, number = max(node.controller_state() for node in self.nodes.values())
        return number if number in self.nodes else None

    def wait_for_deletion(self, topics):
        for topic in topics:
            self.wait_until_gone(f"data/{topic}-*")
        self.wait_until_gone("data/*-delete")

    def usage(self):
        compiling = sum(machine.compiler_cpu_seconds(node.process.pid) for node in self.nodes.values())
        return super().usage() | {"compiler_cpu_s": compiling}
