"""Queues published records, and merges those that wait into one request."""

import atexit
import collections
import contextlib
import threading
import time
import uuid
import weakref
from collections.abc import Callable, Iterable
from typing import TypeVar

from . import arguments
from .connection import Brokers
from .errors import HighwaterError, closed, log
from .futures import Batch, SenderThread, SendFuture, check_may_wait
from .processes import this_process
from .records import Message, Stored, encode_record
from .waiting import BLOCKING, Monitor, Style, run
from .writer import TopicWriter

T = TypeVar("T")

BATCH_BYTES = 4 << 20
# A queued record takes about so many further bytes of memory. They also keep a batch of small records below the
# broker's limit of 100,000 records.
RECORD_OVERHEAD_BYTES = 64
# A sender thread ends after this long without a batch.
SENDER_IDLE_S = 5.0
# `flush` can report the failures of so many batches. All failures are logged.
FAILED_BATCHES_MAX = 1000


class _Lane:
    """The batches of one topic. They are sent in order, one at a time."""

    def __init__(self, writer: TopicWriter, monitor: Monitor):
        # Only the lane's thread waits on this monitor.
        self.writer, self.monitor = writer, monitor
        self.waiting: collections.deque[Batch] = collections.deque()
        # The last waiting batch, if further records may join it.
        self.open: Batch | None = None
        self.is_sending = self.has_thread = False
        self.created = self.finished = 0


class Publisher:
    """Publishes the records of one client in one process."""

    def __init__(self, brokers: Brokers, buffer_bytes: int, publisher_id: str | None = None):
        self._brokers, self._process = brokers, this_process()
        self._id, self._is_named = publisher_id or uuid.uuid4().hex, bool(publisher_id)
        self._monitor = Monitor()
        self._lanes: dict[str, _Lane] = {}
        self._free_bytes = buffer_bytes
        # The application can fill a batch while another one is in flight.
        self._batch_bytes = min(BATCH_BYTES, buffer_bytes // 2)
        # The calls that wait for room in the buffer, oldest first. No later call overtakes them.
        self._blocked: collections.deque[object] = collections.deque()
        self._failed: list[Batch] = []
        self._is_closed = False
        _publishers.add(self)

    def try_send(self, topic: str, record: bytes, is_first: bool = False) -> SendFuture | None:
        """Queues a record, unless the buffer is full, or other calls wait and this one is not the first."""
        size = len(record) + RECORD_OVERHEAD_BYTES
        with self._monitor.lock:
            if self._is_closed:
                raise closed()
            must_wait = self._free_bytes <= 0 or (self._blocked and not is_first)
            if must_wait and not isinstance(threading.current_thread(), SenderThread):
                return None
            lane = self._lane(topic)
            batch = lane.open
            if batch is None or batch.size + size > self._batch_bytes:
                batch = Batch(topic, time.monotonic(), is_atomic=False)
                self._enqueue(lane, batch)
                lane.open = batch
            batch.size += size
            self._free_bytes -= size
            batch.records.append(record)
            return SendFuture(batch, len(batch.records) - 1)

    async def send(self, style: Style, topic: str, record: bytes) -> SendFuture:
        return await self._in_turn(style, lambda: self.try_send(topic, record, is_first=True))

    async def _in_turn(self, style: Style, enqueue: Callable[[], T | None]) -> T:
        """Calls `enqueue` until it succeeds, once the earlier calls have."""
        ticket = object()
        with self._monitor.lock:
            if not self._blocked and (queued := enqueue()):
                return queued
            self._blocked.append(ticket)
        try:
            queued = await style.until(self._monitor, lambda: enqueue() if self._blocked[0] is ticket else None)
        finally:
            with self._monitor.lock:
                self._blocked.remove(ticket)
                self._monitor.notify()
        assert queued is not None
        return queued

    async def publish(self, style: Style, topic: str, record: bytes) -> Stored:
        check_may_wait()
        if style is BLOCKING and (batch := self._send_if_idle(topic, [record])):
            return await SendFuture(batch, 0)._result(style)

        def send() -> SendFuture | None:
            if future := self.try_send(topic, record, is_first=True):
                future._batch.observed.add(future._index)
            return future

        future = await self._in_turn(style, send)
        return await future._result(style)

    async def publish_batch(self, style: Style, topic: str, messages: Iterable[Message]) -> list[Stored]:
        check_may_wait()
        records = []
        for message in messages:
            if not isinstance(message, Message):
                raise TypeError(f"expected each record of a batch as Message(value), not {type(message).__name__}")
            records.append(
                encode_record(message.value, message.key, message.headers, message.partition, message.timestamp_ms)
            )
        if len(records) <= 1:
            return [await self.publish(style, topic, record) for record in records]
        batch = self._send_if_idle(topic, records) if style is BLOCKING else None
        if batch is None:
            batch = _filled_batch(arguments.text("topic", topic), records)
            await self._in_turn(style, lambda: self._try_enqueue(batch))
        await SendFuture(batch, 0)._result(style)
        response = batch.outcomes[0][1]
        assert not isinstance(response, HighwaterError)
        return [Stored._from_wire(result) for result in response.results]

    async def flush(self, style: Style) -> None:
        """Waits for the records that are queued now. Raises a failure that the application has not seen."""
        check_may_wait()
        with self._monitor.lock:
            targets = [(lane, lane.created) for lane in self._lanes.values()]
        await style.until(self._monitor, lambda: all(lane.finished >= target for lane, target in targets))
        with self._monitor.lock:
            failed, self._failed = self._failed, []
        if failures := [(batch.topic, error) for batch in failed for error in batch.unobserved_failures()]:
            topic, first = failures[0]
            message = f"{len(failures)} of the sent records failed, the first one in topic {topic!r}: {first.message}"
            is_unknown = any(error.outcome_unknown for _, error in failures)
            raise HighwaterError(first.code, message, first.retriable, is_unknown) from first.__cause__

    def is_sending(self) -> bool:
        with self._monitor.lock:
            return any(lane.finished < lane.created for lane in self._lanes.values())

    def stop_accepting(self) -> None:
        with self._monitor.lock:
            self._is_closed = True
            for monitor in self._monitor, *(lane.monitor for lane in self._lanes.values()):
                monitor.notify()

    def _lane(self, topic: str) -> _Lane:
        try:
            return self._lanes[topic]
        except (KeyError, TypeError):
            pass
        writer = TopicWriter(self._brokers, arguments.text("topic", topic), self._id, self._is_named)
        with self._monitor.lock:
            return self._lanes.setdefault(topic, _Lane(writer, Monitor(shares_lock_with=self._monitor)))

    def _try_enqueue(self, batch: Batch) -> bool:
        if self._is_closed:
            raise closed()
        if self._free_bytes <= 0:
            return False
        self._enqueue(self._lane(batch.topic), batch)
        self._free_bytes -= batch.size
        return True

    def _enqueue(self, lane: _Lane, batch: Batch) -> None:
        if not lane.has_thread:
            SenderThread(target=self._send_all, args=[lane], name="highwater-sender", daemon=True).start()
            lane.has_thread = True
        elif not lane.is_sending:
            lane.monitor.notify()
        lane.waiting.append(batch)
        lane.open = None
        lane.created += 1

    def _send_if_idle(self, topic: str, records: list[bytes]) -> Batch | None:
        """Sends records on the calling thread, unless others are ahead of them. That saves two thread switches.

        The main thread never sends, because a signal handler that flushes would wait for the call that it interrupts.
        """
        lane = self._lane(topic)
        if lane.is_sending or lane.waiting or self._blocked or threading.current_thread() is threading.main_thread():
            return None
        batch = _filled_batch(topic, records)
        with self._monitor.lock:
            if self._is_closed:
                raise closed()
            if lane.is_sending or lane.waiting:
                return None
            lane.is_sending = True
            lane.created += 1
            self._free_bytes -= batch.size
        self._send(lane, batch)
        return batch

    def _send_all(self, lane: _Lane) -> None:
        def take() -> Batch | None:
            if lane.is_sending or not lane.waiting:
                return None
            lane.is_sending = True
            batch = lane.waiting.popleft()
            if batch is lane.open:
                lane.open = None
            return batch

        while True:
            found = run(BLOCKING.until(lane.monitor, lambda: take() or self._is_drained(lane), SENDER_IDLE_S))
            if isinstance(found, Batch):
                # The outcomes of the batch have the exception.
                with contextlib.suppress(BaseException):
                    self._send(lane, found)
                continue
            with self._monitor.lock:
                if not lane.waiting:
                    lane.has_thread = False
                    return

    def _is_drained(self, lane: _Lane) -> bool:
        return self._is_closed and not lane.waiting

    def _send(self, lane: _Lane, batch: Batch) -> None:
        try:
            lane.writer.write(batch)
        finally:
            batch.finish()
            if failures := batch.unobserved_failures():
                log.error("%d records for topic %r have failed: %s", len(failures), batch.topic, failures[0])
            with self._monitor.lock:
                if failures:
                    self._note_failure(batch)
                lane.is_sending = False
                lane.finished += 1
                self._free_bytes += batch.size
                self._monitor.notify()
                if lane.waiting:
                    lane.monitor.notify()

    def _note_failure(self, batch: Batch) -> None:
        if len(self._failed) == FAILED_BATCHES_MAX:
            unobserved = [failed for failed in self._failed if failed.unobserved_failures()]
            self._failed = unobserved[: FAILED_BATCHES_MAX // 2]
        self._failed.append(batch)


def _filled_batch(topic: str, records: list[bytes]) -> Batch:
    """Returns the batch of one call that waits for it."""
    batch = Batch(topic, time.monotonic(), is_atomic=len(records) > 1)
    batch.records, batch.size = records, sum(map(len, records)) + RECORD_OVERHEAD_BYTES * len(records)
    batch.observed.update(range(len(records)))
    return batch


_publishers: "weakref.WeakSet[Publisher]" = weakref.WeakSet()


@atexit.register
def _flush_at_exit() -> None:
    for publisher in list(_publishers):
        if publisher._process == this_process():
            # The callback of a future may send further records.
            deadline = time.monotonic() + publisher._brokers.timeout
            while publisher.is_sending() and time.monotonic() < deadline:
                # The failures are logged already.
                with contextlib.suppress(HighwaterError):
                    run(publisher.flush(BLOCKING))
