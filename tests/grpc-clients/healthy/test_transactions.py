"""Readers of transactions, and the transactions of publishers with an id."""

from confluent_kafka import Producer
from grpc import StatusCode

from calls import Member, fails_with, retry, values_of
from cluster import SOON_S, until
from generated import records_pb2


def test_read_committed_waits_for_an_open_transaction(client, addresses):
    client.create_topic("open")
    client.publish("open", b"before")
    # A gRPC client can't keep a transaction open.
    producer = Producer(
        {"bootstrap.servers": ",".join(addresses), "transactional.id": "open", "transaction.timeout.ms": 600_000}
    )
    producer.init_transactions(SOON_S)

    def begin(value):
        producer.begin_transaction()
        producer.produce("open", value)
        assert producer.flush(SOON_S) == 0

    begin(b"aborted")
    behind = client.publish("open", b"behind").results[0].offset
    bounded = client.Read(records_pb2.ReadRequest(topic="open"), timeout=SOON_S)
    assert values_of(next(bounded).records) == [b"before"]
    assert not next(bounded).records, "the stream sends heartbeats while it waits"
    assert client.read("open", start={"offset": behind + 1}) == []
    following = client.follow("open", start={"offset": behind}, records_max=2)
    producer.abort_transaction(SOON_S)
    assert [record.value for response in bounded for record in response.records] == [b"behind"]
    begin(b"committed")
    producer.commit_transaction(SOON_S)
    assert [record.value for response in following for record in response.records] == [b"behind", b"committed"]
    assert values_of(client.read("open")) == [b"before", b"behind", b"committed"]
    everything = client.read("open", isolation_level="ISOLATION_LEVEL_READ_UNCOMMITTED")
    assert values_of(everything) == [b"before", b"aborted", b"behind", b"committed"]


def test_numbered_request_is_stored_as_a_whole_or_not_at_all(client):
    client.create_topic("atomic", max_message_bytes=2000)

    def publish(*values):
        return retry(lambda: client.publish("atomic", *values, publisher_id="atomic", sequence=41))

    error = fails_with(
        lambda: publish(b"valid", bytes(5000)), StatusCode.INVALID_ARGUMENT, "ERROR_CODE_RECORD_TOO_LARGE"
    )
    assert not error.outcome_unknown, error
    values = [b"%d" % number for number in range(140)]
    first, again = publish(*values), publish(*values)
    assert again.is_duplicate and again.results == first.results, again
    assert client.first_values("atomic", len(values)) == values

    group = "__publisher.atomic"
    until(
        "the sequence as an offset",
        lambda: [(at.partition, at.offset) for at in client.committed_offsets(group)] == [(0, 41)],
    )
    fails_with(
        Member(client, 1, group, ["atomic"]).next, StatusCode.PERMISSION_DENIED, "ERROR_CODE_GROUP_NOT_AUTHORIZED"
    )
