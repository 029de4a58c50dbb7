#!/usr/bin/env python3
"""Checks who sees what in the console of a server with TLS, users and ACLs.

The console reads records as a node, which may do everything. So its own checks are the only ones.

Usage: test_permissions.py path/to/highwater
"""

import base64
import contextlib
import os
import socket
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path

WAIT_MAX_S = 30
PASSWORD = "correct-horse"
RECORD = "the value of an order"
CONFIG = """
[node]
console_listen = "127.0.0.1:{console}"
[controller]
listen = "127.0.0.1:{controller}"
[broker]
listen = "127.0.0.1:{broker}"
advertised = "localhost:{broker}"
internal_listen = "127.0.0.1:{internal}"
[security]
certificate = "certificates/node-1.pem"
certificate_key = "certificates/node-1.key"
cluster_ca = "certificates/cluster-ca.pem"
client_ca = "certificates/clients-ca.pem"
protocols = ["DEFAULT:SASL_SSL"]
super_users = ["User:admin"]
"""
RECORD_PAGES = ["/topics/orders/records", "/topics/orders/records/0/0", "/topics/orders/records.jsonl"]
CLUSTER_PAGES = ["/brokers", "/brokers/1", "/events"]
GROUP_PAGE = "/group?id=billing"
RESET_PREVIEW = "/group/reset?id=billing&topic=orders&to=beginning"
RESET_FORM = {"id": "billing", "topic": "orders", "offsets": "0:0"}


def free_ports(*names):
    with contextlib.ExitStack() as stack:
        return {name: stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for name in names}


class Server:
    """A server in `directory`, the command line of its super user, and requests to its console."""

    def __init__(self, binary, directory):
        self.binary, self.directory = binary, directory
        ports = free_ports("console", "controller", "broker", "internal")
        self.url = f"https://localhost:{ports['console']}"
        self.env = os.environ | {
            "HIGHWATER_BOOTSTRAP": f"localhost:{ports['broker']}",
            "HIGHWATER_TLS_CA": "certificates/cluster-ca.pem",
            "HIGHWATER_TLS_CERTIFICATE": "certificates/user-admin.pem",
            "HIGHWATER_TLS_KEY": "certificates/user-admin.key",
        }
        self.run("certificates --node 1@localhost,127.0.0.1 --user admin")
        self.tls = ssl.create_default_context(cafile=directory / "certificates/cluster-ca.pem")
        (directory / "highwater.toml").write_text(CONFIG.format(**ports))
        (directory / "password").touch(0o600)
        (directory / "password").write_text(PASSWORD)
        self.process = subprocess.Popen([binary, "server", "--config", "highwater.toml"], cwd=directory, stderr=subprocess.DEVNULL)

    def close(self):
        self.process.kill()
        self.process.wait()

    def run(self, arguments, stdin=""):
        done = subprocess.run([self.binary, *arguments.split()], input=stdin, cwd=self.directory, env=self.env, capture_output=True, text=True, timeout=60)
        assert done.returncode == 0, f"highwater {arguments}: {done.stderr}"
        return done.stdout

    def request(self, user, path, form=None, password=PASSWORD):
        """Returns the status and the text of the response. `user` is None for a request without a login."""
        headers = {"Origin": self.url}
        if user:
            headers["Authorization"] = "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()
        data = form and urllib.parse.urlencode(form).encode()
        try:
            with urllib.request.urlopen(urllib.request.Request(self.url + path, data, headers), context=self.tls) as response:
                return response.status, response.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()

    def expect(self, status, user, paths, form=None):
        """Fails unless each page has this status. A rejection must not show the record."""
        for path in paths:
            found, text = self.request(user, path, form)
            assert found == status, f"{user} at {path}: {found} instead of {status}: {text}"
            assert status == 200 or RECORD not in text, f"{user} sees the record at {path}"

    def wait_for_text(self, user, path, text):
        """Waits until a page has the text, and returns the page. The report behind the pages can be a second old."""
        deadline = time.monotonic() + WAIT_MAX_S
        while text not in (page := self.request(user, path)[1]):
            assert time.monotonic() < deadline, f"{user} does not see {text!r} at {path}: {page}"
            time.sleep(0.05)
        return page


def fill(server):
    server.run("topic create orders salaries --partitions 1 --timeout 30")
    server.run("produce orders", RECORD + "\n")
    server.run("consume orders --group billing --max 1")
    for user, permissions in [
        ("viewer", "--operation describe --topic orders --group billing"),
        ("reader", "--consumer --topic orders --group billing"),
        ("operator", "--operation describe --cluster"),
    ]:
        server.run(f"user create {user} --new-password-file password")
        server.run(f"acl create --allow User:{user} {permissions}")


def check_unauthenticated(server):
    server.expect(401, None, ["/", "/topics", GROUP_PAGE, *RECORD_PAGES, *CLUSTER_PAGES])
    server.expect(401, None, ["/group/reset"], RESET_FORM)
    assert server.request("reader", "/topics", password="wrong")[0] == 401
    assert server.request("nobody", "/topics")[0] == 401


def check_viewer(server):
    """The permission to describe a topic shows neither its records nor other topics."""
    server.wait_for_text("viewer", "/groups", GROUP_PAGE)
    assert "salaries" not in server.wait_for_text("viewer", "/topics", "orders")
    assert "salaries" not in server.request("viewer", "/")[1]
    server.expect(200, "viewer", ["/topics/orders", GROUP_PAGE])
    server.expect(403, "viewer", [*RECORD_PAGES, *CLUSTER_PAGES, RESET_PREVIEW, "/topics/salaries", "/topics/missing"])
    server.expect(403, "viewer", ["/group/reset"], RESET_FORM)


def check_operator(server):
    """The permission to describe the cluster shows neither records, nor the members of groups, nor settings."""
    server.expect(200, "operator", CLUSTER_PAGES)
    server.expect(403, "operator", [*RECORD_PAGES, GROUP_PAGE])
    assert "security.super_users" not in server.request("operator", "/brokers/1")[1]
    server.run("acl create --allow User:operator --operation describe-configs --cluster")
    server.wait_for_text("operator", "/brokers/1", "security.super_users")


def check_reader(server):
    for path in RECORD_PAGES:
        assert RECORD in server.request("reader", path)[1], path
    server.expect(200, "reader", [RESET_PREVIEW])
    server.expect(200, "reader", ["/group/reset"], RESET_FORM)
    server.run("acl create --deny User:reader --operation read --topic orders")
    server.expect(403, "reader", [*RECORD_PAGES, RESET_PREVIEW])


def main():
    with tempfile.TemporaryDirectory(prefix="highwater-console-") as directory:
        with contextlib.closing(Server(str(Path(sys.argv[1]).resolve()), Path(directory))) as server:
            fill(server)
            for check in (check_unauthenticated, check_viewer, check_operator, check_reader):
                check(server)
    print("each user sees what the ACLs allow")


if __name__ == "__main__":
    main()
