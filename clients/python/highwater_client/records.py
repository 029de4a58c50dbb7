"""The records that an application publishes and reads."""

import functools
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from highwater.v1 import records_pb2 as pb

from . import arguments

Data = bytes | bytearray | memoryview | str | None
"""A key or a value. Text is encoded as UTF-8. None is null, which differs from an empty value."""

Headers = Mapping[str, Data] | Sequence[tuple[str, Data]]
"""A dict, or pairs of a name and a value. Several pairs can have the same name."""

# The numbers of protobuf fields. `PublishRequest` and `TopicRecords` have their records in the same field.
RECORDS_FIELD, KEY_FIELD, VALUE_FIELD = 2, 1, 2


def _encode(name: str, data: Data) -> bytes | None:
    if isinstance(data, str):
        return data.encode()
    if data is None or isinstance(data, bytes):
        return data
    if isinstance(data, bytearray | memoryview):
        return bytes(data)
    raise TypeError(f"{name} must be bytes, a str or None, not {type(data).__name__}; serialize it first")


def _encode_headers(headers: Headers) -> list[dict[str, Any]]:
    expected = "expected headers as a dict or as pairs of a name and a value"
    if not isinstance(headers, Iterable):
        raise TypeError(f"{expected}, got {headers!r}")
    encoded = []
    for pair in headers.items() if isinstance(headers, Mapping) else headers:
        if not isinstance(pair, tuple | list) or len(pair) != 2:
            raise TypeError(f"{expected}, got the item {pair!r}")
        name = arguments.text("the name of a header", pair[0])
        encoded.append({"name": name, "value": _encode(f"the value of the header {name!r}", pair[1])})
    return encoded


@functools.lru_cache(maxsize=8192)
def _field_prefix(field: int, length: int) -> bytes:
    """Returns what protobuf writes before so many bytes of a field: its tag, and the length as a varint."""
    prefix = bytearray([field << 3 | 2])
    while length >= 0x80:
        prefix.append(length & 0x7F | 0x80)
        length >>= 7
    return bytes([*prefix, length])


@functools.lru_cache(maxsize=8192)
def _prefix_of_bare_value(length: int) -> bytes:
    head = _field_prefix(VALUE_FIELD, length)
    return _field_prefix(RECORDS_FIELD, len(head) + length) + head


def encode_record(value: Data, key: Data, headers: Headers, partition: int | None, timestamp_ms: int | None) -> bytes:
    """Checks a record, and encodes it as an element of `records`. Appending the result to a request adds the record.

    The key and the value bypass the protobuf library, which would copy them several times.
    """
    head = b""
    if headers or partition is not None or timestamp_ms is not None:
        head = pb.PublishRecord(
            headers=_encode_headers(headers) if headers else None,
            partition=None if partition is None else arguments.integer("partition", partition),
            timestamp_ms=(
                None
                if timestamp_ms is None
                else arguments.integer("timestamp_ms", timestamp_ms, 0, arguments.INT64_MAX)
            ),
        ).SerializeToString()
    if key is not None:
        key = _encode("key", key) or b""
        head += _field_prefix(KEY_FIELD, len(key)) + key
    if value is None:
        return _field_prefix(RECORDS_FIELD, len(head)) + head
    if type(value) is not bytes:
        value = _encode("value", value) or b""
    if not head:
        return _prefix_of_bare_value(len(value)) + value
    head += _field_prefix(VALUE_FIELD, len(value))
    return _field_prefix(RECORDS_FIELD, len(head) + len(value)) + head + value


@dataclass(frozen=True, slots=True)
class Message:
    """A record to publish. Without a partition, the hash of the key chooses one, as in Kafka's Java client."""

    value: Data
    key: Data = None
    headers: Headers = ()
    partition: int | None = None
    timestamp_ms: int | None = None


@dataclass(frozen=True, slots=True)
class Stored:
    """Where a record is stored. After a retry, the broker may no longer know."""

    partition: int | None
    offset: int | None

    @classmethod
    def _from_wire(cls, result: pb.PublishResult) -> "Stored":
        partition = None if result.partition_unknown else result.partition
        return cls(partition, result.offset if result.HasField("offset") else None)


class Partition(NamedTuple):
    """A partition of a topic."""

    topic: str
    partition: int


class DeletedRange(NamedTuple):
    """Offsets from `start` to before `end`, which were deleted before the group read them."""

    topic: str
    partition: int
    start: int
    end: int


class Record:
    """A record that was read. Its timestamp is in milliseconds since 1970.

    A record decodes a field when it is asked for it, so it keeps the broker's whole response in memory: about 256 KiB.
    To keep a few records out of many, keep their fields, or a `copy.copy`.
    """

    __slots__ = ("_message",)
    __match_args__ = ("topic", "partition", "offset", "timestamp_ms", "key", "value", "headers")

    def __init__(
        self,
        topic: str,
        partition: int,
        offset: int,
        timestamp_ms: int,
        key: bytes | None,
        value: bytes | None,
        headers: Iterable[tuple[str, bytes | None]],
    ):
        self._message = pb.ReadRecord(
            topic=topic,
            partition=partition,
            offset=offset,
            timestamp_ms=timestamp_ms,
            key=key,
            value=value,
            headers=[pb.RecordHeader(name=name, value=data) for name, data in headers],
        )

    @property
    def topic(self) -> str:
        return self._message.topic

    @property
    def partition(self) -> int:
        return self._message.partition

    @property
    def offset(self) -> int:
        return self._message.offset

    @property
    def timestamp_ms(self) -> int:
        return self._message.timestamp_ms

    @property
    def key(self) -> bytes | None:
        return self._message.key or (b"" if self._message.HasField("key") else None)

    @property
    def value(self) -> bytes | None:
        return self._message.value or (b"" if self._message.HasField("value") else None)

    @property
    def headers(self) -> list[tuple[str, bytes | None]]:
        return [(header.name, header.value if header.HasField("value") else None) for header in self._message.headers]

    def _fields(self) -> tuple[object, ...]:
        return tuple(getattr(self, name) for name in self.__match_args__)

    def __eq__(self, other: object) -> bool:
        return self._fields() == other._fields() if isinstance(other, Record) else NotImplemented

    def __hash__(self) -> int:
        return hash((self.topic, self.partition, self.offset))

    def __repr__(self) -> str:
        return f"Record({', '.join(f'{name}={getattr(self, name)!r}' for name in self.__match_args__)})"

    def __reduce__(self) -> tuple[type["Record"], tuple[object, ...]]:
        return Record, self._fields()


def wrap_records(messages: Iterable[pb.ReadRecord]) -> list[Record]:
    records, new = [], Record.__new__
    for message in messages:
        record = new(Record)
        record._message = message
        records.append(record)
    return records
