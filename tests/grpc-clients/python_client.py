"""The Python client in a healthy cluster. grpc_client.py runs these checks."""

import concurrent.futures
import threading

import grpc
import pytest

import logins
from calls import connect
from cluster import SOON_S, reserve_ports, until
from generated import highwater_client
from work import create_queue

Client, HighwaterError, Message = highwater_client.Client, highwater_client.HighwaterError, highwater_client.Message


def numbers(records):
    return [int(record.value) for record in records]


def client_with_topic(cluster, topic, count, partitions=1):
    client = Client(cluster.bootstrap)
    client.create_topic(topic, partitions)
    client.publish_batch(topic, [Message(str(number), partition=number % partitions) for number in range(count)])
    return client


def take(subscription, count):
    taken = []
    for record in subscription:
        taken.append(int(record.value))
        if len(taken) == count:
            subscription.stop()
    return taken


def check_records_are_read_as_they_were_published(cluster):
    with client_with_topic(cluster, "python", 0) as client:
        client.create_topic("python")
        stored = client.publish("python", "ü", key=b"", headers=[("a", "1"), ("a", None)])
        client.publish("python", None)
        first, null = client.read("python")
        assert (first.offset, first.key, first.value) == (stored.offset, b"", "ü".encode())
        assert (first.headers, null.key, null.value) == ([("a", b"1"), ("a", None)], None, None)
        assert list(client.read("python", start="latest")) == []


def check_errors_are_raised_and_use_up_no_sequence(cluster):
    client = client_with_topic(cluster, "errors", 1)
    for call, code in [
        (lambda: client.publish("absent", ""), "UNKNOWN_TOPIC"),
        (lambda: list(client.read("absent")), "UNKNOWN_TOPIC"),
        (lambda: client.publish_batch("errors", [Message("7"), Message(bytes(10 << 20))]), "RECORD_TOO_LARGE"),
        (lambda: client.publish("errors", bytes(20 << 20)), "OUT_OF_RANGE"),
        (lambda: take(client.subscribe("", "errors"), 1), "INVALID_REQUEST"),
        (lambda: list(Client(f"127.0.0.1:{reserve_ports()}", timeout=0).read("errors")), "UNAVAILABLE"),
    ]:
        with pytest.raises(HighwaterError, match=f"^{code}: "):
            call()
    client.publish("errors", "1")
    assert numbers(client.read("errors")) == [0, 1]


def check_publishers_with_one_name_lose_nothing(cluster):
    client = client_with_topic(cluster, "namesakes", 0)
    namesakes = [Client(cluster.bootstrap, publisher_id="shop") for _ in range(2)]
    values = [0, 1, 2, 3, 7, 7, 7, 7]
    for turn, value in enumerate(values):
        namesakes[turn % 2].publish("namesakes", str(value))
    assert numbers(client.read("namesakes")) == values


def check_only_processed_records_are_committed(cluster):
    client = client_with_topic(cluster, "loops", 10)
    subscription = client.subscribe("loops", "loops")
    for record in subscription:
        if record.value == b"2":
            break
    with pytest.raises(ZeroDivisionError):
        for expected, record in enumerate(subscription, 2):
            assert int(record.value) == expected
            1 / (4 - expected)
    assert [take(client.subscribe("loops", "loops"), 2) for _ in range(2)] == [[4, 5], [6, 7]]


def check_slow_member_hands_over_its_backlog_without_a_repeat(cluster):
    client = client_with_topic(cluster, "backlog-of-two", 2_000, partitions=2)
    processed, has_second_begun = [], threading.Event()
    subscriptions = [client.subscribe("slow", "backlog-of-two") for _ in range(2)]

    def process(subscription):
        for record in subscription:
            processed.append(int(record.value))
            if subscription is subscriptions[1]:
                has_second_begun.set()
            has_second_begun.wait(0.2)

    with concurrent.futures.ThreadPoolExecutor() as threads:
        members = [threads.submit(process, subscriptions[0])]
        until("the first member works", lambda: processed)
        members.append(threads.submit(process, subscriptions[1]))
        until("all records", lambda: len(set(processed)) == 2_000)
        for subscription in subscriptions:
            subscription.stop()
        for member in members:
            member.result(SOON_S)
    assert sorted(processed) == list(range(2_000))


def check_member_whose_handler_hangs_loses_its_partition_and_joins_again(cluster):
    client = client_with_topic(cluster, "hanging", 3)
    hanging = iter(client.subscribe("hanging", "hanging", processing_timeout=0.5))
    next(hanging)
    assert take(client.subscribe("hanging", "hanging"), 3) == [0, 1, 2]
    client.publish("hanging", "3")
    assert next(hanging).value == b"3"


def check_jobs_are_accepted_unless_they_fail(cluster):
    create_queue(connect(cluster.bootstrap.split(",")[0]), "python-jobs", [b"0"])
    client = Client(cluster.bootstrap)
    worker = client.work("python-jobs", "python-jobs")
    with pytest.raises(ZeroDivisionError):
        for _ in worker:
            raise ZeroDivisionError
    for job in worker:
        job.renew()
        assert (job.record.value, job.delivery_count) == (b"0", 2)
        worker.stop()
    client.publish("python-jobs", "1")
    seen = []
    for job in client.work("python-jobs", "python-jobs"):
        seen.append((job.record.value, job.delivery_count))
        if len(seen) == 2:
            job.reject()
            break
        job.release(delay=0)
    assert seen == [(b"1", 1), (b"1", 2)]


def check_logins(server):
    tls = grpc.ssl_channel_credentials((server.directory / "own/cluster-ca.pem").read_bytes())
    client = Client(server.kafka, tls=tls, user="alice", password=logins.PASSWORD)
    client.publish("orders", "from Python")
    assert list(client.read("orders"))[-1].value == b"from Python"
    with pytest.raises(HighwaterError, match="^AUTHENTICATION_FAILED"):
        Client(server.kafka, tls=tls, token=lambda: "a.b.c").publish("orders", "")


CHECKS = (
    check_records_are_read_as_they_were_published,
    check_errors_are_raised_and_use_up_no_sequence,
    check_publishers_with_one_name_lose_nothing,
    check_only_processed_records_are_committed,
    check_slow_member_hands_over_its_backlog_without_a_repeat,
    check_member_whose_handler_hangs_loses_its_partition_and_joins_again,
    check_jobs_are_accepted_unless_they_fail,
)
