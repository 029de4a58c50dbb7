"""The loads. Each takes a cluster, drives it with librdkafka, and returns its figures by name. A name ends with the unit."""

import contextlib
import multiprocessing
import random
import struct
import time

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

from clusters import TIMEOUT_S, LocalCluster, until

RECORD_BYTES = 1024
WARM_UP_S = 3
# A cluster has fallen behind if records are still missing so long after the last one was due.
LATE_S = 10
PADDING = random.Random(0).randbytes(RECORD_BYTES)
PROCESSES = multiprocessing.get_context("spawn")


def new_producer(config, **more):
    return Producer(config | {"acks": "all", "enable.idempotence": True, "linger.ms": 0} | more)


def new_reader(config, topic, partitions):
    # With librdkafka's default of 1 s, a consumer whose queue was full sleeps, and a fast broker looks slow.
    consumer = Consumer(config | {"group.id": topic, "enable.auto.commit": False, "fetch.queue.backoff.ms": 10})
    consumer.assign([TopicPartition(topic, partition, 0) for partition in range(partitions)])
    return consumer


def write_to_each(producer, topic, partitions):
    """Writes one small record to each of the partitions, and returns the seconds until all are acknowledged."""
    began, errors = time.monotonic(), []
    for partition in partitions:
        producer.produce(topic, b"x", partition=partition, on_delivery=lambda error, _: errors.append(error))
    if producer.flush(TIMEOUT_S) or any(errors):
        raise RuntimeError(f"records were not acknowledged: {set(map(str, errors))}")
    return time.monotonic() - began


@contextlib.contextmanager
def used_by(cluster):
    """Yields a dictionary, which gets the duration of the block and what the servers have used meanwhile."""
    used, before, began = {}, cluster.usage(), time.monotonic()
    yield used
    used |= {name: value - before[name] for name, value in cluster.usage().items()} | {"seconds": time.monotonic() - began}


def ratios(used, **wanted):
    """Divides what was used, if it is known. Each argument has the name of a figure in `used`, and the divisor."""
    return {name: used[figure] / divisor for name, (figure, divisor) in wanted.items() if figure in used}


def percentiles(seconds):
    ordered = sorted(seconds)
    return {f"p{percent}_ms": 1000 * ordered[len(ordered) * percent // 100] for percent in (50, 99)}


def read_latencies(config, topic, partitions, count, pipe):
    """Runs in a process of its own. Sends the latencies of `count` records, with `LATE_S` for those that are missing."""
    consumer = new_reader(config, topic, partitions)
    for _ in range(partitions):
        until("the first records", lambda: consumer.poll(1))
    pipe.send("ready")
    deadline, latencies = pipe.recv(), []
    while len(latencies) < count and time.monotonic() < deadline:
        if (message := consumer.poll(0.1)) is not None and not message.error():
            latencies.append(time.monotonic() - struct.unpack_from("d", message.value())[0])
    pipe.send(latencies + [LATE_S] * (count - len(latencies)))
    consumer.close()


def latency(cluster, seconds, rate, partitions):
    """Open loop: the latency of a record counts from the moment at which it was due until a consumer has it."""
    topic, producer = cluster.create_topic(partitions), new_producer(cluster.config)
    write_to_each(producer, topic, range(partitions))
    warm_up, measured = WARM_UP_S * rate, int(seconds * rate)
    pipe, other_end = PROCESSES.Pipe()
    reader = PROCESSES.Process(target=read_latencies, args=(cluster.config, topic, partitions, warm_up + measured, other_end), daemon=True)
    reader.start()
    other_end.close()
    pipe.recv()
    start, dice = time.monotonic(), random.Random(0)
    pipe.send(start + WARM_UP_S + seconds + LATE_S)

    def send(numbers):
        for number in numbers:
            due = start + number / rate
            if (early := due - time.monotonic()) > 0:
                time.sleep(early)
            # A record for which the producer has no room is missing at the consumer.
            with contextlib.suppress(BufferError):
                producer.produce(topic, struct.pack("d", due) + PADDING[8:], partition=dice.randrange(partitions))
            if number % 100 == 0:
                producer.poll(0)

    send(range(warm_up))
    with used_by(cluster) as used:
        send(range(warm_up, warm_up + measured))
    latencies = pipe.recv()[warm_up:]
    reader.join()
    producer.purge()
    return percentiles(latencies) | ratios(used, cores=("cpu_s", used["seconds"]), disk_writes_per_record=("disk_writes", measured))


def throughput(cluster, seconds, partitions=6):
    """Writes as fast as possible with large batches, and then reads everything from the page cache."""
    topic, count, errors = cluster.create_topic(partitions), int(seconds * 100_000), []
    producer = new_producer(cluster.config, **{"linger.ms": 5, "delivery.report.only.error": True, "on_delivery": lambda error, _: errors.append(error)})
    write_to_each(new_producer(cluster.config), topic, range(partitions))
    with used_by(cluster) as writing:
        sent = 0
        while sent < count:
            try:
                producer.produce(topic, PADDING)
                sent += 1
            except BufferError:
                producer.poll(0.005)
        if producer.flush(TIMEOUT_S) or errors:
            raise RuntimeError(f"records were not acknowledged: {set(map(str, errors))}")
    consumer = new_reader(cluster.config, topic, partitions)
    left = count + partitions - len(until("the first record", lambda: consumer.consume(1, 1)))
    with used_by(cluster) as reading:
        while left > 0:
            left -= len(until("more records", lambda: consumer.consume(min(left, 10_000), 1)))
    consumer.close()
    return {
        "produce_mb_per_s": count * RECORD_BYTES / 1e6 / writing["seconds"],
        **ratios(writing, produce_cpu_s_per_million=("cpu_s", count / 1e6)),
        "consume_mb_per_s": count * RECORD_BYTES / 1e6 / reading["seconds"],
        **ratios(reading, consume_cpu_s_per_million=("cpu_s", count / 1e6)),
    }


def transaction(cluster, seconds):
    """Transactions of one record, one after the other: the time from their beginning to their commit."""
    topic = cluster.create_topic(1)
    producer = new_producer(cluster.config, **{"transactional.id": topic})
    producer.init_transactions(TIMEOUT_S)
    took, measured_from = [], time.monotonic() + WARM_UP_S
    while (began := time.monotonic()) < measured_from + seconds or not took:
        producer.begin_transaction()
        producer.produce(topic, PADDING, partition=0)
        producer.commit_transaction(TIMEOUT_S)
        if began >= measured_from:
            took.append(time.monotonic() - began)
    return percentiles(took)


def rebalance(cluster, _seconds, members=100, partitions=1000):
    """The time from the subscription of one more member of a KIP-848 group until it has its share of the partitions."""
    topic, group = cluster.create_topic(partitions), []

    def join():
        group.append(Consumer(cluster.config | {"group.id": topic, "group.protocol": "consumer", "enable.auto.commit": False}))
        group[-1].subscribe([topic])

    def is_balanced():
        for member in group:
            member.poll(0)
        shares = [len(member.assignment()) for member in group]
        return sum(shares) == partitions and max(shares) - min(shares) <= 1

    for _ in range(members):
        join()
    until("a balanced group", is_balanced)
    took = []
    for _ in range(5):
        began = time.monotonic()
        join()
        until("a balanced group", is_balanced)
        took.append(time.monotonic() - began)
    for member in group:
        member.unsubscribe()
    for member in group:
        member.close()
    return {"p50_ms": percentiles(took)["p50_ms"]}


def many_partitions(cluster, seconds, partitions):
    """The time to write one record to each partition: from the creation of the topic on, and later. A local cluster is also stopped."""
    began = time.monotonic()
    topic, producer = cluster.create_topic(partitions), new_producer(cluster.config, **{"linger.ms": 5})
    write_to_each(producer, topic, range(partitions))
    figures = {"create_and_write_s": time.monotonic() - began}
    figures["write_again_s"] = sorted(write_to_each(producer, topic, range(partitions)) for _ in range(3))[1]
    if not isinstance(cluster, LocalCluster):
        return figures
    figures["disk_mb_per_broker"] = cluster.disk_bytes(1) / 1e6
    time.sleep(seconds)
    with used_by(cluster) as idle:
        time.sleep(seconds)
    figures |= ratios(idle, idle_cores_per_node=("cpu_s", 3 * idle["seconds"]))

    def states():
        with contextlib.suppress(KafkaException):
            return list(cluster.admin.list_topics(topic, 5).topics[topic].partitions.values())
        return []

    led = [state.id for state in states() if state.leader == 1]
    cluster.nodes[1].kill()
    figures["failover_s"] = write_to_each(producer, topic, led)
    began = time.monotonic()
    cluster.start(1)
    until("all replicas in sync", lambda: time.sleep(0.5) or sum(len(state.isrs) for state in states()) == 3 * partitions)
    figures["in_sync_after_kill_s"] = time.monotonic() - began
    write_to_each(producer, topic, range(partitions))
    began = time.monotonic()
    cluster.nodes[2].stop(TIMEOUT_S)
    return figures | {"stop_s": time.monotonic() - began}
