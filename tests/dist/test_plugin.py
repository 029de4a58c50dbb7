"""Tests the promises of the pytest plugin that its page has no example for. check.py runs them from the wheel."""

import signal
import socket
import subprocess
import sys
import time

import pytest
from pytest_highwater import Cluster, Server, StartError

KILLED_TEST = """
import os, pathlib, signal

def test_killed(highwater, highwater_cluster):
    pathlib.Path("addresses").write_text(f"{highwater.bootstrap_servers},{highwater_cluster.bootstrap_servers}")
    os.kill(os.getpid(), signal.SIGKILL)
"""


def listening(addresses):
    def accepts(host, port):
        with socket.socket() as probe:
            return probe.connect_ex((host, int(port))) == 0

    return [accepts(*address.split(":")) for address in addresses.split(",")]


def test_nodes_exit_when_pytest_is_killed(tmp_path):
    (tmp_path / "test_killed.py").write_text(KILLED_TEST)
    assert subprocess.call([sys.executable, "-m", "pytest", "--basetemp=temp"], cwd=tmp_path) == -signal.SIGKILL
    deadline = time.monotonic() + 30
    while any(listening((tmp_path / "addresses").read_text())):
        assert time.monotonic() < deadline, "a node still runs"
        time.sleep(0.02)


def test_a_failed_start_shows_the_log(highwater, tmp_path):
    with pytest.raises(StartError, match="(?s)server exited with code 1.*is in use by another process"):
        with Server(tmp_path, {"broker.listen": highwater.bootstrap_servers}):
            pass


def test_brokers_restart_at_their_addresses_and_leave_only_logs(tmp_path, monkeypatch):
    monkeypatch.setenv("HIGHWATER_CONFIG", "is-ignored.toml")
    with Cluster(tmp_path) as cluster:
        cluster.kill(1)
        cluster.kill(2)
        assert listening(cluster.bootstrap_servers) == [False, False, True]
        cluster.start(2)
        assert listening(cluster.bootstrap_servers) == [False, True, True]
    assert not any(listening(cluster.bootstrap_servers))
    assert [file.name for file in tmp_path.glob("*/*")] == ["node.log"] * 4
