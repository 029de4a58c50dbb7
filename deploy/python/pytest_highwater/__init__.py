"""Fixtures that run Highwater for a test. docs/getting-started/pytest.md shows their use."""

import pytest

from .servers import Cluster, Server, StartError

__all__ = ["Cluster", "Server", "StartError"]


@pytest.fixture
def highwater(tmp_path_factory):
    """An empty Highwater server on a free port. Clients connect to its `bootstrap_servers`."""
    with Server(tmp_path_factory.mktemp("highwater")) as server:
        yield server


@pytest.fixture
def highwater_cluster(tmp_path_factory):
    """An empty Highwater cluster of the brokers 1, 2 and 3, with `bootstrap_servers`, `kill(id)` and `start(id)`."""
    with Cluster(tmp_path_factory.mktemp("highwater")) as cluster:
        yield cluster
