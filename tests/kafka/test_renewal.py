"""The certificates of all nodes are renewed, and then their CA is replaced, while clients write and read."""

import shutil
import signal
import ssl
import subprocess

import pytest

from clients import Confluent, Record
from cluster import Cluster, until
from conftest import NOTHING_MOVES_BY_ITSELF
from loads import LOADS, Reader, all_in_sync, check_log
from test_security import python_settings

REPLACED, REJECTED = "new connections use the changed certificate files", "the changed certificate files can't be used"


class Renewed(Cluster):
    """A cluster with TLS everywhere. Each node has its certificate, its key and the CAs in its own directory."""

    def __init__(self, binary, directory):
        super().__init__(binary, directory, settings=NOTHING_MOVES_BY_ITSELF)
        self.nodes = {"controller-1": self.controller} | {f"broker-{number}": it for number, it in self.brokers.items()}
        self.first = self.make_certificates("first")
        # Clients trust both CAs from the start, because Kafka clients read this file only once.
        self.second_authority = self.make_certificates("second-authority")
        self.both = authority(self.first) + authority(self.second_authority)
        (directory / "both.pem").write_text(self.both)
        trusted, certificate, key = map(
            str, (directory / "both.pem", self.first / "user-admin.pem", self.first / "user-admin.key")
        )
        self.environment = {
            "HIGHWATER_TLS_CA": trusted,
            "HIGHWATER_TLS_CERTIFICATE": certificate,
            "HIGHWATER_TLS_KEY": key,
        }
        self.settings = {"bootstrap.servers": self.kafka, "security.protocol": "SSL", "ssl.ca.location": trusted}
        self.settings |= {"ssl.certificate.location": certificate, "ssl.key.location": key}
        for name, node in self.nodes.items():
            files = {"certificate": "node.pem", "certificate_key": "node.key", "cluster_ca": "ca.pem"}
            node.configure("security", **{setting: str(node.directory / it) for setting, it in files.items()})
            write(node, {"ca.pem": authority(self.first), **own_files(self.first, name)})
        for broker in self.brokers.values():
            client_ca = str(self.first / "clients-ca.pem")
            broker.configure("security", client_ca=client_ca, protocols=["DEFAULT:SSL"], super_users=["User:admin"])

    def make_certificates(self, name, authority_of=None):
        """Creates a directory with certificates for all nodes. The CA is a new one, or that of another directory."""
        directory = self.directory / name
        directory.mkdir()
        for file in authority_of.glob("cluster-ca.*") if authority_of else ():
            shutil.copy(file, directory)
        brokers = [it for number in self.brokers for it in ("--broker", f"{number}@127.0.0.1")]
        self.command("certificates", "--controller", "1@127.0.0.1", *brokers, "--user", "admin", "--dir", directory)
        return directory

    def change(self, files_of, logged=REPLACED):
        """Gives each node the files that `files_of(name)` returns. Waits until each has logged the outcome."""
        for name, node in self.nodes.items():
            log = node.directory / "node.log"
            before = log.read_text().count(logged)
            write(node, files_of(name))
            node.process.send_signal(signal.SIGHUP)
            until(f"{name} logs: {logged}", lambda: log.read_text().count(logged) > before)

    def until_all_show(self, directory):
        """Waits until each node shows new connections its certificate in `directory`."""
        for name, node in self.nodes.items():
            host, port = node.config[name.split("-")[0]]["listen"].split(":")
            wanted = (directory / f"{name}.pem").read_text()
            until(
                f"the certificate of {name}", lambda: wanted.startswith(ssl.get_server_certificate((host, int(port))))
            )

    def controller_accepts(self, directory):
        """Whether the controller lets in a node with a certificate in `directory`."""
        command = [
            self.binary,
            "health",
            self.controller.config["controller"]["listen"],
            "--tls-ca",
            self.directory / "both.pem",
        ]
        command += [
            "--tls-certificate",
            directory / "broker-1.pem",
            "--tls-key",
            directory / "broker-1.key",
            "--timeout",
            "60",
        ]
        return subprocess.run(command, capture_output=True).returncode == 0


def authority(directory):
    return (directory / "cluster-ca.pem").read_text()


def own_files(directory, name):
    return {f"node.{kind}": (directory / f"{name}.{kind}").read_text() for kind in ("pem", "key")}


def write(node, files):
    """Replaces each file in one step, so that the node never reads half of one."""
    for name, content in files.items():
        (node.directory / "next").write_text(content)
        (node.directory / "next").replace(node.directory / name)


@pytest.fixture
def renewed(binary, tmp_path):
    running = Renewed(binary, tmp_path)
    with running:
        running.start()
        yield running


@pytest.fixture
def errors():
    """The errors that librdkafka reports beside those of records. A lost connection is one of them."""
    return []


@pytest.fixture
def loads(renewed, errors):
    """An idempotent producer of each library, so with acks=all."""
    running = []
    for name in "confluent-kafka", "kafka-python", "aiokafka":
        renewed.command("topic", "create", name, "-p", 6, "-r", 3)
        settings = renewed.settings | {"error_cb": errors.append}
        if name != "confluent-kafka":
            settings = python_settings(settings) | {"bootstrap_servers": renewed.kafka.split(",")}
        running.append(LOADS[name](renewed.kafka, name, settings))
        running[-1].start()
    yield running
    for it in running:
        it.stopping.set()


def test_no_client_notices_new_certificates_a_broken_file_or_a_new_authority(renewed, loads, errors, request):
    reader = Reader(renewed.kafka, loads[0].topic, settings=renewed.settings | {"error_cb": errors.append})
    reader.start()
    request.addfinalizer(reader.stopping.set)

    def go_on_with(certificates):
        renewed.until_all_show(certificates)
        for it in loads:
            it.until_acknowledged(1000)

    go_on_with(renewed.first)
    second = renewed.make_certificates("second", authority_of=renewed.first)
    renewed.change(lambda name: own_files(second, name))
    go_on_with(second)

    renewed.change(lambda name: {"node.pem": own_files(renewed.first, name)["node.pem"][:300]}, logged=REJECTED)
    go_on_with(second)

    assert not renewed.controller_accepts(renewed.second_authority)
    renewed.change(lambda name: {"ca.pem": renewed.both, **own_files(second, name)})
    until("the controller trusts the new authority", lambda: renewed.controller_accepts(renewed.second_authority))
    assert renewed.controller_accepts(second)
    go_on_with(second)
    renewed.change(lambda name: own_files(renewed.second_authority, name))
    go_on_with(renewed.second_authority)
    renewed.change(lambda _: {"ca.pem": authority(renewed.second_authority)})
    until("the controller rejects the old authority", lambda: not renewed.controller_accepts(second))
    go_on_with(renewed.second_authority)

    for it in loads:
        it.end()
    reader.end(loads[0].sent)
    assert errors == []

    # A restart makes the others connect once more, now that they trust only the new CA.
    renewed.brokers[1].stop()
    renewed.brokers[1].start()
    until("the broker back online", lambda: renewed.online() == set(renewed.brokers))
    renewed.command("topic", "create", "afterwards", "-p", 3, "-r", 3)
    client = Confluent(renewed.kafka)
    client.config |= renewed.settings | {"ssl.ca.location": str(renewed.second_authority / "cluster-ca.pem")}
    client.produce("afterwards", [Record(b"value", partition=it) for it in range(3)])
    until("each broker has copied a record from each other one", lambda: all_in_sync(renewed, "afterwards"))
    for it in loads:
        check_log(client, it)
