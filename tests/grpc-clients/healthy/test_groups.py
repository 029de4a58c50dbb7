"""Commits, stall reports and errors of Subscribe."""

from grpc import StatusCode

from calls import Member, fails_with
from generated import common_pb2


def offset_after(record):
    copied = {name: getattr(record, name) for name in ("topic", "partition", "topic_id", "leader_epoch")}
    return copied | {"offset": record.offset + 1}


def test_commit_by_offsets_stores_the_leader_epoch(client):
    client.create_topic("named")
    client.publish("named", b"one", b"two")
    first, second = client.read("named")

    def commit(offset):
        # Without credit nothing is delivered, so only the request can provide the leader epoch.
        member = Member(client, 0, "named", ["named"])
        member.next_of("change")
        member.commit(offsets=[offset])
        member.leave()

    commit(offset_after(first))
    [stored] = client.committed_offsets("named")
    assert (stored.topic_id, stored.offset, stored.leader_epoch) == (
        first.topic_id,
        second.offset,
        first.leader_epoch,
    ), stored
    successor = Member(client, 1, "named", ["named"])
    assert successor.next_record() == second
    successor.leave()

    # The leader epoch ends before this offset, as after a truncation. Without the epoch, `offset_reset` would apply.
    commit(offset_after(second) | {"offset": 100})
    fails_with(Member(client, 1, "named", ["named"]).next_record, StatusCode.OUT_OF_RANGE, "ERROR_CODE_LOG_TRUNCATED")


def test_duplicate_instance_id_is_reported_as_a_stall(client):
    client.create_topic("twins")
    join = {"credit": 1, "group_id": "twins", "topics": ["twins"], "instance_id": "twin"}
    owner = Member(client, **join)
    owner.next_of("change")
    duplicate = Member(client, report_stalls=True, **join)
    report = duplicate.next().stalls
    assert report.error.code == common_pb2.ERROR_CODE_UNRELEASED_INSTANCE_ID and not report.partitions, report
    owner.leave()
    while duplicate.next_of("stalls").ListFields():
        pass
    client.publish("twins", b"taken over")
    assert duplicate.next_record().value == b"taken over"
    duplicate.leave()


def test_deleted_offsets_are_reported_before_the_next_records(client):
    client.create_topic("trimmed")
    client.publish("trimmed", *[b"%d" % number for number in range(10)])
    first = Member(client, 1, "trimmed", ["trimmed"])
    record = first.next_record()
    first.commit(offsets=[offset_after(record)])
    first.leave()
    client.delete_records(record, before=6)
    second = Member(client, 1, "trimmed", ["trimmed"])
    while not (response := second.next()).deleted:
        assert not response.HasField("delivery"), response
    assert [(it.topic, it.partition, it.start_offset, it.end_offset) for it in response.deleted] == [
        ("trimmed", 0, 1, 6)
    ]
    assert second.next_record().offset == 6
    second.leave()


def test_invalid_pattern_ends_the_stream(client):
    member = Member(client, 1, "patterns", [], topic_pattern="(")
    fails_with(member.next, StatusCode.INVALID_ARGUMENT, "ERROR_CODE_INVALID_REGULAR_EXPRESSION")
