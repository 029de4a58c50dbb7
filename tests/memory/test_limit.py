"""A server in a control group stays below its memory limit under any load, and a modest client keeps working."""

import contextlib
import os
import resource
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import grpc_loads
import kafka_loads
import pytest
from clients import MIB, ask, batch_of, commit, create_topic, fetch_request, in_parallel, produce, wait_for_coordinators

import cgroups
import wire
from cluster import Node, reserve_ports, until

resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)

LOADS = [
    kafka_loads.stuck_consumers_of_small_records,
    kafka_loads.stuck_consumers_of_large_records,
    kafka_loads.consumers_of_large_records,
    kafka_loads.pipelining_producers,
    kafka_loads.searches_by_time,
    kafka_loads.waiting_consumers_of_many_partitions,
    kafka_loads.descriptions_of_many_groups,
    grpc_loads.publishers_of_tiny_records,
    grpc_loads.slow_readers,
    grpc_loads.readers_of_large_records,
    grpc_loads.slow_workers,
    grpc_loads.workers_of_large_records,
    grpc_loads.readers_of_many_partitions,
    grpc_loads.subscribers_of_many_partitions,
    grpc_loads.workers_of_many_partitions,
    grpc_loads.publishers_with_ids,
    kafka_loads.large_offsets,
]
# These take all connections of a small broker, so that no other load could begin beside them.
FLOODS = [kafka_loads.thousands_of_stuck_consumers, grpc_loads.thousands_of_publishers_of_large_records]


@pytest.fixture
def node(binary, tmp_path, limit_mib):
    try:
        group = cgroups.with_memory(f"highwater-memory-{os.getpid()}", limit_mib * MIB)
    except PermissionError:
        pytest.skip("a control group needs root")
    port = reserve_ports()
    node = Node(
        binary,
        tmp_path,
        node={"console_listen": "off", "metrics_listen": f"127.0.0.1:{port + 2}"},
        controller={"listen": f"127.0.0.1:{port + 1}"},
        broker={"listen": f"127.0.0.1:{port}"},
    )
    node.launcher = cgroups.launcher([group])
    node.has_other_loads = False
    node.start()
    try:
        until("the server is ready", node.is_ready)
        assert f"bytes={limit_mib * MIB}" in node.log(), "the server knows its limit"
        yield node
    finally:
        node.kill()
        group.rmdir()


@contextlib.contextmanager
def modest_client(node):
    """Writes and reads small records meanwhile. Fails if one of them fails, or if the server is killed or fenced."""
    create_topic(node, "modest", 1)
    connection, is_over = wire.Connection(node.kafka), threading.Event()
    until("the first write", lambda: produce(connection, "modest", 0, batch_of(100)) == 0)

    def run():
        offset, slowest_s = 1, 0
        while not is_over.wait(0.1):
            began = time.monotonic()
            assert produce(connection, "modest", 0, batch_of(100)) == 0
            response = ask(connection, "Fetch", 4, fetch_request("modest", [0], offset))
            assert response["Responses"][0]["Partitions"][0]["Records"]
            offset, slowest_s = offset + 1, max(slowest_s, time.monotonic() - began)
        return slowest_s

    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(run)
        try:
            yield
        finally:
            is_over.set()
            node.check_running()
    print(f"peak {node.resident_bytes(most=True) // MIB} MiB, slowest write and read {running.result():.2f} s")
    assert "sending clients to other brokers" not in node.log()


@pytest.mark.parametrize("limit_mib", [512, 2048])
def test_each_load_fits(node):
    with modest_client(node):
        for load in FLOODS + LOADS:
            load(node, load.__name__)
            print(f"{load.__name__}: peak so far {node.resident_bytes(most=True) // MIB} MiB")


@pytest.mark.parametrize("limit_mib", [512, 2048])
def test_all_loads_at_once_fit(node):
    node.has_other_loads = True
    # One of the loads fills the coordinators, which then reject such large queues.
    grpc_loads.wide_queues(node)
    with modest_client(node):
        in_parallel(lambda number: LOADS[number](node, LOADS[number].__name__), len(LOADS))


@pytest.mark.parametrize("limit_mib", [2048])
def test_freed_memory_returns_to_the_system(node):
    idle = node.resident_bytes()
    kafka_loads.stuck_consumers_of_small_records(node, "t")
    gained = node.resident_bytes(most=True) - idle
    assert gained > 100 * MIB
    until("less than half is left", lambda: node.resident_bytes() < idle + gained / 2, within_s=60, pause_s=1)


@pytest.mark.parametrize("limit_mib", [2048])
def test_200_000_idle_groups_take_under_400_mib(node):
    create_topic(node, "t", 1)
    wait_for_coordinators(node, "t")

    def commit_some(first):
        connection = wire.Connection(node.kafka)
        assert not any(commit(connection, f"g{group}", "t", [0]) for group in range(first, 200_000, 16))

    in_parallel(commit_some, 16)
    with modest_client(node):
        # A scrape samples the lag of the groups.
        assert node.metric("highwater_groups", state="Empty") >= 200_000
        assert node.metric("highwater_findings", code="groups_not_checked") == 1
    assert node.resident_bytes(most=True) < 400 * MIB
