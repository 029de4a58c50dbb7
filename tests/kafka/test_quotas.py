"""Quotas: each client is held to its rate, hears how long it has to wait, and stays a member of its group."""

import itertools
import json
import time

import confluent_kafka
import kafka
import pytest
from kafka.protocol.admin import AlterClientQuotasRequest, DescribeClientQuotasRequest

from cluster import SOON_S, until

# Bytes per second. A client that was idle may use the quota of 10 seconds in one burst.
RATE = 50_000
BURST = 10 * RATE
# The first record alone exceeds the burst. So a client is told to wait even if it is slower than its quota.
RECORDS = [bytes(BURST + 2 * RATE)] + [bytes(2_500)] * 60
TOTAL = sum(map(len, RECORDS))
COUNT = len(RECORDS)
BATCH = 12_500
# kafka-python forgets the waits that are older than two such windows.
KEEP_METRICS = {"metrics_sample_window_ms": 3_600_000}

numbers = itertools.count()


@pytest.fixture
def limit(cluster):
    """Sets quotas for a client id that nobody else uses, and returns it."""
    client_id = f"limited-{next(numbers)}"

    def set_quotas(**quotas):
        cluster.command("quota", "set", "--for-client-id", client_id, *(f"{key}={it}" for key, it in quotas.items()))
        return client_id

    yield set_quotas
    cluster.command("quota", "delete", "--for-client-id", client_id)


def longest_wait(client):
    """The longest time that kafka-python was told to wait, in seconds."""
    return max(group.get("throttle-time-max", 0) for group in client.metrics().values()) / 1000


def produce_by_confluent(bootstrap, topic, client_id):
    waits = [0]
    config = {"bootstrap.servers": bootstrap, "client.id": client_id, "batch.size": BATCH, "linger.ms": 20}
    producer = confluent_kafka.Producer({**config, "throttle_cb": lambda event: waits.append(event.throttle_time)})
    for record in RECORDS:
        producer.produce(topic, record)
        producer.poll(0)
    assert producer.flush(SOON_S) == 0
    return max(waits)


def produce_by_kafka_python(bootstrap, topic, client_id):
    producer = kafka.KafkaProducer(
        bootstrap_servers=bootstrap, client_id=client_id, batch_size=BATCH, linger_ms=20, **KEEP_METRICS
    )
    sent = [producer.send(topic, record) for record in RECORDS]
    for it in sent:
        it.get(SOON_S)
    told = longest_wait(producer)
    producer.close()
    return told


def consume_by_confluent(bootstrap, topic, client_id):
    waits = [0]
    config = {"bootstrap.servers": bootstrap, "client.id": client_id, "group.id": client_id}
    consumer = confluent_kafka.Consumer({**config, "throttle_cb": lambda event: waits.append(event.throttle_time)})
    consumer.assign([confluent_kafka.TopicPartition(topic, 0, 0)])
    read = []

    def all_read():
        read.extend(it for it in consumer.consume(COUNT, timeout=0.5) if it.error() is None)
        return len(read) == COUNT

    until("all records", all_read)
    consumer.close()
    return max(waits)


def consume_by_kafka_python(bootstrap, topic, client_id):
    consumer = kafka.KafkaConsumer(bootstrap_servers=bootstrap, client_id=client_id, group_id=None, **KEEP_METRICS)
    partition = kafka.TopicPartition(topic, 0)
    consumer.assign([partition])
    consumer.seek(partition, 0)
    read = []

    def all_read():
        read.extend(it for records in consumer.poll(timeout_ms=500).values() for it in records)
        return len(read) == COUNT

    until("all records", all_read)
    told = longest_wait(consumer)
    consumer.close()
    return told


@pytest.mark.parametrize("produce", [produce_by_confluent, produce_by_kafka_python])
def test_a_producer_is_held_to_its_rate_and_told_to_wait(cluster, new_topic, limit, produce):
    client_id, topic = limit(producer_byte_rate=RATE), new_topic()
    began = time.monotonic()
    told_s = produce(cluster.kafka, topic, client_id)
    # The client does not wait after its last batch.
    assert time.monotonic() - began >= 0.9 * (TOTAL - BURST - 2 * BATCH) / RATE
    assert told_s > 0


@pytest.mark.parametrize("consume", [consume_by_confluent, consume_by_kafka_python])
def test_a_consumer_is_held_to_its_rate_and_told_to_wait(cluster, new_topic, limit, consume):
    client_id, topic = limit(consumer_byte_rate=RATE), new_topic()
    produce_by_confluent(cluster.kafka, topic, "unlimited")
    began = time.monotonic()
    told_s = consume(cluster.kafka, topic, client_id)
    # A response has the records of one second at most, and the client does not wait after the last one.
    assert time.monotonic() - began >= 0.9 * (TOTAL - BURST - RATE) / RATE
    assert told_s > 0


def test_a_throttled_consumer_stays_a_member_of_its_group(cluster, new_topic, limit):
    """The consumer has to wait for longer than its session lasts. Its heartbeats use another connection."""
    topic = new_topic()
    producer = confluent_kafka.Producer({"bootstrap.servers": cluster.kafka})
    for _ in range(3):
        producer.produce(topic, bytes(450_000))
        assert producer.flush(SOON_S) == 0
    client_id = limit(consumer_byte_rate=50_000)
    config = {"bootstrap.servers": cluster.kafka, "client.id": client_id, "group.id": client_id}
    config |= {"auto.offset.reset": "earliest", "session.timeout.ms": 6000, "heartbeat.interval.ms": 1000}
    waits, assigned, revoked, read = [0], [], [], []
    consumer = confluent_kafka.Consumer({**config, "throttle_cb": lambda event: waits.append(event.throttle_time)})
    consumer.subscribe(
        [topic], on_assign=lambda _, them: assigned.append(them), on_revoke=lambda _, them: revoked.append(them)
    )

    def all_read():
        message = consumer.poll(0.5)
        read.extend([message] if message is not None and message.error() is None else [])
        return len(read) == 3

    until("all records", all_read)
    assert max(waits) > 6, waits
    assert (len(assigned), revoked) == (1, [])
    consumer.close()


def test_a_client_is_held_to_its_share_of_a_cpu(cluster, new_topic, limit):
    """It waits for a second at most, so that the heartbeats of members arrive in time."""
    client_id, topic = limit(request_percentage=0.001), new_topic()
    waits = []
    config = {"bootstrap.servers": cluster.kafka, "client.id": client_id}
    producer = confluent_kafka.Producer({**config, "throttle_cb": lambda event: waits.append(event.throttle_time)})

    def has_to_wait():
        producer.produce(topic, b"value")
        assert producer.flush(SOON_S) == 0
        return waits

    until("a wait", has_to_wait)
    assert 0 < max(waits) <= 1, waits


def test_a_client_that_makes_too_many_partitions_is_rejected(cluster, limit):
    client_id = limit(controller_mutation_rate=0.1)
    admin = kafka.KafkaAdminClient(bootstrap_servers=cluster.kafka, client_id=client_id)
    topic = {"num_partitions": 3, "replication_factor": 1}
    admin.create_topics({f"{client_id}-first": topic})
    with pytest.raises(kafka.errors.ThrottlingQuotaExceededError):
        admin.create_topics({f"{client_id}-second": topic})
    admin.close()


def test_quotas_can_be_set_and_listed_through_both_protocols(cluster):
    admin = kafka.KafkaAdminClient(bootstrap_servers=cluster.kafka)

    def send(request):
        # kafka-python has the messages, and no method for them yet.
        return admin._manager.run(admin._manager.send, request)

    def alter(**op):
        Entry = AlterClientQuotasRequest.EntryData
        entity = Entry.EntityData(entity_type="user", entity_name="quota-test")
        entry = Entry(entity=[entity], ops=[Entry.OpData(key="producer_byte_rate", **op)])
        response = send(AlterClientQuotasRequest(entries=[entry], validate_only=False))
        assert [it.error_code for it in response.entries] == [0], response

    def listed():
        rows = json.loads(cluster.command("quota", "list", "--output", "json"))
        return [(it["quota"], it["per_second"]) for it in rows if it["user"] == "quota-test"]

    alter(value=1e6, remove=False)
    assert listed() == [("producer_byte_rate", 1e6)]
    component = DescribeClientQuotasRequest.ComponentData(entity_type="user", match_type=0, match="quota-test")
    response = send(DescribeClientQuotasRequest(components=[component], strict=True))
    assert [(it.key, it.value) for entry in response.entries for it in entry.values] == [("producer_byte_rate", 1e6)]
    alter(value=0, remove=True)
    assert listed() == []
    admin.close()
