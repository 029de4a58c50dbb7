"""Handlers, prefetch and renewal of the Python client's workers."""

import asyncio
import collections
import functools
import itertools
import threading

import pytest

from cluster import SOON_S, reserve_ports, until
from generated import highwater_client
from styles import fill, numbers

AsyncClient, Client, Reject = highwater_client.AsyncClient, highwater_client.Client, highwater_client.Reject


def fill_queue(client, name, count, **options):
    fill(client, name, count)
    with Client(client._brokers._addresses) as admin:
        admin.create_queue(name, name, **{"backoff": 0} | options)


def reasons(client, name, count):
    letters = itertools.islice(client.read(f"dlq.{name}", follow=True, idle_timeout=SOON_S), count)
    return {int(letter.value): dict(letter.headers)["highwater-failure-reason"].decode() for letter in letters}


def test_outcome_of_the_handler_decides_and_its_reason_reaches_the_dead_letter(python, name):
    fill_queue(python, name, 4, attempts=2)
    worker, runs = python.work(name, name), []

    def handle(job):
        runs.append(number := int(job.record.value))
        if len(runs) == 6:
            worker.wrapped.stop() if hasattr(worker, "wrapped") else worker.stop()
        if number == 1:
            raise Reject("no address \udc80")
        if number == 2 or (number == 3 and job.delivery_count == 1):
            raise KeyError("price")

    worker.run(handle)
    assert collections.Counter(runs) == {0: 1, 1: 1, 2: 2, 3: 2}
    found = reasons(python, name, 2)
    assert "no address" in found[1] and "KeyError: 'price'" in found[2], found
    until("no lag", lambda: python.lag(name) == 0)


def test_reasons_of_explicit_decisions(python, name):
    fill_queue(python, name, 2, attempts=1)
    for job in itertools.islice(python.work(name, name), 2):
        if job.record.offset == 0:
            job.reject("malformed")
        else:
            job.release("10ms", reason="the printer is off")
    found = reasons(python, name, 2)
    assert "malformed" in found[0] and "the printer is off" in found[1], found


def test_threads_run_jobs_at_once_and_finish_them_after_stop(cluster, name):
    with Client(cluster.bootstrap) as client:
        fill_queue(client, name, 6)
        worker, finished = client.work(name, name), []
        all_running = threading.Barrier(4, action=worker.stop, timeout=SOON_S)
        worker.run(lambda job: finished.append(all_running.wait()), concurrency=4)
        assert (sorted(finished), client.lag(name)) == ([0, 1, 2, 3], 2)


def test_tasks_run_jobs_at_once_and_a_cancellation_releases_them(cluster, name):
    async def main():
        running, all_running = [], asyncio.Event()

        async def hang(job):
            running.append(job.record.offset)
            if len(running) == 4:
                all_running.set()
            await asyncio.Future()

        async with AsyncClient(cluster.bootstrap) as client:
            fill_queue(client, name, 6, lock_duration="1h")
            worker = asyncio.create_task(client.work(name, name, prefetch=10).run(hang, concurrency=4))
            await all_running.wait()
            worker.cancel()
            with pytest.raises(asyncio.CancelledError):
                await worker
            counts = {}
            async for job in client.work(name, name):
                counts[job.record.offset] = job.delivery_count
                if len(counts) == 6:
                    break
            assert counts == {offset: 1 + (offset in running) for offset in range(6)}

    asyncio.run(asyncio.wait_for(main(), SOON_S))


def test_prefetched_jobs_run_once_and_those_that_are_left_keep_their_attempts(python, name):
    fill_queue(python, name, 600)
    seen = []
    for count in 250, 600:
        worker = python.work(name, name, prefetch=100)
        for job in worker:
            assert job.delivery_count == 1
            seen.append(job.record)
            if len(seen) == count:
                worker.stop()
    assert (sorted(numbers(seen)), python.lag(name)) == (list(range(600)), 0)


def test_locks_of_running_and_prefetched_jobs_are_renewed(python, name):
    fill_queue(python, name, 2, lock_duration="2s")
    jobs = iter(python.work(name, name, prefetch=1))
    first = next(jobs)
    until("two locks", lambda: python.describe_queue(name).partitions[name, 0].locked == 2)
    assert list(python.work(name, name, idle_timeout=2 * first.lock_duration)) == []
    first.accept()
    second = next(jobs)
    second.accept()
    assert (second.record.offset, second.delivery_count) == (1, 1)
    jobs.close()


def test_idle_timeout_waits_for_jobs_in_progress(cluster, name):
    with Client(cluster.bootstrap) as client:
        fill_queue(client, name, 1)
        seen, has_second_run = [], threading.Event()

        def handle(job):
            seen.append(job.record)
            if len(seen) == 2:
                has_second_run.set()
            else:
                # The other thread has nothing to do for longer than the idle timeout.
                assert not has_second_run.wait(3.5)
                client.publish(name, "1")
                has_second_run.wait(SOON_S)
                worker.stop()

        worker = client.work(name, name, idle_timeout=3)
        worker.run(handle, concurrency=2)
        assert numbers(seen) == [0, 1]


def test_idle_timeout_right_after_a_failover_is_not_an_error(python, name):
    fill_queue(python, name, 0)
    worker = python.work(name, name, idle_timeout=1)
    # The worker begins at a broker that is down. The next one has no job, so it is silent until its first heartbeat.
    python._brokers._addresses.insert(0, f"127.0.0.1:{reserve_ports()}")
    assert list(worker) == []


def test_error_of_the_stream_ends_run(python, name):
    with pytest.raises(highwater_client.HighwaterError, match="^INVALID_"):
        python.work("", name).run(print, concurrency=3)


def test_handler_that_returns_a_coroutine_ends_run_and_finishes_no_job(cluster, name):
    with Client(cluster.bootstrap) as client:
        fill_queue(client, name, 3)
        with pytest.raises(TypeError, match="needs AsyncClient"):
            client.work(name, name).run(lambda _: asyncio.sleep(0))
        assert client.lag(name) == 3


def test_decision_on_a_job_of_a_deleted_topic_fails_with_that_cause(python, name):
    def is_known_as_deleted(job):
        try:
            job.renew()
        except highwater_client.HighwaterError as error:
            return "was deleted" in error.message

    fill_queue(python, name, 1)
    for job in python.work(name, name):
        python.delete_topic(name)
        until("the worker's broker knows", functools.partial(is_known_as_deleted, job))
        with pytest.raises(highwater_client.HighwaterError, match="^UNKNOWN_TOPIC.*was deleted"):
            job.accept()
        break


def test_worker_without_prefetch_sends_one_request_for_each_job(python, name, monkeypatch):
    fill_queue(python, name, 3)
    stream, kinds = highwater_client.locks.WorkStream, []
    send = stream.send

    def note_and_send(self, request):
        kinds.append(request.WhichOneof("request"))
        send(self, request)

    monkeypatch.setattr(stream, "send", note_and_send)
    worker = python.work(name, name)
    for job in worker:
        if job.record.offset == 2:
            worker.stop()
    assert kinds == ["join", "acknowledge", "acknowledge", "acknowledge", "leave"]
