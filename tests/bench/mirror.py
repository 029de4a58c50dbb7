"""Measures a mirror: the first copy and its memory, `verify`, the delay, a group's move, a cut-over and a fail-over.

Runs a source with one broker, and a cluster with three, on this machine. Needs about 12 GB in TMPDIR.
Usage: tests/python/run.sh tests/bench/mirror.py BINARY
"""

import argparse
import contextlib
import itertools
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition

from cluster import SOON_S, Cluster, until

MIB = 1 << 20
RECORD_BYTES = 1_000
PARTITIONS = 12
PROBE_INTERVAL_S = 0.005


def run(cluster, *arguments):
    """Runs a command without a timeout, and returns its output."""
    done = subprocess.run(
        [cluster.binary, *map(str, arguments), "--bootstrap", cluster.bootstrap], capture_output=True, text=True
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def timed(function, *arguments):
    began = time.monotonic()
    function(*arguments)
    return time.monotonic() - began


def produce(cluster, topic, seconds, rate_mb):
    """Returns the megabytes that were written."""
    load = [
        "--duration",
        seconds,
        "--warm-up",
        "1ms",
        "--record-size",
        RECORD_BYTES,
        "--rate",
        int(rate_mb * 1e6 / RECORD_BYTES),
    ]
    return (
        json.loads(run(cluster, "bench", "produce", "--topic", topic, *load, "--output", "json"))["records"]
        * RECORD_BYTES
        / 1e6
    )


def fill(cluster, topic, megabytes):
    """Creates a topic with at least this many megabytes, and returns their number."""
    cluster.command("topic", "create", topic, "-p", PARTITIONS)
    written = 0
    while written < megabytes:
        written += produce(cluster, topic, 1, 150)
    return written


def copy(target, topic):
    """Creates a mirror with the name of the topic, and waits for its first copy."""
    sources = target.directory / "sources"
    (sources / f"{topic}.toml").write_text((sources / "source.toml").read_text())
    run(target, "mirror", "create", topic, "--topics", topic, "--groups", topic, "--wait")


@contextlib.contextmanager
def mirrored(source, target, topic, partitions=PARTITIONS):
    source.command("topic", "create", topic, "-p", partitions)
    copy(target, topic)
    yield topic
    run(target, "mirror", "delete", topic, "--delete-topics", "--yes")


def added_memory(cluster, function, *arguments):
    """Runs a function on restarted nodes, whose caches are empty.

    Returns its seconds, and each broker's added MiB at the peak."""
    until("the logs are deleted", lambda: not any("topic-id" in names for *_, names in os.walk(cluster.directory)))
    cluster.end()
    os.sync()
    cluster.start()
    until("a healthy cluster", cluster.is_healthy)
    before = [broker.forget_peak() for broker in cluster.brokers.values()]
    took = timed(function, *arguments)
    return took, [
        round((broker.resident_bytes(most=True) - then) / MIB)
        for broker, then in zip(cluster.brokers.values(), before, strict=True)
    ]


def measure_first_copy(source, target, options):
    megabytes = fill(source, "old", options.copy_mb)
    for _ in range(options.rounds):
        took, memory = added_memory(target, copy, target, "old")
        verify_took = timed(run, target, "mirror", "verify", "old")
        print(f"first copy: {megabytes / took:.0f} MB/s, {memory} MiB more; verify: {megabytes / verify_took:.0f} MB/s")
        run(target, "mirror", "delete", "old", "--delete-topics", "--yes")
        took, memory = added_memory(target, fill, target, "direct", megabytes)
        print(f"a producer: {megabytes / took:.0f} MB/s, {memory} MiB more")
        target.command("topic", "delete", "direct", "--yes")


def is_acknowledged(producer, topic):
    errors = []
    producer.produce(topic, b"probe", partition=0, on_delivery=lambda error, _: errors.append(error))
    producer.flush(SOON_S)
    return errors[0] is None


def connected_producer(cluster, topic):
    producer = Producer({"bootstrap.servers": cluster.kafka, "linger.ms": 0, "log_level": 0})
    is_acknowledged(producer, topic)
    return producer


def until_acknowledged(producer, topic):
    """Writes until a record is acknowledged, and returns the time."""
    until("a write is acknowledged", lambda: is_acknowledged(producer, topic), pause_s=PROBE_INTERVAL_S)
    return time.monotonic()


def measure_delay(source, target, options):
    with mirrored(source, target, "live") as topic, ThreadPoolExecutor() as pool:
        producer = connected_producer(source, topic)
        consumer = Consumer({"bootstrap.servers": target.kafka, "group.id": "probe", "fetch.queue.backoff.ms": 10})
        consumer.assign([TopicPartition(topic, partition, 0) for partition in range(PARTITIONS)])
        until("the first record", lambda: consumer.poll(0.1), pause_s=0)
        for _ in range(options.rounds):
            load = pool.submit(produce, source, topic, options.seconds, 10)
            acknowledged, delays = {}, []
            for number in itertools.takewhile(lambda _: not load.done(), itertools.count()):
                note = lambda _, record: acknowledged.update({(record.partition(), record.offset()): time.monotonic()})  # noqa: E731
                producer.produce(topic, b"probe", partition=number % PARTITIONS, on_delivery=note)
                next_probe = time.monotonic() + PROBE_INTERVAL_S
                while time.monotonic() < next_probe:
                    records = consumer.consume(500, 0.001)
                    producer.poll(0)
                    sent = (acknowledged.pop((record.partition(), record.offset()), None) for record in records)
                    delays += [1000 * (time.monotonic() - at) for at in sent if at]
            percentiles = statistics.quantiles(delays, n=100)
            rate = load.result() / options.seconds
            print(f"delay at {rate:.0f} MB/s: p50 {percentiles[49]:.0f} ms, p99 {percentiles[98]:.0f} ms")
        consumer.close()


def measure_group_move(source, target, options):
    def member(cluster, topic):
        consumer = Consumer({"bootstrap.servers": cluster.kafka, "group.id": topic, "auto.offset.reset": "earliest"})
        consumer.subscribe([topic])
        return contextlib.closing(consumer)

    def first_record(consumer):
        until("the member gets a record", lambda: consumer.poll(0.01), pause_s=0)

    for number in range(options.rounds):
        with mirrored(source, target, f"moving-{number}") as topic:
            produce(source, topic, 1, 1)
            with contextlib.ExitStack() as stack:
                with member(source, topic) as old:
                    first_record(old)
                    new = stack.enter_context(member(target, topic))
                    assert new.poll(2 + number / 3) is None, "the new member waits for the old one"
                print(f"a group's move, from leaving the source to the first record: {timed(first_record, new):.2f} s")


def measure_cut_over(source, target, options):
    for number, partitions in itertools.product(range(options.rounds), (PARTITIONS, 1_000)):
        with mirrored(source, target, f"cut-{number}-{partitions}", partitions) as topic, ThreadPoolExecutor() as pool:
            produce(source, topic, 2, 10)
            old, new = connected_producer(source, topic), connected_producer(target, topic)
            last = until_acknowledged(old, topic)
            command = pool.submit(run, target, "mirror", "cut-over", topic, "--force")
            while not command.done() and is_acknowledged(old, topic):
                last = time.monotonic()
            pause = until_acknowledged(new, topic) - last
            command.result()
            print(f"cut-over of {partitions} partitions with a fence: a producer pauses for {pause:.2f} s")


def measure_fail_over(source, target, options):
    for number in range(options.rounds):
        with mirrored(source, target, f"fail-{number}") as topic:
            producer = connected_producer(target, topic)
            source.brokers[1].kill()
            began = time.monotonic()
            run(target, "mirror", "fail-over", topic, "--yes")
            print(f"fail-over until the first acknowledged write: {until_acknowledged(producer, topic) - began:.2f} s")
        source.brokers[1].start()
        until("a healthy source", source.is_healthy)


@contextlib.contextmanager
def clusters(options, directory):
    """Starts a source with ACLs, which a fence needs, and the cluster that mirrors it."""
    source = Cluster(options.binary.resolve(), directory / "source", 1, ["controller.default_replication_factor=1"])
    target = Cluster(options.binary.resolve(), directory / "target", 3, ["controller.auto_balance=false", *options.set])
    source.brokers[1].configure("security", super_users=["User:admin"], allow_everyone_if_no_acl=True, insecure=True)
    sources = target.directory / "sources"
    sources.mkdir()
    (sources / "source.toml").write_text(f'bootstrap = ["{source.kafka}"]\n')
    for broker in target.brokers.values():
        broker.configure("mirror", sources_dir=str(sources))
    try:
        source.start()
        target.start()
        source.command("acl", "create", "--allow", "User:ANONYMOUS", "--operation", "all", "--topic", "*")
        yield source, target
    finally:
        target.end()
        source.end()


def main():
    steps = {
        "copy": measure_first_copy,
        "delay": measure_delay,
        "group": measure_group_move,
        "cut-over": measure_cut_over,
        "fail-over": measure_fail_over,
    }
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--only", choices=steps, action="append", help="run only this measurement")
    parser.add_argument(
        "--set", action="append", default=[], metavar="SECTION.KEY=VALUE", help="a setting of the cluster that mirrors"
    )
    parser.add_argument("--rounds", type=int, default=3, help="of each measurement")
    parser.add_argument("--copy-mb", type=int, default=1_000, help="at the source before the first copy")
    parser.add_argument("--seconds", type=int, default=10, help="of each measurement of the delay")
    options = parser.parse_args()
    sys.stdout.reconfigure(line_buffering=True)
    for step in options.only or steps:
        with tempfile.TemporaryDirectory() as directory, clusters(options, Path(directory)) as (source, target):
            steps[step](source, target, options)


if __name__ == "__main__":
    main()
