"""Loads that would take more memory than a broker has. Each gets the node and the name of a topic of its own."""

import asyncio
import collections
import contextlib
import functools
import itertools
import os
import time
from concurrent.futures import ThreadPoolExecutor

import grpc

import wire
from cluster import run_command, until
from generated import records_pb2, records_pb2_grpc

MIB = 1 << 20
DURATION_S = 10


def command(node, *arguments):
    return run_command(node.binary, *arguments, "--bootstrap", node.kafka)


def create_topic(node, topic, partitions):
    command(node, "topic", "create", topic, "--partitions", partitions, "--config", f"max.message.bytes={64 * MIB}")


def ask(connection, api, version, body):
    connection.send(api, version, body)
    return connection.receive(60)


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
    connection = wire.Connection(node.kafka)
    until("a coordinator", lambda: ask(connection, "FindCoordinator", 1, {"Key": "g"})["ErrorCode"] == 0)
    until("all coordinators", lambda: not any(commit(connection, f"first-{it}", topic, [0]) for it in range(100)))


@functools.cache
def batch_of(value_bytes):
    return wire.batch([int(time.time() * 1000)], value=os.urandom(value_bytes))


def fill(node, topic, partitions, value_bytes, total_bytes):
    create_topic(node, topic, partitions)
    # The checksum of a large batch takes longer than a new connection may stay silent.
    batch = batch_of(value_bytes)
    connection = wire.Connection(node.kafka)
    for number in range(total_bytes // value_bytes):
        until("a write", lambda: produce(connection, topic, number % partitions, batch) == 0)


def in_parallel(work, count):
    with ThreadPoolExecutor(count) as threads:
        return list(threads.map(work, range(count)))


def stuck_consumers(node, topic, value_bytes, count):
    """Consumers that fetch, and never read their responses."""
    fill(node, topic, 4, value_bytes, 100 * MIB)
    with contextlib.ExitStack() as sockets:
        for _ in range(count):
            connection = wire.Connection(node.kafka)
            sockets.enter_context(connection.socket)
            connection.send("Fetch", 4, fetch_request(topic, range(4)))
        # The load is that the consumers stay.
        time.sleep(DURATION_S)


def stuck_consumers_of_small_records(node, topic):
    stuck_consumers(node, topic, 100_000, 500)


def stuck_consumers_of_large_records(node, topic):
    stuck_consumers(node, topic, 20_000_000, 120)


def pipelining_producers(node, topic):
    """Producers that send their second large request before the first one has its response."""
    create_topic(node, topic, 1)
    topics = [{"Name": topic, "PartitionData": [{"Index": 0, "Records": batch_of(900_000)}]}]
    request = wire.request("Produce", 7, {"Acks": -1, "TimeoutMs": 120_000, "TopicData": topics})
    connections = []
    for _ in range(700):
        connections.append(wire.Connection(node.kafka))
        ask(connections[-1], "ApiVersions", 0, {})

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
        connection = wire.Connection(node.kafka)

        def has_record():
            response = ask(connection, "Fetch", 4, fetch_request(topic, [0]))
            return any(partition["Records"] for it in response["Responses"] for partition in it["Partitions"])

        until("the large record", has_record, within_s=240)

    in_parallel(read, 100)


def large_offsets(node, topic):
    """Commits until the coordinators reject them."""
    create_topic(node, topic, 100)
    wait_for_coordinators(node, topic)
    connection, rejections = wire.Connection(node.kafka), 0
    for group in itertools.count():
        rejections = rejections + 1 if commit(connection, f"{topic}-{group}", topic, range(100), "m" * 4000) else 0
        if rejections == 50:
            return


def grpc_calls(node, call, count):
    """Runs so many calls at once for a while. The broker may reject them, but only for their load."""

    async def run():
        channels = [grpc.aio.insecure_channel(node.kafka, [("grpc.use_local_subchannel_pool", 1)]) for _ in range(10)]
        codes = collections.Counter()

        async def one(number):
            try:
                await call(records_pb2_grpc.RecordsStub(channels[number % len(channels)]), number)
            except grpc.RpcError as error:
                codes[error.code()] += 1

        _, unfinished = await asyncio.wait([asyncio.create_task(one(it)) for it in range(count)], timeout=DURATION_S)
        assert set(codes) <= {grpc.StatusCode.RESOURCE_EXHAUSTED} and codes.total() < count, codes
        for task in unfinished:
            task.cancel()
        await asyncio.gather(*(channel.close() for channel in channels))

    asyncio.run(run())


async def read_slowly(stream):
    while await stream.read() is not grpc.aio.EOF:
        await asyncio.sleep(2)


def publishers_of_tiny_records(node, topic):
    create_topic(node, topic, 8)
    request = records_pb2.PublishRequest(topic=topic, records=[records_pb2.PublishRecord(value=bytes(10))] * 50_000)
    grpc_calls(node, lambda stub, _: stub.Publish(request), 400)


def slow_readers(node, topic):
    fill(node, topic, 16, 100_000, 64 * MIB)
    request = records_pb2.ReadRequest(topic=topic, start=records_pb2.ReadStart(earliest=True))
    grpc_calls(node, lambda stub, _: read_slowly(stub.Read(request)), 300)


def readers_of_large_records(node, topic):
    """Streams that begin together at an old record. Each of them must get it."""
    fill(node, topic, 1, 20_000_000, 40 * MIB)
    request = records_pb2.ReadRequest(topic=topic, start=records_pb2.ReadStart(earliest=True))

    def read(_):
        with grpc.insecure_channel(node.kafka, [("grpc.max_receive_message_length", -1)]) as channel:
            assert any(
                response.records for response in records_pb2_grpc.RecordsStub(channel).Read(request, timeout=600)
            )

    in_parallel(read, 50)


def workers_of_large_records(node, topic):
    slow_workers(node, topic, value_bytes=3_500_000)


def slow_workers(node, topic, value_bytes=100_000):
    fill(node, topic, 16, value_bytes, 64 * MIB)
    for queue in range(10):
        command(node, "queue", "create", f"{topic}-{queue}", "--topic", topic, "--from", "beginning")

    async def work(stub, number):
        stream = stub.Work()
        join = records_pb2.WorkJoin(group_id=f"{topic}-{number % 10}", topics=[topic], credit=20)
        await stream.write(records_pb2.WorkRequest(join=join))
        await read_slowly(stream)

    grpc_calls(node, work, 300)


LOADS = [
    stuck_consumers_of_small_records,
    stuck_consumers_of_large_records,
    consumers_of_large_records,
    pipelining_producers,
    publishers_of_tiny_records,
    slow_readers,
    readers_of_large_records,
    slow_workers,
    workers_of_large_records,
    large_offsets,
]
