"""Situations in which several loads share a disk of 125 MiB/s and 3,000 IOPS, with fsyncs of 5 ms."""

import concurrent.futures
import contextlib
import time

from confluent_kafka import Producer

from nodes import CLOUD_FSYNC_MS, CLOUD_READ_BYTES_PER_S, MIB, Cluster, batch, seconds_until, until


@contextlib.contextmanager
def cloud_cluster(binary, partitions, prepare=lambda cluster: None):
    """Yields three brokers with such disks, and with the topic `t`."""
    with Cluster(binary) as cluster:
        for broker in cluster.brokers.values():
            broker.slow_disk(CLOUD_FSYNC_MS)
            broker.limit_reads(CLOUD_READ_BYTES_PER_S)
        prepare(cluster)
        cluster.start()
        cluster.create("t", [[1 + (partition + place) % 3 for place in range(3)] for partition in range(partitions)])
        until(
            "the files of all logs",
            lambda: not any(any(it.directory.glob("data/*.new-*")) for it in cluster.brokers.values()),
        )
        yield cluster


def p99(seconds):
    return sorted(seconds)[len(seconds) * 99 // 100] * 1000


def producer_p99_ms(cluster, rate, settings=(), seconds=10):
    """Returns the 99th percentile of the latency of librdkafka, which writes to all partitions of `t` in turn."""
    producer = Producer({"bootstrap.servers": cluster.brokers[1].kafka, "acks": "all", **dict(settings)})
    partitions, latencies = len(cluster.partitions("t")), []
    for partition in range(partitions):
        producer.produce("t", b"first", partition=partition)
    producer.flush(60)
    began, count = time.monotonic(), seconds * rate
    for number in range(count):
        time.sleep(max(0, began + number / rate - time.monotonic()))
        producer.produce(
            "t",
            bytes(100),
            partition=number % partitions,
            on_delivery=lambda error, it: error or latencies.append(it.latency()),
        )
        producer.poll(0)
    producer.flush(120)
    assert len(latencies) == count, "records have failed"
    return p99(latencies)


def idempotent_producer(binary):
    """librdkafka sends 2,000 records a second to 200 partitions, and then to 20."""
    figures = {}
    for partitions in 200, 20:
        with cloud_cluster(binary, partitions) as cluster:
            for name, is_on in ("plain", False), ("idempotent", True):
                figures[f"p99 ms, {partitions} partitions, {name}"] = producer_p99_ms(
                    cluster, 2000, {"enable.idempotence": is_on}
                )
    return figures


def small_writes(binary):
    """A follower fetches 256 MiB that it has missed: alone, and beside 500 small records a second."""
    figures, records = {}, batch(MIB // 16)
    with cloud_cluster(binary, 6) as cluster, concurrent.futures.ThreadPoolExecutor() as threads:
        leader, follower = cluster.brokers[1], cluster.brokers[3]
        cluster.create("missed", [[1, 2, 3]])
        before, began = follower.fsyncs(), time.monotonic()
        producer_p99_ms(cluster, 500, {"linger.ms": 0})
        figures["fsyncs a second on one broker"] = (follower.fsyncs() - before) / (time.monotonic() - began)
        for name, rate in ("alone", 1), ("beside small writes", 500):
            follower.stop()
            leader.connect().produce("missed", [0], records, times=256 * 16)
            load = threads.submit(producer_p99_ms, cluster, rate, {"linger.ms": 0})
            follower.start()
            figures[f"s to catch up {name}"] = seconds_until(
                "the follower is in sync", lambda: cluster.is_in_sync("missed")
            )
            load.result()
    return figures


def replay(binary):
    """Eight consumers replay 2 GiB from the disk.

    A producer writes, and a consumer reads records of some seconds ago.
    """
    records = batch(MIB - 1000)
    with cloud_cluster(binary, 6) as cluster, concurrent.futures.ThreadPoolExecutor(10) as threads:
        broker = cluster.brokers[1]
        cluster.create("old", [[1]] * 64)
        cluster.create("recent", [[1]])
        for first in range(0, 64, 8):
            broker.connect().produce("old", range(first, first + 8), records, times=32)
        broker.stop()
        broker.evict_from_page_cache()
        broker.start()
        until("the broker is in sync", lambda: broker.is_ready() and cluster.is_in_sync("t"))
        # That is more than the broker's own cache holds.
        broker.connect().produce("recent", [0], batch(MIB // 16), times=128 * 16)

        def read_old(first):
            connection = broker.connect()
            return sum(connection.fetch("old", range(first, first + 8), offset, 4 * MIB) for offset in range(0, 32, 4))

        began, connection, waits = time.monotonic(), broker.connect(), []
        replays = [threads.submit(read_old, first) for first in range(0, 64, 8)]
        load = threads.submit(producer_p99_ms, cluster, 500)
        while not all(it.done() for it in replays):
            asked = time.monotonic()
            assert connection.fetch("recent", [0], len(waits) % 1000, MIB // 8) > MIB // 16
            waits.append(time.monotonic() - asked)
            time.sleep(0.01)
        rate = sum(it.result() for it in replays) / MIB / (time.monotonic() - began)
        return {
            "MiB/s of the replay": rate,
            "p99 ms of the other consumer": p99(waits),
            "p99 ms of the producer": load.result(),
        }


def scrubbers(binary):
    """A producer sends 500 records a second while the scrubbers are off, and while each reads 32 MiB/s, as
    for 10 TB.
    """
    counters = {
        "no scrubber": None,
        "disks": "highwater_scrub_read_bytes_total",
        "bucket": "highwater_tier_scrub_read_bytes_total",
    }

    def configure(cluster, scrubber=None):
        for broker in cluster.brokers.values():
            broker.configure(
                "broker", scrub_interval_ms=4000 * (scrubber == "disks"), scrub_bytes_per_second_max=32 * MIB
            )
            (bucket := broker.directory.parent / "bucket").mkdir(exist_ok=True)
            broker.configure(
                "tier", bucket=bucket.as_uri(), object_bytes=32 * MIB, scrub_interval_ms=4000 * (scrubber == "bucket")
            )

    figures = {}
    with cloud_cluster(binary, 6, configure) as cluster:
        broker = cluster.brokers[1]
        cluster.create("old", [[1, 2, 3]], {"remote.storage.enable": "true"})
        broker.connect().produce("old", [0], batch(MIB // 16), times=768 * 16)
        until(
            "the uploads",
            lambda: sum(it.stat().st_size for it in broker.directory.parent.glob("bucket/**/*")) > 700 * MIB,
        )
        for name, counter in counters.items():
            for node in cluster.brokers.values():
                node.stop()
                node.evict_from_page_cache()
            configure(cluster, name)
            for node in cluster.brokers.values():
                node.start()
            until(
                "all are in sync",
                lambda: all(node.is_ready() for node in cluster.brokers.values()) and cluster.is_in_sync("t"),
            )

            def scrubbed():
                return max(node.metric(counter) for node in cluster.brokers.values()) if counter else 0

            until("a scrubber reads", lambda: not counter or scrubbed())
            before, began = scrubbed(), time.monotonic()
            figures[f"{name}: p99 ms"] = producer_p99_ms(cluster, 500)
            figures[f"{name}: MiB/s"] = (scrubbed() - before) / MIB / (time.monotonic() - began)
    return figures
