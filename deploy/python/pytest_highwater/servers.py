"""Runs nodes of Highwater as child processes."""

import importlib.metadata
import json
import os
import random
import shutil
import socket
import subprocess
import time
from pathlib import Path

HOST = "127.0.0.1"
START_TIMEOUT_S = 60
POLL_INTERVAL_S = 0.02


class StartError(RuntimeError):
    """A node did not start. The message ends with its log."""


def _find_binary():
    """Returns the binary of this wheel. It is not on the PATH unless the virtual environment is activated."""
    return next(file.locate() for file in importlib.metadata.files("highwater-server") if file.name == "highwater")


def _environment():
    """Returns the environment without the variables that are meant for the user's own cluster."""
    return {name: value for name, value in os.environ.items() if not name.startswith(("HIGHWATER_", "RUST_LOG"))}


def _free_addresses(count):
    """Chooses ports below the ephemeral range, so that no outgoing connection takes the port of a killed broker."""
    addresses = []
    # Test suites seed the default generator, and their parallel workers would then choose the same ports.
    for port in random.SystemRandom().sample(range(10_240, 32_000), 100):
        with socket.socket() as probe:
            try:
                probe.bind((HOST, port))
            except OSError:
                continue
        addresses.append(f"{HOST}:{port}")
        if len(addresses) == count:
            return addresses
    raise OSError(f"can't find {count} free ports on {HOST}")


class _Node:
    """A `highwater server` with a directory of its own."""

    def __init__(self, directory, settings, *flags):
        self.directory = directory
        self.log = directory / "node.log"
        self.flags = ["--end-with-stdin", *flags]
        for name, value in {"node.console_listen": "off", **settings, "log.format": "json"}.items():
            flag = name.replace(".", "-").replace("_", "-")
            self.flags.append(f"--{flag}={str(value).lower() if isinstance(value, bool) else value}")
        self.process = None
        self.log_start = 0

    def is_running(self):
        return self.process is not None and self.process.poll() is None

    def start(self):
        self.directory.mkdir(parents=True, exist_ok=True)
        with self.log.open("ab") as log:
            self.log_start = log.tell()
            # The node exits when its standard input closes, so it does not outlive a pytest that is killed.
            self.process = subprocess.Popen(
                [_find_binary(), "server", *self.flags],
                cwd=self.directory,
                env=_environment(),
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def kill(self):
        if self.process is not None:
            self.process.kill()
            self.process.communicate()
            self.process = None

    def read_log(self):
        """Returns the complete lines since the last start."""
        return self.log.read_bytes()[self.log_start :].decode(errors="replace").split("\n")[:-1]

    def serving_port(self):
        """Returns the broker's port, or None until it serves."""
        events = (json.loads(line) for line in self.read_log() if line.startswith("{"))
        return next((event["port"] for event in events if event.get("message") == "serving"), None)

    def start_error(self, problem):
        return StartError(
            "\n".join([f"{self.directory.name} {problem}; {self.log} ends with:", *self.read_log()[-30:]])
        )


class _Nodes:
    """Runs nodes for the duration of a `with` block. Deletes their data afterwards, and keeps their logs."""

    def __init__(self, nodes):
        self._nodes = nodes

    def __enter__(self):
        try:
            for node in self._nodes:
                node.start()
            self._wait_until_ready()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        for node in self._nodes:
            node.kill()
            shutil.rmtree(node.directory / "highwater-data", ignore_errors=True)

    def _wait_until_ready(self):
        raise NotImplementedError

    def _wait_for_port(self, broker):
        deadline = time.monotonic() + START_TIMEOUT_S
        while not (port := broker.serving_port()):
            for node in self._nodes:
                if node.process is not None and not node.is_running():
                    raise node.start_error(f"exited with code {node.process.returncode}")
            if time.monotonic() > deadline:
                raise broker.start_error(f"does not serve after {START_TIMEOUT_S} s")
            time.sleep(POLL_INTERVAL_S)
        return port


class Server(_Nodes):
    """A node in development mode, as a context manager. `settings` has names such as `kafka.auto_create_topics`."""

    bootstrap_servers: str

    def __init__(self, directory, settings=None):
        settings = {"broker.listen": f"{HOST}:0", **(settings or {})}
        super().__init__([_Node(Path(directory).resolve() / "server", settings, "--dev")])

    def _wait_until_ready(self):
        (node,) = self._nodes
        port = self._wait_for_port(node)
        self.bootstrap_servers = f"{HOST}:{port}"


class Cluster(_Nodes):
    """The brokers 1, 2 and 3 and a separate controller, as a context manager. `settings` applies to all of them."""

    def __init__(self, directory, settings=None):
        shared = {"kafka.auto_create_topics": True, "broker.group_initial_rebalance_delay_ms": 0, **(settings or {})}

        def node(role, number, address, more):
            own = {"node.roles": role, f"{role}.id": number, f"{role}.listen": address}
            return _Node(Path(directory).resolve() / f"{role}-{number}", {**shared, **own, **more})

        controller, *brokers = _free_addresses(4)
        self.bootstrap_servers = ",".join(brokers)
        self._brokers = {
            number: node("broker", number, address, {"broker.controllers": controller})
            for number, address in enumerate(brokers, start=1)
        }
        voters = {"controller.voters": f"1@{controller}"}
        super().__init__([node("controller", 1, controller, voters), *self._brokers.values()])

    def kill(self, broker_id):
        """Kills a broker with SIGKILL. It keeps its data, and stays off until `start`."""
        self._broker(broker_id).kill()

    def start(self, broker_id):
        """Restarts a killed broker at its old address, and waits until it serves.

        Its replicas may still be catching up.
        """
        broker = self._broker(broker_id)
        if not broker.is_running():
            broker.start()
        self._wait_for_port(broker)

    def _broker(self, broker_id):
        if broker_id not in self._brokers:
            raise ValueError(f"unknown broker {broker_id!r}; the ids are 1, 2 and 3")
        return self._brokers[broker_id]

    def _wait_until_ready(self):
        for broker in self._brokers.values():
            self._wait_for_port(broker)
