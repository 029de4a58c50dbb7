"""Measures what clients notice while one address holds many connections that are silent or slow.

Usage: just connections [--count 10000] [--readers 150] [--patterns 1000] [--seconds 10]

Starts three brokers with a consumer group. Then it compares the latency of producers without such connections and with
each kind of them. One kind asks for all records and hardly reads them, and the last one subscribes to large regular
expressions. A number of 0 leaves its kinds out. Exit code 1: a member of the group was lost. Needs a limit of open
files above the number of connections (`ulimit -n`).
"""

import argparse
import collections
import itertools
import json
import os
import resource
import selectors
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import wire
from cluster import Cluster, until
from patterns import PatternMembers

# Each broker also has a port with TLS.
TLS_OFFSET = 3
# Clients of the cluster come from 127.0.0.1, and have a limit of their own.
ADDRESS = "127.0.0.2"
MEMBERS = 3
PARTITIONS = 6
# A connection that the server has closed is opened again after this time.
REOPEN_S = 10
# What a connection sends at its start, its port, and whether it goes on with a byte every 9 seconds.
KINDS = {
    "silent": (b"", 0, False),
    "in the middle of a TLS handshake": (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03", TLS_OFFSET, False),
    "a byte every 9 s": (struct.pack(">ihhih", 1 << 20, 0, 9, 1, -1), 0, True),
}


class Unidentified(threading.Thread):
    """Opens connections, and holds them until `end`."""

    def __init__(self, ports, count, greeting, goes_on):
        super().__init__(daemon=True)
        self.greeting, self.goes_on = greeting, goes_on
        self.selector = selectors.DefaultSelector()
        # The time from which a connection to the port may be opened.
        self.missing = collections.deque((0, port) for port in itertools.islice(itertools.cycle(ports), count))
        self.attempts, self.stopping = 0, threading.Event()

    def run(self):
        next_byte = time.monotonic() + 9
        while not self.stopping.is_set():
            while self.missing and self.missing[0][0] <= time.monotonic() and not self.stopping.is_set():
                self.open(self.missing.popleft()[1])
            # A connection is only readable if the server has closed it, or rejects what it has sent.
            for key, _ in self.selector.select(timeout=0.1):
                self.close(key.fileobj, key.data)
            if self.goes_on and time.monotonic() > next_byte:
                next_byte += 9
                for key in list(self.selector.get_map().values()):
                    self.send(key.fileobj, key.data, b"\0")
        for key in list(self.selector.get_map().values()):
            key.fileobj.close()

    def open(self, port):
        self.attempts += 1
        try:
            connection = socket.create_connection(("127.0.0.1", port), timeout=5, source_address=(ADDRESS, 0))
        except OSError:
            self.missing.append((time.monotonic() + REOPEN_S, port))
            return
        self.selector.register(connection, selectors.EVENT_READ, port)
        self.send(connection, port, self.greeting)

    def send(self, connection, port, data):
        try:
            connection.sendall(data)
        except OSError:
            self.close(connection, port)

    def close(self, connection, port):
        self.selector.unregister(connection)
        connection.close()
        self.missing.append((time.monotonic() + REOPEN_S, port))

    def held(self):
        return len(self.selector.get_map())

    def end(self):
        self.stopping.set()
        self.join()


class SlowReaders(Unidentified):
    """Asks for all records of the topic on each connection, and reads 256 KiB of them every 4 seconds."""

    def __init__(self, ports, count):
        partitions = [{"Partition": partition, "PartitionMaxBytes": 25 << 20} for partition in range(PARTITIONS)]
        body = {"MinBytes": 1, "MaxBytes": 50 << 20, "Topics": [{"Topic": "watched", "Partitions": partitions}]}
        super().__init__(ports, count, wire.request("Fetch", 4, body, client_id=None), False)

    def run(self):
        while self.missing:
            self.open(self.missing.popleft()[1])
        while not self.stopping.wait(4):
            for key, _ in self.selector.select(timeout=0):
                try:
                    key.fileobj.recv(256 << 10)
                except OSError:
                    self.close(key.fileobj, key.data)
        for key in list(self.selector.get_map().values()):
            key.fileobj.close()


def start_cluster(binary, directory):
    cluster = Cluster(binary, directory / "cluster")
    certificates = directory / "certificates"
    subprocess.run(
        [binary, "certificates", "--node", "1@localhost", "--dir", certificates], check=True, stdout=subprocess.DEVNULL
    )
    files = {"certificate": str(certificates / "node-1.pem"), "certificate_key": str(certificates / "node-1.key")}
    for broker in cluster.brokers.values():
        broker.configure("kafka", listeners=[f"TLS://127.0.0.1:{broker.port + TLS_OFFSET}"])
        broker.configure("security", protocols=["TLS:SSL"], **files)
    cluster.start()
    return cluster


def members(cluster):
    """Returns the members that have partitions. There are none before the group exists."""
    if "watched" not in [it["group"] for it in json.loads(cluster.command("group", "list", "--output", "json"))]:
        return set()
    group = json.loads(cluster.command("group", "describe", "watched", "--output", "json"))
    return {it["member"] for it in group["members"] if it["assignment"]}


def p99_ms(cluster, seconds):
    load = ["--topic", "watched", "--rate", 2000, "--duration", seconds, "--output", "json"]
    return json.loads(cluster.command("bench", "produce", *load))["latency_ms"]["p99"]


def measure_slow_readers(cluster, count, seconds):
    """Prints the latency of producers beside slow readers, and the most memory that a broker has had meanwhile."""
    brokers = list(cluster.brokers.values())
    for broker in brokers:
        broker.forget_peak()
    readers = SlowReaders([broker.port for broker in brokers], count)
    readers.start()
    until("the readers", lambda: readers.attempts >= count)
    p99 = p99_ms(cluster, seconds)
    peak = max(broker.resident_bytes(most=True) for broker in brokers)
    readers.end()
    print(f"{count} readers that hardly read: p99 {p99} ms, at most {peak >> 20} MiB in a broker", flush=True)


def describe_ms(cluster):
    """Returns the time for a command that asks the coordinator of the watched group."""
    began = time.monotonic()
    cluster.command("group", "describe", "watched")
    return round((time.monotonic() - began) * 1000)


def measure_patterns(cluster, count, seconds):
    """Prints the latency of producers while members join with patterns, and while new topics are matched
    against these.
    """
    brokers = list(cluster.brokers.values())
    for broker in brokers:
        broker.forget_peak()
    usual_ms = describe_ms(cluster)
    subscribers = PatternMembers([broker.port for broker in brokers], ADDRESS, count)
    subscribers.start()
    print(f"{count} members join with patterns: p99 {p99_ms(cluster, seconds)} ms", flush=True)
    until("the members with patterns", lambda: subscribers.joined() + subscribers.rejected() == count, within_s=300)
    with ThreadPoolExecutor(1) as thread:
        p99, slowest_ms = thread.submit(p99_ms, cluster, seconds), 0
        for number in itertools.count():
            cluster.command("topic", "create", f"matched-{number}", "--partitions", 1)
            slowest_ms = max(slowest_ms, describe_ms(cluster))
            if wait([p99], timeout=1).done:
                break
    held, peak = subscribers.joined(), max(broker.resident_bytes(most=True) for broker in brokers)
    subscribers.end()
    print(
        f"{held} of {count} members with patterns, and a new topic each second: p99 {p99.result()} ms, "
        f"at most {peak >> 20} MiB in a broker, "
        f"`group describe` takes at most {slowest_ms} ms ({usual_ms} ms before)",
        flush=True,
    )


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=lambda it: Path(it).resolve())
    parser.add_argument("--count", type=int, default=10_000, help="connections to hold")
    parser.add_argument("--readers", type=int, default=150, help="connections that hardly read their responses")
    parser.add_argument(
        "--patterns", type=int, default=1000, help="members that subscribe to a regular expression each"
    )
    parser.add_argument("--seconds", type=int, default=10, help="time of each measurement, at most 40")
    arguments = parser.parse_args()
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    if most < arguments.count + 100:
        parser.error(f"only {most} files can be open (ulimit -Hn)")
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))

    with tempfile.TemporaryDirectory() as directory:
        cluster = start_cluster(arguments.binary, Path(directory))
        consumers = []
        try:
            cluster.command("topic", "create", "watched", "--partitions", PARTITIONS)
            environment = {**os.environ, "HIGHWATER_BOOTSTRAP": cluster.bootstrap}
            command = [arguments.binary, "consume", "watched", "--group", "watched"]
            consumers += [subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL) for _ in range(MEMBERS)]
            until("the group", lambda: len(members(cluster)) == MEMBERS)
            before = members(cluster)
            # The first requests of a new cluster take longer than later ones.
            p99_ms(cluster, arguments.seconds)
            print(f"without other connections: p99 {p99_ms(cluster, arguments.seconds)} ms", flush=True)
            for kind, (greeting, offset, goes_on) in KINDS.items() if arguments.count else ():
                ports = [broker.port + offset for broker in cluster.brokers.values()]
                unidentified = Unidentified(ports, arguments.count, greeting, goes_on)
                unidentified.start()
                until("the connections", lambda: unidentified.attempts >= arguments.count, within_s=300)
                p99, held = p99_ms(cluster, arguments.seconds), unidentified.held()
                lost = len(before - members(cluster))
                unidentified.end()
                print(
                    f"{kind}: p99 {p99} ms, {held} of {arguments.count} connections held, {lost} members lost",
                    flush=True,
                )
                if lost:
                    return 1
            for measure, count in (measure_slow_readers, arguments.readers), (measure_patterns, arguments.patterns):
                if count:
                    measure(cluster, count, arguments.seconds)
                    lost = len(before - members(cluster))
                    print(f"{lost} members lost", flush=True)
                    if lost:
                        return 1
        finally:
            for consumer in consumers:
                consumer.terminate()
            cluster.end()
    return 0


if __name__ == "__main__":
    sys.exit(main())
