"""Many consumers that wait for records.

They must cost almost nothing while they wait, and wake up when records come.
"""

import resource

from clients import Confluent, Record
from cluster import until
from test_bad_input import RawConnection, fetch

CONSUMERS = 500
# For a connection and its request. Both the broker and the client have buffers for it.
MORE_BYTES_EACH_MAX = 64 << 10


def test_long_polls_cost_nothing_while_they_wait_and_end_with_the_first_record(cluster, new_topic):
    wanted = CONSUMERS + 200
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(wanted, hard)), hard))
    topic, other = new_topic(), new_topic()
    broker = cluster.brokers[cluster.leader(topic)]
    bell = RawConnection(cluster.brokers[cluster.leader(other)].kafka)

    def while_polls_end(count):
        """The CPU time that the broker uses while `count` polls of 0.1 s end without a record."""
        before = broker.cpu_seconds()
        for _ in range(count):
            bell.send(fetch(other, 100))
            assert bell.next_response()
        return broker.cpu_seconds() - before

    def begun():
        return broker.metric("highwater_kafka_requests_total", api="Fetch")

    alone = while_polls_end(30)
    memory, requests = broker.forget_peak(), begun()
    waiting = [RawConnection(broker.kafka) for _ in range(CONSUMERS)]
    for it in waiting:
        it.send(fetch(topic, 600_000))
    until("all of them waiting", lambda: begun() >= requests + CONSUMERS)
    with_them = while_polls_end(30)
    print(f"CPU seconds in 3 s: {alone:.2f} without, {with_them:.2f} with {CONSUMERS} that wait")
    # If each waiting request was checked only ten times a second, this would take more than a second.
    assert with_them < alone + 0.3
    each = (broker.resident_bytes(most=True) - memory) / CONSUMERS
    print(f"{each / 1024:.1f} KiB of memory each")
    assert each < MORE_BYTES_EACH_MAX
    Confluent(cluster.kafka).produce(topic, [Record(b"wakes all", partition=0)])
    for it in waiting:
        assert b"wakes all" in it.next_response()
        it.close()
