"""A cluster of three controllers and three brokers with default settings, and the faults that it can be given."""

import contextlib
import os
import re
import signal
import subprocess
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass

from cluster import Node, reserve_ports, run_command, until
from loop_disk import LoopDisk, shut_down

# The broker that gets the fault.
VICTIM = 1


def system(*words):
    subprocess.run(list(map(str, words)), check=True)


def enable_loopback():
    assert os.getpid() == 1, "use run.sh: outside of its namespaces, this would change the host's firewall"
    system("ip", "link", "set", "lo", "up")


class FaultyCluster(contextlib.ExitStack):
    """The end of its `with` block kills the nodes, and removes the fault."""

    def __init__(self, binary, directory):
        super().__init__()
        self.binary, self.directory = binary, directory
        self.controllers, self.brokers = {}, {}
        # The port at which other nodes reach each node. It is also the node's group id, by which the firewall
        # recognizes the connections that the node opens.
        self.peer_ports = {}
        ports = {number: reserve_ports() for number in (1, 2, 3)}
        voters = [f"{number}@127.0.0.1:{port}" for number, port in ports.items()]
        addresses = [f"127.0.0.1:{port}" for port in ports.values()]
        for number, port in ports.items():
            settings = {"listen": f"127.0.0.1:{port}", "voters": voters, "data_dir": "disk/data"}
            self.controllers[number] = self.add_node("controller", number, port, settings)
            settings = {"listen": f"127.0.0.1:{port + 4}", "internal_listen": f"127.0.0.1:{port + 2}"}
            settings |= {"controllers": addresses, "data_dirs": ["disk/data"]}
            self.brokers[number] = self.add_node("broker", number, port + 2, settings)
        self.victim = self.brokers[VICTIM]
        self.nodes = [*self.controllers.values(), *self.brokers.values()]
        self.bootstrap = ",".join(broker.kafka for broker in self.brokers.values())

    def add_node(self, role, number, port, settings):
        common = {"roles": [role], "console_listen": "off", "metrics_listen": f"127.0.0.1:{port + 1}"}
        node = Node(self.binary, self.directory / f"{role}-{number}", node=common, **{role: {"id": number} | settings})
        node.group = self.peer_ports[node] = port
        return node

    def start(self, slow_sync_library):
        disk = LoopDisk(self.victim.directory / "disk")
        disk.image.unlink()
        self.callback(system, "umount", "--lazy", disk.path)
        self.callback(system, "iptables", "--flush")
        # Connections are only tracked once a rule refers to their marks.
        system("iptables", "-A", "INPUT", "-m", "connmark", "--mark", 1, "-j", "DROP")
        for node in self.nodes:
            node.start(LD_PRELOAD=str(slow_sync_library) if node is self.victim else "")
            self.callback(node.kill)
        until("all nodes are ready", lambda: all(node.is_ready() for node in self.nodes), pause_s=0.3)

    def command(self, *arguments):
        return run_command(self.binary, *arguments, environment={"HIGHWATER_BOOTSTRAP": self.bootstrap})

    def active_controller(self):
        def find():
            return [node for node in self.controllers.values() if node.metric("highwater_controller_active")]

        return until("a controller is active", find)[0]

    def fencings(self):
        """Returns a broker's id for each time that the controllers have fenced it."""
        logs = "".join(node.log() for node in self.controllers.values())
        return [int(number) for number in re.findall(r"fencing the broker.*? broker=(\d+)", logs)]

    def cut(self, node, others):
        """Drops all packets between `node` and `others`. Clients still reach every node."""
        for other in set(others) - {node}:
            for source, target in ((node, other), (other, node)):
                match = ["-p", "tcp", "-m", "owner", "--gid-owner", source.group, "--dport", self.peer_ports[target]]
                system("iptables", "-A", "OUTPUT", *match, "-j", "CONNMARK", "--set-mark", 1)

    def drop_large_packets(self):
        match = ["-m", "connmark", "--mark", 1, "-m", "length", "--length", "0:1400"]
        system("iptables", "-I", "INPUT", *match, "-j", "ACCEPT")
        self.cut(self.victim, self.nodes)

    def starve_victim(self):
        def stutter():
            while self.victim.process.poll() is None:
                pause(self.victim)
                time.sleep(1.9)
                self.victim.process.send_signal(signal.SIGCONT)
                time.sleep(0.1)

        threading.Thread(target=stutter, daemon=True).start()

    def delay_syncs(self, ms):
        (self.victim.directory / "sync-delay-ms").write_text(str(ms))

    def shut_disk_down(self):
        shut_down(self.victim.directory / "disk")

    def kill_controllers(self):
        for node in self.controllers.values():
            node.kill()


def pause(node):
    node.process.send_signal(signal.SIGSTOP)


@dataclass
class Fault:
    about: str
    inject: Callable[[FaultyCluster], None]
    # True if the broker keeps its connections open and sends nothing, so that a client needs its own timeout.
    is_silent: bool = False
    hits_broker: bool = True
    # The broker at the other end of a broken link. The controllers can't tell which end is at fault.
    peer: int | None = None


FAULTS = {
    "dead": Fault("SIGKILL", lambda c: c.victim.kill()),
    "paused": Fault("SIGSTOP", lambda c: pause(c.victim), is_silent=True),
    "slow-cpu": Fault("the broker runs for 0.1 s in every 2 s", FaultyCluster.starve_victim),
    "slow-disk": Fault("each fsync takes 2 s", lambda c: c.delay_syncs(2_000)),
    "stalled-disk": Fault("each fsync takes 10 s", lambda c: c.delay_syncs(10_000)),
    "failed-disk": Fault("each read and write fails with EIO", FaultyCluster.shut_disk_down),
    "cut-nodes": Fault("cut off from all nodes", lambda c: c.cut(c.victim, c.nodes)),
    "cut-controllers": Fault("cut off from the controllers", lambda c: c.cut(c.victim, c.controllers.values())),
    "cut-brokers": Fault("cut off from the other brokers", lambda c: c.cut(c.victim, c.brokers.values())),
    "cut-one-broker": Fault("cut off from one broker", lambda c: c.cut(c.victim, [c.brokers[2]]), peer=2),
    "cut-one-controller": Fault(
        "cut off from the active controller", lambda c: c.cut(c.victim, [c.active_controller()])
    ),
    "wrong-mtu": Fault("its links to other nodes drop packets over 1,400 bytes", FaultyCluster.drop_large_packets),
    "controller-paused": Fault(
        "SIGSTOP of the active controller", lambda c: pause(c.active_controller()), hits_broker=False
    ),
    "controller-cut": Fault(
        "the active controller is cut off from all nodes",
        lambda c: c.cut(c.active_controller(), c.nodes),
        hits_broker=False,
    ),
    "no-controllers": Fault("SIGKILL of all controllers", FaultyCluster.kill_controllers, hits_broker=False),
}
