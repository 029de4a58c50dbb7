"""One streaming call to one broker."""

import contextlib
import queue
import threading
import time
from collections.abc import Callable
from typing import Any, ClassVar

import grpc
from google.protobuf.message import Message
from highwater.v1 import records_pb2 as pb

from .connection import SILENCE_S, Channel
from .errors import HighwaterError, from_exception, from_status, log
from .waiting import BLOCKING, Monitor, run

TICK_S = 0.1


class Cursor:
    """The application's progress in the items that a loop has returned last. No lock guards it."""

    __slots__ = ("is_interrupted", "position")

    def __init__(self) -> None:
        # The number of items that the application has got. It may still work on the last one.
        self.position = 0
        # Whether the application must ask the loop before it takes another item.
        self.is_interrupted = False


class Stream:
    """A call of the service Records. A subclass has the state of its protocol.

    One thread receives the responses, and another one notices silence and runs the timers. Both hold the monitor's lock
    while they call the subclass. All other callers hold it too.
    """

    METHOD: ClassVar[str]

    def __init__(self, monitor: Monitor, cursor: Cursor):
        self.monitor, self.cursor = monitor, cursor
        self.channel: Channel | None = None
        # An object that has to live as long as the stream.
        self.owner: object = None
        self.has_responded = self.has_ended = self.is_leaving = self.was_silent = False
        # Why the stream has ended. None: with the status OK, or because the client has cancelled it.
        self.error: HighwaterError | None = None
        self.silence, self.began_at = SILENCE_S, time.monotonic()
        self._silent_for, self._is_paused = 0.0, False
        self._requests: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
        self._end: queue.SimpleQueue[None] = queue.SimpleQueue()

    def handle(self, data: bytes) -> None:
        """Takes an encoded response."""
        raise NotImplementedError

    def tick(self, now: float) -> None:
        """Runs the timers."""

    def is_full(self) -> bool:
        """Returns whether the next response has to wait until the application has taken records."""
        return False

    def leave(self) -> None:
        """Begins to end the stream cleanly."""
        self.end(None)

    def start(self, connect: Callable[[], Channel], silence: float) -> None:
        self.silence = silence
        threading.Thread(target=self._supervise, args=[connect], name="highwater-stream", daemon=True).start()

    def send(self, request: Message) -> None:
        self._requests.put(request.SerializeToString())

    def half_close(self) -> None:
        self.is_leaving = True
        self._requests.put(None)
        self.monitor.notify()
        if self.channel is None:
            self.end(None)

    def end(self, error: HighwaterError | None) -> None:
        """Cancels the call, unless it has ended."""
        with self.monitor.lock:
            if self.has_ended:
                return
            self.has_ended, self.error, self.cursor.is_interrupted = True, error, True
            self.owner = None
            self._requests.put(None)
            self._end.put(None)
            self.monitor.notify()
        if error and self.is_leaving:
            log.warning("the stream has failed at its end, so records may be redelivered: %s", error)

    def resume_if_paused(self) -> None:
        if self._is_paused and not self.is_full():
            self.monitor.notify()

    def _open(self, channel: Channel) -> Any:
        call: Any = channel.grpc.stream_stream(f"/highwater.v1.Records/{self.METHOD}")
        return call(iter(self._requests.get, None), metadata=channel.identity.metadata())

    def _supervise(self, connect: Callable[[], Channel]) -> None:
        call = None
        try:
            self.channel = connect()
            if self.has_ended:
                return
            call = self._open(self.channel)
            threading.Thread(target=self._receive, args=[call], name="highwater-receiver", daemon=True).start()
            ticked_at = time.monotonic()
            while not self.has_ended:
                with contextlib.suppress(queue.Empty):
                    self._end.get(timeout=TICK_S)
                now = time.monotonic()
                with self.monitor.lock:
                    # A long gap means that this process was held up, and the receiving thread with it.
                    self._check_silence(min(now - ticked_at, 1))
                    if not self.has_ended and not self.is_leaving:
                        self.tick(now)
                ticked_at = now
        except BaseException as failure:
            self.end(from_exception(failure, outcome_unknown=False))
        finally:
            if call is not None:
                call.cancel()

    def _check_silence(self, elapsed: float) -> None:
        self._silent_for = 0 if self._is_paused else self._silent_for + elapsed
        if self._silent_for > self.silence and not self.has_ended:
            self.was_silent = True
            self.end(HighwaterError("UNAVAILABLE", f"the broker has been silent for {self.silence:.0f} s", True))

    def _may_receive(self) -> bool:
        self._is_paused = not self.has_ended and not self.is_leaving and self.is_full()
        return not self._is_paused

    def _receive(self, call: Any) -> None:
        try:
            for data in call:
                with self.monitor.lock:
                    if self.has_ended:
                        return
                    self.silence = max(SILENCE_S, 0.9 * self.silence, 2 * self._silent_for)
                    self.has_responded, self._silent_for = True, 0
                    self.handle(data)
                    self.monitor.notify()
                    if self._may_receive():
                        continue
                run(BLOCKING.until(self.monitor, self._may_receive))
            self.end(None)
        except grpc.RpcError as failure:
            self.end(from_status(failure))
        except BaseException as failure:
            self.end(from_exception(failure, outcome_unknown=True))


def log_stalls(stalls: pb.StallReport) -> None:
    if stalls.HasField("error"):
        log.warning("no partitions can be assigned: %s", stalls.error.message)
    for stall in stalls.partitions:
        log.warning("%s-%d can't be read: %s", stall.topic, stall.partition, stall.error.message)
