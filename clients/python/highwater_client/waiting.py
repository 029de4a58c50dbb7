"""Lets one piece of logic serve both `Client` and `AsyncClient`.

Background threads do all I/O. An operation that waits for them is a coroutine that takes a `Style`. With `ASYNCIO` it
suspends. With `BLOCKING` it blocks its thread and never suspends, so `run` can complete it without an event loop.
"""

import asyncio
import contextlib
import inspect
import math
import threading
import time
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

T = TypeVar("T")

# A lock rejects longer timeouts.
WAIT_MAX_S = 3600.0


class NeedsAsyncClient(TypeError):
    """A function of the application has returned a coroutine to `Client`."""


class Monitor:
    """A lock, and the threads and tasks that wait for a change of the state that it guards."""

    __slots__ = ("lock", "tasks", "threads")

    def __init__(self, shares_lock_with: "Monitor | None" = None):
        # The lock is reentrant, because signal handlers and finalizers take it too.
        self.lock: threading.RLock = shares_lock_with.lock if shares_lock_with else threading.RLock()
        self.threads: set[threading.Lock] = set()
        # The inner dictionaries are ordered sets, so that tasks continue in the order in which they began to wait.
        self.tasks: dict[asyncio.AbstractEventLoop, dict[asyncio.Future[None], None]] = {}

    def notify(self) -> None:
        """Wakes all waiters. The caller holds the lock."""
        threads, tasks, self.threads, self.tasks = self.threads, self.tasks, set(), {}
        for thread in threads:
            thread.release()
        for event_loop, futures in tasks.items():
            if futures:
                # The event loop may be closed.
                with contextlib.suppress(RuntimeError):
                    event_loop.call_soon_threadsafe(_wake, *futures)


def _wake(*futures: "asyncio.Future[None]") -> None:
    for future in futures:
        if not future.done():
            future.set_result(None)


class Style:
    """How an operation waits."""

    async def until(self, monitor: Monitor, check: Callable[[], T | None], timeout: float = math.inf) -> T | None:
        """Calls `check` under the lock until it returns something true, and returns that, or None after the timeout.

        A cancellation never loses a result of `check`, because nothing is awaited after it.
        """
        raise NotImplementedError

    async def call(self, function: Callable[[T], object], argument: T) -> None:
        """Calls a function of the application."""
        raise NotImplementedError

    async def offload(self, function: Callable[[], T]) -> T:
        """Calls a function that blocks."""
        raise NotImplementedError


class _Blocking(Style):
    async def until(self, monitor: Monitor, check: Callable[[], T | None], timeout: float = math.inf) -> T | None:
        deadline = time.monotonic() + timeout
        while True:
            with monitor.lock:
                if found := check():
                    return found
                if (remaining := deadline - time.monotonic()) <= 0:
                    return None
                waiter = threading.Lock()
                waiter.acquire()
                monitor.threads.add(waiter)
            if monitor.lock._is_owned():  # type: ignore[attr-defined]
                raise RuntimeError("a signal handler can't wait for the call that it has interrupted; set a flag there")
            if not waiter.acquire(timeout=min(remaining, WAIT_MAX_S)):
                with monitor.lock:
                    monitor.threads.discard(waiter)

    async def call(self, function: Callable[[T], object], argument: T) -> None:
        if (result := function(argument)) is not None and inspect.iscoroutine(result):
            result.close()
            raise NeedsAsyncClient(f"{function!r} is an async function, which needs AsyncClient instead of Client")

    async def offload(self, function: Callable[[], T]) -> T:
        return function()


class _Asyncio(Style):
    async def until(self, monitor: Monitor, check: Callable[[], T | None], timeout: float = math.inf) -> T | None:
        deadline = time.monotonic() + timeout
        while True:
            with monitor.lock:
                if found := check():
                    return found
                if (remaining := deadline - time.monotonic()) <= 0:
                    return None
                event_loop = asyncio.get_running_loop()
                waiter = event_loop.create_future()
                waiters = monitor.tasks.setdefault(event_loop, {})
                waiters[waiter] = None
            timer = event_loop.call_later(remaining, _wake, waiter) if remaining < math.inf else None
            try:
                await waiter
            finally:
                if timer:
                    timer.cancel()
                with monitor.lock:
                    del waiters[waiter]

    async def call(self, function: Callable[[T], object], argument: T) -> None:
        if inspect.isawaitable(result := function(argument)):
            await result

    async def offload(self, function: Callable[[], T]) -> T:
        # The call may be retried for a minute, so it does not occupy a thread of the event loop's executor.
        monitor = Monitor()
        results: list[T] = []
        failures: list[BaseException] = []

        def call() -> None:
            try:
                results.append(function())
            except BaseException as failure:
                failures.append(failure)
            with monitor.lock:
                monitor.notify()

        threading.Thread(target=call, name="highwater-call", daemon=True).start()
        await self.until(monitor, lambda: bool(results or failures))
        if failures:
            raise failures[0]
        return results[0]


BLOCKING: Style = _Blocking()
ASYNCIO: Style = _Asyncio()


def run(operation: Coroutine[Any, Any, T]) -> T:
    """Completes an operation whose style is `BLOCKING`."""
    try:
        operation.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise AssertionError("a blocking operation has suspended")
