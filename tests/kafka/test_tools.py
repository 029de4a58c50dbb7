"""Kafka's own command line tools. They are skipped unless HIGHWATER_KAFKA_CLIENTS_JARS has them (jvm.py)."""

import json
import re
import subprocess

import confluent_kafka
import pytest

from clients import Confluent, Record
from cluster import Cluster, until
from jvm import HAS_TOOLS, Java

pytestmark = pytest.mark.skipif(not HAS_TOOLS, reason="HIGHWATER_KAFKA_CLIENTS_JARS has no tools")

# The classes that the scripts in Kafka's directory `bin` run, such as `kafka-topics.sh`.
TOPICS = "TopicCommand"
CONFIGS = "ConfigCommand"
GROUPS = "consumer.group.ConsumerGroupCommand"
ACLS = "AclCommand"
REASSIGN = "reassign.ReassignPartitionsCommand"
ELECTION = "LeaderElectionCommand"
LOG_DIRS = "LogDirsCommand"
OFFSETS = "GetOffsetShell"
DELETE_RECORDS = "DeleteRecordsCommand"
TRANSACTIONS = "TransactionsCommand"
QUORUM = "MetadataQuorumCommand"
CLUSTER = "ClusterTool"
VERSIONS = "BrokerApiVersionsCommand"


class Tools:
    """Runs the tools in one JVM, because each start of a JVM takes a second."""

    def __init__(self, bootstrap, directory):
        self.bootstrap, self.directory = bootstrap, directory
        command = Java(directory, "KafkaTools").command()
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def run(self, tool, *arguments, fails=False):
        """Returns what the tool prints."""
        # ClusterTool expects this option after its command, and all others at the beginning.
        address = ["--bootstrap-server", self.bootstrap]
        words = [*arguments, *address] if tool == CLUSTER else [*address, *arguments]
        self.process.stdin.write("\t".join(map(str, [tool, *words])) + "\n")
        self.process.stdin.flush()
        printed = []
        for line in self.process.stdout:
            if not line.startswith(" "):
                assert (int(line) != 0) == fails, (tool, arguments, "".join(printed))
                return "".join(printed)
            printed.append(line[1:])
        raise AssertionError("the JVM has ended")

    def json(self, name, content):
        """Writes a file for an option of a tool."""
        path = self.directory / f"{name}.json"
        path.write_text(json.dumps({"version": 1, **content}))
        return path

    def end(self):
        self.process.stdin.close()
        self.process.wait(timeout=20)


@pytest.fixture(scope="module")
def cluster(binary, tmp_path_factory):
    """Brokers with two data directories each. There is access control, and everybody is an administrator."""
    running = Cluster(binary, tmp_path_factory.mktemp("tools"))
    for node in (running.controller, *running.brokers.values()):
        node.configure("security", super_users=["User:ANONYMOUS"])
    for broker in running.brokers.values():
        # Throttles hold only for what is not in the cache.
        broker.configure("broker", data_dirs=data_dirs(broker), cache_bytes=1 << 20)
    with running:
        running.start()
        yield running


def data_dirs(broker):
    return [str(broker.directory / name) for name in ("one", "two")]


@pytest.fixture(scope="module")
def tools(cluster, tmp_path_factory):
    running = Tools(cluster.kafka, tmp_path_factory.mktemp("classes"))
    yield running
    running.end()


def test_topics_and_their_configs(tools):
    size = ["--partitions", 2, "--replication-factor", 2]
    tools.run(TOPICS, "--create", "--topic", "plain", *size, "--config", "retention.ms=5000")
    tools.run(TOPICS, "--alter", "--topic", "plain", "--partitions", 3)
    described = tools.run(TOPICS, "--describe", "--topic", "plain")
    assert "PartitionCount: 3\tReplicationFactor: 2\tConfigs: retention.ms=5000" in described
    topic = ["--entity-type", "topics", "--entity-name", "plain"]
    tools.run(CONFIGS, "--alter", *topic, "--add-config", "segment.ms=7000,cleanup.policy=[compact,delete]")
    tools.run(CONFIGS, "--alter", *topic, "--delete-config", "retention.ms")
    configs = re.findall(r"^  ([\w.]+=\S+) ", tools.run(CONFIGS, "--describe", *topic), re.MULTILINE)
    assert configs == ["cleanup.policy=compact,delete", "segment.ms=7000"]
    brokers = ["--entity-type", "brokers", "--entity-default"]
    tools.run(CONFIGS, "--alter", *brokers, "--add-config", "compression.type=zstd")
    assert "compression.type=zstd" in tools.run(CONFIGS, "--describe", *brokers)
    tools.run(CONFIGS, "--alter", *brokers, "--delete-config", "compression.type")
    assert tools.run(TOPICS, "--describe", "--under-replicated-partitions") == ""
    tools.run(TOPICS, "--delete", "--topic", "plain")
    assert "plain" not in tools.run(TOPICS, "--list").split()


def test_users_quotas_and_acls(tools):
    user = ["--entity-type", "users", "--entity-name", "alice"]
    tools.run(CONFIGS, "--alter", *user, "--add-config", "SCRAM-SHA-256=[password=secret]")
    tools.run(CONFIGS, "--alter", *user, "--add-config", "producer_byte_rate=1000")
    described = tools.run(CONFIGS, "--describe", *user)
    assert "producer_byte_rate=1000.0" in described and "SCRAM-SHA-256=iterations=4096" in described
    prefix = ["--topic", "ord", "--resource-pattern-type", "prefixed"]
    tools.run(ACLS, "--add", "--allow-principal", "User:alice", "--producer", *prefix)
    matching = tools.run(ACLS, "--list", "--topic", "orders", "--resource-pattern-type", "match")
    operations = re.findall(r"principal=User:alice, host=\*, operation=(\w+)", matching)
    assert set(operations) == {"CREATE", "DESCRIBE", "WRITE"}
    tools.run(ACLS, "--remove", "--force", *prefix)
    assert "alice" not in tools.run(ACLS, "--list")


def test_offsets_of_topics_and_groups(cluster, tools):
    cluster.command("topic", "create", "orders", "-p", 2, "-r", 3)
    client = Confluent(cluster.kafka)
    client.produce("orders", [Record(b"%d" % n, partition=n % 2) for n in range(40)])
    assert tools.run(OFFSETS, "--topic", "orders").splitlines()[-2:] == ["orders:0:20", "orders:1:20"]
    consumer = confluent_kafka.Consumer({"bootstrap.servers": cluster.kafka, "group.id": "billing"})
    consumer.commit(offsets=[confluent_kafka.TopicPartition("orders", it, 15) for it in range(2)], asynchronous=False)
    consumer.close()

    def committed():
        described = tools.run(GROUPS, "--describe", "--group", "billing")
        return re.findall(r"^billing +orders +(\d) +(\d+) +20 +(\d+) ", described, re.MULTILINE)

    assert sorted(committed()) == [("0", "15", "5"), ("1", "15", "5")]
    reset = [GROUPS, "--reset-offsets", "--group", "billing", "--execute", "--topic"]
    tools.run(*reset, "orders:0", "--shift-by", "-3")
    tools.run(*reset, "orders:1", "--to-latest")
    assert sorted(committed()) == [("0", "12", "8"), ("1", "20", "0")]
    tools.run(*reset, "orders", "--to-datetime", "2020-01-01T00:00:00.000")
    assert sorted(committed()) == [("0", "0", "20"), ("1", "0", "20")]
    tools.run(GROUPS, "--delete-offsets", "--group", "billing", "--topic", "orders:1")
    assert committed() == [("0", "0", "20")]
    assert "billing" in tools.run(GROUPS, "--list").split()
    tools.run(GROUPS, "--delete", "--group", "billing")
    assert "billing" not in tools.run(GROUPS, "--list").split()
    before = tools.json("before", {"partitions": [{"topic": "orders", "partition": 0, "offset": 7}]})
    assert "low_watermark: 7" in tools.run(DELETE_RECORDS, "--offset-json-file", before)
    assert tools.run(OFFSETS, "--topic", "orders", "--time", "earliest").splitlines() == ["orders:0:7", "orders:1:0"]


def throttles(tools):
    """The configs that tools have set on brokers, and on the topic that moves."""
    brokers = tools.run(CONFIGS, "--describe", "--entity-type", "brokers")
    topic = tools.run(CONFIGS, "--describe", "--entity-type", "topics", "--entity-name", "moving")
    return set(re.findall(r"^  (\S*(?:throttled|alter.log.dirs)\S*)=(\S*) ", brokers + topic, re.MULTILINE))


def test_replicas_are_moved_with_a_throttle_and_a_move_is_cancelled(cluster, tools):
    cluster.command("topic", "create", "moving", "-p", 1, "-r", 2)
    # More than a broker copies in one burst before the throttle holds.
    Confluent(cluster.kafka).produce("moving", [Record(b"x" * 400_000, partition=0) for _ in range(40)])
    before = cluster.describe("moving")["partitions"][0]["replicas"]
    (new,) = set(cluster.brokers) - set(before)
    topics = tools.json("topics", {"topics": [{"topic": "moving"}]})
    target = ["--broker-list", f"{before[0]},{new}"]
    generated = tools.run(REASSIGN, "--generate", "--topics-to-move-json-file", topics, *target)
    plan = tools.json("plan", json.loads(generated.splitlines()[-1]))
    tools.run(REASSIGN, "--execute", "--reassignment-json-file", plan, "--throttle", 1)
    moving = ("leader.replication.throttled.replicas", "follower.replication.throttled.replicas")
    rates = ("leader.replication.throttled.rate", "follower.replication.throttled.rate")
    assert throttles(tools) == {
        *((rate, "1") for rate in rates),
        (moving[0], ",".join(f"0:{it}" for it in sorted(before))),
        (moving[1], f"0:{new}"),
    }
    assert "still in progress" in tools.run(REASSIGN, "--verify", "--reassignment-json-file", plan)
    assert f"adding: {new}" in tools.run(REASSIGN, "--list")
    tools.run(REASSIGN, "--cancel", "--reassignment-json-file", plan)
    assert cluster.describe("moving")["partitions"][0]["replicas"] == before
    assert throttles(tools) == set()

    tools.run(REASSIGN, "--execute", "--reassignment-json-file", plan, "--throttle", 500_000_000)
    until("the move", lambda: "is completed" in tools.run(REASSIGN, "--verify", "--reassignment-json-file", plan))
    assert set(cluster.describe("moving")["partitions"][0]["replicas"]) == {before[0], new}
    assert throttles(tools) == set()


def test_logs_are_moved_to_other_disks(cluster, tools):
    cluster.command("topic", "create", "disks", "-p", 1, "-r", 3)
    Confluent(cluster.kafka).produce("disks", [Record(b"x" * 1000, partition=0) for _ in range(100)])

    def dirs():
        """The data directories of each broker that have the topic."""
        described = json.loads(tools.run(LOG_DIRS, "--describe", "--topic-list", "disks").splitlines()[-1])
        used = {it["broker"]: [dir for dir in it["logDirs"] if dir["partitions"]] for it in described["brokers"]}
        return {broker: {dir["logDir"] for dir in found} for broker, found in used.items()}

    targets = {id: (set(data_dirs(broker)) - dirs()[id]).pop() for id, broker in cluster.brokers.items()}
    replicas = cluster.describe("disks")["partitions"][0]["replicas"]
    partition = {"topic": "disks", "partition": 0, "replicas": replicas, "log_dirs": [targets[it] for it in replicas]}
    plan = tools.json("disks", {"partitions": [partition]})
    execute = [REASSIGN, "--execute", "--additional", "--reassignment-json-file", plan]
    tools.run(*execute, "--replica-alter-log-dirs-throttle", 50_000_000)
    verify = [REASSIGN, "--verify", "--reassignment-json-file", plan]
    until("the logs on other disks", lambda: tools.run(*verify).count("completed successfully") == 3)
    assert dirs() == {id: {target} for id, target in targets.items()}


def test_leaders_are_elected(cluster, tools):
    cluster.command("topic", "create", "led", "-p", 1, "-r", 3)
    leader = cluster.leader("led")
    others = [it for it in cluster.brokers if it != leader]
    replicas = [others[0], leader, others[1]]
    plan = tools.json("led", {"partitions": [{"topic": "led", "partition": 0, "replicas": replicas}]})
    tools.run(REASSIGN, "--execute", "--additional", "--reassignment-json-file", plan)
    # The cluster may elect the preferred leader by itself before the tool does.
    elected = tools.run(ELECTION, "--election-type", "preferred", "--topic", "led", "--partition", 0)
    assert "Successfully completed leader election" in elected or "Valid replica already elected" in elected
    assert cluster.leader("led") == others[0]


def test_a_transaction_is_found_and_aborted(cluster, tools):
    cluster.command("topic", "create", "paid", "-p", 1, "-r", 3)
    producer = confluent_kafka.Producer({"bootstrap.servers": cluster.kafka, "transactional.id": "payments"})
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce("paid", b"open")
    producer.flush()
    assert re.search(r"payments\s+\d+\s+\d+\s+Ongoing", tools.run(TRANSACTIONS, "list"))
    place = ["--topic", "paid", "--partition", 0]
    is_open = re.compile(r"^\d+\s+\d+\s+-?\d+\s+\d+\s+\d+\s+0\s*$", re.MULTILINE)
    assert is_open.search(tools.run(TRANSACTIONS, "describe-producers", *place))
    tools.run(TRANSACTIONS, "abort", *place, "--start-offset", 0)
    assert not is_open.search(tools.run(TRANSACTIONS, "describe-producers", *place))
    producer.abort_transaction()


def test_the_cluster_is_described(cluster, tools):
    id = re.search(r"Cluster ID: (\S+)", tools.run(CLUSTER, "cluster-id"))[1]
    status = tools.run(QUORUM, "describe", "--status")
    assert re.search(rf"ClusterId: +{id}\nLeaderId: +1\n", status) and "CONTROLLER://127.0.0.1:" in status
    assert re.search(r"^1\s.*Leader\s*$", tools.run(QUORUM, "describe", "--replication"), re.MULTILINE)
    endpoints = tools.run(CLUSTER, "list-endpoints")
    assert all(re.search(rf"^{id} .*unfenced +broker", endpoints, re.MULTILINE) for id in cluster.brokers)
    assert "it is online" in tools.run(CLUSTER, "unregister", "--id", 1, fails=True)
    assert tools.run(VERSIONS).count("Produce(0): 0 to 13") == 3
