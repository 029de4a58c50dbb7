"""Authentication of a gRPC client over TLS: with a password, with a certificate and with a token. grpc_client.py runs
these checks.
"""

import base64
import json
import time

import grpc
import jwt
from cryptography.hazmat.primitives.asymmetric import ec

from cluster import Node, reserve_ports, run_command
from generated import records_pb2, records_pb2_grpc

PASSWORD = "correct horse"
ISSUER, AUDIENCE = "https://id.example.org", "highwater"
KEY = ec.generate_private_key(ec.SECP256R1())
# An attempt with wrong credentials has to be reported as such before this deadline of the call.
TOLD_WITHIN_S = 5


class Secured(Node):
    """A server that needs TLS and authentication, until the end of the `with` block. alice may write and read the topic
    `orders`."""

    def __init__(self, binary, directory):
        super().__init__(binary, directory)
        for name in "own", "foreign":
            self.command("certificates", "--node", "1@localhost", "--user", "admin", "--user", "alice", "--dir", name)
        keys = [jwt.algorithms.ECAlgorithm.to_jwk(KEY.public_key(), as_dict=True)]
        (self.directory / "keys.json").write_text(json.dumps({"keys": keys}))
        port = reserve_ports()
        self.configure("node", console_listen="off", metrics_listen=f"127.0.0.1:{port + 2}")
        self.configure("controller", listen=f"127.0.0.1:{port + 1}", data_dir="controller")
        self.configure("broker", listen=f"127.0.0.1:{port}", data_dirs=["broker"])
        self.configure(
            "security", certificate="own/node-1.pem", certificate_key="own/node-1.key", cluster_ca="own/cluster-ca.pem"
        )
        self.configure(
            "security", client_ca="own/clients-ca.pem", protocols=["DEFAULT:SASL_SSL"], super_users=["User:admin"]
        )
        self.configure("security", oauth_jwks="keys.json", oauth_issuer=ISSUER, oauth_audience=AUDIENCE)

    def __enter__(self):
        self.start()
        self.administer("topic", "create", "orders", "forbidden")
        self.administer("user", "create", "alice", stdin=PASSWORD)
        self.administer("acl", "create", "--allow", "User:alice", "--operation", "read,write", "--topic", "orders")
        return self

    def __exit__(self, *_):
        self.stop()

    def command(self, *arguments, stdin=""):
        return run_command(self.binary, *arguments, stdin=stdin, cwd=self.directory)

    def administer(self, *arguments, stdin=""):
        """Runs a command as the super user."""
        admin = ["--bootstrap", self.kafka, "--timeout", "30", "--tls-ca", "own/cluster-ca.pem"]
        admin += ["--tls-certificate", "own/user-admin.pem", "--tls-key", "own/user-admin.key"]
        return self.command(*arguments, *admin, stdin=stdin)

    def channel(self, header=None, certificate=None, authority="own", proxy=None):
        """`header` is the value of `authorization`.

        `certificate` and `authority` name the directories of these files.
        """
        files = [f"{authority}/cluster-ca.pem"] + (
            [f"{certificate}/user-alice.key", f"{certificate}/user-alice.pem"] if certificate else []
        )
        credentials = grpc.ssl_channel_credentials(*((self.directory / it).read_bytes() for it in files))
        if header:
            of_call = grpc.metadata_call_credentials(lambda _, response: response([("authorization", header)], None))
            credentials = grpc.composite_channel_credentials(credentials, of_call)
        return grpc.secure_channel(proxy or self.kafka, credentials)

    def connections(self):
        """The number of connections that the broker has accepted."""
        count = self.metric("highwater_connections_accepted_total")
        assert count > 0, "the metric is missing"
        return count


def basic(user, password):
    return "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()


def bearer(**claims):
    claims = {"iss": ISSUER, "aud": AUDIENCE, "sub": "alice", "exp": int(time.time()) + 300} | claims
    return "Bearer " + jwt.encode(claims, KEY, "ES256")


def publish(channel, topic, value=b"", timeout=20):
    request = records_pb2.PublishRequest(topic=topic, records=[records_pb2.PublishRecord(partition=0, value=value)])
    return records_pb2_grpc.RecordsStub(channel).Publish(request, timeout=timeout)


def rejection(channel, topic, timeout=20):
    """Returns the code and the message with which a call fails."""
    try:
        response = publish(channel, topic, timeout=timeout)
    except grpc.RpcError as failure:
        return failure.code(), failure.details()
    raise AssertionError(f"the call was not rejected: {response}")


def check_right_logins(server):
    """Each way to authenticate makes the caller alice, with her permissions and no others."""
    ways = {
        b"password": {"header": basic("alice", PASSWORD)},
        b"certificate": {"certificate": "own"},
        b"token": {"header": bearer()},
    }
    for name, login in ways.items():
        with server.channel(**login) as channel:
            assert publish(channel, "orders", name).results[0].HasField("offset")
            responses = records_pb2_grpc.RecordsStub(channel).Read(records_pb2.ReadRequest(topic="orders"), timeout=20)
            assert [record.value for response in responses for record in response.records][-1] == name
            code, message = rejection(channel, "forbidden")
            assert code == grpc.StatusCode.PERMISSION_DENIED and "User:alice" in message, (name, code, message)


def check_wrong_logins(server):
    """Each attempt with wrong credentials fails with its reason, and not with the deadline.

    The client does not connect again and again.
    """
    rejected, unavailable = grpc.StatusCode.UNAUTHENTICATED, grpc.StatusCode.UNAVAILABLE
    for login, code, reason in (
        ({"header": basic("alice", "wrong")}, rejected, "the user or the password is wrong"),
        ({"header": basic("nobody", PASSWORD)}, rejected, "the user or the password is wrong"),
        ({"header": "Negotiate abcd"}, rejected, "the authorization header must be"),
        ({"header": bearer(exp=int(time.time()) - 60)}, rejected, "it has expired"),
        ({}, rejected, "this listener requires authentication"),
        # grpcio hides this reason from its caller. It writes the broker's TLS alert to standard error only.
        ({"certificate": "foreign"}, unavailable, ""),
        ({"certificate": "own", "authority": "foreign"}, unavailable, "CERTIFICATE_VERIFY_FAILED"),
    ):
        before = server.connections()
        with server.channel(**login) as channel:
            found, message = rejection(channel, "orders", TOLD_WITHIN_S)
        assert found == code and reason in message, (login, found, message)
        assert server.connections() - before <= 2, login
