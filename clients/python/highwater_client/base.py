"""What `Client` and `AsyncClient` have in common: their options, and the methods that don't wait."""

import functools
from collections.abc import Callable, Iterable
from typing import Generic, Literal, TypeVar

import grpc
from highwater.v1 import records_pb2 as pb

from . import arguments
from .arguments import Duration, Size
from .connection import Brokers, Identity
from .locks import WorkerOptions
from .loops import close_loops
from .membership import MemberOptions
from .processes import PerProcess
from .publisher import Publisher
from .reading import Positions, ReadLoop
from .records import DeletedRange, Partition
from .waiting import Style

Start = Literal["earliest", "latest"]
OnPartitions = Callable[[list[Partition]], object]

ReaderT = TypeVar("ReaderT")
SubscriptionT = TypeVar("SubscriptionT")
ProcessorT = TypeVar("ProcessorT")
WorkerT = TypeVar("WorkerT")


class BaseClient(Generic[ReaderT, SubscriptionT, ProcessorT, WorkerT]):
    # Each style names its own classes.
    _new_reader: Callable[[ReadLoop], ReaderT]
    _new_subscription: Callable[[Brokers, MemberOptions], SubscriptionT]
    _new_processor: Callable[[Brokers, MemberOptions, int], ProcessorT]
    _new_worker: Callable[[Brokers, WorkerOptions], WorkerT]

    def __init__(
        self,
        brokers: str | Iterable[str],
        *,
        tls: grpc.ChannelCredentials | None = None,
        user: str | None = None,
        password: str = "",
        token: Callable[[], str] | None = None,
        client_id: str = "",
        publisher_id: str | None = None,
        timeout: Duration = 60,
        buffer_bytes: Size = "32MiB",
    ):
        """The client connects with its first call.

        - `brokers`: addresses as HOST:PORT, in a list or separated by commas. The client uses only these.
        - `tls`: the result of `grpc.ssl_channel_credentials`.
        - `user` and `password`, or `token`: a function that returns a current JWT. They need `tls`, unless all brokers
          are on this machine.
        - `client_id`: the name under which operators see this client.
        - `publisher_id`: makes each request a transaction, which the cluster numbers under this name for seven days.
          Only one process at a time may use a name. A forked process does not inherit it.
        - `timeout`: the time for which a call is retried. A loop is resumed forever once it has worked.
        - `buffer_bytes`: publishing waits while so many bytes are not stored yet.
        """
        if not isinstance(tls, grpc.ChannelCredentials | None):
            raise TypeError(f"tls must be the result of grpc.ssl_channel_credentials(), not {type(tls).__name__}")
        if not isinstance(password, str):
            raise TypeError(f"password must be a str, not {type(password).__name__}")
        if user is not None and ":" in arguments.text("user", user):
            raise ValueError(f"user must be a name without a colon, such as 'alice', not {user!r}")
        if password and not user:
            raise ValueError("a password needs a `user`")
        if not arguments.text("client_id", client_id).isascii() or not client_id.isprintable():
            raise ValueError(f"client_id must consist of printable ASCII characters, not {client_id!r}")
        if publisher_id is not None:
            arguments.text("publisher_id", publisher_id)
        arguments.function("token", token)
        identity = Identity(client_id, user, password, token)
        self._brokers = Brokers(arguments.addresses(brokers), tls, identity, arguments.seconds("timeout", timeout))
        # The cluster would take equal requests of two processes with one id or token for a retry, and store only one.
        new_publisher = functools.partial(Publisher, self._brokers, arguments.size("buffer_bytes", buffer_bytes))
        self._publisher = PerProcess(new_publisher(publisher_id), new_publisher)

    async def _close(self, style: Style) -> None:
        publisher = self._publisher.get()
        publisher.stop_accepting()
        try:
            await publisher.flush(style)
        finally:
            try:
                await close_loops(style, self._brokers)
            finally:
                await style.offload(self._brokers.close)

    def read(
        self,
        topic: str,
        *,
        start: Positions = "earliest",
        end: Positions | None = None,
        partitions: Iterable[int] | None = None,
        follow: bool = False,
        idle_timeout: Duration | None = None,
    ) -> ReaderT:
        """Yields each committed record of a topic once, without a group. Stops at the end, unless `follow` is set.

        `start` and `end` are an offset, a `datetime`, an age such as "1h", or a dict of them by partition. Such a dict
        also selects the partitions. Each partition ends before its first record at or after `end`.
        The loop also ends after `idle_timeout` without a record.
        """
        idle = arguments.optional_seconds("idle_timeout", idle_timeout)
        return self._new_reader(ReadLoop(self._brokers, topic, partitions, start, end, follow, idle))

    def subscribe(
        self,
        group: str,
        *topics: str,
        start: Start = "earliest",
        auto_commit: bool = True,
        commit_interval: Duration = 1,
        idle_timeout: Duration | None = None,
        processing_timeout: Duration = 300,
        prefetch_bytes: Size = "16MiB",
        on_assigned: OnPartitions | None = None,
        on_revoked: OnPartitions | None = None,
        on_lost: OnPartitions | None = None,
        on_deleted: Callable[[DeletedRange], object] | None = None,
    ) -> SubscriptionT:
        """Joins a consumer group once the result is iterated, and yields the records of this member's partitions.

        Each record comes at least once. It is processed once the loop has asked for the next one, so `stop` ends a loop
        without a repeat, and `break` does not.

        - `start` applies where the group has no offset, or its next record was deleted.
        - `auto_commit`: commits the processed records every `commit_interval`, before a partition moves, and at the end
          of the loop. Without it, only `commit` does.
        - `idle_timeout`: ends the loop after this long without a record.
        - `processing_timeout`: a member that takes longer for one record or batch loses its partitions, and rejoins.
        - `on_assigned`, `on_revoked`: get a list of partitions, between two records. `on_revoked` can still commit.
        - `on_lost`: replaces `on_revoked` for the partitions of a failed stream, which can't be committed any more.
        - `on_deleted`: gets offsets that were deleted before the group read them. The default logs a warning.
        """
        interval = arguments.seconds("commit_interval", commit_interval)
        options = MemberOptions(
            self._subscribe_join(group, topics, start, processing_timeout),
            arguments.size("prefetch_bytes", prefetch_bytes),
            interval if auto_commit else None,
            arguments.optional_seconds("idle_timeout", idle_timeout),
            on_assigned,
            on_revoked,
            on_lost,
            on_deleted,
        )
        return self._new_subscription(self._brokers, options)

    def process(
        self,
        group: str,
        *topics: str,
        start: Start = "earliest",
        max_records: int = 500,
        idle_timeout: Duration | None = None,
        processing_timeout: Duration = 300,
        prefetch_bytes: Size = "16MiB",
        on_assigned: OnPartitions | None = None,
        on_revoked: OnPartitions | None = None,
        on_deleted: Callable[[DeletedRange], object] | None = None,
    ) -> ProcessorT:
        """Joins a consumer group as `subscribe` does, and yields transactions of up to `max_records` records.

        What a transaction publishes is stored together with the offsets of its records, so each record leads to its
        output exactly once. The loop commits a transaction when it asks for the next one. After `break` or an
        exception, nothing of it is stored.

        After a transaction that fails, or whose outcome is unknown, `on_revoked` and `on_assigned` are called. So state
        that `on_assigned` loads from the output matches the records that follow.
        """
        options = MemberOptions(
            self._subscribe_join(group, topics, start, processing_timeout),
            arguments.size("prefetch_bytes", prefetch_bytes),
            commit_interval=None,
            idle_timeout=arguments.optional_seconds("idle_timeout", idle_timeout),
            on_assigned=on_assigned,
            on_revoked=on_revoked,
            on_lost=None,
            on_deleted=on_deleted,
        )
        return self._new_processor(self._brokers, options, max_records)

    def _subscribe_join(
        self, group: str, topics: tuple[str, ...], start: Start, processing_timeout: Duration
    ) -> pb.SubscribeJoin:
        if start not in ("earliest", "latest"):
            raise ValueError(f'start must be "earliest" or "latest", not {start!r}; `reset_offsets` sets other starts')
        return pb.SubscribeJoin(
            group_id=arguments.text("group", group),
            topics=arguments.topic_names(topics),
            offset_reset=f"OFFSET_RESET_{start.upper()}",
            client_id=self._brokers.identity.client_id,
            processing_timeout_ms=arguments.milliseconds("processing_timeout", processing_timeout, least="1ms"),
            report_stalls=True,
        )

    def work(
        self,
        queue: str,
        *topics: str,
        prefetch: int = 0,
        prefetch_bytes: Size = "16MiB",
        processing_timeout: Duration = 300,
        idle_timeout: Duration | None = None,
    ) -> WorkerT:
        """Returns a worker of a queue. Give its `run` a handler, or iterate over it to get one job at a time.

        A job without another decision is accepted when the loop asks for the next one, and released after `break` or an
        exception. So the loop must finish a job itself, and not hand it to a pool. A queue that this worker creates
        begins at the earliest record, unless `share.auto.offset.reset` is set.

        - `prefetch`: the number of jobs that are locked beyond those in progress, within about `prefetch_bytes`. Short
          jobs run much faster with some hundreds. But no other worker can take these jobs meanwhile.
        - `processing_timeout`: the client renews the lock of a job for this long.
        - `idle_timeout`: ends the work after this long without a job.
        """
        join = pb.WorkJoin(
            group_id=arguments.text("queue", queue),
            topics=arguments.topic_names(topics),
            client_id=self._brokers.identity.client_id,
            report_stalls=True,
        )
        options = WorkerOptions(
            join,
            arguments.integer("prefetch", prefetch),
            arguments.size("prefetch_bytes", prefetch_bytes),
            arguments.seconds("processing_timeout", processing_timeout),
            arguments.optional_seconds("idle_timeout", idle_timeout),
        )
        return self._new_worker(self._brokers, options)
