"""A node of Apache Kafka, started by the scripts of its installation."""

import contextlib
import json
import os
import socket
import subprocess

# These variables would replace the heap and the JVM flags of Kafka's scripts.
OVERRIDES = "KAFKA_HEAP_OPTS", "KAFKA_JVM_PERFORMANCE_OPTS", "KAFKA_OPTS"
CLUSTER_ID = "MkU3OEVBNTcwNTJENDM2Qg"


def is_installation(path):
    return (path / "bin/kafka-server-start.sh").is_file()


class KafkaNode:
    """Broker and KRaft controller in one process. Has the methods of `cluster.Node` that the benchmark needs."""

    def __init__(self, installation, directory, number, ports):
        """`ports` has the port for clients of each node. Its controller listens on the next one."""
        self.installation, self.directory, self.port, self.process = installation, directory, ports[number], None
        self.kafka, self.properties = f"127.0.0.1:{self.port}", directory / "server.properties"
        settings = {
            "process.roles": "broker,controller",
            "node.id": number,
            "controller.quorum.voters": ",".join(f"{voter}@127.0.0.1:{port + 1}" for voter, port in ports.items()),
            "controller.listener.names": "CONTROLLER",
            "listeners": f"PLAINTEXT://{self.kafka},CONTROLLER://127.0.0.1:{self.port + 1}",
            "log.dirs": directory / "data",
            # These two only concern deleted topics: no client creates them again, and their files go before the next
            # measurement begins. All other settings have their defaults.
            "auto.create.topics.enable": "false",
            "log.segment.delete.delay.ms": 500,
        }
        directory.mkdir()
        self.properties.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))

    def run(self, script, *arguments):
        variables = {name: value for name, value in os.environ.items() if name not in OVERRIDES}
        variables["LOG_DIR"] = str(self.directory / "logs")
        with open(self.directory / "node.log", "ab") as log:
            # The scripts end with `exec`, so this process becomes the JVM.
            command = [self.installation / "bin" / script, *arguments]
            self.process = subprocess.Popen(command, env=variables, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def begin_formatting(self):
        self.run("kafka-storage.sh", "format", "--cluster-id", CLUSTER_ID, "--config", self.properties)

    def start(self):
        self.run("kafka-server-start.sh", self.properties)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def log(self):
        return (self.directory / "node.log").read_text()

    def is_ready(self):
        assert self.process.poll() is None, f"the node in {self.directory} has exited:\n{self.log()[-2000:]}"
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.port)):
            return True
        return False

    def controller_state(self):
        """Returns the epoch and the id of the active controller, as far as this node knows."""
        state = json.loads((self.directory / "data/__cluster_metadata-0/quorum-state").read_text())
        return state["leaderEpoch"], state["leaderId"]
