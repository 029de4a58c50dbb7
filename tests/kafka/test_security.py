"""Encryption, authentication and access control, with each Kafka client against one server."""

import asyncio
import contextlib
import os
import signal
import ssl
import subprocess
import tempfile
from pathlib import Path

import aiokafka
import confluent_kafka
import confluent_kafka.admin
import kafka
import pytest
from confluent_kafka.admin import AclBinding, AclOperation, AclPermissionType, ResourcePatternType, ResourceType

from cluster import SOON_S, Node, reserve_ports, until
from jvm import JARS, compiled

# The listeners of the server: TLS with certificates, authentication without encryption, and authentication over TLS.
SSL = reserve_ports()
SASL, SASL_SSL = SSL + 1, SSL + 2
PASSWORD = "correct horse"


class Secured:
    """A server that is a cluster of its own, with certificates of `highwater certificates`, and the user alice."""

    def __init__(self, binary, directory, port=SSL, **security):
        """`port` and the next two are those of the listeners, in the order of SSL, SASL and SASL_SSL."""
        self.binary, self.directory, self.port = str(binary), directory, port
        self.certificates = directory / "certificates"
        names = ["--node", "1@localhost", "--user", "admin", "--user", "alice"]
        subprocess.run(
            [self.binary, "certificates", *names, "--dir", self.certificates], check=True, stdout=subprocess.PIPE
        )
        sections = {
            "node": {"metrics_listen": f"127.0.0.1:{port + 4}"},
            "controller": {"listen": f"127.0.0.1:{port + 3}", "data_dir": str(directory / "controller")},
            "broker": {
                "listen": f"127.0.0.1:{port}",
                "internal_listen": f"127.0.0.1:{port + 5}",
                "data_dirs": [str(directory / "broker")],
                "group_initial_rebalance_delay_ms": 0,
            },
            "kafka": {"listeners": [f"LOGIN://127.0.0.1:{port + 1}", f"BOTH://127.0.0.1:{port + 2}"]},
            "security": {
                "certificate": self.path("node-1.pem"),
                "certificate_key": self.path("node-1.key"),
                "cluster_ca": self.path("cluster-ca.pem"),
                "client_ca": self.path("clients-ca.pem"),
                "protocols": ["DEFAULT:SSL", "LOGIN:SASL_PLAINTEXT", "BOTH:SASL_SSL"],
                "super_users": ["User:admin"],
                **security,
            },
        }
        self.node = Node(self.binary, directory, **sections)

    def path(self, name):
        return str(self.certificates / name)

    def start(self):
        self.node.start()
        self.admin = confluent_kafka.admin.AdminClient(self.as_admin())
        until("the server responds", self.is_ready)

    def is_ready(self):
        self.node.check_running()
        try:
            return self.admin.list_topics(timeout=1).brokers
        except confluent_kafka.KafkaException:
            return False

    def end(self):
        # The client would go on connecting, also to the next server with these ports.
        self.admin = None
        self.node.stop()

    @contextlib.contextmanager
    def serving(self):
        """Runs the server until the end of the block, with a password for alice."""
        self.start()
        try:
            self.set_password()
            yield
        finally:
            self.end()

    def as_admin(self):
        return self.by_certificate("admin")

    def by_certificate(self, user):
        """librdkafka's settings for a user with a certificate."""
        return {
            "bootstrap.servers": f"localhost:{self.port}",
            "security.protocol": "SSL",
            "ssl.ca.location": self.path("cluster-ca.pem"),
            "ssl.certificate.location": self.path(f"user-{user}.pem"),
            "ssl.key.location": self.path(f"user-{user}.key"),
        }

    def by_password(self, mechanism, encrypted, password=PASSWORD):
        """librdkafka's settings for alice, who authenticates with a password."""
        return {
            "bootstrap.servers": f"localhost:{self.port + (2 if encrypted else 1)}",
            "security.protocol": "SASL_SSL" if encrypted else "SASL_PLAINTEXT",
            "ssl.ca.location": self.path("cluster-ca.pem"),
            "sasl.mechanism": mechanism,
            "sasl.username": "alice",
            "sasl.password": password,
        }

    def set_password(self):
        """Gives alice her password, for both kinds of SCRAM."""
        for mechanism in (
            confluent_kafka.admin.ScramMechanism.SCRAM_SHA_256,
            confluent_kafka.admin.ScramMechanism.SCRAM_SHA_512,
        ):
            info = confluent_kafka.admin.ScramCredentialInfo(mechanism, 4096)
            change = confluent_kafka.admin.UserScramCredentialUpsertion("alice", info, PASSWORD.encode())
            [altered] = self.admin.alter_user_scram_credentials([change]).values()
            altered.result(SOON_S)

    def create_topic(self, name):
        [created] = self.admin.create_topics([confluent_kafka.admin.NewTopic(name, 1, 1)]).values()
        created.result(SOON_S)
        return name

    def allow(
        self, resource, name, *operations, permission=AclPermissionType.ALLOW, pattern=ResourcePatternType.LITERAL
    ):
        """Gives alice permissions, or denies them."""
        acls = [AclBinding(resource, name, pattern, "User:alice", "*", it, permission) for it in operations]
        for created in self.admin.create_acls(acls).values():
            created.result(SOON_S)
        return acls


@pytest.fixture(scope="module")
def secured(binary, tmp_path_factory):
    running = Secured(binary, tmp_path_factory.mktemp("secured"))
    with running.serving():
        yield running


@pytest.fixture
def topic(secured, request):
    return secured.create_topic(f"topic-{abs(hash(request.node.name))}")


WAYS = [
    ("certificate", None),
    ("SCRAM-SHA-256", False),
    ("SCRAM-SHA-512", False),
    ("SCRAM-SHA-512", True),
    ("PLAIN", True),
]


def settings(secured, way, password=PASSWORD):
    mechanism, encrypted = way
    return secured.by_certificate("alice") if encrypted is None else secured.by_password(mechanism, encrypted, password)


def python_settings(config):
    """The same settings for kafka-python and aiokafka, and those that only they have."""
    context = ssl.create_default_context(cafile=config["ssl.ca.location"])
    if "ssl.certificate.location" in config:
        context.load_cert_chain(config["ssl.certificate.location"], config["ssl.key.location"])
    found = {"bootstrap_servers": config["bootstrap.servers"], "security_protocol": config["security.protocol"]}
    if config["security.protocol"] != "SASL_PLAINTEXT":
        found["ssl_context"] = context
    if "sasl.mechanism" in config:
        found["sasl_mechanism"] = config["sasl.mechanism"]
    if "sasl.username" in config:
        found |= {"sasl_plain_username": config["sasl.username"], "sasl_plain_password": config["sasl.password"]}
    return found | config.get("python", {})


def copy_by_confluent(config, topic, group):
    producer = confluent_kafka.Producer(config)
    errors = []
    producer.produce(topic, b"value", on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(SOON_S) == 0
    assert errors == [None], errors
    consumer = confluent_kafka.Consumer({**config, "group.id": group, "auto.offset.reset": "earliest"})
    consumer.subscribe([topic])
    message = until("a record", lambda: consumer.poll(1))
    consumer.close()
    assert message.error() is None, message.error()
    return message.value()


def copy_by_kafka_python(config, topic, group):
    config = python_settings(config)
    producer = kafka.KafkaProducer(**config)
    producer.send(topic, b"value").get(SOON_S)
    producer.close()
    consumer = kafka.KafkaConsumer(topic, group_id=group, auto_offset_reset="earliest", **config)
    try:
        return next(iter(consumer)).value
    finally:
        consumer.close()


def copy_by_aiokafka(config, topic, group):
    async def copy():
        producer = aiokafka.AIOKafkaProducer(**python_settings(config))
        await producer.start()
        await producer.send_and_wait(topic, b"value")
        await producer.stop()
        consumer = aiokafka.AIOKafkaConsumer(
            topic, group_id=group, auto_offset_reset="earliest", **python_settings(config)
        )
        await consumer.start()
        try:
            return (await asyncio.wait_for(consumer.getone(), SOON_S)).value
        finally:
            await consumer.stop()

    return asyncio.run(copy())


def kcat_command(config):
    options = [it for name, value in config.items() if name != "bootstrap.servers" for it in ("-X", f"{name}={value}")]
    return ["kcat", "-b", config["bootstrap.servers"], *options]


def copy_by_kcat(config, topic, group):
    command = kcat_command(config)
    subprocess.run([*command, "-P", "-t", topic], input=b"value\n", check=True, timeout=SOON_S)
    done = subprocess.run(
        [*command, "-C", "-t", topic, "-o", "beginning", "-c", "1"], capture_output=True, timeout=SOON_S
    )
    assert done.returncode == 0, done
    return done.stdout.strip()


def java_settings(config, directory):
    """Writes the same settings for the Java client into a file in `directory`, and returns the file."""
    found = {
        name: config[name] for name in ("bootstrap.servers", "security.protocol", "sasl.mechanism") if name in config
    }
    if config["security.protocol"] != "SASL_PLAINTEXT":
        found |= {"ssl.truststore.type": "PEM", "ssl.truststore.location": config["ssl.ca.location"]}
    if "ssl.certificate.location" in config:
        # Java needs the key and the certificate in one file.
        both = Path(config["ssl.key.location"]).read_text() + Path(config["ssl.certificate.location"]).read_text()
        (directory / "both.pem").write_text(both)
        found |= {"ssl.keystore.type": "PEM", "ssl.keystore.location": directory / "both.pem"}
    if "sasl.username" in config:
        module = "plain.PlainLoginModule" if config["sasl.mechanism"] == "PLAIN" else "scram.ScramLoginModule"
        login = f'username="{config["sasl.username"]}" password="{config["sasl.password"]}"'
        found["sasl.jaas.config"] = f"org.apache.kafka.common.security.{module} required {login};"
    (directory / "client.properties").write_text("".join(f"{name}={value}\n" for name, value in found.items()))
    return directory / "client.properties"


def run_java(config, *arguments):
    """Runs SecuredClient.java with these settings, and returns its output."""
    with tempfile.TemporaryDirectory() as directory:
        command = compiled("SecuredClient").command(java_settings(config, Path(directory)), *arguments)
        done = subprocess.run(command, capture_output=True, text=True, timeout=2 * SOON_S)
    assert done.returncode == 0, done
    return done.stdout.strip()


def copy_by_java(config, topic, group):
    return run_java(config, "copy", topic, group).encode()


COPIES = {
    "confluent-kafka": copy_by_confluent,
    "kafka-python": copy_by_kafka_python,
    "aiokafka": copy_by_aiokafka,
    "kcat": copy_by_kcat,
}
if JARS:
    COPIES["java"] = copy_by_java


@pytest.mark.parametrize("way", WAYS, ids=lambda it: f"{it[0]}-{'tls' if it[1] is not False else 'plaintext'}")
@pytest.mark.parametrize("name", COPIES)
def test_each_client_can_log_in_and_use_its_permissions(secured, topic, name, way):
    secured.allow(ResourceType.TOPIC, topic, AclOperation.READ, AclOperation.WRITE)
    secured.allow(ResourceType.GROUP, f"group-{topic}", AclOperation.READ)
    assert COPIES[name](settings(secured, way), topic, f"group-{topic}") == b"value"


def test_the_first_request_after_a_login_can_be_large(secured, topic):
    """librdkafka sends records right after authentication. Until authentication, a request can have only 30 KiB."""
    secured.allow(ResourceType.TOPIC, topic, AclOperation.WRITE)
    producer = confluent_kafka.Producer(secured.by_password("SCRAM-SHA-512", False))
    errors = []
    producer.produce(topic, os.urandom(900_000), on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(SOON_S) == 0, "the records were not sent"
    assert errors == [None], errors


def test_without_a_permission_there_is_an_error_and_no_record(secured, topic):
    config = secured.by_certificate("alice")
    errors = []
    producer = confluent_kafka.Producer({**config, "enable.idempotence": False})
    producer.produce(topic, b"value", on_delivery=lambda error, _: errors.append(error and error.code()))
    assert producer.flush(SOON_S) == 0
    assert errors == [confluent_kafka.KafkaError.TOPIC_AUTHORIZATION_FAILED]
    # A topic that does not exist gives the same error.
    consumer = confluent_kafka.Consumer({**config, "group.id": "any"})
    for name in topic, "does-not-exist":
        error = consumer.list_topics(name, timeout=SOON_S).topics[name].error
        assert error.code() == confluent_kafka.KafkaError.TOPIC_AUTHORIZATION_FAILED, name
    assert topic not in consumer.list_topics(timeout=SOON_S).topics
    consumer.close()


def test_a_denial_wins_over_a_permission(secured, topic):
    secured.allow(ResourceType.TOPIC, topic, AclOperation.WRITE)
    config = secured.by_password("SCRAM-SHA-512", False)

    def written():
        errors = []
        producer = confluent_kafka.Producer(config)
        producer.produce(topic, b"value", on_delivery=lambda error, _: errors.append(error and error.code()))
        assert producer.flush(SOON_S) == 0
        return errors

    assert written() == [None]
    denial = secured.allow(
        ResourceType.TOPIC,
        topic[:8],
        AclOperation.WRITE,
        permission=AclPermissionType.DENY,
        pattern=ResourcePatternType.PREFIXED,
    )
    assert written() == [confluent_kafka.KafkaError.TOPIC_AUTHORIZATION_FAILED]
    filters = [confluent_kafka.admin.AclBindingFilter(*(getattr(it, name) for name in ACL_FIELDS)) for it in denial]
    for deleted in secured.admin.delete_acls(filters).values():
        assert len(deleted.result(SOON_S)) == 1
    assert written() == [None]


ACL_FIELDS = ["restype", "name", "resource_pattern_type", "principal", "host", "operation", "permission_type"]


def test_only_super_users_administer(secured):
    client = confluent_kafka.admin.AdminClient(secured.by_certificate("alice"))
    [created] = client.create_topics([confluent_kafka.admin.NewTopic("mine", 1, 1)]).values()
    with pytest.raises(confluent_kafka.KafkaException) as rejected:
        created.result(SOON_S)
    assert rejected.value.args[0].code() == confluent_kafka.KafkaError.TOPIC_AUTHORIZATION_FAILED
    # librdkafka shows an empty list in place of this error.
    client = kafka.KafkaAdminClient(**python_settings(secured.by_certificate("alice")))
    everything = kafka.admin.ACLFilter(
        principal=None,
        host=None,
        operation=kafka.admin.ACLOperation.ANY,
        permission_type=kafka.admin.ACLPermissionType.ANY,
        resource_pattern=kafka.admin.ResourcePatternFilter(
            kafka.admin.ResourceType.ANY, None, kafka.admin.ACLResourcePatternType.ANY
        ),
    )
    with pytest.raises(kafka.errors.ClusterAuthorizationFailedError):
        client.describe_acls(everything)
    client.close()


def test_passwords_are_in_no_file_of_the_server(secured):
    for directory, _, names in os.walk(secured.directory):
        for name in names:
            path = os.path.join(directory, name)
            with open(path, "rb") as file:
                assert PASSWORD.encode() not in file.read(), path


def test_renewed_certificates_are_used_without_a_restart(secured):
    """The files are read again at SIGHUP. A connection that exists goes on."""
    before = ssl.get_server_certificate(("localhost", SSL))
    renewed = secured.directory / "renewed"
    renewed.mkdir()
    for name in "cluster-ca.pem", "cluster-ca.key":
        (renewed / name).write_bytes((secured.certificates / name).read_bytes())
    subprocess.run(
        [secured.binary, "certificates", "--node", "1@localhost", "--dir", renewed], check=True, stdout=subprocess.PIPE
    )
    for name in "node-1.pem", "node-1.key":
        os.replace(renewed / name, secured.certificates / name)
    secured.node.process.send_signal(signal.SIGHUP)
    until("the new certificate", lambda: ssl.get_server_certificate(("localhost", SSL)) != before)
    assert secured.admin.list_topics(timeout=SOON_S).brokers
