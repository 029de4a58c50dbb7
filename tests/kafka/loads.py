"""Producers that write all the time, for each client, and checks of the log when they are done."""

import asyncio
import collections
import json
import subprocess
import threading

import aiokafka
import confluent_kafka
import kafka

from cluster import until

KEYS = 20


class Load(threading.Thread):
    """One idempotent producer that sends records, numbered for each key, until it is told to stop."""

    def __init__(self, bootstrap, topic, settings=None):
        """`settings` are further ones for a library, by the names that it has for them."""
        super().__init__(daemon=True)
        self.bootstrap, self.topic, self.settings = bootstrap, topic, settings or {}
        self.stopping = threading.Event()
        self.sent, self.failures = 0, []
        # (key, number) -> (partition, offset)
        self.acknowledged = {}

    def run(self):
        try:
            self.send_all()
        except Exception as failure:
            self.failures.append(failure)

    def next(self):
        number = self.sent
        self.sent += 1
        return b"%d" % (number % KEYS), b"%010d" % (number // KEYS)

    def waiting(self):
        return self.sent - len(self.acknowledged) - len(self.failures)

    def until_acknowledged(self, more):
        """Waits until `more` further records are acknowledged."""
        count = len(self.acknowledged) + more

        def check():
            assert not self.failures, self.failures[:3]
            return len(self.acknowledged) >= count

        until(f"{more} more records acknowledged", check, 60)

    def end(self):
        self.stopping.set()
        self.join(90)
        assert not self.is_alive(), "the producer did not end"
        assert not self.failures, self.failures[:3]
        assert len(self.acknowledged) == self.sent


class ConfluentLoad(Load):
    def send_all(self):
        producer = confluent_kafka.Producer(
            {
                "bootstrap.servers": self.bootstrap,
                "enable.idempotence": True,
                "linger.ms": 2,
                "delivery.timeout.ms": 60_000,
            }
            | self.settings
        )
        while not self.stopping.is_set():
            if self.waiting() < 500:
                key, value = self.next()

                def settle(error, message, place=(key, value)):
                    if error is not None:
                        self.failures.append(error)
                    else:
                        self.acknowledged[place] = (message.partition(), message.offset())

                producer.produce(self.topic, value, key, on_delivery=settle)
            producer.poll(0 if self.waiting() < 500 else 0.01)
        assert producer.flush(60) == 0


class KafkaPythonLoad(Load):
    def send_all(self):
        settings = {"bootstrap_servers": self.bootstrap.split(","), **self.settings}
        producer = kafka.KafkaProducer(enable_idempotence=True, linger_ms=2, delivery_timeout_ms=60_000, **settings)
        open_ones = threading.Semaphore(500)

        def settled(place):
            def settle(it):
                self.acknowledged[place] = (it.partition, it.offset)
                open_ones.release()

            return settle

        def failed(error):
            self.failures.append(error)
            open_ones.release()

        while not self.stopping.is_set():
            if open_ones.acquire(timeout=0.1):
                key, value = self.next()
                future = producer.send(self.topic, value, key)
                future.add_callback(settled((key, value)))
                future.add_errback(failed)
        producer.flush(60)
        producer.close(10)


class AioKafkaLoad(Load):
    def send_all(self):
        asyncio.run(self.send_in_loop())

    async def send_in_loop(self):
        settings = {"bootstrap_servers": self.bootstrap.split(","), **self.settings}
        producer = aiokafka.AIOKafkaProducer(
            enable_idempotence=True, linger_ms=2, request_timeout_ms=60_000, **settings
        )
        await producer.start()
        open_ones = asyncio.Semaphore(500)

        def settled(place):
            def settle(future):
                open_ones.release()
                if future.exception() is not None:
                    self.failures.append(future.exception())
                else:
                    self.acknowledged[place] = (future.result().partition, future.result().offset)

            return settle

        while not self.stopping.is_set():
            await open_ones.acquire()
            key, value = self.next()
            future = await producer.send(self.topic, value, key)
            future.add_done_callback(settled((key, value)))
        await producer.stop()


class KcatLoad(Load):
    """kcat reports only at its end that everything was acknowledged. So another client reads where the records are."""

    def send_all(self):
        options = ["-X", "enable.idempotence=true", "-X", "linger.ms=2", "-X", "delivery.timeout.ms=60000"]
        # librdkafka connects again only to brokers that it needs. So after a quick rolling restart, all its connections
        # may be closed for a moment. It recovers from that by itself, but kcat exits then, unless it has -E.
        command = ["kcat", "-E", "-P", "-b", self.bootstrap, "-t", self.topic, "-K", ":", *options]
        reader = confluent_kafka.Consumer(
            {"bootstrap.servers": self.bootstrap, "group.id": "unused", "enable.auto.commit": False}
        )
        reader.assign([confluent_kafka.TopicPartition(self.topic, it, 0) for it in range(6)])

        def read():
            for it in reader.consume(500, timeout=0.02):
                # Errors about a missing broker are reported here, and librdkafka recovers by itself.
                if it.error() is None:
                    self.acknowledged[it.key(), it.value()] = (it.partition(), it.offset())

        with subprocess.Popen(command, stdin=subprocess.PIPE) as kcat:
            while not self.stopping.is_set():
                while self.waiting() < 500:
                    # kcat reads a kilobyte at a time, so more than that must be waiting.
                    key, value = self.next()
                    kcat.stdin.write(b"%s:%s\n" % (key, value))
                kcat.stdin.flush()
                read()
            kcat.stdin.close()
            while kcat.poll() is None or (kcat.returncode == 0 and self.waiting()):
                read()
        reader.close()
        if kcat.returncode != 0:
            self.failures.append(f"kcat: exit code {kcat.returncode}")


LOADS = {"confluent-kafka": ConfluentLoad, "kafka-python": KafkaPythonLoad, "aiokafka": AioKafkaLoad, "kcat": KcatLoad}


def check_log(client, load):
    """Checks that no acknowledged record is missing or duplicated, and that the records of each key are in order.

    Returns the records.
    """
    ends = {it: client.ends(load.topic, it)[1] for it in range(6)}
    got = client.consume(load.topic, {it: 0 for it, end in ends.items() if end}, sum(ends.values()))
    assert len(got) == load.sent, "each record once"
    stored = {(it.key, it.value): (it.partition, it.offset) for it in got}
    assert stored.keys() == load.acknowledged.keys(), sorted(stored.keys() ^ load.acknowledged.keys())[:10]
    last_reported = dict(sorted(place for place in load.acknowledged.values() if place[1] is not None))
    for record, (partition, offset) in stored.items():
        # librdkafka sends batch 2 to a new leader while the old one still has batch 1. If batch 1 is replicated but
        # gets NOT_LEADER_OR_FOLLOWER, the success of batch 2 acknowledges it, without an offset
        # (rd_kafka_dr_implicit_ack).
        reported = load.acknowledged[record]
        is_implicit = (
            isinstance(load, ConfluentLoad) and reported == (partition, None) and offset < last_reported[partition]
        )
        assert is_implicit or reported == (partition, offset), (
            f"{record} is at {partition, offset}, and was acknowledged at {reported}"
        )
    by_key = {}
    for it in sorted(got, key=lambda it: it.offset):
        by_key.setdefault(it.key, []).append(int(it.value))
    for key, values in by_key.items():
        assert values == list(range(len(values))), f"key {key} is out of order"
    return got


class Reader(threading.Thread):
    """Reads all partitions of a topic with librdkafka, and checks that no offset is left out or comes twice."""

    def __init__(self, bootstrap, topic, brokers_stop=False, settings=None):
        """Every error is a failure, except for those about a missing broker if `brokers_stop`."""
        super().__init__(daemon=True)
        self.brokers_stop = brokers_stop
        self.state = None
        statistics = {"statistics.interval.ms": 1000, "stats_cb": lambda text: self.note_state(json.loads(text), topic)}
        # A silent reset to the end of the log would look like a stall.
        strict = {"enable.auto.commit": False, "auto.offset.reset": "error"}
        self.consumer = confluent_kafka.Consumer(
            {"bootstrap.servers": bootstrap, "group.id": "unused", **strict, **statistics, **(settings or {})}
        )
        self.consumer.assign([confluent_kafka.TopicPartition(topic, it, 0) for it in range(6)])
        self.seen, self.offsets, self.stopping = 0, {}, threading.Event()
        self.failures = []

    def note_state(self, statistics, topic):
        """Keeps librdkafka's view of the brokers and partitions, which a stall reports."""
        fields = ("leader", "broker", "leader_epoch", "fetch_state", "next_offset", "hi_offset")
        partitions = statistics["topics"].get(topic, {}).get("partitions", {})
        self.state = {name: broker["state"] for name, broker in statistics["brokers"].items()}
        self.state |= {
            number: {field: partition.get(field) for field in fields} for number, partition in partitions.items()
        }

    def run(self):
        while not self.stopping.is_set():
            for it in self.consumer.consume(500, timeout=0.2):
                if it.error() is not None:
                    # Errors about a missing broker are reported here, and librdkafka recovers by itself.
                    recovers = (
                        it.error().retriable() or it.error().code() == confluent_kafka.KafkaError._ALL_BROKERS_DOWN
                    )
                    if not (self.brokers_stop and recovers):
                        self.failures.append(it.error())
                    continue
                if it.offset() != self.offsets.get(it.partition(), -1) + 1:
                    self.failures.append((it.partition(), it.offset(), self.offsets.get(it.partition())))
                self.offsets[it.partition()] = it.offset()
                self.seen += 1
        self.consumer.close()

    def end(self, count):
        try:
            until(f"{count} records read", lambda: self.seen >= count or self.failures)
        except AssertionError as error:
            raise AssertionError(
                f"{error}; read {self.seen}, up to {self.offsets}; running: {self.is_alive()}; {self.state}"
            ) from None
        finally:
            self.stopping.set()
        self.join(30)
        assert not self.failures, self.failures[:5]
        assert self.seen == count


def all_in_sync(cluster, topic):
    return all(len(it["isr"]) == 3 for it in cluster.describe(topic)["partitions"])


class Transactions(threading.Thread):
    """A transactional producer.

    Each transaction writes one number to each partition, and every third one is aborted.
    """

    def __init__(self, bootstrap, topic, name):
        super().__init__(daemon=True)
        self.bootstrap, self.topic, self.transactional_id = bootstrap, topic, name
        self.stopping = threading.Event()
        self.committed, self.aborted, self.failure = [], [], None

    def run(self):
        try:
            self.write_all()
        except Exception as failure:
            self.failure = failure

    def until_committed(self, more):
        count = len(self.committed) + more

        def check():
            assert self.failure is None, (type(self).__name__, self.failure)
            return len(self.committed) >= count

        until(f"{more} more transactions of {type(self).__name__}", check, 60)

    def end(self):
        self.stopping.set()
        self.join(90)
        assert not self.is_alive(), "the producer did not end"
        assert self.failure is None, self.failure

    def check_log(self):
        """Checks that readers see all committed numbers once and in order, and no aborted ones.

        No transaction may still be open.
        """
        assert self.aborted
        assert all_committed(self.bootstrap, self.topic) == dict.fromkeys(range(6), self.committed)


class ConfluentTransactionLoad(Transactions):
    def write_all(self):
        config = {"bootstrap.servers": self.bootstrap, "transactional.id": self.transactional_id, "linger.ms": 1}
        producer = confluent_kafka.Producer({**config, "transaction.timeout.ms": 60_000})
        self.settle(producer.init_transactions)
        number = 0
        while not self.stopping.is_set():
            self.write(producer, number)
            number += 1

    def write(self, producer, number):
        producer.begin_transaction()
        try:
            for partition in range(6):
                producer.produce(self.topic, b"%d" % number, partition=partition)
            if number % 3 < 2:
                self.settle(producer.commit_transaction)
                return self.committed.append(number)
        except confluent_kafka.KafkaException as failure:
            if not failure.args[0].txn_requires_abort():
                raise
        self.settle(producer.abort_transaction)
        self.aborted.append(number)

    def settle(self, step):
        """Repeats a step that timed out. librdkafka then continues the same step."""
        while True:
            try:
                return step(10)
            except confluent_kafka.KafkaException as failure:
                if not failure.args[0].retriable():
                    raise


class KafkaPythonTransactionLoad(Transactions):
    def write_all(self):
        producer = kafka.KafkaProducer(
            bootstrap_servers=self.bootstrap.split(","),
            transactional_id=self.transactional_id,
            transaction_timeout_ms=60_000,
            max_block_ms=60_000,
        )
        producer.init_transactions()
        number = 0
        while not self.stopping.is_set():
            producer.begin_transaction()
            try:
                for partition in range(6):
                    producer.send(self.topic, b"%d" % number, partition=partition)
                if number % 3 < 2:
                    producer.commit_transaction()
                    self.committed.append(number)
                else:
                    raise Unwanted
            except (Unwanted, kafka.errors.KafkaError):
                producer.abort_transaction()
                self.aborted.append(number)
            number += 1
        producer.close(timeout=10)


class AioKafkaTransactionLoad(Transactions):
    def write_all(self):
        asyncio.run(self.write_in_loop())

    async def write_in_loop(self):
        producer = aiokafka.AIOKafkaProducer(
            bootstrap_servers=self.bootstrap.split(","),
            transactional_id=self.transactional_id,
            transaction_timeout_ms=60_000,
            request_timeout_ms=60_000,
        )
        await producer.start()
        number = 0
        while not self.stopping.is_set():
            await producer.begin_transaction()
            try:
                for partition in range(6):
                    await producer.send(self.topic, b"%d" % number, partition=partition)
                if number % 3 < 2:
                    await producer.commit_transaction()
                    self.committed.append(number)
                else:
                    raise Unwanted
            except (Unwanted, aiokafka.errors.KafkaError):
                await producer.abort_transaction()
                self.aborted.append(number)
            number += 1
        await producer.stop()


class Unwanted(Exception):
    """A transaction that its producer aborts by itself."""


class KcatTransactionLoad(Transactions):
    """Each transaction is one run of kcat. It commits at the end of its input, and aborts when it is terminated."""

    def write_all(self):
        command = [
            "kcat",
            "-P",
            "-b",
            self.bootstrap,
            "-t",
            self.topic,
            "-X",
            f"transactional.id={self.transactional_id}",
        ]
        # How long kcat tries to begin and to end a transaction.
        command += ["-X", "transaction.timeout.ms=60000", "-m", "60"]
        self.doubtful, number = set(), 0
        while not self.stopping.is_set():
            with subprocess.Popen(command, stdin=subprocess.PIPE, stderr=subprocess.PIPE) as kcat:
                kcat.stdin.write(b"%d\n" % number * SPREAD)
                if number % 3 < 2:
                    kcat.communicate()
                    # If kcat failed, the outcome is unknown. The next run has the same transactional id, which ends
                    # the transaction.
                    (self.committed.append if kcat.returncode == 0 else self.doubtful.add)(number)
                else:
                    kcat.stdin.flush()
                    kcat.terminate()
                    kcat.communicate()
                    self.aborted.append(number)
            number += 1

    def check_log(self):
        assert self.aborted
        found = collections.Counter()
        for values in all_committed(self.bootstrap, self.topic).values():
            assert values == sorted(values)
            found.update(values)
        assert all(count == SPREAD for count in found.values()), found
        assert set(self.committed) <= set(found) <= set(self.committed) | self.doubtful


# The number of records in a transaction of kcat, which spreads them over the partitions.
SPREAD = 30
TRANSACTION_LOADS = {
    "confluent-kafka": ConfluentTransactionLoad,
    "kafka-python": KafkaPythonTransactionLoad,
    "aiokafka": AioKafkaTransactionLoad,
    "kcat": KcatTransactionLoad,
}


def all_committed(bootstrap, topic):
    """The values that readers of committed records see up to the end, by partition."""
    consumer = confluent_kafka.Consumer(
        {
            "bootstrap.servers": bootstrap,
            "group.id": "unused",
            "enable.auto.commit": False,
            "enable.partition.eof": True,
        }
    )
    consumer.assign([confluent_kafka.TopicPartition(topic, it, 0) for it in range(6)])
    values, at_end = {it: [] for it in range(6)}, set()
    while len(at_end) < 6:
        for it in consumer.consume(1000, timeout=1):
            if it.error() is None:
                values[it.partition()].append(int(it.value()))
            else:
                assert it.error().code() == confluent_kafka.KafkaError._PARTITION_EOF, it.error()
                at_end.add(it.partition())
    consumer.close()
    return values
