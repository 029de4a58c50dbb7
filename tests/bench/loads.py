"""The loads. Each takes a cluster and a duration, and returns its figures by their labels. Unknown ones are `None`."""

import contextlib
import functools
import itertools
import json
import multiprocessing
import random
import statistics
import struct
import time
from concurrent.futures import ThreadPoolExecutor

from confluent_kafka import Consumer, KafkaException

from clients import PADDING, RECORD_BYTES, Librdkafka, flush, new_producer, write_to_each
from cluster import disk_usage, run_command
from clusters import CHECKPOINT_S, TIMEOUT_S, until

# The time before a measurement, as a share of the measured time.
LEAD_IN = 1 / 4
# A cluster has fallen behind if records are still missing so long after the last one was due.
LATE_S = 10
# Bulk loads write for at most this time, so that the page cache and the disk hold their records.
BULK_S_MAX = 3
# Kafka rejects a transaction that begins while it completes the previous one, and librdkafka then backs off for 20 ms.
# The pause keeps that backoff out of the measurement.
TRANSACTION_PAUSE_S = 0.02
# The producer of a failover writes a record at this interval, from some time before the kill until as long after it.
FAILOVER_INTERVAL_S, FAILOVER_MARGIN_S = 0.01, 1
MEMBERS, JOINS, GROUP_PARTITIONS = 100, 5, 1000
PROCESSES = multiprocessing.get_context("spawn")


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
    figures = {
        "servers, cores": ratio(used, "server_cpu_s", used["seconds"]),
        "clients, cores": used["client_cpu_s"] / used["seconds"],
        "machine idle, %": ratio(used, "idle_s", used["seconds"] / 100),
    }
    if "compiler_cpu_s" in used:
        figures["JIT compilers, cores"] = used["compiler_cpu_s"] / used["seconds"]
    return figures


def percentiles(seconds):
    ordered = sorted(seconds)
    return {f"p{percent}, ms": 1000 * ordered[len(ordered) * percent // 100] for percent in (50, 99)}


def read_latencies(client, lead_in, measured, pipe):
    """Runs in a process of its own. Sends the latencies, with `LATE_S` for missing records, and its share of a core."""
    values = client.values()
    for _ in range(client.partitions):
        until("the first records", lambda: next(values), pause_s=0)
    pipe.send("ready")
    deadline, latencies = pipe.recv(), []
    cpu_before, began = time.process_time(), time.monotonic()
    while len(latencies) < lead_in + measured and time.monotonic() < deadline:
        if value := next(values):
            latencies.append(time.monotonic() - struct.unpack_from("d", value)[0])
    latencies = latencies[lead_in:]
    pipe.send(
        (
            latencies + [LATE_S] * (measured - len(latencies)),
            (time.process_time() - cpu_before) / (time.monotonic() - began),
        )
    )


def latency(cluster, seconds, rate, partitions, client_type=Librdkafka):
    """Open loop: the latency of a record counts from the moment at which it was due until a consumer has it."""
    client = client_type(cluster.config, cluster.create_topic(partitions), partitions)
    lead_in, measured, rng = int(LEAD_IN * seconds * rate), int(seconds * rate), random.Random(0)
    pipe, other_end = PROCESSES.Pipe()
    reader = PROCESSES.Process(target=read_latencies, args=(client, lead_in, measured, other_end), daemon=True)

    def send_when_due(numbers):
        for number in numbers:
            due = start + number / rate
            if (early := due - time.monotonic()) > 0:
                time.sleep(early)
            send(struct.pack("d", due) + PADDING[8:], rng.randrange(partitions))

    with client.sender() as send:
        reader.start()
        other_end.close()
        cluster.wait_for_files()
        pipe.recv()
        start = time.monotonic()
        pipe.send(start + (lead_in + measured) / rate + LATE_S)
        send_when_due(range(lead_in))
        with used_by(cluster) as used:
            send_when_due(range(lead_in, lead_in + measured))
        latencies, reader_cores = pipe.recv()
    reader.join()
    used["client_cpu_s"] += reader_cores * used["seconds"]
    costs = {"disk writes per record": ratio(used, "disk_writes", measured), "servers, MiB": cluster.memory_mib()}
    return percentiles(latencies) | cores(used) | costs


def bulk_figures(action, records, used):
    return {
        f"{action}, MB/s": records * RECORD_BYTES / 1e6 / used["seconds"],
        f"{action}: servers, CPU-s per million records": ratio(used, "server_cpu_s", records / 1e6),
        f"{action}: client, CPU-s per million records": ratio(used, "client_cpu_s", records / 1e6),
    }


def bulk(cluster, seconds, client_type=Librdkafka, partitions=6):
    """Writes as fast as possible with large batches, and then reads everything from the page cache."""
    client = client_type(cluster.config, cluster.create_topic(partitions), partitions)
    write = client.bulk_writer()
    with used_by(cluster) as writing:
        count = write(min(seconds, BULK_S_MAX))
    with contextlib.closing(client.read_in_bulk(count + partitions)) as parts:
        # Neither connecting nor closing is measured.
        left = unread = count + partitions - next(parts)
        with used_by(cluster) as reading:
            while left > 0:
                left -= next(parts)
    figures = bulk_figures("produce", count, writing) | bulk_figures("consume", unread, reading)
    return figures | {"afterwards: servers, MiB": cluster.memory_mib()}


def rust_bench(cluster, topic, *arguments):
    """Runs `highwater bench` of the cluster's binary. Returns its report, and what the whole command has used."""
    with used_by(cluster) as used:
        report = run_command(
            cluster.path, "bench", *arguments, "--topic", topic, "--bootstrap", cluster.bootstrap, "--output", "json"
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
        round(LEAD_IN * seconds, 3),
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
            time.sleep(TRANSACTION_PAUSE_S)
        return took

    commit_for(LEAD_IN * seconds)
    with used_by(cluster) as used:
        took = commit_for(seconds)
    return percentiles(took) | cores(used)


def warm_up(cluster, seconds):
    """Runs the kinds of loads that are measured, but at higher rates, so that a JVM compiles their code."""

    def transactions(cluster, seconds, producers=8):
        with ThreadPoolExecutor(producers) as pool:
            list(pool.map(transaction, [cluster] * producers, [seconds] * producers))

    kinds = [
        bulk,
        functools.partial(latency, rate=1_000, partitions=6),
        transactions,
        functools.partial(latency, rate=500, partitions=200),
    ]
    steps, end = list(itertools.product(cluster.variants.values(), kinds)), time.monotonic() + seconds
    for cluster.topic_config, load in itertools.cycle(steps):
        if time.monotonic() >= end:
            return
        load(cluster, max(1, min(seconds / len(steps), end - time.monotonic()) / (1 + LEAD_IN)))
        cluster.delete_topics()


def idle(cluster, seconds):
    """What a cluster without clients uses. It uses as much while another cluster is measured."""
    return {"servers, cores": cluster.cores_during(seconds)}


def failover(cluster, _seconds, kills_controller):
    """Kills the leader of a partition while a producer writes to it, and restarts it. Fails if a record is lost."""
    controller = until("an active controller", cluster.active_controller)
    replicas = sorted(cluster.nodes, key=lambda number: (number == controller) != kills_controller)
    topic, producer = cluster.create_topic(1, replicas), new_producer(cluster.config)
    cluster.keep_topics()
    victim, numbers, acknowledged, errors = cluster.nodes[replicas[0]], itertools.count(), {}, []

    def on_delivery(error, message):
        errors.append(error)
        acknowledged[message.value()] = time.monotonic()

    def write():
        value = str(next(numbers)).encode()
        producer.produce(topic, value, partition=0, on_delivery=on_delivery)
        end = time.monotonic() + FAILOVER_INTERVAL_S
        while (left := end - time.monotonic()) > 0:
            producer.poll(left)
        return value

    def write_for(seconds):
        for _ in range(round(seconds / FAILOVER_INTERVAL_S)):
            write()

    write_to_each(producer, topic, [0])
    write_for(FAILOVER_MARGIN_S)
    assert [state.leader for state in partition_states(cluster, topic)] == replicas[:1], "the leader has changed"
    assert cluster.active_controller() == controller, "the active controller has changed"
    victim.kill()
    first_after_kill = write()
    until("a new leader", lambda: write() and first_after_kill in acknowledged, pause_s=0)
    write_for(FAILOVER_MARGIN_S)
    flush(producer, errors)

    # The killed node is still down, so the records come from the new leader.
    missing, end = set(acknowledged), time.monotonic() + LATE_S
    with contextlib.closing(Librdkafka(cluster.config, topic, 1).values()) as values:
        while missing and time.monotonic() < end:
            missing.discard(next(values))
    assert not missing, f"{len(missing)} of {len(acknowledged)} acknowledged records are lost"
    return {
        "pause of a producer, s": max(later - earlier for earlier, later in itertools.pairwise(acknowledged.values())),
        "acknowledged records lost": len(missing),
        "in sync after its restart, s": restart(cluster, victim, topic, 1),
    }


def partition_states(cluster, topic):
    with contextlib.suppress(KafkaException):
        return list(cluster.admin.list_topics(topic, 5).topics[topic].partitions.values())
    return []


def restart(cluster, node, topic, partitions):
    """Starts a node, and returns the seconds until all replicas of the topic are in sync."""

    def is_in_sync():
        return node.is_ready() and sum(len(state.isrs) for state in partition_states(cluster, topic)) == 3 * partitions

    began = time.monotonic()
    node.start()
    until("all replicas in sync", is_in_sync, pause_s=0.05 if partitions == 1 else 0.5)
    return time.monotonic() - began


def start(cluster, _seconds):
    """The time from the start of a new cluster's processes until a new topic has acknowledged a record."""
    cluster.replace()
    topic = cluster.create_topic(1)
    cluster.keep_topics()
    write_to_each(new_producer(cluster.config, **{"enable.idempotence": False}), topic, [0])
    return {"until the first acknowledgement, s": time.monotonic() - cluster.started_at}


def rebalance(cluster, _seconds):
    """The time from the subscription of one more member of a KIP-848 group until all members have their share."""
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
    return {"p50, ms": 1000 * statistics.median(took), "slowest, ms": 1000 * max(took)}


def many_partitions(cluster, _seconds, partitions):
    """The time to write one record to each partition of a new cluster: from the creation of the topic on, and later.
    The nodes also idle, crash and stop.

    The producer is not idempotent, which is librdkafka's default. An idempotent one has five requests in flight, each
    for one partition, and visits all its partitions for each response. Its time is mostly its own CPU time, and is
    reported separately."""
    cluster.replace()
    with used_by(cluster) as used:
        topic = cluster.create_topic(partitions)
        producer = new_producer(cluster.config, **{"linger.ms": 5, "enable.idempotence": False})
        write_to_each(producer, topic, range(partitions))
    cluster.wait_for_files()
    cluster.wait_for_checkpoints()
    figures = {
        "create and write to each, s": used["seconds"],
        "an idle node, % of a core": 100 * cluster.cores_during(2 * CHECKPOINT_S) / len(cluster.nodes),
        "disk space of a broker, MB": disk_usage(cluster.nodes[1].directory / "broker")[0] / 1e6,
        "write to each again, s": write_to_each(producer, topic, range(partitions)),
        "the same with an idempotent producer, s": write_to_each(
            new_producer(cluster.config), topic, range(partitions)
        ),
    }
    figures |= crash_and_stop(cluster, producer, topic, partitions)
    # A new cluster is ready sooner than this one would have deleted the topic.
    cluster.replace()
    return figures


def crash_and_stop(cluster, producer, topic, partitions):
    """Kills and restarts one node, and stops another. Neither is the active controller, so there is no election."""
    killed, stopped = set(cluster.nodes) - {until("an active controller", cluster.active_controller)}
    states = until("the leaders", lambda: partition_states(cluster, topic))
    led = [state.id for state in states if state.leader == killed]
    cluster.nodes[killed].kill()
    figures = {"writable after `kill -9` of a node, s": write_to_each(producer, topic, led)}
    figures["in sync after its restart, s"] = restart(cluster, cluster.nodes[killed], topic, partitions)
    write_to_each(producer, topic, range(partitions))
    began = time.monotonic()
    cluster.nodes[stopped].stop(TIMEOUT_S)
    return figures | {"shutdown, s": time.monotonic() - began}
