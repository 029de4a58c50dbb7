"""The machines hw-1, hw-2 and so on, on which incidents.py stages an incident. They are set up as in deploy/systemd."""

import contextlib
import json
import os
import shutil
import subprocess
from pathlib import Path

import stand_ins
from cluster import Node, reserve_ports, until

HERE = Path(__file__).resolve().parent
WAIT_S = 90
# Long timeouts keep a loaded computer from causing incidents of its own.
CONTROLLER = {
    "election_timeout_min_ms": 750,
    "election_timeout_max_ms": 1500,
    "heartbeat_ms": 250,
    "session_timeout_ms": 6000,
    "auto_balance": False,
    "preferred_leader_interval_ms": 0,
}
BROKER = {
    "journal_bytes": "1MiB",
    "sync_time_max_ms": 30_000,
    "retention_interval_ms": 500,
    "offsets_topic_partitions": 1,
    "group_initial_rebalance_delay_ms": 0,
}


class Skipped(Exception):
    """This computer can't stage the incident."""


class Machines(contextlib.ExitStack):
    """Leaving the `with` block ends all nodes. `scratch`, `directory` and `env` are what a `Session` needs."""

    def __init__(self, binary, scratch):
        super().__init__()
        self.binary, self.scratch = binary, Path(scratch)
        self.directory, self.tools = self.scratch / "operator", self.scratch / "tools"
        self.directory.mkdir()
        self.tools.mkdir()
        (self.tools / "highwater").symlink_to(binary)
        for name in stand_ins.COMMANDS:
            (self.tools / name).symlink_to(HERE / "stand_ins.py")
        self.by_hand("echo 'No hardware is broken.'")
        os.mkfifo(self.scratch / "power")
        self.callback(os.close, os.open(self.scratch / "power", os.O_RDWR))
        self.variables = {"MACHINES": str(self.scratch), "XDG_CONFIG_HOME": str(self.scratch / "config")}
        # The variables with which `verify` authenticates, if they differ from the operator's.
        self.verifier = {}
        self.nodes = {}
        # The values that the topic `orders` must have after the runbook, and those that it must not have.
        self.acknowledged, self.erased = [], []

    def __exit__(self, *error):
        self.kill(*self.nodes)
        return super().__exit__(*error)

    @property
    def env(self):
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("HIGHWATER_")}
        return inherited | self.variables | {"PATH": f"{self.tools}:{os.environ['PATH']}"}

    def install(self, brokers=3, dedicated_controller=False, **sections):
        """Configures machines that are each controller and broker, or else brokers and the controller hw-4."""
        port, broker_ids = reserve_ports(), range(1, brokers + 1)
        controllers = {4: port + 3} if dedicated_controller else {number: port + 2 + number for number in broker_ids}
        for number in sorted({*broker_ids, *controllers}):
            roles = ["controller"] * (number in controllers) + ["broker"] * (number in broker_ids)
            node = self.add_node(number, roles)
            if number in controllers:
                voters = [f"{voter}@127.0.0.1:{at}" for voter, at in controllers.items()]
                own = {"listen": f"127.0.0.1:{controllers[number]}", "data_dir": str(self.data(number, "controller"))}
                node.configure("controller", id=number, voters=voters, **own, **CONTROLLER)
            if number in broker_ids:
                node.configure(
                    "broker",
                    id=number,
                    listen=f"127.0.0.1:{port + number - 1}",
                    internal_listen=f"127.0.0.1:{port + number + 5}",
                    controllers=[f"127.0.0.1:{at}" for at in controllers.values()],
                    data_dirs=[str(self.data(number))],
                    **BROKER,
                )
            for section, settings in sections.items():
                if section in roles or section not in ("controller", "broker"):
                    node.configure(section, **settings)
        self.variables["HIGHWATER_BOOTSTRAP"] = ",".join(self.nodes[number].kafka for number in broker_ids)

    def add_node(self, number, roles):
        for name in "etc/highwater", "var/lib/highwater", "var/backups", "environment":
            (self.root(number) / name).mkdir(parents=True)
        settings = {"roles": roles, "console_listen": "off"}
        self.nodes[number] = Node(self.binary, self.root(number) / "etc/highwater", node=settings)
        return self.nodes[number]

    def boot(self, *topic_configs, replicas=None):
        """Starts all nodes, and writes ten records to `orders`. The first of `replicas` leads its only partition."""
        self.start(*self.nodes)
        brokers = [number for number, node in self.nodes.items() if "broker" in node.config]
        replicas = replicas or brokers
        self.wait_until_online(brokers)
        configs = " ".join(f"--config {config}" for config in topic_configs)
        self.run(f"highwater topic create orders --replication-factor {len(replicas)} {configs} --timeout {WAIT_S}")
        if len(brokers) > 1:
            self.run(f"highwater topic move orders --partition 0 --to {','.join(map(str, replicas))}")
        self.wait_for_partition(lambda partition: sorted(partition["isr"]) == sorted(replicas))
        self.wait_for_partition(lambda it: it["leader"] == replicas[0], first="highwater topic elect-leaders orders")
        self.topic_id = json.loads(self.run("highwater topic describe orders --output json"))["topic_id"]
        self.write()

    def root(self, number):
        return self.scratch / f"hw-{number}"

    def data(self, number, role="broker"):
        return self.root(number) / "var/lib/highwater" / role

    def log_directory(self, number):
        return self.data(number) / f"{self.topic_id}-0"

    def attempt(self, script):
        options = {"cwd": self.directory, "env": self.env, "stdin": subprocess.DEVNULL, "timeout": 2 * WAIT_S}
        return subprocess.run(["bash", "-ec", script], capture_output=True, text=True, errors="replace", **options)

    def run(self, script):
        done = self.attempt(script)
        assert done.returncode == 0, f"{script}: exit code {done.returncode}\n{done.stdout}{done.stderr}"
        return done.stdout

    def wait(self, script, condition):
        """Repeats a script until its output meets a condition, or contains it if that is a text."""
        done = None

        def is_met():
            nonlocal done
            done = self.attempt(script)
            return condition(done.stdout) if callable(condition) else condition in done.stdout

        try:
            until(script, is_met, WAIT_S, pause_s=0.3)
        except AssertionError as error:
            raise AssertionError(f"{error}\n{done.stdout}{done.stderr}") from None

    def wait_until_online(self, brokers, flags=""):
        def online(output):
            return {it["id"] for it in json.loads(output)["brokers"] if it["state"] == "online"}

        self.wait(f"highwater cluster describe --output json {flags}", lambda it: it and online(it) >= set(brokers))

    def wait_for_partition(self, condition, first="true"):
        script = f"{first} >/dev/null; highwater topic describe orders --output json"
        self.wait(script, lambda output: output and condition(json.loads(output)["partitions"][0]))

    def write(self):
        """Writes ten more records, in one batch."""
        values = [f"order-{len(self.acknowledged) + number}" for number in range(10)]
        lines = " ".join(f"key-{value}:{value}" for value in values)
        self.run(f"printf '%s\\n' {lines} | highwater produce orders -k : --linger-ms 100 --timeout {WAIT_S}")
        self.acknowledged += values

    def verify(self):
        self.variables = self.verifier or self.variables
        found = set(self.run(f"highwater consume orders --until-end --timeout {WAIT_S // 3}").split())
        assert found >= set(self.acknowledged), f"records are lost: {sorted(set(self.acknowledged) - found)}"
        assert not found & set(self.erased), f"records are still there: {sorted(found & set(self.erased))}"

    def systemctl(self, command, numbers):
        for number in numbers:
            self.run(f"MACHINE={self.root(number)} systemctl {command}")

    def start(self, *numbers):
        self.systemctl("start highwater", numbers)

    def stop(self, *numbers):
        self.systemctl("stop highwater", numbers)

    def kill(self, *numbers):
        self.systemctl("kill --signal=KILL highwater", numbers)

    def copy(self, source, target):
        """Replaces the directory `target` by a copy of `source`."""
        shutil.rmtree(target, ignore_errors=True)
        shutil.copytree(source, target)

    def by_hand(self, script):
        """Defines `repair-hardware`, which stands for what an operator does outside Highwater."""
        (self.tools / "repair-hardware").write_text(f"#!/bin/sh\nset -e\n{script}\n")
        (self.tools / "repair-hardware").chmod(0o755)

    def preload(self, number, source=HERE / "faults.c"):
        """Compiles a library that injects faults, and loads it into a node from its next start on."""
        library = self.scratch / "faults.so"
        self.run(f"cc -shared -fPIC -o {library} {source}")
        self.systemctl(f"set-environment LD_PRELOAD={library}", [number])
        return library
