"""The clients of sequence.py. They run inside the cluster's network, and read ca.crt from the working directory.

    client.py produce BOOTSTRAP USER TOPIC    writes until standard input closes; prints a JSON line for each outcome
    client.py consume BOOTSTRAP USER TOPIC    prints the numbers of all records
    client.py serial HOST PORT NAME           verifies a server's certificate for NAME, and prints its serial

HIGHWATER_PASSWORD has the user's password. librdkafka has its default settings otherwise.
"""

import json
import os
import select
import socket
import ssl
import sys
import time
from functools import partial

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition

RECORDS_PER_SECOND = 50
TIMEOUT_S = 120


def settings(bootstrap, user):
    return {
        "bootstrap.servers": bootstrap,
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": "ca.crt",
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": user,
        "sasl.password": os.environ["HIGHWATER_PASSWORD"],
    }


def produce(bootstrap, user, topic):
    def report(number, sent_at, error, _record):
        outcome = {
            "number": number,
            "sent_at": sent_at,
            "seconds": time.monotonic() - sent_at,
            "error": error and str(error),
        }
        print(json.dumps(outcome), flush=True)

    producer = Producer({**settings(bootstrap, user), "acks": "all"})
    producer.list_topics(topic, timeout=TIMEOUT_S)
    number = 0
    while not select.select([sys.stdin], [], [], 1 / RECORDS_PER_SECOND)[0]:
        producer.produce(
            topic, key=str(number), value=str(number), on_delivery=partial(report, number, time.monotonic())
        )
        producer.poll(0)
        number += 1
    if unfinished := producer.flush(TIMEOUT_S):
        sys.exit(f"{unfinished} records have no outcome after {TIMEOUT_S} s")


def consume(bootstrap, user, topic):
    consumer = Consumer(
        {**settings(bootstrap, user), "group.id": "check", "enable.auto.commit": False, "enable.partition.eof": True}
    )
    unread = set(consumer.list_topics(topic, timeout=TIMEOUT_S).topics[topic].partitions)
    consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in unread])
    while unread:
        record = consumer.poll(TIMEOUT_S)
        if record is None:
            sys.exit(f"the partitions {unread} have sent nothing for {TIMEOUT_S} s")
        elif record.error() is None:
            print(record.value().decode())
        elif record.error().code() == KafkaError._PARTITION_EOF:
            unread.discard(record.partition())
        else:
            sys.exit(str(record.error()))


def serial(host, port, name):
    with socket.create_connection((host, int(port)), TIMEOUT_S) as connection:
        with ssl.create_default_context(cafile="ca.crt").wrap_socket(connection, server_hostname=name) as encrypted:
            print(encrypted.getpeercert()["serialNumber"])


{"produce": produce, "consume": consume, "serial": serial}[sys.argv[1]](*sys.argv[2:])
