"""`process` of the Python client, and the example that uses all of the client."""

import subprocess
from pathlib import Path

import pytest

from cluster import SOON_S, until
from generated import highwater_client
from styles import fill, numbers, program

HighwaterError = highwater_client.HighwaterError
EXAMPLE = Path(highwater_client.__file__).parents[1] / "examples/orders.py"


@pytest.fixture
def output(python, name):
    fill(python, name, 6)
    python.create_topic(f"{name}-output", 1, configs={"max.message.bytes": "2KiB"})
    return f"{name}-output"


def copy(transaction, *topics):
    for record in transaction.records:
        for topic in topics:
            transaction.publish(topic, record.value)


def copy_the_rest(python, name, *topics):
    processor = python.process(name, name, max_records=2)
    for transaction in processor:
        copy(transaction, *topics)
        if transaction.records[-1].offset == 5:
            processor.stop()


def test_input_is_committed_only_with_its_output(python, name, output, client):
    python.create_topic(second := f"{name}-second", 1)
    for transaction in python.process(name, name, max_records=1):
        copy(transaction, output, second)
        if transaction.records[0].offset == 2:
            break
    assert numbers(python.read(output)) == numbers(python.read(second)) == [0, 1]
    assert [at.offset for at in client.committed_offsets(name)] == [2]
    copy_the_rest(python, name, output, second)
    assert numbers(python.read(output)) == numbers(python.read(second)) == list(range(6))


def test_aborted_records_come_again_after_on_assigned(python, name, output):
    events = []
    processor = python.process(name, name, max_records=1, on_assigned=lambda _: events.append("assigned"))
    for transaction in processor:
        events += numbers(transaction.records)
        copy(transaction, output)
        if events == ["assigned", 0, 1]:
            transaction.abort()
            continue
        transaction.commit()
        with pytest.raises(HighwaterError, match="^INVALID_TRANSACTION_STATE"):
            transaction.publish(output, "too late")
        if events[-1] == 2:
            break
    assert events == ["assigned", 0, 1, "assigned", 1, 2]
    assert numbers(python.read(output)) == [0, 1, 2]


def test_rejected_output_commits_nothing_and_ends_the_loop(python, name, output):
    transactions = iter(python.process(name, name))
    transaction = next(transactions)
    copy(transaction, output)
    transaction.publish(output, bytes(3000))
    with pytest.raises(HighwaterError, match="^RECORD_TOO_LARGE") as failure:
        transaction.commit()
    assert not failure.value.outcome_unknown and not failure.value.retriable
    with pytest.raises(HighwaterError, match="^RECORD_TOO_LARGE"):
        next(transactions)
    copy_the_rest(python, name, output)
    assert numbers(python.read(output)) == list(range(6))


def test_member_that_has_lost_its_partition_stores_nothing(python, name, output):
    transactions = iter(python.process(name, name, processing_timeout="500ms"))
    late = next(transactions)
    copy(late, output)
    copy_the_rest(python, name, output)
    with pytest.raises(HighwaterError) as failure:
        late.commit()
    assert failure.value.retriable
    python.publish(name, "6")
    assert numbers(next(transactions).records) == [6]
    transactions.close()
    assert numbers(python.read(output)) == list(range(6))


def test_order_service(cluster):
    client = highwater_client.Client(cluster.bootstrap)

    def totals():
        return {record.key: int(record.value) for record in client.read("totals")}

    code = f"import runpy\nrunpy.run_path({str(EXAMPLE)!r}, run_name='__main__')"
    expected = {b"ada": 16_500, b"grace": 14_500, b"linus": 15_500}
    with program(code, cluster.bootstrap, "--orders=30", "--idle-timeout=1h") as service:
        until("the queue", lambda: "shipping" in client.list_queues() or service.poll() is not None)
        until("the totals", lambda: totals() == expected)
        until("all jobs", lambda: client.lag("shipping") == 0)
    assert {int(record.key) for record in client.read("shipments")} == set(range(1, 31)) - {10, 20, 30}
    with program(code, cluster.bootstrap, "--orders=0", "--idle-timeout=1s", stdout=subprocess.PIPE) as service:
        printed = service.communicate(timeout=SOON_S)[0].decode()
    assert printed == "totals: {'ada': 16500, 'grace': 14500, 'linus': 15500}\ndead letters: 3\n"
