"""Members of consumer groups that subscribe to large regular expressions, by raw requests of Kafka's protocol."""

import socket
import threading
import time

import wire

# The members are spread over so many groups that each coordinator has some, also that of the watched group.
GROUPS = 100
HEARTBEAT_S = 2
# After these errors a member asks the next broker: the coordinator is loading, not available, or another one.
NOT_HERE = {14, 15, 16}
# After these errors a member joins again: it is unknown, or fenced.
REMOVED = {25, 110}
# After this error a member tries again with its next heartbeat.
INVALID_REGULAR_EXPRESSION = 128


def pattern(number):
    """Returns a pattern that no other member has.

    Every other one is large, which brokers allow only for a few members. They allow the rest for any number of members.
    """
    return f"matched-.*|other-{number}-" + ("[a-z0-9]{1,1000}-" * 3 if number // GROUPS % 2 else "[a-z0-9]{1,230}")


class Member:
    def __init__(self, number):
        self.number, self.epoch, self.was_rejected = number, 0, False
        # The index of the broker that the member takes for its coordinator.
        self.broker = 0

    def heartbeat(self):
        body = {"GroupId": f"patterns-{self.number % GROUPS}", "MemberId": f"member-{self.number}"}
        body |= {"MemberEpoch": self.epoch, "RebalanceTimeoutMs": -1}
        if self.epoch == 0:
            body |= {"RebalanceTimeoutMs": 300_000, "SubscribedTopicRegex": pattern(self.number)}
            body |= {"SubscribedTopicNames": [], "TopicPartitions": []}
        return wire.request("ConsumerGroupHeartbeat", 1, body, client_id=None)

    def take_response(self, data):
        """Returns whether the member has to ask another broker."""
        response = wire.response("ConsumerGroupHeartbeat", 1, data)
        error = response["ErrorCode"]
        if error == 0:
            self.epoch = response["MemberEpoch"]
        elif error in REMOVED:
            self.epoch = 0
        elif error == INVALID_REGULAR_EXPRESSION:
            self.was_rejected = True
        else:
            assert error in NOT_HERE, f"member {self.number}: error {error}, {response['ErrorMessage']}"
        return error in NOT_HERE


class PatternMembers:
    """Lets members join at the same time, and keeps them in their groups until `end`.

    Each group has its own connections.
    """

    def __init__(self, ports, address, count):
        self.ports, self.address = ports, address
        self.members = [Member(number) for number in range(count)]
        self.stopping = threading.Event()
        groups = [self.members[first::GROUPS] for first in range(min(GROUPS, count))]
        self.threads = [threading.Thread(target=self.run_group, args=[it], daemon=True) for it in groups]

    def start(self):
        for thread in self.threads:
            thread.start()

    def run_group(self, members):
        def connect(port):
            return socket.create_connection(("127.0.0.1", port), source_address=(self.address, 0)).makefile("rwb")

        connections = [connect(port) for port in self.ports]
        while not self.stopping.is_set():
            began = time.monotonic()
            for member in members:
                for _ in connections:
                    connection = connections[member.broker]
                    connection.write(member.heartbeat())
                    connection.flush()
                    if not member.take_response(connection.read(int.from_bytes(connection.read(4)))):
                        break
                    member.broker = (member.broker + 1) % len(connections)
            self.stopping.wait(began + HEARTBEAT_S - time.monotonic())

    def joined(self):
        assert all(it.is_alive() for it in self.threads), "a member was rejected"
        return sum(it.epoch > 0 for it in self.members)

    def rejected(self):
        return sum(it.was_rejected and it.epoch == 0 for it in self.members)

    def end(self):
        self.stopping.set()
        for thread in self.threads:
            thread.join()
