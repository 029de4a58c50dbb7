"""Cuts the power of all three nodes, again and again, while topics are created, written to and deleted.

The cluster must return by itself, with each acknowledged record once and at its offset, and with the outcome of each
transaction. Each node is controller and broker, and has its own file system.
"""

import argparse
import collections
import contextlib
import itertools
import json
import os
import random
import shutil
import signal
import subprocess
import tempfile
import threading
import time
import traceback
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition

from cluster import combined_nodes, reserve_ports, run_command, until
from loop_disk import LoopDisk, shut_down

RECOVERY_S = 180
# So many logs begin as placeholders, whose records are only in the journal until their files are created.
NEW_PARTITIONS = 110
# The moments of the rounds: an event of the new topic, and the range of seconds from then until the power loss.
MOMENTS = [("placeholder", 0, 0.02), ("record", 1, 3), ("record", 10, 11.5), ("record", 0.2, 1.5)]


class PoweredCluster:
    def __init__(self, binary, directory):
        self.binary = binary
        self.nodes = list(combined_nodes(binary, directory, reserve_ports(10)).values())
        self.disks = [LoopDisk(node.directory / "disk") for node in self.nodes]
        for node in self.nodes:
            node.configure("controller", data_dir="disk/controller", snapshot_interval_entries=20)
            node.configure("broker", data_dirs=["disk/broker"], replica_fetchers=3)
            node.configure("broker", offsets_topic_partitions=2, transaction_topic_partitions=2)
        self.bootstrap = ",".join(node.kafka for node in self.nodes)
        self.client_config = {"bootstrap.servers": self.bootstrap, "reconnect.backoff.max.ms": 500, "log_level": 0}
        self.lost_unsynced_files = 0

    def command(self, *arguments):
        return run_command(self.binary, *arguments, environment={"HIGHWATER_BOOTSTRAP": self.bootstrap})

    def try_command(self, *arguments):
        command = [self.binary, *arguments, f"--bootstrap={self.bootstrap}", "--timeout=20"]
        return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True)

    def start(self):
        for node in self.nodes:
            node.start()

    def is_in_sync(self):
        if not all([node.is_ready() for node in self.nodes]):
            return False
        found = json.loads(self.try_command("cluster", "describe", "--output=json").stdout or "{}")
        return found.get("under_replicated_partitions") == 0 and found.get("offline_partitions") == 0

    def recover(self):
        self.start()
        until("all replicas are in sync", self.is_in_sync, within_s=RECOVERY_S, pause_s=1)

    def placeholders(self):
        return {path for disk in self.disks for path in disk.path.glob("broker/*.new-*")}

    def lose_power(self):
        # No node may react to the failure of its disk, or to the end of another node.
        for node in self.nodes:
            node.check_running()
            node.process.send_signal(signal.SIGSTOP)
        unsynced = self.disks[0].path / uuid.uuid4().hex
        unsynced.write_bytes(b"unsynced")
        for disk in self.disks:
            shut_down(disk.path)
        self.end()
        for disk in self.disks:
            disk.mount()
        self.lost_unsynced_files += not unsynced.exists() or unsynced.read_bytes() != b"unsynced"

    def end(self):
        for node in self.nodes:
            node.kill()
        for disk in self.disks:
            disk.unmount()

    def read(self, topic, partitions):
        """Returns all committed records."""
        config = {"group.id": "check", "enable.auto.commit": False, "enable.partition.eof": True, "check.crcs": True}
        config |= {"isolation.level": "read_committed", "fetch.wait.max.ms": 50}
        records, ended = [], set()
        with contextlib.closing(Consumer(self.client_config | config)) as consumer:
            consumer.assign([TopicPartition(topic, index, OFFSET_BEGINNING) for index in range(partitions)])

            def read_more():
                for message in consumer.consume(1000, 0.1):
                    if not message.error():
                        records.append(message)
                    elif message.error().code() == KafkaError._PARTITION_EOF:
                        ended.add(message.partition())
                return len(ended) == partitions

            until(f"{topic} is read to its end", read_more, pause_s=0)
        return records


class Records:
    """A topic with an idempotent producer."""

    def __init__(self, cluster, topic, partitions):
        self.cluster, self.topic, self.partitions = cluster, topic, partitions
        self.is_created = False
        self.acknowledged, self.errors = {}, []

    def create(self, *flags):
        done = self.cluster.try_command("topic", "create", self.topic, "-p", str(self.partitions), "-r", "3", *flags)
        self.is_created = done.returncode == 0
        return self.is_created

    def on_delivery(self, error, message):
        if error:
            self.errors.append(error)
        else:
            self.acknowledged[message.value()] = (message.partition(), message.offset())

    def write(self, stop):
        # A power loss may interrupt the creation. The topic need not exist then.
        if not self.is_created and not self.create():
            return
        producer = Producer(self.cluster.client_config | {"enable.idempotence": True})
        partitions = itertools.cycle(range(self.partitions))
        while not stop.wait(0.005):
            if len(producer) < 200:
                value = uuid.uuid4().hex + "x" * random.choice([20] * 60 + [3000, 20000])
                producer.produce(self.topic, value, partition=next(partitions), on_delivery=self.on_delivery)
            producer.poll(0)
        assert producer.flush(RECOVERY_S) == 0, f"the producer of {self.topic} is stalled"
        assert not self.errors, f"{self.topic}: {self.errors[:3]}"

    def check(self):
        records = self.cluster.read(self.topic, self.partitions)
        found = {record.value(): (record.partition(), record.offset()) for record in records}
        assert len(found) == len(records), f"{self.topic} has {len(records) - len(found)} duplicates"
        for value, (partition, offset) in self.acknowledged.items():
            where = f"offset {offset} of {self.topic}-{partition}"
            assert value in found, f"{where} is lost"
            # librdkafka may report a retried record without its offset.
            assert offset is None or found[value] == (partition, offset), f"{where} has moved to {found[value]}"


class Transactions:
    """A topic with two partitions. Each transaction writes one value to both."""

    def __init__(self, cluster):
        self.cluster, self.committed = cluster, []
        cluster.command("topic", "create", "pairs", "-p", 2, "-r", 3, "-c", "segment.bytes=10000")

    def write(self, stop):
        producer = Producer(self.cluster.client_config | {"transactional.id": "p", "transaction.timeout.ms": 300_000})
        producer.init_transactions(RECOVERY_S)
        while not stop.wait(0.05):
            value = uuid.uuid4().bytes
            producer.begin_transaction()
            for partition in (0, 1):
                producer.produce("pairs", value, partition=partition)
            assert producer.flush(RECOVERY_S) == 0, "the transactional producer is stalled"
            if random.random() < 0.7:
                producer.commit_transaction(RECOVERY_S)
                self.committed.append(value)
            else:
                producer.abort_transaction(RECOVERY_S)

    def check(self):
        expected = collections.Counter(itertools.product(self.committed, (0, 1)))

        def is_complete():
            records = self.cluster.read("pairs", 2)
            found = collections.Counter((record.value(), record.partition()) for record in records)
            assert not found - expected, f"aborted or duplicate records are visible: {found - expected}"
            return found == expected

        # A commit is acknowledged before its markers are written.
        until("all committed transactions are visible", is_complete)


def run_round(cluster, number, steady, transactions, new):
    """Cuts the power under load, and returns once the producers know the outcomes of all their records."""
    stop, pool = threading.Event(), ThreadPoolExecutor(3)
    records, commits = len(steady.acknowledged), len(transactions.committed)
    writers = [pool.submit(load.write, stop) for load in (steady, transactions)]
    until("both producers write", lambda: len(steady.acknowledged) > records and len(transactions.committed) > commits)
    earlier = cluster.placeholders()
    writers.append(pool.submit(new.write, stop))
    event, *delay_s = MOMENTS[number % len(MOMENTS)]
    has_happened = {"placeholder": lambda: cluster.placeholders() - earlier, "record": lambda: new.acknowledged}
    until(f"{new.topic} has its first {event}", has_happened[event], pause_s=0.005)
    time.sleep(random.uniform(*delay_s))
    cluster.lose_power()
    stop.set()
    print(f"round {number}: {len(cluster.placeholders())} placeholders, {len(new.acknowledged)} new records")
    if number // len(MOMENTS) % 2:
        print("a second power loss during the recovery")
        cluster.start()
        time.sleep(random.uniform(0.05, 2))
        cluster.lose_power()
    cluster.recover()
    for writer in writers:
        writer.result()


def run(cluster, rounds):
    cluster.recover()
    steady, transactions = Records(cluster, "steady", 3), Transactions(cluster)
    assert steady.create("-c", "segment.bytes=30000"), "the first topic was not created"
    recent = []
    for number in range(rounds):
        recent.append(Records(cluster, f"new-{number}", NEW_PARTITIONS))
        run_round(cluster, number, steady, transactions, recent[-1])
        for load in [steady, transactions, *(new for new in recent if new.is_created)]:
            load.check()
        if len(recent) > 1:
            cluster.try_command("topic", "delete", recent.pop(0).topic, "--yes")
    assert not any("panicked" in node.log() for node in cluster.nodes), "a node has panicked"
    assert cluster.lost_unsynced_files, "unsynced data survived each power loss, so the test proves nothing"
    print(f"{rounds} rounds have passed, with {len(transactions.committed)} committed transactions")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=os.path.abspath)
    parser.add_argument("--rounds", type=int, default=2 * len(MOMENTS))
    arguments = parser.parse_args()
    assert os.getpid() == 1, "use run.sh: outside of its namespaces, a failure would leave mounts behind"
    # The first process of a PID namespace ignores signals that have no handler.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    work = Path(tempfile.mkdtemp(prefix="highwater-power-loss-"))
    cluster = PoweredCluster(arguments.binary, work)
    try:
        run(cluster, arguments.rounds)
    except BaseException:
        traceback.print_exc()
        print(f"FAILED; the logs and disk images of the nodes are in {work}", flush=True)
        # A normal exit would wait for the producers' threads.
        os._exit(1)
    cluster.end()
    shutil.rmtree(work)


if __name__ == "__main__":
    main()
