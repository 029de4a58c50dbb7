import re

import pytest

from calls import connect, create_topic
from cluster import SupervisedCluster
from styles import STYLES

PARTITIONS = {"plain": 1, "keyed": 6, "streamed": 3, "numbered": 1, "read": 1, "grouped": 4, "jobs": 1}


@pytest.fixture(scope="package")
def cluster(binary, tmp_path_factory):
    settings = ["broker.group_heartbeat_interval_ms=200"]
    with SupervisedCluster(binary, tmp_path_factory.mktemp("healthy") / "data", settings=settings) as running:
        with connect(running.bootstrap.split(",")[0]).channel as channel:
            for topic, partitions in PARTITIONS.items():
                create_topic(channel, topic, partitions)
            create_topic(channel, "compacted", 1, cleanup_policy="compact")
        yield running


@pytest.fixture(scope="package")
def addresses(cluster):
    return cluster.bootstrap.split(",")


@pytest.fixture(scope="package")
def stubs(addresses):
    """One client for each broker."""
    return [connect(address) for address in addresses]


@pytest.fixture
def address(addresses):
    return addresses[0]


@pytest.fixture
def client(stubs):
    return stubs[0]


@pytest.fixture
def name(request):
    """A name for the topics and groups of one test."""
    return re.sub(r"\W+", "-", request.node.name).removeprefix("test_").strip("-")


@pytest.fixture(params=STYLES)
def new_client(request, cluster):
    """Creates Python clients. The test runs once with `Client`, and once with `AsyncClient`."""
    clients = []

    def create(brokers=cluster.bootstrap, **options):
        clients.append(STYLES[request.param](brokers, **options))
        return clients[-1]

    yield create
    for client in clients:
        client.close()


@pytest.fixture
def python(new_client):
    return new_client()
