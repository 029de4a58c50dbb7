"""The state of one Work stream: the records that are locked for it, their acknowledgements and its credit."""

import collections
import math
import operator
import time
from dataclasses import dataclass

from highwater.v1 import records_pb2 as pb

from .errors import HighwaterError, from_wire, log
from .streams import Cursor, Stream, log_stalls
from .waiting import Monitor

# A worker prefetches so many records until it knows their size.
FIRST_PREFETCH = 16
# The broker keeps 1,024 bytes of a reason.
REASON_CHARACTERS_MAX = 1024

_has_error = operator.methodcaller("HasField", "error")


@dataclass(frozen=True)
class WorkerOptions:
    join: pb.WorkJoin
    prefetch: int
    prefetch_bytes: int
    processing_timeout: float
    idle_timeout: float


class Lease:
    """A delivery, with the state of its lock. Times are those of `time.monotonic`."""

    __slots__ = ("decision", "delivery", "expires_at", "id", "renew_at", "taken_at")

    def __init__(self, delivery: pb.WorkDelivery, now: float):
        self.delivery, self.id = delivery, delivery.delivery_id
        self.renew_at = now + delivery.lock_remaining_ms / 2000
        # The lock has certainly expired by then.
        self.expires_at = now + delivery.lock_duration_ms / 1000
        # When the application has got the record.
        self.taken_at: float | None = None
        self.decision: pb.WorkDecision | None = None


@dataclass
class Confirmation:
    """The result of a decision for which the application waits."""

    is_done: bool = False
    error: HighwaterError | None = None


class WorkStream(Stream):
    METHOD = "Work"

    def __init__(self, monitor: Monitor, cursor: Cursor, options: WorkerOptions, concurrency: int):
        super().__init__(monitor, cursor)
        self._options, self._concurrency = options, concurrency
        self._waiting: collections.deque[Lease] = collections.deque()
        # The deliveries without a decision, by id.
        self._held: dict[int, Lease] = {}
        # The accepted deliveries whose acknowledgement is not sent yet.
        self._accepted: list[int] = []
        self._confirmations: dict[tuple[int, int], Confirmation] = {}
        # The number of renewals without a result.
        self._renewals = 0
        self._credit = self._window = concurrency + min(options.prefetch, FIRST_PREFETCH)
        self._taken_at = time.monotonic()
        # Whether the application wants no further records.
        self.is_draining = False
        request = pb.WorkRequest(join=options.join)
        # Without stated credit, a decision also asks for the next record, and the leader stores both in one write.
        self._states_credit = self._window > 1
        if self._states_credit:
            request.join.credit = self._credit
        self.send(request)

    def handle(self, data: bytes) -> None:
        response, now = pb.WorkResponse.FromString(data), time.monotonic()
        log_stalls(response.stalls)
        self._handle_results(response, now)
        if response.deliveries and not self.is_leaving:
            if not self._held:
                self._taken_at = now
            leases = [Lease(delivery, now) for delivery in response.deliveries]
            self._waiting += leases
            self._held.update({lease.id: lease for lease in leases})
            self._credit -= len(leases)
            fitting = self._options.prefetch_bytes * len(leases) // len(data)
            self._window = self._concurrency + min(self._options.prefetch, fitting)

    def _handle_results(self, response: pb.WorkResponse, now: float) -> None:
        failures = []
        # Most results are those of acceptances that have succeeded, and that nobody waits for.
        is_awaited = self._confirmations or self._renewals
        for result in response.results if is_awaited else filter(_has_error, response.results):
            error = from_wire(result.error) if result.HasField("error") else None
            if result.decision == pb.WORK_DECISION_RENEW:
                self._handle_renewal(result.delivery_id, error, now)
            if self._confirmations and (asked := self._confirmations.pop((result.delivery_id, result.decision), None)):
                asked.is_done, asked.error = True, error
            elif error and (result.decision != pb.WORK_DECISION_RENEW or result.delivery_id in self._held):
                failures.append(error)
        if failures:
            message = "%d acknowledgements or renewals have failed, so their records may be redelivered: %s"
            log.warning(message, len(failures), failures[0].message)

    def _handle_renewal(self, delivery_id: int, error: HighwaterError | None, now: float) -> None:
        self._renewals -= 1
        if lease := self._held.get(delivery_id):
            duration = lease.delivery.lock_duration_ms / 1000
            if error is None:
                lease.renew_at, lease.expires_at = now + duration / 3, now + duration
            elif error.code == "INVALID_RECORD_STATE":
                lease.expires_at = now
            elif error.retriable:
                lease.renew_at = now + duration / 10

    def take(self) -> Lease | None:
        """Returns the next record whose lock may still be valid."""
        now = time.monotonic()
        while self._waiting and not self.has_ended:
            lease = self._waiting.popleft()
            if now < lease.expires_at:
                lease.taken_at = self._taken_at = now
                return lease
            self.decide(lease, pb.WORK_DECISION_RELEASE, reason="the lock expired while the record was prefetched")
        return None

    def decide(self, lease: Lease, decision: pb.WorkDecision, delay_ms: int | None = None, reason: str = "") -> None:
        """Finishes a delivery. Acceptances are sent in groups, as long as further records wait."""
        lease.decision = decision
        del self._held[lease.id]
        if decision == pb.WORK_DECISION_ACCEPT:
            self._accepted.append(lease.id)
            if self._waiting and len(self._accepted) <= self._window // 4:
                return
        else:
            # An exception's text can have surrogates, which protobuf rejects.
            reason = reason[:REASON_CHARACTERS_MAX].encode(errors="replace").decode()
            self._acknowledge([lease.id], decision, delay_ms, reason)
        self._flush()

    def confirm(self, lease: Lease, decision: pb.WorkDecision, reason: str) -> Confirmation:
        """Sends a decision or a renewal at once, and returns the place of its result."""
        confirmation = self._confirmations.setdefault((lease.id, decision), Confirmation())
        if decision == pb.WORK_DECISION_RENEW:
            self._acknowledge([lease.id], decision)
        else:
            self.decide(lease, decision, reason=reason)
            self._flush()
        return confirmation

    def _acknowledge(
        self, ids: list[int], decision: pb.WorkDecision, delay_ms: int | None = None, reason: str = ""
    ) -> None:
        if not self.has_ended and not self.is_leaving:
            acknowledge = pb.WorkAcknowledge(delivery_ids=ids, decision=decision, delay_ms=delay_ms, reason=reason)
            self.send(pb.WorkRequest(acknowledge=acknowledge))
            self._renewals += len(ids) if decision == pb.WORK_DECISION_RENEW else 0

    def _flush(self) -> None:
        if self._accepted:
            self._acknowledge(self._accepted, pb.WORK_DECISION_ACCEPT)
            self._accepted = []
        missing = self._window - self._credit - len(self._held)
        if missing > 0 and self._states_credit and not self.is_draining and not self.has_ended:
            self._credit += missing
            self.send(pb.WorkRequest(credit=pb.WorkCredit(records=missing)))

    def tick(self, now: float) -> None:
        self._flush()
        # A prefetched record is renewed as long as the application takes records.
        hung_before = now - self._options.processing_timeout
        due = [
            lease
            for lease in self._held.values()
            if lease.renew_at <= now and (lease.taken_at or self._taken_at) > hung_before
        ]
        for lease in due:
            lease.renew_at = math.inf
        if due:
            self._acknowledge([lease.id for lease in due], pb.WORK_DECISION_RENEW)

    def leave(self) -> None:
        """Releases the records in progress. The broker takes back the others, and does not count their delivery."""
        self.is_draining = True
        for lease in [lease for lease in self._held.values() if lease.taken_at is not None]:
            self.decide(lease, pb.WORK_DECISION_RELEASE, reason="the worker left its loop before it finished the job")
        self._flush()
        self.send(pb.WorkRequest(leave=pb.WorkLeave()))
        self.half_close()
