"""Runs a producer, a group consumer and a transactional producer of one client, with default settings, until killed.

Usage: applications.py CLIENT BINARY BOOTSTRAP GROUP TRANSACTIONAL_ID
Prints `ROLE VALUE` for each record that was acknowledged, consumed, or committed in a transaction. Producers and
consumers share the topic `events`. A transaction writes to each partition of the topic with the client's name.
ProgressClient.java does the same with the Java client.
"""

import itertools
import os
import queue
import subprocess
import sys
import threading
import time

import grpc
from confluent_kafka import Consumer, KafkaException, Producer

from generated import records_pb2, records_pb2_grpc

CLIENT, BINARY, BOOTSTRAP, GROUP, TRANSACTIONAL_ID = sys.argv[1:]
INTERVAL_S = 0.5
TRANSACTION_PARTITIONS = range(3)
KEEPALIVE = [
    ("grpc.keepalive_time_ms", 5000),
    ("grpc.keepalive_timeout_ms", 5000),
    ("grpc.http2.ping_timeout_ms", 5000),
    ("grpc.http2.max_pings_without_data", 0),
]


def report(role, value):
    os.write(sys.stdout.fileno(), role.encode() + b" " + value + b"\n")


def log(*what):
    print(time.strftime("%T", time.gmtime()), *what, file=sys.stderr, flush=True)


def paced_values(role):
    for number in itertools.count():
        yield f"{CLIENT}-{role}-{number}".encode()
        time.sleep(INTERVAL_S)


def librdkafka_produce():
    def on_delivery(error, message):
        if error:
            log("produce:", error)
        else:
            report("produce", message.value())

    producer = Producer({"bootstrap.servers": BOOTSTRAP})
    for value in paced_values("produce"):
        producer.produce("events", value, on_delivery=on_delivery)
        producer.poll(0)


def librdkafka_consume():
    consumer = Consumer({"bootstrap.servers": BOOTSTRAP, "group.id": GROUP})
    consumer.subscribe(["events"])
    while True:
        if messages := [message for message in consumer.consume(1000, INTERVAL_S) if not message.error()]:
            try:
                consumer.commit(asynchronous=False)
                report("consume", messages[-1].value())
            except KafkaException as error:
                log("consume:", error)


def librdkafka_transact():
    producer = None
    for value in paced_values("transact"):
        try:
            if producer is None:
                producer = Producer({"bootstrap.servers": BOOTSTRAP, "transactional.id": TRANSACTIONAL_ID})
                producer.init_transactions()
            producer.begin_transaction()
            for partition in TRANSACTION_PARTITIONS:
                producer.produce(CLIENT, value, partition=partition)
            producer.commit_transaction()
            report("transact", value)
        except KafkaException as error:
            # The next producer aborts the transaction.
            log("transact:", error)
            producer = None


def rust_produce():
    # With this timeout, the command has the library's default timeouts for delivery and for requests.
    command = [BINARY, "produce", "events", "--report", "--timeout=120", f"--bootstrap={BOOTSTRAP}"]
    process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
    for value in paced_values("produce"):
        process.stdin.write(value + b"\n")
        assert process.stdout.readline(), "highwater produce has exited"
        report("produce", value)


def rust_consume():
    command = [BINARY, "consume", "events", f"--group={GROUP}", "--timeout=30", f"--bootstrap={BOOTSTRAP}"]
    for line in subprocess.Popen(command, stdout=subprocess.PIPE).stdout:
        report("consume", line.strip())


def gateways():
    """Yields a stub for each broker in turn. A thin client takes the next one only after a failure."""
    for address in itertools.cycle(BOOTSTRAP.split(",")):
        with grpc.insecure_channel(address, KEEPALIVE) as channel:
            yield records_pb2_grpc.RecordsStub(channel)
        time.sleep(0.1)


def thin_publish(role, topic, partitions, publisher_id=""):
    stubs = gateways()
    stub = next(stubs)
    for sequence, value in enumerate(paced_values(role), 1):
        records = [{"value": value, "partition": partition} for partition in partitions]
        request = records_pb2.PublishRequest(topic=topic, records=records)
        if publisher_id:
            request.publisher_id, request.sequence = publisher_id, sequence
        while True:
            try:
                result = stub.Publish(request, timeout=30).results[0]
                if not result.HasField("error"):
                    break
                log(f"{role}:", result.error.message)
            except grpc.RpcError as error:
                log(f"{role}:", error.code(), error.details())
            stub = next(stubs)
        report(role, value)


def thin_subscribe(stub, requests, join):
    def ask(**request):
        requests.put(records_pb2.SubscribeRequest(**request))

    last_values = {}
    ask(join=join)
    for response in stub.Subscribe(iter(requests.get, None)):
        kind = response.WhichOneof("response")
        if kind == "delivery":
            number, records = response.delivery.delivery_id, response.delivery.records
            last_values[number] = records[-1].value
            ask(commit={"commit_id": number, "up_to_delivery": number})
            ask(credit={"records": len(records)})
        elif kind == "change" and response.change.member_id:
            join["replaces_member"] = response.change.member_id
        elif kind == "change" and response.change.awaits_release:
            ask(release={"change_id": response.change.change_id})
        elif kind == "commit" and response.commit.HasField("error"):
            log("consume:", response.commit.error.message)
        elif kind == "commit":
            report("consume", last_values.pop(response.commit.commit_id))


def thin_consume():
    join = {"group_id": GROUP, "topics": ["events"], "credit": 100}
    for stub in gateways():
        requests = queue.Queue()
        try:
            thin_subscribe(stub, requests, join)
        except grpc.RpcError as error:
            log("consume:", error.code(), error.details())
        requests.put(None)


APPLICATIONS = {
    "librdkafka": [librdkafka_produce, librdkafka_consume, librdkafka_transact],
    "Rust": [rust_produce, rust_consume],
    "thin": [
        lambda: thin_publish("produce", "events", [0]),
        thin_consume,
        lambda: thin_publish("transact", CLIENT, TRANSACTION_PARTITIONS, TRANSACTIONAL_ID),
    ],
}

threads = [threading.Thread(target=application) for application in APPLICATIONS[CLIENT]]
for thread in threads:
    thread.start()
for thread in threads:
    thread.join()
