"""A server with TLS, and the credentials of its clients."""

import base64
import json
import time

import grpc
import jwt
from cryptography.hazmat.primitives.asymmetric import ec

from cluster import Node, reserve_ports, run_command

PASSWORD = "correct horse"
ISSUER, AUDIENCE = "https://id.example.org", "highwater"
KEY = ec.generate_private_key(ec.SECP256R1())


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
