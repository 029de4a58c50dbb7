"""Measures situations of production size on one machine, and prints a table in Markdown.

Fails if a count of the first binary is above its limit. Times are only reported. Needs Linux, root and a C compiler.
docs/reference/benchmarks.md describes the situations.
"""

import argparse
import re
import sys
import traceback
from pathlib import Path

import cloud_disks
import disks
import distance
import large_cluster
import large_groups
import overload
from figures import as_text, table

STEPS_WITHOUT_FSYNCS = "start", "start after a crash", "stop", "stop with new logs"
GROUP_LIMITS = {"groups that did not settle": 0, "heartbeats rejected": 0}
# Each situation takes a binary and returns figures. Beside it are the limits of those figures that are counts.
SITUATIONS = {
    "truncation": (disks.truncation, {"KiB read for each partition": 1024, "healthy brokers fenced": 0}),
    "start with 2 TiB": (disks.start_with_terabytes, {"after a crash: MiB read": 64, "after a crash: peak MiB": 256}),
    "stop and start": (
        disks.stop_and_start,
        {f"{step}: fsyncs for each replica": 0.1 for step in STEPS_WITHOUT_FSYNCS},
    ),
    "idempotent producer": (cloud_disks.idempotent_producer, {}),
    "small writes": (cloud_disks.small_writes, {}),
    "replay": (cloud_disks.replay, {}),
    "scrubbers": (cloud_disks.scrubbers, {}),
    "controllers 150 ms apart": (distance.distant_controllers, {"elections": 0}),
    "controllers with fsyncs of 1 s": (distance.slow_controllers, {"elections": 0}),
    "distant follower": (distance.distant_follower, {}),
    "200,000 partitions": (large_cluster.failures, {"snapshots sent for failovers": 0, "controller's peak MiB": 512}),
    "join over 10 Mbit/s": (large_cluster.slow_join, {"brokers left out": 0}),
    "1,000 members on 1,000 partitions": (large_groups.thousand_members, GROUP_LIMITS),
    "500 members on 5,000 partitions": (large_groups.five_thousand_partitions, GROUP_LIMITS),
    "metadata storm": (overload.metadata_storm, {"healthy brokers fenced": 0}),
    "a producer for each request": (overload.many_producers, {"brokers killed": 0}),
}


def parse_arguments():
    parser = argparse.ArgumentParser(
        prog="just scale", description=__doc__.splitlines()[0], epilog="situations: " + "; ".join(SITUATIONS)
    )
    parser.add_argument("binaries", nargs="+", metavar="NAME=BINARY", type=lambda word: word.split("=", 1))
    parser.add_argument("--only", default="", metavar="REGEX", help="the situations to run (default: all)")
    parser.add_argument(
        "--runs", type=int, default=1, help="runs of each situation with each binary (default: %(default)s)"
    )
    arguments = parser.parse_args()
    for words in arguments.binaries:
        if len(words) != 2 or not Path(words[1]).is_file():
            parser.error(f"{'='.join(words)} is not NAME=BINARY")
    arguments.situations = [name for name in SITUATIONS if re.search(arguments.only, name)]
    if not arguments.situations:
        parser.error(f"no situation matches {arguments.only}")
    return arguments


def main():
    arguments = parse_arguments()
    results, faults = {name: {} for name, _ in arguments.binaries}, []
    for situation in arguments.situations * arguments.runs:
        measure, limits = SITUATIONS[situation]
        for number, (name, binary) in enumerate(arguments.binaries):
            try:
                figures = measure(Path(binary).resolve())
                print(
                    f"{situation}: {name}:",
                    "; ".join(f"{label} {as_text(value)}" for label, value in figures.items()),
                    file=sys.stderr,
                )
                results[name].setdefault(situation, []).append(figures)
                found = [f"{label} is above {limit}" for label, limit in limits.items() if figures[label] > limit]
            except Exception as error:
                traceback.print_exc()
                found = [str(error)]
            if number == 0:
                faults += [f"error: {situation}: {fault}" for fault in found]
    print(table(results, arguments.situations), flush=True)
    return "\n".join(faults) or 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
