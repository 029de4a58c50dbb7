"""Runs a producer, a group consumer and a transactional producer of one client, with default settings, until killed.

Usage: applications.py CLIENT BINARY BOOTSTRAP GROUP TRANSACTIONAL_ID
Prints `ROLE VALUE` for each record that was acknowledged, consumed, or committed in a transaction. Producers and
consumers share the topic `events`. A transaction writes to each partition of the topic with the client's name.
ProgressClient.java does the same with the Java client.
"""

import itertools
import os
import subprocess
import sys
import threading
import time

from confluent_kafka import Consumer, KafkaException, Producer

from generated import highwater_client

CLIENT, BINARY, BOOTSTRAP, GROUP, TRANSACTIONAL_ID = sys.argv[1:]
INTERVAL_S = 0.5
TRANSACTION_PARTITIONS = range(3)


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


def python_client(**options):
    """Returns a client that has drawn the first address, which is that of the broker with the fault."""
    clients = (highwater_client.Client(BOOTSTRAP, timeout=3600, **options) for _ in itertools.count())
    return next(client for client in clients if client._brokers._addresses[0] == BOOTSTRAP.split(",")[0])


def grpc_publish(role, topic, partitions, publisher_id=None):
    client = python_client(publisher_id=publisher_id)
    for value in paced_values(role):
        client.publish_batch(topic, [highwater_client.Message(value, partition=partition) for partition in partitions])
        report(role, value)


def grpc_consume():
    for record in python_client().subscribe(GROUP, "events"):
        report("consume", record.value)


APPLICATIONS = {
    "librdkafka": [librdkafka_produce, librdkafka_consume, librdkafka_transact],
    "Rust": [rust_produce, rust_consume],
    "grpc": [
        lambda: grpc_publish("produce", "events", [0]),
        grpc_consume,
        lambda: grpc_publish("transact", CLIENT, TRANSACTION_PARTITIONS, TRANSACTIONAL_ID),
    ],
}

threads = [threading.Thread(target=application) for application in APPLICATIONS[CLIENT]]
for thread in threads:
    thread.start()
for thread in threads:
    thread.join()
