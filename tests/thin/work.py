"""Thin clients as workers of an ordered queue. thin_client.py runs these checks."""

import queue
import time

LOCK_S = 3


class Worker:
    """A stream of Work. It fails if it lasts for a minute."""

    def __init__(self, stub, credit):
        from highwater.v1 import records_pb2

        self.pb = records_pb2
        self.requests = queue.Queue()
        self.deliveries, self.results = [], []
        self.ask(join=records_pb2.WorkJoin(group_id="workers", topics=["jobs"], credit=credit))
        self.call = stub.Work(iter(self.requests.get, None), timeout=60)

    def ask(self, **request):
        self.requests.put(self.pb.WorkRequest(**request))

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

    def decide(self, delivery, decision, **delay):
        decision = self.pb.WorkDecision.Value(f"WORK_DECISION_{decision}")
        self.ask(acknowledge=self.pb.WorkAcknowledge(delivery_ids=[delivery.delivery_id], decision=decision, **delay))
        result = self.take(self.results)
        assert result == self.pb.WorkResult(delivery_id=delivery.delivery_id, decision=decision), result


def check_work(channel, stubs):
    from highwater.v1 import queue_pb2, queue_pb2_grpc, records_pb2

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
    assert list(two.call) == []
