"""Situations with much data, or with many logs."""

import os
import signal
import struct
import time

import wire
from nodes import CLOUD_FSYNC_MS, MIB, Cluster, batch, seconds_until, until


def truncation(binary):
    """The leader dies while one follower is a batch ahead of the other. Eight active segments have 64 MiB each."""
    partitions = range(8)
    with Cluster(binary) as cluster:
        cluster.start()
        old, new, ahead = cluster.brokers.values()
        cluster.create("t", [[1, 2, 3]] * len(partitions))
        connection, marker = old.connect(), batch(1000)
        connection.produce("t", partitions, batch(MIB // 2), times=128)
        new.process.send_signal(signal.SIGSTOP)
        # The first batch answers the open fetch of the paused follower. Only the other follower gets the second.
        for _ in range(2):
            sizes = {path: path.stat().st_size for path in ahead.segments()}
            connection.send_records("t", partitions, marker)
            until(
                "the follower has the batch",
                lambda: all(path.stat().st_size > size for path, size in sizes.items()),
                pause_s=0.005,
            )
        before = ahead.bytes_read()
        old.kill()
        new.process.send_signal(signal.SIGCONT)

        def is_writable():
            connection = new.connect()
            connection.send_records("t", partitions, marker)
            return connection.is_acknowledged()

        took = seconds_until("the new leader takes writes", is_writable)
        until("the follower logs its truncation", lambda: "truncating" in ahead.log())
        read = (ahead.bytes_read() - before) / len(partitions) / 1024
        return {
            "KiB read for each partition": read,
            "healthy brokers fenced": len(cluster.fenced() - {1}),
            "s until writes succeed": took,
        }


def multiply_segment(directory, model, batches, batch_bytes, segments):
    """Fills a closed log with sparse segments.

    Each has the size, the indexes and the last batch of the segment in `model`.
    """
    with open(model / "0.log", "rb") as file:
        stored = file.read(batch_bytes)
    for path in directory.glob("0*"):
        path.unlink()
    end = segments * batches
    for base in range(0, end, batches):
        with open(directory / f"{base:020}.log", "wb") as file:
            file.seek((batches - 1) * batch_bytes)
            file.write(struct.pack(">q", base + batches - 1) + stored[8:])
        for extension in "index", "timeindex":
            os.link(model / f"0.{extension}", directory / f"{base:020}.{extension}")
    (directory / f"{end:020}.log").touch()
    (directory / f"{end:020}.producers").write_bytes((model / "0.producers").read_bytes())
    # See docs/internals/formats-on-disk.md.
    slot = b"HWCP" + struct.pack(">8qi?", 1000, 0, end, end, end, -1, 0, -1, -1, False)
    (directory / "checkpoint").write_bytes((slot + struct.pack(">I", wire.crc32c(slot))).ljust(4096, b"\0") * 2)


def start_with_terabytes(binary):
    """A broker with 8,000 segments of 256 MiB starts after a clean stop, and after `kill -9`."""
    logs, records = range(4), batch(16_400)
    batches = 256 * MIB // len(records)
    with Cluster(binary, brokers=1) as cluster:
        broker = cluster.brokers[1]
        # The scrubber would find the holes.
        broker.configure("broker", scrub_interval_ms=0)
        cluster.start()
        cluster.create("t", [[1]] * len(logs))
        broker.connect().produce("t", [0], records, times=batches)
        broker.connect().produce("t", logs, records)
        broker.stop()
        directories = sorted({path.parent for path in broker.segments()})
        for extension, base in ("log", 0), ("index", 0), ("timeindex", 0), ("producers", batches):
            (directories[0] / f"{base:020}.{extension}").rename(broker.directory / f"0.{extension}")
        for directory in directories:
            multiply_segment(directory, broker.directory, batches, len(records), segments=2000)
        figures = {}
        for when in "after a stop", "after a crash":
            broker.start()
            figures[f"{when}: s"] = seconds_until(
                "the broker is ready", lambda: broker.is_ready() and cluster.is_in_sync("t"), within_s=600
            )
            figures[f"{when}: MiB read"] = broker.bytes_read() / MIB
            figures[f"{when}: peak MiB"] = broker.resident_bytes(most=True) / MIB
            broker.connect().produce("t", logs, records)
            broker.kill()
        return figures


def stop_and_start(binary):
    """A broker with 1,000 replicas on a cloud disk stops and starts. In the end it gets 1,000 more, twice."""
    partitions, figures = range(1000), {}
    with Cluster(binary, brokers=1) as cluster:
        broker = cluster.brokers[1]
        broker.slow_disk(CLOUD_FSYNC_MS)
        cluster.start()
        cluster.create("t", [[1]] * len(partitions))
        broker.connect().produce("t", partitions, batch(70_000))

        def start():
            broker.start()
            until("the broker leads", lambda: broker.is_ready() and cluster.is_in_sync("t"), pause_s=0.2)

        def crash_and_start():
            broker.kill()
            start()

        def create(topic):
            cluster.create(topic, [[1]] * len(partitions))
            broker.connect().produce(topic, partitions, batch(100))

        steps = [
            ("stop with new records", broker.stop),
            ("start", start),
            ("start after a crash", crash_and_start),
            ("stop", broker.stop),
        ]
        # These logs are so new that they have no files yet.
        steps += [(None, start), (None, lambda: create("u")), ("start after a crash with new logs", crash_and_start)]
        steps += [(None, lambda: create("v")), ("stop with new logs", broker.stop)]
        for name, step in steps:
            before, began = broker.fsyncs(), time.monotonic()
            step()
            if name:
                figures |= {
                    f"{name}: s": time.monotonic() - began,
                    f"{name}: fsyncs for each replica": (broker.fsyncs() - before) / len(partitions),
                }
        return figures
