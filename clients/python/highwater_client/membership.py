"""The state of one Subscribe stream: its prefetched records, its credit and its commits."""

import collections
import operator
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from highwater.v1 import records_pb2 as pb

from . import arguments
from .errors import RECORD_FAILURES, HighwaterError, from_wire, log, with_outcome
from .records import DeletedRange, Partition
from .streams import Cursor, Stream, log_stalls
from .waiting import Monitor, Style

# For each partition: the offset of the next record to read, and the id of the topic.
Offsets = dict[Partition, tuple[int, bytes]]

# A member asks for so many records until it knows their size. It never holds more than the maximum.
FIRST_CREDIT, CREDIT_MAX = 64, 20_000
# Automatic commits pause while so many have no result.
COMMITS_MAX = 16
# Records arrive while the application waits for a commit, and credit can't be taken back. So if records suddenly grow,
# they can exceed `prefetch_bytes`. At this excess, the member drops them and joins again.
EXCESS_BYTES_MAX = 256 << 20
# Only the transaction itself ends a stream with these errors. After any other one, it may still be committed.
TRANSACTION_REJECTIONS = RECORD_FAILURES | {"UNKNOWN_TOPIC", "UNKNOWN_MEMBER_ID"}

_partition_of = operator.attrgetter("partition")
_topic_and_partition_of = operator.attrgetter("topic", "partition")


@dataclass(frozen=True)
class MemberOptions:
    join: pb.SubscribeJoin
    prefetch_bytes: int
    # None: only the application commits.
    commit_interval: float | None
    idle_timeout: float
    on_assigned: Callable[[list[Partition]], object] | None
    on_revoked: Callable[[list[Partition]], object] | None
    on_lost: Callable[[list[Partition]], object] | None
    on_deleted: Callable[[DeletedRange], object] | None

    def __post_init__(self) -> None:
        for name in "on_assigned", "on_revoked", "on_lost", "on_deleted":
            arguments.function(name, getattr(self, name))


@dataclass(frozen=True)
class Change:
    """Partitions that the member gets or loses."""

    partitions: list[Partition]
    is_assignment: bool
    change_id: int


@dataclass
class Commit:
    """A commit that was sent."""

    offsets: Offsets
    is_awaited: bool
    is_transaction: bool
    is_done: bool = False
    error: HighwaterError | None = None


class Member(Stream):
    """Records wait here, are then lent to the application, and are processed once the cursor has passed them.

    **Invariant**: a commit names only processed records. It names their offsets, and never a delivery, because a
    delivery can have records that a revocation has dropped.
    """

    METHOD = "Subscribe"

    def __init__(self, monitor: Monitor, cursor: Cursor, options: MemberOptions, resume_token: bytes):
        super().__init__(monitor, cursor)
        self._options, self.resume_token = options, resume_token
        # The application gets these before any further record.
        self.notices: collections.deque[Change | DeletedRange] = collections.deque()
        # The partitions of which the application was told.
        self.assigned: set[Partition] = set()
        # Lists of records, each with their average size.
        self._waiting: collections.deque[tuple[list[pb.ReadRecord], float]] = collections.deque()
        self._waiting_records, self._waiting_bytes = 0, 0.0
        self._credit = self._window = FIRST_CREDIT
        self._lent: list[pb.ReadRecord] = []
        self._lent_size, self._is_lent_as_batch, self._lent_processed = 0.0, False, 0
        self._revoked_since_lent: set[Partition] = set()
        # The progress that the broker has not confirmed.
        self._uncommitted: Offsets = {}
        self._commits: dict[int, Commit] = {}
        self._last_commit_id, self._is_commit_due = 0, False
        self._committed_at = self._asked_at = time.monotonic()
        self.is_application_waiting = self._has_progressed = False
        request = pb.SubscribeRequest(join=options.join)
        request.join.credit, request.join.resume_token = FIRST_CREDIT, resume_token
        self.send(request)

    def handle(self, data: bytes) -> None:
        response = pb.SubscribeResponse.FromString(data)
        self.resume_token = response.resume_token
        for gap in response.deleted:
            self._notify(DeletedRange(gap.topic, gap.partition, gap.start_offset, gap.end_offset))
        kind = response.WhichOneof("response")
        if kind == "delivery" and not self.is_leaving:
            records = response.delivery.records[:]
            size = len(data) / len(records)
            self._credit -= len(records)
            # The window leaves a margin, so that the stream rarely pauses, and revocations arrive without delay.
            self._window = max(1, min(CREDIT_MAX, int(0.75 * self._options.prefetch_bytes / size)))
            self._add_waiting(records, size)
            self._grant_credit()
        elif kind == "change":
            self._handle_change(response.change)
        elif kind == "commit":
            self._handle_result(response.commit)
        elif kind == "stalls":
            log_stalls(response.stalls)

    def _notify(self, notice: Change | DeletedRange) -> None:
        self.notices.append(notice)
        self.cursor.is_interrupted = True

    def _handle_change(self, change: pb.AssignmentChange) -> None:
        partitions = [Partition(named.topic, named.partition) for named in change.partitions]
        is_assignment = change.kind == pb.ASSIGNMENT_CHANGE_KIND_ASSIGNED
        self._notify(Change(partitions, is_assignment, change.change_id))
        if not is_assignment:
            # The records are dropped now, because those that arrive later belong to a new assignment.
            gone, waiting = set(partitions), self._waiting
            self._revoked_since_lent |= gone
            self._waiting, self._waiting_records, self._waiting_bytes = collections.deque(), 0, 0
            for records, size in waiting:
                self._add_waiting(_without(records, gone), size)

    def _handle_result(self, result: pb.SubscribeCommitResult) -> None:
        commit = self._commits.pop(result.commit_id)
        commit.is_done = True
        if result.HasField("error"):
            commit.error = from_wire(result.error)
            if not commit.is_awaited:
                log.warning("a commit has failed, so records may be redelivered: %s", result.error.message)
            return
        for partition, offset in commit.offsets.items():
            if self._uncommitted.get(partition) == offset:
                del self._uncommitted[partition]

    def _add_waiting(self, records: list[pb.ReadRecord], size: float, is_first: bool = False) -> None:
        if records:
            (self._waiting.appendleft if is_first else self._waiting.append)((records, size))
            self._waiting_records += len(records)
            self._waiting_bytes += size * len(records)

    def is_full(self) -> bool:
        # The result of a commit may come behind further records.
        is_over = self._waiting_bytes >= self._options.prefetch_bytes and bool(self._waiting)
        return is_over and not any(commit.is_awaited for commit in self._commits.values())

    def _grant_credit(self, even_if_little: bool = False) -> None:
        missing = max(self._window - self._credit - self._waiting_records, 0)
        if self._waiting_bytes >= self._options.prefetch_bytes:
            missing = 0
        if even_if_little or missing > self._window // 4:
            self._credit += missing
            self._asked_at, self._has_progressed = time.monotonic(), False
            self.send(pb.SubscribeRequest(credit=pb.SubscribeCredit(records=missing)))

    def lend(self, batch_records: int | None, batch_bytes: float) -> list[pb.ReadRecord] | None:
        """Returns waiting records: as one batch within these limits, or to be processed one by one."""
        if not self._waiting:
            return None
        lent: list[pb.ReadRecord] = []
        limit, total = batch_records or len(self._waiting[0][0]), 0.0
        while self._waiting and len(lent) < limit and total < batch_bytes:
            records, size = self._waiting.popleft()
            if len(records) > (room := limit - len(lent)):
                self._waiting.appendleft((records[room:], size))
                records = records[:room]
            lent += records
            total += size * len(records)
        self._waiting_records -= len(lent)
        self._waiting_bytes -= total
        self._lent, self._lent_size, self._is_lent_as_batch = lent, total / len(lent), batch_records is not None
        self._lent_processed = self.cursor.position = 0
        self._revoked_since_lent.clear()
        self._grant_credit()
        self.resume_if_paused()
        return lent

    def note_processed(self, items: int) -> None:
        """Notes that the first items of the lent ones are processed. A batch is one item."""
        count = len(self._lent) if self._is_lent_as_batch and items > 0 else min(items, len(self._lent))
        if count > self._lent_processed:
            self._uncommitted.update(self.offsets_after(self._lent[self._lent_processed : count]))
            self._lent_processed, self._is_commit_due, self._has_progressed = count, True, True

    def offsets_after(self, records: Sequence[pb.ReadRecord]) -> Offsets:
        key = _partition_of if len(self._options.join.topics) == 1 else _topic_and_partition_of
        last = dict(zip(map(key, records), records, strict=True)).values()
        return {Partition(record.topic, record.partition): (record.offset + 1, record.topic_id) for record in last}

    def take_back(self) -> None:
        """Ends the loan. The records that the application has not got wait again."""
        self.note_processed(self.cursor.position)
        if rest := self._lent[self._lent_processed :]:
            self._add_waiting(_without(rest, self._revoked_since_lent), self._lent_size, is_first=True)
        self._lent, self._lent_processed = [], 0
        self._has_progressed |= bool(self._uncommitted)
        if self._waiting_bytes > self._options.prefetch_bytes + EXCESS_BYTES_MAX:
            self.end(HighwaterError("THROTTLED", "the prefetched records are far above prefetch_bytes", True))

    def release(self, change: Change) -> None:
        """Gives up revoked partitions. The application holds no record."""
        self._commit_if_automatic()
        for partition in change.partitions:
            self._uncommitted.pop(partition, None)
        self.assigned.difference_update(change.partitions)
        self.send(pb.SubscribeRequest(release=pb.SubscribeRelease(change_id=change.change_id)))
        self._grant_credit()

    def tick(self, now: float) -> None:
        self.note_processed(self.cursor.position - 1)
        interval = self._options.commit_interval
        if interval is not None and now - self._committed_at >= interval and len(self._commits) < COMMITS_MAX:
            self._commit_if_automatic()
        # A credit, even of 0, tells the broker that the application does not hang.
        is_alive = self._has_progressed or (self.is_application_waiting and bool(self._uncommitted))
        if is_alive and now - self._asked_at >= min(1, self._options.join.processing_timeout_ms / 4000):
            self._grant_credit(even_if_little=True)

    def leave(self) -> None:
        self.note_processed(self.cursor.position - 1)
        self._commit_if_automatic()
        self.half_close()

    def _commit_if_automatic(self) -> None:
        if self._options.commit_interval is not None and self._is_commit_due and self._uncommitted:
            self._send_commit(dict(self._uncommitted), None, is_awaited=False)
            self._is_commit_due = False

    def begin_commit(self, offsets: Offsets | None, transaction: pb.SubscribeRequest | None = None) -> Commit:
        """Commits these offsets, or all records that the application has got. `transaction` has their output."""
        if self.has_ended or self.is_leaving:
            if self.error:
                raise with_outcome(self.error, False)
            raise HighwaterError("CLOSED", "the member has left its group; commit inside the loop, or in on_revoked")
        if offsets is None:
            self.note_processed(self.cursor.position)
            offsets = dict(self._uncommitted)
        elif lost := sorted(offsets.keys() - self._kept_partitions()):
            message = f"this member does not have {lost[0].topic}-{lost[0].partition}; its owner gets the records again"
            raise HighwaterError("UNKNOWN_MEMBER_ID", message)
        if not offsets:
            return Commit(offsets, is_awaited=True, is_transaction=False, is_done=True)
        commit = self._send_commit(offsets, transaction, is_awaited=True)
        self.resume_if_paused()
        return commit

    def _kept_partitions(self) -> set[Partition]:
        """Returns the assigned partitions, without those that have come back. Another member may have read on there."""
        changes = (notice for notice in self.notices if isinstance(notice, Change) and notice.is_assignment)
        return self.assigned.difference(*(change.partitions for change in changes))

    def _send_commit(self, offsets: Offsets, transaction: pb.SubscribeRequest | None, is_awaited: bool) -> Commit:
        request = pb.SubscribeRequest() if transaction is None else transaction
        message = request.commit if transaction is None else request.transaction.commit
        self._last_commit_id = message.commit_id = self._last_commit_id + 1
        for (topic, partition), (offset, topic_id) in offsets.items():
            message.offsets.add(topic=topic, partition=partition, offset=offset, topic_id=topic_id)
        commit = self._commits[self._last_commit_id] = Commit(offsets, is_awaited, transaction is not None)
        self._committed_at = time.monotonic()
        self.send(request)
        return commit

    async def confirm(self, style: Style, commit: Commit, timeout: float) -> None:
        """Waits until a commit has taken effect. If it raises for a transaction, the stream has ended."""
        await style.until(self.monitor, lambda: commit.is_done or self.has_ended, timeout)
        with self.monitor.lock:
            if commit.is_done and commit.error is None:
                return
            error = commit.error or self.error
            error = error or HighwaterError("REQUEST_TIMED_OUT", "the broker has not confirmed the commit", True)
            if commit.is_transaction:
                self.end(error)
        if commit.is_done:
            # The broker keeps retrying a commit after a retriable error.
            raise with_outcome(error, error.outcome_unknown or error.retriable)
        is_rejected = commit.is_transaction and error.code in TRANSACTION_REJECTIONS
        raise with_outcome(error, error.outcome_unknown or not is_rejected)


def _without(records: list[pb.ReadRecord], partitions: set[Partition]) -> list[pb.ReadRecord]:
    return [record for record in records if _topic_and_partition_of(record) not in partitions]
