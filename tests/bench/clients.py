"""librdkafka and a gRPC client behind the same methods, so that both get the same loads."""

import contextlib
import queue
import random
import threading
import time

import grpc
from confluent_kafka import Consumer, Producer, TopicPartition

from clusters import TIMEOUT_S, until
from generated import records_pb2, records_pb2_grpc

RECORD_BYTES = 1024
PADDING = random.Random(0).randbytes(RECORD_BYTES)


def new_producer(config, **more):
    return Producer(config | {"acks": "all", "enable.idempotence": True, "linger.ms": 0} | more)


def flush(producer, errors):
    if producer.flush(TIMEOUT_S) or any(errors):
        raise RuntimeError(f"records were not acknowledged: {set(map(str, errors))}")


def write_to_each(producer, topic, partitions, value=b"x"):
    """Writes one record to each of the partitions, and returns the seconds until all are acknowledged."""
    began, errors = time.monotonic(), []
    for partition in partitions:
        producer.produce(topic, value, partition=partition, on_delivery=lambda error, _: errors.append(error))
    flush(producer, errors)
    return time.monotonic() - began


class Librdkafka:
    """A client of one topic. It connects only in its methods, so that another process can get a copy."""

    def __init__(self, config, topic, partitions):
        self.config, self.topic, self.partitions = config, topic, partitions

    @contextlib.contextmanager
    def sender(self):
        """Writes a first record to each partition. Yields a function that sends a value without waiting."""
        producer = new_producer(self.config)
        write_to_each(producer, self.topic, range(self.partitions))

        def send(value, partition):
            # A record for which the producer has no room is missing at the consumer.
            with contextlib.suppress(BufferError):
                producer.produce(self.topic, value, partition=partition)
            producer.poll(0)

        yield send
        producer.purge()

    def values(self):
        """Yields each value as soon as it arrives, and `None` during a silence."""
        with self.consumer() as consumer:
            while True:
                message = consumer.poll(0.1)
                yield None if message is None or message.error() else message.value()

    def bulk_writer(self):
        """Writes a first record to each partition. Returns a function that writes as fast as possible for some seconds,
        and returns the number of its records once all are acknowledged."""
        errors = []
        reports = {"delivery.report.only.error": True, "on_delivery": lambda error, _: errors.append(error)}
        producer = new_producer(self.config, **{"linger.ms": 5}, **reports)
        write_to_each(producer, self.topic, range(self.partitions))

        def write(seconds):
            sent, end = 0, time.monotonic() + seconds
            while sent % 256 or time.monotonic() < end:
                try:
                    producer.produce(self.topic, PADDING)
                    sent += 1
                except BufferError:
                    producer.poll(0.005)
            flush(producer, errors)
            return sent

        return write

    def read_in_bulk(self, count):
        """Reads so many records, and yields the number of records in each part."""
        with self.consumer() as consumer:
            size = 1
            while count > 0:
                arrived = len(until("more records", lambda: consumer.consume(size, 1)))
                count -= arrived
                size = min(count, 10_000)
                yield arrived

    def consumer(self):
        # With librdkafka's default of 1 s, a consumer whose queue was full sleeps, and a fast broker looks slow.
        consumer = Consumer(
            self.config | {"group.id": self.topic, "enable.auto.commit": False, "fetch.queue.backoff.ms": 10}
        )
        consumer.assign([TopicPartition(self.topic, partition, 0) for partition in range(self.partitions)])
        return contextlib.closing(consumer)


class Grpc:
    """The service Records of the first broker, with Python's gRPC. The methods are those of `Librdkafka`."""

    RECORDS_PER_REQUEST = 256
    REQUESTS_IN_FLIGHT = 64

    def __init__(self, config, topic, partitions):
        self.address, self.topic, self.partitions = config["bootstrap.servers"].split(",")[0], topic, partitions

    @contextlib.contextmanager
    def stub(self):
        with grpc.insecure_channel(self.address) as channel:
            yield records_pb2_grpc.RecordsStub(channel)

    def request(self, value, partitions):
        return records_pb2.PublishRequest(
            topic=self.topic, records=[records_pb2.PublishRecord(value=value, partition=one) for one in partitions]
        )

    @contextlib.contextmanager
    def sender(self):
        requests = queue.SimpleQueue()
        with self.stub() as stub:
            stub.Publish(self.request(b"x", range(self.partitions)), timeout=TIMEOUT_S)
            receiver = threading.Thread(
                target=list, args=[stub.PublishStream(iter(requests.get, None), timeout=TIMEOUT_S)], daemon=True
            )
            receiver.start()
            yield lambda value, partition: requests.put(self.request(value, [partition]))
            requests.put(None)
            receiver.join()

    def values(self):
        with self.stub() as stub:
            for response in stub.Read(records_pb2.ReadRequest(topic=self.topic, follow=True), timeout=TIMEOUT_S):
                yield from (record.value for record in response.records)

    def bulk_writer(self):
        with self.stub() as stub:
            stub.Publish(self.request(b"x", range(self.partitions)), timeout=TIMEOUT_S)
        return self.write_in_bulk

    def write_in_bulk(self, seconds):
        request = self.request(PADDING, [None] * self.RECORDS_PER_REQUEST)
        window = threading.Semaphore(self.REQUESTS_IN_FLIGHT)
        sent, end = 0, time.monotonic() + seconds

        def requests():
            while window.acquire(timeout=TIMEOUT_S) and time.monotonic() < end:
                yield request

        with self.stub() as stub:
            for response in stub.PublishStream(requests(), timeout=TIMEOUT_S):
                if response.HasField("error"):
                    raise RuntimeError(f"records were not acknowledged: {response.error.message}")
                sent += len(response.results)
                window.release()
        return sent

    def read_in_bulk(self, count):
        with self.stub() as stub:
            for response in stub.Read(records_pb2.ReadRequest(topic=self.topic, records_max=count), timeout=TIMEOUT_S):
                yield len(response.records)
