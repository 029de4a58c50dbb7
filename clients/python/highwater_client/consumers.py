"""Members of consumer groups, and workers of queues."""

import collections
import contextlib
import time
from collections.abc import Callable, Generator, Iterator
from typing import Any, Generic, TypeVar

import grpc
from highwater.v1 import records_pb2 as pb

from .connection import Brokers, HighwaterError, Stream, log
from .records import Record

T = TypeVar("T")

# A member asks for so many records, or for as many as fit into so many bytes at the size of the last ones.
PREFETCH_RECORDS, PREFETCH_BYTES, FIRST_PREFETCH = 500, 32 << 20, 16
# It commits after this time, after half of its records, and whenever it has no more.
COMMIT_INTERVAL_S = 1.0


def log_stalls(response: Any) -> None:
    if response.stalls.HasField("error"):
        log.warning("no partitions can be assigned: %s", response.stalls.error.message)
    for stall in response.stalls.partitions:
        log.warning("%s-%d can't be read: %s", stall.topic, stall.partition, stall.error.message)


class _Consumer(Generic[T]):
    """Each loop over this object joins the group, and leaves it when it ends.

    An item is done once the loop asks for the next one. After `break` or an exception, the last item comes again.
    """

    def __init__(self, brokers: Brokers, start: Callable[[grpc.Channel], Stream], join: Any):
        self._brokers, self._start, self._join = brokers, start, join
        self._is_stopped = False

    def __iter__(self) -> Generator[T, None, None]:
        join = type(self._join)()
        join.CopyFrom(self._join)
        return self._brokers.stream(self._start, lambda stream: self._consume(stream, join))

    def stop(self) -> None:
        """Ends the loop after its current item, or within seconds. Other threads and signal handlers may call this."""
        self._is_stopped = True

    def _consume(self, stream: Stream, join: Any) -> Iterator[T]:
        raise NotImplementedError


class Subscription(_Consumer[Record]):
    """A member of a consumer group: see `Client.subscribe`."""

    def _consume(self, stream: Stream, join: pb.SubscribeJoin) -> Iterator[Record]:
        join.credit = FIRST_PREFETCH
        stream.send(pb.SubscribeRequest(join=join))
        member = _Member(stream)
        with contextlib.suppress(GeneratorExit):
            while not self._is_stopped:
                # Responses come first: they may take a partition away, or say that the stream has failed.
                if member.waiting and not stream.has_news():
                    record = member.waiting.popleft()
                    yield Record._from_wire(record)
                    member.mark_processed(record)
                    continue
                if not member.waiting:
                    member.commit()
                response = stream.receive()
                join.resume_token = response.resume_token
                member.handle(response)
        member.commit()
        with _leaving():
            for response in stream.finish():
                member.handle(response)


class _Member:
    """The state of one Subscribe stream."""

    def __init__(self, stream: Stream):
        self.stream = stream
        self.waiting: collections.deque[pb.ReadRecord] = collections.deque()
        self.processed: dict[tuple[str, int], pb.ReadRecord] = {}
        # `held` counts the waiting records, and the credit that the broker has not used.
        self.prefetch = self.held = FIRST_PREFETCH
        self.committed_at = time.monotonic()

    def handle(self, response: pb.SubscribeResponse) -> None:
        if records := response.delivery.records:
            self.waiting.extend(records)
            self.prefetch = min(PREFETCH_RECORDS, 1 + PREFETCH_BYTES * len(records) // response.ByteSize())
        log_stalls(response)
        if response.commit.HasField("error"):
            log.warning("a commit has failed, so records may be redelivered: %s", response.commit.error.message)
        if response.change.kind == pb.ASSIGNMENT_CHANGE_KIND_REVOKED:
            gone = {(partition.topic, partition.partition) for partition in response.change.partitions}
            kept = [record for record in self.waiting if (record.topic, record.partition) not in gone]
            self.held -= len(self.waiting) - len(kept)
            self.waiting = collections.deque(kept)
            self.commit()
            self.stream.send(pb.SubscribeRequest(release=pb.SubscribeRelease(change_id=response.change.change_id)))

    def mark_processed(self, record: pb.ReadRecord) -> None:
        self.processed[record.topic, record.partition] = record
        self.held -= 1
        if self.held <= self.prefetch // 2 or time.monotonic() - self.committed_at >= COMMIT_INTERVAL_S:
            self.commit()

    def commit(self) -> None:
        offsets = [
            pb.SubscribeOffset(topic=topic, partition=partition, offset=record.offset + 1, topic_id=record.topic_id)
            for (topic, partition), record in self.processed.items()
        ]
        if offsets:
            self.stream.send(pb.SubscribeRequest(commit=pb.SubscribeCommit(offsets=offsets)))
        if self.held < self.prefetch:
            self.stream.send(pb.SubscribeRequest(credit=pb.SubscribeCredit(records=self.prefetch - self.held)))
        self.processed, self.held, self.committed_at = {}, max(self.held, self.prefetch), time.monotonic()


@contextlib.contextmanager
def _leaving() -> Iterator[None]:
    try:
        yield
    except HighwaterError as error:
        log.warning("the stream has failed at its end, so records may be redelivered: %s", error)


class Job:
    """A record of a queue, which is locked for this worker for `lock_duration` seconds."""

    def __init__(self, stream: Stream, delivery: pb.WorkDelivery):
        self.record = Record._from_wire(delivery.record)
        self.delivery_count: int = delivery.delivery_count
        self.lock_duration: float = delivery.lock_duration_ms / 1000
        self._stream, self._id, self._is_decided = stream, delivery.delivery_id, False

    def accept(self) -> None:
        """Finishes the record. The loop does this automatically when it asks for the next job."""
        self._decide(pb.WORK_DECISION_ACCEPT)

    def release(self, delay: float | None = None) -> None:
        """Releases the record for redelivery after the queue's back-off, or after `delay` seconds."""
        self._decide(pb.WORK_DECISION_RELEASE, None if delay is None else round(delay * 1000))

    def reject(self) -> None:
        """Rejects the record. It becomes a dead letter if the queue has a topic for them."""
        self._decide(pb.WORK_DECISION_REJECT)

    def renew(self) -> None:
        """Gives the lock its full duration again. Call this before it expires."""
        self._decide(pb.WORK_DECISION_RENEW)

    def _decide(self, decision: pb.WorkDecision, delay_ms: int | None = None) -> None:
        if not self._is_decided:
            self._is_decided = decision != pb.WORK_DECISION_RENEW
            acknowledge = pb.WorkAcknowledge(delivery_ids=[self._id], decision=decision, delay_ms=delay_ms)
            self._stream.send(pb.WorkRequest(acknowledge=acknowledge))


class Worker(_Consumer[Job]):
    """A worker of a queue: see `Client.work`."""

    def _consume(self, stream: Stream, join: pb.WorkJoin) -> Iterator[Job]:
        stream.send(pb.WorkRequest(join=join))
        with contextlib.suppress(GeneratorExit):
            while not self._is_stopped:
                for delivery in self._deliveries(stream.receive()):
                    if self._is_stopped:
                        break
                    job = Job(stream, delivery)
                    try:
                        yield job
                        job.accept()
                    finally:
                        job.release()
        stream.send(pb.WorkRequest(leave=pb.WorkLeave()))
        with _leaving():
            for response in stream.finish():
                self._deliveries(response)

    @staticmethod
    def _deliveries(response: pb.WorkResponse) -> list[pb.WorkDelivery]:
        log_stalls(response)
        for result in response.results:
            if result.HasField("error"):
                log.warning("an acknowledgement has failed, so its record may be redelivered: %s", result.error.message)
        return list(response.deliveries)
