"""`publish`, `send` and `flush` of the Python client."""

import asyncio
import concurrent.futures
import contextlib
import queue

import grpc
import pytest

from cluster import SOON_S, until
from generated import highwater_client
from links import Link
from styles import numbers, program

AsyncClient, Client, Message = highwater_client.AsyncClient, highwater_client.Client, highwater_client.Message
HighwaterError = highwater_client.HighwaterError


@pytest.fixture
def link(address):
    with contextlib.closing(Link(int(address.rpartition(":")[2]))) as link:
        yield link
        link.is_up.set()


def test_concurrent_calls_get_one_offset_each_and_leave_no_group(python, name, cluster):
    python.create_topic(name, 1)
    groups = cluster.command("group", "list", "--output=json").count("__publisher")
    with concurrent.futures.ThreadPoolExecutor(16) as threads:
        offsets = list(threads.map(lambda number: python.publish(name, str(number)).offset, range(200)))
    assert sorted(offsets) == list(range(200))
    assert {record.offset: int(record.value) for record in python.read(name)} == dict(
        zip(offsets, range(200), strict=True)
    )
    assert python.publish_batch(name, [Message("alone")])[0].offset == 200
    assert python.publish(name, "").offset == 201
    assert cluster.command("group", "list", "--output=json").count("__publisher") == groups


def test_all_kinds_of_calls_keep_their_order(python, name):
    python.create_topic(name, 1)
    for first in range(0, 40, 8):
        for number in range(first, first + 5):
            python.send(name, str(number))
        python.publish_batch(name, [Message(str(first + 5)), Message(str(first + 6))])
        python.publish(name, str(first + 7))
    assert numbers(python.read(name)) == list(range(40))


@pytest.mark.parametrize("publisher_id", [None, "named"])
def test_invalid_records_of_a_merged_request_fail_alone(new_client, name, link, publisher_id):
    client = new_client(link.address, publisher_id=publisher_id)
    client.create_topic(name, 1, configs={"cleanup.policy": "compact", "max.message.bytes": "2KiB"})
    invalid = {3: {"key": None}, 4: {"partition": 9}, 11: {"headers": {"large": bytes(3000)}}}
    link.is_up.clear()
    futures = [client.send(name, str(n), **{"key": str(n)} | invalid.get(n, {})) for n in range(16)]
    link.is_up.set()
    errors = {number: error for number, future in enumerate(futures) if (error := future.exception(SOON_S))}
    assert {number: (error.code, error.outcome_unknown) for number, error in errors.items()} == {
        3: ("INVALID_RECORD", False),
        4: ("UNKNOWN_PARTITION", False),
        11: ("RECORD_TOO_LARGE", False),
    }
    stored = [(record.offset, int(record.value)) for record in client.read(name)]
    assert stored == [(futures[number].result().offset, number) for number in range(16) if number not in invalid]
    client.flush()


def test_failure_that_nobody_has_seen_is_raised_once(python, name, caplog):
    python.send(name, "")
    with pytest.raises(HighwaterError, match="^UNKNOWN_TOPIC: 1 of the sent records failed"):
        python.flush()
    assert "1 records for topic" in caplog.text
    python.flush()
    python.send(name, "")
    with pytest.raises(HighwaterError, match="^UNKNOWN_TOPIC"):
        python.close()
    for call in python.send, python.publish:
        with pytest.raises(HighwaterError, match="^CLOSED"):
            call(name, "")


def test_callback_can_send_but_not_wait(cluster, name, link):
    outcomes = queue.SimpleQueue()

    def callback(future):
        outcomes.put(future.result().offset)
        client.send(name, "1")
        try:
            client.flush()
        except RuntimeError as error:
            outcomes.put(error)

    with Client(link.address, buffer_bytes=1) as client:
        client.create_topic(name, 1)
        link.is_up.clear()
        client.send(name, "0").add_done_callback(callback)
        link.is_up.set()
        assert outcomes.get(timeout=SOON_S) == 0
        assert "deadlock" in str(outcomes.get(timeout=SOON_S))
    assert numbers(Client(cluster.bootstrap).read(name)) == [0, 1]


def test_full_buffer_holds_up_only_its_task_and_a_cancellation_queues_nothing(name, link):
    async def main():
        async with AsyncClient(link.address, buffer_bytes="4KiB") as client:
            await client.create_topic(name, 1)
            link.is_up.clear()
            cancelled = asyncio.create_task(client.publish(name, "0".ljust(1000)))
            await asyncio.sleep(0)
            futures = [await client.send(name, str(number).ljust(1000)) for number in (1, 2, 3)]
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(client.send(name, "99"), 0.2)
            with pytest.raises(TimeoutError):
                futures[0].result(timeout=0)
            cancelled.cancel()
            waiting = [asyncio.create_task(client.send(name, str(number).ljust(1000))) for number in range(4, 20)]
            link.is_up.set()
            futures += await asyncio.gather(*waiting)
            assert [stored.offset for stored in await asyncio.gather(*futures)] == list(range(1, 20))
            assert [int(record.value) async for record in client.read(name)] == list(range(20))

    asyncio.run(main())


def test_lost_responses_store_no_duplicate(cluster, name, monkeypatch):
    call, attempts = highwater_client.connection.Channel.call, []

    def lose_two_of_three_responses(channel, service, method, *arguments):
        response = call(channel, service, method, *arguments)
        if method == "Publish":
            attempts.append(channel)
            if len(attempts) % 3:
                raise HighwaterError(grpc.StatusCode.UNAVAILABLE.name, "the response was lost", True, True)
        return response

    monkeypatch.setattr(highwater_client.connection.Channel, "call", lose_two_of_three_responses)
    with Client(cluster.bootstrap) as client:
        client.create_topic(name, 4)
        for number in range(30):
            future = client.send(name, str(number))
            if number % 10 == 0:
                future.result()
        client.flush()
        assert sorted(numbers(client.read(name))) == list(range(30))
    assert len(set(attempts)) >= 3


def test_request_after_an_unknown_outcome_is_not_taken_for_its_retry(new_client, name, link):
    client = new_client(link.address, timeout=0)
    new_client().create_topic(name, 1)

    def publish():
        with contextlib.suppress(HighwaterError):
            return client.publish(name, "7")

    until("a first record", publish)
    link.is_up.clear()
    with pytest.raises(HighwaterError) as failure:
        client.publish(name, "7")
    assert failure.value.outcome_unknown
    link.is_up.set()
    last = until("a further record", publish)
    assert until("the record", lambda: list(new_client().read(name, start=last.offset)))[0].offset == last.offset > 0


def test_publisher_follows_a_recreated_and_a_grown_topic(python, name, cluster, monkeypatch):
    python.create_topic(name, 1)
    python.publish(name, "0")
    cluster.command("topic", "delete", name, "--yes")
    python.create_topic(name, 1)
    assert python.publish(name, "1").offset == 0
    python.alter_topic(name, partitions=2)
    monkeypatch.setattr(highwater_client.writer, "TOKEN_AGE_MAX_S", 0)
    assert python.publish(name, "2", partition=1).partition == 1
    assert sorted(numbers(python.read(name))) == [1, 2]


def test_exit_of_the_interpreter_flushes(cluster, name):
    code = "import sys, highwater_client\nhighwater_client.Client(sys.argv[1]).send(sys.argv[2], '7')"
    with Client(cluster.bootstrap) as client:
        client.create_topic(name)
        with program(code, cluster.bootstrap, name) as sender:
            assert sender.wait(SOON_S) == 0
        assert numbers(client.read(name)) == [7]


def test_calls_that_wait_for_the_buffer_keep_their_order(cluster, name):
    async def publish():
        async with highwater_client.AsyncClient(cluster.bootstrap, buffer_bytes="64KiB") as python:
            await python.create_topic(name, 1)
            return await asyncio.gather(*(python.publish(name, bytes(100)) for _ in range(3000)))

    assert [stored.offset for stored in asyncio.run(publish())] == list(range(3000))


def test_exit_of_the_interpreter_flushes_what_callbacks_send(cluster, name):
    code = """
import sys, highwater_client
client = highwater_client.Client(sys.argv[1])

def send(number):
    if number < 5:
        client.send(sys.argv[2], str(number)).add_done_callback(lambda _: send(number + 1))

send(0)
"""
    with Client(cluster.bootstrap) as client:
        client.create_topic(name, 1)
        with program(code, cluster.bootstrap, name) as sender:
            assert sender.wait(SOON_S) == 0
        assert numbers(client.read(name)) == list(range(5))


def test_signal_handler_can_send_and_close_during_a_publish(cluster, name):
    code = """
import signal, sys, threading, highwater_client
from highwater_client.connection import Channel
client, call = highwater_client.Client(sys.argv[1], timeout=20), Channel.call

def handle(*_):
    client.send(sys.argv[2], "1")
    client.close()

def call_and_signal(channel, service, method, *arguments):
    if method == "Publish":
        Channel.call = call
        signal.pthread_kill(threading.main_thread().ident, signal.SIGTERM)
    return call(channel, service, method, *arguments)

signal.signal(signal.SIGTERM, handle)
Channel.call = call_and_signal
assert client.publish(sys.argv[2], "0").offset == 0
"""
    with Client(cluster.bootstrap) as client:
        client.create_topic(name, 1)
        with program(code, cluster.bootstrap, name) as sender:
            assert sender.wait(SOON_S) == 0
        assert numbers(client.read(name)) == [0, 1]
