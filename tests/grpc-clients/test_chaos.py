"""Both styles of the Python client publish, read, subscribe, process and work while their broker fails."""

import contextlib
import itertools
import threading
import time

from calls import suspended
from cluster import Cluster, until
from generated import highwater_client
from links import Link, spawn
from styles import STYLES, numbers

PARTITIONS = 3
ROLES = ["published", "read", "subscribed", "worked", "copied"]


class Applications:
    """The applications of one style. Each is a thread, and notes the numbers that it has processed.

    All share a client, and so a broker.
    """

    def __init__(self, style, addresses):
        self.style, self.client = style, STYLES[style](addresses)
        # Both styles try the brokers in one order, so that each fault hits both.
        self.client._brokers._addresses = list(addresses)
        self.orders, self.copies = f"orders-{style}", f"copies-{style}"
        self.published, self.read, self.subscribed, self.worked, self.copied = [], [], [], [], []
        self.failures, self.is_over = [], threading.Event()
        for topic in self.orders, self.copies:
            self.client.create_topic(topic, PARTITIONS)
        self.client.create_queue(f"shipping-{style}", self.orders, lock_duration="3s", attempts=100)
        self.publisher = spawn(self.run, self.publish)
        spawn(self.run, self.note, self.client.read(self.orders, follow=True), self.read)
        spawn(self.run, self.note, self.client.read(self.copies, follow=True), self.copied)
        for _ in range(2):
            spawn(self.run, self.note, self.client.subscribe(f"billing-{style}", self.orders), self.subscribed)
            spawn(self.run, self.copy)
        worker = self.client.work(f"shipping-{style}", self.orders, prefetch=10)
        spawn(self.run, worker.run, lambda job: self.note([job.record], self.worked), 2)

    def run(self, work, *arguments):
        try:
            work(*arguments)
        except Exception as failure:
            self.failures.append(failure)

    def publish(self):
        """Publishes with `send`, `publish` and `publish_batch` in turn."""
        for turn in itertools.count():
            batch = range(turn * PARTITIONS, (turn + 1) * PARTITIONS)
            messages = [highwater_client.Message(str(number), partition=number % PARTITIONS) for number in batch]
            if turn % 3 == 2:
                self.client.publish_batch(self.orders, messages)
            else:
                call = self.client.publish if turn % 3 else self.client.send
                for message in messages:
                    call(self.orders, message.value, partition=message.partition)
            self.published.extend(batch)
            if self.is_over.wait(0.1):
                return self.client.flush()

    def copy(self):
        for transaction in self.client.process(f"copying-{self.style}", self.orders):
            for record in transaction.records:
                transaction.publish(self.copies, record.value, partition=record.partition)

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
            for name in ROLES:
                if name not in seconds and set(range(count)) <= set(getattr(self, name)):
                    seconds[name] = round(time.monotonic() - began, 1)
            return len(seconds) == len(ROLES)

        until(f"{count} records in each application of the style {self.style}", have_all)
        return seconds

    def wait_for_progress(self):
        return self.wait_for(len(self.published) + 3 * PARTITIONS)

    def finish(self):
        self.is_over.set()
        self.publisher.join()
        self.wait_for(len(self.published))
        stored = [numbers(self.client.read(topic)) for topic in (self.orders, self.copies)]
        self.client.close()
        expected = sorted(self.published, key=lambda number: number % PARTITIONS)
        for found in *stored, self.read, self.copied:
            assert sorted(found, key=lambda number: number % PARTITIONS) == expected, "each record once, in order"
        for found in self.subscribed, self.worked:
            assert set(found) == set(expected)
        in_group, in_queue = (len(found) - len(expected) for found in (self.subscribed, self.worked))
        print(f"{self.style}: {len(expected)} records; {in_group} repeated in the group, and {in_queue} in the queue")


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
        styles = [Applications(style, list(brokers)) for style in STYLES]
        for applications in styles:
            applications.wait_for_progress()
        faults = {
            "killed": killed,
            "paused": suspended,
            "cut off from the other nodes": lambda broker: cut(*links[broker][1:]),
            "cut off from the client": lambda broker: cut(links[broker][0]),
        }
        for turn, (name, fault) in enumerate(faults.items()):
            until("a healthy cluster", lambda: cluster.online() == set(cluster.brokers) and cluster.is_healthy())
            # A retry can move one client alone. The styles then take turns in being hit.
            address = styles[turn % 2].address()
            with fault(brokers[address]):
                began = time.monotonic()
                until("another broker", lambda: all(applications.address() != address for applications in styles))
                moved = time.monotonic() - began
                waits = [applications.wait_for_progress() for applications in styles]
                print(f"broker {name}: moved after {moved:.1f} s, then waited", waits)
        for applications in styles:
            applications.finish()
