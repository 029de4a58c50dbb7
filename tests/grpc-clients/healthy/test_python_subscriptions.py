"""`read` and `subscribe` of the Python client."""

import asyncio
import concurrent.futures
import datetime
import itertools
import threading

import pytest

from cluster import SOON_S, reserve_ports, until
from generated import highwater_client
from styles import fill, numbers

AsyncClient, Client = highwater_client.AsyncClient, highwater_client.Client
HighwaterError, Partition = highwater_client.HighwaterError, highwater_client.Partition


def committed(client, group):
    return {at.partition: at.offset for at in client.committed_offsets(group)}


def test_read_from_and_to_offsets_and_times(python, name):
    python.create_topic(name, 3)
    began = datetime.datetime.now().astimezone().replace(microsecond=0) - datetime.timedelta(hours=10)
    times = [began + datetime.timedelta(hours=number) for number in range(10)]
    for number, at in enumerate(times):
        python.send(name, str(number), partition=number % 2, timestamp_ms=int(at.timestamp()) * 1000)
    python.flush()
    for options, expected in [
        ({"start": 1, "end": 3, "partitions": [0, 1]}, [2, 3, 4, 5]),
        ({"end": 1}, [0, 1]),
        ({"start": {1: 3}}, [7, 9]),
        ({"end": {0: 2, 1: "latest"}}, [0, 1, 2, 3, 5, 7, 9]),
        ({"start": times[3], "end": times[6].isoformat()}, [3, 4, 5]),
        ({"start": "150m"}, [8, 9]),
        ({"end": datetime.timedelta(minutes=510)}, [0, 1]),
        ({"start": "latest", "follow": True, "idle_timeout": "100ms"}, []),
    ]:
        assert sorted(numbers(python.read(name, **options))) == expected, options


def test_batches_are_committed_once_the_next_one_is_asked_for(python, name, client):
    fill(python, name, 25)
    seen = []
    for batch in python.subscribe(name, name).batches(max_records=10):
        assert 1 <= len(batch) <= 10
        if len(seen) >= 10:
            break
        seen += numbers(batch)
    assert committed(client, name) == {0: len(seen)}
    subscription = python.subscribe(name, name)
    for batch in subscription.batches(timeout="50ms"):
        seen += numbers(batch)
        if len(seen) == 25 and not batch:
            subscription.stop()
    assert (seen, committed(client, name)) == (list(range(25)), {0: 25})


def test_progress_is_committed_by_time_while_a_record_is_in_progress(python, name, client):
    fill(python, name, 10)
    for record in python.subscribe(name, name, commit_interval="100ms"):
        if record.offset == 4:
            until("a commit", lambda: committed(client, name) == {0: 4})
            break
    assert committed(client, name) == {0: 4}


def test_manual_commits(python, name, client):
    fill(python, name, 10)
    subscription, seen = python.subscribe(name, name, auto_commit=False, commit_interval=0), []
    for record in subscription:
        seen.append(record)
        if record.offset == 2:
            subscription.commit()
            assert committed(client, name) == {0: 3}
        if record.offset == 9:
            subscription.commit(seen[5], seen[4])
            subscription.stop()
    assert committed(client, name) == {0: 6}
    with pytest.raises(HighwaterError, match="^CLOSED: .* commit inside the loop"):
        subscription.commit()


def test_offsets_of_several_topics_are_committed(python, name, client):
    topics = {f"{name}-a": 3, f"{name}-b": 5}
    for topic, count in topics.items():
        fill(python, topic, count)
    subscription = python.subscribe(name, *topics)
    for count, _ in enumerate(subscription, 1):
        if count == 8:
            subscription.stop()
    assert sorted(at.offset for at in client.committed_offsets(name)) == [3, 5]


def test_callbacks_tell_of_assigned_deleted_and_revoked_ranges(python, name, cluster):
    fill(python, name, 10)
    for record in python.subscribe(name, name):
        if record.offset == 2:
            break
    cluster.command("topic", "delete-records", name, "--partition", "0", "--before", "9", "--yes")
    events = []
    subscription = python.subscribe(
        name,
        name,
        on_assigned=lambda partitions: events.append(("assigned", partitions)),
        on_revoked=lambda partitions: events.append(("revoked", partitions)),
        on_deleted=events.append,
    )
    for record in subscription:
        events.append(record.offset)
        subscription.stop()
    assert events == [("assigned", [(name, 0)]), (name, 0, 2, 9), 9, ("revoked", [(name, 0)])]


def test_commit_in_on_revoked_hands_over_without_a_repeat(cluster, name):
    processed, has_second_begun = [], asyncio.Event()

    async def member(client, is_second):
        async def commit(_):
            await subscription.commit()

        subscription = client.subscribe(name, name, auto_commit=False, on_revoked=commit)
        subscriptions.append(subscription)
        async for record in subscription:
            processed.append(int(record.value))
            if is_second:
                has_second_begun.set()
            elif len(processed) == 1:
                second.append(asyncio.create_task(member(client, True)))
            if not has_second_begun.is_set():
                await asyncio.wait([asyncio.create_task(has_second_begun.wait())], timeout=0.1)
            if len(set(processed)) == 2_000:
                for each in subscriptions:
                    each.stop()

    async def main():
        async with AsyncClient(cluster.bootstrap) as client:
            fill(client, name, 2_000, partitions=2)
            await asyncio.wait_for(member(client, False), SOON_S)
            await second[0]

    subscriptions, second = [], []
    asyncio.run(main())
    assert has_second_begun.is_set() and sorted(processed) == list(range(2_000))


def test_member_that_hangs_is_told_of_its_lost_partitions(python, name):
    fill(python, name, 2)
    lost = []
    subscription = python.subscribe(name, name, processing_timeout="500ms", on_lost=lost.append)
    hanging = iter(subscription)
    next(hanging)
    other = python.subscribe(name, name)
    for record in other:
        if record.offset == 1:
            other.stop()
    with pytest.raises(HighwaterError, match="^REQUEST_TIMED_OUT") as failure:
        subscription.commit()
    assert failure.value.retriable
    python.publish(name, "2")
    assert (next(hanging).value, lost) == (b"2", [[Partition(name, 0)]])
    hanging.close()


def test_prefetch_is_bounded_in_bytes_when_records_grow(cluster, name):
    with Client(cluster.bootstrap) as client:
        fill(client, name, 100)
        for number in range(100, 140):
            client.send(name, str(number).ljust(200_000))
        client.flush()
        subscription = client.subscribe(name, name, prefetch_bytes="512KiB")
        records = iter(subscription)
        seen = numbers(itertools.islice(records, 101))
        [member] = [loop.stream for loop in subscription._running()]
        until("a full buffer", lambda: member._is_paused)
        assert member._waiting_bytes < 1 << 20
        subscription.commit()
        assert seen + numbers(itertools.islice(records, 39)) == list(range(140))


def test_member_that_is_far_above_its_prefetch_joins_again(python, name, monkeypatch):
    monkeypatch.setattr(highwater_client.membership, "EXCESS_BYTES_MAX", 1 << 20)
    fill(python, name, 20, padding=200_000)
    seen, lost = [], []
    subscription = python.subscribe(name, name, auto_commit=False, prefetch_bytes=1, on_lost=lost.append)
    for record in subscription:
        seen.append(record)
        subscription.commit()
        if record.offset == 19:
            subscription.stop()
    assert lost and numbers(seen) == list(range(20))


def test_idle_timeout_ends_a_loop_unless_no_broker_responds(new_client, name):
    python = new_client()
    fill(python, name, 0)
    assert list(python.subscribe(name, name, idle_timeout=0.2)) == []
    with pytest.raises(HighwaterError, match="^UNAVAILABLE"):
        list(new_client(f"127.0.0.1:{reserve_ports()}").subscribe(name, name, idle_timeout=1))


def test_close_commits_and_ends_a_running_loop(new_client, name, client):
    python, is_done = new_client(), threading.Event()
    fill(python, name, 3)

    def consume():
        for batch in python.subscribe(name, name, commit_interval="1h").batches(timeout=0.05):
            seen.extend(batch)
            if len(seen) == 3 and not batch:
                is_done.set()

    seen = []
    with concurrent.futures.ThreadPoolExecutor() as threads:
        loop = threads.submit(consume)
        assert is_done.wait(SOON_S)
        python.close()
        assert loop.exception(SOON_S).code == "CLOSED"
    assert committed(client, name) == {0: 3}


def test_cancelled_waits_lose_no_record_and_break_commits(cluster, name, client):
    async def main():
        async with AsyncClient(cluster.bootstrap) as python:
            await python.create_topic(name, 1)
            records, seen, cancellations = aiter(python.subscribe(name, name)), [], 0
            while len(seen) < 20:
                waiting = asyncio.ensure_future(anext(records))
                await asyncio.wait([waiting], timeout=0.002)
                if waiting.cancel():
                    await asyncio.wait([waiting])
                    if (cancellations := cancellations + 1) <= 25:
                        await python.send(name, str(cancellations - 1))
                else:
                    seen.append(waiting.result())
            assert numbers(seen) == list(range(20))
            await records.aclose()
            for number in range(cancellations, 25):
                await python.send(name, str(number))
            async for record in python.subscribe(name, name):
                if record.offset == 22:
                    break

    asyncio.run(asyncio.wait_for(main(), SOON_S))
    assert committed(client, name) == {0: 22}


def test_second_loop_over_the_same_batches_gets_the_failed_batch_again(python, name):
    fill(python, name, 10)
    batches = python.subscribe(name, name).batches(max_records=5)
    for _ in range(2):
        for batch in batches:
            assert batch[0].offset == 0
            break


def test_second_task_that_waits_on_an_iterator_is_rejected_and_no_record_is_skipped(cluster, name):
    async def collect(records):
        return numbers([record async for record in records])

    async def main():
        async with AsyncClient(cluster.bootstrap) as client:
            fill(client, name, 500)
            records = aiter(client.subscribe(name, name, idle_timeout=3))
            # A wait that is cancelled, but has not ended yet, does not count as a second one.
            cancelled = asyncio.create_task(collect(records))
            for _ in range(2):
                await asyncio.sleep(0)
            cancelled.cancel()
            assert numbers([await anext(records)]) == [0]
            await records.aclose()

            records = aiter(client.subscribe(name, name, idle_timeout=3))
            return await asyncio.gather(collect(records), collect(records), return_exceptions=True)

    first, second = asyncio.run(asyncio.wait_for(main(), SOON_S))
    assert isinstance(second, RuntimeError)
    assert first == list(range(500))
