"""Measures clusters in interleaved runs. Writes the figures as results.json, as tables in Markdown and as a chart.

docs/reference/benchmarks.md describes the loads.
"""

import argparse
import contextlib
import json
import re
import signal
import subprocess
import sys
import time
import traceback
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import NamedTuple

import confluent_kafka

import kafka_node
import loads
import machine
import python_loads
from clients import Grpc
from clusters import Cluster, Highwater, Kafka, LocalCluster
from figures import as_text


class Load(NamedTuple):
    measure: Callable
    # The kind of cluster on which the load can run.
    needs: type = Cluster
    # Whether it is measured both with and without fsync. Otherwise, topics have the cluster's default.
    has_variants: bool = False


def at_rate(rate, partitions, measure=loads.latency, **options):
    return partial(measure, rate=rate, partitions=partitions, **options)


# The loads of each table. All runs of a table end before the next table begins. Those that kill nodes come late,
# because a restarted JVM is cold.
TABLES = {
    "Throughput": {"bulk": Load(loads.bulk, has_variants=True)},
    "Transactions": {"transaction": Load(loads.transaction, has_variants=True)},
    "Latency": {
        f"{rate}/s to {partitions}": Load(at_rate(rate, partitions), has_variants=True)
        for rate, partitions in [(250, 6), (1_000, 6), (250, 200)]
    },
    "Clients": {
        "1000/s to 6, Rust client": Load(at_rate(1_000, 6, loads.rust_latency), Highwater),
        "1000/s to 6, gRPC client": Load(at_rate(1_000, 6, client_type=Grpc), Highwater),
        "bulk, Rust client": Load(loads.rust_bulk, Highwater),
        "bulk, gRPC client": Load(partial(loads.bulk, client_type=Grpc), Highwater),
    },
    "Python": {
        "Python: publish": Load(partial(python_loads.publish, threads=1)),
        "Python: publish, 16 threads": Load(partial(python_loads.publish, threads=16)),
        "Python: publish, 16 tasks": Load(partial(python_loads.publish_in_tasks, tasks=16), Highwater),
        "Python: send": Load(python_loads.send),
        "Python: subscribe": Load(python_loads.subscribe),
        "Python: work": Load(python_loads.work),
    },
    "Groups and queues": {"rebalance": Load(loads.rebalance), "queue": Load(loads.queue, Highwater)},
    "Idle": {"idle": Load(loads.idle, LocalCluster)},
    "Failover": {
        "kill a leader": Load(partial(loads.failover, kills_controller=False), LocalCluster),
        "kill a leader that is the active controller": Load(
            partial(loads.failover, kills_controller=True), LocalCluster
        ),
    },
    "Start": {"start": Load(loads.start, LocalCluster)},
    "Many partitions": {"10000 partitions": Load(partial(loads.many_partitions, partitions=10_000), Highwater)},
}
LOADS = {name: load for table in TABLES.values() for name, load in table.items()}
COMPARISON = r"^(\d+/s to \d+|transaction|bulk|idle|kill .*|start)$"


def parse_arguments():
    parser = argparse.ArgumentParser(
        prog="just bench", description=__doc__.splitlines()[0], epilog="loads: " + "; ".join(LOADS)
    )
    parser.add_argument(
        "clusters",
        nargs="+",
        metavar="[NAME=]CLUSTER",
        help="a highwater binary, the directory of a Kafka installation, or HOST:PORT of a running cluster",
    )
    parser.add_argument(
        "--only", default=COMPARISON, metavar="REGEX", help="the loads to run (default: those of the comparison)"
    )
    parser.add_argument("--runs", type=int, default=3, help="runs of each load on each cluster (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=4, help="measured time of a run (default: %(default)s)")
    parser.add_argument(
        "--warm-up",
        type=float,
        default=180,
        metavar="SECONDS",
        help="time under load before the first run; Highwater gets a twelfth of it (default: %(default)s)",
    )
    parser.add_argument(
        "--used-file-system", action="store_true", help="keep the data in TMPDIR itself, not on a new file system"
    )
    parser.add_argument("--output", type=Path, default=Path("target/bench"), metavar="DIR", help="default: %(default)s")
    arguments = parser.parse_args()
    arguments.clusters = dict(one.split("=", 1) if "=" in one else (one, one) for one in arguments.clusters)
    for where in arguments.clusters.values():
        if not (Path(where).is_file() or kafka_node.is_installation(Path(where)) or re.fullmatch(r"[^/]+:\d+", where)):
            parser.error(f"{where} is neither a file, nor a directory with bin/kafka-server-start.sh, nor HOST:PORT")
    selected = {title: [name for name in table if re.search(arguments.only, name)] for title, table in TABLES.items()}
    arguments.tables = {title: names for title, names in selected.items() if names}
    if not arguments.tables:
        parser.error(f"no load matches {arguments.only}")
    return arguments


def new_cluster(where, file_system):
    if Path(where).is_file():
        return Highwater(Path(where), file_system)
    return Kafka(Path(where), file_system) if Path(where).is_dir() else Cluster(where)


def columns(clusters, load):
    """Yields the name, the cluster and the topic configs of each column that has the load."""
    for name, cluster in clusters.items():
        for suffix, topic_config in cluster.variants.items():
            if isinstance(cluster, load.needs) and (load.has_variants or not suffix):
                yield name + suffix, cluster, topic_config


def measure(load, cluster, clusters, seconds):
    """Returns the figures of one run, and the cores that the other clusters have used meanwhile."""
    others = [other for other in clusters.values() if other is not cluster]
    began, before = time.monotonic(), sum(other.cpu_seconds() for other in others)
    figures = load.measure(cluster, seconds)
    disturbance = (sum(other.cpu_seconds() for other in others) - before) / (time.monotonic() - began)
    cluster.clean_up()
    return figures, disturbance


def run_table(names, clusters, arguments):
    """Yields each run of these loads. The order of the columns is reversed in every other run."""
    for run in range(arguments.runs):
        for name in names:
            for column, cluster, cluster.topic_config in list(columns(clusters, LOADS[name]))[:: (-1) ** run]:
                began = time.monotonic()
                figures, disturbance = measure(LOADS[name], cluster, clusters, arguments.seconds)
                summary = "; ".join(f"{label} {as_text(value)}" for label, value in figures.items())
                print(f"{name}: {column} ({time.monotonic() - began:.0f} s): {summary}", file=sys.stderr)
                yield {"load": name, "column": column, "figures": figures, "other clusters, cores": disturbance}


def main():
    arguments, began, failures = parse_arguments(), time.monotonic(), 0
    arguments.output.mkdir(parents=True, exist_ok=True)
    is_new = not arguments.used_file_system and machine.can_create_file_systems()
    file_system = machine.new_file_system if is_new else machine.used_file_system
    clusters = {name: new_cluster(where, file_system) for name, where in arguments.clusters.items()}
    conditions = {name: cluster.describe() for name, cluster in clusters.items()} | {
        "machine": machine.describe(),
        "file system": "ext4 without a journal on a loop device, one for each cluster" if is_new else "that of TMPDIR",
        "client": f"librdkafka {confluent_kafka.libversion()[0]}",
        "runs": f"{arguments.runs} of {arguments.seconds:g} s each, with `--warm-up {arguments.warm_up:g}`",
    }
    names = [name + suffix for name, cluster in clusters.items() for suffix in cluster.variants]
    results = {"conditions": conditions, "columns": names, "tables": arguments.tables, "runs": []}
    path = arguments.output / "results.json"

    # All clusters run until the end, so that a JVM stays warm.
    with contextlib.ExitStack() as stack:
        for name, cluster in clusters.items():
            print(f"starting and warming up {name}", file=sys.stderr)
            stack.enter_context(cluster).prepare()
            loads.warm_up(cluster, arguments.warm_up * cluster.warm_up_share)
            cluster.clean_up()
        for title, names in arguments.tables.items():
            print(f"{title}, after {time.monotonic() - began:.0f} s", file=sys.stderr)
            try:
                for run in run_table(names, clusters, arguments):
                    results["runs"].append(run)
                    path.write_text(json.dumps(results, indent=1) + "\n")
            except Exception:
                # The other tables are still worth their time.
                failures += 1
                traceback.print_exc()
    print(f"finished after {time.monotonic() - began:.0f} s", file=sys.stderr)
    if results["runs"]:
        subprocess.run([sys.executable, Path(__file__).with_name("report.py"), path], check=True)
    return f"error: {failures} tables are incomplete" if failures else 0


if __name__ == "__main__":
    # SIGTERM must also end the nodes and unmount their file systems.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
