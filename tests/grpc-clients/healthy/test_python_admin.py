"""The administrative methods of the Python client."""

import itertools

import pytest

from cluster import until
from generated import highwater_client
from styles import fill, numbers

HighwaterError = highwater_client.HighwaterError


def test_topics(python, name):
    python.create_topic(name, 2, configs={"retention.ms": "2d", "retention.bytes": "1GiB"})
    python.publish(name, "", partition=1)
    for _ in range(2):
        python.alter_topic(name, partitions=3, configs={"retention.bytes": None, "max.message.bytes": 4096})
    topic = python.describe_topic(name)
    assert topic.configs == {"retention.ms": "172800000", "max.message.bytes": "4096"}
    assert [at.partition for at in topic.partitions] == [0, 1, 2]
    assert (topic.partitions[1].start_offset, topic.partitions[1].end_offset) == (0, 1)
    assert all(at.leader in at.replicas for at in topic.partitions)
    assert name in python.list_topics()
    python.delete_topic(name)
    assert name not in python.list_topics()
    for call in python.describe_topic, python.delete_topic:
        with pytest.raises(HighwaterError, match="^UNKNOWN_TOPIC"):
            call(name)


def test_groups(new_client, name):
    python = new_client(client_id="reporting")
    fill(python, name, 10)
    assert python.reset_offsets(name, name, to=4) == {0: 4}
    subscription = python.subscribe(name, name)
    for record in subscription:
        [member] = python.describe_group(name).members
        assert (record.offset, member.client_id, member.partitions) == (4, "reporting", [(name, 0)])
        with pytest.raises(HighwaterError, match="^NON_EMPTY_GROUP"):
            python.reset_offsets(name, name, "earliest")
        subscription.stop()
    until("no members", lambda: not python.describe_group(name).members)
    assert python.reset_offsets(name, name, "latest", dry_run=True) == {0: 10}
    assert python.describe_group(name).partitions == {(name, 0): highwater_client.GroupProgress(5, 10, 5)}
    assert python.lag(name) == 5
    assert name in python.list_groups() and name not in python.list_queues()
    python.delete_group(name)
    for call in python.lag, python.delete_group:
        with pytest.raises(HighwaterError, match="^GROUP_ID_NOT_FOUND"):
            call(name)


def test_queues(python, name):
    fill(python, name, 3)
    for _ in range(2):
        python.create_queue(name, name, start=1, ordered=True, attempts=2, lock_duration="1m")
    with pytest.raises(HighwaterError, match="^CONFLICT"):
        python.create_queue(name, name, attempts=7)
    python.alter_queue(name, {"share.redelivery.backoff.ms": "2s", "share.ordering": None})
    queue = python.describe_queue(name)
    assert (queue.lag, queue.dead_letter_topic, queue.dead_letters) == (2, f"dlq.{name}", 0)
    assert queue.configs["share.redelivery.backoff.ms"] == "2000" and "share.ordering" not in queue.configs
    assert queue.configs["share.record.lock.duration.ms"] == "60000"
    for job in itertools.islice(python.work(name, name), 2):
        job.reject()
    until("two dead letters", lambda: python.describe_queue(name).dead_letters == 2 and python.lag(name) == 0)
    assert python.redrive(name, dry_run=True).redriven == 2
    assert python.redrive(name, max_records=1) == highwater_client.Redrive(1, 0, 0, 0, 0)
    assert numbers(job.record for job in itertools.islice(python.work(name, name), 1)) == [1]
    assert name in python.list_queues() and name not in python.list_groups()
    until("no workers", lambda: not python.describe_queue(name).workers)
    with pytest.raises(HighwaterError, match="^CONFLICT.*is a queue"):
        python.delete_group(name)
    python.delete_queue(name)
    with pytest.raises(HighwaterError, match="^GROUP_ID_NOT_FOUND"):
        python.alter_queue(name, {"share.ordering": "key"})
