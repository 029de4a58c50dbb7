"""The Python client in a healthy cluster."""

import concurrent.futures
import threading

import grpc
import pytest

from calls import connect
from cluster import SOON_S, reserve_ports, until
from generated import highwater_client, records_pb2
from styles import numbers, program
from workers import create_queue

Client, HighwaterError, Message = highwater_client.Client, highwater_client.HighwaterError, highwater_client.Message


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


def test_records_are_read_as_they_were_published(cluster):
    with client_with_topic(cluster, "python", 0) as client:
        client.create_topic("python")
        stored = client.publish("python", "ü", key=b"", headers=[("a", "1"), ("a", None)])
        client.publish("python", None)
        first, null = client.read("python")
        assert (first.offset, first.key, first.value) == (stored.offset, b"", "ü".encode())
        assert (first.headers, null.key, null.value) == ([("a", b"1"), ("a", None)], None, None)
        assert list(client.read("python", start="latest")) == []


def test_errors_are_raised_and_use_up_no_sequence(cluster):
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


def test_publishers_with_one_name_lose_nothing(cluster):
    client = client_with_topic(cluster, "namesakes", 0)
    namesakes = [Client(cluster.bootstrap, publisher_id="shop") for _ in range(2)]
    values = [0, 1, 2, 3, 7, 7, 7, 7]
    for turn, value in enumerate(values):
        namesakes[turn % 2].publish("namesakes", str(value))
    assert numbers(client.read("namesakes")) == values


def test_only_processed_records_are_committed(cluster):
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


def test_deleted_offsets_are_logged(cluster, caplog):
    client = client_with_topic(cluster, "python-trimmed", 10)
    assert take(client.subscribe("python-trimmed", "python-trimmed"), 1) == [0]
    cluster.command("topic", "delete-records", "python-trimmed", "--partition", "0", "--before", "6", "--yes")
    caplog.clear()
    assert take(client.subscribe("python-trimmed", "python-trimmed"), 1) == [6]
    warnings = [record.getMessage() for record in caplog.records if record.name == "highwater_client"]
    assert any("offsets 1 to 5 of python-trimmed-0 were deleted" in line for line in warnings), warnings


def test_slow_member_hands_over_its_backlog_without_a_repeat(cluster):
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


def test_member_whose_handler_hangs_loses_its_partition_and_joins_again(cluster):
    client = client_with_topic(cluster, "hanging", 3)
    hanging = iter(client.subscribe("hanging", "hanging", processing_timeout=0.5))
    next(hanging)
    assert take(client.subscribe("hanging", "hanging"), 3) == [0, 1, 2]
    client.publish("hanging", "3")
    assert next(hanging).value == b"3"


def test_jobs_are_accepted_unless_they_fail(cluster):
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


def test_headers_can_be_a_dict_and_are_never_cut_from_a_text(cluster):
    client = client_with_topic(cluster, "python-headers", 0)
    client.publish("python-headers", "", headers={"id": "4711"})
    with pytest.raises(TypeError, match="expected headers"):
        client.publish("python-headers", "", headers=("id", "47"))
    assert [record.headers for record in client.read("python-headers")] == [[("id", b"4711")]]


def test_release_of_a_job_that_the_loop_has_accepted_raises(cluster):
    create_queue(connect(cluster.bootstrap.split(",")[0]), "python-pool", [b"0", b"1"])
    jobs = iter(Client(cluster.bootstrap).work("python-pool", "python-pool"))
    first, second = next(jobs), next(jobs)
    for too_late in first.release, first.reject, first.renew:
        with pytest.raises(HighwaterError, match="^INVALID_RECORD_STATE: .* has the decision `accept`"):
            too_late()
    first.accept()
    with concurrent.futures.ThreadPoolExecutor() as pool:
        pool.submit(second.accept).result(SOON_S)
    jobs.close()


def test_job_that_has_lost_its_lock_can_not_be_accepted(cluster):
    create_queue(connect(cluster.bootstrap.split(",")[0]), "python-slow", [b"0"], lock_ms=1_000)
    client = Client(cluster.bootstrap)
    slow, other = (iter(client.work("python-slow", "python-slow", processing_timeout=0)) for _ in range(2))
    job = next(slow)
    assert next(other).delivery_count > job.delivery_count
    for decide in job.renew, job.accept, job.accept:
        with pytest.raises(HighwaterError, match="^INVALID_RECORD_STATE"):
            decide()
    job.release()
    slow.close()
    other.close()


FORKING_PROGRAM = """
import os, sys
import highwater_client

brokers, topic, publisher_id = sys.argv[1:]
client = highwater_client.Client(brokers, publisher_id=publisher_id or None)
for _ in range(10):
    client.send(topic, "0").result()
    for _ in range(2):
        if not (child := os.fork()):
            client.publish(topic, "1")
            os._exit(0)
        assert os.waitpid(child, 0)[1] == 0
"""


@pytest.mark.parametrize("publisher_id", ["", "forking"])
def test_forked_processes_lose_no_equal_records(cluster, publisher_id):
    topic = f"forks-{publisher_id}"
    client = client_with_topic(cluster, topic, 0)
    # This process has other gRPC calls in progress, which a fork would disturb.
    with program(FORKING_PROGRAM, cluster.bootstrap, topic, publisher_id) as forking:
        assert forking.wait(180) == 0
    assert numbers(client.read(topic)) == [0, 1, 1] * 10
    # Under a shared id, a record is lost only if its first attempt happens to fail.
    if publisher_id:
        request = records_pb2.GetPublisherRequest(topic=topic, publisher_id=publisher_id)
        assert connect(cluster.bootstrap.split(",")[0]).GetPublisher(request, timeout=SOON_S).last_sequence == 10


def test_secrets_need_tls_unless_all_brokers_are_on_this_machine():
    # A client connects with its first call, so nothing is sent here.
    for secret in {"user": "alice", "password": "secret"}, {"token": lambda: "a.b.c"}:
        with pytest.raises(ValueError, match="must not be sent to 192.0.2.1:9092 without encryption"):
            Client("127.0.0.1:9092,192.0.2.1:9092", **secret)
        Client("192.0.2.1:9092", tls=grpc.ssl_channel_credentials(), **secret).close()
        Client("localhost:9092,127.0.0.2:9092,[::1]:9092", **secret).close()
