"""A record of a queue, as the application sees it."""

from typing import Any

from highwater.v1 import records_pb2 as pb

from . import arguments
from .arguments import Duration
from .errors import HighwaterError, log, with_outcome
from .locks import Confirmation, Lease, WorkStream
from .loops import Loop
from .records import Record
from .waiting import ASYNCIO, BLOCKING, Style, run


class Reject(Exception):
    """A handler raises this to reject its job. The text becomes the reason in the dead letter."""


class BaseJob:
    """A record of a queue, which is locked for this worker. The client renews the lock while the job runs."""

    __slots__ = ("_confirmation", "_lease", "_loop", "_stream", "record")

    def __init__(self, loop: Loop[Any, WorkStream], stream: WorkStream, lease: Lease):
        self.record = Record.__new__(Record)
        self.record._message = lease.delivery.record
        self._loop, self._stream, self._lease = loop, stream, lease
        self._confirmation: Confirmation | None = None

    @property
    def delivery_count(self) -> int:
        """1 for the first delivery of the record."""
        return self._lease.delivery.delivery_count

    @property
    def lock_duration(self) -> float:
        """The seconds for which a lock lasts without a renewal."""
        return self._lease.delivery.lock_duration_ms / 1000

    def __repr__(self) -> str:
        return f"<job at offset {self.record.offset} of {self.record.topic}-{self.record.partition}>"

    def _decide_by_default(self, decision: pb.WorkDecision, delay_ms: int | None = None, reason: str = "") -> None:
        """Sends a decision unless the job has one, and does not wait for its result."""
        self._loop.check_process()
        with self._stream.monitor.lock:
            if self._lease.decision is None:
                self._stream.decide(self._lease, decision, delay_ms, reason)

    def _release(self, delay: Duration | None, reason: str) -> None:
        delay_ms = None if delay is None else arguments.milliseconds("delay", delay, most="1d")
        # A release that fails has the same effect, so its result does not matter.
        self._decide_by_default(pb.WORK_DECISION_RELEASE, delay_ms, arguments.text("reason", reason))
        has_failed = self._confirmation is not None and self._confirmation.error is not None
        if self._lease.decision != pb.WORK_DECISION_RELEASE and not has_failed:
            raise self._too_late(pb.WORK_DECISION_RELEASE)

    async def _finish(self, style: Style, decision: pb.WorkDecision, reason: str = "") -> None:
        arguments.text("reason", reason)
        self._loop.check_process()
        with self._stream.monitor.lock:
            if self._lease.decision is None:
                self._confirmation = self._stream.confirm(self._lease, decision, reason)
        if self._confirmation is not None:
            await self._wait(style, self._confirmation)
        if self._lease.decision != decision:
            raise self._too_late(decision)

    async def _renew(self, style: Style) -> None:
        self._loop.check_process()
        with self._stream.monitor.lock:
            if self._lease.decision is not None:
                raise self._too_late(pb.WORK_DECISION_RENEW)
            confirmation = self._stream.confirm(self._lease, pb.WORK_DECISION_RENEW, "")
        await self._wait(style, confirmation)

    async def _wait(self, style: Style, confirmation: Confirmation) -> None:
        stream, timeout = self._stream, max(self._loop.brokers.timeout, 1)
        await style.until(stream.monitor, lambda: confirmation.is_done or stream.has_ended, timeout)
        with stream.monitor.lock:
            if not confirmation.is_done:
                why = "the stream to the broker has failed" if stream.has_ended else "the broker has not responded"
                confirmation.is_done, confirmation.error = True, HighwaterError("UNAVAILABLE", why, False, True)
        if confirmation.error:
            raise with_outcome(confirmation.error, confirmation.error.outcome_unknown)

    def _too_late(self, decision: pb.WorkDecision) -> HighwaterError:
        assert self._lease.decision is not None
        asked, found = (
            pb.WorkDecision.Name(it).removeprefix("WORK_DECISION_").lower() for it in (decision, self._lease.decision)
        )
        message = (
            f"can't {asked} the {repr(self).strip('<>')}: it has the decision `{found}` already. A loop accepts its "
            "job when it asks for the next one, so use `run(handler, concurrency=N)` instead of handing jobs to a pool"
        )
        # A thread pool keeps an exception in a future, which the application may never look at.
        log.error("%s", message)
        return HighwaterError("INVALID_RECORD_STATE", message)


class Job(BaseJob):
    """A record of a queue, which is locked for this worker: see `Client.work`.

    `accept`, `reject` and `renew` wait for the broker. They raise `HighwaterError` if the lock was lost or the stream
    has failed, and the record is then delivered again. All methods raise it if the job has another decision already.
    """

    __slots__ = ()

    def accept(self) -> None:
        """Finishes the record. The worker does this without waiting when the loop or the handler is done with it."""
        run(self._finish(BLOCKING, pb.WORK_DECISION_ACCEPT))

    def release(self, delay: Duration | None = None, reason: str = "") -> None:
        """Releases the record for redelivery after the queue's back-off, or after `delay`.

        If this was its last delivery, its dead letter gets `reason`.
        """
        self._release(delay, reason)

    def reject(self, reason: str = "") -> None:
        """Rejects the record. It becomes a dead letter with `reason`, or a dead record, until a redrive."""
        run(self._finish(BLOCKING, pb.WORK_DECISION_REJECT, reason))

    def renew(self) -> None:
        """Gives the lock its full duration again. The client does this by itself, until `processing_timeout`."""
        run(self._renew(BLOCKING))


class AsyncJob(BaseJob):
    """A `Job` of `AsyncClient.work`."""

    __slots__ = ()

    async def accept(self) -> None:
        """See `Job.accept`."""
        await self._finish(ASYNCIO, pb.WORK_DECISION_ACCEPT)

    async def release(self, delay: Duration | None = None, reason: str = "") -> None:
        """See `Job.release`."""
        self._release(delay, reason)

    async def reject(self, reason: str = "") -> None:
        """See `Job.reject`."""
        await self._finish(ASYNCIO, pb.WORK_DECISION_REJECT, reason)

    async def renew(self) -> None:
        """See `Job.renew`."""
        await self._renew(ASYNCIO)
