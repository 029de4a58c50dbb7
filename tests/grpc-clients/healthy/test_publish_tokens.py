"""Publish tokens, as a generated client uses them."""

import grpc
import pytest

from calls import fails_with, values_of
from cluster import SOON_S
from generated import records_pb2


@pytest.fixture
def brokers(stubs, name):
    stubs[0].create_topic(name)
    for client in stubs:
        client.wait_for_topic(name)
    return stubs


def new_token(client, topic):
    return client.GetPublishToken(records_pb2.GetPublishTokenRequest(topic=topic), timeout=SOON_S).publish_token


def test_request_that_is_repeated_at_each_broker_is_stored_once(brokers, name):
    token = new_token(brokers[0], name)
    responses = [client.publish(name, b"a", b"b", publish_token=token) for client in brokers]
    assert [response.is_duplicate for response in responses] == [False, True, True]
    assert {tuple(result.offset for result in response.results) for response in responses} == {(0, 1)}
    brokers[1].publish(name, b"a", publish_token=responses[2].publish_token)
    assert values_of(brokers[0].read(name)) == [b"a", b"b", b"a"]


@pytest.mark.parametrize("other", [[b"a", b"c"], [b"a"], [b"a", b"b", b"c"]])
def test_token_that_is_used_for_other_records_is_rejected(brokers, name, other):
    token = new_token(brokers[0], name)
    brokers[0].publish(name, b"a", b"b", publish_token=token)
    for client in brokers:
        fails_with(
            lambda client=client: client.publish(name, *other, publish_token=token),
            grpc.StatusCode.FAILED_PRECONDITION,
            "ERROR_CODE_OUT_OF_ORDER_SEQUENCE",
        )
    assert values_of(brokers[0].read(name)) == [b"a", b"b"]
