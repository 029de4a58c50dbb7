"""The outcome of published records."""

import math
import threading
from collections.abc import Callable, Generator
from typing import Any

from highwater.v1 import records_pb2 as pb

from . import arguments
from .arguments import Duration
from .errors import HighwaterError, log, with_outcome
from .processes import this_process
from .records import Stored
from .waiting import ASYNCIO, BLOCKING, Monitor, Style, run


class SenderThread(threading.Thread):
    """Sends the batches of one topic, and runs the callbacks of their futures."""


def check_may_wait() -> None:
    if isinstance(threading.current_thread(), SenderThread):
        raise RuntimeError("a callback of a future can call `send`, but it would deadlock if it waited for a record")


class Batch:
    """Records of one topic that are sent in one request: those of several calls, or of one `publish_batch`."""

    def __init__(self, topic: str, created_at: float, is_atomic: bool):
        self.topic, self.created_at, self.is_atomic = topic, created_at, is_atomic
        # The results of `encode_record`, and the bytes that they take of the buffer.
        self.records: list[bytes] = []
        self.size = 0
        self.process, self.monitor, self.is_done = this_process(), Monitor(), False
        # The outcomes of consecutive records, each with the index after its last record.
        self.outcomes: list[tuple[int, pb.PublishResponse | HighwaterError]] = []
        # The application learns the outcome of these records by itself, so `flush` does not report their failure.
        self.observed: set[int] = set()
        self.callbacks: list[tuple[Callable[[SendFuture], object], SendFuture]] = []

    def finish(self) -> None:
        """Wakes the waiters, and runs the callbacks. All records have an outcome."""
        # Futures may live long, and must not keep the records in memory.
        self.records = []
        with self.monitor.lock:
            self.is_done = True
            self.monitor.notify()
        callbacks, self.callbacks = self.callbacks, []
        for callback, future in callbacks:
            try:
                callback(future)
            except BaseException:
                log.exception("the callback of a future has failed")

    def outcome(self, index: int) -> Stored | HighwaterError:
        start = 0
        for end, outcome in self.outcomes:
            if index < end:
                if isinstance(outcome, HighwaterError):
                    return with_outcome(outcome, outcome.outcome_unknown)
                return Stored._from_wire(outcome.results[index - start])
            start = end
        raise AssertionError("each record of a finished batch has an outcome")

    def unobserved_failures(self) -> list[HighwaterError]:
        """Returns one error for each failed record whose outcome the application has not asked for."""
        failures, start = [], 0
        for end, outcome in self.outcomes:
            if isinstance(outcome, HighwaterError):
                failures += [outcome for index in range(start, end) if index not in self.observed]
            start = end
        return failures


class SendFuture:
    """The outcome of `send`. Call `result`, or await it in asyncio.

    The record is sent whether or not anybody waits, and also if a task that waits is cancelled.
    """

    __slots__ = ("_batch", "_index")

    def __init__(self, batch: Batch, index: int):
        self._batch, self._index = batch, index

    def done(self) -> bool:
        """Returns whether the record is stored, or has failed."""
        return self._batch.is_done

    def result(self, timeout: Duration | None = None) -> Stored:
        """Waits until the record is stored. Raises `HighwaterError` if it has failed, or `TimeoutError`."""
        return run(self._result(BLOCKING, arguments.optional_seconds("timeout", timeout)))

    def exception(self, timeout: Duration | None = None) -> HighwaterError | None:
        """Waits as `result` does, and returns the failure instead of raising it."""
        try:
            self.result(timeout)
        except HighwaterError as error:
            return error
        return None

    def add_done_callback(self, callback: Callable[["SendFuture"], object]) -> None:
        """Calls `callback` with this future once it is done, on a thread of the client. The callback must not block."""
        batch = self._batch
        self._check_process()
        with batch.monitor.lock:
            batch.observed.add(self._index)
            if not batch.is_done:
                batch.callbacks.append((callback, self))
                return
        callback(self)

    def __await__(self) -> Generator[Any, None, Stored]:
        return self._result(ASYNCIO).__await__()

    def _check_process(self) -> None:
        if not self._batch.is_done and self._batch.process != this_process():
            raise HighwaterError("CLOSED", "a future belongs to the process that sent its record", False, True)

    async def _result(self, style: Style, timeout: float = math.inf) -> Stored:
        batch = self._batch
        batch.observed.add(self._index)
        if not batch.is_done:
            try:
                self._check_process()
                check_may_wait()
                if not await style.until(batch.monitor, self.done, timeout):
                    raise TimeoutError(f"the record is not stored after {timeout} s; the client keeps trying")
            except BaseException:
                batch.observed.discard(self._index)
                raise
        outcome = batch.outcome(self._index)
        if isinstance(outcome, HighwaterError):
            raise outcome
        return outcome
