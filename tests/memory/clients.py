"""The requests of Kafka's protocol that loads and checks have in common."""

import functools
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import wire
from cluster import run_command, until

MIB = 1 << 20
DURATION_S = 10
WIDE_PARTITIONS = 2000
_creating = threading.Lock()


def command(node, *arguments):
    return run_command(node.binary, *arguments, "--bootstrap", node.kafka)


def create_topic(node, topic, partitions):
    command(node, "topic", "create", topic, "--partitions", partitions, "--config", f"max.message.bytes={64 * MIB}")


def ask(connection, api, version, body):
    connection.send(api, version, body)
    return connection.receive(60)


def try_connect(node):
    """Returns a connection, or None if the broker has no room for one."""
    connection = wire.Connection(node.kafka)
    try:
        ask(connection, "ApiVersions", 0, {})
    except ConnectionError:
        return connection.socket.close()
    return connection


def connect(node):
    return until("room for a connection", lambda: try_connect(node), within_s=240, pause_s=0.5)


def wide_topic(node):
    """Returns the name of a topic with many partitions, which all loads share."""
    with _creating:
        if "wide" not in command(node, "topic", "list").split():
            create_topic(node, "wide", WIDE_PARTITIONS)
            connection = connect(node)
            for partition in range(WIDE_PARTITIONS):
                until("a write", lambda it=partition: produce(connection, "wide", it, batch_of(100)) == 0)
    return "wide"


def produce(connection, topic, partition, batch):
    """Returns the error code."""
    topics = [{"Name": topic, "PartitionData": [{"Index": partition, "Records": batch}]}]
    response = ask(connection, "Produce", 7, {"Acks": -1, "TimeoutMs": 30_000, "TopicData": topics})
    return response["Responses"][0]["PartitionResponses"][0]["ErrorCode"]


def fetch_request(topic, partitions, offset=0):
    asked = [{"Partition": it, "FetchOffset": offset, "PartitionMaxBytes": MIB} for it in partitions]
    return {"ReplicaId": -1, "MinBytes": 1, "MaxBytes": 50 * MIB, "Topics": [{"Topic": topic, "Partitions": asked}]}


def commit(connection, group, topic, partitions, metadata=""):
    """Returns the highest error code."""
    offsets = [{"PartitionIndex": it, "CommittedOffset": 0, "CommittedMetadata": metadata} for it in partitions]
    body = {"GroupId": group, "GenerationIdOrMemberEpoch": -1, "Topics": [{"Name": topic, "Partitions": offsets}]}
    return max(it["ErrorCode"] for it in ask(connection, "OffsetCommit", 5, body)["Topics"][0]["Partitions"])


def wait_for_coordinators(node, topic):
    connection = connect(node)
    until("a coordinator", lambda: ask(connection, "FindCoordinator", 1, {"Key": "g"})["ErrorCode"] == 0)
    until("all coordinators", lambda: not any(commit(connection, f"first-{it}", topic, [0]) for it in range(100)))


@functools.cache
def batch_of(value_bytes):
    return wire.batch([int(time.time() * 1000)], value=os.urandom(value_bytes))


def fill(node, topic, partitions, value_bytes, total_bytes):
    create_topic(node, topic, partitions)
    # The checksum of a large batch takes longer than a new connection may stay silent.
    batch = batch_of(value_bytes)
    connection = connect(node)
    for number in range(total_bytes // value_bytes):
        until("a write", lambda: produce(connection, topic, number % partitions, batch) == 0)


def in_parallel(work, count):
    with ThreadPoolExecutor(count) as threads:
        return list(threads.map(work, range(count)))
