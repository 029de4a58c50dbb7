"""Members of consumer groups."""

import math
import time
from collections.abc import Callable, Generator, Sequence
from typing import Any, TypeVar

from highwater.v1 import records_pb2 as pb

from . import arguments
from .arguments import Duration
from .connection import Brokers
from .errors import HighwaterError, log
from .loops import AsyncLoop, AsyncLoops, Loop, Loops, LoopSource, iterate
from .membership import Change, Member, MemberOptions
from .records import DeletedRange, Partition, Record, wrap_records
from .waiting import ASYNCIO, BLOCKING, Style, run

T = TypeVar("T")


class MemberLoop(Loop[T, Member]):
    """Lends records to the application, and tells it of changes between them."""

    def __init__(self, brokers: Brokers, options: MemberOptions):
        super().__init__(brokers, options.idle_timeout)
        self._options = options

    def new_stream(self, previous: Member | None) -> Member:
        return Member(self.monitor, self.cursor, self._options, previous.resume_token if previous else b"")

    async def borrow(
        self, style: Style, batch_records: int | None, batch_bytes: float = math.inf, timeout: float = math.inf
    ) -> list[Record] | None:
        """Returns the next records, an empty list after the timeout, or None at the end."""
        self.check_process()
        with self.monitor.lock:
            if self.stream and not self.stream.is_leaving:
                self.stream.take_back()
        deadline = time.monotonic() + timeout

        def take(member: Member) -> list[pb.ReadRecord] | Member | None:
            if member.has_ended:
                return member if member.assigned else None
            found = member if member.notices else member.lend(batch_records, batch_bytes)
            member.is_application_waiting = found is None
            return found

        while True:
            try:
                found = await self.wait(style, take, deadline)
            finally:
                if self.stream:
                    self.stream.is_application_waiting = False
            if isinstance(found, Member):
                await self._deliver_notice(style, found)
            elif found:
                self.note_activity()
                return wrap_records(found)
            elif not self.is_stopped:
                return []
            else:
                if self.stream and not self.stream.is_leaving:
                    await self._give_up_all(style, self.stream)
                return None

    async def _deliver_notice(self, style: Style, member: Member) -> None:
        """A notice is removed after its callback has returned, so a cancelled callback runs again."""
        if member.has_ended:
            return await self._give_up_all(style, member)
        notice, options = member.notices[0], self._options
        if isinstance(notice, DeletedRange):
            await style.call(options.on_deleted or _log_deleted, notice)
        elif notice.is_assignment:
            member.assigned.update(notice.partitions)
            if options.on_assigned and notice.partitions:
                await style.call(options.on_assigned, list(notice.partitions))
            self.note_activity()
        elif options.on_revoked and notice.partitions:
            await style.call(options.on_revoked, list(notice.partitions))
        with self.monitor.lock:
            member.notices.popleft()
            if isinstance(notice, Change) and not notice.is_assignment:
                member.release(notice)

    async def _give_up_all(self, style: Style, member: Member) -> None:
        callback = (self._options.on_lost if member.has_ended else None) or self._options.on_revoked
        if callback and member.assigned:
            await style.call(callback, sorted(member.assigned))
        member.assigned.clear()

    async def commit(self, style: Style, records: Sequence[Record]) -> None:
        self.check_process()
        with self.monitor.lock:
            if (member := self.stream) is None:
                return
            offsets = {}
            for record in sorted(records, key=lambda record: record.offset):
                offsets[Partition(record.topic, record.partition)] = record.offset + 1, record._message.topic_id
            commit = member.begin_commit(offsets or None)
        await member.confirm(style, commit, max(self.brokers.timeout, 1))


def _log_deleted(gap: DeletedRange) -> None:
    message = "offsets %d to %d of %s-%d were deleted before they were read"
    log.warning(message, gap.start, gap.end - 1, gap.topic, gap.partition)


class _RecordLoop(MemberLoop[Record]):
    async def next(self, style: Style) -> list[Record] | None:
        return await self.borrow(style, None)


class _BatchLoop(MemberLoop[list[Record]]):
    def __init__(self, brokers: Brokers, options: MemberOptions, max_records: int, timeout: float):
        self._max_records, self._timeout = max_records, timeout
        super().__init__(brokers, options)

    async def next(self, style: Style) -> list[list[Record]] | None:
        records = await self.borrow(style, self._max_records, timeout=self._timeout)
        return None if records is None else [records]


class BaseSubscription(LoopSource):
    """Each loop over this object joins the group, and leaves it when it ends."""

    def __init__(self, brokers: Brokers, options: MemberOptions):
        super().__init__()
        self._brokers, self._options = brokers, options

    def _records(self) -> Loop[Record, Member]:
        return self._begin(_RecordLoop(self._brokers, self._options))

    def _batches(self, max_records: int, timeout: Duration | None) -> Callable[[], Loop[list[Record], Member]]:
        limits = arguments.integer("max_records", max_records, 1), arguments.optional_seconds("timeout", timeout)
        return lambda: self._begin(_BatchLoop(self._brokers, self._options, *limits))

    async def _commit(self, style: Style, records: tuple[Record, ...]) -> None:
        for record in records:
            if not isinstance(record, Record):
                raise TypeError(f"expected each record as an argument of its own, not {type(record).__name__}")
        loops: list[Any] = [loop for loop in self._running() if loop.stream and not loop.stream.is_leaving]
        if not loops:
            raise HighwaterError("CLOSED", "the member is not in its group; commit inside the loop, or in on_revoked")
        if len(loops) > 1:
            raise RuntimeError("several loops run over this subscription; call `subscribe` once for each of them")
        await loops[0].commit(style, records)


class Subscription(BaseSubscription):
    """A member of a consumer group: see `Client.subscribe`."""

    def __iter__(self) -> Generator[Record, None, None]:
        return iterate(self._records())

    def batches(self, max_records: int = 500, timeout: Duration | None = None) -> Loops[list[Record]]:
        """Yields lists of the records that have arrived. After `timeout` without a record, it yields an empty list.

        A batch is processed once the loop asks for the next one.
        """
        return Loops(self._batches(max_records, timeout))

    def commit(self, *records: Record) -> None:
        """Commits all records that the loop has yielded, or the partitions of `records` up to and including them.

        Waits for the broker. After a `HighwaterError` the records may come again, and the loop can continue.
        """
        run(self._commit(BLOCKING, records))


class AsyncSubscription(BaseSubscription):
    """A `Subscription` for `async for`."""

    def __aiter__(self) -> AsyncLoop[Record]:
        return AsyncLoop(self._records())

    def batches(self, max_records: int = 500, timeout: Duration | None = None) -> AsyncLoops[list[Record]]:
        """See `Subscription.batches`."""
        return AsyncLoops(self._batches(max_records, timeout))

    async def commit(self, *records: Record) -> None:
        """See `Subscription.commit`."""
        await self._commit(ASYNCIO, records)
