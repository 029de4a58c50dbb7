"""The loads. Each takes a cluster and a duration, and returns its figures by their labels. A figure that is not known is `None`."""

import contextlib
import functools
import json
import mmap
import multiprocessing
import random
import shutil
import statistics
import struct
import subprocess
import time
from pathlib import Path

from confluent_kafka import Consumer, KafkaException

import machine
from clients import PADDING, RECORD_BYTES, Librdkafka, new_producer, write_to_each
from cluster import disk_usage, run_command
from clusters import CHECKPOINT_S, TIMEOUT_S, until

# The time before a measurement, as a share of the measured time.
WARM_UP = 1 / 3
# A cluster has fallen behind if records are still missing so long after the last one was due.
LATE_S = 10
# Bulk loads write for at most this time, so that the page cache and the disk hold their records.
BULK_S_MAX = 3
MEMBERS, JOINS, GROUP_PARTITIONS = 100, 5, 1000
PROCESSES = multiprocessing.get_context("spawn")
HERE = Path(__file__).parent


@contextlib.contextmanager
def used_by(cluster):
    """Yields a dictionary, which gets the duration of the block and what servers and clients have used meanwhile."""
    used, before, began = {}, cluster.usage(), time.monotonic()
    yield used
    used |= {name: value - before[name] for name, value in cluster.usage().items()} | {
        "seconds": time.monotonic() - began
    }


def ratio(counts, name, divisor):
    return counts[name] / divisor if name in counts else None


def cores(used):
    return {
        "servers, cores": ratio(used, "server_cpu_s", used["seconds"]),
        "clients, cores": used["client_cpu_s"] / used["seconds"],
    }


def percentiles(seconds):
    ordered = sorted(seconds)
    return {f"p{percent}, ms": 1000 * ordered[len(ordered) * percent // 100] for percent in (50, 99)}


def read_latencies(client, warm_up, measured, pipe):
    """Runs in a process of its own. Sends the latencies after the warm-up, with `LATE_S` for missing records, and its share of a core."""
    values = client.values()
    for _ in range(client.partitions):
        until("the first records", lambda: next(values), pause_s=0)
    pipe.send("ready")
    deadline, latencies = pipe.recv(), []
    cpu_before, began = time.process_time(), time.monotonic()
    while len(latencies) < warm_up + measured and time.monotonic() < deadline:
        if value := next(values):
            latencies.append(time.monotonic() - struct.unpack_from("d", value)[0])
    latencies = latencies[warm_up:]
    pipe.send(
        (
            latencies + [LATE_S] * (measured - len(latencies)),
            (time.process_time() - cpu_before) / (time.monotonic() - began),
        )
    )


def fetch_counts(cluster):
    return cluster.metric("highwater_fetch_partition_reads_total"), cluster.metric(
        "highwater_kafka_requests_total", api="Fetch"
    )


def latency(cluster, seconds, rate, partitions, client_type=Librdkafka, events=()):
    """Open loop: the latency of a record counts from the moment at which it was due until a consumer has it.

    With `events`, the figures are their counts for a record instead, because counting slows the nodes down."""
    client = client_type(cluster.config, cluster.create_topic(partitions), partitions)
    warm_up, measured, rng = int(WARM_UP * seconds * rate), int(seconds * rate), random.Random(0)
    pipe, other_end = PROCESSES.Pipe()
    reader = PROCESSES.Process(target=read_latencies, args=(client, warm_up, measured, other_end), daemon=True)

    def send_when_due(numbers):
        for number in numbers:
            due = start + number / rate
            if (early := due - time.monotonic()) > 0:
                time.sleep(early)
            send(struct.pack("d", due) + PADDING[8:], rng.randrange(partitions))

    with client.sender() as send:
        cluster.wait_for_files()
        reader.start()
        other_end.close()
        pipe.recv()
        before = fetch_counts(cluster)
        with cluster.counting(*events) as counts:
            start = time.monotonic()
            pipe.send(start + (warm_up + measured) / rate + LATE_S)
            send_when_due(range(warm_up))
            with used_by(cluster) as used:
                send_when_due(range(warm_up, warm_up + measured))
            latencies, reader_cores = pipe.recv()
        locked, fetches = (now - then for now, then in zip(fetch_counts(cluster), before))
    reader.join()
    if events:
        return {f"{name.replace('_', ' ')} for a record": ratio(counts, name, warm_up + measured) for name in events}
    used["client_cpu_s"] += reader_cores * used["seconds"]
    figures = percentiles(latencies) | cores(used) | {"disk writes for a record": ratio(used, "disk_writes", measured)}
    return figures | (
        {"partitions that a fetch locks": locked / fetches if locked else None} if client_type is Librdkafka else {}
    )


def bulk_figures(action, records, used):
    return {
        f"{action}, MB/s": records * RECORD_BYTES / 1e6 / used["seconds"],
        f"{action}: servers, CPU-s a million records": ratio(used, "server_cpu_s", records / 1e6),
        f"{action}: client, CPU-s a million records": ratio(used, "client_cpu_s", records / 1e6),
    }


def bulk(cluster, seconds, client_type=Librdkafka, partitions=6):
    """Writes as fast as possible with large batches, and then reads everything from the page cache."""
    client = client_type(cluster.config, cluster.create_topic(partitions), partitions)
    write_to_each(new_producer(cluster.config), client.topic, range(partitions))
    with used_by(cluster) as writing:
        count = client.write_in_bulk(min(seconds, BULK_S_MAX))
    with contextlib.closing(client.read_in_bulk(count + partitions)) as parts:
        # Neither connecting nor closing is measured.
        left = unread = count + partitions - next(parts)
        with used_by(cluster) as reading:
            while left > 0:
                left -= next(parts)
    return bulk_figures("produce", count, writing) | bulk_figures("consume", unread, reading)


def rust_bench(cluster, topic, *arguments):
    """Runs `highwater bench` of the cluster's binary. Returns its report, and what the whole command has used."""
    with used_by(cluster) as used:
        report = run_command(
            cluster.binary, "bench", *arguments, "--topic", topic, "--bootstrap", cluster.bootstrap, "--output", "json"
        )
    return json.loads(report), used


def rust_latency(cluster, seconds, rate, partitions):
    report, used = rust_bench(
        cluster,
        cluster.create_topic(partitions),
        "end-to-end",
        "--rate",
        rate,
        "-d",
        seconds,
        "--warm-up",
        round(WARM_UP * seconds, 3),
    )
    return {f"{name}, ms": report["latency_ms"][name] for name in ("p50", "p99")} | cores(used)


def rust_bulk(cluster, seconds, partitions=6):
    topic, figures = cluster.create_topic(partitions), {}
    write_to_each(new_producer(cluster.config), topic, range(partitions))
    for action, *arguments in [
        ("produce", "-d", min(seconds, BULK_S_MAX), "--warm-up", "1ms"),
        ("consume", "--repeat", 1),
    ]:
        report, used = rust_bench(cluster, topic, action, *arguments)
        figures |= bulk_figures(action, report["records"], used | {"seconds": report["seconds"]})
    return figures


def queue(cluster, seconds):
    """Four workers of the Rust client take a backlog of small records from one partition, and do no work."""
    report, _ = rust_bench(
        cluster, cluster.create_topic(1), "queue", "--locks", 10_000, "--records", int(seconds * 100_000)
    )
    return {"records/s": report["records_per_second"]}


def transaction(cluster, seconds):
    """Transactions of one record, one after the other: the time from their beginning to their commit."""
    topic = cluster.create_topic(1)
    producer = new_producer(cluster.config, **{"transactional.id": topic})
    producer.init_transactions(TIMEOUT_S)

    def commit_for(duration):
        took, end = [], time.monotonic() + duration
        while (began := time.monotonic()) < end:
            producer.begin_transaction()
            producer.produce(topic, PADDING, partition=0)
            producer.commit_transaction(TIMEOUT_S)
            took.append(time.monotonic() - began)
        return took

    commit_for(WARM_UP * seconds)
    with used_by(cluster) as used:
        took = commit_for(seconds)
    return percentiles(took) | cores(used)


def join_figures(seconds):
    return {"p50, ms": 1000 * statistics.median(seconds), "slowest, ms": 1000 * max(seconds)}


def rebalance(cluster, _seconds):
    """The time from the subscription of one more member of a KIP-848 group until all members have their share of the partitions."""
    topic, shares = cluster.create_topic(GROUP_PARTITIONS), {}

    def count(sign, member, partitions):
        shares[member] += sign * len(partitions)

    def is_balanced():
        for member in shares:
            member.poll(0)
        return sum(shares.values()) == GROUP_PARTITIONS and max(shares.values()) - min(shares.values()) <= 1

    def join(members):
        new = [
            Consumer(cluster.config | {"group.id": topic, "group.protocol": "consumer", "enable.auto.commit": False})
            for _ in range(members)
        ]
        began = time.monotonic()
        for member in new:
            shares[member] = 0
            member.subscribe([topic], on_assign=functools.partial(count, 1), on_revoke=functools.partial(count, -1))
        until("a balanced group", is_balanced, pause_s=0.005)
        return time.monotonic() - began

    join(MEMBERS)
    took = [join(1) for _ in range(JOINS)]
    for member in shares:
        member.unsubscribe()
    for member in shares:
        member.close()
    return join_figures(took)


def java_rebalance(cluster, _seconds):
    """The same with Kafka's Java client. Needs a JDK."""
    if not shutil.which("javac"):
        return {"p50, ms": None}
    jars = machine.call(HERE / "../install.sh", "jars")
    # The optimizing compiler would take a core for longer than this program runs.
    java = [
        "java",
        "-XX:TieredStopAtLevel=1",
        "-Dslf4j.internal.verbosity=ERROR",
        "-cp",
        f"{jars}/*",
        HERE / "Rebalance.java",
    ]
    arguments = [
        cluster.bootstrap,
        cluster.create_topic(GROUP_PARTITIONS),
        *map(str, (GROUP_PARTITIONS, MEMBERS, JOINS)),
    ]
    cluster.wait_for_files()
    return join_figures([float(line) for line in subprocess.check_output(java + arguments, timeout=TIMEOUT_S).split()])


def follower_reads(cluster, _seconds, partitions=200):
    """The pages that a broker which leads nothing reads from its disk, for one append to each log after a flush."""
    topic, producer = cluster.create_topic(partitions, replicas=[1, 2, 3]), new_producer(cluster.config)
    # An append of more than 64 KiB bypasses the journal, and so flushes its log. This one ends in the middle of a page.
    write_to_each(producer, topic, range(partitions), bytes(70_000))
    before = machine.bytes_read(cluster.nodes[3].process.pid)
    write_to_each(producer, topic, range(partitions))
    after = machine.bytes_read(cluster.nodes[3].process.pid)
    total, on_runtime = ((now - then) / mmap.PAGESIZE / partitions for now, then in zip(after, before))
    return {"pages read for an append": total, "of these, on runtime threads": on_runtime}


def idle_cores(cluster):
    cluster.wait_for_files()
    cluster.wait_for_checkpoints()
    return cluster.cores_during(2 * CHECKPOINT_S)


def many_partitions(cluster, _seconds, partitions):
    """The time to write one record to each partition: from the creation of the topic on, and later. Local nodes also idle, crash and stop.

    The producer is not idempotent, which is librdkafka's default. An idempotent one has five requests in flight, each for one
    partition, and visits all its partitions for each response. Its time is mostly its own CPU time, and is reported apart."""
    with cluster.counting("fsyncs") as counts, used_by(cluster) as used:
        topic, producer = (
            cluster.create_topic(partitions),
            new_producer(cluster.config, **{"linger.ms": 5, "enable.idempotence": False}),
        )
        write_to_each(producer, topic, range(partitions))
    figures = {
        "create and write to each, s": used["seconds"],
        "meanwhile: fsyncs for a replica": ratio(counts, "fsyncs", 3 * partitions),
        "meanwhile: servers, CPU-s": used.get("server_cpu_s"),
        "meanwhile: client, CPU-s": used["client_cpu_s"],
    }
    if cluster.nodes:
        figures["an idle node, % of a core"] = 100 * idle_cores(cluster) / len(cluster.nodes)
        figures["disk space of a broker, MB"] = disk_usage(cluster.nodes[1].directory / "broker")[0] / 1e6
    figures["write to each again, s"] = write_to_each(producer, topic, range(partitions))
    figures["the same with an idempotent producer, s"] = write_to_each(
        new_producer(cluster.config), topic, range(partitions)
    )
    return figures | (crash_and_stop(cluster, producer, topic, partitions) if cluster.nodes else {})


def crash_and_stop(cluster, producer, topic, partitions):
    """Kills and restarts one node, and stops another. Neither is the active controller, so that no run includes an election."""

    def states():
        with contextlib.suppress(KafkaException):
            return list(cluster.admin.list_topics(topic, 5).topics[topic].partitions.values())
        return []

    killed, stopped, _ = sorted(
        cluster.nodes, key=lambda number: cluster.nodes[number].metric("highwater_controller_active")
    )
    led = [state.id for state in until("the leaders", states) if state.leader == killed]
    cluster.nodes[killed].kill()
    figures = {"writable after `kill -9` of a node, s": write_to_each(producer, topic, led)}
    began = time.monotonic()
    cluster.nodes[killed].start()
    until("all replicas in sync", lambda: sum(len(state.isrs) for state in states()) == 3 * partitions, pause_s=0.5)
    figures["in sync after its restart, s"] = time.monotonic() - began
    write_to_each(producer, topic, range(partitions))
    began = time.monotonic()
    cluster.nodes[stopped].stop(TIMEOUT_S)
    return figures | {"shutdown, s": time.monotonic() - began}
