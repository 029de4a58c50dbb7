"""A gRPC client in another language, which has only the .proto files, against a real cluster.

These tests check what docs/guides/grpc-clients.md promises.
"""

import grpc
from google.protobuf import descriptor_pool, message_factory
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase

from calls import (
    Client,
    Member,
    connect,
    fails_with,
    failure_of,
    next_records,
    publish_request,
    retry,
    values_of,
)
from cluster import SOON_S
from generated import admin_pb2, admin_pb2_grpc, common_pb2, data_pb2, records_pb2

STREAMS_PER_CONNECTION = 256
# Keys with their murmur2 hashes, from Kafka's own UtilsTest.
KNOWN_HASHES = {
    b"21": -973932308,
    b"foobar": -790332482,
    b"a-little-bit-long-string": -985981536,
    b"a-little-bit-longer-string": -1486304829,
    b"abc": 479470107,
}


def test_publish_by_reflection(address):
    """Publishes without generated code and .proto files, with server reflection only."""
    channel = grpc.insecure_channel(address)
    database = ProtoReflectionDescriptorDatabase(channel)
    assert "highwater.v1.Records" in database.get_services(), database.get_services()
    pool = descriptor_pool.DescriptorPool(database)
    methods = pool.FindServiceByName("highwater.v1.Records").methods_by_name
    assert {"Publish", "PublishStream", "Read"} <= set(methods), list(methods)

    def message(name):
        return message_factory.GetMessageClass(pool.FindMessageTypeByName(f"highwater.v1.{name}"))

    request = message("PublishRequest")(topic="plain")
    request.records.add(value=b"by reflection")
    call = channel.unary_unary(
        "/highwater.v1.Records/Publish",
        request_serializer=lambda it: it.SerializeToString(),
        response_deserializer=message("PublishResponse").FromString,
    )
    response = call(request, timeout=20)
    assert response.results[0].HasField("offset"), response
    health = health_pb2_grpc.HealthStub(channel).Check(
        health_pb2.HealthCheckRequest(service="highwater.v1.Records"), timeout=20
    )
    assert health.status == health_pb2.HealthCheckResponse.SERVING, health


def test_publish(stubs):
    keys = [*KNOWN_HASHES, None]
    records = [records_pb2.PublishRecord(key=key, value=b"v") for key in keys]
    # A key must go to the same partition through every broker, whichever leads.
    for stub in stubs:
        for acks in (data_pb2.ACKS_UNSPECIFIED, data_pb2.ACKS_ALL, data_pb2.ACKS_LEADER):
            response = stub.Publish(records_pb2.PublishRequest(topic="keyed", records=records, acks=acks), timeout=20)
            assert len(response.results) == len(records)
            for key, result in zip(keys, response.results, strict=True):
                assert not result.HasField("error") and result.HasField("offset"), result
                if key is not None:
                    assert result.partition == (KNOWN_HASHES[key] & 0x7FFFFFFF) % 6, (key, result)
    unacknowledged = stubs[0].Publish(
        records_pb2.PublishRequest(topic="keyed", records=records[:1], acks=data_pb2.ACKS_NONE), timeout=20
    )
    assert not unacknowledged.results[0].HasField("offset"), unacknowledged

    def publish(**of):
        return lambda: stubs[0].Publish(records_pb2.PublishRequest(**of), timeout=20)

    error = fails_with(publish(topic="absent", records=records), grpc.StatusCode.NOT_FOUND, "ERROR_CODE_UNKNOWN_TOPIC")
    assert not error.retriable and not error.outcome_unknown, error
    fails_with(publish(topic="keyed"), grpc.StatusCode.INVALID_ARGUMENT, "ERROR_CODE_INVALID_REQUEST")
    bad = [records_pb2.PublishRecord(value=b"v", partition=6)]
    error = fails_with(publish(topic="keyed", records=bad), grpc.StatusCode.NOT_FOUND, "ERROR_CODE_UNKNOWN_PARTITION")
    assert not error.retriable, error
    # These records are small in the request, but take much memory.
    many = [records_pb2.PublishRecord()] * 200_000
    fails_with(publish(topic="keyed", records=many), grpc.StatusCode.INVALID_ARGUMENT, "ERROR_CODE_INVALID_REQUEST")
    full = publish(topic="keyed", records=[records_pb2.PublishRecord(partition=5)] * 100_000)()
    assert len(full.results) == 100_000 and all(result.HasField("offset") for result in full.results)


def test_rejected_records(client):
    """An invalid record fails alone. Other records of the same request are stored."""

    def requests():
        for number in range(100):
            key = None if number % 10 == 3 else b"key"
            records = [
                records_pb2.PublishRecord(key=b"key", value=b"v"),
                records_pb2.PublishRecord(key=key, value=b"v"),
            ]
            yield records_pb2.PublishRequest(topic="compacted", records=records, correlation_id=number)

    for response in client.PublishStream(requests(), timeout=30):
        sound, other = response.results
        assert sound.HasField("offset"), response
        assert other.HasField("error") == (response.correlation_id % 10 == 3), response
        if other.HasField("error"):
            assert other.error.code == common_pb2.ERROR_CODE_INVALID_RECORD and not other.error.retriable, response


def test_timestamp_out_of_range_fails_alone(client):
    client.create_topic("timely", message_timestamp_before_max_ms=3_600_000)
    request = publish_request("timely", b"before", b"ancient", b"after")
    request.records[1].timestamp_ms = 1
    [response] = client.PublishStream(iter([request]), timeout=SOON_S)
    assert [result.HasField("error") for result in response.results] == [False, True, False], response
    assert values_of(client.read("timely")) == [b"before", b"after"]


def test_gzip_is_accepted_and_counts_after_decompression(address):
    client = Client(grpc.insecure_channel(address, compression=grpc.Compression.Gzip))
    client.create_topic("zipped")
    client.publish("zipped", bytes(10_000))
    assert values_of(client.read("zipped")) == [bytes(10_000)]
    failure = failure_of(lambda: client.publish("zipped", *[bytes(1_000_000)] * 17))
    assert failure.code() == grpc.StatusCode.RESOURCE_EXHAUSTED, failure


def test_publish_stream(stubs):
    stub = stubs[1]

    def requests():
        for number in range(200):
            topic = "absent" if number == 100 else "streamed"
            record = records_pb2.PublishRecord(key=b"one", value=str(number).encode())
            yield records_pb2.PublishRequest(topic=topic, records=[record], correlation_id=1000 + number)

    responses = list(stub.PublishStream(requests(), timeout=30))
    assert [response.correlation_id for response in responses] == list(range(1000, 1200))
    failed = [response for response in responses if response.HasField("error")]
    assert [response.correlation_id for response in failed] == [1100], failed
    assert failed[0].error.code == common_pb2.ERROR_CODE_UNKNOWN_TOPIC, failed
    offsets = [response.results[0].offset for response in responses if not response.HasField("error")]
    # All records go to one partition, in the order in which they were sent.
    assert offsets == sorted(set(offsets)), offsets
    read = [
        record
        for response in stub.Read(records_pb2.ReadRequest(topic="streamed"), timeout=20)
        for record in response.records
    ]
    assert [int(record.value) for record in read] == [number for number in range(200) if number != 100]


def test_publisher(stubs):
    def request(sequence, **of):
        record = records_pb2.PublishRecord(key=b"one", value=str(sequence).encode())
        return records_pb2.PublishRequest(
            topic="numbered", records=[record] * 3, publisher_id="checkout-7", sequence=sequence, **of
        )

    # Each request is repeated through every broker. It is stored once, and each response is the same.
    for sequence in range(1, 6):
        first, *again = [stub.Publish(request(sequence), timeout=30).results for stub in stubs]
        assert all(result.HasField("offset") for result in first), first
        assert all(results == first for results in again), (first, again)
    old = stubs[0].Publish(request(2), timeout=30)
    assert old.is_duplicate, old
    old = old.results
    assert not any(result.HasField("offset") or result.HasField("error") for result in old), old
    gap = fails_with(
        lambda: stubs[1].Publish(request(9), timeout=30),
        grpc.StatusCode.FAILED_PRECONDITION,
        "ERROR_CODE_OUT_OF_ORDER_SEQUENCE",
    )
    assert "the next one is 6" in gap.message and not gap.retriable and not gap.outcome_unknown, gap
    fails_with(
        lambda: stubs[1].Publish(request(6, acks=data_pb2.ACKS_LEADER), timeout=30),
        grpc.StatusCode.INVALID_ARGUMENT,
        "ERROR_CODE_INVALID_REQUEST",
    )
    other = records_pb2.PublishRequest(topic="numbered", records=[{}], publisher_id="checkout-7", sequence=4)
    fails_with(
        lambda: stubs[0].Publish(other, timeout=30),
        grpc.StatusCode.FAILED_PRECONDITION,
        "ERROR_CODE_OUT_OF_ORDER_SEQUENCE",
    )
    asked = records_pb2.GetPublisherRequest(topic="numbered", publisher_id="checkout-7")
    assert stubs[1].GetPublisher(asked, timeout=30).last_sequence == 5
    responses = list(stubs[2].PublishStream((request(sequence) for sequence in (5, 6, 7)), timeout=30))
    assert not any(response.HasField("error") for response in responses), responses
    assert [response.is_duplicate for response in responses] == [True, False, False], responses
    read = stubs[0].read("numbered")
    assert [int(record.value) for record in read] == [sequence for sequence in range(1, 8) for _ in range(3)], read


def test_read(stubs):
    stub = stubs[0]

    def read(through=stub, **of):
        responses = through.Read(records_pb2.ReadRequest(topic="read", **of), timeout=20)
        return [record for response in responses for record in response.records]

    header = records_pb2.RecordHeader
    sent = [
        records_pb2.PublishRecord(partition=0, key=b"", value=b"", timestamp_ms=1_000),
        records_pb2.PublishRecord(partition=0, timestamp_ms=2_000),
        records_pb2.PublishRecord(
            partition=0, value=b"x", timestamp_ms=3_000, headers=[header(name="a", value=b"1"), header(name="a")]
        ),
    ]
    first = stub.Publish(records_pb2.PublishRequest(topic="read", records=sent), timeout=20).results[0].offset
    start = records_pb2.ReadStart
    partition = records_pb2.PartitionStart
    for through in stubs:
        found = read(through, partitions=[partition(partition=0, start=start(offset=first))])
        assert [record.timestamp_ms for record in found] == [1_000, 2_000, 3_000], found
        empty, null, headed = found
        assert empty.HasField("key") and empty.key == b"" and empty.HasField("value") and empty.value == b""
        assert not null.HasField("key") and not null.HasField("value")
        assert [(it.name, it.HasField("value")) for it in headed.headers] == [("a", True), ("a", False)]
    assert len(read(records_max=2)) == 2
    assert read(start=start(latest=True)) == []
    late = read(partitions=[partition(partition=0)], start=start(timestamp_ms=2_500))
    assert late and late[0].offset >= first, late

    def after(record, **wrong):
        checks = {"topic_id": record.topic_id, "leader_epoch": record.leader_epoch} | wrong
        return [partition(partition=0, start=start(offset=record.offset + 1), **checks)]

    assert read(partitions=after(null)) == [headed] and read(partitions=after(headed)) == []
    other_topic = after(null, topic_id=b"0123456789abcdef")
    fails_with(lambda: read(partitions=other_topic), grpc.StatusCode.NOT_FOUND, "ERROR_CODE_UNKNOWN_TOPIC_ID")
    lost = after(records_pb2.ReadRecord(offset=99, topic_id=null.topic_id, leader_epoch=null.leader_epoch))
    fails_with(lambda: read(partitions=lost), grpc.StatusCode.OUT_OF_RANGE, "ERROR_CODE_LOG_TRUNCATED")

    beyond = partition(partition=0, start=start(offset=1_000_000))
    error = fails_with(
        lambda: read(partitions=[beyond]), grpc.StatusCode.OUT_OF_RANGE, "ERROR_CODE_OFFSET_OUT_OF_RANGE"
    )
    assert error.valid_offsets.end == first + 3, error
    fails_with(
        lambda: list(stub.Read(records_pb2.ReadRequest(topic="absent"), timeout=20)),
        grpc.StatusCode.NOT_FOUND,
        "ERROR_CODE_UNKNOWN_TOPIC",
    )

    # With `follow`, records that are published after the call arrive too.
    request = records_pb2.ReadRequest(topic="read", start=start(latest=True), follow=True)
    following = stub.Read(request, timeout=20)
    following.initial_metadata()
    stubs[1].Publish(
        records_pb2.PublishRequest(topic="read", records=[records_pb2.PublishRecord(value=b"new")]), timeout=20
    )
    assert next_records(following)[0].value == b"new"
    following.cancel()


def test_slow_read_ends_where_the_log_ended_at_its_start(client, address):
    client.create_topic("backlog")
    values = [bytes([number]) * 200_000 for number in range(40)]
    client.publish("backlog", *values)
    # Without probes, the flow control window stays much smaller than the backlog.
    slow = Client(grpc.insecure_channel(address, options=[("grpc.http2.bdp_probe", 0)]))
    call = slow.Read(records_pb2.ReadRequest(topic="backlog"), timeout=SOON_S)
    first = next(call)
    client.publish("backlog", b"too late")
    assert [record.value for response in (first, *call) for record in response.records] == values


def test_added_partition_is_read_unless_partitions_are_named(client):
    client.create_topic("growing")
    whole, named = client.follow("growing"), client.follow("growing", partitions=[{"partition": 0}])
    admin_pb2_grpc.AdminStub(client.channel).AlterTopic(
        admin_pb2.AlterTopicRequest(name="growing", partitions=2), timeout=SOON_S
    )
    retry(lambda: client.publish("growing", b"added", partition=1), common_pb2.ERROR_CODE_UNKNOWN_PARTITION)
    assert next_records(whole)[0].value == b"added"
    client.publish("growing", b"named")
    assert values_of(next_records(named)) == [b"named"]
    whole.cancel()
    named.cancel()


def test_subscribe(stubs):
    """Two streams share a group. One is cancelled, and the other continues from the committed offsets."""
    records = [
        records_pb2.PublishRecord(partition=partition, value=f"{partition}-{number}".encode())
        for partition in range(4)
        for number in range(10)
    ]
    stubs[0].Publish(records_pb2.PublishRequest(topic="grouped", records=records), timeout=20)
    one = Member(stubs[0], credit=15)
    found, last = one.records(lambda found: len(found) == 15)
    one.commit(last)
    two = Member(stubs[1], credit=1000)
    while len(two.owned) < 2:
        two.next()
    while len(one.owned) > 2:
        one.next()
    assert not one.owned & two.owned and len(one.owned | two.owned) == 4, (one.owned, two.owned)

    one.ask(credit=records_pb2.SubscribeCredit(records=5))
    uncommitted, _ = one.records(lambda found: len(found) >= 1)
    one.call.cancel()
    # The second member is given everything that the first one did not commit, and nothing that it did.
    done = {record.value for record in found}
    rest = {record.value for record in records} - done
    taken_over, last = two.records(lambda found: rest <= {record.value for record in found})
    values = [record.value for record in taken_over]
    assert set(values) == rest and len(values) == len(rest), values
    assert {record.value for record in uncommitted} <= rest
    two.commit(last)
    two.leave()
    # Everything is committed, so the next member is given only new records.
    three = Member(stubs[2], credit=1000)
    while len(three.owned) < 4:
        three.next()
    stubs[0].Publish(
        records_pb2.PublishRequest(topic="grouped", records=[records_pb2.PublishRecord(value=b"last")]), timeout=20
    )
    assert [record.value for record in three.records(lambda found: found)[0]] == [b"last"]
    three.call.cancel()


def test_static_member(stubs):
    """A stream waits while another one has its instance id, and then takes over from the committed start."""
    static = {"credit": 10, "group_id": "static", "instance_id": "a", "offset_reset": records_pb2.OFFSET_RESET_LATEST}
    one = Member(stubs[0], **static)
    while len(one.owned) < 4:
        one.next()
    two = Member(stubs[1], **static)
    stubs[0].Publish(records_pb2.PublishRequest(topic="grouped", records=[records_pb2.PublishRecord()]), timeout=20)
    uncommitted, _ = one.records(lambda found: found)
    assert two.responses.empty()
    one.call.cancel()
    assert two.records(lambda found: found)[0] == uncommitted
    two.call.cancel()


def test_call_waits_on_a_full_connection(client, address):
    """Needs a broker with the default limits."""
    client.create_topic("silent")
    client.create_topic("waiting")
    full = connect(address)
    streams = [full.follow("silent") for _ in range(STREAMS_PER_CONNECTION)]
    call = full.Publish.future(publish_request("waiting", b"delayed"), timeout=SOON_S)
    for _ in range(3):
        client.publish("waiting", b"overtakes")
    streams[0].cancel()
    assert call.result().results[0].offset == 3
    full.channel.close()
