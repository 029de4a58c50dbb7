"""Situations with very many partitions. The controller is real. Most brokers are stand-ins, which keep no logs."""

import collections
import contextlib
import json
import os
import socket
import time
import uuid

import grpc

from generated import controller_pb2 as messages
from generated import controller_pb2_grpc as services
from links import spawn
from nodes import MIB, Cluster, seconds_until, until

TOPIC_PARTITIONS = 5000
FEATURE_LEVEL = 7


class StandIn:
    """The session of a broker with the controller. It notes the metadata in `deltas`, if that is a queue."""

    def __init__(self, controller, number, port, previous_epoch=-1, deltas=None):
        options = [("grpc.max_receive_message_length", 65 * MIB), ("grpc.use_local_subchannel_pool", 1)]
        self.stub = services.ControllerStub(grpc.insecure_channel(controller.config["controller"]["listen"], options))
        self.number, self.epoch, self.version, self.snapshots, self.is_fenced, self.is_running = (
            number,
            None,
            0,
            set(),
            True,
            True,
        )
        registration = messages.RegisterBroker(
            broker_id=number,
            incarnation_id=os.urandom(16),
            rack=f"rack-{number % 3}",
            client_endpoint={"host": f"127.0.1.{number}", "port": 1},
            internal_endpoint={"host": "127.0.0.1", "port": port},
            feature_level=FEATURE_LEVEL,
            clean_shutdown=previous_epoch >= 0,
            previous_broker_epoch=previous_epoch,
        )
        self.session = self.stub.BrokerSession(self.requests(registration))
        spawn(self.receive, deltas)

    def requests(self, registration):
        yield messages.BrokerMessage(register=registration)
        while self.is_running:
            time.sleep(0.5)
            yield messages.BrokerMessage(heartbeat={"metadata_version": self.version})

    def receive(self, deltas):
        with contextlib.suppress(grpc.RpcError):
            for message in self.session:
                match message.WhichOneof("message"):
                    case "registered":
                        self.epoch = message.registered.broker_epoch
                    case "heartbeat":
                        self.is_fenced = message.heartbeat.fenced
                    case "delta":
                        if message.delta.snapshot:
                            self.snapshots.add(message.delta.to_version)
                        if deltas is not None:
                            deltas.append(message.delta)
                        if not message.delta.has_more:
                            self.version = message.delta.to_version

    def is_online(self):
        assert not self.session.done(), f"the session of broker {self.number} has ended: {self.session.details()}"
        return not self.is_fenced

    def stop(self):
        self.is_running = False
        self.session.cancel()


class StandIns:
    """Brokers in three racks, with topics of three replicas."""

    def __init__(self, cluster, brokers, partitions):
        self.controller, self.partitions, self.deltas = cluster.controllers[0], partitions, collections.deque()
        # The controller takes a broker for dead whose port rejects connections.
        self.port = cluster.stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=4096)).getsockname()[1]
        # Thirty stand-ins share one interpreter, so their heartbeats can be late.
        self.controller.configure("controller", session_timeout_ms=120_000)
        self.controller.start()
        until("an active controller", cluster.elections)
        self.brokers = {
            n: StandIn(self.controller, n, self.port, deltas=self.deltas if n == 1 else None)
            for n in range(1, brokers + 1)
        }
        cluster.stack.callback(lambda: [broker.stop() for broker in self.brokers.values()])
        until("all stand-ins are online", lambda: all(broker.is_online() for broker in self.brokers.values()))
        for number in range(partitions // TOPIC_PARTITIONS):
            topic = {
                "name": f"t{number}",
                "partitions": TOPIC_PARTITIONS,
                "replication_factor": 3,
                "configs": {},
                "assignments": [],
            }
            command = {"admin": {"type": "create_topic", "validate_only": False, **topic}}
            self.brokers[1].stub.Execute(messages.ExecuteRequest(command=json.dumps(command).encode()))
        self.deltas.clear()

    def settled_version(self):
        """Returns the version of the metadata, once the controller has no more work."""

        def is_idle():
            before = self.controller.cpu_seconds()
            time.sleep(1)
            return self.controller.cpu_seconds() - before < 0.1

        until("an idle controller", is_idle)
        return self.brokers[1].version

    def lose(self, numbers):
        """Returns the seconds until all other brokers know of the loss, and the snapshots that they needed."""
        # Each changed partition is one version.
        version = self.settled_version() + 0.9 * len(numbers) * 3 * self.partitions / len(self.brokers)
        others = [broker for number, broker in self.brokers.items() if number not in numbers]
        before = sum(len(broker.snapshots) for broker in others)
        for number in numbers:
            self.brokers[number].stop()
        took = seconds_until("the failover", lambda: all(broker.version >= version for broker in others), within_s=300)
        return took, sum(len(broker.snapshots) for broker in others) - before

    def restart(self, number):
        """Starts a lost broker, and lets the leaders take it into their ISRs again."""
        self.settled_version()
        broker = self.brokers[number] = StandIn(self.controller, number, self.port, self.brokers[number].epoch)
        until("the stand-in is online", broker.is_online)
        states, proposals = {}, collections.defaultdict(list)
        while self.deltas:
            for record in map(json.loads, self.deltas.popleft().records):
                if record["type"] == "partition_changed":
                    states[record["partition"]["topic"], record["partition"]["partition"]] = record["state"]
        for (topic, index), state in states.items():
            if len(state["isr"]) < len(state["replicas"]):
                isr = [{"broker_id": it, "broker_epoch": self.brokers[it].epoch} for it in state["replicas"]]
                epochs = {name: state[name] for name in ("leader_epoch", "partition_epoch")}
                proposals[state["leader"]].append(
                    {"partition": {"topic_id": uuid.UUID(topic).bytes, "partition": index}, "new_isr": isr, **epochs}
                )
        for leader, partitions in proposals.items():
            leader = self.brokers[leader]
            leader.stub.AlterPartitions(
                messages.AlterPartitionsRequest(
                    broker_id=leader.number, broker_epoch=leader.epoch, partitions=partitions
                )
            )


def failures(binary):
    """Of 30 brokers with 200,000 partitions, ten are restarted one after another. Then a rack is lost."""
    with Cluster(binary, brokers=0) as cluster:
        stand_ins, losses = StandIns(cluster, brokers=30, partitions=200_000), []
        for number in range(2, 12):
            losses.append(stand_ins.lose([number]))
            stand_ins.restart(number)
        losses.append(stand_ins.lose(range(3, 31, 3)))
        return {
            "s until all know of a dead broker": losses[0][0],
            "s until all know of a dead rack": losses[-1][0],
            "snapshots sent for failovers": sum(snapshots for _, snapshots in losses),
            "controller's peak MiB": stand_ins.controller.resident_bytes(most=True) / MIB,
        }


def slow_join(binary):
    """A real broker joins a cluster of 50,000 partitions over a link of 10 Mbit/s."""
    with Cluster(binary, brokers=1, has_links=True) as cluster:
        StandIns(cluster, brokers=6, partitions=50_000)
        cluster.controllers[0].link.bytes_per_s = 10e6 / 8
        broker = cluster.brokers[1]
        broker.configure("broker", id=99)
        broker.start()
        with contextlib.suppress(AssertionError):
            return {
                "brokers left out": 0,
                "s until it is ready": seconds_until("the broker is ready", broker.is_ready, within_s=60),
            }
        return {"brokers left out": 1}
