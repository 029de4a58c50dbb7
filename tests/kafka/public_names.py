"""Lists the names on which users can rely: settings, configs, metrics, and the JSON fields of stable commands.

Usage: tests/python/run.sh tests/kafka/public_names.py path/to/highwater tests/releases/names.txt

A release records its names in that file, and test_public_names.py checks that later builds still have them.
"""

import contextlib
import json
import re
import sys
import tempfile
from pathlib import Path

import confluent_kafka

from cluster import SOON_S, Cluster, until

ROOT = Path(__file__).resolve().parents[2]
DEPRECATED = "  # deprecated"
# Other tests compare these pages with the code. The first column of their tables has the names.
PAGES = {"setting": "settings.md", "cluster-config": "cluster-configs.md", "topic-config": "topic-configs.md"}
# Each command, with arguments that make it print something in the cluster of `staged`. All can be repeated.
COMMANDS = {
    "topic create": "orders --if-not-exists",
    "topic list": "",
    "topic describe": "orders",
    "topic alter": "orders --config retention.ms=600000",
    "group list": "",
    "group describe": "billing",
    "group reset-offsets": "audit orders --to beginning",
    "transaction list": "",
    "transaction describe": "payer",
    "cluster describe": "",
    "cluster ok-to-stop": "1",
    "cluster config get": "",
    "explain": "",
    "events": "--topic orders",
    "client list": "",
    "user list": "",
    "acl list": "",
    "quota list": "",
}


def internal_settings():
    """Yields the settings that no page lists. A configuration that names one must still start."""
    table = (ROOT / "crates/settings/src/table.rs").read_text()
    for section, entries in re.findall(r"^    \[(\w+)\] \w+ \{$(.*?)^    \}$", table, re.MULTILINE | re.DOTALL):
        yield from (f"{section}.{key}" for key in re.findall(r"^ +(\w+): .*, internal: true;$", entries, re.MULTILINE))


def documented_names():
    names = {f"setting {name}" for name in internal_settings()}
    for kind, page in PAGES.items():
        text = (ROOT / "docs/reference" / page).read_text()
        names |= {f"{kind} {name}" for name in re.findall(r"^\| `([a-z0-9_.]+)` \|", text, re.MULTILINE)}
    families = (ROOT / "crates/metrics/src/families.rs").read_text().split("#[cfg(test)]")[0]
    return names | {f"metric {name}" for name in re.findall(r'"(highwater_\w+)"', families)}


def fields(value, path=""):
    """Yields the path of each field in a JSON value, as jq writes it."""
    if isinstance(value, list):
        for element in value:
            yield from fields(element, f"{path}[]")
    elif isinstance(value, dict):
        for name, inner in value.items():
            yield f"{path}.{name}"
            yield from fields(inner, f"{path}.{name}")


def json_names(cluster):
    outputs = {
        command: cluster.command(*command.split(), *arguments.split(), "-o", "json", fails="ok-to-stop" in command)
        for command, arguments in COMMANDS.items()
    }
    outputs["consume"] = cluster.command("consume", "orders", "--from-beginning", "--max=1", "--format=json")
    # This command prints one object on each line.
    outputs["events"] = f"[{','.join(outputs['events'].splitlines())}]"
    return {f"json {command}: {path}" for command, text in outputs.items() for path in fields(json.loads(text))}


@contextlib.contextmanager
def staged(binary, directory):
    """Yields a cluster with a record, a member, an open transaction, a user, an ACL, a quota and a stopped broker."""
    cluster = Cluster(binary, directory, settings=["security.super_users=User:ANONYMOUS"])
    with cluster:
        cluster.start()
        cluster.command("topic", "create", "orders", "-p", 1, "-r", 3)
        cluster.command("produce", "orders", "--key", "k", "--value", "v", "--header", "h=1")
        cluster.command("user", "create", "alice", stdin="a long secret")
        cluster.command("acl", "create", "--allow", "User:alice", "--topic", "orders", "--operation", "read")
        cluster.command("quota", "set", "--for-user", "alice", "producer_byte_rate=1000000")
        settings = {"bootstrap.servers": cluster.kafka, "log_level": 0}
        member = confluent_kafka.Consumer({**settings, "group.id": "billing", "auto.offset.reset": "earliest"})
        member.subscribe(["orders"])
        member.commit(until("a record", lambda: member.poll(0.1)), asynchronous=False)
        payer = confluent_kafka.Producer({**settings, "transactional.id": "payer", "transaction.timeout.ms": 600_000})
        payer.init_transactions(SOON_S)
        payer.begin_transaction()
        payer.produce("orders", b"open")
        assert payer.flush(SOON_S) == 0
        cluster.brokers[3].stop()
        until("a finding", lambda: json.loads(cluster.command("explain", "-o", "json"))["findings"])
        with contextlib.closing(member):
            yield cluster


def main(binary, path):
    """Rewrites the file. Names keep their mark as deprecated."""
    path = Path(path)
    marked = {line.removesuffix(DEPRECATED) for line in path.read_text().splitlines() if line.endswith(DEPRECATED)}
    with tempfile.TemporaryDirectory() as directory, staged(Path(binary).resolve(), Path(directory)) as cluster:
        names = documented_names() | json_names(cluster)
    path.write_text("".join(f"{name}{DEPRECATED if name in marked else ''}\n" for name in sorted(names)))


if __name__ == "__main__":
    main(*sys.argv[1:])
