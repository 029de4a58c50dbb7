import pytest

from cluster import Cluster

from .test_limits import configure


@pytest.fixture(scope="package")
def cluster(binary, tmp_path_factory):
    """A cluster in which leadership moves only if a broker exits, and not if it is slow or suspended."""
    settings = [
        "controller.auto_balance=false",
        "controller.preferred_leader_interval_ms=0",
        "controller.session_timeout_ms=60000",
        "broker.replica_lag_time_max_ms=60000",
        "broker.sync_time_max_ms=60000",
        "broker.shutdown_timeout_ms=60000",
        "broker.group_session_timeout_ms=120000",
        "broker.group_heartbeat_interval_ms=200",
        "broker.offsets_topic_partitions=3",
        "broker.transaction_topic_partitions=3",
    ]
    with Cluster(binary, tmp_path_factory.mktemp("faulty") / "data", settings=settings) as running:
        configure(running)
        running.start()
        yield running
