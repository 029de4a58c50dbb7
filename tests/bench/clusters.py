"""The clusters that are measured: one that is started for a single load, or any that runs already."""

import functools
import os
import shutil
import subprocess
import tempfile
import uuid
from pathlib import Path

from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient, NewTopic

import cluster

TIMEOUT_S = 300
NODES = (1, 2, 3)
until = functools.partial(cluster.until, within_s=TIMEOUT_S, pause_s=0.02)
# Local clusters run one after another, so they share their ports.
first_port = functools.cache(cluster.reserve_ports)


class Cluster:
    """Any Kafka-compatible cluster with at least three brokers. Leaving the `with` block deletes the topics that were created."""

    def __init__(self, bootstrap):
        self.config = {"bootstrap.servers": bootstrap, "log_level": 0}
        self.topics = []

    def __enter__(self):
        self.admin = AdminClient(self.config)
        return self

    def __exit__(self, *_):
        for deleted in self.admin.delete_topics(self.topics).values() if self.topics else ():
            deleted.result(TIMEOUT_S)

    def create_topic(self, partitions):
        """Returns the name of a new topic with three replicas, once the metadata has it."""
        name = f"highwater-bench-{uuid.uuid4().hex[:8]}"
        topic = NewTopic(name, partitions, 3, config={"min.insync.replicas": "2"})
        self.admin.create_topics([topic], operation_timeout=TIMEOUT_S, request_timeout=TIMEOUT_S)[name].result()
        self.topics.append(name)
        until("the topic", lambda: len(self.admin.list_topics(name, TIMEOUT_S).topics[name].partitions) == partitions)
        return name

    def usage(self):
        """Returns the CPU seconds of the servers and the writes of their disk so far, as far as they are known."""
        return {}


class LocalCluster(Cluster):
    """Three nodes on this machine, each controller and broker, with default settings."""

    def __init__(self, binary, has_slow_disk=False):
        self.ports = {number: first_port() + 3 * (number - 1) for number in NODES}
        super().__init__(",".join(f"127.0.0.1:{port}" for port in self.ports.values()))
        self.binary, self.has_slow_disk = binary, has_slow_disk
        self.environment, self.nodes = {}, {}

    def __enter__(self):
        self.directory = Path(tempfile.mkdtemp(prefix="highwater-bench-"))
        try:
            if self.has_slow_disk:
                library = self.environment["LD_PRELOAD"] = str(self.directory / "slow_disk.so")
                subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("slow_disk.c")], check=True)
            for number in NODES:
                self.start(number)
            super().__enter__()
            until("three brokers", lambda: self.count_brokers() == len(NODES))
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        self.admin = None
        for node in self.nodes.values():
            node.kill()
        shutil.rmtree(self.directory)
        # The next load must not wait for the file system to free this one's files.
        os.sync()

    def start(self, number):
        port, node = self.ports[number], cluster.Node(self.binary, self.directory / str(number))
        voters = [f"{voter}@127.0.0.1:{self.ports[voter] + 1}" for voter in NODES]
        node.configure("node", console_listen="off")
        node.configure("controller", id=number, listen=f"127.0.0.1:{port + 1}", voters=voters, data_dir="controller")
        node.configure("broker", id=number, listen=f"127.0.0.1:{port}", internal_listen=f"127.0.0.1:{port + 2}", data_dirs=["broker"])
        node.start(**self.environment)
        self.nodes[number] = node

    def count_brokers(self):
        for node in self.nodes.values():
            node.check_running()
        try:
            return len(self.admin.list_topics(timeout=1).brokers)
        except KafkaException:
            return 0

    def usage(self):
        """The writes are those of the whole device, whoever causes them."""
        found = {"cpu_s": sum(node.cpu_seconds() for node in self.nodes.values())}
        device = self.directory.stat().st_dev
        statistics = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
        return found | ({"disk_writes": int(statistics.read_text().split()[4])} if statistics.exists() else {})

    def disk_bytes(self, node):
        return sum(path.stat().st_blocks * 512 for path in (self.directory / str(node) / "broker").rglob("*"))
