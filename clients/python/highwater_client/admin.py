"""Administration of topics, consumer groups and queues."""

import functools
from collections.abc import Callable, Coroutine, Iterable, Mapping
from typing import Any, Concatenate, ParamSpec, TypeVar

from highwater.v1 import admin_pb2, coordinator_pb2, groups_pb2, queue_pb2
from highwater.v1.admin_pb2_grpc import AdminStub
from highwater.v1.groups_pb2_grpc import GroupsStub
from highwater.v1.queue_pb2_grpc import QueuesStub

from . import arguments
from .arguments import Duration, Position
from .connection import Brokers, Channel
from .descriptions import GroupInfo, PartitionInfo, QueueInfo, Redrive, TopicInfo, optional
from .errors import HighwaterError, from_wire, log
from .topics import fetch_topic, fetch_topics
from .waiting import ASYNCIO

P = ParamSpec("P")
T = TypeVar("T")

# The broker ends a redrive call after 30 s.
REDRIVE_CALL_S = 35.0
NOT_FOUND = {"UNKNOWN_TOPIC", "UNKNOWN_TOPIC_ID", "GROUP_ID_NOT_FOUND"}


class Admin:
    """The administrative methods of `Client`. A config can have a unit, as in `{"retention.ms": "7d"}`."""

    _brokers: Brokers

    def create_topic(
        self, name: str, partitions: int = 0, replication_factor: int = 0, configs: Mapping[str, object] | None = None
    ) -> None:
        """Creates a topic unless it exists. 0 stands for the cluster's default.

        An existing topic is not changed, and needs no permission to create it.
        """
        request = admin_pb2.CreateTopicRequest(
            name=arguments.text("name", name),
            partitions=arguments.integer("partitions", partitions),
            replication_factor=arguments.integer("replication_factor", replication_factor),
            configs=arguments.configs(configs),
        )
        try:
            self._brokers.call(AdminStub, "CreateTopic", request)
        except HighwaterError as error:
            is_denied = error.code.endswith("_NOT_AUTHORIZED")
            if error.code != "TOPIC_ALREADY_EXISTS" and not (is_denied and fetch_topics(self._brokers, name)):
                raise

    def list_topics(self) -> list[str]:
        """Returns the names of the topics, without the cluster's internal ones."""
        return sorted(topic.name for topic in fetch_topics(self._brokers) if not topic.name.startswith("__"))

    def describe_topic(self, name: str) -> TopicInfo:
        """Returns a topic's configs, and its partitions with their offsets."""
        topic = fetch_topic(self._brokers, name)
        request = admin_pb2.DescribePartitionsRequest(topic_id=topic.topic_id)
        logs = self._brokers.call(AdminStub, "DescribePartitions", request).partitions
        offsets = {at.partition: (at.log_start_offset, at.high_watermark) for at in logs if not at.HasField("error")}
        partitions = []
        for at in topic.partitions:
            start, end = offsets.get(at.partition, (None, None))
            partitions.append(
                PartitionInfo(at.partition, optional(at, "leader"), at.replicas[:], at.isr[:], start, end)
            )
        configs = {key: value for key, value in topic.configs.items() if key not in topic.defaulted_configs}
        return TopicInfo(topic.name, partitions, configs)

    def alter_topic(self, name: str, *, partitions: int = 0, configs: Mapping[str, object] | None = None) -> None:
        """Raises the number of partitions, sets configs, or both. A config with the value None gets its default."""
        changed, unset = _split_configs(configs)
        arguments.integer("partitions", partitions)

        def attempt(channel: Channel, timeout: float, is_retry: bool) -> None:
            # The broker rejects a number of partitions that the topic has already.
            is_grown = partitions and len(fetch_topic(self._brokers, name).partitions) == partitions
            request = admin_pb2.AlterTopicRequest(
                name=name, partitions=0 if is_grown else partitions, set_configs=changed, unset_configs=unset
            )
            if request.partitions or changed or unset:
                channel.call(AdminStub, "AlterTopic", request, timeout)

        arguments.text("name", name)
        self._brokers.retry(attempt)

    def delete_topic(self, name: str) -> None:
        """Deletes a topic with all its records."""
        # With the id, a retry can't delete a newer topic of the same name.
        topic_id = fetch_topic(self._brokers, name).topic_id
        self._delete(AdminStub, "DeleteTopic", admin_pb2.DeleteTopicRequest(topic_id=topic_id))

    def list_groups(self) -> list[str]:
        """Returns the names of the consumer groups."""
        return self._list_groups(queues=False)

    def describe_group(self, name: str) -> GroupInfo:
        """Returns a consumer group with its members, its offsets and its lag."""
        request = groups_pb2.GetGroupRequest(group_id=arguments.text("name", name))
        return GroupInfo._from_wire(self._brokers.call(GroupsStub, "GetGroup", request))

    def lag(self, name: str) -> int | None:
        """Returns the lag of a consumer group or a queue. None: the leader of a partition did not respond."""
        request = groups_pb2.GetGroupRequest(group_id=arguments.text("name", name))
        response = self._brokers.call(GroupsStub, "GetGroup", request)
        if response.group.kind == coordinator_pb2.GROUP_KIND_SHARE:
            return self.describe_queue(name).lag
        return optional(response, "lag")

    def reset_offsets(
        self, name: str, topic: str, to: Position, *, partitions: Iterable[int] | None = None, dry_run: bool = False
    ) -> dict[int, int]:
        """Sets where a consumer group or a queue continues in a topic. It must have no members.

        `to` is "earliest", "latest", an offset, a `datetime`, or an age such as "1h". Returns the offsets by partition.
        """
        request = groups_pb2.ResetOffsetsRequest(
            group_id=arguments.text("name", name),
            topic=arguments.text("topic", topic),
            partitions=arguments.partition_numbers(partitions),
            to=arguments.position("to", to),
            dry_run=dry_run,
        )
        return {at.partition: at.after for at in self._brokers.call(GroupsStub, "ResetOffsets", request).partitions}

    def delete_group(self, name: str) -> None:
        """Deletes a consumer group and its offsets. It must have no members."""
        request = coordinator_pb2.DeleteGroupRequest(group_id=arguments.text("name", name))
        self._delete(GroupsStub, "DeleteGroup", request)

    def create_queue(
        self,
        name: str,
        *topics: str,
        start: Position = "earliest",
        ordered: bool = False,
        attempts: int | None = None,
        lock_duration: Duration | None = None,
        backoff: Duration | None = None,
        dead_letter_topic: str | None = None,
        configs: Mapping[str, object] | None = None,
    ) -> None:
        """Creates a queue on existing topics, unless it exists. Fails with CONFLICT if it has other configs.

        - `ordered`: delivers a record only after the earlier ones of its key are finished.
        - `attempts`: the number of deliveries after which a record becomes a dead letter.
        - `backoff`: the delay of the first redelivery. It doubles with each further one.
        - `dead_letter_topic`: is created if it is missing. The default is `dlq.NAME`.
        """
        named = {
            "share.ordering": "key" if ordered else None,
            "share.delivery.count.limit": None if attempts is None else arguments.integer("attempts", attempts, 1),
            "share.record.lock.duration.ms": (
                None if lock_duration is None else arguments.milliseconds("lock_duration", lock_duration, "1s", "1h")
            ),
            "share.redelivery.backoff.ms": (
                None if backoff is None else arguments.milliseconds("backoff", backoff, most="1d")
            ),
            "errors.deadletterqueue.topic.name": dead_letter_topic,
        }
        request = groups_pb2.CreateQueueRequest(
            group_id=arguments.text("name", name),
            topics=arguments.topic_names(topics),
            start=arguments.position("start", start),
            configs=arguments.configs(configs) | _split_configs(named)[0],
        )
        for warning in self._call_groups("CreateQueue", request).warnings:
            log.warning("queue %r: %s", name, warning)

    def list_queues(self) -> list[str]:
        """Returns the names of the queues."""
        return self._list_groups(queues=True)

    def describe_queue(self, name: str) -> QueueInfo:
        """Returns a queue with its workers, its configs, its lag and the number of its dead letters."""
        request = groups_pb2.GetQueueRequest(group_id=arguments.text("name", name))
        return QueueInfo._from_wire(self._call_groups("GetQueue", request))

    def alter_queue(self, name: str, configs: Mapping[str, object]) -> None:
        """Sets configs of an existing queue. A config with the value None gets its default."""
        changed, unset = _split_configs(configs)
        # The broker would also store the configs for a misspelled name.
        self.describe_queue(name)
        request = queue_pb2.AlterGroupConfigsRequest(group_id=name, set=changed, unset=unset)
        self._brokers.call(QueuesStub, "AlterGroupConfigs", request)

    def redrive(
        self,
        name: str,
        *,
        max_records: int | None = None,
        republish: bool = False,
        skip_missing: bool = False,
        dry_run: bool = False,
    ) -> Redrive:
        """Delivers the dead letters of a queue again, to that queue only.

        If the log no longer has an original, the redrive stops there. With `republish` it publishes the dead letter's
        copy to the topic instead, and with `skip_missing` it goes on. After an error, another call continues the work.
        """
        request = groups_pb2.RedriveQueueRequest(
            group_id=arguments.text("name", name),
            records_max=0 if max_records is None else arguments.integer("max_records", max_records, 1),
            republish=republish,
            skip_missing=skip_missing,
            dry_run=dry_run,
        )

        def attempt(channel: Channel, timeout: float, is_retry: bool) -> Any:
            if is_retry and max_records and not dry_run:
                message = "the redrive was interrupted, and a retry could exceed max_records"
                raise HighwaterError("UNAVAILABLE", message, outcome_unknown=True)
            return channel.call(GroupsStub, "RedriveQueue", request, timeout)

        done = self._brokers.retry(attempt, silence=REDRIVE_CALL_S)
        if done.HasField("error"):
            error, handled = from_wire(done.error), done.redriven + done.republished + done.skipped
            message = f"the redrive has stopped after {handled} dead letters; call it again: {error.message}"
            raise HighwaterError(error.code, message, error.retriable, outcome_unknown=True)
        return Redrive(done.redriven, done.republished, done.skipped, done.missing, done.waiting)

    def delete_queue(self, name: str) -> None:
        """Deletes a queue and its configs, but not its topics or its dead-letter topic. It must have no workers."""
        self._delete(GroupsStub, "DeleteQueue", groups_pb2.DeleteQueueRequest(group_id=arguments.text("name", name)))

    def _list_groups(self, queues: bool) -> list[str]:
        groups = self._brokers.call(GroupsStub, "ListGroups", coordinator_pb2.ListGroupsRequest()).groups
        return [group.group_id for group in groups if (group.kind == coordinator_pb2.GROUP_KIND_SHARE) == queues]

    def _call_groups(self, method: str, request: object) -> Any:
        return self._brokers.retry(lambda channel, timeout, _: channel.call(GroupsStub, method, request, timeout))

    def _delete(self, service: type, method: str, request: object) -> None:
        try:
            self._brokers.retry(lambda channel, timeout, _: channel.call(service, method, request, timeout))
        except HighwaterError as error:
            # An earlier attempt, whose response was lost, has deleted it.
            if not (error.code in NOT_FOUND and error.outcome_unknown):
                raise


def _split_configs(configs: Mapping[str, object] | None) -> tuple[dict[str, str], list[str]]:
    """Returns the configs to set, and the names of those whose value is None."""
    converted = arguments.configs(configs)
    unset = [key for key, value in (configs or {}).items() if value is None]
    return {key: value for key, value in converted.items() if key not in unset}, unset


def _awaitable(
    method: Callable[Concatenate[Admin, P], T],
) -> Callable[Concatenate["AsyncAdmin", P], Coroutine[Any, Any, T]]:
    @functools.wraps(method)
    async def call(self: "AsyncAdmin", /, *positional: P.args, **named: P.kwargs) -> T:
        admin = Admin()
        admin._brokers = self._brokers
        return await ASYNCIO.offload(lambda: method(admin, *positional, **named))

    return call


class AsyncAdmin:
    """The administrative methods of `AsyncClient`."""

    _brokers: Brokers

    create_topic = _awaitable(Admin.create_topic)
    list_topics = _awaitable(Admin.list_topics)
    describe_topic = _awaitable(Admin.describe_topic)
    alter_topic = _awaitable(Admin.alter_topic)
    delete_topic = _awaitable(Admin.delete_topic)
    list_groups = _awaitable(Admin.list_groups)
    describe_group = _awaitable(Admin.describe_group)
    lag = _awaitable(Admin.lag)
    reset_offsets = _awaitable(Admin.reset_offsets)
    delete_group = _awaitable(Admin.delete_group)
    create_queue = _awaitable(Admin.create_queue)
    list_queues = _awaitable(Admin.list_queues)
    describe_queue = _awaitable(Admin.describe_queue)
    alter_queue = _awaitable(Admin.alter_queue)
    redrive = _awaitable(Admin.redrive)
    delete_queue = _awaitable(Admin.delete_queue)
