"""Reads, processes and writes exactly once."""

from collections.abc import Generator
from typing import Any, TypeVar

from highwater.v1 import records_pb2 as pb

from . import arguments
from .connection import Brokers
from .errors import HighwaterError, log, with_outcome
from .loops import AsyncLoop, LoopSource, iterate
from .membership import Commit, Member, MemberOptions, Offsets
from .records import Data, Headers, Record, encode_record
from .subscriptions import MemberLoop
from .waiting import ASYNCIO, BLOCKING, Style, run

# A transaction takes about so many bytes of input, so that an output of a similar size fits into its request.
INPUT_BYTES_MAX = 2 << 20
# After these errors the transaction can't be sent again, but a new stream can process its records.
FENCING_ERRORS = {
    "UNKNOWN_MEMBER_ID",
    "FENCED_MEMBER_EPOCH",
    "STALE_MEMBER_EPOCH",
    "PRODUCER_FENCED",
    "INVALID_PRODUCER_EPOCH",
    "INVALID_PRODUCER_ID_MAPPING",
    "INVALID_TRANSACTION_STATE",
    "TRANSACTION_ABORTABLE",
}


class BaseTransaction:
    """`records` are the input. Their offsets are committed together with the output, or neither takes effect."""

    def __init__(self, loop: MemberLoop[Any], member: Member, records: list[Record]):
        self.records = records
        self._loop, self._member = loop, member
        self._offsets: Offsets = member.offsets_after([record._message for record in records])
        self._request = pb.SubscribeRequest()
        self._outputs: dict[str, pb.TopicRecords] = {}
        self._commit: Commit | None = None
        self._failure: HighwaterError | None = None

    def publish(
        self,
        topic: str,
        value: Data,
        *,
        key: Data = None,
        headers: Headers = (),
        partition: int | None = None,
        timestamp_ms: int | None = None,
    ) -> None:
        """Adds a record to the output. Nothing is sent before the commit. The output has at most 16 MiB."""
        record = encode_record(value, key, headers, partition, timestamp_ms)
        arguments.text("topic", topic)
        self._loop.check_process()
        with self._member.monitor.lock:
            self._check_open("publish in")
            if topic not in self._outputs:
                self._outputs[topic] = self._request.transaction.publish.add(topic=topic)
            self._outputs[topic].MergeFromString(record)

    def abort(self) -> None:
        """Discards the output. The member joins its group again, and the records come again."""
        self._loop.check_process()
        with self._member.monitor.lock:
            if self._failure is None:
                self._check_open("abort")
                self._failure = HighwaterError("TRANSACTION_ABORTABLE", "the application has aborted the transaction")
                self._member.end(None)

    def _check_open(self, action: str) -> None:
        if self._commit or self._failure:
            message = f"can't {action} a transaction that has ended; the loop commits it when it asks for the next one"
            raise HighwaterError("INVALID_TRANSACTION_STATE", message)

    async def _finish(self, style: Style) -> None:
        """Sends the transaction unless that is done, and waits for its outcome."""
        self._loop.check_process()
        if self._failure is None:
            try:
                with self._member.monitor.lock:
                    self._commit = self._commit or self._member.begin_commit(self._offsets, self._request)
                return await self._member.confirm(style, self._commit, max(self._loop.brokers.timeout, 1))
            except HighwaterError as error:
                self._failure = error
                error.retriable = self._loop.can_resume(error)
                if not self._member.is_leaving:
                    # A later transaction of this stream would commit past these records.
                    self._member.end(error)
        raise with_outcome(self._failure, self._failure.outcome_unknown)


class Transaction(BaseTransaction):
    """A batch of records, and their output: see `Client.process`."""

    def commit(self) -> None:
        """Stores the output and commits the input. If it returns, both have taken effect.

        After a `HighwaterError`, neither has, unless `outcome_unknown` is set. If the error is `retriable`, continue
        the loop: the records come again exactly if their output is not stored.
        """
        run(self._finish(BLOCKING))


class AsyncTransaction(BaseTransaction):
    """A `Transaction` of `AsyncClient.process`."""

    async def commit(self) -> None:
        """See `Transaction.commit`. After a cancellation the commit continues, and another call waits for it."""
        await self._finish(ASYNCIO)


T = TypeVar("T", bound=BaseTransaction)


class _TransactionLoop(MemberLoop[T]):
    def __init__(self, brokers: Brokers, options: MemberOptions, max_records: int, kind: type[T]):
        assert options.commit_interval is None, "no input may be committed without its output"
        super().__init__(brokers, options)
        self._max_records, self._kind = max_records, kind
        self._current: T | None = None

    def can_resume(self, error: HighwaterError) -> bool:
        return error.retriable or error.code in FENCING_ERRORS

    async def next(self, style: Style) -> list[T] | None:
        self.check_process()
        if self._current and self._current._failure is None:
            try:
                await self._current._finish(style)
            except HighwaterError as error:
                # A loop that ends must not look as if its last transaction was committed.
                if not error.retriable or self.is_stopped:
                    raise
                log.warning("a transaction was not confirmed; its records come again unless it is stored: %s", error)
        self._current = None
        if (records := await self.borrow(style, self._max_records, INPUT_BYTES_MAX)) is None:
            return None
        assert self.stream is not None
        self._current = self._kind(self, self.stream, records)
        return [self._current]


class BaseProcessor(LoopSource):
    """Each loop over this object joins the group, and leaves it when it ends."""

    def __init__(self, brokers: Brokers, options: MemberOptions, max_records: int):
        super().__init__()
        self._settings = brokers, options, arguments.integer("max_records", max_records, 1)


class Processor(BaseProcessor):
    """A member of a consumer group that yields transactions: see `Client.process`."""

    def __iter__(self) -> Generator[Transaction, None, None]:
        return iterate(self._begin(_TransactionLoop(*self._settings, Transaction)))


class AsyncProcessor(BaseProcessor):
    """A `Processor` for `async for`."""

    def __aiter__(self) -> AsyncLoop[AsyncTransaction]:
        return AsyncLoop(self._begin(_TransactionLoop(*self._settings, AsyncTransaction)))
