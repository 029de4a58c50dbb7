"""gRPC clients as workers of queues. grpc_client.py runs these checks."""

import queue
import time

import grpc

from calls import STREAM_S, Member, fails_with, retry
from cluster import SOON_S
from generated import common_pb2, queue_pb2, queue_pb2_grpc, records_pb2

LOCK_S = 3


class Worker:
    """A stream of Work."""

    def __init__(self, stub, credit, group_id="workers", topic="jobs"):
        self.requests = queue.Queue()
        self.deliveries, self.results = [], []
        self.ask(join=records_pb2.WorkJoin(group_id=group_id, topics=[topic], credit=credit))
        self.call = stub.Work(iter(self.requests.get, None), timeout=STREAM_S)

    def ask(self, **request):
        self.requests.put(records_pb2.WorkRequest(**request))

    def take(self, items):
        """Reads responses until `items`, which are the deliveries or the results, have one."""
        while not items:
            response = next(self.call)
            self.deliveries.extend(response.deliveries)
            self.results.extend(response.results)
        return items.pop(0)

    def expect(self, value, count):
        delivery = self.take(self.deliveries)
        assert (delivery.record.value, delivery.delivery_count) == (value, count), delivery
        return delivery

    def acknowledge(self, delivery, decision, **delay):
        decision = records_pb2.WorkDecision.Value(f"WORK_DECISION_{decision}")
        self.ask(
            acknowledge=records_pb2.WorkAcknowledge(delivery_ids=[delivery.delivery_id], decision=decision, **delay)
        )
        result = self.take(self.results)
        assert (result.delivery_id, result.decision) == (delivery.delivery_id, decision), result
        return result

    def decide(self, delivery, decision, **delay):
        result = self.acknowledge(delivery, decision, **delay)
        assert not result.HasField("error"), result

    def leave(self):
        self.ask(leave=records_pb2.WorkLeave())
        list(self.call)


def create_queue(client, name, values, partitions=1, ordering="none", lock_ms=3_600_000, configs=()):
    """Creates a topic with these values, and a queue of the same name. By default, no lock expires during a test."""
    configs = {"share.redelivery.backoff.ms": "0"} | dict(configs)
    configs |= {
        "share.ordering": ordering,
        "share.record.lock.duration.ms": str(lock_ms),
        "share.delivery.count.limit": "1000",
    }
    request = queue_pb2.AlterGroupConfigsRequest(group_id=name, set=configs)
    retry(lambda: queue_pb2_grpc.QueuesStub(client.channel).AlterGroupConfigs(request, timeout=SOON_S))
    # Metadata is applied in order, so a broker that knows the topic also knows the configs.
    client.create_topic(name, partitions)
    client.Publish(
        records_pb2.PublishRequest(topic=name, records=[{"key": value, "value": value} for value in values]),
        timeout=SOON_S,
    )


def join_queue(client, name, credit=1):
    return Worker(client, credit, group_id=name, topic=name)


def check_work(channel, stubs):
    configs = {
        "share.ordering": "key",
        "share.auto.offset.reset": "earliest",
        "share.record.lock.duration.ms": str(LOCK_S * 1000),
    }
    request = queue_pb2.AlterGroupConfigsRequest(group_id="workers", set=configs)
    queue_pb2_grpc.QueuesStub(channel).AlterGroupConfigs(request, timeout=20)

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


def check_unordered_queue_releases_the_records_of_a_lost_worker(client):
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


def check_records_of_a_leaving_worker_lose_no_delivery(client):
    create_queue(client, "refunded", [b"%d" % number for number in range(8)])
    for number in range(8):
        worker = join_queue(client, "refunded", credit=10)
        worker.decide(worker.expect(b"%d" % number, 1), "ACCEPT")
        worker.leave()


def check_lock_expires_without_a_renewal(client):
    create_queue(client, "expiring", [b"one"], lock_ms=1000)
    slow = join_queue(client, "expiring")
    expired = slow.take(slow.deliveries)
    assert expired.lock_remaining_ms <= expired.lock_duration_ms == 1000, expired
    other = join_queue(client, "expiring")
    assert other.take(other.deliveries).record == expired.record
    assert slow.acknowledge(expired, "ACCEPT").error.code == common_pb2.ERROR_CODE_INVALID_RECORD_STATE
    slow.leave()
    other.leave()


def check_hanging_worker_without_credit_gets_no_further_record(client):
    create_queue(client, "hung", [b"one"], lock_ms=1000)
    hanging = join_queue(client, "hung", credit=None)
    hanging.expect(b"one", 1)
    # After two heartbeats, the lock has expired, and the broker has forgotten the delivery.
    assert not any(next(hanging.call).deliveries for _ in range(2))
    other = join_queue(client, "hung")
    other.expect(b"one", 2)
    hanging.leave()
    other.leave()


def check_rejected_record_becomes_a_dead_letter(client):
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


def check_worker_of_a_consumer_group_is_rejected(client):
    client.create_topic("consumed")
    member = Member(client, 1, "consumed", ["consumed"])
    member.next_of("change")
    fails_with(
        lambda: list(join_queue(client, "consumed").call), grpc.StatusCode.NOT_FOUND, "ERROR_CODE_GROUP_ID_NOT_FOUND"
    )
    member.leave()


CHECKS = (
    check_unordered_queue_releases_the_records_of_a_lost_worker,
    check_records_of_a_leaving_worker_lose_no_delivery,
    check_lock_expires_without_a_renewal,
    check_hanging_worker_without_credit_gets_no_further_record,
    check_rejected_record_becomes_a_dead_letter,
    check_worker_of_a_consumer_group_is_rejected,
)
