"""Situations in which a wrong response makes a stock client duplicate, skip or lose records without an error."""

import asyncio
import contextlib
import logging.handlers
import signal
import socket
import struct
import threading

import aiokafka
import confluent_kafka
import kafka
import pytest

from clients import Confluent, Record, take
from cluster import SOON_S, Cluster, until
from test_transactions import ConfluentTransactions


def values(count, first=0):
    return [b"%d" % number for number in range(first, first + count)]


def write(cluster, topic, written):
    Confluent(cluster.kafka).produce(topic, [Record(value, partition=0) for value in written])


def change_leader(cluster, topic):
    """Starts a new leader epoch."""
    leader = cluster.leader(topic)
    cluster.command("topic", "move", topic, "--to", ",".join(str(id) for id in cluster.brokers if id != leader))
    until("another leader", lambda: cluster.leader(topic) not in (None, leader))


def create_again(cluster, topic):
    cluster.command("topic", "delete", topic)
    cluster.command("topic", "create", topic, "-p", 1, "-r", 3)


class ConfluentReader:
    def __init__(self, cluster, topic, reset):
        self.consumer = Confluent(cluster.kafka).consumer(**{"auto.offset.reset": reset})
        self.partitions = [confluent_kafka.TopicPartition(topic, 0, 0)]
        self.consumer.assign(self.partitions)

    def read(self, count):
        self.consumer.resume(self.partitions)
        read = take(count, lambda: [it.value() for it in self.consumer.consume(1000, timeout=0.2) if not it.error()])
        self.consumer.pause(self.partitions)
        return read


class KafkaPythonReader:
    def __init__(self, cluster, topic, reset):
        self.consumer = kafka.KafkaConsumer(
            bootstrap_servers=cluster.kafka.split(","), auto_offset_reset=reset, metadata_max_age_ms=500
        )
        self.partition = kafka.TopicPartition(topic, 0)
        self.consumer.assign([self.partition])
        self.consumer.seek(self.partition, 0)

    def read(self, count):
        self.consumer.resume(self.partition)
        read = take(count, lambda: [it.value for batch in self.consumer.poll(200).values() for it in batch])
        self.consumer.pause(self.partition)
        return read


def test_a_worker_that_has_lost_its_partitions_cannot_commit_its_transaction(cluster, new_topic):
    source, output = new_topic(), new_topic()
    write(cluster, source, values(10))

    def process(name, **config):
        config |= {
            "group.id": source,
            "auto.offset.reset": "earliest",
            "session.timeout.ms": 6000,
            "heartbeat.interval.ms": 500,
        }
        consumer = Confluent(cluster.kafka).consumer(**config)
        consumer.subscribe([source])
        worker = ConfluentTransactions(cluster.kafka, f"{source}-{name}")
        read = take(10, lambda: consumer.consume(10, timeout=0.2))
        worker.begin()
        for message in read:
            worker.send(output, 0, message.value())
        return consumer, worker

    def commit(consumer, worker):
        at = [confluent_kafka.TopicPartition(source, 0, 10)]
        worker.producer.send_offsets_to_transaction(at, consumer.consumer_group_metadata(), SOON_S)
        worker.commit()

    # The first worker does not poll again, so it leaves the group. Only then does the second one get the records.
    stalled = process("stalled", **{"max.poll.interval.ms": 6000})
    second = process("second")
    commit(*second)
    with pytest.raises(confluent_kafka.KafkaException) as rejected:
        commit(*stalled)
    assert rejected.value.args[0].code() == confluent_kafka.KafkaError.UNKNOWN_MEMBER_ID
    stalled[1].abort()
    write(cluster, output, [b"end"])
    read = Confluent(cluster.kafka).consume(output, {0: 0}, 11, committed_only=True)
    assert [it.value for it in read] == [*values(10), b"end"]
    second[0].close()
    # librdkafka 2.16 can deadlock in close() if a revocation still waits for a poll: its group ends before the callback
    # has run.
    stalled[0].unsubscribe()
    until("the revocation", lambda: stalled[0].poll(0.1) is None and not stalled[0].assignment())
    stalled[0].close()


@pytest.mark.parametrize("reader", [ConfluentReader, KafkaPythonReader])
def test_a_consumer_skips_nothing_after_its_last_leader_epoch_was_deleted(cluster, new_topic, reader):
    topic = new_topic()
    write(cluster, topic, values(10))
    reader = reader(cluster, topic, "latest")
    assert reader.read(10) == values(10)
    change_leader(cluster, topic)
    write(cluster, topic, values(50, 10))
    cluster.command("topic", "delete-records", topic, "--partition", 0, "--before", 10)
    assert reader.read(50) == values(50, 10)
    reader.consumer.close()


@pytest.mark.parametrize("reader", [ConfluentReader, KafkaPythonReader])
def test_a_consumer_reads_a_topic_that_was_created_again_from_its_start(cluster, new_topic, reader):
    topic = new_topic()
    change_leader(cluster, topic)
    write(cluster, topic, values(100))
    reader = reader(cluster, topic, "earliest")
    assert reader.read(100) == values(100)
    create_again(cluster, topic)
    write(cluster, topic, values(150, 1000))
    assert reader.read(150) == values(150, 1000)
    reader.consumer.close()


def test_a_commit_with_leader_epoch_0_counts_in_a_topic_that_was_created_again(cluster, new_topic):
    topic = new_topic()
    create_again(cluster, topic)
    write(cluster, topic, values(15))
    partition = kafka.TopicPartition(topic, 0)
    config = {"bootstrap_servers": cluster.kafka.split(","), "group_id": topic, "enable_auto_commit": False}
    with contextlib.closing(kafka.KafkaConsumer(**config)) as first:
        first.commit({partition: kafka.OffsetAndMetadata(10, "", 0)})
    with contextlib.closing(kafka.KafkaConsumer(**config, auto_offset_reset="earliest")) as second:
        second.assign([partition])
        assert take(5, lambda: [it.value for batch in second.poll(200).values() for it in batch]) == values(5, 10)


def test_a_commit_with_leader_epoch_0_is_no_truncation(cluster, new_topic):
    topic = new_topic()
    write(cluster, topic, values(15))
    with contextlib.closing(Confluent(cluster.kafka).consumer(**{"group.id": topic})) as consumer:
        consumer.commit(offsets=[confluent_kafka.TopicPartition(topic, 0, 10, leader_epoch=0)], asynchronous=False)
        consumer.assign([confluent_kafka.TopicPartition(topic, 0)])
        assert take(5, lambda: [it.value() for it in consumer.consume(5, 0.1)]) == values(5, 10)


def test_a_commit_without_an_epoch_must_fit_into_a_topic_that_was_created_again(cluster, new_topic):
    topic = new_topic()
    with contextlib.closing(Confluent(cluster.kafka).consumer(**{"group.id": topic})) as consumer:

        def commit(offset):
            consumer.commit(offsets=[confluent_kafka.TopicPartition(topic, 0, offset)], asynchronous=False)

        commit(20)
        create_again(cluster, topic)
        write(cluster, topic, values(5))
        with pytest.raises(confluent_kafka.KafkaException, match="INVALID_COMMIT_OFFSET_SIZE"):
            commit(20)
        commit(5)


@contextlib.contextmanager
def default_member(cluster, topic, kind):
    """Yields a function that polls a member with the default settings for values."""
    if kind == "kafka-python":
        consumer = kafka.KafkaConsumer(
            bootstrap_servers=cluster.kafka.split(","), group_id=topic, metadata_max_age_ms=500
        )
        consumer.partitions_for_topic(topic)

        def poll():
            return [it.value for batch in consumer.poll(4000).values() for it in batch]
    else:
        config = {"group.id": topic, "group.protocol": kind, "topic.metadata.refresh.interval.ms": 500}
        consumer = confluent_kafka.Consumer({"bootstrap.servers": cluster.kafka} | config)

        def poll():
            return [it.value() for it in consumer.consume(100, 0.2) if not it.error()]

    with contextlib.closing(consumer):
        consumer.subscribe([topic])
        yield poll


@pytest.mark.parametrize("kind", ["classic", "consumer", "kafka-python"])
def test_a_group_that_begins_at_the_end_reads_an_added_partition_from_its_start(cluster, new_topic, kind):
    topic = new_topic()
    with default_member(cluster, topic, kind) as poll:
        until("a record", lambda: write(cluster, topic, [b"probe"]) or poll())
    cluster.command("topic", "alter", topic, "--partitions", 2)
    Confluent(cluster.kafka).produce(topic, [Record(value, partition=1) for value in values(100)])
    with default_member(cluster, topic, kind) as poll:
        assert take(100, lambda: [value for value in poll() if value != b"probe"]) == values(100)


@pytest.mark.parametrize("kind", ["classic", "consumer"])
def test_a_group_that_restarts_reads_a_partition_that_was_empty_from_its_start(cluster, kind):
    topic = f"was-empty-{kind}"
    cluster.command("topic", "create", topic, "-p", 2, "-r", 3)
    Confluent(cluster.kafka).ends(topic, 1)
    with default_member(cluster, topic, kind) as poll:
        until("a record", lambda: write(cluster, topic, [b"probe"]) or poll())
    Confluent(cluster.kafka).produce(topic, [Record(value, partition=1) for value in values(100)])
    with default_member(cluster, topic, kind) as poll:
        assert take(100, lambda: [value for value in poll() if value != b"probe"]) == values(100)


@pytest.mark.parametrize("kind", ["classic", "kafka-python"])
def test_a_running_member_reads_a_topic_that_is_created_again_from_its_start(cluster, new_topic, kind):
    topic, read = new_topic(), set()
    with default_member(cluster, topic, kind) as poll:
        until("a record", lambda: write(cluster, topic, [b"probe"]) or poll())
        create_again(cluster, topic)
        write(cluster, topic, values(100))
        until("all records of the new topic", lambda: read.update(poll()) or read >= set(values(100)))


def test_a_running_member_keeps_its_position_in_another_topic_when_one_is_created_again(cluster, new_topic):
    replaced, other, read = new_topic(), new_topic(), set()
    write(cluster, other, [b"old"])
    config = {"bootstrap.servers": cluster.kafka, "group.id": other, "auto.commit.interval.ms": 3_600_000}
    consumer, assignments = confluent_kafka.Consumer(config), []
    consumer.subscribe([replaced, other], on_assign=lambda _, partitions: assignments.append(partitions))

    def poll():
        read.update(it.value() for it in consumer.consume(1000, timeout=0.2) if not it.error())
        return read

    with contextlib.closing(consumer):
        until("a record", lambda: write(cluster, other, [b"probe"]) or poll())
        before = len(assignments)
        create_again(cluster, replaced)
        until("a rebalance", lambda: poll() and len(assignments) > before)
        [committed] = consumer.committed([confluent_kafka.TopicPartition(other, 0)], SOON_S)
        assert committed.offset > 0


def test_a_running_aiokafka_member_reads_a_topic_that_is_created_again_from_its_start(cluster, new_topic):
    topic, read = new_topic(), set()

    async def consume():
        consumer = aiokafka.AIOKafkaConsumer(topic, bootstrap_servers=cluster.kafka.split(","), group_id=topic)
        async with asyncio.timeout(2 * SOON_S), consumer:
            while not await consumer.getmany(timeout_ms=500):
                write(cluster, topic, [b"probe"])
            # These calls block the event loop, so the consumer never sees that the topic is missing.
            create_again(cluster, topic)
            write(cluster, topic, values(100))
            while not read >= set(values(100)):
                read.add((await consumer.getone()).value)

    asyncio.run(consume())


def test_a_late_commit_for_a_deleted_topic_is_rejected(cluster, new_topic):
    topic = new_topic()
    write(cluster, topic, values(20))
    with contextlib.closing(Confluent(cluster.kafka).consumer(**{"group.id": topic})) as consumer:
        consumer.assign([confluent_kafka.TopicPartition(topic, 0, 0)])
        epoch = take(20, lambda: consumer.consume(20, 0.1))[-1].leader_epoch()
        consumer.unassign()
        create_again(cluster, topic)
        write(cluster, topic, values(40))
        late = [confluent_kafka.TopicPartition(topic, 0, 20, leader_epoch=epoch)]
        with pytest.raises(confluent_kafka.KafkaException, match="INVALID_COMMIT_OFFSET_SIZE"):
            consumer.commit(offsets=late, asynchronous=False)

        producer = ConfluentTransactions(cluster.kafka, topic).producer
        producer.begin_transaction()
        with pytest.raises(confluent_kafka.KafkaException, match="ILLEGAL_GENERATION") as rejected:
            producer.send_offsets_to_transaction(late, consumer.consumer_group_metadata(), SOON_S)
        assert rejected.value.args[0].txn_requires_abort()
        producer.abort_transaction(SOON_S)
        assert consumer.committed([confluent_kafka.TopicPartition(topic, 0)], SOON_S)[0].offset < 0


class Pipelined:
    """An idempotent producer that sends each record in a request of its own."""

    def __init__(self, bootstrap, **config):
        config |= {
            "enable.idempotence": True,
            "linger.ms": 0,
            "batch.num.messages": 1,
            "message.timeout.ms": SOON_S * 1000,
        }
        self.producer = confluent_kafka.Producer(Confluent(bootstrap).config | config)

    def send(self, topic, sent):
        """Returns the error or the offset that each value was reported with."""
        reports = {}
        for value in sent:
            self.producer.produce(
                topic,
                value,
                partition=0,
                on_delivery=lambda error, it: reports.update({it.value(): error or it.offset()}),
            )
        assert self.producer.flush(SOON_S) == 0
        return [reports[value] for value in sent]


class RejectFirstProduce:
    """A proxy that holds the first Produce request until the second has come, and then misspells its topic.

    So the broker rejects the first batch with a retriable error, and receives the second one right behind it.
    """

    def __init__(self, port, broker_port, topic):
        self.broker, self.topic = ("127.0.0.1", broker_port), topic.encode()
        self.listener = socket.create_server(("127.0.0.1", port))
        self.produce_requests = 0
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        with contextlib.suppress(OSError):
            while True:
                client, broker = self.listener.accept()[0], socket.create_connection(self.broker)
                for source, target, change in ((client, broker, self.misspell_first), (broker, client, iter)):
                    threading.Thread(target=self.forward, args=(source, target, change), daemon=True).start()

    def forward(self, source, target, change):
        def frames(stream):
            while len(size := stream.read(4)) == 4:
                yield size + stream.read(struct.unpack(">i", size)[0])

        with contextlib.suppress(OSError), source.makefile("rb") as stream:
            for frame in change(frames(stream)):
                target.sendall(frame)
            target.shutdown(socket.SHUT_RDWR)

    def misspell_first(self, requests):
        for request in requests:
            is_produce = request[4:6] == bytes(2)
            self.produce_requests += is_produce
            if is_produce and self.produce_requests == 1:
                yield request.replace(self.topic, self.topic.upper(), 1) + next(requests)
            else:
                yield request


def test_batches_behind_a_rejected_first_batch_are_stored_once_and_in_order(binary, tmp_path):
    cluster = Cluster(binary, tmp_path / "one", 1)
    listens, proxied = cluster.brokers[1].port + 1, cluster.brokers[1].port + 2
    cluster.brokers[1].configure(
        "kafka", listeners=[f"PROXIED://127.0.0.1:{listens}"], advertised_listeners=[f"PROXIED://127.0.0.1:{proxied}"]
    )
    proxy = RejectFirstProduce(proxied, listens, "orders")
    try:
        cluster.start()
        cluster.command("topic", "create", "orders", "-p", 1, "-r", 1)
        write(cluster, "orders", [b"earlier"])
        assert Pipelined(f"127.0.0.1:{proxied}").send("orders", values(5)) == [1, 2, 3, 4, 5]
        assert proxy.produce_requests > 5, "the first batch was sent again"
        assert [it.value for it in Confluent(cluster.kafka).consume("orders", {0: 1}, 5)] == values(5)
    finally:
        proxy.listener.close()
        cluster.end()


@pytest.mark.parametrize("transactional", [False, True])
def test_a_producer_continues_in_a_topic_that_was_created_again(cluster, new_topic, transactional):
    topic = new_topic()
    writer = Pipelined(cluster.kafka, **({"transactional.id": topic} if transactional else {}))
    if transactional:
        writer.producer.init_transactions(SOON_S)
    for is_last in (False, True):
        if transactional:
            writer.producer.begin_transaction()
        assert writer.send(topic, values(5)) == [0, 1, 2, 3, 4]
        if transactional:
            writer.producer.commit_transaction(SOON_S)
        if not is_last:
            create_again(cluster, topic)
    assert [it.value for it in Confluent(cluster.kafka).consume(topic, {0: 0}, 5, committed_only=True)] == values(5)


def test_a_batch_that_times_out_while_replicas_are_missing_is_stored_once(cluster):
    """librdkafka numbers all its batches again if one behind a rejected batch gets OUT_OF_ORDER_SEQUENCE_NUMBER."""
    topic = "outage"
    cluster.command("topic", "create", topic, "-p", 1, "-r", 2)
    partition = cluster.describe(topic)["partitions"][0]
    [follower] = [cluster.brokers[id] for id in partition["replicas"] if id != partition["leader"]]
    lines = logging.handlers.BufferingHandler(capacity=10**6)
    logger = logging.Logger(topic)
    logger.addHandler(lines)
    config = {"enable.idempotence": True, "request.timeout.ms": 2000, "batch.num.messages": 1, "debug": "msg"}
    producer = confluent_kafka.Producer({"bootstrap.servers": cluster.kafka, **config}, logger=logger)
    errors = []

    def send(sent):
        for value in sent:
            producer.produce(topic, value, on_delivery=lambda error, _: errors.append(error))

    def has_logged(text, times):
        producer.poll(0.05)
        return sum(text in line.getMessage() for line in lines.buffer) >= times

    send(values(1))
    assert producer.flush(SOON_S) == 0
    follower.process.send_signal(signal.SIGSTOP)
    try:
        send(values(1, 1))
        until("the append", lambda: cluster.describe(topic)["partitions"][0]["log_end_offset"] == 2)
        follower.kill()
        until("a smaller ISR", lambda: len(cluster.describe(topic)["partitions"][0]["isr"]) == 1)
        send(values(8, 2))
        until("several rounds of retries", lambda: has_logged("Not enough in-sync replicas", 12))
    finally:
        follower.kill()
        follower.start()
    assert producer.flush(SOON_S) == 0 and not any(errors), errors
    until("all brokers online", lambda: cluster.online() == set(cluster.brokers))
    client = Confluent(cluster.kafka)
    assert [record.value for record in client.consume(topic, {0: 0}, client.ends(topic, 0)[1])] == values(10)


def test_acks_1_is_rejected_while_the_isr_is_too_small(cluster):
    topic = "weak"
    cluster.command("topic", "create", topic, "-p", 1, "-r", 2)
    partition = cluster.describe(topic)["partitions"][0]
    [follower] = [cluster.brokers[id] for id in partition["replicas"] if id != partition["leader"]]
    config = {"bootstrap.servers": cluster.brokers[partition["leader"]].kafka, "acks": 1, "retries": 0}
    producer = confluent_kafka.Producer(config)
    errors = []

    def send():
        producer.produce(topic, b"value", on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(SOON_S) == 0
        return errors.pop()

    assert send() is None
    follower.stop()
    try:
        until("the ISR shrinks", lambda: cluster.describe(topic)["partitions"][0]["isr"] == [partition["leader"]])
        assert send().code() == confluent_kafka.KafkaError.NOT_ENOUGH_REPLICAS
    finally:
        follower.start()
    until("all brokers online", lambda: cluster.online() == set(cluster.brokers))
