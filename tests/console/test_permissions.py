"""Checks who sees and changes what in the console of a server with TLS, users and ACLs.

The console reads records as a node, which may do everything. So its own checks are the only ones.

The tests share one server, and later ones rely on the changes of earlier ones.
"""

import base64
import contextlib
import html
import json
import re
import ssl
import time
import urllib.error
import urllib.parse
import urllib.request

import pytest

from cluster import Node, reserve_ports, run_command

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
CLUSTER_PAGES = ["/brokers", "/brokers/1", "/events", "/clients", "/mirrors", "/users", "/acls"]
GROUP_PAGE = "/group?id=billing"
QUEUE_PAGE = "/queue?id=mail"
RESET_PREVIEW = "/group/reset?id=billing&topic=orders&to=beginning"
RESET_FORM = {"id": "billing", "topic": "orders", "offsets": "0:0"}
ACL = {
    "permission": "Allow",
    "principal": "User:new",
    "operation": "Read",
    "resource": "Topic",
    "name": "orders",
    "pattern": "Literal",
}
REDRIVE_PERMISSIONS = [
    "read --group mail",
    "describe-configs --group mail",
    "read --group mail.redrive",
    "read --topic dlq.mail",
    "read --topic letters",
]
# The address of each change, its form, the permissions that it needs, and its action in the audit log.
CHANGES = [
    ("/topic/create", {"topic": "new", "configs": "retention.ms=1d"}, ["create --topic new"], "create topic"),
    (
        "/topic/alter",
        {"topic": "new", "config": "retention.ms", "value": "2d"},
        ["alter-configs --topic new"],
        "alter topic",
    ),
    ("/topic/alter", {"topic": "new", "partitions": "2"}, ["alter --topic new"], "alter topic"),
    ("/record/produce", {"topic": "new", "value": "private"}, ["write --topic new"], "produce record"),
    (
        "/record/resend",
        {"topic": "orders", "partition": "0", "offset": "0", "to": "new"},
        ["write --topic new", "read --topic orders"],
        "produce record",
    ),
    ("/topic/delete", {"topic": "new"}, ["delete --topic new"], "delete topic"),
    ("/group/delete", {"id": "billing"}, ["delete --group billing"], "delete group"),
    ("/queue/redrive", {"id": "mail"}, REDRIVE_PERMISSIONS, "redrive"),
    (
        "/queue/release",
        {"id": "mail", "record": "letters/0@0"},
        ["read --group mail", "read --topic letters"],
        "release record",
    ),
    ("/user/password", {"user": "new"}, ["alter --cluster"], "alter users"),
    ("/user/delete", {"user": "new"}, ["alter --cluster"], "alter users"),
    ("/acl/create", ACL, ["alter --cluster"], "create ACLs"),
    ("/acl/delete", ACL, ["alter --cluster"], "delete ACLs"),
    (
        "/quota/set",
        {"user": "new", "quota": "producer_byte_rate", "value": "1MiB"},
        ["alter-configs --cluster"],
        "alter quotas",
    ),
]


class Server(Node):
    """A server in `directory`, the command line of its super user, and requests to its console."""

    def __init__(self, binary, directory):
        port = reserve_ports()
        (directory / "highwater.toml").write_text(
            CONFIG.format(broker=port, controller=port + 1, internal=port + 2, console=port + 3)
        )
        super().__init__(binary, directory)
        self.url = f"https://localhost:{port + 3}"
        self.env = {
            "HIGHWATER_BOOTSTRAP": f"localhost:{port}",
            "HIGHWATER_TLS_CA": "certificates/cluster-ca.pem",
            "HIGHWATER_TLS_CERTIFICATE": "certificates/user-admin.pem",
            "HIGHWATER_TLS_KEY": "certificates/user-admin.key",
        }
        self.run("certificates --node 1@localhost,127.0.0.1 --user admin")
        self.tls = ssl.create_default_context(cafile=directory / "certificates/cluster-ca.pem")
        (directory / "password").touch(0o600)
        (directory / "password").write_text(PASSWORD)
        self.start()

    def wait_for_audit_line(self, user, action):
        """Waits for a change by the user in the audit log. Returns the actions of all changes by the user."""
        deadline = time.monotonic() + WAIT_MAX_S
        pattern = rf'audit: ([\w ]+) principal="User:{user}" \S+ listener="CONSOLE".* outcome="done"'
        while action not in (actions := re.findall(pattern, self.log())):
            assert time.monotonic() < deadline, f"the audit log has no {action!r} by {user}"
            time.sleep(0.05)
        return actions

    def close(self):
        self.kill()

    def run(self, arguments, stdin=""):
        return run_command(self.binary, *arguments.split(), stdin=stdin, environment=self.env, cwd=self.directory)

    def request(self, user, path, form=None, password=PASSWORD):
        """Returns the status and the text of the response. `user` is None for a request without a login."""
        headers = {"Origin": self.url}
        if user:
            headers["Authorization"] = "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()
        data = form and urllib.parse.urlencode(form).encode()
        try:
            with urllib.request.urlopen(
                urllib.request.Request(self.url + path, data, headers), context=self.tls
            ) as response:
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


@pytest.fixture(scope="module")
def server(binary, tmp_path_factory):
    with contextlib.closing(Server(binary, tmp_path_factory.mktemp("secured"))) as running:
        fill(running)
        yield running


def test_unauthenticated(server):
    server.expect(401, None, ["/", "/topics", GROUP_PAGE, QUEUE_PAGE, *RECORD_PAGES, *CLUSTER_PAGES])
    server.expect(401, None, ["/group/reset"], RESET_FORM)
    assert server.request("reader", "/topics", password="wrong")[0] == 401
    assert server.request("nobody", "/topics")[0] == 401


def test_viewer(server):
    """The permission to describe a topic shows neither its records nor other topics."""
    server.wait_for_text("viewer", "/groups", GROUP_PAGE)
    assert "salaries" not in server.wait_for_text("viewer", "/topics", "orders")
    assert "salaries" not in server.request("viewer", "/")[1]
    server.expect(200, "viewer", ["/topics/orders", GROUP_PAGE])
    server.expect(
        403,
        "viewer",
        [
            *RECORD_PAGES,
            *CLUSTER_PAGES,
            RESET_PREVIEW,
            "/quotas",
            "/topic/new",
            "/topics/orders/produce",
            "/topics/salaries",
            "/topics/missing",
        ],
    )
    server.expect(403, "viewer", ["/group/reset"], RESET_FORM)


def test_operator(server):
    """The permission to describe the cluster shows neither records, nor the members of groups, nor settings."""
    server.expect(200, "operator", CLUSTER_PAGES)
    server.expect(403, "operator", [*RECORD_PAGES, GROUP_PAGE])
    assert "security.super_users" not in server.request("operator", "/brokers/1")[1]
    server.run("acl create --allow User:operator --operation describe-configs --cluster")
    server.wait_for_text("operator", "/brokers/1", "security.super_users")


def test_queue(server):
    """Each part of a queue's page needs a permission of its own."""
    server.run("topic create letters --partitions 1")
    server.run("queue create mail --topic letters --dead-letters dlq.mail")
    server.run("produce letters --key private-key --value poison")
    server.run("queue alter mail --attempts 1")
    server.run("queue work mail --max 1 -- false")
    server.wait_for_text("operator", "/queues", QUEUE_PAGE)
    assert QUEUE_PAGE not in server.request("viewer", "/queues")[1] + server.request("viewer", "/groups")[1]
    for user in ["operator", "viewer"]:
        server.expect(403, user, [QUEUE_PAGE, "/group?id=mail"])
    steps = [
        ("describe --group mail", "No workers."),
        ("describe --topic letters", "/topics/letters"),
        ("read --topic dlq.mail", "private-key"),
        ("describe-configs --group mail", "share.ordering"),
    ]
    for number, (permission, shown) in enumerate(steps):
        server.run(f"acl create --allow User:viewer --operation {permission}")
        page = server.wait_for_text("viewer", QUEUE_PAGE, shown)
        assert not any(hidden in page for _, hidden in steps[number + 1 :]), f"after {permission}: {page}"


def test_reader(server):
    for path in RECORD_PAGES:
        assert RECORD in server.request("reader", path)[1], path
    server.expect(200, "reader", [RESET_PREVIEW])
    topic_id = json.loads(server.run("topic describe orders --output json"))["topic_id"]
    server.expect(200, "reader", ["/group/reset"], RESET_FORM | {"topic_id": topic_id})
    server.run("topic create not-hers")
    other_id = json.loads(server.run("topic describe not-hers --output json"))["topic_id"]
    server.expect(400, "reader", ["/group/reset"], RESET_FORM | {"topic_id": other_id})
    server.run("topic delete not-hers --yes")
    server.run("acl create --deny User:reader --operation read --topic orders")
    server.expect(403, "reader", [*RECORD_PAGES, RESET_PREVIEW])


def test_changes(server):
    """Each change and its preview need all permissions of a client. Only the confirmed form makes the change."""
    for number, (path, form, permissions, action) in enumerate(CHANGES):
        user = f"user-{number}"
        server.run(f"user create {user} --new-password-file password")
        for permission in permissions:
            server.expect(403, user, [path], form)
            server.expect(403, user, [path], form | {"confirmed": "1", "password": PASSWORD})
            server.run(f"acl create --allow User:{user} --operation {permission}")
        # The loop above shows only that the last permission is needed.
        for permission in permissions[:-1]:
            server.run(f"acl delete --yes --allow User:{user} --operation {permission}")
            server.expect(403, user, [path], form | {"confirmed": "1"})
            server.run(f"acl create --allow User:{user} --operation {permission}")
        preview = server.wait_for_text(
            user, f"{path}?{urllib.parse.urlencode(form)}", "Preview: no changes applied yet."
        )
        fields = {
            name: html.unescape(value)
            for name, value in re.findall(r'type="hidden" name="(.*?)" value="(.*?)"', preview)
        }
        server.expect(200, user, [path], fields | {"password": PASSWORD})
        assert server.wait_for_audit_line(user, action) == [action], path
        if path == "/user/password":
            server.expect(200, "new", ["/topics"])
    log = server.log()
    assert PASSWORD not in log and "private" not in log.replace("private key", "")


def test_transactions(server):
    server.run("bench transaction --topic salaries --duration 1")
    transactional_id = server.run("transaction list").splitlines()[1].split()[0]
    assert transactional_id not in server.request("operator", "/transactions")[1]
    server.run(f"acl create --allow User:operator --operation describe --transactional-id {transactional_id}")
    server.wait_for_text("operator", "/transactions", transactional_id)


def test_read_only(server):
    """A read-only console offers and makes no change, not even for a super user."""
    server.run("user create admin --new-password-file password")
    pages = ["/topics", "/topics/orders", "/topics/orders/records/0/0", QUEUE_PAGE, "/users", "/acls", "/quotas"]

    def offers_change(path):
        return (
            re.search(r'"/(topic|record|queue|user|acl|quota)/\w+', server.wait_for_text("admin", path, "</h1>"))
            is not None
        )

    assert all(map(offers_change, pages))
    server.close()
    server.start("--console-read-only=true")
    server.run("consume orders --max 1 --timeout 30")
    server.wait_for_text("admin", "/topics/orders/records/0/0", RECORD)
    assert not any(map(offers_change, pages))
    server.expect(403, "admin", [RESET_PREVIEW, "/topic/new", "/topics/orders/produce"])
    for path, form, *_ in [*CHANGES, ("/group/reset", RESET_FORM)]:
        server.expect(403, "admin", [path], form | {"confirmed": "1"})
