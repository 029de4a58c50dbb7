"""Loads over gRPC that would take more memory than a broker has. Each gets the node and a topic's name."""

import asyncio
import collections
import functools
import os

import grpc
from clients import DURATION_S, MIB, command, create_topic, fill, in_parallel, wide_topic

from cluster import until
from generated import records_pb2, records_pb2_grpc

EARLIEST = records_pb2.ReadStart(earliest=True)


def grpc_calls(node, call, count, connections=10):
    """Runs so many calls at once for a while. The broker may reject them, but only for their load."""

    async def run():
        options = [("grpc.use_local_subchannel_pool", 1)]
        channels = [grpc.aio.insecure_channel(node.kafka, options) for _ in range(connections)]
        codes = collections.Counter()

        async def one(number):
            try:
                await call(records_pb2_grpc.RecordsStub(channels[number % len(channels)]), number)
            except grpc.RpcError as error:
                codes[error.code()] += 1

        _, unfinished = await asyncio.wait([asyncio.create_task(one(it)) for it in range(count)], timeout=DURATION_S)
        # A connection beyond the limit is closed, so its calls are unavailable.
        assert set(codes) <= {grpc.StatusCode.RESOURCE_EXHAUSTED, grpc.StatusCode.UNAVAILABLE}, codes
        assert codes.total() < count or node.has_other_loads, codes
        for task in unfinished:
            task.cancel()
        await asyncio.gather(*(channel.close() for channel in channels))

    asyncio.run(run())


async def read_slowly(stream):
    while await stream.read() is not grpc.aio.EOF:
        await asyncio.sleep(2)


async def only(request):
    """Yields one request, and keeps its stream open."""
    yield request
    await asyncio.Event().wait()


def publishers_of_tiny_records(node, topic):
    create_topic(node, topic, 8)
    request = records_pb2.PublishRequest(topic=topic, records=[records_pb2.PublishRecord(value=bytes(10))] * 50_000)
    grpc_calls(node, lambda stub, _: stub.Publish(request), 400)


def slow_readers(node, topic):
    fill(node, topic, 16, 100_000, 64 * MIB)
    request = records_pb2.ReadRequest(topic=topic, start=EARLIEST)
    grpc_calls(node, lambda stub, _: read_slowly(stub.Read(request)), 300)


def readers_of_large_records(node, topic):
    """Streams that begin together at an old record. Each of them must get it."""
    fill(node, topic, 1, 20_000_000, 40 * MIB)
    request = records_pb2.ReadRequest(topic=topic, start=EARLIEST)

    def read():
        with grpc.insecure_channel(node.kafka, [("grpc.max_receive_message_length", -1)]) as channel:
            try:
                return any(it.records for it in records_pb2_grpc.RecordsStub(channel).Read(request, timeout=600))
            except grpc.RpcError as error:
                assert error.code() in (grpc.StatusCode.RESOURCE_EXHAUSTED, grpc.StatusCode.UNAVAILABLE), error

    in_parallel(lambda _: until("the large record", read, within_s=600, pause_s=1), 50)


def workers_of_large_records(node, topic):
    slow_workers(node, topic, value_bytes=3_500_000)


def slow_workers(node, topic, value_bytes=100_000):
    fill(node, topic, 16, value_bytes, 64 * MIB)
    workers(node, topic, create_queues(node, topic, 10), count=300)


@functools.cache
def create_queues(node, topic, count):
    names = [f"{topic}-{queue}" for queue in range(count)]
    for name in names:
        command(node, "queue", "create", name, "--topic", topic, "--from", "beginning")
    return names


def wide_queues(node):
    return create_queues(node, wide_topic(node), 20)


def workers(node, topic, queues, count):
    def work(stub, number):
        join = records_pb2.WorkJoin(group_id=queues[number % len(queues)], topics=[topic], credit=20)
        return read_slowly(stub.Work(only(records_pb2.WorkRequest(join=join))))

    grpc_calls(node, work, count)


def workers_of_many_partitions(node, _):
    workers(node, wide_topic(node), wide_queues(node), count=100)


def readers_of_many_partitions(node, _):
    request = records_pb2.ReadRequest(topic=wide_topic(node), start=EARLIEST, follow=True)
    grpc_calls(node, lambda stub, _: read_slowly(stub.Read(request)), 700)


def subscribers_of_many_partitions(node, name):
    topic = wide_topic(node)

    def subscribe(stub, number):
        join = records_pb2.SubscribeJoin(group_id=f"{name}-{number}", topics=[topic], credit=20)
        return read_slowly(stub.Subscribe(only(records_pb2.SubscribeRequest(join=join))))

    grpc_calls(node, subscribe, 300)


def publishers_with_ids(node, name):
    """Each writes to 100 of many partitions, and keeps its producer at the broker."""
    topic = wide_topic(node)
    records = [records_pb2.PublishRecord(key=b"%d" % key, value=b"v") for key in range(100)]

    def publish(stub, number):
        request = records_pb2.PublishRequest(topic=topic, records=records, publisher_id=f"{name}-{number}", sequence=1)
        return stub.Publish(request)

    grpc_calls(node, publish, 700)


def thousands_of_publishers_of_large_records(node, topic):
    create_topic(node, topic, 4)
    request = records_pb2.PublishRequest(topic=topic, records=[records_pb2.PublishRecord(value=os.urandom(900_000))])
    grpc_calls(node, lambda stub, _: stub.Publish(request), 2000, connections=2000)
