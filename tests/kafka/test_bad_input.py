"""Clients that send invalid data. They must not affect a producer that writes all the time, nor take much memory."""

import contextlib
import gzip
import os
import random
import socket
import struct

import cramjam
import lz4.frame
import pytest
import zstandard

import wire
from clients import CODEC_NUMBERS, Confluent, Record
from cluster import SOON_S
from loads import LOADS, check_log
from wire import batch_around, frame, record

MORE_BYTES_MAX = 96 << 20
PRODUCE, FETCH, METADATA, API_VERSIONS = 0, 1, 3, 18


def metadata(*topics):
    return wire.request("Metadata", 1, {"Topics": [{"Name": topic} for topic in topics]})


def fetch(topic, wait_ms, bytes_max=1 << 20):
    topics = [{"Topic": topic, "Partitions": [{"PartitionMaxBytes": bytes_max}]}]
    return wire.request("Fetch", 4, {"MaxWaitMs": wait_ms, "MinBytes": 1, "MaxBytes": bytes_max, "Topics": topics})


def produce(topic, partition, records):
    topics = [{"Name": topic, "PartitionData": [{"Index": partition, "Records": records}]}]
    return wire.request("Produce", 3, {"Acks": -1, "TimeoutMs": SOON_S * 1000, "TopicData": topics})


def produced(response):
    """Returns the result of the only partition in a response to `produce`."""
    return wire.response("Produce", 3, response)["Responses"][0]["PartitionResponses"][0]


class RawConnection:
    def __init__(self, address):
        host, port = address.split(":")
        self.io = socket.create_connection((host, int(port)), timeout=SOON_S)

    def send(self, data):
        """Returns whether the data could be sent."""
        try:
            self.io.sendall(data)
            return True
        except (BrokenPipeError, ConnectionResetError):
            return False

    def end_sending(self):
        """Half-closes the connection, unless the broker has reset it: it does so as soon as the bytes can't be a
        request.
        """
        with contextlib.suppress(OSError):
            self.io.shutdown(socket.SHUT_WR)

    def next_response(self):
        """The body of the next response, or None if the broker has closed the connection."""
        head = self.read(4)
        return head and self.read(struct.unpack(">i", head)[0])

    def read(self, count):
        data = b""
        while len(data) < count:
            try:
                more = self.io.recv(count - len(data))
            except ConnectionResetError:
                more = b""
            if not more:
                return None
            data += more
        return data

    def close(self):
        self.io.close()


@pytest.fixture
def leader(cluster, new_topic):
    """A broker with a topic that it leads, a producer that writes to the topic, and the memory that the broker has."""
    topic = new_topic(6)
    load = LOADS["confluent-kafka"](cluster.kafka, topic)
    load.start()
    load.until_acknowledged(500)
    broker = cluster.brokers[cluster.leader(topic)]
    before = broker.forget_peak()
    try:
        yield broker, topic, load, before
    finally:
        load.stopping.set()
    load.end()
    check_log(Confluent(cluster.kafka), load)
    assert broker.process.poll() is None


def check_memory(broker, before):
    grown = broker.resident_bytes(most=True) - before
    assert grown < MORE_BYTES_MAX, f"the broker had grown by {grown >> 20} MiB at some moment"


def test_lengths_that_are_wrong_close_the_connection(leader):
    broker, _, load, before = leader
    for head in [-1, -(2**31), 0, 1, 7, 2**31 - 1, 1 << 30]:
        connection = RawConnection(broker.kafka)
        connection.send(struct.pack(">i", head) + b"\0" * 8)
        assert connection.next_response() is None, f"length {head}"
    load.until_acknowledged(200)
    check_memory(broker, before)


def test_incomplete_and_invalid_requests_close_the_connection(leader):
    broker, topic, load, before = leader
    whole = metadata(topic)
    connection = RawConnection(broker.kafka)
    assert connection.send(whole) and connection.next_response()
    for body in [
        b"",
        # Arrays that claim 2^31 - 1, -1000 and a million topics.
        struct.pack(">i", 2**31 - 1),
        struct.pack(">i", -1000),
        struct.pack(">ih", 1_000_000, 1) + b"t",
        # Names that are longer than the request, and of a negative length.
        struct.pack(">ih", 1, 32_000) + b"t",
        struct.pack(">ih", 1, -7),
        b"\x7f" * 100,
    ]:
        connection = RawConnection(broker.kafka)
        connection.send(frame(METADATA, 1, body))
        assert connection.next_response() is None, body
    # A request that ends in the middle.
    connection = RawConnection(broker.kafka)
    connection.send(whole[:-3])
    connection.end_sending()
    assert connection.next_response() is None
    # The first bytes of other protocols.
    for words in [
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc",
    ]:
        connection = RawConnection(broker.kafka)
        connection.send(words)
        # Some of these bytes look like a length that is never reached, so the connection has to end.
        connection.end_sending()
        assert connection.next_response() is None, words
    load.until_acknowledged(200)
    check_memory(broker, before)


def test_unknown_apis_and_versions_close_the_connection(leader):
    broker, _, load, _ = leader
    for key, version in [(999, 0), (-1, 0), (METADATA, 99), (METADATA, -1), (PRODUCE, 2), (FETCH, 3), (32_767, 32_767)]:
        connection = RawConnection(broker.kafka)
        connection.send(frame(key, version, b"\0" * 16))
        assert connection.next_response() is None, (key, version)
    # A newer version of ApiVersions gets a response, so that the client can try an older one: UNSUPPORTED_VERSION, and
    # the supported versions.
    connection = RawConnection(broker.kafka)
    connection.send(frame(API_VERSIONS, 99, b"\0" * 16, 7))
    correlation_id, error, count = struct.unpack_from(">ihi", connection.next_response())
    assert (correlation_id, error) == (7, 35) and count >= 9
    connection.send(frame(API_VERSIONS, 0, b"", 8))
    correlation_id, error, _ = struct.unpack_from(">ihi", connection.next_response())
    assert (correlation_id, error) == (8, 0), "on the same connection"
    load.until_acknowledged(200)


def test_random_bytes_and_broken_requests(leader):
    broker, topic, load, before = leader
    rng = random.Random(20_260_728)
    sound = [
        metadata(topic),
        fetch(topic, wait_ms=10),
        produce(topic, 0, batch_around(b"\0" * 10)),
        frame(API_VERSIONS, 0, b""),
    ]
    for n in range(300):
        data = bytearray(rng.choice(sound) if n % 3 else rng.randbytes(rng.randrange(200)))
        if n % 3:
            for _ in range(rng.randrange(1, 8)):
                # The length and the API stay as they are. Otherwise the result could be a valid produce request with
                # other records.
                at = rng.randrange(6, len(data))
                data[at] = rng.randrange(256)
        connection = RawConnection(broker.kafka)
        connection.send(bytes(data))
        connection.end_sending()
        while connection.next_response() is not None:
            pass
    load.until_acknowledged(200)
    check_memory(broker, before)


def test_invalid_batches_are_rejected(cluster, leader, new_topic):
    broker, _, load, before = leader
    topic = new_topic()
    at = cluster.brokers[cluster.leader(topic)]
    one = record(b"sound")
    corrupt, invalid_request, unsupported_codec, invalid = 2, 42, 76, 87
    rejected = {
        "a wrong checksum": (batch_around(one, bad_crc=True), {corrupt}),
        "more records than are there": (batch_around(one, count=1000), {invalid, corrupt}),
        "fewer records than are there": (batch_around(one + one, count=1), {invalid, corrupt}),
        "no records": (batch_around(b"", count=0), {invalid, corrupt}),
        "a negative count": (batch_around(one, count=-1), {invalid, corrupt}),
        "a count of 2^31 - 1": (batch_around(one, count=2**31 - 1), {invalid, corrupt}),
        "offsets that do not fit the count": (batch_around(one, last_delta=5), {invalid, corrupt}),
        "a length beyond its bytes": (batch_around(one, length=10_000), {invalid, corrupt}),
        "a negative length": (batch_around(one, length=-1), {invalid, corrupt}),
        "a length of less than a header": (batch_around(one, length=10), {invalid, corrupt}),
        "no codec of this number": (batch_around(one, attributes=6), {invalid, corrupt, unsupported_codec}),
        "a control batch of a client's": (batch_around(one, attributes=0x20), {invalid}),
        "records that are no records": (batch_around(b"\xff" * 50), {invalid, corrupt}),
        "an older format": (batch_around(one, magic=1), {invalid, corrupt, 43}),
        "a newer format": (batch_around(one, magic=3), {invalid, corrupt, 43}),
        "half a header": (batch_around(one)[:30], {invalid, corrupt}),
        "gzip that is none": (batch_around(b"\xff" * 50, attributes=1), {invalid, corrupt}),
        "no bytes": (b"", {invalid, corrupt, invalid_request}),
    }
    connection = RawConnection(at.kafka)
    for what, (records, errors) in rejected.items():
        assert connection.send(produce(topic, 0, records)), what
        response = connection.next_response()
        assert response is not None, f"{what}: the connection was closed"
        error = produced(response)["ErrorCode"]
        assert error in errors, f"{what}: error {error}"
    # The same connection still accepts a valid batch.
    assert connection.send(produce(topic, 0, batch_around(one)))
    result = produced(connection.next_response())
    assert (result["ErrorCode"], result["BaseOffset"]) == (0, 0)
    [got] = Confluent(cluster.kafka).consume(topic, {0: 0}, 1)
    assert got.value == b"sound"
    load.until_acknowledged(200)
    check_memory(broker, before)


def large_window(data):
    """Compresses with a window that covers all of the data. The highest levels of zstd do the same, but are slow."""
    parameters = zstandard.ZstdCompressionParameters.from_level(3, window_log=27)
    packer = zstandard.ZstdCompressor(compression_params=parameters).compressobj()
    return packer.compress(data) + packer.flush()


PACKED_BY = {
    "gzip": lambda data: gzip.compress(data, 9),
    "snappy": lambda data: bytes(cramjam.snappy.compress_raw(data)),
    "lz4": lz4.frame.compress,
    "zstd": lambda data: zstandard.ZstdCompressor().compress(data),
    "zstd with a large window": large_window,
}
# The most that a broker decompresses of one batch by default (limits.decompressed_bytes_max), in MiB.
UNPACKED_MAX_MIB = 64
# With snappy, as much as fits into a batch. With the other codecs, more than the broker decompresses, or almost as
# much.
BOMBS = [
    ("gzip", 400),
    ("gzip", 60),
    ("snappy", 16),
    ("lz4", 128),
    ("zstd", 400),
    ("zstd", 60),
    ("zstd with a large window", 60),
]


@pytest.mark.parametrize("of_one_record", [True, False], ids=["one record", "many records"])
@pytest.mark.parametrize(("codec", "mebibytes"), BOMBS)
def test_a_batch_that_decompresses_to_a_large_size_takes_little_memory(
    cluster, leader, new_topic, codec, mebibytes, of_one_record
):
    _, _, load, _ = leader
    topic = new_topic()
    broker = cluster.brokers[cluster.leader(topic)]
    # This waits until the broker knows that it leads the partition.
    Confluent(cluster.kafka).produce(topic, [Record(b"sound", partition=0)])
    if of_one_record:
        count, records = 1, record(bytes(mebibytes << 20))
    else:
        count, records = mebibytes, b"".join(record(bytes((1 << 20) - 100), offset_delta=it) for it in range(mebibytes))
    packed = PACKED_BY[codec](records)
    request = produce(topic, 0, batch_around(packed, count=count, attributes=CODEC_NUMBERS[codec.split()[0]]))
    # The request itself is small enough, so it is not rejected for its own size.
    assert len(request) < 1 << 20, f"{len(request)} bytes"
    too_large = 10 if mebibytes > UNPACKED_MAX_MIB else 0
    before = broker.forget_peak()
    # Several clients at the same time.
    connections = [RawConnection(broker.kafka) for _ in range(8)]
    for it in connections:
        assert it.send(request)
    for it in connections:
        response = it.next_response()
        assert response is not None, "the connection was closed"
        error = produced(response)["ErrorCode"]
        assert error == too_large, f"error {error}"
        it.close()
    check_memory(broker, before)
    load.until_acknowledged(200)


def test_slow_writers_and_silent_connections_take_little_memory(leader):
    broker, topic, load, before = leader
    # Each connection announces 64 MiB. Two of them send a byte now and then, and the others nothing.
    connections = [RawConnection(broker.kafka) for _ in range(200)]
    for it in connections:
        it.send(struct.pack(">i", 64 << 20) + b"\0\0\0\x03")
    load.until_acknowledged(200)
    for it in connections[:2] * 10:
        it.send(b"\0")
        load.until_acknowledged(20)
    # Connections that never send anything.
    silent = [RawConnection(broker.kafka) for _ in range(200)]
    load.until_acknowledged(200)
    check_memory(broker, before)
    for it in connections + silent:
        it.close()


def test_a_client_that_does_not_read_its_responses_takes_little_memory(cluster, leader, new_topic):
    _, _, load, _ = leader
    topic = new_topic()
    broker = cluster.brokers[cluster.leader(topic)]
    before = broker.forget_peak()
    Confluent(broker.kafka).produce(topic, [Record(os.urandom(500_000), partition=0) for _ in range(20)])
    ask = fetch(topic, wait_ms=100, bytes_max=50 << 20)
    connections = [RawConnection(broker.kafka) for _ in range(10)]
    for it in connections:
        # Sends as many requests as the connection accepts without waiting.
        it.io.setblocking(False)
        try:
            for _ in range(1000):
                it.io.send(ask)
        except BlockingIOError:
            pass
    load.until_acknowledged(500)
    check_memory(broker, before)
    for it in connections:
        it.close()
