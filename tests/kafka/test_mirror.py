"""Stock clients move between two clusters, of which one mirrors the other (M1 to M4)."""

import contextlib
import time
from concurrent.futures import ThreadPoolExecutor

import confluent_kafka
import pytest
from confluent_kafka.admin import AdminClient, ConfigResource

import mirrors
from backups import attempt, committed, copy_disks, delete_records, kill, tier_status
from clients import CODECS, Confluent, KafkaPython, Record
from cluster import SOON_S, run_command, until
from loads import ConfluentLoad, all_in_sync
from members import ConfluentMember, KafkaPythonMember
from mirrors import (
    NOWHERE,
    Mirror,
    copied_to,
    create_topic,
    fetched_batches,
    member,
    numbered,
    offsets,
    read,
    topics,
    until_seen,
    values,
    write,
)
from test_transactions import ConfluentTransactions

PASSWORD = "correct horse"
# The ACLs of the source's users. `reader` has exactly what a mirror needs until its cut-over.
READS = ["read,describe-configs --topic *", "describe,describe-configs --group *", "describe --cluster"]
USERS = {
    "reader": READS,
    "mover": [*READS, "alter --cluster"],
    "no-read": ["describe,describe-configs --topic *", *READS[1:]],
    "no-configs": ["read --topic *", *READS[1:]],
}


def allow(cluster, user, *acls):
    for acl in acls:
        cluster.command("acl", "create", "--allow", f"User:{user}", "--operation", *acl.split())


def start_with_acls(cluster):
    """Starts a cluster in which the tests' clients have all permissions by ACLs.

    A fence would not stop a super user.
    """
    for broker in cluster.brokers.values():
        broker.configure("security", super_users=["User:admin"], allow_everyone_if_no_acl=True, insecure=True)
    cluster.start()
    allow(cluster, "ANONYMOUS", "all --cluster", "all --topic * --group * --transactional-id *")


def tls_address(broker):
    return f"localhost:{broker.port + 6}"


@pytest.fixture(scope="module")
def source(binary, tmp_path_factory):
    """Three brokers. Mirrors use a listener with TLS and SCRAM, and the tests' clients one without."""
    with mirrors.created(binary, tmp_path_factory.mktemp("source"), 3) as cluster:
        certificates = cluster.directory / "certificates"
        run_command(binary, "certificates", "--node", "1@localhost", "--dir", certificates)
        for broker in cluster.brokers.values():
            address = tls_address(broker)
            listener = address.replace("localhost", "127.0.0.1")
            broker.configure("kafka", listeners=[f"MIRROR://{listener}"], advertised_listeners=[f"MIRROR://{address}"])
            broker.configure(
                "security",
                protocols=["MIRROR:SASL_SSL"],
                listener_certificates=[f"MIRROR:{certificates / 'node-1.pem'}"],
                listener_certificate_keys=[f"MIRROR:{certificates / 'node-1.key'}"],
            )
        start_with_acls(cluster)
        for user, acls in USERS.items():
            cluster.command("user", "create", user, stdin=PASSWORD)
            allow(cluster, user, *acls)
        yield cluster


@pytest.fixture(scope="module")
def cluster(binary, tmp_path_factory):
    """Three brokers that have the mirrors, and a bucket."""
    bucket = tmp_path_factory.mktemp("bucket")
    with mirrors.created(binary, tmp_path_factory.mktemp("target"), 3) as target:
        for broker in target.brokers.values():
            broker.configure("tier", bucket=f"file://{bucket}", upload_interval_ms=100)
        start_with_acls(target)
        yield target


def log_in(mirror, source, user, password=PASSWORD):
    bootstrap = ",".join(map(tls_address, source.brokers.values()))
    mirror.point_at(bootstrap, source.directory / "certificates" / "cluster-ca.pem", user, password)


@pytest.fixture
def mirror(cluster, source, request):
    """A mirror of `source` that is not created yet. Its user can only read."""
    with Mirror(cluster, mirrors.name_of(request)) as new:
        log_in(new, source, "reader")
        yield new


@pytest.fixture
def doomed(binary, mirror, tmp_path):
    """A source of one broker that the test may kill. `mirror` copies from it."""
    with mirrors.created(binary, tmp_path / "doomed", 1) as single:
        single.start()
        mirror.point_at(single.kafka)
        yield single


def fences(cluster, topic):
    return [line for line in cluster.command("acl", "list", "--topic", topic).splitlines() if "deny" in line.lower()]


def configs(cluster, topic):
    admin = AdminClient({"bootstrap.servers": cluster.kafka})
    [described] = admin.describe_configs([ConfigResource("topic", topic)]).values()
    return {name: entry.value for name, entry in described.result(SOON_S).items()}


def assert_same_records(source, cluster, topic, partition=0, isolation="read_committed"):
    """Checks that librdkafka and kafka-python read the source's records here, with all their fields. Returns them."""
    expected = read(source, topic, partition, isolation)
    assert expected and read(cluster, topic, partition, isolation) == expected
    start = {partition: Confluent(source.kafka).ends(topic, partition)[0]}
    assert KafkaPython(cluster.kafka).consume(topic, start, len(expected), isolation == "read_committed") == expected
    return expected


def transaction(producer, topic, *written):
    producer.begin()
    for value in written:
        producer.send(topic, 0, value)
    return producer


# Creating a mirror


def test_create_names_a_wrong_address_password_or_permission(source, cluster, mirror):
    topic = create_topic(source, mirror.named("orders"))
    mirror.point_at(NOWHERE)
    assert NOWHERE in mirror.rejection("create")
    mirror.point_at(cluster.kafka)
    assert "that of this cluster" in mirror.rejection("create")
    log_in(mirror, source, "reader", "wrong horse")
    error = mirror.rejection("create")
    assert "password" in error and "horse" not in error, error
    for user, permission in [("no-read", "Read on the topic"), ("no-configs", "DescribeConfigs on the topic")]:
        log_in(mirror, source, user)
        error = mirror.rejection("create")
        assert permission in error and topic in error, error
    assert topic not in topics(cluster) and "unknown mirror" in mirror.rejection("status")


def test_a_dry_run_reports_and_changes_nothing(source, cluster, mirror):
    topic, group = create_topic(source, mirror.named("orders"), 2, min_insync_replicas=1), mirror.named("billing")
    write(source, topic, range(10))
    committed(source, group, topic, 4)
    before = topics(source), topics(cluster), source.command("acl", "list")
    plan = mirror.json("create", "--dry-run")
    [planned] = plan["topics"]
    assert (planned["topic"], planned["partitions"], planned["offsets"]) == (topic, 2, 10) and planned["bytes"] > 0
    assert (plan["source_brokers"], plan["groups"]) == (3, [group])
    assert any("min.insync.replicas=1" in warning for warning in plan["warnings"]), plan
    assert (topics(source), topics(cluster), source.command("acl", "list")) == before
    assert "unknown mirror" in mirror.rejection("status")


# M1: the same records at the same offsets


def test_plain_and_trimmed_topics_keep_their_offsets(source, cluster, mirror):
    plain, trimmed = create_topic(source, mirror.named("plain"), 2), create_topic(source, mirror.named("trimmed"))
    for codec in CODECS:
        records = [Record(b"%d" % n * 50, b"key", [("codec", codec.encode())], partition=n % 2) for n in range(20)]
        Confluent(source.kafka).produce(plain, records, codec)
    # The log then starts in the middle of a batch.
    write(source, trimmed, range(30))
    delete_records(source, trimmed, 7)
    mirror.run("create", "--wait")
    assert copied_to(mirror.topic(plain)) == [50, 50]
    for partition in (0, 1):
        assert_same_records(source, cluster, plain, partition)
    until("the log starts as the source's", lambda: Confluent(cluster.kafka).ends(trimmed, 0) == (7, 30))
    assert_same_records(source, cluster, trimmed)
    delete_records(source, trimmed, 20)
    until("the log start follows without new records", lambda: Confluent(cluster.kafka).ends(trimmed, 0) == (20, 30))
    assert mirror.topic(trimmed)["missed_records"] is None
    mirror.run("verify")


def test_a_compacted_topic_keeps_its_gaps(source, cluster, mirror):
    topic = create_topic(
        source, mirror.named("state"), cleanup_policy="compact", segment_bytes=1024, min_cleanable_dirty_ratio=0
    )
    # Each batch fills a segment, and the last one stays in the active segment.
    kept = [3, 4, 11, 18, 19]
    records = [Record(bytes(900), b"%d" % n if n in kept and n != 18 else b"common") for n in range(20)]
    Confluent(source.kafka).produce(topic, records, **{"batch.num.messages": 1, "max.in.flight": 1})
    until("the source is compacted", lambda: offsets(source, topic) == kept)
    mirror.run("create", "--wait")
    assert [record.offset for record in assert_same_records(source, cluster, topic)] == kept
    for offset in (0, 5, 12):
        batches = [(batch["BaseOffset"], batch["Count"]) for batch in fetched_batches(cluster, topic, offset)]
        assert batches and batches == [(later, 1) for later in kept if later >= offset][: len(batches)], "no filler"
    mirror.run("verify")


def test_both_isolation_levels_read_the_same_as_at_the_source(source, cluster, mirror):
    topic = create_topic(source, mirror.named("payments"))
    first, second = (ConfluentTransactions(source.kafka, mirror.named(name)) for name in ("first", "second"))
    transaction(first, topic, b"committed").commit()
    transaction(first, topic, b"aborted").abort()
    transaction(second, topic, b"open")
    transaction(first, topic, b"behind").commit()
    mirror.run("create")
    mirror.until_copied(topic, 7)
    assert [record.value for record in assert_same_records(source, cluster, topic)] == [b"committed"]
    assert len(assert_same_records(source, cluster, topic, isolation="read_uncommitted")) == 4
    mirror.run("verify")
    second.commit()
    mirror.until_copied(topic, 8)
    assert [record.value for record in assert_same_records(source, cluster, topic)] == [
        b"committed",
        b"open",
        b"behind",
    ]
    mirror.run("verify")


def test_new_topics_partitions_and_configs_follow(source, cluster, mirror):
    first = create_topic(source, mirror.named("first"), retention_ms=3_600_000)
    mirror.run("create")
    assert configs(cluster, first)["retention.ms"] == "3600000"
    unmatched = create_topic(source, f"not-{mirror.named('second')}")
    second = create_topic(source, mirror.named("second"), cleanup_policy="compact")
    source.command("topic", "alter", first, "--partitions", 3, "--config", "retention.ms=7200000")
    write(source, first, range(5), partition=2)
    mirror.until_copied(first, 0, 0, 5)
    mirror.until_copied(second, 0)
    until("the config follows", lambda: configs(cluster, first)["retention.ms"] == "7200000")
    assert configs(cluster, second)["cleanup.policy"] == "compact" and unmatched not in topics(cluster)
    assert values(cluster, first, partition=2) == numbered(range(5))


def test_only_the_mirror_changes_its_topic(source, cluster, mirror):
    topic = create_topic(source, mirror.named("orders"))
    write(source, topic, range(5))
    mirror.run("create", "--wait")
    with pytest.raises(AssertionError, match="Invalid request"):
        Confluent(cluster.kafka).produce(topic, [Record(b"rejected")])
    for command in (
        ["produce", topic, "--value", "rejected"],
        ["topic", "delete-records", topic, "--partition", 0, "--before", 3, "--yes"],
        ["topic", "alter", topic, "--config", "retention.ms=1", "--yes"],
        ["topic", "alter", topic, "--partitions", 2, "--yes"],
    ):
        done = attempt(cluster, *command)
        assert done.returncode == 1 and "cut-over" in done.stderr, done
    assert "--delete-topics" in mirror.rejection("delete", "--yes")
    assert values(cluster, topic) == numbered(range(5))
    mirror.run("delete", "--delete-topics", "--yes")
    until("the copy is deleted", lambda: topic not in topics(cluster))
    assert values(source, topic) == numbered(range(5))


def test_copy_acls_copies_those_of_applications(source, cluster, mirror):
    topic, group = create_topic(source, mirror.named("orders")), mirror.named("billing")
    allow(
        source, "shop", f"write --topic {topic}", f"read --group {group}", "write --topic unmirrored", "alter --cluster"
    )
    later, frozen = mirror.named("secret-"), create_topic(source, mirror.named("frozen"))
    source.command("acl", "create", "--deny", "User:shop", "--operation", "read", "--topic", later, "--prefix")
    source.command("acl", "create", "--deny", "User:*", "--operation", "write", "--topic", frozen)
    mirror.run("create")
    mirror.run("copy-acls", "--yes")
    copied = [line for line in cluster.command("acl", "list").splitlines() if "User:shop" in line]
    assert len(copied) == 3 and all(name in "".join(copied) for name in (topic, group, later)), copied
    assert fences(cluster, frozen)


def test_a_group_that_the_mirror_may_no_longer_see_is_reported(source, cluster, mirror):
    topic, group = create_topic(source, mirror.named("orders")), mirror.named("billing")
    write(source, topic, range(10))
    committed(source, group, topic, 5)
    source.command("user", "create", "demoted", stdin=PASSWORD)
    allow(source, "demoted", *READS)
    log_in(mirror, source, "demoted")
    mirror.run("create")
    mirror.until_group(group, "following")
    for resource in (["--cluster"], ["--group", group]):
        source.command("acl", "create", "--deny", "User:demoted", "--operation", "describe", *resource)
    mirror.until_source_problem(f"group {group}")
    assert mirror.attempt("verify").returncode != 0


def test_a_tiered_mirror_topic_is_read_from_the_bucket(source, cluster, mirror):
    topic = create_topic(source, mirror.named("archive"), segment_bytes=1 << 20)
    mirror.run("create")
    cluster.command("topic", "alter", topic, "-c", "remote.storage.enable=true", "-c", "local.retention.bytes=1")
    # As on a follower, the records of one fetch go into one segment. So only a later fetch closes it.
    for first, end in [(0, 250), (250, 260)]:
        Confluent(source.kafka).produce(
            topic, [Record(b"%09d," % n * 1000) for n in range(first, end)], batch_bytes=100_000
        )
        mirror.until_copied(topic, end)
    until("old records are only in the bucket", lambda: tier_status(cluster, topic)["local_start_offset"] >= 100)
    assert_same_records(source, cluster, topic)
    mirror.run("verify")
    mirror.run("cut-over", "--no-fence", "--force")
    write(cluster, topic, [260])
    until("the new record is uploaded", lambda: tier_status(cluster, topic).get("end_offset") == 261)
    assert offsets(cluster, topic) == list(range(261))


def test_the_rate_limit_slows_the_copy_until_it_is_removed(source, cluster, mirror):
    topic, rate, record_bytes = create_topic(source, mirror.named("bulk")), 100_000, 10_000
    # A retry without idempotence would add records, and the test waits for exactly 1,000.
    config = {"batch_bytes": 2 * record_bytes, "enable.idempotence": True}
    Confluent(source.kafka).produce(topic, [Record(bytes(record_bytes))] * 1000, **config)
    started = time.monotonic()
    mirror.run("create", "--max-rate", rate)
    [copied] = copied_to(
        mirror.until_listed("topic", topic, "is partly copied", lambda it: (copied_to(it)[0] or 0) >= 20)
    )
    # The first second's bytes may come at once.
    assert copied * record_bytes <= rate * (time.monotonic() - started + 1)
    mirror.run("throttle", "none")
    # With the limit, the copy would take 100 s.
    mirror.until_copied(topic, 1000)


# M3: groups continue at their offsets


@pytest.mark.parametrize(
    "kind, assignor",
    [(ConfluentMember, "range"), (ConfluentMember, "new protocol"), (KafkaPythonMember, "range")],
    ids=["classic", "kip-848", "kafka-python"],
)
def test_a_member_waits_for_those_at_the_source(source, cluster, mirror, kind, assignor):
    topic, group = create_topic(source, mirror.named("orders")), mirror.named("billing")
    write(source, topic, range(10))
    mirror.run("create")
    with contextlib.ExitStack() as stack:
        with member(kind, source, group, topic, assignor) as old:
            until_seen(old, 10)
            new = stack.enter_context(member(kind, cluster, group, topic, assignor))
            assert "members at the source" in mirror.until_group(group, "waiting")["reason"]
            write(source, topic, range(10, 20))
            assert until_seen(old, 20) == list(range(20))
            assert (new.history, new.seen) == ([], [])
        write(source, topic, range(20, 30))
        assert until_seen(new, 10) == list(range(20, 30))
    mirror.until_group(group, "moved")


def test_a_group_that_has_moved_is_not_rewound(source, cluster, mirror):
    topic, group, witness = (
        create_topic(source, mirror.named("orders")),
        mirror.named("billing"),
        mirror.named("witness"),
    )
    write(source, topic, range(20))
    committed(source, group, topic, 5)
    mirror.run("create")
    until("the offset is copied", lambda: committed(cluster, group, topic) == 5)
    mirror.run("verify")
    with member(ConfluentMember, cluster, group, topic) as moved:
        assert until_seen(moved, 15) == list(range(5, 20))
    committed(source, group, topic, 8)
    # The second copy of the witness's offset belongs to a round that began after the commit above.
    for offset in (1, 2):
        committed(source, witness, topic, offset)
        until("the witness's offset is copied", lambda: committed(cluster, witness, topic) == offset)
    assert committed(cluster, group, topic) == 20


def test_a_queue_moves_with_its_configs_once_its_dead_letter_topic_takes_writes(source, cluster, mirror):
    topic, queue = create_topic(source, mirror.named("payments")), mirror.named("charges")
    source.command("queue", "create", queue, "--topic", topic, "--attempts", 7)
    write(source, topic, range(6))
    assert source.command("queue", "work", queue, "--until-empty").encode().split() == numbered(range(6))
    write(source, topic, range(6, 10))
    assert f"dlq.{queue} is not mirrored" in cluster.command(
        "mirror", "create", mirror.name, "--topics", topic, "--dry-run"
    )
    assert "is not mirrored" not in mirror.run("create", "--wait")
    until("the queue is copied", lambda: attempt(cluster, "queue", "describe", queue).returncode == 0)
    with ThreadPoolExecutor() as pool:
        worker = pool.submit(cluster.command, "queue", "work", queue, "--max", 4, "--timeout", SOON_S)
        assert "dead-letter topic" in mirror.until_group(queue, "waiting")["reason"]
        mirror.run("cut-over", f"dlq.{queue}", "--no-fence")
        assert worker.result().encode().split() == numbered(range(6, 10))
    mirror.until_group(queue, "moved")
    described = cluster.command("queue", "describe", queue, "--configs").splitlines()
    assert [line.split()[1] for line in described if "share.delivery.count.limit" in line] == ["7"]


# M2: cut-over


def test_an_open_transaction_makes_a_cut_over_give_up(source, cluster, mirror):
    topic = create_topic(source, mirror.named("orders"))
    producer = transaction(ConfluentTransactions(source.kafka, mirror.named("shop")), topic, b"open")
    mirror.run("create")
    mirror.until_copied(topic, 1)
    assert "Alter on the cluster" in mirror.rejection("cut-over", "--force")
    mirror.until_listed("topic", topic, "has no fence", lambda it: not it["is_fenced"])
    log_in(mirror, source, "mover")
    assert "open transaction" in mirror.rejection("cut-over", "--force", "--abort-after", "2s")
    status = mirror.until_listed("topic", topic, "has no fence", lambda it: not it["is_fenced"])
    assert status["state"] == "following" and "open transaction" in status["cut_over_failure"]
    until("the source has no fence", lambda: not fences(source, topic))
    producer.commit()
    write(source, topic, [2])
    mirror.until_copied(topic, 3)
    assert "--force" in mirror.rejection("cut-over")
    mirror.run("cut-over", "--force")
    assert values(cluster, topic) == [b"open", b"2"] and fences(source, topic)


def test_a_fence_that_arrives_after_its_cut_over_has_failed_is_reported_and_kept(source, cluster, mirror):
    late, frozen = (create_topic(source, mirror.named(name)) for name in ("late", "frozen"))
    producer = transaction(ConfluentTransactions(source.kafka, mirror.named("shop")), late, b"open")
    log_in(mirror, source, "mover")
    mirror.run("create")
    mirror.until_copied(late, 1)
    assert "open transaction" in mirror.rejection("cut-over", late, "--force", "--abort-after", "2s")
    mirror.until_listed("topic", late, "has no fence", lambda it: not it["is_fenced"])
    producer.commit()

    # A delayed request, another cluster's cut-over and an operator all create this ACL.
    fence = ["--deny", "User:*", "--operation", "write", "--topic"]
    for topic in frozen, late:
        source.command("acl", "create", *fence, topic)
    mirror.until_listed("topic", late, "is fenced", lambda it: it["is_fenced"])
    assert not mirror.topic(frozen)["is_fenced"], "no cut-over of it has failed"
    assert f"the source is still fenced (Deny User:* Write) for topic {late}" in mirror.run("status", "--wait")
    assert "although the cut-over has failed" in " ".join(attempt(cluster, "explain", late).stdout.split())
    assert "is already fenced" in mirror.rejection("cut-over", late, "--force")
    assert fences(source, late)

    source.command("acl", "delete", *fence, late, "--host", "*", "--yes")
    mirror.until_listed("topic", late, "has no fence", lambda it: not it["is_fenced"])
    until("the source has no fence", lambda: not fences(source, late))
    mirror.run("cut-over", late, "--force")
    assert fences(source, late)


def test_adopt_leads_back_after_a_cut_over(source, cluster, mirror):
    topic, group = create_topic(source, mirror.named("orders")), mirror.named("billing")
    write(source, topic, range(10))
    committed(source, group, topic, 4)
    log_in(mirror, source, "mover")
    mirror.run("create", "--wait")
    mirror.run("cut-over", "--force")
    write(cluster, topic, range(10, 20))
    with member(ConfluentMember, cluster, group, topic) as moved:
        assert until_seen(moved, 16) == list(range(4, 20))
    write(cluster, topic, range(20, 25))
    mirror.run("delete", "--yes")
    with Mirror(source, mirror.name) as back:
        back.point_at(cluster.kafka)
        assert "--adopt" in back.rejection("create")
        back.run("create", "--adopt", "--wait")
        until("the offset is copied back", lambda: committed(source, group, topic) == 20)
        back.run("verify")
        back.run("cut-over", "--force")
        until("the first fence is removed", lambda: not fences(source, topic))
        write(source, topic, range(25, 30))
        with member(ConfluentMember, source, group, topic) as returned:
            assert until_seen(returned, 10) == list(range(20, 30))
    assert values(source, topic) == numbered(range(30)) and fences(cluster, topic)


class FencedLoad(ConfluentLoad):
    """A producer that runs until its first record is rejected."""

    def waiting(self):
        if self.failures:
            self.stopping.set()
        # Few records are in flight, so that the producer leaves CPU time to the two clusters.
        return super().waiting() + 480

    def error_codes(self):
        """librdkafka fails the whole topic, so `produce` can raise the error before a delivery report has it."""
        errors = [it.args[0] if isinstance(it, confluent_kafka.KafkaException) else it for it in self.failures]
        return {it.code() for it in errors if isinstance(it, confluent_kafka.KafkaError)}


def test_a_cut_over_keeps_all_acknowledged_records_despite_kills(source, cluster, mirror):
    topic = create_topic(source, mirror.named("orders"), 6)
    log_in(mirror, source, "mover")
    mirror.run("create")
    load = FencedLoad(source.kafka, topic)
    load.start()
    try:
        # Broker 1 is the mirror's manager.
        for side in (source, cluster):
            load.until_acknowledged(100)
            side.brokers[1].kill()
            load.until_acknowledged(100)
            side.brokers[1].start()
        until("all replicas are in sync", lambda: all_in_sync(source, topic) and all_in_sync(cluster, topic))
        mirror.run("status", "--wait")
        load.until_acknowledged(100)
        mirror.run("cut-over", "--force")
        until("the fence stops the producer", lambda: not load.is_alive())
    finally:
        load.stopping.set()
    assert confluent_kafka.KafkaError.TOPIC_AUTHORIZATION_FAILED in load.error_codes(), load.failures[:3]
    records = [record for partition in range(6) for record in read(cluster, topic, partition)]
    assert records == [record for partition in range(6) for record in read(source, topic, partition)]
    stored = {(record.key, record.value) for record in records}
    assert len(stored) == len(records) and stored >= load.acknowledged.keys()
    mirror.run("verify")
    end = sum(record.partition == 0 for record in records)
    assert Confluent(cluster.kafka).produce(topic, [Record(b"new", partition=0)], **{"enable.idempotence": True}) == [
        (0, end)
    ]


def test_a_cut_over_outlasts_its_manager_and_producers_here_wait_for_it(source, cluster, mirror):
    topic = create_topic(source, mirror.named("orders"))
    producer = transaction(ConfluentTransactions(source.kafka, mirror.named("shop")), topic, b"open")
    log_in(mirror, source, "mover")
    mirror.run("create", "--wait")
    with ThreadPoolExecutor() as pool:
        cut_over = pool.submit(mirror.run, "cut-over", "--force")
        until("the source is fenced", lambda: fences(source, topic))
        written = pool.submit(write, cluster, topic, range(3))
        cluster.brokers[1].kill()
        try:
            # The marker passes the fence.
            producer.commit()
            cut_over.result()
            written.result()
        finally:
            cluster.brokers[1].start()
    assert values(cluster, topic) == [b"open", *numbered(range(3))]
    until("all replicas are in sync", lambda: all_in_sync(cluster, topic))


# A source that is dead, or has diverged (M4)


def test_a_fail_over_aborts_open_transactions_and_admits_members(doomed, cluster, mirror):
    topic, group = create_topic(doomed, mirror.named("orders")), mirror.named("billing")
    write(doomed, topic, range(5))
    committed(doomed, group, topic, 3)
    producer = transaction(ConfluentTransactions(doomed.kafka, "shop"), topic, b"open")
    write(doomed, topic, [6])
    mirror.run("create")
    mirror.until_copied(topic, 7)
    until("the offset is copied", lambda: committed(cluster, group, topic) == 3)
    kill(doomed)
    del producer
    with member(ConfluentMember, cluster, group, topic) as waiting:
        assert "fail-over" in mirror.until_group(group, "waiting")["reason"]
        # The mirror's pattern matches this group too, but the group has nothing from the source.
        own = create_topic(cluster, f"own-{topic}")
        write(cluster, own, range(3))
        with member(ConfluentMember, cluster, mirror.named("unrelated"), own) as unrelated:
            assert until_seen(unrelated, 3) == [0, 1, 2]
        assert waiting.seen == []
        mirror.run("fail-over", "--yes")
        write(cluster, topic, [7])
        until_seen(waiting, 4)
    assert [value for _, _, value in waiting.seen] == numbered([3, 4, 6, 7])
    assert b"open" in values(cluster, topic, isolation="read_uncommitted")


def test_adopt_is_rejected_if_the_source_went_on_after_a_fail_over(source, cluster, mirror):
    topic = create_topic(source, mirror.named("orders"))
    write(source, topic, range(10))
    mirror.run("create", "--wait")
    mirror.run("fail-over", "--yes")
    write(source, topic, range(10, 13))
    write(cluster, topic, range(100, 105))
    assert mirror.attempt("verify").returncode == 4
    with Mirror(source, mirror.name) as back:
        back.point_at(cluster.kafka)
        assert "taken over at offset 10" in back.rejection("create", "--adopt")
    write(source, topic, [13])
    assert values(source, topic) == numbered(range(14))


def test_a_recreated_topic_stops_until_it_is_restarted(source, cluster, mirror):
    topic = create_topic(source, mirror.named("orders"))
    write(source, topic, range(10))
    mirror.run("create", "--wait")
    source.command("topic", "delete", topic, "--yes")
    write(source, create_topic(source, topic), range(100, 120))
    assert "deleted at the source" in mirror.until_stopped(topic)
    assert values(cluster, topic) == numbered(range(10))
    assert "stopped" in mirror.rejection("cut-over", "--no-fence", "--force")
    mirror.run("restart", topic, "--yes")
    mirror.until_copied(topic, 20)
    assert values(cluster, topic) == numbered(range(100, 120))


def test_topics_stop_if_the_source_has_lost_records(doomed, cluster, mirror, tmp_path):
    replaced, truncated, intact = (
        create_topic(doomed, mirror.named(name)) for name in ("replaced", "truncated", "intact")
    )
    for topic in (replaced, truncated, intact):
        write(doomed, topic, range(10))
    doomed.end()
    copy_disks(doomed.directory, tmp_path / "older")
    doomed.start()
    for topic in (replaced, truncated):
        write(doomed, topic, range(10, 20))
    mirror.run("create", "--wait")
    # The mirror must not see the source before the new records have passed the end of the copy.
    mirror.point_at(NOWHERE)
    mirror.until_source_problem(NOWHERE)
    kill(doomed)
    copy_disks(tmp_path / "older", doomed.directory)
    doomed.start()
    for topic in (replaced, intact):
        write(doomed, topic, range(100, 120))
    mirror.point_at(doomed.kafka)
    assert "another record at offset 1" in mirror.until_stopped(replaced)
    assert "ends at offset 10" in mirror.until_stopped(truncated)
    assert mirror.until_copied(intact, 30)["state"] == "following"
    assert values(cluster, replaced) == values(cluster, truncated) == numbered(range(20))
    mirror.run("restart", replaced, truncated, "--yes")
    mirror.until_copied(replaced, 30)
    mirror.until_copied(truncated, 10)
    mirror.run("verify")
