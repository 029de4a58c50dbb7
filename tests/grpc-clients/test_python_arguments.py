"""What the Python client does without a cluster."""

import concurrent.futures
import copy
import datetime
import itertools
import pickle

import grpc
import pytest

from generated import highwater_client, records_pb2

Client, Record, arguments = highwater_client.Client, highwater_client.Record, highwater_client.arguments


async def async_handler(job):
    pass


@pytest.fixture
def old_broker():
    """A server that knows no call. Yields its address, and the metadata of the calls that it has got."""
    calls = []

    class Recorder(grpc.GenericRpcHandler):
        def service(self, call):
            calls.append(dict(call.invocation_metadata))

    with concurrent.futures.ThreadPoolExecutor(1) as threads:
        server = grpc.server(threads, [Recorder()])
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        yield f"127.0.0.1:{port}", calls
        server.stop(None).wait()


def test_wrong_arguments_are_named_before_anything_is_sent(old_broker):
    address, calls = old_broker
    client = Client(address)
    for call, kind, message in [
        (lambda: Client("localhost"), ValueError, "HOST:PORT, got 'localhost'"),
        (lambda: Client(9092), TypeError, "brokers must be a str"),
        (lambda: Client(address, timeout="soon"), ValueError, "timeout must be seconds"),
        (lambda: Client(address, timeout=-1), ValueError, "timeout must be 0 or more"),
        (lambda: Client(address, buffer_bytes="1MB"), ValueError, "buffer_bytes must be bytes"),
        (lambda: Client(address, tls=True), TypeError, "tls must be the result of"),
        (lambda: Client(address, token="a.b.c"), TypeError, "token must be a function, not str$"),
        (lambda: Client(address, client_id="ü"), ValueError, "client_id must consist of"),
        (lambda: client.publish("t", {"a": 1}), TypeError, "value must be bytes, a str or None, not dict"),
        (lambda: client.send("t", "", key=7), TypeError, "key must be bytes"),
        (lambda: client.send(["t"], ""), TypeError, "topic must be a str"),
        (lambda: client.send("t", "", headers={"a": 1}), TypeError, "the value of the header 'a'"),
        (lambda: client.send("t", "", partition=-1), ValueError, "partition must be from 0"),
        (lambda: client.publish_batch("t", ["a"]), TypeError, "as Message"),
        (lambda: client.read("t", start="beginning"), ValueError, 'start must be "earliest"'),
        (lambda: client.read("t", end=5, follow=True), ValueError, "`end` or `follow`"),
        (lambda: client.subscribe("g"), TypeError, "at least one topic"),
        (lambda: client.subscribe("g", ["t"]), TypeError, "unpack a list"),
        (lambda: client.subscribe("g", "t", start=5), ValueError, "reset_offsets"),
        (lambda: client.subscribe("g", "t", on_lost=[]), TypeError, "on_lost must be a function"),
        (lambda: client.subscribe("g", "t").batches(0), ValueError, "max_records must be from 1"),
        (lambda: client.work("q", "t").run(async_handler), TypeError, "needs AsyncClient"),
        (lambda: client.work("q", "t").run(print, concurrency=0), ValueError, "concurrency must be from 1"),
        (lambda: client.create_topic("t", "6"), TypeError, "partitions must be an int"),
        (lambda: client.create_queue("q", "t", lock_duration="2h"), ValueError, "must be from 1s to 1h"),
    ]:
        with pytest.raises(kind, match=message):
            call()
    client.close()
    assert calls == []


def test_addresses_and_durations_are_spelled_as_on_the_command_line():
    assert arguments.addresses(["a:1, b:2,", "http://[::1]:3/"]) == ["a:1", "b:2", "[::1]:3"]
    for invalid in "localhost", ":9092", "host:port", "host:0", "https://host:1", "a b:1", "u@host:1", "[::1:1", " , ":
        with pytest.raises(ValueError, match="HOST:PORT"):
            arguments.addresses(invalid)
    durations = [2, "0.5", "500ms", "2 m", "1w", datetime.timedelta(hours=1)]
    assert [arguments.seconds("timeout", value) for value in durations] == [2, 0.5, 0.5, 120, 604_800, 3600]


def test_older_broker_is_named_as_the_cause_and_sees_who_calls(old_broker):
    address, calls = old_broker
    with pytest.raises(highwater_client.HighwaterError, match="^UNIMPLEMENTED: .* upgrade the cluster"):
        Client(address, client_id="shop").publish("t", "")
    [metadata] = calls
    assert metadata["highwater-client-id"] == "shop" and metadata["user-agent"].startswith("highwater-python/")


def test_exception_of_the_token_function_reaches_the_application(old_broker):
    client = Client(old_broker[0], token=lambda: 1 / 0)
    for call in lambda: client.send("t", "").result(), lambda: list(client.read("t")):
        with pytest.raises(highwater_client.HighwaterError, match="^CLIENT_FAILURE") as failure:
            call()
        assert isinstance(failure.value.__cause__, ZeroDivisionError)


def test_record_is_a_value():
    record = Record("t", 1, 2, 3, None, b"", [("a", None)])
    assert record == pickle.loads(pickle.dumps(record)) == copy.copy(record) == eval(repr(record))
    assert record != Record("t", 1, 2, 3, b"", b"", [("a", None)])
    with pytest.raises(AttributeError):
        record.value = b"other"


def test_encoded_records_are_what_protobuf_would_encode():
    data = [None, b"", *(bytes(length) for length in (1, 125, 126, 127, 128, 16_383, 16_384, 1 << 21))]
    request, topic_records = records_pb2.PublishRequest(), records_pb2.TopicRecords()
    for key, value, number in itertools.product(data[:-1], data, [None, 0]):
        headers = [] if number is None else [("a", None)]
        encoded = highwater_client.records.encode_record(value, key, headers, number, number)
        expected = records_pb2.PublishRecord(
            key=key, value=value, headers=[{"name": "a"}] * len(headers), partition=number, timestamp_ms=number
        )
        for message in request, topic_records:
            message.ParseFromString(encoded)
            assert list(message.records) == [expected]
