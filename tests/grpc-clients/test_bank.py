"""The bank of docs/guides/python-client.md applies each transfer once while it and its brokers are killed."""

import contextlib
import itertools
import json
import re
import threading
from pathlib import Path

from cluster import Cluster, until
from generated import highwater_client
from links import spawn
from styles import program

GUIDE = Path(__file__).resolve().parents[2] / "docs/guides/python-client.md"
[BANK] = [code for code in re.findall(r"^```python\n(.*?)^```$", GUIDE.read_text(), re.M | re.S) if "def run_" in code]
# The bank begins at the first address, so that the test knows which broker to kill.
MAIN = """
import sys, highwater_client
client = highwater_client.Client(sys.argv[1])
client._brokers._addresses = sys.argv[1].split(",")
run_bank(client)
"""


def test_each_transfer_is_applied_once(binary, tmp_path):
    settings = ["broker.group_heartbeat_interval_ms=200"]
    settings += [f"broker.{kind}_topic_partitions=3" for kind in ("offsets", "transaction")]
    with Cluster(binary, tmp_path / "data", settings=settings) as cluster, contextlib.ExitStack() as banks:
        cluster.start()
        client, is_over, amounts = highwater_client.Client(cluster.bootstrap), threading.Event(), []
        for topic in "transfers", "balances":
            client.create_topic(topic, 1)

        def transfer():
            for cents in itertools.count(1):
                client.send("transfers", json.dumps({"from": "alice", "to": "bob", "cents": cents}))
                amounts.append(cents)
                if is_over.wait(0.005):
                    return

        def wait_for_the_bank():
            count = len(amounts)
            balances = client.read("balances", follow=True, idle_timeout=60)
            assert len(list(itertools.islice(balances, 2 * count))) == 2 * count

        customer = spawn(transfer)
        until("a transfer", lambda: amounts)
        for broker in None, None, cluster.brokers[1], None, cluster.brokers[cluster.leader("balances")]:
            with program(BANK + MAIN, cluster.bootstrap) as bank:
                wait_for_the_bank()
                if broker:
                    until("a healthy cluster", cluster.is_healthy)
                    broker.kill()
                    count = len(amounts)
                    until("further transfers", lambda: len(amounts) > count + 10)
                    wait_for_the_bank()
                    broker.start()
                assert bank.poll() is None
        banks.enter_context(program(BANK + MAIN, cluster.bootstrap))
        is_over.set()
        customer.join()
        client.flush()
        wait_for_the_bank()
        until("no lag", lambda: client.lag("bank") == 0)
        expected = [pair for total in itertools.accumulate(amounts) for pair in ((b"alice", -total), (b"bob", total))]
        assert [(record.key, int(record.value)) for record in client.read("balances")] == expected
        client.close()
