"""Fixtures: one cluster of three brokers for all tests, and new topics for each test."""

import itertools
import re

import pytest

from clients import CLIENTS, LIBRARIES
from cluster import Cluster
from loads import LOADS

# Tests move replicas and leaders themselves, and rely on these to stay where they are otherwise.
NOTHING_MOVES_BY_ITSELF = ["controller.auto_balance=false", "controller.preferred_leader_interval_ms=0"]


@pytest.fixture(scope="session")
def cluster(binary, tmp_path_factory):
    running = Cluster(binary, tmp_path_factory.mktemp("cluster"), settings=NOTHING_MOVES_BY_ITSELF)
    for broker in running.brokers.values():
        broker.configure("node", metrics_listen=f"127.0.0.1:{broker.port + 3}")
    with running:
        running.start()
        yield running


numbers = itertools.count()


@pytest.fixture
def new_topic(cluster, request):
    """Creates topics with Highwater's own command line, so that this does not depend on the tested clients."""

    def make(partitions=1, **configs):
        name = re.sub(r"[^a-zA-Z0-9_.-]+", "-", request.node.name) + f"-{next(numbers)}"
        options = [it for key, value in configs.items() for it in ("--config", f"{key.replace('_', '.')}={value}")]
        cluster.command("topic", "create", name, "-p", partitions, "-r", 3, *options)
        return name

    return make


@pytest.fixture(params=CLIENTS)
def client(request, cluster):
    """Runs the test once with each client, including kcat."""
    return CLIENTS[request.param](cluster.kafka)


@pytest.fixture(params=LIBRARIES)
def library(request, cluster):
    """Runs the test once with each client that is a library."""
    return LIBRARIES[request.param](cluster.kafka)


@pytest.fixture
def clients(cluster):
    """All clients, for a test that uses them together."""
    return [it(cluster.kafka) for it in CLIENTS.values()]


@pytest.fixture
def load(client, cluster, new_topic):
    """A producer of the tested client that writes all the time.

    Its topic has six partitions, so each broker leads some.
    """
    running = LOADS[client.name](cluster.kafka, new_topic(6))
    running.start()
    yield running
    running.stopping.set()
