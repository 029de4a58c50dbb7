"""Nodes and clusters of real processes, for all Python tests. Needs only the standard library."""

import contextlib
import json
import os
import re
import signal
import socket
import subprocess
import tempfile
import time
import tomllib
import urllib.request
from pathlib import Path

SOON_S = 60
# Linux takes the ports of outgoing connections from 32768 to 60999, and `crates/local-cluster` chooses lower ones. So
# neither takes the port of a killed node. The consoles of `cluster up` listen 1000 below these blocks.
PORT_BLOCKS = range(62_000, 65_400, 10)
port_locks = contextlib.ExitStack()


def until(what, check, within_s=SOON_S, pause_s=0.05):
    """Waits until `check()` returns something true, and returns it."""
    end = time.monotonic() + within_s
    while not (found := check()):
        if time.monotonic() > end:
            raise AssertionError(f"{what}: not within {within_s} s")
        time.sleep(pause_s)
    return found


def reserve_ports(*offsets):
    """Returns the first of ten free ports, and also reserves ten at each offset from it.

    Until this process exits, no other call in any process gets these ports, even while nothing listens on them.
    """
    for first in PORT_BLOCKS:
        with contextlib.suppress(OSError), contextlib.ExitStack() as locks:
            for block in (first + offset for offset in (0, *offsets)):
                # An abstract socket is a lock that all users share and that leaves no file behind, see unix(7).
                locks.enter_context(socket.socket(socket.AF_UNIX)).bind(f"\0highwater-test-ports-{block}")
                for port in range(block, block + PORT_BLOCKS.step):
                    socket.create_server(("127.0.0.1", port)).close()
            port_locks.push(locks.pop_all())
            return first
    raise AssertionError(f"no block of ports in {PORT_BLOCKS} is free")


def run_command(binary, *arguments, stdin=None, environment=(), cwd=None, fails=False):
    """Runs a command of the command line tool, and returns its output. `stdin` is text or bytes."""
    stdin = stdin.encode() if isinstance(stdin, str) else stdin
    variables = os.environ | dict(environment)
    done = subprocess.run(
        [binary, *map(str, arguments)], input=stdin or b"", capture_output=True, env=variables, cwd=cwd, timeout=SOON_S
    )
    assert (done.returncode != 0) == fails, done
    # Values of records need not be text.
    return done.stdout.decode(errors="replace")


def end_process(process, with_signal):
    """Signals a process if it runs, and kills it if it does not exit."""
    process.send_signal(with_signal)
    try:
        process.wait(timeout=30)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


class Node:
    """One server process. It runs in `directory`, which has its highwater.toml and its node.log."""

    def __init__(self, binary, directory, **sections):
        """Each of `sections` is a dictionary of settings, which are added to the configuration file."""
        self.binary, self.directory = os.path.abspath(binary), Path(directory).absolute()
        self.process = None
        # The group id under which the process runs, if not that of the test.
        self.group = None
        # The command that executes the binary, if any.
        self.launcher = []
        self.directory.mkdir(exist_ok=True)
        (self.directory / "highwater.toml").touch()
        self.read_config()
        for section, settings in sections.items():
            self.configure(section, **settings)

    def read_config(self):
        self.config = tomllib.loads((self.directory / "highwater.toml").read_text())

    def configure(self, section, **settings):
        """Changes settings of a node that does not run."""
        path = self.directory / "highwater.toml"
        lines = path.read_text().splitlines()
        if f"[{section}]" not in lines:
            lines.append(f"[{section}]")
        start = lines.index(f"[{section}]") + 1
        end = next((at for at in range(start, len(lines)) if lines[at].startswith("[")), len(lines))
        kept = [it for it in lines[start:end] if it.split(" = ")[0] not in settings]
        # Strings, numbers and lists of them look the same in JSON and in TOML.
        lines[start:end] = [f"{name} = {json.dumps(value)}" for name, value in settings.items()] + kept
        path.write_text("\n".join(lines) + "\n")
        self.read_config()

    @property
    def kafka(self):
        """HOST:PORT for clients of both protocols."""
        return self.config["broker"]["listen"]

    @property
    def port(self):
        return int(self.kafka.split(":")[1])

    def start(self, *flags, **variables):
        command = [
            *self.launcher,
            self.binary,
            "server",
            "--end-with-stdin",
            "--config",
            self.directory / "highwater.toml",
            *flags,
        ]
        with open(self.directory / "node.log", "ab") as log:
            options = {"cwd": self.directory, "env": os.environ | variables, "group": self.group}
            self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=log, stderr=log, **options)

    def kill(self):
        """Kills the process with SIGKILL."""
        self.process.kill()
        self.process.wait()

    def stop(self, within_s=SOON_S):
        """Shuts the node down cleanly."""
        self.process.send_signal(signal.SIGTERM)
        self.process.wait(timeout=within_s)

    def log(self):
        return (self.directory / "node.log").read_text()

    def check_running(self):
        assert self.process.poll() is None, f"the node in {self.directory} has exited:\n{self.log()[-2000:]}"

    def is_ready(self):
        """Whether the node has caught up since its start. Needs `node.metrics_listen`."""
        self.check_running()
        with (
            contextlib.suppress(OSError),
            urllib.request.urlopen(f"http://{self.config['node']['metrics_listen']}/readyz", timeout=10),
        ):
            return True
        return False

    def cpu_seconds(self):
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def metric(self, name, **labels):
        """The sum of a metric's samples that have these labels."""
        with urllib.request.urlopen(f"http://{self.config['node']['metrics_listen']}/metrics", timeout=10) as page:
            lines = page.read().decode().splitlines()
        wanted = {f'{label}="{value}"' for label, value in labels.items()}
        samples = (re.fullmatch(r"(\w+)(?:\{(.*)\})? (\S+)", line) for line in lines)
        found = (it for it in samples if it and it[1] == name and wanted <= set((it[2] or "").split(",")))
        return sum(float(it[3]) for it in found)

    def resident_bytes(self, most=False):
        """The resident memory now, or the most since `forget_peak`."""
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(re.search(rf"{'VmHWM' if most else 'VmRSS'}:\s+(\d+) kB", status).group(1)) * 1024

    def forget_peak(self):
        """Resets the peak of the resident memory, and returns the current value."""
        Path(f"/proc/{self.process.pid}/clear_refs").write_text("5")
        return self.resident_bytes()


def disk_usage(directory):
    """Returns the allocated bytes and the number of the files and directories below a directory, which may change
    meanwhile.
    """
    sizes = []
    for parent, directories, files in os.walk(directory):
        for name in directories + files:
            with contextlib.suppress(FileNotFoundError):
                sizes.append(os.stat(os.path.join(parent, name)).st_blocks * 512)
    return sum(sizes), len(sizes)


def combined_nodes(binary, directory, first_port):
    """Configures three nodes that are each controller and broker, and returns them by their ids.

    They take twelve ports, and keep their data in the directories `controller` and `broker`. No node runs yet.
    """
    ports = {number: first_port + 4 * (number - 1) for number in (1, 2, 3)}
    voters = [f"{number}@127.0.0.1:{port + 1}" for number, port in ports.items()]
    return {
        number: Node(
            binary,
            directory / str(number),
            node={"console_listen": "off", "metrics_listen": f"127.0.0.1:{port + 3}"},
            controller={"id": number, "listen": f"127.0.0.1:{port + 1}", "voters": voters, "data_dir": "controller"},
            broker={
                "id": number,
                "listen": f"127.0.0.1:{port}",
                "internal_listen": f"127.0.0.1:{port + 2}",
                "data_dirs": ["broker"],
            },
        )
        for number, port in ports.items()
    }


class SupervisedCluster:
    """A cluster that `highwater cluster up` runs, from its creation until `end` or the end of a `with` block."""

    def __init__(self, binary, directory, brokers=3, settings=(), controllers=1):
        """`settings` are those of each node, as in console.read_only=true.

        The brokers take the first of ten reserved ports, and the test may use the rest.
        """
        self.binary, self.directory = str(binary), Path(directory)
        # Further variables for the command line tool, such as those for TLS.
        self.environment = {}
        command = [
            self.binary,
            "cluster",
            "up",
            f"--controllers={controllers}",
            f"--brokers={brokers}",
            f"--data-dir={directory}",
        ]
        # The offsets are those of the controllers and the consoles.
        command += [f"--port={reserve_ports(100, -1000)}", *(f"--set={setting}" for setting in settings)]
        with tempfile.NamedTemporaryFile() as output:
            self.supervisor = subprocess.Popen(command, stdout=output)
            printed = Path(output.name).read_text
            try:
                until("cluster up", lambda: "Ctrl-C" in printed() or self.supervisor.poll() is not None)
                assert self.supervisor.poll() is None, (
                    f"cluster up: exit code {self.supervisor.returncode}\n{printed()}"
                )
                # Users take the addresses from the same output. The patterns must also match the previous release.
                self.bootstrap = re.search(r"HIGHWATER_BOOTSTRAP=(\S+)", printed())[1]
                self.kafka = re.search(r"bootstrap\.servers=(\S+)", printed())[1]
                self.url = re.search(r"(http://\S+)", printed())[1]
            except BaseException:
                end_process(self.supervisor, signal.SIGINT)
                raise

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.end()

    def end(self):
        end_process(self.supervisor, signal.SIGINT)

    def command(self, *arguments, **options):
        """Runs a command against this cluster, with the options of `run_command`."""
        return run_command(
            self.binary, *arguments, environment=self.environment | {"HIGHWATER_BOOTSTRAP": self.bootstrap}, **options
        )


class Cluster(SupervisedCluster):
    """A cluster whose nodes the test configures, starts and kills.

    `cluster up` only creates it: no node runs before `start`.
    """

    def __init__(self, binary, directory, brokers=3, settings=(), controllers=1):
        super().__init__(binary, directory, brokers, settings, controllers)
        super().end()
        assert self.supervisor.returncode == 0, f"cluster up: exit code {self.supervisor.returncode}"
        self.controllers = [
            Node(self.binary, directory / f"controller-{number}") for number in range(1, controllers + 1)
        ]
        self.controller = self.controllers[0]
        self.brokers = {number: Node(self.binary, directory / f"broker-{number}") for number in range(1, brokers + 1)}
        assert self.kafka == ",".join(broker.kafka for broker in self.brokers.values())

    def start(self):
        for node in [*self.controllers, *self.brokers.values()]:
            node.start()
        until("all brokers online", lambda: self.online() == set(self.brokers))

    def end(self):
        # Nodes stop one after another, brokers first, so that each can hand over to those that are left.
        for node in [*self.brokers.values(), *self.controllers]:
            if node.process is not None:
                end_process(node.process, signal.SIGTERM)

    def online(self):
        done = subprocess.run(
            [self.binary, "cluster", "describe", "--bootstrap", self.bootstrap, "--timeout", "2s", "--output", "json"],
            capture_output=True,
            env={**os.environ, **self.environment},
        )
        if done.returncode != 0:
            return set()
        return {it["id"] for it in json.loads(done.stdout)["brokers"] if it["state"] == "online"}

    def is_healthy(self):
        command = [self.binary, "cluster", "health", "--bootstrap", self.bootstrap, "--timeout", "2s"]
        return subprocess.run(command, capture_output=True, env={**os.environ, **self.environment}).returncode == 0

    def describe(self, topic):
        return json.loads(self.command("topic", "describe", topic, "--output", "json"))

    def leader(self, topic, partition=0):
        """The broker that leads the partition."""
        return self.describe(topic)["partitions"][partition]["leader"]

    def segments(self, topic, partition):
        """The bytes of the partition's log on the first broker that has it."""
        topic_id = self.describe(topic)["topic_id"]
        for broker in self.brokers.values():
            directory = broker.directory / "data" / f"{topic_id}-{partition}"
            if directory.exists():
                return b"".join(path.read_bytes() for path in sorted(directory.glob("*.log")))
        raise AssertionError(f"no broker has {topic}-{partition}")
