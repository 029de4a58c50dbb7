"""Operators do things in the wrong order, or on the wrong cluster.

A mirror rejects or reports what would lose records.
"""

import confluent_kafka
import grpc
import pytest

import mirrors
from backups import attempt, committed, delete_records
from clients import Confluent, Record
from cluster import SOON_S, until
from generated import records_pb2, records_pb2_grpc
from members import ConfluentMember
from mirrors import NOWHERE, Mirror, copied_to, create_topic, member, numbered, offsets, until_seen, values, write

CUT_OVER = ("cut-over", "--no-fence", "--force")


def started(binary, directory):
    with mirrors.created(binary, directory, 1) as single:
        single.start()
        yield single


@pytest.fixture(scope="module")
def source(binary, tmp_path_factory):
    yield from started(binary, tmp_path_factory.mktemp("source"))


@pytest.fixture(scope="module")
def cluster(binary, tmp_path_factory):
    yield from started(binary, tmp_path_factory.mktemp("target"))


@pytest.fixture
def mirror(cluster, source, request):
    with Mirror(cluster, mirrors.name_of(request)) as new:
        new.point_at(source.kafka)
        yield new


@pytest.fixture
def back(cluster, source, mirror):
    """A mirror in the other direction that is not created yet."""
    with Mirror(source, mirror.name) as new:
        new.point_at(cluster.kafka)
        yield new


@pytest.fixture
def topic(source, mirror):
    """A topic with ten records, which `mirror` has copied."""
    name = create_topic(source, mirror.named("orders"))
    write(source, name, range(10))
    mirror.run("create", "--wait")
    return name


def until_offset(cluster, group, topic, offset):
    until(f"{group} has offset {offset}", lambda: committed(cluster, group, topic) == offset)


def publish(cluster, topic, sequence):
    """Stores a request of the publisher `shop`. Its one record has the sequence number."""
    records = [records_pb2.PublishRecord(value=b"%d" % sequence)]
    request = records_pb2.PublishRequest(topic=topic, records=records, publisher_id="shop", sequence=sequence)
    with grpc.insecure_channel(cluster.bootstrap) as channel:
        records_pb2_grpc.RecordsStub(channel).Publish(request, timeout=SOON_S)


def test_the_active_cluster_does_not_adopt_from_its_standby(source, back, topic):
    assert "only mirrors" in back.rejection("create", "--adopt")
    write(source, topic, [10])


def test_deleting_a_mirror_keeps_adopted_topics(source, mirror, back, topic):
    mirror.run(*CUT_OVER)
    back.run("create", "--adopt", "--wait")
    assert "is adopted" in back.rejection("delete", "--delete-topics", "--yes")
    back.run(*CUT_OVER)
    assert values(source, topic) == numbered(range(10))


def test_adoption_does_not_rewind_a_group(source, cluster, mirror, back, topic):
    group, witness = mirror.named("billing"), mirror.named("witness")
    committed(source, group, topic, 3)
    until_offset(cluster, group, topic, 3)
    mirror.run("fail-over", "--yes")
    committed(source, group, topic, 8)
    committed(cluster, witness, topic, 1)
    back.run("create", "--adopt", "--wait")
    until_offset(source, witness, topic, 1)
    committed(cluster, witness, topic, 2)
    until_offset(source, witness, topic, 2)
    assert committed(source, group, topic) == 8
    assert f"group {group} has offset 8" in back.rejection(*CUT_OVER)


def test_a_cut_over_of_all_topics_leaves_none_behind(source, cluster, mirror, topic):
    clash = create_topic(cluster, mirror.named("payments"))
    create_topic(source, clash)
    assert f"topic {clash} is not mirrored" in mirror.rejection(*CUT_OVER)
    mirror.run(*CUT_OVER, topic)


def test_a_mirror_is_not_deleted_while_a_group_runs_at_the_source(source, mirror, topic):
    group = mirror.named("billing")
    committed(source, group, topic, 3)
    with member(ConfluentMember, source, group, topic) as old:
        until_seen(old, 7)
        mirror.run(*CUT_OVER)
        mirror.until_listed("group", group, "runs at the source", lambda it: it["has_source_members"])
        assert "still has members at the source" in mirror.rejection("delete", "--yes")


def test_deleting_a_mirror_copies_the_last_offsets_or_fails(source, cluster, mirror, topic):
    group = mirror.named("billing")
    mirror.run(*CUT_OVER)
    mirror.point_at(NOWHERE)
    mirror.until_source_problem(NOWHERE)
    committed(source, group, topic, 7)
    assert "can't use the source" in mirror.rejection("delete", "--yes")
    mirror.point_at(source.kafka)
    until("the mirror is deleted", lambda: mirror.attempt("delete", "--yes").returncode == 0)
    assert committed(cluster, group, topic) == 7


def test_a_throttled_partition_shows_what_it_lacks_and_goes_on_without_the_limit(source, mirror, topic):
    mirror.run("throttle", 1)
    write(source, topic, range(10, 100))
    copied = mirror.until_listed("topic", topic, "gets records", lambda it: copied_to(it)[0] > 10)
    write(source, topic, range(100, 110))
    mirror.until_listed("topic", topic, "knows the source's end", lambda it: it["partitions"][0]["source_end"] == 110)
    assert copied_to(copied)[0] < 110
    delete_records(source, topic, 5)
    until("the paused partition follows the deletion", lambda: Confluent(mirror.cluster.kafka).ends(topic, 0)[0] == 5)
    mirror.run("throttle", "none")
    mirror.until_copied(topic, 110)


def test_a_publisher_goes_on_after_the_way_back(source, cluster, mirror, back, topic):
    publish(source, topic, 1)
    mirror.run(*CUT_OVER)
    mirror.run("delete", "--yes")
    publish(cluster, topic, 2)
    back.run("create", "--adopt", "--wait")
    back.run(*CUT_OVER)
    publish(source, topic, 3)
    assert values(source, topic)[10:] == numbered([1, 2, 3])


def test_a_group_in_use_on_both_clusters_is_reported_and_can_follow_again(source, cluster, mirror, topic):
    group = mirror.named("billing")
    committed(source, group, topic, 3)
    with member(ConfluentMember, cluster, group, topic) as trial:
        assert until_seen(trial, 7) == list(range(3, 10))
    with member(ConfluentMember, source, group, topic) as old:
        until_seen(old, 7)
        mirror.until_listed(
            "group", group, "is reported", lambda it: "still in use at the source" in (it["reason"] or "")
        )
        assert f"group {group} may skip or repeat" in mirror.attempt("fail-over", topic).stderr
        assert mirror.attempt("verify").returncode == 4
    committed(source, group, topic, 6)
    cluster.command("group", "delete", group, "--yes")
    until_offset(cluster, group, topic, 6)


def test_one_commit_at_the_source_after_a_trial_is_reported_also_after_a_restart(source, cluster, mirror, topic):
    group = mirror.named("billing")
    committed(source, group, topic, 3)
    until_offset(cluster, group, topic, 3)
    committed(cluster, group, topic, 9)
    cluster.end()
    committed(source, group, topic, 5)
    cluster.start()
    mirror.until_listed("group", group, "is reported", lambda it: "still in use at the source" in (it["reason"] or ""))
    assert mirror.attempt("verify").returncode == 4
    source.command("group", "delete", group, "--yes")
    mirror.run("verify")


def test_a_later_topic_with_the_name_of_a_deleted_one_is_reported(source, cluster, mirror, topic):
    cluster.command("topic", "delete", topic, "--yes")
    source.command("topic", "delete", topic, "--yes")
    write(source, create_topic(source, topic), range(4))
    mirror.until_source_problem("an earlier one was deleted here")
    mirror.run("restart", topic, "--yes")
    mirror.until_copied(topic, 4)


def test_offsets_of_a_recreated_topic_are_not_copied(source, cluster, mirror, topic):
    group, witness = mirror.named("billing"), mirror.named("witness")
    other = create_topic(source, mirror.named("payments"))
    write(source, other, range(5))
    committed(source, group, topic, 3)
    until_offset(cluster, group, topic, 3)
    mirror.run(*CUT_OVER, topic)
    source.command("topic", "delete", topic, "--yes")
    write(source, create_topic(source, topic), range(100, 110))
    committed(source, group, topic, 9)
    for offset in (1, 2):
        committed(source, witness, other, offset)
        until_offset(cluster, witness, other, offset)
    assert committed(cluster, group, topic) == 3


def test_partitions_that_the_source_gets_after_a_promotion_are_reported(source, mirror, topic):
    mirror.run(*CUT_OVER)
    source.command("topic", "alter", topic, "--partitions", 2, "--yes")
    mirror.until_source_problem("has gained partitions at the source")


def test_verify_agrees_after_the_mirrored_records_are_deleted(cluster, mirror, topic):
    mirror.run(*CUT_OVER)
    write(cluster, topic, range(10, 20))
    mirror.run("verify")
    delete_records(cluster, topic, 15)
    mirror.run("verify")


def test_a_producer_that_was_left_at_the_source_shows_in_findings_and_metrics(source, cluster, mirror, topic):
    [broker] = cluster.brokers.values()
    assert broker.metric("highwater_mirror_copied_bytes_total", mirror=mirror.name) > 0
    assert broker.metric("highwater_mirror_topics", mirror=mirror.name, state="following") == 1
    mirror.run(*CUT_OVER)
    write(source, topic, range(10, 13))
    until(
        "the metric counts the records",
        lambda: broker.metric("highwater_mirror_offsets_after_promotion", mirror=mirror.name) == 3,
    )
    until(
        "explain reports them", lambda: "mirror_source_ahead" in attempt(cluster, "explain", "--output", "json").stdout
    )
    cluster.command("cluster", "health")
    write(cluster, topic, range(20))
    delete_records(cluster, topic, 25)
    broker.kill()
    broker.start()
    mirror.until_copied(topic, 10)
    assert "has 3 offsets of the promoted topic" in mirror.rejection("delete", "--yes")
    assert "has 3 offsets of the promoted topic" in mirror.run("delete", "--accept-loss")


def test_all_commands_name_the_state_of_a_streams_application_that_is_left_out(source, cluster, mirror):
    orders, group = create_topic(source, mirror.named("orders")), mirror.named("app")
    changelog, lookup = create_topic(source, f"{group}-counts-changelog"), create_topic(source, mirror.named("lookup"))
    for name in (orders, changelog, lookup):
        write(source, name, range(3))
    committed(source, group, orders, 3)
    committed(source, group, lookup, 1)
    left_out = f"group {group} also uses topics {changelog} and {lookup}"
    assert left_out in mirror.run("create", "--topics", orders, "--dry-run")
    mirror.run("create", "--topics", orders, "--wait")
    verified = mirror.attempt("verify")
    assert verified.returncode == 4 and left_out in verified.stdout
    assert left_out in mirror.run("status")
    assert left_out in mirror.rejection(*CUT_OVER) and left_out in mirror.rejection(*CUT_OVER, orders)
    failed_over = mirror.attempt("fail-over")
    assert failed_over.returncode != 0 and left_out in failed_over.stderr
    with member(ConfluentMember, cluster, group, orders):
        assert changelog in mirror.until_group(group, "waiting")["reason"]
    mirror.run("alter", "--topics", f"{orders}|{group}-.*", "--exclude", lookup)
    mirror.until_copied(changelog, 3)
    cluster.command("topic", "delete", changelog, "--yes")
    assert f"also uses topic {changelog}" in mirror.rejection(*CUT_OVER)
    mirror.run("restart", changelog, "--yes")
    mirror.until_copied(changelog, 3)
    mirror.run("verify")
    mirror.run(*CUT_OVER)
    assert values(cluster, changelog) == numbered(range(3))


def test_an_empty_cleanup_policy_keeps_expired_records_after_the_cut_over(source, cluster, mirror):
    ledger = create_topic(source, mirror.named("ledger"), cleanup_policy="", retention_ms=1, segment_ms=1)
    write(source, ledger, range(10))
    mirror.run("create", "--wait")
    mirror.run(*CUT_OVER)
    witness = create_topic(cluster, f"own-{ledger}", retention_ms=1, segment_ms=1)
    write(cluster, witness, range(10))
    until("retention has run", lambda: Confluent(cluster.kafka).ends(witness, 0) == (10, 10))
    assert values(cluster, ledger) == numbered(range(10))


def test_a_stopped_topic_is_not_failed_over_or_deleted_without_a_confirmation(source, mirror, topic):
    source.command("topic", "delete", topic, "--yes")
    assert topic in mirror.rejection("delete", "--delete-topics", "--yes")
    mirror.until_stopped(topic)
    failed_over = mirror.attempt("fail-over")
    assert failed_over.returncode != 0 and f"would be lost: topic {topic} is stopped" in failed_over.stderr
    assert f"topic {topic} is stopped" in mirror.rejection("delete", "--delete-topics", "--yes")
    assert mirror.topic(topic)["state"] == "stopped"


def test_offsets_that_the_source_has_deleted_are_deleted_here_also_after_a_restart(source, cluster, mirror, topic):
    groups = [mirror.named("first"), mirror.named("second")]
    for group in groups:
        committed(source, group, topic, 7)
        until_offset(cluster, group, topic, 7)
    source.command("group", "delete", groups[0], "--yes")
    until_offset(cluster, groups[0], topic, confluent_kafka.OFFSET_INVALID)
    cluster.brokers[1].kill()
    source.command("group", "delete", groups[1], "--yes")
    cluster.brokers[1].start()
    until_offset(cluster, groups[1], topic, confluent_kafka.OFFSET_INVALID)


def test_adoption_names_all_unrelated_topics_even_if_compaction_has_hidden_the_difference(source, cluster, mirror):
    configs = {"cleanup_policy": "compact", "segment_bytes": 1024, "min_cleanable_dirty_ratio": 0}
    names = [mirror.named("compacted"), mirror.named("plain")]
    for side, count in ((cluster, 3), (source, 10)):
        create_topic(side, names[0], **configs)
        records = [Record(bytes(900), b"%d" % count)] * count
        Confluent(side.kafka).produce(names[0], records, **{"batch.num.messages": 1, "max.in.flight": 1})
        write(side, create_topic(side, names[1]), range(count, 2 * count))
    until("the source is compacted", lambda: offsets(source, names[0])[0] > 3)
    rejection = mirror.rejection("create", "--adopt")
    assert f"{names[0]}-0: the source has none of" in rejection and f"{names[1]}-0: the source has another" in rejection


def test_a_partition_that_was_added_after_its_group_began_is_read_from_its_start(source, cluster, mirror):
    topic, group = create_topic(source, mirror.named("orders")), mirror.named("billing")
    write(source, topic, range(3))
    committed(source, group, topic, 3)
    source.command("topic", "alter", topic, "--partitions", 2, "--yes")
    mirror.run("create", "--wait")
    until("the added partition has offset 0", lambda: committed(cluster, group, topic, partition=1) == 0)


def test_a_group_without_copied_offsets_waits_for_an_unreachable_source(source, cluster, mirror, topic):
    group = mirror.named("billing")
    cluster.brokers[1].kill()
    mirror.point_at(NOWHERE)
    committed(source, group, topic, 7)
    cluster.brokers[1].start()
    with member(ConfluentMember, cluster, group, topic) as new:
        assert "fail-over" in mirror.until_group(group, "waiting")["reason"]
        mirror.point_at(source.kafka)
        assert until_seen(new, 3) == [7, 8, 9]


def test_a_group_does_not_wait_for_a_topic_that_the_source_has_deleted(source, cluster, mirror, topic):
    group, gone = mirror.named("billing"), create_topic(source, mirror.named("gone"))
    write(source, gone, range(2))
    committed(source, group, topic, 7)
    committed(source, group, gone, 1)
    until_offset(cluster, group, gone, 1)
    source.command("topic", "delete", gone, "--yes")
    mirror.until_stopped(gone)
    with member(ConfluentMember, cluster, group, topic) as new:
        assert until_seen(new, 3) == [7, 8, 9]


def test_a_group_does_not_wait_for_one_of_its_name_that_reads_other_topics(source, cluster, mirror, topic):
    group, other = mirror.named("billing"), create_topic(source, "not-mirrored")
    write(source, other, range(2))
    committed(source, group, other, 1)
    with member(ConfluentMember, source, group, other) as old:
        until_seen(old, 1)
        with member(ConfluentMember, cluster, group, topic) as new:
            assert until_seen(new, 10) == list(range(10))
