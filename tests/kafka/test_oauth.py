"""Authentication with tokens (OAUTHBEARER), with each Kafka client that has them."""

import json
import subprocess
import time

import aiokafka.abc
import confluent_kafka
import jwt
import kafka.net.sasl.oauth
import pytest
from confluent_kafka.admin import AclOperation, ResourceType
from cryptography.hazmat.primitives.asymmetric import ec, rsa

import wire
from cluster import SOON_S, until
from jvm import JARS, compiled
from test_bad_input import RawConnection, metadata
from test_security import COPIES, SASL, SASL_SSL, SSL, Secured, java_settings

AUTHENTICATION_FAILED = 58
ISSUER, AUDIENCE = "https://id.example.org", "highwater"
RSA_KEY, OTHER_KEY = (rsa.generate_private_key(65537, 2048) for _ in range(2))
EC_KEY = ec.generate_private_key(ec.SECP256R1())


def make_token(lasts_s=300, key=RSA_KEY, algorithm="RS256", **claims):
    """A token of alice. Claims that are None are left out."""
    claims = {"iss": ISSUER, "aud": AUDIENCE, "sub": "alice", "exp": int(time.time()) + lasts_s} | claims
    claims = {name: value for name, value in claims.items() if value is not None}
    return jwt.encode(claims, key, algorithm, headers={"kid": "ec" if key is EC_KEY else "rsa"})


def accepting_tokens(binary, directory):
    """A server that accepts the tokens of `make_token`. It is not started yet."""
    keys = [
        jwt.algorithms.RSAAlgorithm.to_jwk(RSA_KEY.public_key(), as_dict=True) | {"kid": "rsa"},
        jwt.algorithms.ECAlgorithm.to_jwk(EC_KEY.public_key(), as_dict=True) | {"kid": "ec"},
    ]
    (directory / "keys.json").write_text(json.dumps({"keys": keys}))
    return Secured(
        binary, directory, oauth_jwks=str(directory / "keys.json"), oauth_issuer=ISSUER, oauth_audience=AUDIENCE
    )


@pytest.fixture(scope="module")
def secured(binary, tmp_path_factory):
    running = accepting_tokens(binary, tmp_path_factory.mktemp("oauth"))
    running.start()
    try:
        yield running
    finally:
        running.end()


@pytest.fixture
def topic(secured, request):
    name = secured.create_topic(f"topic-{abs(hash(request.node.name))}")
    secured.allow(ResourceType.TOPIC, name, AclOperation.READ, AclOperation.WRITE)
    secured.allow(ResourceType.GROUP, f"group-{name}", AclOperation.READ)
    return name


class ForKafkaPython(kafka.net.sasl.oauth.AbstractTokenProvider):
    def token(self):
        return make_token()


class ForAiokafka(aiokafka.abc.AbstractTokenProvider):
    async def token(self):
        return make_token(key=EC_KEY, algorithm="ES256")


def with_tokens(secured, make, encrypted=False):
    """librdkafka's settings for a client whose tokens `make()` returns."""

    def next_token(_):
        token = make()
        return token, jwt.decode(token, options={"verify_signature": False})["exp"]

    return {
        "bootstrap.servers": f"localhost:{SASL_SSL if encrypted else SASL}",
        "security.protocol": "SASL_SSL" if encrypted else "SASL_PLAINTEXT",
        "ssl.ca.location": secured.path("cluster-ca.pem"),
        "sasl.mechanism": "OAUTHBEARER",
        "oauth_cb": next_token,
    }


@pytest.mark.parametrize("encrypted", [False, True], ids=["plaintext", "tls"])
@pytest.mark.parametrize("name", ["confluent-kafka", "kafka-python", "aiokafka"])
def test_each_client_can_log_in_with_a_token_and_use_its_permissions(secured, topic, name, encrypted):
    config = with_tokens(secured, make_token, encrypted)
    if name != "confluent-kafka":
        provider = ForKafkaPython() if name == "kafka-python" else ForAiokafka()
        config["python"] = {"sasl_oauth_token_provider": provider}
    assert COPIES[name](config, topic, f"group-{topic}") == b"value"


def send_message(connection, message):
    """Sends a message of the mechanism. Returns the error's code, the server's message and the lifetime in ms."""
    assert connection.send(wire.request("SaslAuthenticate", 1, {"AuthBytes": message}))
    response = wire.response("SaslAuthenticate", 1, connection.next_response())
    return response["ErrorCode"], response["AuthBytes"], response["SessionLifetimeMs"]


def log_in(connection, token, act_as=""):
    connection.send(wire.request("SaslHandshake", 1, {"Mechanism": "OAUTHBEARER"}))
    assert wire.response("SaslHandshake", 1, connection.next_response())["ErrorCode"] == 0
    header = f"n,a={act_as}," if act_as else "n,,"
    return send_message(connection, f"{header}\x01auth=Bearer {token}\x01\x01".encode())


INVALID = {
    "expired": lambda: make_token(lasts_s=-1),
    "not valid yet": lambda: make_token(nbf=int(time.time()) + 200),
    "endless": lambda: make_token(exp=None),
    "another issuer": lambda: make_token(iss="https://other.example.org"),
    "no issuer": lambda: make_token(iss=None),
    "another audience": lambda: make_token(aud="billing"),
    "no audience": lambda: make_token(aud=None),
    "another key": lambda: make_token(key=OTHER_KEY),
    "no signature": lambda: make_token(key=None, algorithm="none"),
    "a shared secret": lambda: make_token(key="secret" * 10, algorithm="HS256"),
    "no token": lambda: "secret",
}


@pytest.mark.parametrize("why", INVALID)
def test_an_invalid_token_is_rejected(secured, why):
    connection = RawConnection(f"127.0.0.1:{SASL}")
    code, message, _ = log_in(connection, INVALID[why]())
    assert (code, json.loads(message)) == (0, {"status": "invalid_token"})
    assert send_message(connection, b"\x01")[0] == AUTHENTICATION_FAILED
    assert connection.next_response() is None, "the connection must be closed"


def test_a_client_is_told_why_its_token_is_rejected(secured):
    errors = []
    config = with_tokens(secured, lambda: make_token(aud="billing")) | {"error_cb": errors.append}
    client = confluent_kafka.Producer(config)
    until("the reason", lambda: client.poll(0.1) is not None and any("oauth_audience" in it.str() for it in errors))


def test_nobody_can_act_as_another_user(secured):
    connection = RawConnection(f"127.0.0.1:{SASL}")
    assert log_in(connection, make_token(), act_as="alice")[:2] == (0, b"")
    assert log_in(connection, make_token(sub="bob"))[1] != b"", "the connection is alice's"
    assert log_in(RawConnection(f"127.0.0.1:{SASL}"), make_token(), act_as="admin")[1] != b""


def test_a_login_ends_with_its_token(secured):
    """A client that does not re-authenticate is disconnected at its next request (KIP-368)."""
    connection = RawConnection(f"127.0.0.1:{SASL}")

    def get_metadata():
        return connection.send(metadata()) and connection.next_response()

    ends = int(time.time()) + 3
    code, message, lifetime_ms = log_in(connection, make_token(exp=ends))
    assert (code, message) == (0, b"")
    assert 0 < lifetime_ms <= 3000
    assert get_metadata()
    # A new session counts from then on.
    later = ends + 2
    assert log_in(connection, make_token(exp=later))[0] == 0
    until("the end of the login", lambda: not get_metadata())
    assert time.time() > later - 0.1


def test_librdkafka_logs_in_again_on_the_same_connections(secured, topic):
    tokens, stats, errors = [], [], []

    def make():
        tokens.append(make_token(lasts_s=5))
        return tokens[-1]

    config = {"statistics.interval.ms": 200, "stats_cb": lambda it: stats.append(json.loads(it))}
    # The name localhost may have an address at which nobody listens, which would count as a connection.
    config["bootstrap.servers"] = f"127.0.0.1:{SASL}"
    producer = confluent_kafka.Producer(with_tokens(secured, make) | config)

    def write():
        producer.produce(topic, b"value", on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(SOON_S) == 0
        return len(tokens) >= 5

    until("new tokens", write)
    assert set(errors) == {None}
    assert all(it["connects"] <= 1 for it in stats[-1]["brokers"].values()), stats[-1]["brokers"]


@pytest.mark.skipif(not JARS, reason="HIGHWATER_KAFKA_CLIENTS_JARS is not set")
def test_java_logs_in_with_a_token_and_again_on_the_same_connections(secured, topic, tmp_path):
    """The program writes and reads until its first token has expired. It asks this test for each token."""
    file = java_settings(with_tokens(secured, make_token, encrypted=True), tmp_path)
    command = compiled("SecuredClient").command(file, "tokens", topic, f"group-{topic}")
    said = []
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as java:
        for line in java.stdout:
            said.append(line)
            if line == "token?\n":
                # Java re-authenticates after 85 to 95 % of this time. The rest must suffice on a machine that stalls.
                ends = int(time.time()) + 24
                print(ends, make_token(exp=ends), file=java.stdin, flush=True)
    assert java.returncode == 0, "".join(said)


def test_the_command_line_logs_in_with_the_token_in_a_file(secured, topic):
    file = secured.directory / "alice.token"

    def produce(token):
        file.write_text(token + "\n")
        login = ["--token-file", file, "--tls-ca", secured.path("cluster-ca.pem"), "--bootstrap", f"localhost:{SSL}"]
        return subprocess.run(
            [secured.binary, "produce", topic, "--value", "value", *login], capture_output=True, text=True
        )

    assert produce(make_token()).returncode == 0
    rejected = produce(make_token(lasts_s=-1))
    assert rejected.returncode != 0
    assert "it has expired" in rejected.stderr
