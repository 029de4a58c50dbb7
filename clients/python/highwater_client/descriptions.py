"""What the administrative calls return. A number is None if the broker could not determine it."""

from dataclasses import dataclass
from typing import Any

from .records import Partition


def optional(message: Any, field: str) -> int | None:
    return getattr(message, field) if message.HasField(field) else None


@dataclass(frozen=True)
class PartitionInfo:
    """`end_offset` is the high watermark."""

    partition: int
    leader: int | None
    replicas: list[int]
    in_sync_replicas: list[int]
    start_offset: int | None
    end_offset: int | None


@dataclass(frozen=True)
class TopicInfo:
    """`configs` has those that are set on the topic."""

    name: str
    partitions: list[PartitionInfo]
    configs: dict[str, str]


@dataclass(frozen=True)
class MemberInfo:
    """A member of a consumer group, or a worker of a queue."""

    member_id: str
    client_id: str
    host: str
    partitions: list[Partition]

    @classmethod
    def _from_wire(cls, member: Any) -> "MemberInfo":
        partitions = [Partition(named.topic, named.partition) for named in member.assignment]
        return cls(member.member_id, member.client_id, member.client_host, partitions)


@dataclass(frozen=True)
class GroupProgress:
    """`committed_offset` is that of the next record to read, or None if the group has committed none."""

    committed_offset: int | None
    end_offset: int | None
    lag: int | None


@dataclass(frozen=True)
class GroupInfo:
    """A consumer group. `lag` is the number of offsets that it has not committed."""

    name: str
    state: str
    members: list[MemberInfo]
    partitions: dict[Partition, GroupProgress]
    lag: int | None

    @classmethod
    def _from_wire(cls, response: Any) -> "GroupInfo":
        partitions = {
            Partition(at.topic, at.partition): GroupProgress(
                optional(at, "committed_offset"), optional(at, "end_offset"), optional(at, "lag")
            )
            for at in response.partitions
        }
        members = [MemberInfo._from_wire(member) for member in response.members]
        return cls(response.group.group_id, response.group.state, members, partitions, optional(response, "lag"))


@dataclass(frozen=True)
class QueueProgress:
    """`lag` counts the unfinished records. Workers hold `locked` of them, and `delayed` wait for their time."""

    lag: int | None
    locked: int
    delayed: int


@dataclass(frozen=True)
class QueueInfo:
    """A queue. `lag` counts its unfinished records, and `dead_letters` those that wait for a redrive."""

    name: str
    state: str
    workers: list[MemberInfo]
    partitions: dict[Partition, QueueProgress]
    lag: int | None
    configs: dict[str, str]
    dead_letter_topic: str | None
    dead_letters: int | None

    @classmethod
    def _from_wire(cls, response: Any) -> "QueueInfo":
        partitions = {
            Partition(at.topic, at.partition): QueueProgress(optional(at, "lag"), at.status.locked, at.status.delayed)
            for at in response.partitions
        }
        return cls(
            response.group.group_id,
            response.group.state,
            [MemberInfo._from_wire(member) for member in response.members],
            partitions,
            optional(response, "lag"),
            dict(response.configs),
            response.dead_letter_topic or None,
            optional(response, "dead_letters"),
        )


@dataclass(frozen=True)
class Redrive:
    """Counts the dead letters of a redrive by their outcome.

    The log no longer has the originals of the `missing` ones. The redrive has stopped at the first of them, and
    `waiting` counts the dead letters behind it.
    """

    redriven: int
    republished: int
    skipped: int
    missing: int
    waiting: int
