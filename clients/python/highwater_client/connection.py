"""Calls to any one of several brokers. After a failure, the next attempt goes to the next broker."""

import base64
import importlib.metadata
import ipaddress
import random
import socket
import threading
import time
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

import grpc

from .errors import HighwaterError, closed, from_status, log
from .processes import PerProcess

T = TypeVar("T")

try:
    VERSION = importlib.metadata.version("highwater-client")
except importlib.metadata.PackageNotFoundError:
    VERSION = "unknown"

# A broker sends a response on each stream about every 2 s, so one that is silent for this long is probably frozen. But
# a large message on a slow link looks the same, so the time doubles if attempts keep running into it.
SILENCE_S, SILENCE_MAX_S = 8.0, 128.0
CHANNEL_OPTIONS = [
    # Otherwise a new channel shares the connection of a failed one, and its back-off.
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.max_receive_message_length", -1),
    # The client retries by itself, and gRPC's own retries would keep a copy of each request.
    ("grpc.enable_retries", 0),
    ("grpc.primary_user_agent", f"highwater-python/{VERSION}"),
]


def is_loopback(address: str) -> bool:
    """Returns whether HOST:PORT is on this machine. A name that can't be resolved may turn out to be anywhere."""
    host = address.rpartition(":")[0].strip("[]")
    try:
        found = socket.getaddrinfo(host, None)
    except (OSError, UnicodeError):
        return False
    return all(ipaddress.ip_address(socket_address[0]).is_loopback for *_, socket_address in found)


class Identity:
    """What a client says about itself in each call."""

    def __init__(self, client_id: str, user: str | None, password: str, token: Callable[[], str] | None):
        self.client_id, self.has_secret, self._token = client_id, bool(user or token), token
        self._metadata = [("highwater-client-id", client_id)] if client_id else []
        if user and not token:
            login = base64.b64encode(f"{user}:{password}".encode()).decode()
            self._metadata.append(("authorization", f"Basic {login}"))

    def metadata(self) -> list[tuple[str, str]]:
        return [*self._metadata, ("authorization", f"Bearer {self._token()}")] if self._token else self._metadata


class Channel:
    """A connection to one broker. It is closed once nothing refers to it."""

    def __init__(self, channel: grpc.Channel, identity: Identity):
        self.grpc, self.identity = channel, identity
        self._stubs: dict[type, Any] = {}

    def call(self, service: type, method: str, request: object, timeout: float) -> Any:
        """Makes one attempt. `service` is the class of a generated stub."""
        if service not in self._stubs:
            self._stubs[service] = service(self.grpc)
        try:
            return getattr(self._stubs[service], method)(request, timeout, self.identity.metadata())
        except grpc.RpcError as failure:
            error = from_status(failure)
        raise error


class _Connection:
    """The channel of one process."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.channel: Channel | None = None


class Brokers:
    """The addresses of a cluster, and a channel to one of them. Threads can share it."""

    def __init__(
        self, addresses: Sequence[str], tls: grpc.ChannelCredentials | None, identity: Identity, timeout: float
    ):
        is_exposed = identity.has_secret and tls is None
        if is_exposed and (remote := [address for address in addresses if not is_loopback(address)]):
            raise ValueError(f"a password or a token must not be sent to {remote[0]} without encryption: pass `tls`")
        self._addresses = random.SystemRandom().sample(addresses, len(addresses))
        self._tls, self.identity, self.timeout = tls, identity, timeout
        self._options = [*CHANNEL_OPTIONS, ("grpc.enable_http_proxy", int(not is_exposed))]
        self._connection, self.is_closed = PerProcess(_Connection(), _Connection), False

    def _connect(self) -> grpc.Channel:
        if self._tls is None:
            return grpc.insecure_channel(self._addresses[0], self._options)
        return grpc.secure_channel(self._addresses[0], self._tls, self._options)

    def close(self) -> None:
        connection = self._connection.get()
        with connection.lock:
            if connection.channel is not None:
                connection.channel.grpc.close()
            connection.channel, self.is_closed = None, True

    def channel(self) -> Channel:
        connection = self._connection.get()
        with connection.lock:
            if self.is_closed:
                raise closed()
            if connection.channel is None:
                connection.channel = Channel(self._connect(), self.identity)
            return connection.channel

    def fail_over(self, channel: Channel, error: HighwaterError, attempts: int) -> None:
        """Pauses after a failure on `channel`, and moves to the next broker unless another thread has done so."""
        connection = self._connection.get()
        with connection.lock:
            if connection.channel is channel:
                log.warning("%s: %s; trying again", self._addresses[0], error)
                self._addresses = self._addresses[1:] + self._addresses[:1]
                # Other calls may still use the old channel. It is closed once they have ended.
                connection.channel = None
        time.sleep(min(0.05 * attempts, 1))

    def retry(
        self, attempt: Callable[[Channel, float, bool], T], deadline: float | None = None, silence: float = SILENCE_S
    ) -> T:
        """Repeats a call that can be repeated without harm.

        `attempt` gets a channel, a timeout in seconds, and whether an earlier attempt may have taken effect.
        """
        deadline = time.monotonic() + self.timeout if deadline is None else deadline
        attempts, may_be_applied = 0, False
        while True:
            attempts += 1
            try:
                channel = self.channel()
                return attempt(channel, min(silence, max(deadline - time.monotonic(), 1)), may_be_applied)
            except HighwaterError as failure:
                error = failure
            may_be_applied |= error.outcome_unknown
            if not error.retriable or time.monotonic() >= deadline:
                raise HighwaterError(error.code, error.message, error.retriable, may_be_applied)
            if error.code == "DEADLINE_EXCEEDED":
                silence *= 2
            self.fail_over(channel, error, attempts)

    def call(self, service: type, method: str, request: object, deadline: float | None = None) -> Any:
        """Repeats one request until it succeeds."""
        return self.retry(lambda channel, timeout, _: channel.call(service, method, request, timeout), deadline)
