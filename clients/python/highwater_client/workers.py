"""Workers of queues."""

import asyncio
import inspect
import threading
import time
from collections.abc import Awaitable, Callable, Generator, Iterator
from typing import TypeVar

from highwater.v1 import records_pb2 as pb

from . import arguments
from .connection import Brokers
from .errors import log
from .jobs import AsyncJob, BaseJob, Job, Reject
from .locks import Lease, WorkerOptions, WorkStream
from .loops import TASK_TURN_S, AsyncLoop, Loop, LoopSource, Turns, iterate
from .waiting import ASYNCIO, BLOCKING, NeedsAsyncClient, Style, run

J = TypeVar("J", bound=BaseJob)


class _WorkLoop(Loop[J, WorkStream]):
    """Several threads or tasks can `serve` one loop."""

    def __init__(self, brokers: Brokers, options: WorkerOptions, concurrency: int, kind: type[J]):
        self._options, self._concurrency, self._kind = options, arguments.integer("concurrency", concurrency, 1), kind
        self._current: J | None = None
        self._in_progress: set[Lease] = set()
        super().__init__(brokers, options.idle_timeout)

    def new_stream(self, previous: WorkStream | None) -> WorkStream:
        return WorkStream(self.monitor, self.cursor, self._options, self._concurrency)

    def is_busy(self) -> bool:
        return bool(self._in_progress)

    def stop(self) -> None:
        super().stop()
        if self.stream:
            self.stream.is_draining = True

    def _take(self, stream: WorkStream) -> J | None:
        if (lease := stream.take()) is None:
            return None
        self.note_activity()
        self._in_progress.add(lease)
        return self._kind(self, stream, lease)

    async def _next_job(self, style: Style) -> J | None:
        with self.monitor.lock:
            if self.stream and not self.is_stopped and (job := self._take(self.stream)):
                return job
        return await self.wait(style, self._take)

    def _finish(self, job: J, decision: pb.WorkDecision, reason: str = "") -> None:
        job._decide_by_default(decision, None, reason)
        self.note_activity()
        self._in_progress.discard(job._lease)

    async def next(self, style: Style) -> Iterator[J] | None:
        self.check_process()
        if self._current:
            self._finish(self._current, pb.WORK_DECISION_ACCEPT)
            self._current = None
        self._current = await self._next_job(style)
        return self._with_prefetched(self._current) if self._current else None

    def _with_prefetched(self, job: J) -> Iterator[J]:
        """Yields `job`, and for a short time those that wait behind it. That spares each of them a call of `next`."""
        stream, lock, turn_ends_at = job._stream, self.monitor.lock, time.monotonic() + TASK_TURN_S
        while True:
            yield job
            if self.is_inherited():
                return
            with lock:
                if self.is_stopped:
                    return
                if job._lease.decision is None:
                    stream.decide(job._lease, pb.WORK_DECISION_ACCEPT)
                self._in_progress.discard(job._lease)
                if time.monotonic() >= turn_ends_at or (following := self._take(stream)) is None:
                    return
                job = self._current = following

    async def serve(self, style: Style, handler: Callable[[J], object]) -> None:
        """Runs one job after the other. If it raises, the others that serve this loop stop after their jobs."""
        turns = Turns() if style is ASYNCIO else None
        try:
            while job := await self._next_job(style):
                try:
                    await style.call(handler, job)
                except NeedsAsyncClient:
                    raise
                except Reject as rejection:
                    self._finish(job, pb.WORK_DECISION_REJECT, str(rejection))
                except Exception as failure:
                    log.warning("the handler has failed in delivery %d of %r", job.delivery_count, job, exc_info=True)
                    self._finish(job, pb.WORK_DECISION_RELEASE, f"{type(failure).__name__}: {failure}")
                else:
                    self._finish(job, pb.WORK_DECISION_ACCEPT)
                if turns:
                    await turns.share()
        finally:
            self.stop()


class BaseWorker(LoopSource):
    """Each loop over this object, and each `run`, joins the queue, and leaves it when it ends."""

    def __init__(self, brokers: Brokers, options: WorkerOptions):
        super().__init__()
        self._brokers, self._options = brokers, options

    def _join(self, kind: type[J], concurrency: int = 1) -> _WorkLoop[J]:
        loop = _WorkLoop(self._brokers, self._options, concurrency, kind)
        self._begin(loop)
        return loop


class Worker(BaseWorker):
    """A worker of a queue: see `Client.work`."""

    def __iter__(self) -> Generator[Job, None, None]:
        return iterate(self._join(Job))

    def run(self, handler: Callable[[Job], object], concurrency: int = 1) -> None:
        """Calls `handler` with each job, on this thread and `concurrency - 1` others, until `stop` or the idle timeout.

        A job is accepted if the handler returns, and rejected if it raises `Reject`. After any other exception the job
        is released, with the exception as the reason. Jobs in progress are finished before this returns.
        """
        if not callable(handler) or inspect.iscoroutinefunction(handler):
            raise TypeError(f"handler must be a plain function, not {handler!r}; an async one needs AsyncClient")
        loop = self._join(Job, concurrency)
        failures: list[BaseException] = []

        def serve() -> None:
            try:
                run(loop.serve(BLOCKING, handler))
            except BaseException as failure:
                failures.append(failure)

        threads = [threading.Thread(target=serve, name="highwater-worker", daemon=True) for _ in range(concurrency - 1)]
        try:
            for thread in threads:
                thread.start()
            serve()
            for thread in threads:
                thread.join()
        finally:
            run(loop.close(BLOCKING))
        if failures:
            raise failures[0]


class AsyncWorker(BaseWorker):
    """A `Worker` for `async for`, or for an async handler."""

    def __aiter__(self) -> AsyncLoop[AsyncJob]:
        return AsyncLoop(self._join(AsyncJob))

    async def run(self, handler: Callable[[AsyncJob], Awaitable[object]], concurrency: int = 1) -> None:
        """Works as `Worker.run`, with `concurrency` tasks. A cancellation cancels them, and releases their jobs."""
        if not callable(handler):
            raise TypeError(f"handler must be an async function, not {handler!r}")
        loop = self._join(AsyncJob, concurrency)
        tasks = [asyncio.create_task(loop.serve(ASYNCIO, handler)) for _ in range(concurrency)]
        try:
            outcomes = await asyncio.gather(*tasks, return_exceptions=True)
        finally:
            await loop.close(ASYNCIO)
        for outcome in outcomes:
            if outcome is not None:
                raise outcome
