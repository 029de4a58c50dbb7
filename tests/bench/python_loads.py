"""What a Python application gets: from the Python client with Highwater, and from confluent-kafka with other clusters.

Each load measures its second half, so that connections, assignments and a JVM's compiler are left out.
"""

import asyncio
import contextlib
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

from confluent_kafka import Consumer, ShareConsumer
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, ResourceType

from clients import PADDING, flush, new_producer
from clusters import TIMEOUT_S, Cluster, Highwater
from generated import highwater_client
from loads import ratio, used_by

Figures = dict[str, float | None]

PARTITIONS = 6
# For each measured second, a backlog has so many records.
BACKLOG_PER_S, JOBS_PER_S = 100_000, 50_000
JOB = PADDING[:200]
PREFETCH = 1000


def second_run(cluster: Cluster, run: Callable[[], int]) -> Figures:
    """Measures the second of two runs, each of which returns the number of its records."""
    run()
    with used_by(cluster) as used:
        records = run()
    return {
        "records/s": records / used["seconds"],
        "servers, µs per record": ratio(used, "server_cpu_s", records / 1e6),
        "client, µs per record": ratio(used, "client_cpu_s", records / 1e6),
    }


def repeat(call: Callable[[], object], seconds: float) -> int:
    count, end = 0, time.monotonic() + seconds
    while time.monotonic() < end:
        call()
        count += 1
    return count


@contextlib.contextmanager
def publisher(cluster: Cluster, threads: int) -> Iterator[Callable[[], object]]:
    """Yields a function that writes one record to a new topic, and waits for its acknowledgement."""
    topic = cluster.create_topic(PARTITIONS)
    if isinstance(cluster, Highwater):
        with highwater_client.Client(cluster.bootstrap) as client:
            yield lambda: client.publish(topic, PADDING)
        return
    producer, is_over = new_producer(cluster.config), threading.Event()
    if threads == 1:
        yield lambda: (producer.produce(topic, PADDING), producer.flush(TIMEOUT_S))
        return

    def publish() -> None:
        is_stored = threading.Event()
        producer.produce(topic, PADDING, on_delivery=lambda error, _: error or is_stored.set())
        assert is_stored.wait(TIMEOUT_S), "a record was not acknowledged"

    def poll() -> None:
        while not is_over.is_set():
            producer.poll(0.002)

    poller = threading.Thread(target=poll)
    poller.start()
    try:
        yield publish
    finally:
        is_over.set()
        poller.join()


def publish(cluster: Cluster, seconds: float, threads: int) -> Figures:
    """Each thread writes one record after the other."""
    with publisher(cluster, threads) as call, ThreadPoolExecutor(threads) as pool:
        if threads == 1:
            return second_run(cluster, lambda: repeat(call, seconds))
        return second_run(cluster, lambda: sum(pool.map(repeat, [call] * threads, [seconds] * threads)))


def publish_in_tasks(cluster: Cluster, seconds: float, tasks: int) -> Figures:
    topic, client = cluster.create_topic(PARTITIONS), highwater_client.AsyncClient(cluster.bootstrap)

    async def publish_until(end: float) -> int:
        count = 0
        while time.monotonic() < end:
            await client.publish(topic, PADDING)
            count += 1
        return count

    async def run() -> int:
        return sum(await asyncio.gather(*(publish_until(time.monotonic() + seconds) for _ in range(tasks))))

    try:
        return second_run(cluster, lambda: asyncio.run(run()))
    finally:
        asyncio.run(client.close())


def bulk_writer(cluster: Cluster, topic: str, value: bytes, count: int, **config: object) -> Callable[[], int]:
    """Returns a function that writes so many records with confluent-kafka, and flushes."""
    errors: list[object] = []
    reports = {"delivery.report.only.error": True, "on_delivery": lambda error, _: errors.append(error)}
    producer = new_producer(cluster.config, **{"linger.ms": 5, "queue.buffering.max.messages": 0} | reports | config)

    def write() -> int:
        for _ in range(count):
            producer.produce(topic, value)
        flush(producer, errors)
        return count

    return write


def send(cluster: Cluster, seconds: float) -> Figures:
    """Writes without waiting for each record, and flushes."""
    topic, count = cluster.create_topic(PARTITIONS), int(seconds * BACKLOG_PER_S)
    if not isinstance(cluster, Highwater):
        return second_run(cluster, bulk_writer(cluster, topic, PADDING, count))

    def run() -> int:
        for _ in range(count):
            client.send(topic, PADDING)
        client.flush()
        return count

    with highwater_client.Client(cluster.bootstrap) as client:
        return second_run(cluster, run)


def subscribe(cluster: Cluster, seconds: float) -> Figures:
    """The only member of a group reads a backlog record by record, with automatic commits."""
    topic, count = cluster.create_topic(PARTITIONS), int(seconds * BACKLOG_PER_S)
    bulk_writer(cluster, topic, PADDING, 2 * count)()
    if isinstance(cluster, Highwater):
        with highwater_client.Client(cluster.bootstrap) as client:
            records = iter(client.subscribe(topic, topic))
            return second_run(cluster, lambda: sum(1 for _ in range(count) if next(records).value))
    config = {"group.id": topic, "auto.offset.reset": "earliest", "fetch.queue.backoff.ms": 10}
    with contextlib.closing(Consumer(cluster.config | config)) as consumer:
        consumer.subscribe([topic])
        return second_run(cluster, lambda: sum(1 for _ in range(count) if consumer.poll(TIMEOUT_S).value()))


def work(cluster: Cluster, seconds: float) -> Figures:
    """One worker takes a backlog of small records from one partition, and accepts each."""
    topic, count = cluster.create_topic(1), int(seconds * JOBS_PER_S)
    bulk_writer(cluster, topic, JOB, 2 * count + 2 * PREFETCH, **{"batch.num.messages": 100})()
    start = ConfigEntry("share.auto.offset.reset", "earliest", incremental_operation=AlterConfigOpType.SET)
    group = ConfigResource(ResourceType.GROUP, topic, incremental_configs=[start])
    cluster.admin.incremental_alter_configs([group])[group].result(TIMEOUT_S)
    if isinstance(cluster, Highwater):
        with highwater_client.Client(cluster.bootstrap) as client:
            jobs = iter(client.work(topic, topic, prefetch=PREFETCH))
            return second_run(cluster, lambda: sum(1 for _ in range(count) if next(jobs).record.value))

    def run() -> int:
        taken, end = 0, time.monotonic() + TIMEOUT_S
        while taken < count:
            assert time.monotonic() < end, "the worker gets no more records"
            taken += sum(1 for message in worker.poll(1) if message.value())
        return taken

    with contextlib.closing(ShareConsumer(cluster.config | {"group.id": topic})) as worker:
        worker.subscribe([topic])
        return second_run(cluster, run)
