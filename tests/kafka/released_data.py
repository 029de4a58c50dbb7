"""Creates the data directories that a release leaves in tests/releases/, and that the next release must serve.

Usage: tests/python/run.sh tests/kafka/released_data.py path/to/highwater tests/releases/VERSION.tar.xz
"""

import json
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

import confluent_kafka
from confluent_kafka import AcknowledgeType, ShareConsumer, TopicPartition
from confluent_kafka.admin import AclOperation, NewTopic, ResourceType

from cluster import SOON_S, until
from test_queues import commit, configure, poll
from test_security import Secured

# The controller stores its address, so it is the same for every release. No other test uses these ports.
PORT = 21092
DIRECTORIES = ["controller", "broker", "bucket"]
CENTURY_MS = 100 * 365 * 24 * 3600 * 1000

ORDERS = [(b"order-%d" % number, b"%d" % number) for number in range(20)]
GROUP, COMMITTED_OFFSET = "billing", 12
# What compaction leaves of the topic `prices`: the last value of each key but "c", which is deleted.
PRICES = {b"a": b"9", b"b": b"9"}
TRANSACTIONAL_ID = "payer"
# An ordered queue on `orders`, and the offsets that its worker has released.
QUEUE, RELEASED_OFFSETS = "invoices", [3, 7, 19]
# The tiered topic `history` has each half of ORDERS in an object, and the first half nowhere else. `prices` has a
# snapshot.


def server(binary, directory):
    """Returns a server on which nothing expires, however old its data is."""
    secured = Secured(binary, directory, PORT)
    secured.node.configure("broker", offsets_retention_ms=CENTURY_MS, transactional_id_expiration_ms=CENTURY_MS)
    if (directory / "bucket").exists():
        secured.node.configure("tier", bucket=f"file://{directory / 'bucket'}")
    return secured


def command(secured, *arguments):
    """Runs a command of the command line tool as the admin, and returns its JSON."""
    files = {"ca": "cluster-ca.pem", "certificate": "user-admin.pem", "key": "user-admin.key"}
    flags = [f"--tls-{flag}={secured.path(name)}" for flag, name in files.items()]
    return json.loads(
        subprocess.check_output([secured.binary, *arguments, *flags, "-b", f"localhost:{PORT}", "-o", "json"])
    )


def consumer(settings, **more):
    return confluent_kafka.Consumer({"group.id": GROUP, "enable.auto.commit": False, **settings, **more})


def read(settings, topic, isolation="read_committed"):
    """Returns the keys and values of the topic's only partition."""
    reader = consumer(settings, **{"isolation.level": isolation, "enable.partition.eof": True})
    reader.assign([TopicPartition(topic, 0, 0)])
    records = []
    try:
        while True:
            message = reader.poll(SOON_S)
            assert message is not None, f"no end of {topic} within {SOON_S} s"
            if message.error() is not None:
                assert message.error().code() == confluent_kafka.KafkaError._PARTITION_EOF, message.error()
                return records
            records.append((message.key(), message.value()))
    finally:
        reader.close()


def write(producer, topic, records):
    errors = []
    for key, value in records:
        producer.produce(topic, value, key, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(SOON_S) == 0 and not any(errors), errors


def work(settings, released=()):
    """Accepts the queue's records up to the last order, except the `released` offsets. Returns the messages."""
    messages = []
    with ShareConsumer({**settings, "group.id": QUEUE, "share.acknowledgement.mode": "explicit"}) as worker:
        worker.subscribe(["orders"])
        while not messages or messages[-1].offset() < len(ORDERS) - 1:
            for message in until("records of the queue", lambda: poll(worker)):
                messages.append(message)
                worker.acknowledge(
                    message, AcknowledgeType.RELEASE if message.offset() in released else AcknowledgeType.ACCEPT
                )
            commit(worker)
    return messages


def fill(secured):
    """Writes everything that test_released_data.py looks for. Returns the producer, whose transaction is open."""
    forever = {"retention.ms": "-1"}
    compacted = {"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0.01"}
    tiered = {**forever, "remote.storage.enable": "true", "local.retention.ms": "1", "segment.ms": "100"}
    configs = {
        "orders": forever,
        "payments": forever,
        "prices": {**compacted, "backup.enable": "true"},
        "history": tiered,
    }
    for created in secured.admin.create_topics(
        [NewTopic(name, 1, 1, config=it) for name, it in configs.items()]
    ).values():
        created.result(SOON_S)
    secured.allow(ResourceType.TOPIC, "orders", AclOperation.READ)
    secured.allow(ResourceType.GROUP, GROUP, AclOperation.READ)

    producer = confluent_kafka.Producer({**secured.as_admin(), "enable.idempotence": True, "compression.type": "zstd"})
    write(producer, "orders", ORDERS)
    member = consumer(secured.as_admin())
    member.subscribe(["orders"])
    until("an assignment", lambda: member.poll(0.1) is None and member.assignment())
    member.commit(offsets=[TopicPartition("orders", 0, COMMITTED_OFFSET)], asynchronous=False)
    member.close()
    configure(secured.as_admin(), QUEUE, {"share.ordering": "key"})
    work(secured.as_admin(), RELEASED_OFFSETS)

    for value in range(10):
        write(producer, "prices", [(key, b"%d" % value) for key in (b"a", b"b", b"c")])
    write(producer, "prices", [(b"c", None)])
    until("compaction", lambda: len(read(secured.as_admin(), "prices")) == len(PRICES) + 1)
    until(
        "a snapshot",
        lambda: next((secured.directory / "bucket").glob(f"*/*/snapshots/0/{31:020}-*-{'[0-9a-f]' * 16}"), None),
    )

    for start in (0, 10):
        write(producer, "history", ORDERS[start : start + 10])
        until("an upload", lambda: command(secured, "tier", "status", "history")[0]["end_offset"] == start + 10)
    until("local retention", lambda: command(secured, "tier", "status", "history")[0]["local_start_offset"] >= 10)
    until(
        "a catalog with the group and the queue",
        lambda: [it["groups"] for it in command(secured, "restore", "list")] == [2],
    )

    payer = confluent_kafka.Producer({**secured.as_admin(), "transactional.id": TRANSACTIONAL_ID})
    payer.init_transactions(SOON_S)
    for value, end in [
        (b"committed", payer.commit_transaction),
        (b"aborted", payer.abort_transaction),
        (b"open", None),
    ]:
        payer.begin_transaction()
        write(payer, "payments", [(None, value)])
        if end is not None:
            end(SOON_S)
    return payer


def main(binary, archive):
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "bucket").mkdir()
        secured = server(Path(binary).resolve(), Path(directory))
        secured.node.configure("tier", upload_interval_ms=300, catalog_interval_ms=2000, snapshot_interval_ms=2000)
        # The controller is to leave a snapshot of the metadata, and log entries after it.
        secured.node.configure("controller", snapshot_interval_entries=10)
        secured.node.configure("broker", offsets_topic_partitions=1, transaction_topic_partitions=1)
        secured.node.configure("broker", compaction_interval_ms=200, retention_interval_ms=200)
        with secured.serving():
            _payer = fill(secured)
        with tarfile.open(archive, "w:xz") as tar:
            for name in DIRECTORIES:
                tar.add(Path(directory) / name, name)


if __name__ == "__main__":
    main(*sys.argv[1:])
