"""The application's loop over records or jobs, which continues on a new stream when one fails."""

import asyncio
import atexit
import contextlib
import functools
import math
import os
import threading
import time
import weakref
from collections.abc import Callable, Generator, Iterable, Iterator
from typing import Any, Generic, TypeVar

from .connection import SILENCE_MAX_S, SILENCE_S, Brokers, Channel
from .errors import HighwaterError, closed
from .processes import this_process
from .streams import Cursor, Stream
from .waiting import ASYNCIO, BLOCKING, Monitor, Style, run

T = TypeVar("T")
U = TypeVar("U")
S = TypeVar("S", bound=Stream)

# The end of a loop waits this long for the broker to confirm the last commits and acknowledgements.
LEAVE_WAIT_S = 30.0
# An asyncio loop that always has records lets other tasks run after this time.
TASK_TURN_S = 0.005


class Loop(Generic[T, S]):
    """Returns items of the type T from one stream of the type S after the other.

    A new stream is opened only while the application waits for an item. So an application that hangs does not join its
    group again.
    """

    def __init__(self, brokers: Brokers, idle_timeout: float):
        self.brokers, self.monitor, self.cursor = brokers, Monitor(), Cursor()
        self.stream: S | None = None
        self.is_stopped = self._is_client_closed = False
        self._process = this_process()
        self._idle_timeout, self._idle_at = idle_timeout, math.inf
        # The loop gives up only if no broker has ever responded, because the addresses are then probably wrong.
        self._give_up_at: float | None = None
        self._unreachable: HighwaterError | None = None
        self._attempts = self._silences = 0
        _open_loops.add(self)

    async def next(self, style: Style) -> Iterable[T] | None:
        """Finishes the items that the cursor has passed, and returns further ones, or None at the end.

        The caller takes an item only when the application asks for it.
        """
        raise NotImplementedError

    def new_stream(self, previous: S | None) -> S | None:
        """Returns the stream to continue with, or None at the end."""
        raise NotImplementedError

    def can_resume(self, error: HighwaterError) -> bool:
        return error.retriable

    def is_busy(self) -> bool:
        """Returns whether the application works on items while it also waits for more."""
        return False

    def is_inherited(self) -> bool:
        """Returns whether this process was forked from the one that owns the loop, and so lacks its threads."""
        return self._process != this_process()

    def check_process(self) -> None:
        if self._process != this_process():
            raise HighwaterError("CLOSED", "a loop and its items belong to the process that began it, not to a fork")

    def stop(self) -> None:
        if not self.is_inherited():
            with self.monitor.lock:
                self.is_stopped = self.cursor.is_interrupted = True
                self.monitor.notify()

    def leave(self) -> None:
        """Ends the loop without waiting. The item that the application has got last is not finished."""
        if not self.is_inherited():
            with self.monitor.lock:
                self.stop()
                if self.stream and not self.stream.has_ended and not self.stream.is_leaving:
                    # The stream's threads keep the loop alive, so that `close_loops` finds it and waits.
                    self.stream.owner = self
                    self.stream.leave()

    async def close(self, style: Style) -> None:
        """Ends the loop as `leave` does, and waits for the broker."""
        self.leave()
        if (stream := self.stream) and not self.is_inherited():
            if not await style.until(self.monitor, lambda: stream.has_ended, LEAVE_WAIT_S):
                stream.end(HighwaterError("REQUEST_TIMED_OUT", "the broker has not ended the stream", True, True))

    def note_activity(self) -> None:
        """Restarts the idle timeout with the next wait."""
        self._idle_at = math.inf

    async def wait(self, style: Style, take: Callable[[S], U | None], deadline: float = math.inf) -> U | None:
        """Waits until `take` finds something. Returns None at the deadline, or if `is_stopped` is set."""
        while True:
            now = time.monotonic()
            if self._idle_at == math.inf:
                self._idle_at = now + self._idle_timeout
            timeout = min(deadline, self._idle_at) - now
            found = await style.until(self.monitor, functools.partial(self._poll, take), timeout)
            if found:
                return found[0]
            now = time.monotonic()
            if now >= self._idle_at:
                self._end_if_idle()
            elif now >= deadline:
                return None

    def _end_if_idle(self) -> None:
        with self.monitor.lock:
            if self.is_busy():
                self._idle_at = time.monotonic() + max(self._idle_timeout, 0.1)
            elif self._unreachable and self.stream and not self.stream.has_responded:
                if self._attempts > 1:
                    raise self._unreachable
                # A broker without records may first respond with a heartbeat, so one failure does not prove an outage.
                self._idle_at = time.monotonic() + 0.1
            else:
                self.stop()

    def _poll(self, take: Callable[[S], U | None]) -> tuple[U | None] | None:
        self.cursor.is_interrupted = False
        if self._is_client_closed:
            raise closed()
        while not self.is_stopped:
            if self.stream is not None:
                if (found := take(self.stream)) is not None:
                    return (found,)
                if not self.stream.has_ended:
                    return None
            self._open_stream()
        return (None,)

    def _open_stream(self) -> None:
        previous, now = self.stream, time.monotonic()
        if self._give_up_at is None:
            self._give_up_at = now + self.brokers.timeout
        if previous is not None:
            self._attempts += 1
            if previous.has_responded:
                self._give_up_at, self._attempts = math.inf, 1
            self._unreachable = previous.error
            if previous.error and (not self.can_resume(previous.error) or now >= self._give_up_at):
                raise previous.error
            is_early = now - previous.began_at < 4 * previous.silence
            self._silences = min(self._silences + 1, 8) if previous.was_silent and is_early else 0
        if (stream := self.new_stream(previous)) is None:
            self.is_stopped = True
            return
        failure = (previous.channel, previous.error) if previous else (None, None)
        silence = min(SILENCE_S * 2 ** max(self._silences - 1, 0), SILENCE_MAX_S)
        self.stream = stream
        stream.start(functools.partial(_connect, self.brokers, *failure, self._attempts), silence)


def _connect(brokers: Brokers, failed: Channel | None, error: HighwaterError | None, attempts: int) -> Channel:
    if failed and error:
        brokers.fail_over(failed, error, attempts)
    return brokers.channel()


def iterate(loop: Loop[T, Any]) -> Generator[T, None, None]:
    """Runs a loop for a `for` statement."""
    cursor, thread = loop.cursor, threading.get_ident()
    try:
        while (items := run(loop.next(BLOCKING))) is not None:
            for cursor.position, item in enumerate(items, 1):
                yield item
                if cursor.is_interrupted:
                    break
    finally:
        loop.leave()
        # The garbage collector can end an abandoned loop on any thread, also on one that the stream needs.
        if threading.get_ident() == thread:
            run(loop.close(BLOCKING))


class Turns:
    """Keeps a task that never has to wait from starving the other tasks."""

    def __init__(self) -> None:
        self._ends_at = 0.0

    async def share(self) -> None:
        if time.monotonic() >= self._ends_at:
            await asyncio.sleep(0)
            self._ends_at = time.monotonic() + TASK_TURN_S


class AsyncLoop(Generic[T]):
    """An asynchronous iterator. Cancelling a wait for the next item loses nothing, and the loop can continue.

    After `break`, the loop leaves its group in the background. `aclose` and the client's `close` wait for that.
    """

    def __init__(self, loop: Loop[T, Any]):
        self._loop, self._cursor, self._turns = loop, loop.cursor, Turns()
        self._items: Iterator[T] = iter(())
        self._has_ended = self._is_waiting = False

    def __aiter__(self) -> "AsyncLoop[T]":
        return self

    async def __anext__(self) -> T:
        cursor = self._cursor
        item = None if cursor.is_interrupted else next(self._items, None)
        while item is None:
            await self._refill()
            item = next(self._items, None)
        cursor.position += 1
        return item

    async def _reject_second_wait(self) -> None:
        """A second wait would replace the items that the first one gets, and they would be committed unprocessed."""
        items = self._items
        # A wait that has just been cancelled ends during this turn of the event loop.
        await asyncio.sleep(0)
        if self._is_waiting or self._items is not items:
            raise RuntimeError(
                "another task already waits for the next item of this iterator; give each task a loop of its own, "
                "or use a worker's `run(handler, concurrency=N)`"
            )

    async def _refill(self) -> None:
        if self._is_waiting:
            await self._reject_second_wait()
        self._items = iter(())
        if self._has_ended:
            raise StopAsyncIteration
        self._is_waiting = True
        try:
            await self._turns.share()
            items = await self._loop.next(ASYNCIO)
        except Exception:
            await self.aclose()
            raise
        finally:
            self._is_waiting = False
        if items is None:
            await self.aclose()
            raise StopAsyncIteration
        self._items, self._cursor.position = iter(items), 0

    async def aclose(self) -> None:
        """Ends the loop as `break` does, and waits until it has left its group."""
        self._has_ended = True
        await self._loop.close(ASYNCIO)

    def __del__(self) -> None:
        self._loop.leave()


class Loops(Generic[T]):
    """Begins a new loop for each `for`. If one went on after an exception, its failed item would count as processed."""

    def __init__(self, begin: Callable[[], Loop[T, Any]]):
        self._begin = begin

    def __iter__(self) -> Generator[T, None, None]:
        return iterate(self._begin())


class AsyncLoops(Generic[T]):
    """`Loops` for `async for`."""

    def __init__(self, begin: Callable[[], Loop[T, Any]]):
        self._begin = begin

    def __aiter__(self) -> AsyncLoop[T]:
        return AsyncLoop(self._begin())


class LoopSource:
    """Something that the application can loop over, and can stop."""

    def __init__(self) -> None:
        self._loops: weakref.WeakSet[Loop[Any, Any]] = weakref.WeakSet()
        self._is_stopped = False

    def stop(self) -> None:
        """Ends the loop after its current item. Other threads and signal handlers may call this."""
        self._is_stopped = True
        for loop in self._running():
            loop.stop()

    def _running(self) -> list[Loop[Any, Any]]:
        return _members(self._loops)

    def _begin(self, loop: Loop[T, S]) -> Loop[T, S]:
        self._loops.add(loop)
        if self._is_stopped:
            loop.stop()
        return loop


_open_loops: "weakref.WeakSet[Loop[Any, Any]]" = weakref.WeakSet()


def _members(loops: "weakref.WeakSet[Loop[Any, Any]]") -> list[Loop[Any, Any]]:
    while True:
        # Another thread may add a loop meanwhile.
        with contextlib.suppress(RuntimeError):
            return list(loops)


async def close_loops(style: Style, brokers: Brokers) -> None:
    """Ends the loops of a client. One that is still running raises the error CLOSED."""
    loops = [loop for loop in _members(_open_loops) if loop.brokers is brokers]
    for loop in loops:
        loop._is_client_closed = not loop.is_stopped
        loop.leave()
    for loop in loops:
        await loop.close(style)


@atexit.register
def _close_loops_at_exit() -> None:
    """Commits and leaves while gRPC's threads still run."""
    for loop in _members(_open_loops):
        run(loop.close(BLOCKING))


def _interrupt_inherited_loops() -> None:
    for loop in _open_loops:
        loop.cursor.is_interrupted = True


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_interrupt_inherited_loops)
