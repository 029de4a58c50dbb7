"""`highwater server --dev` outside of a container."""

import contextlib
import os
import re
import subprocess

from clients import Confluent, Record
from cluster import SOON_S, until


@contextlib.contextmanager
def dev_server(binary, directory, open_files):
    """Yields the address of a node on a free port, and kills the node after the block."""
    log = directory / "log"
    script = f'ulimit -n {open_files} && exec "$0" server --dev --end-with-stdin --broker-listen 127.0.0.1:0'
    # This variable is meant for a client, and must not stop the node.
    variables = os.environ | {"KAFKA_SASL_USERNAME": "alice"}
    with (
        log.open("w") as file,
        subprocess.Popen(
            ["sh", "-c", script, binary], cwd=directory, env=variables, stdin=subprocess.PIPE, stderr=file
        ),
    ):
        yield (
            "127.0.0.1:"
            + until("the node serves", lambda: re.search(r"serving broker=1 port=(\d+) ", log.read_text()))[1]
        )
    assert log.read_text().count("no security") == 1


def test_a_dev_node_runs_with_256_files_and_takes_more_partitions_after_a_restart_with_more(binary, tmp_path):
    def run(command):
        return subprocess.run([binary, *command.split(), "-b", address], capture_output=True, text=True, timeout=SOON_S)

    with dev_server(binary, tmp_path, 256) as address:
        Confluent(address).produce("orders", [Record(b"a")])
        assert run("consume orders --group first --from-beginning -n 1").stdout == "a\n"
        assert "open-file limit" in run("topic create wide -p 100").stderr
    with dev_server(binary, tmp_path, 1024) as address:
        assert run("consume orders --from-beginning -n 1").stdout == "a\n"
        assert run("topic create wide -p 100").returncode == 0
