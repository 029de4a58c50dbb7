"""ACLs, quotas and sessions of gRPC clients."""

import re
import shlex

from grpc import StatusCode

from calls import OTHER_HOST, Client, Member, fails_with, failure_of, from_other_host, publish_request, retry, values_of
from cluster import until
from generated import common_pb2

from .server import PASSWORD, basic, bearer

DENIED = StatusCode.PERMISSION_DENIED, "ERROR_CODE_TOPIC_NOT_AUTHORIZED"


def client_of(server, user, **options):
    return Client(server.channel(bearer(sub=user), **options))


def allow(server, user, operations, *resources):
    server.administer("acl", "create", "--allow", f"User:{user}", "--operation", operations, *resources)


def create_topic(server, name):
    """Returns a client of the super user once the broker knows the topic, and therefore all earlier ACLs, users and
    quotas.
    """
    admin = client_of(server, "admin")
    admin.create_topic(name, [[1]])
    return admin


def test_denial_names_the_command_that_grants_the_permission(server):
    create_topic(server, "granted")
    client = client_of(server, "bob")
    error = fails_with(lambda: client.publish("granted", b""), *DENIED)
    server.administer(*shlex.split(re.search(r"highwater (acl create [^`]*)", error.message)[1]))
    retry(lambda: client.publish("granted", b""), common_pb2.ERROR_CODE_TOPIC_NOT_AUTHORIZED)


def test_acl_applies_to_the_address_of_the_client(server):
    allow(server, "remote", "all", "--topic", "hosts", "--group", "hosts", "--host", OTHER_HOST)
    create_topic(server, "hosts")
    fails_with(lambda: client_of(server, "remote").publish("hosts", b"local"), *DENIED)
    with from_other_host(server) as proxy:
        client = client_of(server, "remote", proxy=proxy)
        client.publish("hosts", b"remote")
        member = Member(client, 1, "hosts", ["hosts"])
        assert member.next_record().value == b"remote"
        member.leave()


def test_pattern_matches_only_topics_that_the_client_may_describe(server):
    allow(server, "matcher", "read", "--topic", "logs.visible", "--group", "logs")
    create_topic(server, "logs.hidden").publish("logs.hidden", b"hidden")
    create_topic(server, "logs.visible").publish("logs.visible", b"visible")
    member = Member(client_of(server, "matcher"), 10, "logs", [], topic_pattern=r"logs\..*")
    assert member.next_record().value == b"visible" and member.owned == {("logs.visible", 0)}, member.owned
    member.leave()


def test_users_have_separate_publishers_and_need_only_write(server):
    users = "ann", "cem"
    for user in users:
        allow(server, user, "write", "--topic", "shared")
    admin = create_topic(server, "shared")
    for user in users:
        retry(lambda: client_of(server, user).publish("shared", user.encode(), publisher_id="shop", sequence=1))
    assert admin.first_values("shared", 2) == [b"ann", b"cem"]
    server.administer("transaction", "describe", "__publisher.User:ann/shop/shared")
    until(
        "the publisher's group", lambda: "shared" in server.administer("group", "describe", "__publisher.User:ann/shop")
    )


def test_automatic_creation_needs_the_permission_of_the_client(server):
    allow(server, "writer", "write", "--topic", "automatic")
    allow(server, "creator", "write,create", "--topic", "automatic")
    server.administer("cluster", "config", "set", "auto.create.topics.enable=true")
    fails_with(
        lambda: client_of(server, "writer").publish("automatic", b""), StatusCode.NOT_FOUND, "ERROR_CODE_UNKNOWN_TOPIC"
    )
    client_of(server, "creator").publish("automatic", b"")
    server.administer("cluster", "config", "unset", "auto.create.topics.enable")


def test_streams_end_with_their_session(server):
    server.administer("user", "create", "leaver", stdin=PASSWORD)
    allow(server, "leaver", "read,write", "--topic", "session")
    admin = create_topic(server, "session")
    client = Client(server.channel(basic("leaver", PASSWORD)))
    reader = client.follow("session")
    requests, stream = client.publish_stream(publish_request("session", b"during"))
    server.administer("user", "set-password", "leaver", stdin="another password")
    assert failure_of(lambda: list(reader)).code() == StatusCode.UNAVAILABLE
    requests.put(publish_request("session", b"after"))
    assert failure_of(lambda: next(stream)).code() == StatusCode.UNAVAILABLE
    admin.publish("session", b"last")
    assert values_of(admin.read("session")) == [b"during", b"last"]


def test_throttled_publish_says_when_to_retry(server):
    allow(server, "heavy", "write", "--topic", "metered")
    server.administer("quota", "set", "--for-user", "heavy", "producer_byte_rate=100")
    admin, client = create_topic(server, "metered"), client_of(server, "heavy")
    client.publish("metered", bytes(100_000))
    error = fails_with(lambda: client.publish("metered", b""), StatusCode.RESOURCE_EXHAUSTED, "ERROR_CODE_THROTTLED")
    assert re.search(r"try again in [1-9]\d* ms", error.message), error
    assert admin.publish("metered", b"").results[0].offset == 1
