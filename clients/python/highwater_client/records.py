"""The records that an application publishes and reads."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from highwater.v1 import records_pb2 as pb

Data = bytes | str | None
"""A key or a value. Text is encoded as UTF-8. None is null, which differs from an empty value."""

Headers = Mapping[str, Data] | Sequence[tuple[str, Data]]
"""A dict, or pairs of a name and a value. Several pairs can have the same name."""


def _encode(data: Data) -> bytes | None:
    return data.encode() if isinstance(data, str) else data


def _encode_headers(headers: Headers) -> Iterator[pb.RecordHeader]:
    for pair in headers.items() if isinstance(headers, Mapping) else headers:
        # A text of two characters would unpack into a name and a value.
        if isinstance(pair, str | bytes):
            raise TypeError(f"expected headers as a dict or as pairs of a name and a value, got the item {pair!r}")
        name, value = pair
        yield pb.RecordHeader(name=name, value=_encode(value))


@dataclass(frozen=True)
class Message:
    """A record to publish. Without a partition, the hash of the key chooses one, as in Kafka's Java client."""

    value: Data
    key: Data = None
    headers: Headers = ()
    partition: int | None = None
    timestamp_ms: int | None = None

    def _to_wire(self) -> pb.PublishRecord:
        return pb.PublishRecord(
            key=_encode(self.key),
            value=_encode(self.value),
            headers=list(_encode_headers(self.headers)),
            partition=self.partition,
            timestamp_ms=self.timestamp_ms,
        )


@dataclass(frozen=True)
class Stored:
    """Where a record is stored. After a retry of a batch of over 140 records, the broker may no longer know."""

    partition: int | None
    offset: int | None

    @classmethod
    def _from_wire(cls, result: pb.PublishResult) -> "Stored":
        partition = None if result.partition_unknown else result.partition
        return cls(partition, result.offset if result.HasField("offset") else None)


@dataclass(frozen=True)
class Record:
    """A record that was read. Its timestamp is in milliseconds since 1970."""

    topic: str
    partition: int
    offset: int
    timestamp_ms: int
    key: bytes | None
    value: bytes | None
    headers: list[tuple[str, bytes | None]]

    @classmethod
    def _from_wire(cls, record: pb.ReadRecord) -> "Record":
        return cls(
            record.topic,
            record.partition,
            record.offset,
            record.timestamp_ms,
            record.key if record.HasField("key") else None,
            record.value if record.HasField("value") else None,
            [(header.name, header.value if header.HasField("value") else None) for header in record.headers],
        )
