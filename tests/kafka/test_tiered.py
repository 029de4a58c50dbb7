"""Stock clients read records that are only in the bucket of a real S3 server."""

import os
import socket
import subprocess
import time

import confluent_kafka
import pytest

import backups
from backups import (
    create,
    delete_records,
    finding,
    ranges,
    restart,
    restore,
    restore_point,
    tier_status,
    upload,
    values,
)
from clients import Confluent, KafkaPython, Record
from cluster import SOON_S, Cluster, reserve_ports, until
from conftest import NOTHING_MOVES_BY_ITSELF
from jvm import JARS, compiled
from s3 import BUCKET, CREDENTIALS, Hold, LockedBucket, Proxy, minio

# Record N has this timestamp plus N. It is in the future, because a search by time also finds transaction markers.
FIRST_TIMESTAMP = int(time.time() + 86_400) * 1000
TIERED = {
    "remote_storage_enable": "true",
    "local_retention_bytes": 1,
    "segment_bytes": 1 << 20,
    "message_timestamp_after_max_ms": "2d",
}


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    port = reserve_ports()
    with pytest.MonkeyPatch.context() as patch, minio(tmp_path_factory.mktemp("minio"), port), Proxy(port) as proxy:
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            patch.delenv(name)
        for name, value in CREDENTIALS.items():
            patch.setenv(name, value)
        yield proxy
        proxy.shutdown()


@pytest.fixture(scope="module")
def cluster(binary, store, tmp_path_factory):
    running = Cluster(binary, tmp_path_factory.mktemp("tiered"), settings=NOTHING_MOVES_BY_ITSELF)
    for broker in running.brokers.values():
        broker.configure("tier", bucket=f"s3://{BUCKET}/test", endpoint=store.endpoint, upload_interval_ms=200)
        broker.configure("node", metrics_listen=f"127.0.0.1:{broker.port + 3}")
        broker.configure("broker", retention_interval_ms=200)
    with running:
        running.start()
        yield running


@pytest.fixture(scope="module")
def locked(store):
    return LockedBucket(store.store_port, "locked")


@pytest.fixture(scope="module")
def single(binary, locked, tmp_path_factory):
    """One broker that uses the locked bucket, and deletes expired objects immediately."""
    directory = tmp_path_factory.mktemp("single")
    with backups.running(
        binary, directory, 1, "s3://locked/test", endpoint=locked.endpoint, delete_delay_ms=0
    ) as running:
        yield running


def value(number):
    return b"%09d," % number * 1000


def write(cluster, topic, numbers):
    records = [Record(value(number), timestamp=FIRST_TIMESTAMP + number) for number in numbers]
    Confluent(cluster.kafka).produce(topic, records, batch_bytes=100_000, **{"enable.idempotence": True})


def wait_for_tier(cluster, topic, end, local_start):
    """Waits until the tier reaches `end`, and the leader's disk has nothing below `local_start`. Returns the status."""

    def status():
        found = tier_status(cluster, topic)
        return found.get("end_offset") == end and found["local_start_offset"] >= local_start and found

    return until("records are only in the bucket", status)


def assert_all_clients_read(cluster, topic, numbers, status, searched):
    """Checks the committed records, the offsets, and a search by time.

    `searched` is a record's number and its offset.
    """
    start, end = status["start_offset"], status["end_offset"]
    expected, timestamp = [value(number) for number in numbers], FIRST_TIMESTAMP + searched[0]
    # kafka-python would take seconds to compute the CRCs.
    for client, config in [
        (Confluent(cluster.kafka), {"check.crcs": True}),
        (KafkaPython(cluster.kafka), {"check_crcs": False}),
    ]:
        assert client.ends(topic, 0) == (start, end), client.name
        assert client.offset_at(topic, 0, timestamp) == searched[1], client.name
        read = client.consume(topic, {0: start}, len(expected), committed_only=True, **config)
        assert [record.value for record in read] == expected, client.name
    if JARS:
        command = compiled("TierClient").command(cluster.kafka, topic, str(timestamp))
        offsets, *lines = subprocess.check_output(command, timeout=2 * SOON_S).splitlines()
        earliest, earliest_local, latest_tiered, found = map(int, offsets.split())
        assert (earliest, latest_tiered, found) == (start, end - 1, searched[1])
        assert status["local_start_offset"] <= earliest_local <= end
        assert lines == expected


def test_aborted_and_deleted_records_in_the_bucket_are_not_read(cluster, new_topic):
    topic = new_topic(**TIERED)
    producer = confluent_kafka.Producer(
        {"bootstrap.servers": cluster.kafka, "transactional.id": topic, "batch.size": 100_000}
    )
    producer.init_transactions(SOON_S)
    # The aborted transaction spans two blocks. Each marker takes an offset.
    for numbers, commits in [(range(50), True), (range(50, 200), False), (range(200, 500), True)]:
        producer.begin_transaction()
        for number in numbers:
            producer.produce(topic, value(number), timestamp=FIRST_TIMESTAMP + number)
        assert producer.flush(SOON_S) == 0
        (producer.commit_transaction if commits else producer.abort_transaction)(SOON_S)
    status = wait_for_tier(cluster, topic, end=503, local_start=300)
    assert_all_clients_read(cluster, topic, [*range(50), *range(200, 500)], status, searched=(215, 217))
    assert cluster.brokers[cluster.leader(topic)].metric("highwater_tier_read_bytes_total") > 0

    cluster.command("topic", "delete-records", topic, "--partition", 0, "--before", 125, "--yes")
    assert_all_clients_read(cluster, topic, range(200, 500), status | {"start_offset": 125}, searched=(3, 125))


def test_no_record_is_lost_or_repeated_if_leaders_are_killed_during_uploads(cluster, store, new_topic):
    topic = new_topic(**TIERED)
    write(cluster, topic, range(300))
    wait_for_tier(cluster, topic, end=300, local_start=150)
    for first, is_stored in [(300, False), (600, True)]:
        leader = cluster.brokers[cluster.leader(topic)]
        store.hold = Hold(cluster.describe(topic)["topic_id"], is_stored)
        write(cluster, topic, range(first, first + 300))
        assert store.hold.reached.wait(SOON_S)
        leader.kill()
        status = wait_for_tier(cluster, topic, end=first + 300, local_start=first + 150)
        leader.start()
        until("all replicas in sync", cluster.is_healthy)
    assert_all_clients_read(cluster, topic, range(900), status, searched=(305, 305))


def test_brokers_start_and_keep_all_records_while_the_store_is_down(cluster, store, new_topic):
    topic = new_topic(**TIERED)
    store.is_down = True
    try:
        cluster.brokers[3].stop()
        cluster.brokers[3].start()
        until("all brokers online", lambda: cluster.online() == set(cluster.brokers))
        write(cluster, topic, range(300))
        explain = [cluster.binary, "explain", topic, "--bootstrap", cluster.bootstrap, "--output", "json"]
        until("a finding", lambda: b"tier_unreachable" in subprocess.run(explain, capture_output=True).stdout)
        assert [record.offset for record in Confluent(cluster.kafka).consume(topic, {0: 0}, 300)] == list(range(300))
    finally:
        store.is_down = False
    wait_for_tier(cluster, topic, end=300, local_start=150)


def test_tiering_ends_without_a_loss_after_a_pause(cluster, new_topic):
    topic = new_topic(**TIERED)
    write(cluster, topic, range(300))
    wait_for_tier(cluster, topic, end=300, local_start=150)
    disable = ["topic", "alter", topic, "-c", "remote.storage.enable=false"]
    cluster.command(*disable, fails=True)
    cluster.command("topic", "alter", topic, "-c", "remote.log.copy.disable=true")
    write(cluster, topic, range(300, 600))
    assert [record.value for record in Confluent(cluster.kafka).consume(topic, {0: 0}, 600)] == list(
        map(value, range(600))
    )
    assert wait_for_tier(cluster, topic, end=300, local_start=150)["paused"]
    cluster.command("topic", "delete-records", topic, "--partition", 0, "--before", 300, "--yes")
    cluster.command(*disable)
    assert [record.value for record in Confluent(cluster.kafka).consume(topic, {0: 300}, 300)] == list(
        map(value, range(300, 600))
    )


def test_a_rejection_fails_the_check_and_the_start_and_names_the_call(binary, store, tmp_path):
    port = reserve_ports()

    def run(*command, bucket=BUCKET, endpoint=store.endpoint, **variables):
        command = [
            binary,
            *command,
            "--config",
            os.devnull,
            f"--tier-bucket=s3://{bucket}",
            f"--tier-endpoint={endpoint}",
        ]
        command += [f"--broker-listen=127.0.0.1:{port}", f"--controller-listen=127.0.0.1:{port + 1}"]
        done = subprocess.run(
            command, env=os.environ | variables, cwd=tmp_path, capture_output=True, text=True, timeout=SOON_S
        )
        return done.returncode, done.stderr

    assert run("config", "check")[0] == 0
    for wrong, reason in [
        ({"bucket": "other"}, "NoSuchBucket"),
        ({"AWS_SECRET_ACCESS_KEY": "wrong"}, "SignatureDoesNotMatch"),
    ]:
        for command, expected in [(["config", "check"], 2), (["server"], 1)]:
            code, message = run(*command, **wrong)
            assert code == expected and "tier.bucket: PutObject of s3://" in message and reason in message, message
    with socket.create_server(("127.0.0.1", 0)) as silent:
        code, message = run(
            "config", "check", "--tier-timeout-ms=100", endpoint=f"http://127.0.0.1:{silent.getsockname()[1]}"
        )
    assert code == 1 and "timeout" in message, message


def test_versioning_undoes_a_wrong_retention(single, locked):
    def directory(topic):
        return f"test/prod/{single.describe(topic)['topic_id']}/"

    def wait_for_a_deletion():
        upload(single, "canary", "old", "new")
        delete_records(single, "canary", tier_status(single, "canary")["end_offset"] - 1)
        until("the canary's old objects are deleted", lambda: len(locked.tier_objects(canary)) == 1)

    for topic in ("orders", "canary"):
        create(single, topic, *backups.TIERED)
    orders, canary = directory("orders"), directory("canary")
    upload(single, "orders", "a", "b", "c")
    objects, before = locked.tier_objects(orders), restore_point(single)
    assert len(objects) == 3
    single.command("topic", "alter", "orders", "-c", "retention.ms=1", "--yes")
    until("the objects are deleted", lambda: not locked.tier_objects(orders))

    single.command("topic", "alter", "orders", "-c", "retention.ms=7d", "--yes")
    wait_for_a_deletion()
    options = ["--before", before, "-c", "retention.ms=-1"]
    too_early = restore(single, "topic", "orders", "--as", "too-early", *options)
    locked.remove_delete_markers(orders)
    restart(single)
    wait_for_a_deletion()
    assert locked.tier_objects(orders) == objects
    assert ranges(restore(single, "topic", "orders", "--as", "orders-old", *options)) == [(0, 3)]
    assert "is missing the offsets 0..3" in str(too_early["warnings"])

    # The source deletes a later object, and leaves those that the copy reads.
    upload(single, "orders", "d")
    [later] = locked.tier_objects(orders) - objects
    upload(single, "orders", "e")
    delete_records(single, "orders", 4)
    until("the later object is deleted", lambda: later not in locked.tier_objects(orders))
    assert locked.tier_objects(orders) > objects
    assert values(single, "orders-old") == ["a", "b", "c"]


def test_a_broker_that_has_used_the_bucket_restarts_although_the_store_denies_access(single):
    create(single, "denied", *backups.TIERED)
    upload(single, "denied", "before")
    restart(single, variables={"AWS_SECRET_ACCESS_KEY": "wrong"})
    single.command("produce", "denied", "--value", "during")
    assert values(single, "denied") == ["before", "during"]
    until("a finding names the cause", lambda: "SignatureDoesNotMatch" in finding(single, "tier_unreachable"))
    restart(single)
    upload(single, "denied", "after")
