"""Runs the configurations of docs/guides/load-balancers.md, and streams through them.

The file's name keeps it out of run.sh. `just proxies` and `just envoy` each run one of its tests.
"""

import re
import shutil
import socket
import subprocess
import tempfile
import time
from pathlib import Path

import pytest

from calls import Member, connect, publish_request
from cluster import SOON_S, SupervisedCluster, reserve_ports, until
from generated import records_pb2

GUIDE = Path(__file__).resolve().parents[2] / "docs/guides/load-balancers.md"
# This is longer than the timeouts that the proxies have by default, except for Envoy's five minutes of silence.
IDLE_S = 65


def command_of_nginx(config, directory):
    temporary = "".join(
        f"{kind}_temp_path {directory};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    )
    main = f"user root root; daemon off; master_process off; pid {directory}/pid; events {{}}"
    (directory / "nginx.conf").write_text(f"{main} http {{ access_log off; {temporary}\n{config} }}")
    return ["nginx", "-e", "stderr", "-c", directory / "nginx.conf"]


def command_of_envoy(config, _):
    return ["envoy", "--disable-hot-restart", "--log-level", "error", "--config-yaml", config]


def check_streams(address, topic):
    client = connect(address)
    client.create_topic(topic)
    read = client.Read(records_pb2.ReadRequest(topic=topic, follow=True), timeout=IDLE_S + SOON_S)
    member = Member(client, None, topic, [topic])
    time.sleep(IDLE_S)
    responses = client.PublishStream(iter([publish_request(topic, bytes(100_000))] * 50), timeout=SOON_S)
    assert [response.HasField("error") for response in responses] == [False] * 50
    count = 0
    while count < 50:
        count += len(next(read).records)
    read.cancel()
    member.commit(member.records(lambda found: len(found) == 50)[1])
    member.leave()


@pytest.fixture
def cluster(binary, tmp_path):
    with SupervisedCluster(binary, tmp_path / "data") as running:
        yield running


@pytest.mark.parametrize(
    ("name", "command_of", "marker"),
    [("nginx", command_of_nginx, "grpc_pass"), ("envoy", command_of_envoy, "static_resources")],
    ids=["nginx", "envoy"],
)
def test_streams_outlast_the_default_timeouts(name, command_of, marker, cluster):
    if not shutil.which(name):
        pytest.skip(f"{name} is not installed")
    port = reserve_ports()
    [config] = [
        block for block in re.findall(r"^```text\n(.*?)^```$", GUIDE.read_text(), re.M | re.S) if marker in block
    ]
    for number, address in enumerate(cluster.bootstrap.split(","), 1):
        config = config.replace(f"broker-{number}:9092", address)
        config = config.replace(f"broker-{number}, port_value: 9092", address.replace(":", ", port_value: "))
    config = config.replace("listen 8080", f"listen 127.0.0.1:{port}")
    config = config.replace("0.0.0.0, port_value: 8080", f"127.0.0.1, port_value: {port}")
    with tempfile.TemporaryDirectory() as directory, subprocess.Popen(command_of(config, Path(directory))) as proxy:
        try:
            with socket.socket() as probe:
                until(f"{name} listens", lambda: probe.connect_ex(("127.0.0.1", port)) == 0)
            check_streams(f"127.0.0.1:{port}", name)
        finally:
            proxy.terminate()
