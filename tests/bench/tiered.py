#!/usr/bin/env python3
"""Measures tiered storage: uploads, reads of old records, memory, and the times for a new replica and a restore.

Runs three brokers and a store on this machine. The store has no TLS. Needs only Python, about 15 GB in TMPDIR, and
1 GB in /dev/shm for each round.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from slow_store import SlowStore

sys.path.append(str(Path(__file__).parents[1] / "python"))
from cluster import Cluster, until  # noqa: E402

RECORD_BYTES = 10_000
MIB = 1 << 20


def run(cluster, *arguments):
    """Runs a command without a timeout, and returns its JSON."""
    command = [cluster.binary, *map(str, arguments), "--bootstrap", cluster.bootstrap, "--output", "json"]
    return json.loads(subprocess.check_output(command))


def create(cluster, topic, *arguments):
    cluster.command("topic", "create", topic, *(f"--config={word}" if "=" in str(word) else word for word in arguments))


def produce(cluster, topic, seconds, rate_mb):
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
    return run(cluster, "bench", "produce", "--topic", topic, *load)


def cpu_seconds(cluster):
    return sum(broker.cpu_seconds() for broker in cluster.brokers.values())


def restart(cluster):
    """Restarts all nodes, so that their caches are empty and their allocators hold no memory."""
    cluster.end()
    os.sync()
    cluster.start()
    until("a healthy cluster", cluster.is_healthy)


def write_once(cluster, options, topic, is_tiered):
    """Returns the brokers' cores, the p99 in ms, the largest broker in MiB, and the written and the uploaded MB/s."""
    restart(cluster)
    create(
        cluster,
        topic,
        "-p",
        options.partitions,
        "-r",
        options.replicas,
        f"remote.storage.enable={json.dumps(is_tiered)}",
    )
    produce(cluster, topic, options.seconds / 5, options.rate_mb)

    def counters():
        return (
            time.monotonic(),
            cpu_seconds(cluster),
            sum(row["size_bytes"] for row in run(cluster, "tier", "status", topic)),
        )

    before = counters()
    report = produce(cluster, topic, options.seconds, options.rate_mb)
    seconds, cpu, uploaded = (now - then for now, then in zip(counters(), before, strict=True))
    peak = max(broker.resident_bytes(most=True) for broker in cluster.brokers.values())
    cluster.command("topic", "delete", topic, "--yes")
    until("the logs are deleted", lambda: not any("topic-id" in names for *_, names in os.walk(cluster.directory)))
    return cpu / seconds, report["latency_ms"]["p99"], peak / MIB, report["mb_per_second"], uploaded / 1e6 / seconds


def measure_uploads(cluster, options):
    results = {False: [], True: []}
    for number in range(options.rounds):
        # The order alternates, because the speed of a machine drifts.
        for is_tiered in [number % 2 == 1, number % 2 == 0]:
            result = write_once(cluster, options, f"load-{number}-{is_tiered}", is_tiered)
            results[is_tiered].append(result)
            line = "  {}: {:.2f} cores, p99 {:.1f} ms, {:.0f} MiB, {:.0f} MB/s written, {:.0f} MB/s uploaded"
            print(line.format("tiered" if is_tiered else "local ", *result))
    local, tiered = ([statistics.median(column) for column in zip(*rows, strict=True)] for rows in results.values())
    print(
        f"uploads of {tiered[4]:.0f} MB/s: {tiered[0] - local[0]:+.2f} cores, "
        f"p99 of produce {tiered[1] / local[1] - 1:+.0%}"
    )
    print(f"memory for uploads: {tiered[2] - local[2]:+.0f} MiB")


def fill(cluster, options, topic, megabytes):
    """Creates a partition on broker 1 that has this much in the bucket, and little on the disk. Returns its status."""
    size = options.object_mib * MIB
    configs = [
        "remote.storage.enable=true",
        "durability=replicated",
        f"local.retention.bytes={size}",
        f"segment.bytes={size // 4}",
    ]
    create(cluster, topic, "--assignment", 1, *configs)

    def status_below(field, limit):
        time.sleep(0.2)
        [status] = run(cluster, "tier", "status", topic)
        return status[field] < limit and status

    while (status := until("uploads", lambda: status_below("waiting_bytes", 8 * size), 300))[
        "size_bytes"
    ] < megabytes * 1e6:
        missing = megabytes * 1e6 + size - status["size_bytes"] - status["waiting_bytes"]
        if missing > 0:
            produce(cluster, topic, min(3, missing / 200e6 + 0.01), 200)
    until("the last upload", lambda: status_below("waiting_bytes", size), 300)
    return until("local retention", lambda: status_below("local_bytes", 2 * size), 300)


def measure_reads(cluster, options):
    status = fill(cluster, options, "old", options.read_mb)
    restart(cluster)
    leader = cluster.brokers[1]
    before, times = leader.forget_peak(), []
    for fifth in range(5):
        began = time.monotonic()
        position = ["--partition=0", f"--from=offset:{status['local_start_offset'] * fifth // 5}", "--max=1"]
        subprocess.check_output(
            [cluster.binary, "consume", "old", *position, "--bootstrap", cluster.bootstrap], stderr=subprocess.STDOUT
        )
        times.append(round(1000 * (time.monotonic() - began)))
    print(f"first old record, with the start of the command: {times} ms")
    report = run(cluster, "bench", "consume", "--topic", "old", "--repeat", 1)
    print(
        f"one consumer: {report['mb_per_second']:.0f} MB/s, "
        f"{status['local_start_offset'] / report['records']:.0%} from the bucket"
    )
    print(f"memory for reads: {(leader.resident_bytes(most=True) - before) / MIB:+.0f} MiB")


def measure_new_replica(cluster, options):
    status = fill(cluster, options, "large", options.replica_mb)
    os.sync()
    began = time.monotonic()
    with subprocess.Popen(
        [cluster.binary, "topic", "move", "large", "--to", "1,2", "-b", cluster.bootstrap], stdout=subprocess.DEVNULL
    ):
        until("the new replica in sync", lambda: 2 in cluster.describe("large")["partitions"][0]["isr"], 600)
        took = time.monotonic() - began
    print(
        f"new replica, {status['size_bytes'] / 1e9:.2f} GB in the bucket, "
        f"{status['waiting_bytes'] / 1e6:.0f} MB beyond: in sync after {took:.1f} s"
    )


def measure_restore(cluster, options):
    create(cluster, "wide", "-p", 100, "-r", options.replicas, "remote.storage.enable=true", "local.retention.ms=1000")
    records = b"".join(b"%d:value\n" % key for key in range(3000))
    cluster.command("produce", "wide", "--key-separator", ":", stdin=records)
    until("uploads", lambda: all(row["size_bytes"] > 0 for row in run(cluster, "tier", "status", "wide")))
    cluster.command("group", "reset-offsets", "readers", "wide", "--to", "end")
    create(cluster, "causes-a-catalog", "-p", 1)
    until("a catalog", lambda: any(backup["groups"] for backup in run(cluster, "restore", "list")))
    cluster.end()
    new = Cluster(cluster.binary, cluster.directory.with_name("restored"))
    for broker in new.brokers.values():
        broker.configure("tier", **cluster.brokers[1].config["tier"])
    try:
        new.start()
        began = time.monotonic()
        run(new, "restore", "cluster")
        took = time.monotonic() - began
        new.command("produce", "wide", "--key-separator", ":", stdin=records)
        print(
            f"restore of 100 partitions: {took:.1f} s; "
            f"a write to each acknowledged after {time.monotonic() - began:.1f} s"
        )
    finally:
        new.end()


def main():
    steps = {
        "uploads": measure_uploads,
        "reads": measure_reads,
        "replica": measure_new_replica,
        "restore": measure_restore,
    }
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--only", choices=steps, action="append", help="run only this measurement")
    for name, default, meaning in [
        ("delay-ms", 30, "of each response of the store"),
        ("object-mib", 64, "tier.object_bytes; below its default, so that a short run has many uploads"),
        ("rate-mb", 50, "MB/s that are written"),
        ("seconds", 15, "of each run of writes"),
        ("rounds", 2, "pairs of runs, with and without uploads"),
        ("partitions", 3, "of the topic that is written"),
        ("replicas", 3, "of the topic that is written"),
        ("read-mb", 1500, "in the bucket, for the consumer"),
        ("replica-mb", 10_000, "in the bucket, for the new replica"),
    ]:
        parser.add_argument(f"--{name}", type=int, default=default, help=meaning)
    options = parser.parse_args()
    sys.stdout.reconfigure(line_buffering=True)
    os.environ.update(AWS_ACCESS_KEY_ID="unused", AWS_SECRET_ACCESS_KEY="unused")
    for step in options.only or steps:
        with (
            tempfile.TemporaryDirectory() as directory,
            # A real store does not compete with the brokers' fsyncs for their disk.
            tempfile.TemporaryDirectory(dir="/dev/shm" if step == "uploads" else None) as objects,
            SlowStore(Path(objects, "store"), options.delay_ms / 1000) as store,
        ):
            cluster = Cluster(
                options.binary.resolve(), Path(directory, "cluster"), settings=["controller.auto_balance=false"]
            )
            for broker in cluster.brokers.values():
                broker.configure(
                    "tier", bucket="s3://bench", endpoint=store.endpoint, object_bytes=options.object_mib * MIB
                )
                broker.configure("broker", retention_interval_ms=1000)
            try:
                cluster.start()
                steps[step](cluster, options)
            finally:
                cluster.end()
                store.shutdown()


if __name__ == "__main__":
    main()
