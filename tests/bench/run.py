"""Measures clusters with librdkafka, in interleaved runs. Prints a table, and writes results.json and three charts.

docs/reference/benchmarks.md describes the loads.
"""

import argparse
import json
import os
import platform
import re
import sys
from functools import partial
from pathlib import Path

import confluent_kafka

import charts
import loads
from clusters import Cluster, LocalCluster

BY_RATE = {rate: f"{rate}/s to 6" for rate in (500, 2_000, 5_000, 20_000)}
BY_PARTITIONS = {partitions: f"2000/s to {partitions}" for partitions in (6, 200, 2_000)}
SLOW_DISK = "2000/s to 200, slow disk"
LOADS = {
    **{name: partial(loads.latency, rate=rate, partitions=6) for rate, name in BY_RATE.items()},
    **{name: partial(loads.latency, rate=2_000, partitions=partitions) for partitions, name in BY_PARTITIONS.items()},
    "20000/s to 2000": partial(loads.latency, rate=20_000, partitions=2_000),
    SLOW_DISK: partial(loads.latency, rate=2_000, partitions=200),
    "throughput": loads.throughput,
    "transaction": loads.transaction,
    "rebalance": loads.rebalance,
    **{f"{count} partitions": partial(loads.many_partitions, partitions=count) for count in (1_000, 10_000, 50_000)},
}
DEFAULT_LOADS = "^(?!50000 )"


def parse_arguments():
    parser = argparse.ArgumentParser(prog="just bench", description=__doc__.splitlines()[0], epilog="loads: " + "; ".join(LOADS))
    parser.add_argument("clusters", nargs="+", metavar="[NAME=]CLUSTER", help="a highwater binary, or HOST:PORT of a running cluster")
    parser.add_argument("--only", default=DEFAULT_LOADS, metavar="REGEX", help="the loads to run (default: all but 50000 partitions)")
    parser.add_argument("--runs", type=int, default=3, help="runs of each load on each cluster (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=10, help="measured time of a run (default: %(default)s)")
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


def run(load, where, seconds):
    """Returns the figures of one run. `None` if the load needs a local cluster."""
    is_local = Path(where).is_file()
    if load == SLOW_DISK and not is_local:
        return None
    with LocalCluster(Path(where).resolve(), has_slow_disk=load == SLOW_DISK) if is_local else Cluster(where) as cluster:
        return LOADS[load](cluster, seconds)


def as_text(value):
    return f"{value:,.0f}" if value >= 100 else f"{value:.2g}" if value < 1 else f"{value:.1f}"


def table(results, names):
    """Returns a table in Markdown, with the range of each figure."""
    rows = [["load", "figure", *results], ["---"] * (2 + len(results))]
    for load in names:
        for figure in dict.fromkeys(figure for runs in results.values() for one in runs.get(load, []) for figure in one):
            values = [sorted(one[figure] for one in runs.get(load, []) if figure in one) for runs in results.values()]
            rows.append([load, figure, *(" to ".join(dict.fromkeys(map(as_text, one[:1] + one[-1:]))) for one in values)])
    return "\n".join(f"| {' | '.join(row)} |" for row in rows)


def main():
    arguments = parse_arguments()
    arguments.output.mkdir(parents=True, exist_ok=True)
    results = {name: {} for name in arguments.clusters}
    conditions = {"cores": os.cpu_count(), "kernel": platform.release(), "librdkafka": confluent_kafka.libversion()[0], "seconds": arguments.seconds}
    for load in arguments.loads:
        for _ in range(arguments.runs):
            for name, where in arguments.clusters.items():
                if figures := run(load, where, arguments.seconds):
                    print(f"{load}: {name}:", ", ".join(f"{figure} {as_text(value)}" for figure, value in figures.items()), file=sys.stderr)
                    results[name].setdefault(load, []).append(figures)
                    (arguments.output / "results.json").write_text(json.dumps({"conditions": conditions, "results": results}, indent=1))
    charts.draw(results, BY_RATE, BY_PARTITIONS, arguments.output)
    print(table(results, arguments.loads))


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)
    except (confluent_kafka.KafkaException, AssertionError, RuntimeError, TimeoutError) as error:
        sys.exit(f"error: {error}")
