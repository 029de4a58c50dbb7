"""The clusters that are measured: one that the benchmark starts, or any that runs already."""

import contextlib
import functools
import os
import subprocess
import time
import uuid
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

import cluster
import machine

TIMEOUT_S = 300
# Nodes that use fewer cores than this together have finished their work in the background.
QUIET_CORES = 0.2
# The brokers' checkpoint interval, and the disk writes within it that a cluster without work stays below.
CHECKPOINT_S, QUIET_WRITES = 5, 50
until = functools.partial(cluster.until, within_s=TIMEOUT_S, pause_s=0.02)
# Local clusters run one after another, so they share their ports.
first_port = functools.cache(functools.partial(cluster.reserve_ports, 10))


class Cluster:
    """Any Kafka-compatible cluster with at least three brokers. Leaving the `with` block deletes the topics that were created."""

    def __init__(self, bootstrap):
        self.bootstrap, self.topics, self.nodes = bootstrap, [], {}
        self.config = {"bootstrap.servers": bootstrap, "log_level": 0}
        self.admin = AdminClient(self.config)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.delete_topics()

    def create_topic(self, partitions, replicas=None):
        """Returns the name of a new topic with three replicas, once the metadata has it. `replicas` are those of each partition."""
        name = f"highwater-bench-{uuid.uuid4().hex[:8]}"
        placement = {"replica_assignment": [replicas] * partitions} if replicas else {"replication_factor": 3}
        topic = NewTopic(name, partitions, config={"min.insync.replicas": "2"}, **placement)
        self.admin.create_topics([topic], operation_timeout=TIMEOUT_S, request_timeout=TIMEOUT_S)[name].result()
        self.topics.append(name)
        until("the topic", lambda: len(self.admin.list_topics(name, TIMEOUT_S).topics[name].partitions) == partitions)
        return name

    def delete_topics(self):
        topics, self.topics = self.topics, []
        for deleted in self.admin.delete_topics(topics).values() if topics else ():
            deleted.result(TIMEOUT_S)

    def warm_up(self):
        """Lets the cluster create its topic of offsets, which the first consumer would otherwise pay for."""
        topic = self.create_topic(1)
        with contextlib.closing(Consumer(self.config | {"group.id": topic})) as consumer:
            consumer.committed([TopicPartition(topic, 0)], TIMEOUT_S)

    def wait_for_files(self):
        """Waits until the logs of a large new topic have their files, which Highwater creates in the background some seconds later."""
        until(
            "the files of all logs",
            lambda: not any(any(node.directory.glob("broker/*.new-*")) for node in self.nodes.values()),
            pause_s=0.5,
        )

    def clean_up(self):
        """Removes what the previous load has left."""
        self.delete_topics()

    def usage(self):
        """Returns what the clients and, as far as it is known, the servers have used so far. A child process counts once it has exited."""
        times = os.times()
        return {"client_cpu_s": time.process_time() + times.children_user + times.children_system}

    def counting(self, *names):
        return machine.counting([node.process.pid for node in self.nodes.values()], *names)

    def metric(self, name, **labels):
        """The sum over all nodes. 0 if the nodes or the metric are not known."""
        return sum(node.metric(name, **labels) for node in self.nodes.values())


class LocalCluster(Cluster):
    """Three nodes on this machine, each controller and broker, with default settings. Leaving the `with` block kills them."""

    def __init__(self, binary, directory, has_slow_disk=False):
        nodes = cluster.combined_nodes(binary, directory, first_port())
        super().__init__(",".join(node.kafka for node in nodes.values()))
        self.binary, self.directory, self.nodes, self.environment = binary, directory, nodes, {}
        if has_slow_disk:
            library = self.environment["LD_PRELOAD"] = str(directory / "slow_disk.so")
            subprocess.run(
                ["cc", "-O2", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("slow_disk.c")], check=True
            )

    def __enter__(self):
        try:
            for node in self.nodes.values():
                node.start(**self.environment)
            until("three brokers", lambda: all(node.is_ready() for node in self.nodes.values()))
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        self.admin = None
        for node in self.nodes.values():
            if node.process:
                node.kill()

    def warm_up(self):
        """Also grows the journals to their full size, as on any broker that has run for a while."""
        super().warm_up()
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

    def clean_up(self):
        """Also waits until the nodes have deleted the logs, and the disk has written everything."""
        super().clean_up()
        until("quiet nodes", lambda: self.cores_during(0.25) < QUIET_CORES)
        machine.call("sync", "--file-system", self.directory)

    def wait_for_checkpoints(self):
        """Waits until the logs have fsynced their checkpoints, which they do in the minutes after a write."""

        def is_quiet():
            before = self.usage().get("disk_writes", 0)
            time.sleep(CHECKPOINT_S)
            return self.usage().get("disk_writes", 0) - before < QUIET_WRITES

        until("a quiet disk", is_quiet)

    def cores_during(self, seconds):
        before = self.usage()["server_cpu_s"]
        time.sleep(seconds)
        return (self.usage()["server_cpu_s"] - before) / seconds

    def usage(self):
        used = super().usage() | {"server_cpu_s": sum(node.cpu_seconds() for node in self.nodes.values())}
        return used if (writes := machine.disk_writes(self.directory)) is None else used | {"disk_writes": writes}
