"""The entry point of the package."""

import base64
import functools
import threading
import uuid
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal

import grpc
from highwater.v1 import admin_pb2, admin_pb2_grpc, records_pb2_grpc
from highwater.v1 import records_pb2 as pb

from .connection import Brokers, HighwaterError, Stream, is_loopback, to_error
from .consumers import Subscription, Worker, log_stalls
from .processes import PerProcess
from .records import Data, Headers, Message, Record, Stored

Start = Literal["earliest", "latest"]
# The number of responses of Read that wait for the application.
READ_AHEAD = 4


@dataclass
class _Publisher:
    """The numbering of the publish requests of one process, by topic."""

    id: str = field(default_factory=lambda: uuid.uuid4().hex)
    locks: dict[str, threading.RLock] = field(default_factory=dict)
    last_sequences: dict[str, int] = field(default_factory=dict)


class Client:
    """A client of one cluster. Threads can share it. It connects with its first call.

    A forked process can use its parent's client. It gets a connection of its own, and a random publisher id.

    - `brokers`: addresses as HOST:PORT, in a list or separated by commas. The client uses only these.
    - `tls`: the result of `grpc.ssl_channel_credentials`.
    - `user` and `password`, or `token`: a function that returns a current JWT. They need `tls`, unless all brokers are
      on this machine.
    - `publisher_id`: the name under which the cluster numbers this client's publish requests, for seven days. The
      default is a random one. Programs that are started often can keep a name, which no other process uses meanwhile.
    - `timeout`: the seconds for which a call is retried. A stream is resumed forever once it has worked.

    All methods raise `HighwaterError`.
    """

    def __init__(
        self,
        brokers: str | Sequence[str],
        *,
        tls: grpc.ChannelCredentials | None = None,
        user: str | None = None,
        password: str = "",
        token: Callable[[], str] | None = None,
        publisher_id: str | None = None,
        timeout: float = 60,
    ):
        addresses = [address.strip() for address in (brokers.split(",") if isinstance(brokers, str) else brokers)]
        if not addresses or not all(":" in address for address in addresses):
            raise ValueError(f"expected brokers as HOST:PORT, got {brokers!r}")
        has_secret = bool(user or token)
        if has_secret and tls is None and (remote := [address for address in addresses if not is_loopback(address)]):
            raise ValueError(f"a password or a token must not be sent to {remote[0]} without encryption: pass `tls`")
        self._brokers = Brokers(addresses, tls, timeout, may_use_proxy=tls is not None or not has_secret)
        self._login, self._token = user and base64.b64encode(f"{user}:{password}".encode()).decode(), token
        # The cluster would take equal requests of two processes with one id for a retry, and store only one of them.
        self._publisher = PerProcess(_Publisher(publisher_id) if publisher_id else _Publisher(), _Publisher)

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the connection. Later calls fail with the code CLOSED."""
        self._brokers.close()

    def create_topic(
        self, name: str, partitions: int = 0, replication_factor: int = 0, configs: Mapping[str, object] | None = None
    ) -> None:
        """Creates a topic unless it exists. 0 stands for the cluster's default. An existing topic is not changed."""
        request = admin_pb2.CreateTopicRequest(name=name, partitions=partitions, replication_factor=replication_factor)
        request.configs.update({key: str(value) for key, value in (configs or {}).items()})
        try:
            self._call("CreateTopic", request, admin_pb2_grpc.AdminStub)
        except HighwaterError as error:
            if error.code != "TOPIC_ALREADY_EXISTS":
                raise

    def publish(self, topic: str, value: Data, *, key: Data = None, headers: Headers = ()) -> Stored:
        """Stores one record, like `publish_batch`."""
        return self.publish_batch(topic, [Message(value, key, headers)])[0]

    def publish_batch(self, topic: str, messages: Iterable[Message]) -> list[Stored]:
        """Stores all records once, or none of them. Returns when all in-sync replicas have them.

        Calls for one topic run one after the other, and each takes some milliseconds. So batches are much faster than
        single records. A batch has at most 16 MiB.
        """
        records = [message._to_wire() for message in messages]
        if not records:
            return []
        publisher = self._publisher.get()
        request = pb.PublishRequest(topic=topic, records=records, publisher_id=publisher.id)
        with publisher.locks.setdefault(topic, threading.RLock()):
            while True:
                # The number is put back only after a success. After a failure, only the cluster knows it.
                last = publisher.last_sequences.pop(topic, None)
                if last is None:
                    asked = pb.GetPublisherRequest(topic=topic, publisher_id=publisher.id)
                    last = self._call("GetPublisher", asked).last_sequence
                request.sequence = last + 1
                if response := self._brokers.call(functools.partial(self._try_sequence, request)):
                    publisher.last_sequences[topic] = request.sequence
                    return [Stored._from_wire(result) for result in response.results]

    def _try_sequence(self, request: pb.PublishRequest, channel: grpc.Channel, timeout: float, is_retry: bool) -> Any:
        """Returns None if another request has taken the number: a late one, or one of another process."""
        try:
            response = records_pb2_grpc.RecordsStub(channel).Publish(request, timeout, self._metadata())
        except grpc.RpcError as failure:
            error = to_error(failure)
            if error.code == "OUT_OF_ORDER_SEQUENCE" and not (is_retry and error.outcome_unknown):
                return None
            raise
        return None if response.is_duplicate and not is_retry else response

    def read(self, topic: str, *, start: Start = "earliest", follow: bool = False) -> Iterator[Record]:
        """Yields each committed record of a topic once, without a group. Stops at the end, unless `follow` is set."""
        request = pb.ReadRequest(topic=topic, start={start: True}, follow=follow, report_stalls=True)

        def open_stream(channel: grpc.Channel) -> Stream:
            read = records_pb2_grpc.RecordsStub(channel).Read
            return Stream(lambda _: read(request, metadata=self._metadata()), READ_AHEAD)

        def consume(stream: Stream) -> Iterator[Record]:
            for response in iter(stream.receive, None):
                log_stalls(response)
                yield from map(Record._from_wire, response.records)
                request.resume_token = response.resume_token

        return self._brokers.stream(open_stream, consume)

    def subscribe(
        self, group: str, *topics: str, start: Start = "earliest", processing_timeout: float = 300
    ) -> Subscription:
        """Joins a consumer group once the result is iterated, and yields the records of this member's partitions.

        A record is committed after the loop has asked for the next one, so `stop` ends a loop without a repeat, and
        `break` does not. Each record comes at least once.
        `start` applies where the group has no offset, or its next record was deleted. A member that takes over
        `processing_timeout` seconds for one record loses its partitions, and joins again.
        """
        join = pb.SubscribeJoin(group_id=group, topics=topics, offset_reset=f"OFFSET_RESET_{start.upper()}")
        join.processing_timeout_ms, join.report_stalls = round(processing_timeout * 1000), True
        return Subscription(self._brokers, self._stream_opener("Subscribe"), join)

    def work(self, queue: str, *topics: str) -> Worker:
        """Joins a queue once the result is iterated, and yields one job at a time.

        A job without another decision is accepted when the loop asks for the next one, and released after `break` or an
        exception. A queue that this worker creates begins at the earliest record, unless `share.auto.offset.reset` is
        set.

        So the loop must finish a job itself, and not hand it to a pool. For concurrency, run a loop in each thread.
        """
        join = pb.WorkJoin(group_id=queue, topics=topics, report_stalls=True)
        return Worker(self._brokers, self._stream_opener("Work"), join)

    def _metadata(self) -> list[tuple[str, str]]:
        if self._token:
            return [("authorization", f"Bearer {self._token()}")]
        return [("authorization", f"Basic {self._login}")] if self._login else []

    def _call(self, method: str, request: Any, stub: Any = records_pb2_grpc.RecordsStub) -> Any:
        return self._brokers.call(
            lambda channel, timeout, _: getattr(stub(channel), method)(request, timeout, self._metadata())
        )

    def _stream_opener(self, method: str) -> Callable[[grpc.Channel], Stream]:
        def open_stream(channel: grpc.Channel) -> Stream:
            call = getattr(records_pb2_grpc.RecordsStub(channel), method)
            return Stream(lambda requests: call(requests, metadata=self._metadata()))

        return open_stream
