"""Calls and streams to any one of several brokers. After a failure, the next attempt goes to the next broker."""

import atexit
import contextlib
import ipaddress
import logging
import queue
import random
import socket
import threading
import time
import weakref
from collections.abc import Callable, Generator, Iterator, Sequence
from typing import Any, TypeVar

import grpc
from grpc_status import rpc_status
from highwater.v1 import common_pb2

from .processes import PerProcess, this_process

T = TypeVar("T")
log = logging.getLogger("highwater_client")

# A broker sends a response on each stream about every 2 s, so one that is silent for this long is probably frozen. But
# a large message on a slow link looks the same, so the time doubles if attempts keep running into it.
SILENCE_S, SILENCE_MAX_S = 8.0, 128.0
CHANNEL_OPTIONS = [
    # Otherwise a new channel shares the connection of a failed one, and its back-off.
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.max_receive_message_length", -1),
]
CONNECTION_FAILURES = {"UNAVAILABLE", "DEADLINE_EXCEEDED", "CANCELLED", "INTERNAL", "UNKNOWN"}


class HighwaterError(Exception):
    """A failure that is not retriable, or that has outlasted the client's timeout.

    `code` is the name of an error code, such as "UNKNOWN_TOPIC". With `outcome_unknown`, the request may have taken
    effect anyway. With `retriable`, it may succeed later.
    """

    def __init__(self, code: str, message: str, retriable: bool = False, outcome_unknown: bool = False):
        super().__init__(code, message, retriable, outcome_unknown)
        self.code, self.message, self.retriable, self.outcome_unknown = code, message, retriable, outcome_unknown

    def __str__(self) -> str:
        return f"{self.code}: {self.message}"


def from_wire(error: common_pb2.Error) -> HighwaterError:
    code = common_pb2.ErrorCode.DESCRIPTOR.values_by_number.get(error.code)
    name = code.name.removeprefix("ERROR_CODE_") if code else str(error.code)
    return HighwaterError(name, error.message, error.retriable, error.outcome_unknown)


def to_error(failure: Any) -> HighwaterError:
    """Converts a gRPC status. One without details comes from gRPC itself, or from a proxy."""
    status, error = rpc_status.from_call(failure), common_pb2.Error()
    if status and status.details and status.details[0].Unpack(error):
        return from_wire(error)
    is_connection = failure.code().name in CONNECTION_FAILURES
    return HighwaterError(failure.code().name, failure.details() or "", is_connection, is_connection)


def is_loopback(address: str) -> bool:
    """Returns whether HOST:PORT is on this machine. A name that can't be resolved may turn out to be anywhere."""
    try:
        found = socket.getaddrinfo(address.rpartition(":")[0].strip("[]"), None)
    except (OSError, UnicodeError):
        return False
    return all(ipaddress.ip_address(socket_address[0]).is_loopback for *_, socket_address in found)


class Stream:
    """A streaming call. A thread receives its responses, so that the caller can notice silence and failures."""

    def __init__(self, start: Callable[[Iterator[Any]], Any], responses_max: int = 0):
        self._requests: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self._responses: queue.Queue[Any] = queue.Queue(responses_max)
        self._call = start(iter(self._requests.get, None))
        self.has_responded = self.was_silent = False
        self.silence, self._heard_at = SILENCE_S, time.monotonic()
        self._process, self._has_ended = this_process(), False
        # Each of these gets a copy of all responses, and None at the end.
        self._observers: list[queue.SimpleQueue[Any]] = []
        threading.Thread(target=self._receive_all, daemon=True).start()

    def _receive_all(self) -> None:
        try:
            for response in self._call:
                self.silence = max(SILENCE_S, 0.9 * self.silence, 2 * (time.monotonic() - self._heard_at))
                self._tell_observers(response)
                self._responses.put(response)
                self._heard_at = time.monotonic()
            self._responses.put(None)
        except grpc.RpcError as failure:
            self._responses.put(to_error(failure))
        finally:
            self._has_ended = True
            self._tell_observers(None)

    def _tell_observers(self, response: Any) -> None:
        for observer in list(self._observers):
            observer.put(response)

    def is_inherited(self) -> bool:
        """Returns whether this process was forked from the one that owns the stream, and so lacks its threads."""
        return self._process != this_process()

    def check_process(self) -> None:
        if self.is_inherited():
            raise HighwaterError("CLOSED", "a loop and its jobs belong to the process that began it, not to a fork")

    def send(self, request: Any) -> None:
        self.check_process()
        self._requests.put(request)

    def ask(self, request: Any, find_answer: Callable[[Any], T | None]) -> T:
        """Sends a request, and waits for a response in which `find_answer` finds something. Any thread may call this.

        `receive` still returns all responses.
        """
        responses: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self._observers.append(responses)
        try:
            if not self._has_ended:
                self.send(request)
                with contextlib.suppress(queue.Empty):
                    while (response := responses.get(timeout=self.silence)) is not None:
                        if (answer := find_answer(response)) is not None:
                            return answer
        finally:
            self._observers.remove(responses)
        raise HighwaterError("UNAVAILABLE", "the stream to the broker has failed", outcome_unknown=True)

    def has_news(self) -> bool:
        """Returns whether a response waits, or is overdue."""
        return not self._responses.empty() or time.monotonic() > self._heard_at + self.silence

    def receive(self) -> Any:
        """Returns the next response, or None at the end. Raises the error that has ended the stream."""
        self.check_process()
        try:
            # The application may have kept the receiving thread from running, so that gets at least a moment.
            response = self._responses.get(timeout=max(self._heard_at + self.silence - time.monotonic(), 0.5))
        except queue.Empty:
            self.was_silent = True
            response = HighwaterError("UNAVAILABLE", f"the broker has been silent for {self.silence:.0f} s", True)
        if isinstance(response, HighwaterError):
            raise response
        self.has_responded = True
        return response

    def finish(self) -> Iterator[Any]:
        """Sends no more requests, and yields the remaining responses."""
        self._requests.put(None)
        yield from iter(self.receive, None)

    def cancel(self) -> None:
        if self.is_inherited():
            return
        self._requests.put(None)
        self._call.cancel()
        # The thread may be waiting for room.
        while not self._responses.empty():
            self._responses.get()


_open_loops: "weakref.WeakSet[Generator[Any, None, None]]" = weakref.WeakSet()


@atexit.register
def _end_open_loops() -> None:
    """Commits and leaves while gRPC's threads still run. A loop that runs on another thread can't be closed."""
    for items in list(_open_loops):
        with contextlib.suppress(ValueError):
            items.close()


class _Connection:
    """The channel of one process."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.channel: grpc.Channel | None = None


class Brokers:
    """The addresses of a cluster, and a channel to one of them. Threads can share it."""

    def __init__(
        self, addresses: Sequence[str], credentials: grpc.ChannelCredentials | None, timeout: float, may_use_proxy: bool
    ):
        self._addresses = random.SystemRandom().sample(addresses, len(addresses))
        self._credentials, self.timeout = credentials, timeout
        self._options = [*CHANNEL_OPTIONS, ("grpc.enable_http_proxy", int(may_use_proxy))]
        self._connection, self._is_closed = PerProcess(_Connection(), _Connection), False

    def _connect(self) -> grpc.Channel:
        if self._credentials is None:
            return grpc.insecure_channel(self._addresses[0], self._options)
        return grpc.secure_channel(self._addresses[0], self._credentials, self._options)

    def close(self) -> None:
        connection = self._connection.get()
        with connection.lock:
            if connection.channel is not None:
                connection.channel.close()
            connection.channel, self._is_closed = None, True

    def channel(self) -> grpc.Channel:
        connection = self._connection.get()
        with connection.lock:
            if self._is_closed:
                raise HighwaterError("CLOSED", "the client is closed")
            if connection.channel is None:
                connection.channel = self._connect()
            return connection.channel

    def fail_over(self, channel: grpc.Channel, error: HighwaterError, attempts: int) -> None:
        """Pauses after a failure on `channel`, and moves to the next broker unless another thread has done so."""
        connection = self._connection.get()
        with connection.lock:
            if connection.channel is channel:
                log.warning("%s: %s; trying again", self._addresses[0], error)
                self._addresses = self._addresses[1:] + self._addresses[:1]
                # Other calls may still use the old channel. It is closed once they have ended.
                connection.channel = None
        time.sleep(min(0.05 * attempts, 1))

    def call(self, send: Callable[[grpc.Channel, float, bool], T]) -> T:
        """Repeats a call that can be repeated without harm.

        `send` gets a channel, a timeout in seconds, and whether an earlier attempt may have taken effect.
        """
        deadline, silence, attempts, may_be_applied = time.monotonic() + self.timeout, SILENCE_S, 0, False
        while True:
            channel, attempts = self.channel(), attempts + 1
            try:
                return send(channel, min(silence, max(deadline - time.monotonic(), 1)), may_be_applied)
            except grpc.RpcError as failure:
                error = to_error(failure)
            may_be_applied |= error.outcome_unknown
            if not error.retriable or time.monotonic() >= deadline:
                error.outcome_unknown = may_be_applied
                raise error
            if error.code == "DEADLINE_EXCEEDED":
                silence *= 2
            self.fail_over(channel, error, attempts)

    def stream(
        self, start: Callable[[grpc.Channel], Stream], consume: Callable[[Stream], Iterator[T]]
    ) -> Generator[T, None, None]:
        """Yields what `consume` yields, from one stream after the other, until it ends without an error.

        Gives up after the timeout only if no broker has ever responded, because the addresses are then probably wrong.
        """
        items = self._resume_streams(start, consume)
        _open_loops.add(items)
        return items

    def _resume_streams(
        self, start: Callable[[grpc.Channel], Stream], consume: Callable[[Stream], Iterator[T]]
    ) -> Generator[T, None, None]:
        deadline, silences, attempts = time.monotonic() + self.timeout, 0, 0
        while True:
            channel, attempts = self.channel(), attempts + 1
            stream, began = start(channel), time.monotonic()
            stream.silence = min(SILENCE_S * 2 ** max(silences - 1, 0), SILENCE_MAX_S)
            try:
                yield from consume(stream)
                return
            except HighwaterError as failure:
                error = failure
            finally:
                stream.cancel()
            if stream.has_responded:
                deadline, attempts = float("inf"), 1
            if not error.retriable or time.monotonic() >= deadline:
                raise error
            is_early = time.monotonic() - began < 4 * stream.silence
            silences = silences + 1 if stream.was_silent and is_early else 0
            self.fail_over(channel, error, attempts)
