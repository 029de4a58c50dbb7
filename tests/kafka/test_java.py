"""Tests with the Java client. They are skipped if its packages are missing (jvm.py)."""

import contextlib
import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from cluster import SOON_S, Node, reserve_ports, until
from jvm import JARS, SOURCES, Java, compiled
from test_reassign import move_off_leaders

CHECKS = re.findall(r'CHECKS\.put\("([\w-]+)"', (SOURCES / "JavaClient.java").read_text())

pytestmark = pytest.mark.skipif(not JARS, reason="HIGHWATER_KAFKA_CLIENTS_JARS is not set")


@pytest.fixture(scope="module")
def java():
    return compiled("JavaClient")


@pytest.mark.parametrize("check", CHECKS)
def test_java_client(cluster, java, check):
    command = java.command(cluster.kafka, "java", check)
    ran = subprocess.run(
        command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=300
    )
    assert ran.returncode == 0, ran.stdout[-3000:]


def test_kafka_makes_the_users_that_the_table_of_principal_rules_says(tmp_path):
    table = Path(__file__).parents[2] / "crates/security/tests/principal_rules.txt"
    said = subprocess.run(
        Java(tmp_path, "PrincipalRules").command(table), stdout=subprocess.PIPE, text=True, timeout=300, check=True
    )
    assert re.fullmatch(r"[1-9]\d* checked\n", said.stdout), said.stdout


@contextlib.contextmanager
def java_load(cluster, java, prefix):
    """Runs the check `load` until the end of the block. Yields a function that waits for more rounds of the load."""
    command = java.command(cluster.kafka, prefix, "load")
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as load:

        def rounds(count):
            """Waits until the program has finished `count` more rounds."""
            seen = []
            for line in load.stdout:
                seen.append(line)
                count -= line.startswith("round ")
                if count == 0:
                    return
            raise AssertionError("".join(seen[-60:]))

        rounds(20)
        yield rounds
        load.stdin.close()
        rest = load.stdout.read()
        assert load.wait(timeout=4 * SOON_S) == 0, rest[-3000:]


def test_java_client_while_every_broker_in_turn_is_killed(cluster, java):
    with java_load(cluster, java, "java-killed") as rounds:
        for broker in cluster.brokers.values():
            broker.kill()
            rounds(20)
            broker.start()
            until("the broker back online", lambda: cluster.online() == set(cluster.brokers))
            rounds(20)


def test_java_client_while_every_partition_moves_off_its_leader(cluster, java):
    with java_load(cluster, java, "java-moved") as rounds:
        for _ in range(3):
            move_off_leaders(cluster, "java-moved-load", "java-moved-load-ledger")
            rounds(20)


def test_java_client_unregisters_a_broker_that_has_stopped(cluster, java, tmp_path):
    shutil.copy(cluster.brokers[1].directory / "highwater.toml", tmp_path)
    fourth, port = Node(cluster.binary, tmp_path), reserve_ports()
    fourth.configure("broker", id=4, listen=f"127.0.0.1:{port}", data_dirs=[str(tmp_path / "data")])
    fourth.configure("node", console_listen="off", metrics_listen=f"127.0.0.1:{port + 1}")
    fourth.start()
    try:
        until("the fourth broker online", lambda: 4 in cluster.online())
    finally:
        fourth.stop()
    until("the fourth broker to be fenced", lambda: cluster.online() == set(cluster.brokers))

    def listed():
        return {it["id"] for it in json.loads(cluster.command("cluster", "describe", "--output", "json"))["brokers"]}

    assert 4 in listed()
    subprocess.run(java.command(cluster.kafka, "--unregister", "4"), check=True, timeout=SOON_S)
    assert listed() == set(cluster.brokers)
