"""Queues and their workers, for the tests."""

import queue

from calls import STREAM_S, retry
from cluster import SOON_S
from generated import queue_pb2, queue_pb2_grpc, records_pb2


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
