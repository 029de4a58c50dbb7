"""The limits of one broker, most of them with small settings."""

import contextlib

from grpc import StatusCode

from calls import (
    Member,
    connect,
    error_of,
    fails_with,
    failure_of,
    from_other_host,
    publish_request,
    retry,
    suspended,
    values_of,
)
from cluster import SOON_S, until
from generated import records_pb2
from workers import Worker, create_queue, join_queue

# The broker with small limits, and the broker that is suspended to keep requests pending.
LIMITED, SLOW = 3, 2
# The partitions of `blocked_topic`.
FREE, BLOCKED = 0, 1
MIB = 1 << 20
SLOTS, SLOTS_OF_ONE_CLIENT = 8, 6
RECORDS_MAX, STREAM_REQUESTS_MAX, WORK_RECORDS_MAX = 20, 4, 2


def configure(cluster):
    cluster.brokers[LIMITED].configure(
        "gateway",
        calls_max=SLOTS,
        streams_max=SLOTS,
        message_bytes_max=4 * MIB,
        records_max=RECORDS_MAX,
        publish_bytes_max=2 * MIB,
        stream_requests_max=STREAM_REQUESTS_MAX,
        publishers_max=1,
        response_bytes=4096,
        work_records_max=WORK_RECORDS_MAX,
    )


def limited_client(cluster, topic, partitions=((LIMITED,),)):
    client = connect(cluster.brokers[LIMITED].kafka)
    client.create_topic(topic, partitions)
    return client


@contextlib.contextmanager
def blocked_topic(cluster, topic):
    """Yields a client of the limited broker.

    Its records for the partition BLOCKED are pending until the `with` block ends.
    """
    client = limited_client(cluster, topic, [[LIMITED], [SLOW]])
    # The gateway gets its producer id while all brokers still respond.
    client.publish(topic, b"", partition=BLOCKED)
    with suspended(cluster.brokers[SLOW]):
        yield client


def assert_throttled(call):
    error = fails_with(call, StatusCode.RESOURCE_EXHAUSTED, "ERROR_CODE_THROTTLED")
    assert error.retriable and not error.outcome_unknown, error


def assert_too_large(call):
    failure = failure_of(call)
    assert failure.code() == StatusCode.OUT_OF_RANGE and error_of(failure) is None, failure


def test_one_address_gets_three_quarters_of_the_calls(cluster):
    request = publish_request("calls", b"admitted", partition=FREE)
    request.records.add(partition=BLOCKED)
    with blocked_topic(cluster, "calls") as client:
        calls = [client.Publish.future(request, timeout=SOON_S) for _ in range(SLOTS_OF_ONE_CLIENT)]
        client.first_values("calls", len(calls))
        assert_throttled(lambda: client.publish("calls", b"throttled"))
    for call in calls:
        call.result()
    client.publish("calls", b"later")
    assert client.first_values("calls", len(calls) + 1)[-1] == b"later"


def test_request_sizes(cluster):
    client = limited_client(cluster, "sizes")

    def with_headers(count):
        return records_pb2.PublishRequest(topic="sizes", records=[{"headers": [{"name": "h"}] * count}])

    requests, stream = client.publish_stream(with_headers(RECORDS_MAX - 1))
    requests.put(with_headers(RECORDS_MAX))
    fails_with(lambda: next(stream), StatusCode.INVALID_ARGUMENT, "ERROR_CODE_INVALID_REQUEST")

    fitting, too_large = (publish_request("sizes", *[bytes(MIB // 2)] * count) for count in (7, 8))
    assert_too_large(lambda: client.Publish(too_large, timeout=SOON_S))
    requests, stream = client.publish_stream(fitting)
    requests.put(too_large)
    assert_too_large(lambda: next(stream))
    assert len(client.read("sizes")) == 1 + len(fitting.records)

    assert_too_large(lambda: client.read("x" * MIB))
    # A request of Subscribe may be a transaction, whose records have the limit of a publish request.
    assert_too_large(Member(client, 1, "x" * 4 * MIB).next)
    error = error_of(failure_of(Member(client, 1, topics=["x" * 200] * 6000).next))
    assert "bytes besides records" in error.message and not error.retriable, error
    assert_too_large(lambda: next(Worker(client, 1, "x" * MIB).call))


def test_response_sizes(cluster):
    client = limited_client(cluster, "responses")
    sizes = [1000] * 9 + [10_000] + [1000] * 9
    client.publish("responses", *map(bytes, sizes))
    responses = client.Read(records_pb2.ReadRequest(topic="responses"), timeout=SOON_S)
    found = [[len(record.value) for record in response.records] for response in responses]
    assert sum(found, []) == sizes and all(sum(part) <= 4096 or part == [10_000] for part in found), found


def test_stream_with_many_pending_requests_is_not_read(cluster):
    streamed = 5 * STREAM_REQUESTS_MAX
    requests = [publish_request("window", b"", partition=BLOCKED)] + [publish_request("window", b"streamed")] * streamed
    with blocked_topic(cluster, "window") as client:
        stream = client.PublishStream(iter(requests), timeout=SOON_S)
        client.first_values("window", STREAM_REQUESTS_MAX - 1)
        # Besides those in its queue, the broker holds the request that it responds to next, and the last one that it
        # has read.
        assert client.publish("window", b"overtakes").results[0].offset <= STREAM_REQUESTS_MAX + 1
    assert [response.HasField("error") for response in stream] == [False] * len(requests)


def test_full_buffer_delays_only_its_level_of_acks(cluster):
    filling = [{"partition": BLOCKED, "value": bytes(MIB // 2)}] * 6
    records = [{"partition": FREE, "value": b"first"}, *filling]
    with blocked_topic(cluster, "buffer") as client:
        call = client.Publish.future(records_pb2.PublishRequest(topic="buffer", records=records), timeout=SOON_S)
        client.first_values("buffer", 1)
        # The buffer admits a request whole, so it is the next one that waits.
        delayed = client.Publish.future(publish_request("buffer", b"delayed"), timeout=SOON_S)
        client.publish("buffer", b"overtakes", acks="ACKS_LEADER")
        # With ACKS_NONE, the response does not even need the leader.
        client.publish("buffer", b"", partition=BLOCKED, acks="ACKS_NONE")
    call.result()
    delayed.result()
    assert client.first_values("buffer", 3) == [b"first", b"overtakes", b"delayed"]


def test_one_address_gets_three_quarters_of_the_buffer(cluster):
    records = [{"partition": FREE, "value": b"admitted"}, {"partition": BLOCKED, "value": bytes(MIB * 6 // 10)}]
    requests = [records_pb2.PublishRequest(topic="share", records=records)] * 4
    with blocked_topic(cluster, "share") as client:
        stream = client.PublishStream(iter(requests), timeout=SOON_S)
        client.first_values("share", 2)
        with from_other_host(cluster.brokers[LIMITED]) as proxy:
            response = connect(proxy).publish("share", bytes(MIB * 4 // 10), partition=FREE)
            assert response.results[0].offset == 2, response
    assert [response.HasField("error") for response in stream] == [False] * len(requests)


def test_cancelled_calls_keep_their_share_of_the_buffer(cluster):
    records = [{"partition": FREE, "value": b"admitted"}, {"partition": BLOCKED, "value": bytes(MIB * 6 // 10)}]
    request = records_pb2.PublishRequest(topic="cancelled", records=records)
    with blocked_topic(cluster, "cancelled") as client:
        for _ in range(3):
            failure = failure_of(lambda: client.Publish(request, timeout=0.5))
            assert failure.code() in (StatusCode.DEADLINE_EXCEEDED, StatusCode.CANCELLED), failure
        with from_other_host(cluster.brokers[LIMITED]) as proxy:
            response = connect(proxy).publish("cancelled", bytes(MIB * 4 // 10), partition=FREE)
            assert response.results[0].offset <= 2, response


def test_worker_holds_a_limited_number_of_records(cluster):
    client = connect(cluster.brokers[LIMITED].kafka)
    create_queue(client, "greedy", [b"1", b"2", b"3", b"4"])
    greedy = join_queue(client, "greedy", credit=100)
    first, _ = greedy.expect(b"1", 1), greedy.expect(b"2", 1)
    other = join_queue(client, "greedy")
    other.expect(b"3", 1)
    greedy.decide(first, "ACCEPT")
    greedy.expect(b"4", 1)
    greedy.leave()
    other.leave()


def test_abandoned_records_stop_counting_for_a_worker(cluster):
    client = connect(cluster.brokers[LIMITED].kafka)
    create_queue(client, "abandoned", [b"1", b"2"], lock_ms=1000)
    worker = join_queue(client, "abandoned", credit=100)
    deliveries = [worker.take(worker.deliveries) for _ in range(WORK_RECORDS_MAX + 1)]
    assert deliveries[-1].delivery_count > 1, deliveries
    worker.leave()


def test_only_an_idle_publisher_is_evicted(cluster):
    client = limited_client(cluster, "publishers", [[SLOW]])
    requests = [publish_request("publishers", b"", publisher_id=name, sequence=1) for name in ("one", "two")]
    with suspended(cluster.brokers[SLOW]):
        calls = [client.Publish.future(request, timeout=SOON_S) for request in requests]
        assert_throttled(until("a rejection", lambda: [call for call in calls if call.done()])[0].result)
    until("both responses", lambda: all(call.done() for call in calls))
    # The publishers evict each other, and the cluster still knows their numbers.
    responses = [retry(lambda: client.Publish(request, timeout=SOON_S)) for request in requests * 2]
    assert all(response.is_duplicate for response in responses[2:]), responses


# This test is the last one, because the broker frees the slots of its cancelled streams asynchronously.
def test_one_address_gets_three_quarters_of_the_streams(cluster):
    client = limited_client(cluster, "streams")
    streams = [retry(lambda: client.follow("streams")) for _ in range(SLOTS_OF_ONE_CLIENT)]
    same_host = connect(cluster.brokers[LIMITED].kafka)
    assert_throttled(lambda: same_host.follow("streams"))
    assert_throttled(lambda: same_host.publish_stream(publish_request("streams", b"throttled")))
    assert_throttled(Member(same_host, 1, "streams", ["streams"]).next)
    assert_throttled(lambda: next(join_queue(same_host, "streams").call))
    client.publish("streams", b"unary")
    with from_other_host(cluster.brokers[LIMITED]) as proxy:
        assert values_of(connect(proxy).read("streams")) == [b"unary"]
    for stream in streams:
        stream.cancel()
    retry(lambda: client.read("streams"))
