"""The keys for tokens come from the web server of the identity provider, by HTTPS."""

import http.server
import json
import ssl
import threading

import jwt
import pytest

from cluster import reserve_ports, until
from test_bad_input import RawConnection
from test_oauth import AUDIENCE, EC_KEY, ISSUER, RSA_KEY, log_in, make_token
from test_security import SASL, Secured

PROVIDER = reserve_ports()


class Provider(http.server.ThreadingHTTPServer):
    """Serves the public keys in `keys`. Its certificate is that of the server, which names the same host."""

    def __init__(self, secured):
        super().__init__(("localhost", PROVIDER), Handler)
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        context.load_cert_chain(secured.path("node-1.pem"), secured.path("node-1.key"))
        self.socket = context.wrap_socket(self.socket, server_side=True)
        self.keys = [jwt.algorithms.RSAAlgorithm.to_jwk(RSA_KEY.public_key(), as_dict=True) | {"kid": "rsa"}]
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def end(self):
        self.shutdown()
        self.server_close()


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        body = json.dumps({"keys": self.server.keys}).encode()
        self.send_response(200 if self.path == "/keys" else 404)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


@pytest.fixture
def provider(binary, tmp_path, monkeypatch):
    """A provider, and a server that fetches its keys."""
    url = f"https://localhost:{PROVIDER}/keys"
    secured = Secured(binary, tmp_path, oauth_jwks=url, oauth_issuer=ISSUER, oauth_audience=AUDIENCE)
    # The server trusts the CA of the provider's certificate.
    monkeypatch.setenv("SSL_CERT_FILE", secured.path("cluster-ca.pem"))
    provider = Provider(secured)
    secured.start()
    try:
        yield provider
    finally:
        secured.end()
        provider.end()


def is_accepted(**token):
    return log_in(RawConnection(f"127.0.0.1:{SASL}"), make_token(**token))[1] == b""


def test_a_new_key_is_fetched_when_a_token_names_it(provider):
    by_new_key = {"key": EC_KEY, "algorithm": "ES256"}
    assert is_accepted()
    assert not is_accepted(**by_new_key)
    provider.keys += [jwt.algorithms.ECAlgorithm.to_jwk(EC_KEY.public_key(), as_dict=True) | {"kid": "ec"}]
    until("the new key", lambda: is_accepted(**by_new_key))
