"""A release of the chart in the cluster of cluster.sh, and a producer that writes to it."""

import json
import os
import subprocess
import sys
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent
CHART = HERE.parents[1] / "deploy/chart"
NAMESPACE = "streams"
BOOTSTRAP = f"highwater.{NAMESPACE}.svc:9092"
TOPIC = "orders"
DEADLINE_S = 300


class Failed(Exception):
    pass


def expect(condition, message):
    if not condition:
        raise Failed(message)


def cluster(*args, **options):
    """Runs cluster.sh, and returns what it has printed."""
    done = subprocess.run(
        [HERE / "cluster.sh", *map(str, args)], capture_output=True, text=True, timeout=2 * DEADLINE_S, **options
    )
    expect(done.returncode == 0, f"{' '.join(map(str, args))}:\n{done.stdout}{done.stderr}")
    return done.stdout


def kubectl(*args, **options):
    return cluster("run", "kubectl", "--namespace", NAMESPACE, *args, **options)


def helm(command, values=None):
    """Installs or upgrades the release. Returns the notes."""
    Path("values.json").write_text(json.dumps(values or {}))
    options = ["--namespace", NAMESPACE, "--values", "values.json", "--timeout", f"{DEADLINE_S}s"]
    return cluster("run", "helm", command, "highwater", CHART, *options)


def highwater(*args, **options):
    """Runs a command in the pod of any broker that is ready."""
    return kubectl(
        "exec",
        "--stdin",
        "service/highwater",
        "--container",
        "highwater",
        "--",
        "/highwater",
        *args,
        **{"input": "", **options},
    )


def client(*args, **options):
    return cluster("run", sys.executable, HERE / "client.py", *args, **options)


def failure_of(call, *args):
    """Returns the message with which a call fails."""
    try:
        call(*args)
    except Failed as failure:
        return str(failure)
    raise Failed(f"{call.__name__}{args} has succeeded, and must not")


def wait_for(what, condition):
    """Waits until `condition` returns something true, and returns that. A command that fails counts as false."""
    deadline, last = time.monotonic() + DEADLINE_S, ""
    while time.monotonic() < deadline:
        try:
            if result := condition():
                return result
        except Failed as failure:
            last = f"; the last failure was {failure}"
        time.sleep(0.5)
    raise Failed(f"waited {DEADLINE_S} s for {what}{last}")


def pods():
    """The pods of brokers and controllers, by name."""
    found = kubectl(
        "get", "pods", "--selector", "app.kubernetes.io/component in (broker,controller)", "--output", "json"
    )
    return {pod["metadata"]["name"]: pod for pod in json.loads(found)["items"]}


def is_ready(pod):
    def is_ready_condition(condition):
        return (condition["type"], condition["status"]) == ("Ready", "True")

    return "deletionTimestamp" not in pod["metadata"] and any(
        map(is_ready_condition, pod["status"].get("conditions", []))
    )


def processes():
    """Identifies the process in each pod. Any restart changes that."""
    return {name: pod["status"]["containerStatuses"][0]["containerID"] for name, pod in pods().items()}


def describe():
    return json.loads(highwater("cluster", "describe", "--output", "json"))


def brokers():
    return {broker["id"]: broker for broker in describe()["brokers"]}


def wait_until_whole():
    """Waits until all pods are ready, and all replicas are in sync."""

    def is_whole():
        sets = json.loads(kubectl("get", "statefulsets", "--output", "json"))["items"]
        if sum(map(is_ready, pods().values())) != sum(found["spec"]["replicas"] for found in sets):
            return False
        now = describe()
        return now["under_replicated_partitions"] == now["offline_partitions"] == 0

    wait_for("ready pods and replicas in sync", is_whole)


def unplanned_fencings():
    """The events of brokers that were fenced without having asked for it."""
    events = [json.loads(line) for line in highwater("events", "--output", "json").splitlines()]
    fencings = [event for event in events if event["kind"] == "broker_fenced"]
    return {f"{event['at']} {event['text']}" for event in fencings if "it was shut down" not in event["text"]}


def evict(pod):
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
    kubectl(
        "create",
        "--raw",
        f"/api/v1/namespaces/{NAMESPACE}/pods/{pod}/eviction",
        "--filename",
        "-",
        input=json.dumps(eviction),
    )


def print_state():
    """Prints what helps to understand a failure."""
    commands = [["get", "pods", "--output", "wide"], ["get", "events", "--field-selector", "type=Warning"]]
    selector = ["--selector", "app.kubernetes.io/name=highwater"]
    for command in [["logs", *selector, "--all-containers", "--prefix", "--ignore-errors", "--tail", "8"], *commands]:
        try:
            print(kubectl(*command))
        except Failed as failure:
            print(failure)


class Load:
    """A producer with acks=all that writes until it is stopped."""

    def __init__(self):
        command = [HERE / "cluster.sh", "run", sys.executable, HERE / "client.py", "produce", BOOTSTRAP, "admin", TOPIC]
        with open("outcomes", "w") as outcomes, open("producer.log", "w") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=outcomes, stderr=log)

    def outcomes(self):
        # The last line may be incomplete.
        return [json.loads(line) for line in Path("outcomes").read_text().split("\n")[:-1]]

    def recent_log(self):
        return "\n".join(Path("producer.log").read_text().splitlines()[-12:])

    def outcomes_since(self, start):
        """Waits for the outcomes of all writes from `start` until now, and returns them."""
        end = time.monotonic()

        def complete():
            expect(self.process.poll() is None, f"the producer has ended: {Path('producer.log').read_text()}")
            outcomes = self.outcomes()
            later = [outcome["number"] for outcome in outcomes if outcome["sent_at"] > end]
            # A hundred further writes reach each partition.
            is_complete = len(later) >= 100 and sum(outcome["number"] < min(later) for outcome in outcomes) == min(
                later
            )
            return is_complete and [outcome for outcome in outcomes if outcome["sent_at"] >= start]

        return wait_for("the outcomes of the writes", complete)

    def stop(self):
        """Returns the numbers of the acknowledged records."""
        self.process.stdin.close()
        expect(self.process.wait(DEADLINE_S) == 0, f"the producer has failed: {Path('producer.log').read_text()}")
        return {outcome["number"] for outcome in self.outcomes() if not outcome["error"]}


def read_numbers(bootstrap=BOOTSTRAP, user="admin", password=None):
    environment = {**os.environ, "HIGHWATER_PASSWORD": password or os.environ["HIGHWATER_PASSWORD"]}
    return set(map(int, client("consume", bootstrap, user, TOPIC, env=environment).split()))
