"""The records that an application publishes and reads."""

from collections.abc import Sequence
from dataclasses import dataclass

from highwater.v1 import records_pb2 as pb

Data = bytes | str | None
"""A key or a value. Text is encoded as UTF-8. None is null, which differs from an empty value."""


def _encode(data: Data) -> bytes | None:
    return data.encode() if isinstance(data, str) else data


@dataclass(frozen=True)
class Message:
    """A record to publish. Without a partition, the hash of the key chooses one, as in Kafka's Java client."""

    value: Data
    key: Data = None
    headers: Sequence[tuple[str, Data]] = ()
    partition: int | None = None
    timestamp_ms: int | None = None

    def _to_wire(self) -> pb.PublishRecord:
        return pb.PublishRecord(
            key=_encode(self.key),
            value=_encode(self.value),
            headers=[pb.RecordHeader(name=name, value=_encode(value)) for name, value in self.headers],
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
