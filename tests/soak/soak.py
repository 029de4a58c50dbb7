"""Checks that the resources of three nodes level off while clients, topics, groups and transactions come and go.

Writes samples.csv as it goes, and keeps the nodes' logs and data. docs/internals/verification.md describes the soak.
"""

import argparse
import csv
import faulthandler
import json
import os
import shutil
import sys
import threading
import time
import traceback
from pathlib import Path

from cluster import combined_nodes, disk_usage, reserve_ports, until
from verdict import floors, is_compacted, levels_off
from workloads import PAUSES_S, STEADY_TOPICS, Clients, Runner

MIB = 1 << 20
SAMPLE_INTERVAL_S = 15
STALL_S = 300
# A busy machine lets a few rounds time out.
FAILED_ROUNDS_MAX = 0.02
# Brokers remember a client for up to 20 minutes. The verdict ignores the first third of a run, which must cover that
# time.
VERDICT_MINUTES_MIN = 60
# The metadata remembers this many deleted topics, and a controller 16,384 records. The workloads would take hours to
# reach these limits.
REMEMBERED_TOPICS = 10_000
INTERNAL_TOPICS = {"offsets_topic_mib": "__consumer_offsets", "transactions_topic_mib": "__transaction_state"}
# `BrokerConfig::internal_segment_bytes`
INTERNAL_SEGMENT_MIB = 16
# The figures of a node, each with the rise that does not count. The internal topics keep tombstones for a day.
NOISE = {
    "memory_mib": 2,
    "descriptors": 5,
    "threads": 3,
    "data_mib": 1,
    "data_files": 20,
    "sled_mib": 1,
} | dict.fromkeys(INTERNAL_TOPICS, 4)
SETTINGS = {
    # Long timeouts tolerate a busy machine. Snapshots are frequent, so that the Raft log is truncated many times.
    "controller": {
        "heartbeat_ms": 500,
        "election_timeout_min_ms": 3000,
        "election_timeout_max_ms": 6000,
        "session_timeout_ms": "15s",
        "snapshot_interval_entries": 200,
    },
    # Whatever has a limit or an expiration reaches it within minutes.
    "broker": {
        "sync_time_max_ms": "10s",
        "cache_bytes": "2MiB",
        "journal_bytes": "4MiB",
        "retention_interval_ms": "10s",
        "offsets_topic_partitions": 1,
        "transaction_topic_partitions": 1,
        "offsets_retention_ms": "1m",
        "transactional_id_expiration_ms": "1m",
        "group_initial_rebalance_delay_ms": 0,
    },
}


def parse_arguments():
    parser = argparse.ArgumentParser(prog="tests/soak/run.sh", description=__doc__.splitlines()[0])
    parser.add_argument("binary", type=os.path.abspath)
    parser.add_argument(
        "--minutes",
        type=float,
        default=120,
        help=f"default: %(default)s; less than {VERDICT_MINUTES_MIN} judges no growth",
    )
    parser.add_argument("--output", type=Path, default=Path("target/soak"), metavar="DIR", help="default: %(default)s")
    return parser.parse_args()


def start_cluster(binary, directory):
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    nodes = combined_nodes(binary, directory, reserve_ports(10))
    for node in nodes.values():
        for section, settings in SETTINGS.items():
            node.configure(section, **settings)
        node.start()
    until("three brokers", lambda: all(node.is_ready() for node in nodes.values()))
    return nodes


def sample(node, internal_logs):
    """`internal_logs` has the name of a log's directory for each internal topic.

    The data directory counts without them.
    """
    process, data = Path(f"/proc/{node.process.pid}"), node.directory / "broker"
    internal = {figure: disk_usage(data / name)[0] / MIB for figure, name in internal_logs.items()}
    data_bytes, data_files = disk_usage(data)
    return internal | {
        "memory_mib": node.resident_bytes() / MIB,
        "descriptors": len(os.listdir(process / "fd")),
        "threads": len(os.listdir(process / "task")),
        "data_mib": data_bytes / MIB - sum(internal.values()),
        "data_files": data_files,
        "sled_mib": disk_usage(node.directory / "controller")[0] / MIB,
    }


def watch(nodes, runners, internal_logs, minutes, path):
    """Returns the samples of each node. Fails as soon as a node exits or a workload stalls."""
    samples, began = {number: [] for number in nodes}, time.monotonic()
    with open(path, "w", buffering=1) as file:
        rows = csv.DictWriter(file, ["seconds", "node", "cpu_s", *NOISE])
        rows.writeheader()
        while (seconds := time.monotonic() - began) < 60 * minutes or len(samples[1]) < 3:
            # A client that deadlocks with the interpreter's lock stops this thread too.
            faulthandler.dump_traceback_later(STALL_S, exit=True)
            for number, node in nodes.items():
                node.check_running()
                samples[number].append(sample(node, internal_logs))
                row = {"seconds": round(seconds), "node": number, "cpu_s": node.cpu_seconds()} | samples[number][-1]
                rows.writerow({name: round(value, 2) for name, value in row.items()})
            for runner in runners:
                assert time.monotonic() - runner.last_round_at < STALL_S, (
                    f"{runner.name} has finished no round for {STALL_S} s"
                )
            time.sleep(SAMPLE_INTERVAL_S)
    return samples


def is_bounded(figure, values, noise):
    return is_compacted(values, INTERNAL_SEGMENT_MIB, noise) if figure in INTERNAL_TOPICS else levels_off(values, noise)


def report(samples, runners, judges_growth):
    """Prints the floors of each figure, and the rounds of each workload. Returns what has failed."""
    failed = []
    print(f"{'floor of each third':24}" + "".join(f"{f'node {number}':>26}" for number in samples))
    for figure, noise in NOISE.items():
        series = {number: [one[figure] for one in all_of_node] for number, all_of_node in samples.items()}
        print(
            f"{figure:24}"
            + "".join(f"{' '.join(f'{floor:6.1f}' for floor in floors(values)):>26}" for values in series.values())
        )
        failed += [
            f"{figure} of node {number} grows"
            for number, values in series.items()
            if judges_growth and not is_bounded(figure, values, noise)
        ]
    for runner in runners:
        print(f"{runner.name:24}{runner.rounds:6} rounds, {runner.failures} failed")
        if runner.failures > FAILED_ROUNDS_MAX * runner.rounds or not runner.rounds:
            failed.append(f"{runner.name} has failed too often")
    return failed


def main():
    arguments = parse_arguments()
    nodes = start_cluster(arguments.binary, arguments.output / "nodes")
    clients = Clients(arguments.binary, [node.kafka for node in nodes.values()])
    for name, configs in STEADY_TOPICS.items():
        clients.create_topic(name, configs)
    clients.create_and_delete_topics(REMEMBERED_TOPICS)
    runners = [Runner(workload, clients) for workload in PAUSES_S]
    for runner in runners:
        threading.Thread(target=runner.run, daemon=True).start()
    until(
        "the internal topics",
        lambda: set(INTERNAL_TOPICS.values()) <= set(clients.admin.list_topics(timeout=10).topics),
    )
    described = {
        figure: json.loads(clients.command("topic", "describe", name, "--output", "json"))
        for figure, name in INTERNAL_TOPICS.items()
    }
    internal_logs = {figure: f"{topic['topic_id']}-0" for figure, topic in described.items()}
    samples = watch(nodes, runners, internal_logs, arguments.minutes, arguments.output / "samples.csv")
    judges_growth = arguments.minutes >= VERDICT_MINUTES_MIN
    failed = report(samples, runners, judges_growth)
    assert not failed, "; ".join(failed)
    print("passed: all figures level off" if judges_growth else "passed, but the run was too short to judge growth")


if __name__ == "__main__":
    exit_code = 1
    try:
        main()
        exit_code = 0
    except (Exception, KeyboardInterrupt):
        traceback.print_exc()
    sys.stdout.flush()
    # A normal exit would wait for the clients' threads. The nodes end when their standard input closes.
    os._exit(exit_code)
