"""The clusters that are measured: one that is started for a single load, or any that runs already."""

import os
import shutil
import signal
import subprocess
import tempfile
import time
import uuid
from pathlib import Path

from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient, NewTopic

TIMEOUT_S = 300
FIRST_PORT = 29192
NODES = (1, 2, 3)


def until(what, check):
    """Waits until `check()` returns something true, and returns it."""
    end = time.monotonic() + TIMEOUT_S
    while not (found := check()):
        if time.monotonic() > end:
            raise TimeoutError(f"{what}: not within {TIMEOUT_S} s")
        time.sleep(0.02)
    return found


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
        super().__init__(",".join(f"127.0.0.1:{FIRST_PORT + 10 * node}" for node in NODES))
        self.binary, self.has_slow_disk = binary, has_slow_disk
        self.environment = dict(os.environ)
        self.processes = {}

    def __enter__(self):
        self.directory = Path(tempfile.mkdtemp(prefix="highwater-bench-"))
        try:
            if self.has_slow_disk:
                library = self.environment["LD_PRELOAD"] = str(self.directory / "slow_disk.so")
                subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("slow_disk.c")], check=True)
            for node in NODES:
                self.start(node)
            super().__enter__()
            until("three brokers", lambda: self.count_brokers() == len(NODES))
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        self.admin = None
        for node in self.processes:
            self.end(node, signal.SIGKILL)
        shutil.rmtree(self.directory)
        # The next load must not wait for the file system to free this one's files.
        os.sync()

    def start(self, node):
        port, directory = FIRST_PORT + 10 * node, self.directory / str(node)
        settings = {
            "node-console-listen": "off",
            "controller-id": node,
            "controller-listen": f"127.0.0.1:{port + 1}",
            "controller-voters": ",".join(f"{voter}@127.0.0.1:{FIRST_PORT + 10 * voter + 1}" for voter in NODES),
            "controller-data-dir": directory / "controller",
            "broker-id": node,
            "broker-listen": f"127.0.0.1:{port}",
            "broker-internal-listen": f"127.0.0.1:{port + 2}",
            "broker-data-dirs": directory / "broker",
        }
        command = [self.binary, "server", "--end-with-stdin", *(f"--{name}={value}" for name, value in settings.items())]
        with open(self.log_path(node), "ab") as log:
            self.processes[node] = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=log, stderr=log, env=self.environment)

    def log_path(self, node):
        return self.directory / f"{node}.log"

    def end(self, node, with_signal):
        self.processes[node].send_signal(with_signal)
        self.processes[node].wait(TIMEOUT_S)

    def count_brokers(self):
        for node, process in self.processes.items():
            if process.poll() is not None:
                raise RuntimeError(f"node {node} has ended:\n{self.log_path(node).read_text()[-2000:]}")
        try:
            return len(self.admin.list_topics(timeout=1).brokers)
        except KafkaException:
            return 0

    def usage(self):
        """The writes are those of the whole device, whoever causes them."""
        ticks = 0
        for process in self.processes.values():
            fields = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()
            ticks += int(fields[11]) + int(fields[12])
        found = {"cpu_s": ticks / os.sysconf("SC_CLK_TCK")}
        device = self.directory.stat().st_dev
        statistics = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
        return found | ({"disk_writes": int(statistics.read_text().split()[4])} if statistics.exists() else {})

    def disk_bytes(self, node):
        return sum(path.stat().st_blocks * 512 for path in (self.directory / str(node) / "broker").rglob("*"))
