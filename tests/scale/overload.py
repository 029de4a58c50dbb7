"""Situations in which clients ask more of a broker than its container has."""

import contextlib
import selectors
import struct
import time

from nodes import MIB, Cluster, batch


def metadata_storm(binary):
    """1,000 clients ask for all of 4,000 partitions, again and again for 30 s. The broker has a fifth of a CPU."""
    with Cluster(binary, brokers=2) as cluster, selectors.DefaultSelector() as clients:
        starved, request = cluster.brokers[2], ("Metadata", 4, {"Topics": None})
        starved.limit_cpu(0.2)
        cluster.start()
        cluster.create("wide", [[1]] * 4000)
        cluster.create("t", [[2, 1]] * 300)
        connections = [starved.connect() for _ in range(1000)]
        for connection in connections:
            connection.send(*request)
            clients.register(connection.socket, selectors.EVENT_READ, connection)
        end, responses = time.monotonic() + 30, 0
        while time.monotonic() < end:
            for key, _ in clients.select(0.5):
                try:
                    key.data.read(struct.unpack(">i", key.data.read(4))[0])
                    key.data.send(*request)
                    responses += 1
                except OSError:
                    clients.unregister(key.fileobj)
        return {
            "healthy brokers fenced": len(cluster.fenced()),
            "responses": responses,
            "peak MiB": starved.resident_bytes(most=True) / MIB,
        }


def many_producers(binary):
    """40,000 producers each write one record to each of 32 partitions. The broker has 256 MiB."""
    partitions, at_once, states, peak = range(32), 100, 0, 0
    with Cluster(binary, brokers=1) as cluster:
        broker = cluster.brokers[1]
        broker.limit_memory(256 * MIB)
        cluster.start()
        cluster.create("t", [[1]] * len(partitions))
        writes, ids = broker.connect(), broker.connect()
        with contextlib.suppress(ConnectionError):
            for _ in range(40_000 // at_once):
                for _ in range(at_once):
                    ids.send("InitProducerId", 1, {"TransactionalId": None, "TransactionTimeoutMs": 60_000})
                for _ in range(at_once):
                    writes.send_records("t", partitions, batch(1, ids.receive(60)["ProducerId"]))
                assert all([writes.is_acknowledged() for _ in range(at_once)]), "a write was rejected"
                states, peak = states + at_once * len(partitions), broker.resident_bytes(most=True)
        return {
            "brokers killed": int(states < 40_000 * len(partitions)),
            "producer states created": states,
            "peak MiB": peak / MIB,
        }
