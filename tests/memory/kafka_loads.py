"""Loads over Kafka's protocol that would take more memory than a broker has. Each gets the node and a topic's name."""

import contextlib
import gzip
import itertools
import time

from clients import (
    DURATION_S,
    MIB,
    WIDE_PARTITIONS,
    ask,
    batch_of,
    command,
    commit,
    connect,
    create_topic,
    fetch_request,
    fill,
    in_parallel,
    produce,
    try_connect,
    wait_for_coordinators,
    wide_topic,
)

import wire
from cluster import until


def send_and_stay(node, request, count):
    """Sends a request on as many connections as the broker accepts, up to `count`, and reads no response."""
    with contextlib.ExitStack() as sockets:
        for connection in filter(None, (try_connect(node) for _ in range(count))):
            sockets.enter_context(connection.socket).sendall(request)
        # The load is that the clients stay.
        time.sleep(DURATION_S)


def stuck_consumers(node, topic, value_bytes, count):
    fill(node, topic, 4, value_bytes, 100 * MIB)
    send_and_stay(node, wire.request("Fetch", 4, fetch_request(topic, range(4))), count)


def stuck_consumers_of_small_records(node, topic):
    stuck_consumers(node, topic, 100_000, 500)


def stuck_consumers_of_large_records(node, topic):
    stuck_consumers(node, topic, 20_000_000, 120)


def pipelining_producers(node, topic):
    """Producers that send their second large request before the first one has its response."""
    create_topic(node, topic, 1)
    topics = [{"Name": topic, "PartitionData": [{"Index": 0, "Records": batch_of(900_000)}]}]
    request = wire.request("Produce", 7, {"Acks": -1, "TimeoutMs": 120_000, "TopicData": topics})
    connections = list(filter(None, (try_connect(node) for _ in range(700))))

    def write(number):
        with connections[number].socket as socket:
            socket.settimeout(240)
            socket.sendall(request)
            socket.sendall(request)
            assert socket.recv(1)

    in_parallel(write, len(connections))


def consumers_of_large_records(node, topic):
    """Consumers that begin together at an old record. Each of them must get it."""
    fill(node, topic, 1, 10_000_000, 100 * MIB)

    def read(_):
        connection = connect(node)

        def has_record():
            response = ask(connection, "Fetch", 4, fetch_request(topic, [0]))
            return any(partition["Records"] for it in response["Responses"] for partition in it["Partitions"])

        until("the large record", has_record, within_s=240)

    in_parallel(read, 100)


def large_offsets(node, topic):
    """Commits until the coordinators reject them."""
    create_topic(node, topic, 100)
    wait_for_coordinators(node, topic)
    connection, rejections = connect(node), 0
    for group in itertools.count():
        rejections = rejections + 1 if commit(connection, f"{topic}-{group}", topic, range(100), "m" * 4000) else 0
        if rejections == 50:
            return


def waiting_consumers_of_many_partitions(node, _):
    request = fetch_request(wide_topic(node), range(WIDE_PARTITIONS), offset=1) | {"MaxWaitMs": DURATION_S * 1000}
    send_and_stay(node, wire.request("Fetch", 4, request | {"MinBytes": 50 * MIB}), 400)


def searches_by_time(node, topic):
    """Searches in a batch that has 50 MB once it is decompressed. Each must find the second record."""
    create_topic(node, topic, 1)
    now = int(time.time() * 1000)
    records = wire.record(bytes(50_000_000)) + wire.record(b"v", offset_delta=1, timestamp_delta=1)
    batch = wire.batch_around(gzip.compress(records), count=2, attributes=1, timestamps=(now, now + 1))
    connection = connect(node)
    until("a write", lambda: produce(connection, topic, 0, batch) == 0)
    request = {"ReplicaId": -1, "Topics": [{"Name": topic, "Partitions": [{"Timestamp": now + 1}]}]}

    def search(_):
        assert ask(connect(node), "ListOffsets", 2, request)["Topics"][0]["Partitions"][0]["Offset"] == 1

    in_parallel(search, 48)


def thousands_of_stuck_consumers(node, topic):
    stuck_consumers(node, topic, 100_000, 2000)


def descriptions_of_many_groups(node, name):
    """Lag monitors ask for the offsets of all groups in one request, and do not read the response."""
    topic, connection = wide_topic(node), connect(node)
    wait_for_coordinators(node, topic)
    groups = [f"{name}-{number}" for number in range(100)]
    for group in groups:
        commit(connection, group, topic, range(WIDE_PARTITIONS))
    asked = {"Groups": [{"GroupId": group, "Topics": None} for group in groups]}
    send_and_stay(node, wire.request("OffsetFetch", 8, asked), 200)
    in_parallel(lambda _: command(node, "group", "list"), 6)
