"""Transactions, subscriptions by pattern and share groups, of a user who has authenticated and has only some
permissions.
"""

import asyncio
import functools

import aiokafka
import confluent_kafka
import kafka
import pytest
from confluent_kafka.admin import AclBindingFilter, AclOperation, ResourceType

from clients import Confluent, Record
from cluster import SOON_S, until
from jvm import JARS
from test_queues import configure
from test_security import ACL_FIELDS, Secured, python_settings, run_java

TRANSACTIONAL_ID_AUTHORIZATION_FAILED = 53


@pytest.fixture(scope="module")
def secured(binary, tmp_path_factory):
    running = Secured(binary, tmp_path_factory.mktemp("secured"))
    with running.serving():
        yield running


@pytest.fixture
def topic(secured, request):
    return secured.create_topic(f"topic-{abs(hash(request.node.name))}")


def commit_by_confluent(config, topic, transactional_id):
    producer = confluent_kafka.Producer({**config, "transactional.id": transactional_id})
    try:
        producer.init_transactions(SOON_S)
    except confluent_kafka.KafkaException as failure:
        return failure.args[0].code()
    producer.begin_transaction()
    producer.produce(topic, b"value")
    producer.commit_transaction(SOON_S)
    return 0


def commit_by_kafka_python(config, topic, transactional_id):
    producer = kafka.KafkaProducer(transactional_id=transactional_id, **python_settings(config))
    try:
        producer.init_transactions()
        producer.begin_transaction()
        producer.send(topic, b"value")
        producer.commit_transaction()
        return 0
    except kafka.errors.BrokerResponseError as failure:
        return failure.errno
    finally:
        producer.close(timeout=5)


def commit_by_aiokafka(config, topic, transactional_id):
    async def commit():
        producer = aiokafka.AIOKafkaProducer(transactional_id=transactional_id, **python_settings(config))
        try:
            await producer.start()
            async with producer.transaction():
                await producer.send(topic, b"value")
            return 0
        except aiokafka.errors.BrokerResponseError as failure:
            return failure.errno
        finally:
            await producer.stop()

    return asyncio.run(asyncio.wait_for(commit(), SOON_S))


# Each function commits a transaction with one record, and returns the number of the error, or 0.
COMMITS = {
    "confluent-kafka": commit_by_confluent,
    "kafka-python": commit_by_kafka_python,
    "aiokafka": commit_by_aiokafka,
}
if JARS:
    COMMITS["java"] = lambda config, *arguments: int(run_java(config, "transaction", *arguments))


@pytest.mark.parametrize("name", COMMITS)
def test_a_transaction_needs_the_permission_to_its_transactional_id(secured, topic, name):
    config = secured.by_password("SCRAM-SHA-512", encrypted=True)
    secured.allow(ResourceType.TOPIC, topic, AclOperation.WRITE)
    assert COMMITS[name](config, topic, f"of-{topic}") == TRANSACTIONAL_ID_AUTHORIZATION_FAILED
    secured.allow(ResourceType.TRANSACTIONAL_ID, f"of-{topic}", AclOperation.WRITE)
    assert COMMITS[name](config, topic, f"of-{topic}") == 0
    [record] = Confluent("").consume(topic, {0: 0}, 1, committed_only=True, **secured.as_admin())
    assert (record.offset, record.value) == (0, b"value")


def subscribe_by_confluent(config, pattern, group, protocol="classic"):
    consumer = confluent_kafka.Consumer(
        {**config, "group.id": group, "group.protocol": protocol, "auto.offset.reset": "earliest"}
    )
    try:
        consumer.subscribe([pattern])
        message = until("a record", lambda: consumer.poll(1))
        assert message.error() is None, message.error()
        return [it.topic for it in consumer.assignment()]
    finally:
        consumer.close()


def subscribe_by_kafka_python(config, pattern, group):
    consumer = kafka.KafkaConsumer(group_id=group, auto_offset_reset="earliest", **python_settings(config))
    try:
        consumer.subscribe(pattern=pattern)
        until("a record", lambda: consumer.poll(timeout_ms=1000))
        return [it.topic for it in consumer.assignment()]
    finally:
        consumer.close()


def subscribe_by_aiokafka(config, pattern, group):
    async def subscribe():
        consumer = aiokafka.AIOKafkaConsumer(group_id=group, auto_offset_reset="earliest", **python_settings(config))
        consumer.subscribe(pattern=pattern)
        async with consumer:
            await consumer.getone()
            return [it.topic for it in consumer.assignment()]

    return asyncio.run(asyncio.wait_for(subscribe(), SOON_S))


# Each function subscribes to a pattern, and returns the topics that are assigned when the first record comes.
SUBSCRIPTIONS = {
    "confluent-kafka": subscribe_by_confluent,
    # With KIP-848 the broker matches the pattern, and not the client.
    "confluent-kafka-new-protocol": functools.partial(subscribe_by_confluent, protocol="consumer"),
    "kafka-python": subscribe_by_kafka_python,
    "aiokafka": subscribe_by_aiokafka,
}
if JARS:
    SUBSCRIPTIONS["java"] = lambda config, *arguments: run_java(config, "pattern", *arguments).split()


@pytest.mark.parametrize("name", SUBSCRIPTIONS)
def test_a_pattern_matches_only_topics_that_the_user_may_see(secured, topic, name):
    for it in topic, secured.create_topic(f"{topic}-hidden"):
        Confluent("").produce(it, [Record(b"value")], **secured.as_admin())
    secured.allow(ResourceType.TOPIC, topic, AclOperation.READ)
    secured.allow(ResourceType.GROUP, f"group-{topic}", AclOperation.READ)
    config = secured.by_password("SCRAM-SHA-512", encrypted=True)
    assert SUBSCRIPTIONS[name](config, f"^{topic}.*", f"group-{topic}") == [topic]


def test_a_share_consumer_needs_the_permission_to_read_its_topic(secured, topic):
    Confluent("").produce(topic, [Record(b"value")], **secured.as_admin())
    configure(secured.as_admin(), topic, {})
    secured.allow(ResourceType.GROUP, topic, AclOperation.READ)
    secured.allow(ResourceType.TOPIC, topic, AclOperation.DESCRIBE)

    def poll():
        """Returns a value, the number of an error, or None."""
        try:
            return next((it.error().code() if it.error() else it.value() for it in consumer.poll(0.1)), None)
        except confluent_kafka.KafkaException as failure:
            return failure.args[0].code()

    with confluent_kafka.ShareConsumer({**secured.by_certificate("alice"), "group.id": topic}) as consumer:
        consumer.subscribe([topic])
        assert until("an error", poll) == confluent_kafka.KafkaError.TOPIC_AUTHORIZATION_FAILED
        secured.allow(ResourceType.TOPIC, topic, AclOperation.READ)
        until("the record", lambda: poll() == b"value")


def test_delete_on_the_cluster_allows_the_deletion_of_topics(secured, topic):
    alice = confluent_kafka.admin.AdminClient(secured.by_certificate("alice"))

    def deletion_error(name):
        failure = alice.delete_topics([name])[name].exception(SOON_S)
        return failure and failure.args[0].name()

    secured.allow(ResourceType.TOPIC, "missing", AclOperation.DESCRIBE)
    assert [deletion_error(name) for name in (topic, "secret")] == ["TOPIC_AUTHORIZATION_FAILED"] * 2
    assert deletion_error("missing") == "UNKNOWN_TOPIC_OR_PART"
    # Provisioning tools also create ACLs that have no effect.
    secured.allow(ResourceType.GROUP, topic, AclOperation.WRITE, AclOperation.CREATE)
    [acl] = secured.allow(ResourceType.BROKER, "kafka-cluster", AclOperation.DELETE)
    assert deletion_error(topic) is None
    [deleted] = secured.admin.delete_acls([AclBindingFilter(*(getattr(acl, name) for name in ACL_FIELDS))]).values()
    deleted.result(SOON_S)
