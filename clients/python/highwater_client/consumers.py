"""Members of consumer groups, and workers of queues."""

import collections
import contextlib
import threading
import time
from collections.abc import Callable, Generator, Iterator
from typing import Any, Generic, TypeVar

import grpc
from highwater.v1 import records_pb2 as pb

from .connection import Brokers, HighwaterError, Stream, from_wire, log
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
                stream.check_process()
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
        if stream.is_inherited():
            return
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
        for gap in response.deleted:
            message = "offsets %d to %d of %s-%d were deleted before they were read"
            log.warning(message, gap.start_offset, gap.end_offset - 1, gap.topic, gap.partition)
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
    """A record of a queue, which is locked for this worker for `lock_duration` seconds.

    `accept`, `reject` and `renew` wait for the broker. They raise `HighwaterError` if the lock was lost or the stream
    has failed, and the record is then delivered again. All methods raise it if the job has another decision already.
    """

    def __init__(self, stream: Stream, delivery: pb.WorkDelivery):
        self.record = Record._from_wire(delivery.record)
        self.delivery_count: int = delivery.delivery_count
        self.lock_duration: float = delivery.lock_duration_ms / 1000
        self._stream, self._id = stream, delivery.delivery_id
        self._decision: pb.WorkDecision | None = None
        self._failure: HighwaterError | None = None
        self._lock = threading.RLock()

    def accept(self) -> None:
        """Finishes the record. The loop does this automatically when it asks for the next job."""
        self._finish(pb.WORK_DECISION_ACCEPT)

    def release(self, delay: float | None = None) -> None:
        """Releases the record for redelivery after the queue's back-off, or after `delay` seconds."""
        # A release that fails has the same effect, so its result does not matter.
        self._decide_by_default(pb.WORK_DECISION_RELEASE, None if delay is None else round(delay * 1000))
        if self._decision != pb.WORK_DECISION_RELEASE and self._failure is None:
            raise self._too_late(pb.WORK_DECISION_RELEASE)

    def reject(self) -> None:
        """Rejects the record. It becomes a dead letter, or stays in the queue as a dead record, until a redrive."""
        self._finish(pb.WORK_DECISION_REJECT)

    def renew(self) -> None:
        """Gives the lock its full duration again. Call this before it expires."""
        self._stream.check_process()
        if self._decision is not None:
            raise self._too_late(pb.WORK_DECISION_RENEW)
        self._confirm(pb.WORK_DECISION_RENEW)

    def _finish(self, decision: pb.WorkDecision) -> None:
        self._stream.check_process()
        # The loop waits for this lock, so that it does not leave the queue before the decision is sent.
        with self._lock:
            if self._decision is None:
                self._decision = decision
                try:
                    self._confirm(decision)
                except HighwaterError as error:
                    self._failure = error
            if self._failure is not None:
                raise self._failure
            if self._decision != decision:
                raise self._too_late(decision)

    def _confirm(self, decision: pb.WorkDecision) -> None:
        """Sends a decision, and waits until it has taken effect."""
        result = self._stream.ask(self._request(decision, None), lambda response: self._find_result(response, decision))
        if result.HasField("error"):
            raise from_wire(result.error)

    def _decide_by_default(self, decision: pb.WorkDecision, delay_ms: int | None = None) -> None:
        """Sends a decision unless the job has one, and does not wait for its result."""
        self._stream.check_process()
        with self._lock:
            if self._decision is None:
                self._stream.send(self._request(decision, delay_ms))
                self._decision = decision

    def _request(self, decision: pb.WorkDecision, delay_ms: int | None) -> pb.WorkRequest:
        acknowledge = pb.WorkAcknowledge(delivery_ids=[self._id], decision=decision, delay_ms=delay_ms)
        return pb.WorkRequest(acknowledge=acknowledge)

    def _find_result(self, response: pb.WorkResponse, decision: pb.WorkDecision) -> pb.WorkResult | None:
        results = (result for result in response.results if result.delivery_id == self._id)
        return next((result for result in results if result.decision == decision), None)

    def _too_late(self, decision: pb.WorkDecision) -> HighwaterError:
        assert self._decision is not None
        asked, found = (
            pb.WorkDecision.Name(it).removeprefix("WORK_DECISION_").lower() for it in (decision, self._decision)
        )
        message = (
            f"can't {asked} the job at offset {self.record.offset} of {self.record.topic}-{self.record.partition}: "
            f"it has the decision `{found}` already. A loop accepts its job when it asks for the next one, so run a "
            "loop in each thread instead of handing jobs to a pool"
        )
        # A thread pool keeps an exception in a future, which the application may never look at.
        log.error("%s", message)
        return HighwaterError("INVALID_RECORD_STATE", message)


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
                        job._decide_by_default(pb.WORK_DECISION_ACCEPT)
                    finally:
                        if not stream.is_inherited():
                            job._decide_by_default(pb.WORK_DECISION_RELEASE)
        if stream.is_inherited():
            return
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
