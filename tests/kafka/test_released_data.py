"""This build opens and serves the data directories of the previous release. released_data.py says what is in them."""

import tarfile
from pathlib import Path

import confluent_kafka
import pytest

from cluster import SOON_S, until
from released_data import COMMITTED_OFFSET, GROUP, ORDERS, PRICES, RELEASED_OFFSETS, TRANSACTIONAL_ID
from released_data import consumer, read, server, work, write
from test_restore import committed, restore, running

RELEASES = Path(__file__).parent.parent / "releases"
ARCHIVES = sorted(RELEASES.glob("*.tar.xz"))


def version(archive):
    return archive.name.removesuffix(".tar.xz")


def extract(archive, directory):
    with tarfile.open(archive) as tar:
        tar.extractall(directory)
    return directory


@pytest.fixture(scope="module", params=ARCHIVES, ids=version)
def released(request, binary, tmp_path_factory):
    secured = server(binary, extract(request.param, tmp_path_factory.mktemp("released")))
    secured.start()
    yield secured
    secured.end()
    assert "corrupt or torn" not in secured.node.log()


def test_there_is_a_release():
    assert ARCHIVES


def test_a_node_of_0_6_0_that_was_not_shut_down_cleanly_is_rejected_unchanged(binary, tmp_path):
    """Must come before the tests that use `released`, because both servers have the same ports."""
    node = server(binary, extract(RELEASES / "0.6.0.tar.xz", tmp_path)).node
    (tmp_path / "broker" / "clean-shutdown.json").unlink()

    def files():
        paths = [*(tmp_path / "controller").rglob("*"), *(tmp_path / "broker").rglob("*")]
        return {path: path.read_bytes() for path in paths if path.is_file()}

    before = files()
    node.start()
    try:
        assert node.process.wait(SOON_S) != 0
    finally:
        node.kill()
    assert "was not shut down cleanly" in node.log()
    assert files() == before


@pytest.mark.parametrize("mechanism", ["SCRAM-SHA-256", "SCRAM-SHA-512"])
def test_a_user_reads_its_records_and_offsets_and_nothing_else(released, mechanism):
    alice = released.by_password(mechanism, encrypted=True)
    assert read(alice, "orders") == ORDERS
    member = consumer(alice)
    [committed] = member.committed([confluent_kafka.TopicPartition("orders", 0)], SOON_S)
    denied = member.list_topics("payments", SOON_S).topics["payments"].error
    member.close()
    assert committed.offset == COMMITTED_OFFSET
    assert denied.code() == confluent_kafka.KafkaError.TOPIC_AUTHORIZATION_FAILED


def test_a_compacted_topic_has_the_last_value_of_each_key(released):
    records = read(released.as_admin(), "prices")
    assert [record for record in records if record != (b"c", None)] == list(PRICES.items())


def test_a_tiered_topic_has_the_records_that_are_only_in_the_bucket_and_continues_after_them(released):
    assert read(released.as_admin(), "history") == ORDERS
    write(confluent_kafka.Producer({**released.as_admin(), "enable.idempotence": True}), "history", ORDERS)
    assert read(released.as_admin(), "history") == ORDERS + ORDERS


@pytest.mark.parametrize("archive", ARCHIVES, ids=version)
def test_a_new_cluster_is_restored_from_the_bucket(archive, binary, tmp_path):
    with running(binary, tmp_path / "new", 1, extract(archive, tmp_path / "old") / "bucket") as cluster:
        assert restore(cluster, "cluster")["acls"] == 2
        settings = {"bootstrap.servers": cluster.kafka}
        assert read(settings, "history") == ORDERS
        assert {key: value for key, value in dict(read(settings, "prices")).items() if value} == PRICES
        # The topic `orders` comes back empty, and no offset lies beyond its end.
        assert committed(cluster, GROUP, "orders") == 0


def test_a_queue_delivers_the_records_that_it_has_not_finished(released):
    expected = [(offset, 2) for offset in RELEASED_OFFSETS]
    assert [(message.offset(), message.delivery_count()) for message in work(released.as_admin())] == expected


def test_the_open_transaction_is_aborted_and_its_producer_goes_on(released):
    payer = confluent_kafka.Producer({**released.as_admin(), "transactional.id": TRANSACTIONAL_ID})
    payer.init_transactions(SOON_S)
    payer.begin_transaction()
    write(payer, "payments", [(None, b"new")])
    payer.commit_transaction(SOON_S)

    def values(isolation):
        return [value for _, value in read(released.as_admin(), "payments", isolation)]

    assert values("read_uncommitted") == [b"committed", b"aborted", b"open", b"new"]
    # A commit returns before its markers are written.
    assert until("the commit marker", lambda: values("read_committed")[1:]) == [b"new"]
    assert values("read_committed") == [b"committed", b"new"]
