"""gRPC clients as workers of queues."""

import time

import grpc

from calls import Member, fails_with
from generated import common_pb2, queue_pb2, queue_pb2_grpc, records_pb2
from workers import Worker, create_queue, join_queue

LOCK_S = 3


def test_ordered_queue(client, stubs):
    configs = {
        "share.ordering": "key",
        "share.auto.offset.reset": "earliest",
        "share.record.lock.duration.ms": str(LOCK_S * 1000),
    }
    request = queue_pb2.AlterGroupConfigsRequest(group_id="workers", set=configs)
    queue_pb2_grpc.QueuesStub(client.channel).AlterGroupConfigs(request, timeout=20)

    def publish(value, headers=()):
        record = records_pb2.PublishRecord(key=b"k", value=value, headers=headers)
        stubs[0].Publish(records_pb2.PublishRequest(topic="jobs", records=[record]), timeout=20)

    publish(b"first")
    publish(b"second")
    one = Worker(stubs[1], credit=10)
    one.decide(one.expect(b"first", 1), "RELEASE", delay_ms=10)
    one.decide(one.expect(b"first", 2), "ACCEPT")
    second = one.expect(b"second", 1)
    renewed_at = time.monotonic()
    one.decide(second, "RENEW")

    # The client of a broken stream may still work, so the next worker has to wait for the lock.
    one.call.cancel()
    two = Worker(stubs[2], credit=10)
    second = two.expect(b"second", 2)
    assert time.monotonic() - renewed_at >= LOCK_S
    two.decide(second, "REJECT")

    due_ms = int(time.time() * 1000) + 300
    publish(b"later", [records_pb2.RecordHeader(name="highwater-deliver-at", value=str(due_ms).encode())])
    two.expect(b"later", 1)
    assert time.time() * 1000 >= due_ms
    two.ask(leave=records_pb2.WorkLeave())
    assert not any(response.ListFields() for response in two.call)


def test_unordered_queue_releases_the_records_of_a_lost_worker(client):
    create_queue(client, "unordered", [b"one", b"two"])
    cancelled = join_queue(client, "unordered")
    cancelled.expect(b"one", 1)
    half_closed = join_queue(client, "unordered", credit=2)
    half_closed.decide(half_closed.expect(b"two", 1), "ACCEPT")
    cancelled.call.cancel()
    half_closed.expect(b"one", 2)
    half_closed.requests.put(None)
    last = join_queue(client, "unordered")
    last.expect(b"one", 3)
    last.leave()


def test_records_of_a_leaving_worker_lose_no_delivery(client):
    create_queue(client, "refunded", [b"%d" % number for number in range(8)])
    for number in range(8):
        worker = join_queue(client, "refunded", credit=10)
        worker.decide(worker.expect(b"%d" % number, 1), "ACCEPT")
        worker.leave()


def test_lock_expires_without_a_renewal(client):
    create_queue(client, "expiring", [b"one"], lock_ms=1000)
    slow = join_queue(client, "expiring")
    expired = slow.take(slow.deliveries)
    assert expired.lock_remaining_ms <= expired.lock_duration_ms == 1000, expired
    other = join_queue(client, "expiring")
    assert other.take(other.deliveries).record == expired.record
    assert slow.acknowledge(expired, "ACCEPT").error.code == common_pb2.ERROR_CODE_INVALID_RECORD_STATE
    slow.leave()
    other.leave()


def test_hanging_worker_without_credit_gets_no_further_record(client):
    create_queue(client, "hung", [b"one"], lock_ms=1000)
    hanging = join_queue(client, "hung", credit=None)
    hanging.expect(b"one", 1)
    # After two heartbeats, the lock has expired, and the broker has forgotten the delivery.
    assert not any(next(hanging.call).deliveries for _ in range(2))
    other = join_queue(client, "hung")
    other.expect(b"one", 2)
    hanging.leave()
    other.leave()


def test_rejected_record_becomes_a_dead_letter(client):
    client.create_topic("dlq.rejecting", errors_deadletterqueue_group_enable="true")
    configs = {
        "errors.deadletterqueue.topic.name": "dlq.rejecting",
        "errors.deadletterqueue.copy.record.enable": "true",
    }
    create_queue(client, "rejecting", [b"poison"], configs=configs)
    worker = join_queue(client, "rejecting")
    worker.decide(worker.expect(b"poison", 1), "REJECT")
    assert client.first_values("dlq.rejecting", 1) == [b"poison"]
    worker.leave()


def test_worker_of_a_consumer_group_is_rejected(client):
    client.create_topic("consumed")
    member = Member(client, 1, "consumed", ["consumed"])
    member.next_of("change")
    fails_with(
        lambda: list(join_queue(client, "consumed").call), grpc.StatusCode.NOT_FOUND, "ERROR_CODE_GROUP_ID_NOT_FOUND"
    )
    member.leave()
