"""Gives one node a fault that is never lifted, and prints the longest stall of each client.

Each fault gets a new cluster. The broker with the fault leads the partition of the producers and consumers, coordinates
their groups and transactions, and is the gRPC clients' gateway. The test fails if a client stalls for too long, if a
healthy broker is fenced or fails a probe of the Helm chart, or if an acknowledged record is missing.
"""

import argparse
import collections
import contextlib
import itertools
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from pathlib import Path

import grpc
from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition

from cluster import until
from faults import FAULTS, VICTIM, FaultyCluster, enable_loopback, system
from generated import coordinator_pb2, coordinator_pb2_grpc

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parent / "kafka"))
from jvm import compiled  # noqa: E402

LIMIT_S = 15
# The time after which each client leaves a silent broker: socket.timeout.ms, request.timeout.ms, and HTTP/2 pings.
OWN_TIMEOUT_S = {"librdkafka": 60, "Java": 30, "Rust": 6, "grpc": 10}
# Each client must still make progress this long after the fault, because a stall can begin when a session expires.
WATCH_S = 30
# A stall is measured for this long beyond its limit.
OVERTIME_S = 20
# The replicas of each partition. A transaction spans all brokers, so that its coordinator must reach each of them.
TOPICS = {"events": ["1:2:3"]} | dict.fromkeys(["librdkafka", "Java", "grpc"], ["1:2:3", "2:3:1", "3:1:2"])


class Client:
    """The process that runs the applications of one client, and what they have reported."""

    def __init__(self, name, cluster, fault):
        self.name, self.fault = name, fault
        self.own_timeout_s = OWN_TIMEOUT_S[name] if fault.is_silent else 0
        # For each role, when each value was first reported. A record that is delivered again is no progress.
        roles = ["produce", "consume", "transact"] if name in TOPICS else ["produce", "consume"]
        self.reports = {role: {} for role in roles}
        group = find_name(cluster, coordinator_pb2.COORDINATOR_KIND_GROUP, name)
        template = "__publisher.{}/grpc" if name == "grpc" else "{}"
        transactional_id = find_name(cluster, coordinator_pb2.COORDINATOR_KIND_TRANSACTION, name, template)
        if name == "Java":
            command = compiled("ProgressClient").command()
        else:
            command = [sys.executable, HERE / "applications.py", name, cluster.binary]
        command += [cluster.bootstrap, group, transactional_id]
        with open(cluster.directory / f"{name}.log", "wb") as log:
            self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, text=True, process_group=0)
        self.reader = threading.Thread(target=self.collect, daemon=True)
        self.reader.start()
        cluster.callback(self.kill)

    def collect(self):
        for line in self.process.stdout:
            role, value = line.split()
            self.reports[role].setdefault(value, time.monotonic())

    def kill(self):
        if self.process.returncode is None:
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()
            self.reader.join()

    def limit_s(self, role):
        # Java's transactional producer waits for the broker as its leader, and again as its coordinator. By then its
        # transaction has expired, and the next producer may choose the same broker as its bootstrap server.
        waits = 3 if (self.name, role) == ("Java", "transact") else 1
        return LIMIT_S + waits * self.own_timeout_s

    def times(self, role, since):
        return [since, *(at for at in list(self.reports[role].values()) if at > since)]

    def is_decided(self, began):
        """Whether each application has either made progress after WATCH_S, or has stalled for too long."""
        for role in self.reports:
            given_up = time.monotonic() - self.limit_s(role) - OVERTIME_S
            if given_up <= self.times(role, began)[-1] <= began + WATCH_S:
                return False
        return True

    def longest_stall(self, role, began):
        """Returns the seconds, and whether the stall still lasts."""
        times = [*self.times(role, began), time.monotonic()]
        return max((end - start, end == times[-1]) for start, end in itertools.pairwise(times))


def find_name(cluster, kind, prefix, template="{}"):
    """Returns a name for a group or a transactional id that the victim coordinates."""
    names = (f"{prefix}-{number}" for number in itertools.count())
    with grpc.insecure_channel(cluster.victim.kafka) as channel:

        def try_next():
            name = next(names)
            request = coordinator_pb2.FindCoordinatorRequest(kind=kind, key=template.format(name))
            # The call fails until the internal topic has leaders.
            with contextlib.suppress(grpc.RpcError):
                found = coordinator_pb2_grpc.CoordinatorStub(channel).FindCoordinator(request, timeout=10)
                return found.broker_id == VICTIM and name

        return until(f"broker {VICTIM} is a coordinator for {prefix}", try_next)


def failed_probes(brokers, paths=("healthz", "readyz")):
    for (number, broker), path in itertools.product(brokers.items(), paths):
        try:
            urllib.request.urlopen(f"http://{broker.config['node']['metrics_listen']}/{path}", timeout=5).close()
        except OSError as error:
            yield f"/{path} of broker {number} failed: {error}"


def missing_records(cluster, clients):
    missing = set()
    for client in clients:
        missing.update((0, value) for value in client.reports["produce"])
        if client.name in TOPICS:
            missing.update(itertools.product(range(len(TOPICS[client.name])), client.reports["transact"]))
    partitions = [(topic, index) for topic in TOPICS for index in range(len(TOPICS[topic]))]
    config = {"bootstrap.servers": cluster.brokers[3].kafka, "group.id": "check", "enable.auto.commit": False}
    with contextlib.closing(Consumer(config | {"isolation.level": "read_committed", "log_level": 0})) as consumer:
        consumer.assign([TopicPartition(*partition, OFFSET_BEGINNING) for partition in partitions])
        deadline = time.monotonic() + 45
        while missing and time.monotonic() < deadline:
            messages = [message for message in consumer.consume(1000, 0.2) if not message.error()]
            missing -= {(message.partition(), message.value().decode()) for message in messages}
    return sorted(missing)


def start_clients(cluster, fault):
    for topic in TOPICS:
        cluster.command("topic", "create", topic, *(f"--assignment={replicas}" for replicas in TOPICS[topic]))
    clients = [Client(name, cluster, fault) for name in OWN_TIMEOUT_S]
    for client in clients:
        for role, values in client.reports.items():
            until(f"{client.name} begins to {role}", lambda: len(values) >= 3, within_s=120)
    for topic in TOPICS:
        partition = json.loads(cluster.command("topic", "describe", topic, "--output=json"))["partitions"][0]
        assert partition["leader"] == VICTIM and len(partition["isr"]) == 3, f"before the fault, {topic}: {partition}"
    return clients


def measure(cluster, fault):
    """Returns a cell of the table for each client, and what went wrong."""
    clients = start_clients(cluster, fault)
    healthy = {number: node for number, node in cluster.brokers.items() if number != VICTIM or not fault.hits_broker}
    fenced_before = collections.Counter(cluster.fencings())
    (cluster.directory / "fault.log").write_text(f"{time.strftime('%T', time.gmtime())} {fault.about}\n")
    began = time.monotonic()
    fault.inject(cluster)
    cells, problems = [], set()

    def probe():
        problems.update(failed_probes({number: node for number, node in healthy.items() if number != fault.peer}))
        if fault.peer:
            peer = {fault.peer: cluster.brokers[fault.peer]}
            problems.update(failed_probes(peer, ["healthz"]))
            if all(any(failed_probes(end, ["readyz"])) for end in (peer, {VICTIM: cluster.victim})):
                problems.add("neither end of the broken link is ready")
        return all(client.is_decided(began) for client in clients)

    until("each client has resumed or is given up", probe, within_s=300, pause_s=1)
    for client in clients:
        texts = []
        for role in client.reports:
            seconds, still_lasts = client.longest_stall(role, began)
            texts.append(f"{'>' if still_lasts else ''}{seconds:.1f}")
            if seconds > (limit_s := client.limit_s(role)):
                problems.add(f"{client.name} did not {role} for {texts[-1]} s; the limit is {limit_s} s")
        cells.append(" / ".join(texts))
    for client in clients:
        client.kill()
    fenced = collections.Counter(cluster.fencings()) - fenced_before
    assert VICTIM in fenced or not fault.is_silent, "the controllers' logs do not show that the broker was fenced"
    problems.update(f"the healthy broker {number} was fenced" for number in fenced if number in healthy)
    problems.update(f"{node.directory.name} has panicked" for node in cluster.nodes if "panicked" in node.log())
    if missing := missing_records(cluster, clients):
        problems.add(f"{len(missing)} acknowledged records could not be read, such as {missing[:3]}")
    return cells, sorted(problems)


def print_row(fault, cells, result):
    print(f"{fault:20}{''.join(f'{cell:23}' for cell in cells)}{result}")


def main():
    listed = "faults:\n" + "\n".join(f"  {name:20}{fault.about}" for name, fault in FAULTS.items())
    parser = argparse.ArgumentParser(description=__doc__, epilog=listed, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("binary", type=os.path.abspath)
    parser.add_argument("faults", nargs="*", metavar="FAULT", help="default: all")
    arguments = parser.parse_args()
    if unknown := set(arguments.faults) - set(FAULTS):
        parser.error(f"unknown faults {sorted(unknown)}; expected some of {', '.join(FAULTS)}")
    enable_loopback()
    # The first process of a PID namespace ignores signals that have no handler.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    work = Path(tempfile.mkdtemp(prefix="highwater-progress-"))
    system("cc", "-shared", "-fPIC", "-o", work / "slow_sync.so", HERE / "slow_sync.c")
    print("Longest stall in seconds: producer / group consumer / transactional producer")
    print_row("FAULT", OWN_TIMEOUT_S, "RESULT")
    failures = []
    for name in dict.fromkeys(arguments.faults or FAULTS):
        (work / name).mkdir()
        with FaultyCluster(arguments.binary, work / name) as cluster:
            try:
                cluster.start(work / "slow_sync.so")
                cells, problems = measure(cluster, FAULTS[name])
            except AssertionError as error:
                cells, problems = ["-"] * len(OWN_TIMEOUT_S), [f"not measured: {error}"]
        print_row(name, cells, "FAILED" if problems else "ok")
        failures += [f"{name}: {problem}" for problem in problems]
    if failures:
        sys.exit("\n".join([*failures, f"The logs of the nodes and the clients are in {work}"]))
    shutil.rmtree(work)


if __name__ == "__main__":
    main()
