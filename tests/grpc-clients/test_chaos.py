"""The Python client publishes, reads, subscribes and works while its broker is killed, paused and cut off."""

import contextlib
import itertools
import threading
import time

from calls import suspended
from cluster import Cluster, until
from generated import highwater_client
from links import Link, spawn

PARTITIONS = 3


class Applications:
    """Each application is a thread, and notes the numbers that it has processed.

    All share a client, and so a broker.
    """

    def __init__(self, addresses):
        self.client = highwater_client.Client(addresses)
        self.published, self.read, self.subscribed, self.worked, self.failures = [], [], [], [], []
        self.is_over = threading.Event()
        self.publisher = spawn(self.run, self.publish)
        spawn(self.run, self.note, self.client.read("orders", follow=True), self.read)
        for _ in range(2):
            spawn(self.run, self.note, self.client.subscribe("billing", "orders"), self.subscribed)
        spawn(self.run, self.note, (job.record for job in self.client.work("shipping", "orders")), self.worked)

    def run(self, work, *arguments):
        try:
            work(*arguments)
        except Exception as failure:
            self.failures.append(failure)

    def publish(self):
        for first in itertools.count(0, PARTITIONS):
            batch = range(first, first + PARTITIONS)
            messages = [highwater_client.Message(str(number), partition=number % PARTITIONS) for number in batch]
            self.client.publish_batch("orders", messages)
            self.published.extend(batch)
            if self.is_over.wait(0.1):
                return

    @staticmethod
    def note(records, numbers):
        for record in records:
            numbers.append(int(record.value))

    def address(self):
        return self.client._brokers._addresses[0]

    def wait_for(self, count):
        """Waits until each application has processed the first records. Returns the seconds that this took for each."""
        began, seconds = time.monotonic(), {}

        def have_all():
            assert not self.failures, self.failures
            for name in "published", "read", "subscribed", "worked":
                if name not in seconds and set(range(count)) <= set(getattr(self, name)):
                    seconds[name] = round(time.monotonic() - began, 1)
            return len(seconds) == 4

        until(f"{count} records in each application", have_all)
        return seconds

    def wait_for_progress(self):
        return self.wait_for(len(self.published) + 3 * PARTITIONS)


@contextlib.contextmanager
def killed(broker):
    broker.kill()
    yield
    broker.start()


@contextlib.contextmanager
def cut(*links):
    for link in links:
        link.is_up.clear()
    yield
    for link in links:
        link.is_up.set()


def test_python_client_under_faults(binary, tmp_path):
    with Cluster(binary, tmp_path / "data") as cluster:
        brokers, links = {}, {}
        for broker in cluster.brokers.values():
            internal_port = broker.port + len(cluster.brokers)
            clients, peers = Link(broker.port), Link(internal_port)
            controller = Link(int(cluster.controller.config["controller"]["listen"].rpartition(":")[2]))
            broker.configure("broker", internal_listen=f"127.0.0.1:{internal_port}")
            broker.configure("broker", internal_advertised=peers.address, controllers=[controller.address])
            brokers[clients.address], links[broker] = broker, (clients, peers, controller)
        cluster.start()
        cluster.command("topic", "create", "orders", f"--partitions={PARTITIONS}")
        cluster.command("queue", "create", "shipping", "--topic=orders", "--config=share.record.lock.duration.ms=3000")
        applications = Applications(list(brokers))
        applications.wait_for_progress()
        faults = {
            "killed": killed,
            "paused": suspended,
            "cut off from the other nodes": lambda broker: cut(*links[broker][1:]),
            "cut off from the client": lambda broker: cut(links[broker][0]),
        }
        for name, fault in faults.items():
            until("a healthy cluster", lambda: cluster.online() == set(cluster.brokers) and cluster.is_healthy())
            address = applications.address()
            with fault(brokers[address]):
                began = time.monotonic()
                until("another broker", lambda: applications.address() != address)
                moved = time.monotonic() - began
                print(f"broker {name}: moved after {moved:.1f} s, then waited", applications.wait_for_progress())
        applications.is_over.set()
        applications.publisher.join()
        applications.wait_for(len(applications.published))
        stored = [int(record.value) for record in applications.client.read("orders")]
        applications.client.close()
        expected = sorted(applications.published, key=lambda number: number % PARTITIONS)
        for numbers in stored, applications.read:
            assert sorted(numbers, key=lambda number: number % PARTITIONS) == expected, "each record once, in order"
        for numbers in applications.subscribed, applications.worked:
            assert set(numbers) == set(expected)
        repeated = [len(numbers) - len(expected) for numbers in (applications.subscribed, applications.worked)]
        print(f"{len(expected)} records; {repeated[0]} repeated in the group, and {repeated[1]} in the queue")
