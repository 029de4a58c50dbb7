"""Older versions of the clients, each in a process with packages of its own."""

import os
import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).parent


def test_kafka_python_2(cluster):
    packages = subprocess.check_output([HERE.parent / "install.sh", "older-clients"], text=True).strip()
    command = [sys.executable, HERE / "older_kafka_python.py", cluster.kafka, "older-kafka-python"]
    ran = subprocess.run(
        command, env={**os.environ, "PYTHONPATH": packages}, capture_output=True, text=True, timeout=120
    )
    assert ran.returncode == 0, ran.stderr[-2000:]
