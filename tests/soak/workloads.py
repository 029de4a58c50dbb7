"""The clients of the soak. A workload is a generator that yields after each round of work.

Steady clients keep their names, and give retention and compaction work. All others have a new name in each round.
"""

import contextlib
import itertools
import queue
import random
import subprocess
import time
import uuid

import grpc
from confluent_kafka import Consumer, Producer, ShareConsumer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from cluster import SOON_S, run_command, until
from generated import records_pb2, records_pb2_grpc

PARTITIONS = 3
VALUE = random.Random(0).randbytes(1000)
SMALL_SEGMENTS = {"segment.bytes": 128 << 10, "segment.ms": 30_000}
STEADY_TOPICS = {
    "by-time": SMALL_SEGMENTS | {"retention.ms": 60_000},
    "by-size": SMALL_SEGMENTS | {"retention.bytes": 512 << 10},
    "compacted": SMALL_SEGMENTS
    | {"cleanup.policy": "compact", "delete.retention.ms": 30_000, "min.cleanable.dirty.ratio": 0.2},
}


def new_name(kind):
    return f"{kind}-{uuid.uuid4().hex[:12]}"


class Clients:
    """Creates the clients of one cluster."""

    def __init__(self, binary, addresses):
        self.binary, self.addresses, self.bootstrap = binary, addresses, ",".join(addresses)
        self.admin = AdminClient(self.config())

    def config(self, more=()):
        return {"bootstrap.servers": self.bootstrap, "client.id": new_name("client"), "log_level": 0} | dict(more)

    def command(self, *arguments, **options):
        return run_command(self.binary, *arguments, environment={"HIGHWATER_BOOTSTRAP": self.bootstrap}, **options)

    def create_topic(self, name, configs):
        self.admin.create_topics([NewTopic(name, PARTITIONS, 3, config=configs)])[name].result(SOON_S)

    def delete_topic(self, name):
        self.admin.delete_topics([name])[name].result(SOON_S)

    def create_and_delete_topics(self, count):
        for _ in range(count // 200):
            names = [new_name("topic") for _ in range(200)]
            for created in self.admin.create_topics([NewTopic(name, 1, 1) for name in names]).values():
                created.result(SOON_S)
            for deleted in self.admin.delete_topics(names).values():
                deleted.result(SOON_S)

    @contextlib.contextmanager
    def new_topic(self):
        """Yields the name of a topic that is deleted after the block.

        New producers write only to such topics. A partition remembers each producer for a day, and no setting shortens
        that.
        """
        name = new_name("topic")
        self.create_topic(name, SMALL_SEGMENTS)
        try:
            yield name
        finally:
            self.delete_topic(name)

    def transactional_producer(self, name, timeout_ms=SOON_S * 1000):
        producer = Producer(self.config({"transactional.id": name, "transaction.timeout.ms": timeout_ms}))
        producer.init_transactions(SOON_S)
        return producer

    @contextlib.contextmanager
    def member(self, group, protocol):
        config = {
            "group.id": group,
            "group.protocol": protocol,
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
        }
        with contextlib.closing(Consumer(self.config(config))) as consumer:
            consumer.subscribe(["by-time"])
            try:
                yield consumer
            finally:
                # librdkafka 2.16 can deadlock in close() if a revocation still waits for a poll.
                consumer.unsubscribe()
                until("the revocation", lambda: consumer.poll(0.1) is None and not consumer.assignment())

    @contextlib.contextmanager
    def records_stub(self):
        """Yields the service Records on a new connection to any broker."""
        with grpc.insecure_channel(random.choice(self.addresses)) as channel:
            yield records_pb2_grpc.RecordsStub(channel)


def write(producer, topic, records):
    """Writes pairs of key and value, and waits for their acknowledgements."""
    errors = []
    for key, value in records:
        producer.produce(topic, value, key, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(SOON_S) == 0 and not any(errors), (
        f"{topic}: records were not acknowledged: {set(map(str, errors))}"
    )


def some_records(count=6):
    return [(b"%d" % random.randrange(100), VALUE) for _ in range(count)]


def read_some(consumer):
    until("records", lambda: [message for message in consumer.consume(10, 1) if not message.error()])


def steady_producer(clients):
    """Half of the compacted topic's keys are overwritten. The others are new, and get a tombstone in the next round."""
    producer, key = Producer(clients.config({"enable.idempotence": True})), new_name("key")
    while True:
        write(producer, "by-time", some_records(15))
        write(producer, "by-size", some_records(15))
        old_key, key = key, new_name("key")
        write(producer, "compacted", [*some_records(), (key, VALUE), (old_key, None)])
        yield


def steady_transactions(clients):
    """The long id and the offsets' metadata fill the internal topics' segments of 16 MiB, so that compaction has work
    there too.
    """
    producer = clients.transactional_producer("steady".ljust(1000, "-"))
    with clients.member("steady", "consumer") as consumer:
        for number in itertools.count():
            if messages := [message for message in consumer.consume(1000, 0) if not message.error()]:
                ends = {message.partition(): message.offset() + 1 for message in messages}
                consumer.commit(
                    offsets=[TopicPartition("by-time", *end, "m" * 4000) for end in ends.items()], asynchronous=False
                )
            for _ in range(3):
                producer.begin_transaction()
                write(producer, "by-size", some_records(1))
                (producer.commit_transaction if number % 5 else producer.abort_transaction)(SOON_S)
            yield


def new_producers(clients):
    """Transactions commit, abort, or stay open until they time out."""
    for ending in itertools.cycle(("commit", "abort", "time out")):
        with clients.new_topic() as topic:
            write(Producer(clients.config({"enable.idempotence": True})), topic, some_records())
            producer = clients.transactional_producer(new_name("transaction"), timeout_ms=20_000)
            producer.begin_transaction()
            write(producer, topic, some_records())
            if ending != "time out":
                (producer.commit_transaction if ending == "commit" else producer.abort_transaction)(SOON_S)
            del producer
        yield


def new_groups(clients):
    """A second member joins each group. The groups are deleted, or left to expire."""
    for protocol, is_deleted in itertools.cycle(itertools.product(("classic", "consumer"), (False, False, True))):
        group = new_name(protocol)
        with clients.member(group, protocol) as first:
            read_some(first)
            first.commit(asynchronous=False)
            with clients.member(group, protocol) as second:
                second.poll(0.5)
        if is_deleted:
            # A member that was still joining stays until its session times out. Its group then expires like the others.
            clients.admin.delete_consumer_groups([group])[group].exception(SOON_S)
        yield


def new_queues(clients):
    """Queues never expire, so each is deleted. So is its dead-letter topic, which `queue delete` keeps."""
    while True:
        name = new_name("queue")
        clients.command("queue", "create", name, "--topic", "by-time")
        with ShareConsumer(clients.config({"group.id": name})) as worker:
            worker.subscribe(["by-time"])
            until("records", lambda: list(worker.poll(1)))
            worker.commit_sync(SOON_S)
        delete = [clients.binary, "queue", "delete", name, "--yes", "--bootstrap", clients.bootstrap]
        until("the queue's deletion", lambda: subprocess.run(delete, capture_output=True).returncode == 0, pause_s=1)
        clients.delete_topic(f"dlq.{name}")
        yield


def new_grpc_clients(clients):
    """Publishers with and without an id, a reader and a member of a group. Their streams end with their connection."""
    records = [records_pb2.PublishRecord(key=key, value=value) for key, value in some_records()]
    while True:
        with clients.new_topic() as topic, clients.records_stub() as stub:
            stub.Publish(records_pb2.PublishRequest(topic=topic, records=records), timeout=SOON_S)
            stub.Publish(
                records_pb2.PublishRequest(
                    topic=topic, records=records, publisher_id=new_name("publisher"), sequence=1
                ),
                timeout=SOON_S,
            )
            next(
                it for it in stub.Read(records_pb2.ReadRequest(topic=topic, follow=True), timeout=SOON_S) if it.records
            )
            subscribe_and_commit(stub)
        yield


def subscribe_and_commit(stub):
    requests = queue.Queue()
    requests.put(
        records_pb2.SubscribeRequest(
            join=records_pb2.SubscribeJoin(group_id=new_name("grpc"), topics=["by-time"], credit=10)
        )
    )
    try:
        responses = stub.Subscribe(iter(requests.get, None), timeout=SOON_S)
        delivery = next(response.delivery for response in responses if response.HasField("delivery"))
        requests.put(
            records_pb2.SubscribeRequest(
                commit=records_pb2.SubscribeCommit(commit_id=1, up_to_delivery=delivery.delivery_id)
            )
        )
        next(response for response in responses if response.HasField("commit"))
    finally:
        requests.put(None)


def new_rust_clients(clients):
    """The command line tool writes, and reads as a member of a group.

    Another member is killed, and so never leaves its group.
    """
    while True:
        with clients.new_topic() as topic:
            clients.command("produce", topic, stdin="record\n" * 10)
            clients.command("consume", topic, "--group", new_name("rust"), "--from", "earliest", "--max", 10)
        command = [
            "consume",
            "by-time",
            "--group",
            new_name("killed"),
            "--format",
            "%o",
            "--bootstrap",
            clients.bootstrap,
        ]
        with subprocess.Popen([clients.binary, *command], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as member:
            has_read = member.stdout.readline()
            member.kill()
        assert has_read, "the member has exited before its first record"
        yield


# Each workload with its pause between two rounds, in seconds. The pauses keep the whole soak near a tenth of a core.
PAUSES_S = {
    steady_producer: 1,
    steady_transactions: 1,
    new_producers: 4,
    new_groups: 2,
    new_queues: 15,
    new_grpc_clients: 6,
    new_rust_clients: 15,
}


class Runner:
    """Runs a workload forever, and restarts it after a failure."""

    def __init__(self, workload, clients):
        self.name, self.workload, self.clients = workload.__name__, workload, clients
        self.rounds, self.failures, self.last_round_at = 0, 0, time.monotonic()

    def run(self):
        while True:
            try:
                for _ in self.workload(self.clients):
                    self.rounds, self.last_round_at = self.rounds + 1, time.monotonic()
                    time.sleep(PAUSES_S[self.workload])
            except Exception as error:
                self.failures += 1
                print(f"{time.strftime('%X')} {self.name} has failed: {error!r}", flush=True)
                time.sleep(PAUSES_S[self.workload])
