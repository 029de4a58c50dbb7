"""Groups of KIP-848 whose members all start at the same moment."""

import asyncio
import functools
import time

import wire
from nodes import Cluster, batch, until

API = "ConsumerGroupHeartbeat"
TIMEOUT_S = 60


class Member:
    """Sends its heartbeats as a stock client does: at the interval that it is told, and at once after a change."""

    def __init__(self, number):
        self.id, self.owned, self.errors = f"member-{number}", None, 0

    async def run(self, reader, writer):
        join = {"RebalanceTimeoutMs": 300_000, "SubscribedTopicNames": ["t"], "TopicPartitions": []}
        epoch, stated = 0, join
        while True:
            body = {"GroupId": "g", "MemberId": self.id, "MemberEpoch": epoch, "RebalanceTimeoutMs": -1} | stated
            writer.write(wire.request(API, 1, body))
            sent_at = time.monotonic()
            response = wire.response(API, 1, await reader.readexactly(int.from_bytes(await reader.readexactly(4))))
            if response["ErrorCode"]:
                epoch, stated, self.owned, self.errors = 0, join, None, self.errors + 1
                await asyncio.sleep(0.5)
                continue
            epoch, stated = response["MemberEpoch"], {}
            assigned = response["Assignment"]["TopicPartitions"] if response["Assignment"] else self.owned
            if assigned != self.owned:
                self.owned, stated = assigned, {"TopicPartitions": assigned}
            else:
                await asyncio.sleep(sent_at + response["HeartbeatIntervalMs"] / 1000 - time.monotonic())

    def count(self):
        return sum(len(topic["Partitions"]) for topic in self.owned or [])


def slowest_write_s(broker, is_over):
    connection, slowest = broker.connect(), 0
    while not is_over():
        began = time.monotonic()
        connection.produce("other", [0], batch(100))
        slowest = max(slowest, time.monotonic() - began)
        time.sleep(0.05)
    return slowest


async def settle(broker, member_count, partitions):
    members = [Member(number) for number in range(member_count)]
    streams = []
    for _ in members:
        streams.append(await asyncio.open_connection("127.0.0.1", broker.port))
        # A broker admits only so many connections that have sent nothing yet.
        reader, writer = streams[-1]
        writer.write(wire.request("ApiVersions", 0, {}))
        await reader.readexactly(int.from_bytes(await reader.readexactly(4)))
    began, cpu_before, is_over = time.monotonic(), broker.cpu_seconds(), False
    writes = asyncio.get_running_loop().run_in_executor(None, slowest_write_s, broker, lambda: is_over)
    tasks = [asyncio.create_task(member.run(*stream)) for member, stream in zip(members, streams, strict=True)]
    share = partitions // member_count
    while not (is_settled := all(it.count() == share for it in members)) and time.monotonic() < began + TIMEOUT_S:
        await asyncio.sleep(0.05)
    is_over = True
    figures = {
        "groups that did not settle": int(not is_settled),
        "heartbeats rejected": sum(member.errors for member in members),
        "seconds until settled": time.monotonic() - began,
        "broker's CPU seconds": broker.cpu_seconds() - cpu_before,
        "slowest write to another topic, seconds": await writes,
    }
    for task, (_, writer) in zip(tasks, streams, strict=True):
        task.cancel()
        writer.close()
    return figures


def join_together(member_count, partitions, binary):
    """The members join a new group at once, while another client writes to another topic."""
    with Cluster(binary, brokers=1) as cluster:
        broker = cluster.brokers[1]
        broker.configure("broker", internal_topics_replication_factor=1)
        cluster.start()
        cluster.create("t", [[1]] * partitions)
        cluster.create("other", [[1]])
        connection = broker.connect()
        until("a coordinator", lambda: connection.call("FindCoordinator", 1, {"Key": "g"})["ErrorCode"] == 0)
        offsets = {"GroupId": "g", "Topics": None}
        until("a loaded coordinator", lambda: connection.call("OffsetFetch", 3, offsets)["ErrorCode"] == 0)
        return asyncio.run(settle(broker, member_count, partitions))


thousand_members = functools.partial(join_together, 1000, 1000)
five_thousand_partitions = functools.partial(join_together, 500, 5000)
