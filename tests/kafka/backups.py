"""Helpers for the tests of clusters that have a bucket."""

import contextlib
import json
import shutil
import subprocess

import confluent_kafka

from clients import Confluent
from cluster import SOON_S, Cluster, Node, reserve_ports, until
from conftest import NOTHING_MOVES_BY_ITSELF

TIERED = ["-c", "remote.storage.enable=true"]
SNAPSHOTS = ["-c", "cleanup.policy=compact", "-c", "backup.enable=true"]
CLONE_WARNING = "another cluster with this id has used the bucket"
SHORT_INTERVALS = {"upload_interval_ms": 100, "catalog_interval_ms": 300, "snapshot_interval_ms": 300}


@contextlib.contextmanager
def created(binary, directory, brokers, bucket, cluster_id="prod", intervals=SHORT_INTERVALS, **tier):
    """Creates a cluster that does not run yet, and kills it after the block. `bucket` is a directory or a URL."""
    cluster = Cluster(binary, directory, brokers, [*NOTHING_MOVES_BY_ITSELF, f"controller.cluster_id={cluster_id}"])
    url = bucket if isinstance(bucket, str) else f"file://{bucket}"
    for broker in cluster.brokers.values():
        broker.configure("tier", bucket=url, catalog_credentials=True, **intervals, **tier)
        broker.configure("security", super_users=["User:ANONYMOUS"])
        broker.configure(
            "broker", offsets_topic_partitions=3, transaction_topic_partitions=1, group_initial_rebalance_delay_ms=0
        )
        broker.configure("broker", retention_interval_ms=200)
    try:
        yield cluster
    finally:
        kill(cluster)


@contextlib.contextmanager
def running(*arguments, **options):
    """Like `created`, but starts the cluster."""
    with created(*arguments, **options) as cluster:
        cluster.start()
        yield cluster


@contextlib.contextmanager
def growing(*arguments):
    """Like `running`, but with the default replication factor and the balancer of a production cluster."""
    with created(*arguments) as cluster:
        cluster.controller.configure("controller", auto_balance=True, default_replication_factor=0)
        cluster.start()
        yield cluster


def add_broker(cluster):
    """Starts a further broker with the settings of the first one."""
    number, port = len(cluster.brokers) + 1, reserve_ports()
    broker = Node(cluster.binary, cluster.directory / f"broker-{number}", **cluster.brokers[1].config)
    broker.configure("node", console_listen="off")
    broker.configure(
        "broker", id=number, listen=f"127.0.0.1:{port}", internal_listen=f"127.0.0.1:{port + 2}", data_dirs=["data"]
    )
    cluster.brokers[number] = broker
    broker.start()
    until("the broker is online", lambda: broker.check_running() or number in cluster.online())


def replicas(cluster, topic):
    return set(cluster.describe(topic)["partitions"][0]["replicas"])


def kill(cluster):
    for node in [*cluster.brokers.values(), cluster.controller]:
        if node.process is not None:
            node.kill()


def restart(cluster, number=1, variables=(), **tier):
    """Restarts a broker, with further environment variables and other settings of the section [tier]."""
    broker = cluster.brokers[number]
    broker.stop()
    broker.configure("tier", **tier)
    broker.start(**dict(variables))
    until("the broker is online", lambda: broker.check_running() or number in cluster.online())


def attempt(cluster, *arguments):
    """Runs a command that may fail, and returns the completed process."""
    command = [cluster.binary, "-b", cluster.bootstrap, *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, timeout=SOON_S)


def restore(cluster, *arguments):
    return json.loads(cluster.command("restore", *arguments, "-o", "json"))


def rejection(cluster, *arguments):
    """Returns the error of a `restore` command that must fail."""
    done = attempt(cluster, "restore", *arguments)
    assert done.returncode == 1, done
    return done.stderr


def ranges(restored):
    return [(partition["start"], partition["end"]) for partition in restored["partitions"]]


def finding(cluster, code):
    """Returns the text of the findings with this code, which is empty if there are none.

    A broker caches them for a second.
    """
    done = attempt(cluster, "explain", "-o", "json")
    assert done.stdout, done
    return "".join(str(found) for found in json.loads(done.stdout)["findings"] if found["code"] == code)


def confirm_configs(cluster):
    """Resumes retention and compaction after a restore of the metadata."""
    until("deletion is paused", lambda: finding(cluster, "deletion_paused"))
    cluster.command("cluster", "config", "unset", "log.deletion.paused")


def create(cluster, topic, *options):
    cluster.command("topic", "create", topic, "-p", 1, "-r", 1, *options)


def delete_records(cluster, topic, before):
    cluster.command("topic", "delete-records", topic, "--partition", 0, "--before", before, "--yes")


def tier_status(cluster, topic, partition=0):
    return json.loads(cluster.command("tier", "status", topic, "-o", "json"))[partition]


def upload(cluster, topic, *values, partition=0):
    """Writes each value into an object of its own."""
    for value in values:
        report = cluster.command("produce", topic, "-p", partition, "--value", value, "--report", "--timeout", SOON_S)
        end = int(report.split()[-1]) + 1
        until(
            f"{topic} is uploaded up to {end}", lambda: tier_status(cluster, topic, partition).get("end_offset") == end
        )


def uploaded(cluster, bucket, topic, end, directory="0"):
    """Waits for the object that ends at `end`, and returns its file."""
    directory = bucket / "prod" / cluster.describe(topic)["topic_id"] / directory
    return until(f"{topic} uploaded", lambda: next(directory.glob(f"{end:020}-*-{'[0-9a-f]' * 16}"), None))


def next_catalog(cluster):
    """Waits for a catalog that has all changes so far. Returns its time."""
    times = set()

    def is_written():
        times.update(backup["written_at"] for backup in restore(cluster, "list") if backup["is_own"])
        # The first catalog is old, and the second one may have been begun before this call.
        return len(times) >= 3

    until("a new catalog", is_written)
    return max(times)


def restore_point(cluster):
    """Returns a time for `--before` that selects all changes so far, and no later one."""
    point = next_catalog(cluster) + 1
    # A late heartbeat sets a broker's reading of the cluster's time back, so later changes need a margin.
    until("a later catalog", lambda: next_catalog(cluster) > point + 500)
    return point


def delete_topic(cluster, topic):
    """Deletes a topic so that it can be restored, and returns its id."""
    topic_id = cluster.describe(topic)["topic_id"]

    def deletions():
        return [
            found["deleted_at"]
            for backup in restore(cluster, "list")
            for found in backup["topics"]
            if topic_id in found.values()
        ]

    until("the topic is in the catalog", deletions)
    cluster.command("topic", "delete", topic, "--yes")
    until("the catalog has the deletion", lambda: any(deletions()))
    return topic_id


def committed(cluster, group, topic, new_offset=None, partition=0):
    with contextlib.closing(Confluent(cluster.kafka).consumer(**{"group.id": group})) as consumer:
        if new_offset is not None:
            consumer.commit(offsets=[confluent_kafka.TopicPartition(topic, partition, new_offset)], asynchronous=False)
        return consumer.committed([confluent_kafka.TopicPartition(topic, partition)], timeout=SOON_S)[0].offset


def values(cluster, topic, partition=0):
    """Returns the values of all records of a partition."""
    return cluster.command(
        "consume", topic, "-p", partition, "--from-beginning", "--until-end", "--timeout", SOON_S
    ).split()


def copy_disks(source, target, nodes=("controller-1", "broker-1")):
    """Replaces the data of stopped nodes below the directory `target` with that below `source`."""
    for node in nodes:
        shutil.rmtree(target / node / "data", ignore_errors=True)
        shutil.copytree(source / node / "data", target / node / "data")
