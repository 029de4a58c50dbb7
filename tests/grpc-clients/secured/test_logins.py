"""Authentication of a gRPC client over TLS: with a password, with a certificate and with a token."""

import time

import grpc
import pytest

from generated import highwater_client, records_pb2, records_pb2_grpc

from .server import PASSWORD, basic, bearer

# An attempt with wrong credentials has to be reported as such before this deadline of the call.
TOLD_WITHIN_S = 5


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


def test_right_logins(server):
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


def test_wrong_logins(server):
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


def test_python_client_logs_in(server):
    tls = grpc.ssl_channel_credentials((server.directory / "own/cluster-ca.pem").read_bytes())
    client = highwater_client.Client(server.kafka, tls=tls, user="alice", password=PASSWORD)
    client.create_topic("orders")
    with pytest.raises(highwater_client.HighwaterError, match="^TOPIC_NOT_AUTHORIZED"):
        client.create_topic("absent")
    client.publish("orders", "from Python")
    assert list(client.read("orders"))[-1].value == b"from Python"
    with pytest.raises(highwater_client.HighwaterError, match="^AUTHENTICATION_FAILED"):
        highwater_client.Client(server.kafka, tls=tls, token=lambda: "a.b.c").publish("orders", "")
