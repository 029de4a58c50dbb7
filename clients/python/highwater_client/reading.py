"""Reads a topic without a group."""

import collections
import itertools
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from highwater.v1 import records_pb2 as pb

from . import arguments
from .arguments import Position
from .connection import Brokers, Channel
from .loops import Loop
from .records import Record, wrap_records
from .streams import Cursor, Stream, log_stalls
from .topics import fetch_topic
from .waiting import Monitor, Style

Positions = Position | Mapping[int, Position]
"""One position for all partitions, or one for each partition's number."""

READ_AHEAD_BYTES = 4 << 20


class _ReadStream(Stream):
    def __init__(self, monitor: Monitor, cursor: Cursor, request: pb.ReadRequest, end: pb.ReadStart | None):
        super().__init__(monitor, cursor)
        self.request, self.end_position = request, end
        self._waiting: collections.deque[tuple[Sequence[pb.ReadRecord], int]] = collections.deque()
        self._waiting_bytes = 0

    def _open(self, channel: Channel) -> Any:
        call: Any = channel.grpc.unary_stream("/highwater.v1.Records/Read")
        return call(self.request.SerializeToString(), metadata=channel.identity.metadata())

    def handle(self, data: bytes) -> None:
        response = pb.ReadResponse.FromString(data)
        log_stalls(response.stalls)
        self.request.resume_token = response.resume_token
        records: Sequence[pb.ReadRecord] = response.records
        if (end := self.end_position) is not None:
            field = "offset" if end.HasField("offset") else "timestamp_ms"
            records = list(itertools.takewhile(lambda record: getattr(record, field) < getattr(end, field), records))
        if records:
            self._waiting.append((records, len(data)))
            self._waiting_bytes += len(data)
        if len(records) < len(response.records):
            self.end(None)

    def is_full(self) -> bool:
        return self._waiting_bytes >= READ_AHEAD_BYTES

    def take(self) -> Sequence[pb.ReadRecord] | None:
        if not self._waiting:
            return None
        records, size = self._waiting.popleft()
        self._waiting_bytes -= size
        self.resume_if_paused()
        return records


def _by_partition(name: str, positions: Positions) -> Callable[[int], pb.ReadStart | None]:
    if not isinstance(positions, Mapping):
        position = arguments.position(name, positions)
        return lambda _: position
    return {arguments.integer("a partition", key): arguments.position(name, at) for key, at in positions.items()}.get


class ReadLoop(Loop[Record, _ReadStream]):
    """With an end, reads one partition after the other. So the broker sends little that lies behind the end."""

    def __init__(
        self,
        brokers: Brokers,
        topic: str,
        partitions: Iterable[int] | None,
        start: Positions,
        end: Positions | None,
        follow: bool,
        idle_timeout: float,
    ):
        if follow and end is not None:
            raise ValueError("a read can have `end` or `follow`, but not both")
        if isinstance(end, str) and end == "earliest":
            raise ValueError('end must be an offset, a time or "latest", not "earliest"')
        if partitions is None:
            partitions = next((named for named in (start, end) if isinstance(named, Mapping)), None)
        self._topic, self._follow = arguments.text("topic", topic), follow
        self._partitions = arguments.partition_numbers(partitions)
        self._start = _by_partition("start", start)
        self._end = None if end is None else _by_partition("end", end)
        # The partitions of each remaining call. An empty list stands for all.
        self._calls: collections.deque[list[int]] | None = None
        self._records: list[Record] = []
        super().__init__(brokers, idle_timeout)

    async def next(self, style: Style) -> list[Record] | None:
        self.check_process()
        if self._calls is None:
            self._calls = collections.deque(await style.offload(self._plan) if self._end else [self._partitions])
        self._records, self.cursor.position = self._records[self.cursor.position :], 0
        if self._records and not self.is_stopped:
            self.cursor.is_interrupted = False
            return self._records
        if (messages := await self.wait(style, _ReadStream.take)) is None:
            return None
        self.note_activity()
        self._records = wrap_records(messages)
        return self._records

    def _plan(self) -> list[list[int]]:
        partitions = self._partitions or range(len(fetch_topic(self.brokers, self._topic).partitions))
        return [[partition] for partition in partitions]

    def new_stream(self, previous: _ReadStream | None) -> _ReadStream | None:
        if previous and previous.error:
            return _ReadStream(self.monitor, self.cursor, previous.request, previous.end_position)
        if not self._calls:
            return None
        partitions = self._calls.popleft()
        request = pb.ReadRequest(
            topic=self._topic,
            partitions=[pb.PartitionStart(partition=number, start=self._start(number)) for number in partitions],
            start=None if partitions else self._start(0),
            follow=self._follow,
            report_stalls=True,
        )
        end = self._end(partitions[0]) if self._end else None
        return _ReadStream(self.monitor, self.cursor, request, None if end is None or end.latest else end)
