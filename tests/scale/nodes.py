"""Separate controllers and brokers with default settings, as in the Helm chart, under the conditions of a cloud."""

import contextlib
import functools
import os
import re
import socket
import subprocess
import tempfile
import time
from pathlib import Path

import cgroups
import cluster
import wire
from links import Link

MIB = 1 << 20
CPU_PERIOD_US = 100_000
CLOUD_FSYNC_MS, CLOUD_READ_BYTES_PER_S = 5, 125 * MIB
DISCARDED = bytearray(MIB)
until = functools.partial(cluster.until, within_s=120)
# Clusters run one after another, so they share their ports.
first_port = functools.cache(functools.partial(cluster.reserve_ports, 10))


def seconds_until(what, check, **options):
    began = time.monotonic()
    until(what, check, **options)
    return time.monotonic() - began


def batch(size, producer_id=-1):
    """Returns a batch of one record with a value of `size` bytes.

    With a producer, it is that producer's first batch.
    """
    first = -1 if producer_id < 0 else 0
    return wire.batch([int(time.time() * 1000)], producer_id, first, first, value=bytes(size))


class Connection(wire.Connection):
    def call(self, api, version, body):
        self.send(api, version, body)
        return self.receive(120)

    def send_records(self, topic, partitions, records):
        data = [{"Index": partition, "Records": records} for partition in partitions]
        self.send(
            "Produce",
            7,
            {
                "TransactionalId": None,
                "Acks": -1,
                "TimeoutMs": 60_000,
                "TopicData": [{"Name": topic, "PartitionData": data}],
            },
        )

    def is_acknowledged(self):
        """Receives the response to `send_records`."""
        return not any(it["ErrorCode"] for it in self.receive(120)["Responses"][0]["PartitionResponses"])

    def fetch(self, topic, partitions, offset, bytes_max):
        """Asks for up to `bytes_max` of each partition. Returns the size of the response, which it does not decode."""
        asked = [
            {"Partition": partition, "FetchOffset": offset, "PartitionMaxBytes": bytes_max} for partition in partitions
        ]
        self.send(
            "Fetch", 4, {"ReplicaId": -1, "MaxBytes": 50 * MIB, "Topics": [{"Topic": topic, "Partitions": asked}]}
        )
        self.socket.settimeout(120)
        left = size = int.from_bytes(self.read(4))
        while left:
            # With this flag, Linux discards the bytes.
            received = self.socket.recv_into(DISCARDED, min(left, MIB), socket.MSG_TRUNC)
            assert received, "the broker has closed the connection"
            left -= received
        return size

    def produce(self, topic, partitions, records, times=1):
        """Sends the same request so many times, up to 16 at once."""
        for sent in range(0, times, 16):
            window = range(min(16, times - sent))
            for _ in window:
                self.send_records(topic, partitions, records)
            assert all([self.is_acknowledged() for _ in window]), "a write was rejected"


class Node(cluster.Node):
    """A node that its peers reach through `link`, if it has one.

    Its limits and its disk hold from the next start on.
    """

    def __init__(self, binary, directory, link, **sections):
        super().__init__(binary, directory, **sections)
        self.link, self.cgroups, self.variables = link, set(), {}
        self.cgroup_name = f"highwater-scale-{os.getpid()}-{self.directory.name}"

    def start(self):
        # A node reads its limits at its start, so it must be in its cgroups by then.
        self.launcher = cgroups.launcher(self.cgroups)
        super().start(**self.variables)

    def limit(self, controller, version_1, version_2):
        self.cgroups.add(cgroups.create(self.cgroup_name, controller, version_1, version_2))

    def limit_memory(self, size):
        self.cgroups.add(cgroups.with_memory(self.cgroup_name, size))

    def limit_cpu(self, cores):
        quota = int(cores * CPU_PERIOD_US)
        self.limit("cpu", ("cpu.cfs_quota_us", quota), ("cpu.max", f"{quota} {CPU_PERIOD_US}"))

    def limit_reads(self, bytes_per_s):
        device = os.stat(self.directory).st_dev
        device = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").resolve()
        disk = ((device.parent if (device / "partition").exists() else device) / "dev").read_text().strip()
        self.limit(
            "blkio",
            ("blkio.throttle.read_bps_device", f"{disk} {bytes_per_s}"),
            ("io.max", f"{disk} rbps={bytes_per_s}"),
        )

    def slow_disk(self, latency_ms):
        library = self.directory / "slow_disk.so"
        subprocess.run(
            ["cc", "-O2", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("slow_disk.c")],
            check=True,
        )
        self.variables = {
            "LD_PRELOAD": str(library),
            "SLOW_DISK_LATENCY_MS": str(latency_ms),
            "SLOW_DISK_COUNT": str(self.directory / "fsyncs"),
        }

    def fsyncs(self):
        """The fsyncs and synchronous writes on the slow disk, in all runs."""
        return (self.directory / "fsyncs").stat().st_size

    def bytes_read(self):
        """The bytes that this run has read from files, whether they were in the page cache or not."""
        return int(re.search(r"rchar: (\d+)", Path(f"/proc/{self.process.pid}/io").read_text())[1])

    def segments(self, pattern="*"):
        return sorted(self.directory.glob(f"data/{pattern}/*.log"))

    def evict_from_page_cache(self):
        for path in self.segments():
            with open(path) as file:
                os.fsync(file)
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def connect(self):
        return Connection(self.kafka)


class Cluster:
    """A cluster whose nodes can be changed until `start`.

    Leaving the `with` block kills them, and deletes their data.
    """

    def __init__(self, binary, controllers=1, brokers=3, has_links=False):
        self.stack = contextlib.ExitStack()
        root = Path(self.stack.enter_context(tempfile.TemporaryDirectory(prefix="highwater-scale-")))
        ports = iter(range(first_port(), first_port() + 20))

        def endpoint():
            """Returns an address to listen on, the address for peers, and the link between them."""
            port = next(ports)
            link = self.stack.enter_context(contextlib.closing(Link(port))) if has_links else None
            return f"127.0.0.1:{port}", link.address if link else f"127.0.0.1:{port}", link

        def node(role, number, link, **settings):
            common = {"roles": role, "console_listen": "off", "metrics_listen": f"127.0.0.1:{next(ports)}"}
            return Node(binary, root / f"{role}-{number}", link, node=common, **{role: {"id": number, **settings}})

        endpoints = {number: endpoint() for number in range(1, controllers + 1)}
        voters = [f"{number}@{advertised}" for number, (_, advertised, _) in endpoints.items()]
        self.controllers = [
            node(
                "controller",
                number,
                link,
                listen=listen,
                advertised=advertised,
                voters=voters,
                data_dir="data",
                auto_balance=False,
            )
            for number, (listen, advertised, link) in endpoints.items()
        ]
        self.brokers = {}
        for number in range(1, brokers + 1):
            listen, advertised, link = endpoint()
            addresses = {
                "listen": f"127.0.0.1:{next(ports)}",
                "internal_listen": listen,
                "internal_advertised": advertised,
            }
            self.brokers[number] = node(
                "broker",
                number,
                link,
                data_dirs=["data"],
                controllers=[it[1] for it in endpoints.values()],
                **addresses,
            )
        self.nodes = [*self.controllers, *self.brokers.values()]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for node in self.nodes:
            if node.process:
                node.kill()
            for cgroup in node.cgroups:
                cgroup.rmdir()
        self.stack.close()

    def start(self):
        for node in self.nodes:
            node.start()
        until("all brokers are ready", lambda: all(broker.is_ready() for broker in self.brokers.values()))

    def partitions(self, topic, broker=1):
        response = (
            self.brokers[broker]
            .connect()
            .call("Metadata", 4, {"Topics": [{"Name": topic}], "AllowAutoTopicCreation": False})
        )
        return response["Topics"][0]["Partitions"]

    def is_in_sync(self, topic, broker=1):
        partitions = self.partitions(topic, broker)
        return partitions and all(
            it["LeaderId"] > 0 and len(it["IsrNodes"]) == len(it["ReplicaNodes"]) for it in partitions
        )

    def create(self, topic, assignments, configs=()):
        """`assignments` has the brokers of each partition."""
        assignments = [{"PartitionIndex": index, "BrokerIds": brokers} for index, brokers in enumerate(assignments)]
        configs = [{"Name": name, "Value": str(value)} for name, value in dict(configs).items()]
        new = {
            "Name": topic,
            "NumPartitions": -1,
            "ReplicationFactor": -1,
            "Assignments": assignments,
            "Configs": configs,
        }
        request = {"Topics": [new], "timeoutMs": 60_000}
        self.brokers[1].connect().call("CreateTopics", 4, request)
        until(f"the topic {topic}", lambda: self.is_in_sync(topic), pause_s=0.2)

    def logged(self, pattern):
        """Returns all matches in the logs of the controllers."""
        return [found for node in self.controllers for found in re.findall(pattern, node.log())]

    def fenced(self):
        """Returns the brokers that were ever fenced."""
        return set(map(int, self.logged(r"fencing the broker.*?broker=(\d+)")))

    def elections(self):
        return len(self.logged("now the active one"))
