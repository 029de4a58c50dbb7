"""Measures clusters in interleaved runs. Prints a table in Markdown, and writes it, results.json and three charts.

docs/reference/benchmarks.md describes the loads.
"""

import argparse
import contextlib
import json
import os
import platform
import re
import subprocess
import sys
import time
import traceback
from functools import partial
from pathlib import Path

import confluent_kafka

import loads
import machine
from clients import Thin
from clusters import Cluster, LocalCluster
from figures import as_text, table


def by_rate(rate, partitions, load=loads.latency, **options):
    return partial(load, rate=rate, partitions=partitions, **options)


# These loads share one warmed cluster in each run. Those that leave the most to delete come last.
SHARING_LOADS = {
    "500/s to 6": by_rate(500, 6),
    "500/s to 6, counted": by_rate(500, 6, events=("context_switches", "system_calls")),
    "500/s to 6, Rust client": by_rate(500, 6, loads.rust_latency),
    "500/s to 6, thin client": by_rate(500, 6, client_type=Thin),
    **{f"{rate}/s to 6": by_rate(rate, 6) for rate in (1_000, 2_000, 5_000, 20_000)},
    **{f"{rate}/s to 200": by_rate(rate, 200) for rate in (1_000, 2_000)},
    "transaction": loads.transaction,
    "queue, Rust client": loads.queue,
    "follower after a flush": loads.follower_reads,
    "bulk": loads.bulk,
    "bulk, Rust client": loads.rust_bulk,
    "bulk, thin client": partial(loads.bulk, client_type=Thin),
    "rebalance": loads.rebalance,
    "rebalance, Java client": loads.java_rebalance,
    **{f"{rate}/s to 2000": by_rate(rate, 2_000) for rate in (1_000, 2_000, 20_000)},
}
SLOW_DISK = "2000/s to 200, slow disk"
# These loads measure a new cluster, so it is not warmed.
COLD_LOADS = {
    f"{count} partitions": partial(loads.many_partitions, partitions=count) for count in (1_000, 10_000, 50_000)
}
LOADS = SHARING_LOADS | {SLOW_DISK: by_rate(2_000, 200)} | COLD_LOADS
DEFAULT_LOADS = "^(?!50000 )"
NEEDS_LOCAL_CLUSTER = "counted|Rust client|thin client|follower|slow disk"


def parse_arguments():
    parser = argparse.ArgumentParser(
        prog="just bench", description=__doc__.splitlines()[0], epilog="loads: " + "; ".join(LOADS)
    )
    parser.add_argument(
        "clusters", nargs="+", metavar="[NAME=]CLUSTER", help="a highwater binary, or HOST:PORT of a running cluster"
    )
    parser.add_argument(
        "--only", default=DEFAULT_LOADS, metavar="REGEX", help="the loads to run (default: all but 50000 partitions)"
    )
    parser.add_argument("--runs", type=int, default=3, help="runs of each load on each cluster (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=10, help="measured time of a run (default: %(default)s)")
    parser.add_argument(
        "--used-file-system", action="store_true", help="keep the data in TMPDIR itself, not on a new file system"
    )
    parser.add_argument("--output", type=Path, default=Path("target/bench"), metavar="DIR", help="default: %(default)s")
    arguments = parser.parse_args()
    arguments.clusters = dict(one.split("=", 1) if "=" in one else (one, one) for one in arguments.clusters)
    for where in arguments.clusters.values():
        if not Path(where).is_file() and not re.fullmatch(r"[^/]+:\d+", where):
            parser.error(f"{where} is neither a file nor HOST:PORT")
    arguments.loads = [name for name in LOADS if re.search(arguments.only, name)]
    if not arguments.loads:
        parser.error(f"no load matches {arguments.only}")
    return arguments


def batches(names):
    """Splits the loads into lists that each run on one cluster."""
    sharing = [name for name in names if name in SHARING_LOADS]
    return ([sharing] if sharing else []) + [[name] for name in names if name not in sharing]


@contextlib.contextmanager
def open_cluster(where, batch, file_system):
    with contextlib.ExitStack() as stack:
        if Path(where).is_file():
            cluster = stack.enter_context(
                LocalCluster(Path(where).resolve(), stack.enter_context(file_system()), SLOW_DISK in batch)
            )
        else:
            cluster = stack.enter_context(Cluster(where))
        if batch[0] not in COLD_LOADS:
            cluster.warm_up()
        yield cluster


def run_batch(where, batch, file_system, seconds):
    """Yields the name, the figures and the duration of each load. A duration includes the preparation of the cluster."""
    batch = [load for load in batch if Path(where).is_file() or not re.search(NEEDS_LOCAL_CLUSTER, load)]
    if not batch:
        return
    began = time.monotonic()
    with open_cluster(where, batch, file_system) as cluster:
        for load in batch:
            cluster.clean_up()
            yield load, LOADS[load](cluster, seconds), time.monotonic() - began
            began = time.monotonic()


def main():
    arguments = parse_arguments()
    arguments.output.mkdir(parents=True, exist_ok=True)
    is_new = not arguments.used_file_system and machine.can_create_file_systems()
    file_system = machine.new_file_system if is_new else machine.used_file_system
    conditions = {
        "cores": os.cpu_count(),
        "kernel": platform.release(),
        "librdkafka": confluent_kafka.libversion()[0],
        "seconds": arguments.seconds,
    }
    conditions["file system"] = "new for each cluster" if is_new else "shared by all runs"
    results, failures = {name: {} for name in arguments.clusters}, 0

    def save():
        (arguments.output / "results.json").write_text(
            json.dumps({"conditions": conditions, "results": results}, indent=1)
        )
        (arguments.output / "results.md").write_text(table(results, arguments.loads) + "\n")

    # Each run covers all loads, so that an interrupted benchmark still has figures for all of them.
    for batch in batches(arguments.loads) * arguments.runs:
        for name, where in arguments.clusters.items():
            try:
                for load, figures, took in run_batch(where, batch, file_system, arguments.seconds):
                    print(
                        f"{load}: {name} ({took:.0f} s):",
                        "; ".join(f"{label} {as_text(value)}" for label, value in figures.items()),
                        file=sys.stderr,
                    )
                    results[name].setdefault(load, []).append(figures)
                    save()
            except Exception:
                # The cluster is given up with its remaining loads. The other runs are still worth their time.
                failures += 1
                traceback.print_exc()
    save()
    print(
        ", ".join(f"{name}: {value}" for name, value in conditions.items()),
        table(results, arguments.loads),
        sep="\n\n",
        flush=True,
    )
    subprocess.run(
        [sys.executable, Path(__file__).with_name("charts.py"), arguments.output / "results.json"], check=True
    )
    return f"error: {failures} runs have failed" if failures else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
