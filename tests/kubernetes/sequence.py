"""Installs the chart with its default values, and writes and reads records. run.sh starts it in an empty directory.

With --all, it takes the steps in STEPS while a producer writes. The test fails if an acknowledged record is lost, if a
running broker is fenced, or if a write fails. In a planned step, it also fails if a write takes more than 2 s.
"""

import json
import os
import re
import sys
import time

from release import (
    BOOTSTRAP,
    NAMESPACE,
    TOPIC,
    Failed,
    Load,
    brokers,
    client,
    cluster,
    describe,
    evict,
    expect,
    failure_of,
    helm,
    highwater,
    is_ready,
    kubectl,
    pods,
    print_state,
    processes,
    read_numbers,
    unplanned_fencings,
    wait_for,
    wait_until_whole,
)
from store import TIER, start_store

PLANNED_WRITE_MAX_S = 2
# The address of node 1.
MACHINE = "10.99.0.11"
# The records of the tiered topic: 4 MB.
ARCHIVE = "".join(f"{number:09999}\n" for number in range(400))
# The values of all upgrades. They change the pods of both roles.
VALUES = {
    "brokers": {
        "rackFrom": "nodeLabel",
        # A broker with an empty volume needs some time to catch up.
        "settings": {
            "broker.cache_bytes": "1MiB",
            "broker.move_bytes_per_second_max": 1048576,
            "broker.retention_interval_ms": 1000,
        },
    },
    "controllers": {"settings": {"controller.default_partitions": 3}},
    "external": {"enabled": True, "host": MACHINE},
    "tier": TIER,
    "topics": [{"name": "ballast", "partitions": 3, "configs": {"retention.ms": 604800000}}],
    "users": [
        {
            "name": "billing",
            "passwordSecret": {"name": "billing"},
            "acls": [f"--consumer --topic {TOPIC} --group check"],
        }
    ],
}


def with_replicas(role, count):
    return {**VALUES, role: {**VALUES[role], "replicas": count}}


def expect_racks_from_zones():
    machines = {name: pod["spec"]["nodeName"] for name, pod in pods().items()}
    for number, broker in brokers().items():
        zone = machines[f"highwater-broker-{number}"].replace("node", "zone")
        expect(broker["rack"] == zone, f"broker {number} is in {zone}, and has the rack {broker['rack']}")


def install():
    kubectl("create", "namespace", NAMESPACE)
    kubectl("label", "namespace", NAMESPACE, "pod-security.kubernetes.io/enforce=restricted")
    notes = helm("install")
    # The commands of the notes fetch the CA and the password, and connect with both.
    commands = re.findall(r"^  (.*(?:get secret|topic list).*)$", notes, re.M)
    expect(len(commands) == 3, f"the notes do not say how to connect:\n{notes}")
    script = ['highwater() { "$HIGHWATER" "$@" --timeout 60 >&2; }', *commands, 'echo -n "$HIGHWATER_PASSWORD"']
    os.environ["HIGHWATER_PASSWORD"] = cluster("run", "bash", "-euo", "pipefail", "-c", "\n".join(script))
    for name in ["highwater", f"highwater.{NAMESPACE}", f"highwater.{NAMESPACE}.svc.cluster.local"]:
        client("serial", *BOOTSTRAP.split(":"), name)
    expect_racks_from_zones()
    highwater("topic", "create", TOPIC, "--partitions", 12, "--timeout", 60)


def rolling_upgrade():
    before = processes()
    kubectl("create", "secret", "generic", "billing", "--from-literal", "password=correct-horse")
    start_store()
    helm("upgrade", VALUES)
    expect(not before.items() & processes().items(), "the upgrade has not restarted all pods")
    expect_racks_from_zones()
    expect(read_numbers(f"{MACHINE}:30091", "billing", "correct-horse"), "a client outside reads nothing")


def expect_archive():
    read = highwater("consume", "archive", "--from-beginning", "--until-end", "--format", "%v", "--timeout", 60)
    expect(
        read == ARCHIVE, f"the tiered topic has {len(read)} bytes that differ from the {len(ARCHIVE)} that were written"
    )


def tiered_storage():
    configs = ["remote.storage.enable=true", "local.retention.bytes=1", "segment.bytes=1048576"]
    highwater(
        "topic", "create", "archive", "--partitions", 1, *(f"--config={config}" for config in configs), "--timeout", 60
    )
    highwater("produce", "archive", "--timeout", 60, input=ARCHIVE)

    def status():
        return json.loads(highwater("tier", "status", "archive", "--output", "json"))[0]

    wait_for("records that are only in the bucket", lambda: status().get("local_start_offset"))
    expect_archive()


def rejected_upgrades():
    before = processes()
    for role, count, reason in [
        ("controllers", 5, "set controllers.replicas to 3"),
        ("brokers", 2, "broker 3 can't be removed"),
    ]:
        failure = failure_of(helm, "upgrade", with_replicas(role, count))
        expect(reason in failure, f"Helm does not say why {count} {role} are rejected: {failure}")
    failure = failure_of(helm, "upgrade", {"tls": {"source": "none"}})
    expect("can't switch TLS off" in failure, f"Helm does not say why TLS must stay on: {failure}")
    expect(processes() == before, "a rejected upgrade has changed pods")


def eviction():
    # Leadership moves to a broker that has just got a new address.
    kubectl("delete", "pod", "highwater-broker-2")
    wait_for("the eviction of broker 1", lambda: evict("highwater-broker-1") or True)
    wait_until_whole()
    machine = pods()[f"highwater-controller-{describe()['active_controller']}"]["spec"]["nodeName"]
    kubectl("drain", machine, "--delete-emptydir-data")
    kubectl("uncordon", machine)


def replace_volume(pod):
    kubectl("delete", "persistentvolumeclaim", f"data-{pod}", "--wait=false")
    kubectl("delete", "pod", pod)


def loss_of_volumes():
    highwater("produce", "ballast", "--timeout", 60, input=("x" * 9999 + "\n") * 3000)
    replace_volume("highwater-broker-2")
    wait_for(
        "a broker 2 that serves",
        lambda: kubectl("exec", "highwater-broker-2", "--", "/highwater", "health", "127.0.0.1:9091") == "",
    )
    failure = failure_of(evict, "highwater-broker-1")
    expect("disruption budget" in failure, failure)
    wait_for("a ready broker 2", lambda: is_ready(pods()["highwater-broker-2"]))
    expect(describe()["under_replicated_partitions"] == 0, "broker 2 is ready before it is in sync")

    controller = f"highwater-controller-{describe()['active_controller']}"
    replace_volume(controller)
    wait_for(f"a ready {controller}", lambda: controller in (now := pods()) and is_ready(now[controller]))
    expect("votes from here on" in kubectl("logs", controller), f"{controller} is ready before it votes")


def loss_of_a_machine():
    """Returns the broker that may be fenced."""
    machines = {name: pod["spec"]["nodeName"] for name, pod in pods().items()}
    active = machines[f"highwater-controller-{describe()['active_controller']}"]
    # The producer needs node 1. The worst machine to lose also has the active controller.
    candidates = [number for number in brokers() if machines[f"highwater-broker-{number}"] != "node-1"]
    broker = max(candidates, key=lambda number: machines[f"highwater-broker-{number}"] == active)
    machine = machines[f"highwater-broker-{broker}"].removeprefix("node-")
    wait_for(f"partitions that broker {broker} leads", lambda: brokers()[broker]["leads"] > 0)
    fenced_before = unplanned_fencings()
    cluster("node-off", machine)
    wait_for("Kubernetes to notice the loss", lambda: not is_ready(pods()[f"highwater-broker-{broker}"]))
    wait_for(f"the fencing of broker {broker}", lambda: unplanned_fencings() - fenced_before)
    cluster("node-on", machine)
    return broker


def loss_of_all_controllers():
    """The brokers stay ready, for longer than the liveness probe needs to restart a pod."""
    before = {name: process for name, process in processes().items() if "-broker-" in name}
    kubectl("scale", "statefulset/highwater-controller", "--replicas=0")
    wait_for("the end of the controllers", lambda: pods().keys() == before.keys())
    end = time.monotonic() + 70
    while time.monotonic() < end:
        expect(all(map(is_ready, pods().values())), "a broker is not ready without controllers")
        time.sleep(2)
    expect(processes() == before, "a broker was restarted without controllers")
    kubectl("scale", "statefulset/highwater-controller", "--replicas=3")


def scale_to(count):
    before = processes()
    helm("upgrade", with_replicas("brokers", count))
    expect(list(brokers()) == list(range(1, count + 1)), f"the cluster has the brokers {list(brokers())}")
    kept = [(name, process) for name, process in processes().items() if name != "highwater-broker-4"]
    expect(set(kept) <= before.items(), "scaling has restarted pods")


def scale_up():
    scale_to(4)
    wait_for("partitions that broker 4 leads", lambda: brokers()[4]["leads"] > 0)


def scale_down():
    scale_to(3)


def renewal():
    def serials():
        ports = {"broker": 9092, "controller": 9093}
        hosts = {f"{name}.{NAMESPACE}.svc": ports[name.split("-")[1]] for name in before}
        return {client("serial", host, port, host) for host, port in hosts.items()}

    before = processes()
    old = serials()
    kubectl(
        "annotate",
        "secret",
        "highwater-broker-tls",
        "highwater-controller-tls",
        "--overwrite",
        "highwater/renew-at=2020-01-01T00:00:00Z",
    )
    kubectl("create", "job", "renew-now", "--from", "cronjob/highwater-renew")
    wait_for("new certificates on all nodes", lambda: not serials() & old)
    expect(processes() == before, "the renewal has restarted pods")


def scale_up_on_the_old_volume():
    scale_up()


STEPS = [
    rolling_upgrade,
    tiered_storage,
    rejected_upgrades,
    eviction,
    loss_of_volumes,
    loss_of_a_machine,
    scale_up,
    scale_down,
    renewal,
    scale_up_on_the_old_volume,
    loss_of_all_controllers,
]


def take_step(step, load):
    """Returns the promises that were broken."""
    start, fenced_before = time.monotonic(), unplanned_fencings()
    lost_broker = step()
    wait_until_whole()
    outcomes = load.outcomes_since(start)
    slowest = max(outcome["seconds"] for outcome in outcomes)
    print(
        f"{step.__name__}: {time.monotonic() - start:.0f} s, {len(outcomes)} writes, the slowest took {slowest:.2f} s"
    )
    broken = [event for event in unplanned_fencings() - fenced_before if f"broker {lost_broker} " not in event]
    broken += {f"a write has failed: {outcome['error']}" for outcome in outcomes if outcome["error"]}
    if lost_broker is None and slowest > PLANNED_WRITE_MAX_S:
        broken.append(f"a write took {slowest:.2f} s; the producer has logged:\n{load.recent_log()}")
    return [f"{step.__name__}: {promise}" for promise in broken]


def main(takes_all_steps):
    start = time.monotonic()
    install()
    print(f"install: {time.monotonic() - start:.0f} s")
    load = Load()
    load.outcomes_since(start)
    broken = [promise for step in STEPS if takes_all_steps for promise in take_step(step, load)]
    acknowledged = load.stop()
    if takes_all_steps:
        # The volumes and the Secrets outlive the release.
        cluster("run", "helm", "uninstall", "highwater", "--namespace", NAMESPACE, "--cascade", "foreground", "--wait")
        helm("install", with_replicas("brokers", 4))
        expect_archive()
    lost = acknowledged - read_numbers()
    expect(acknowledged and not lost, f"{len(lost)} of {len(acknowledged)} acknowledged records are lost")
    print(f"all {len(acknowledged)} acknowledged records were read")
    expect(not broken, "\n".join(broken))


if __name__ == "__main__":
    try:
        main(sys.argv[1:] == ["--all"])
    except Failed as failure:
        print_state()
        sys.exit(f"FAILED: {failure}")
