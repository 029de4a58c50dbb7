"""Situations in which nodes wait long for each other."""

import time

from nodes import MIB, Cluster, batch, seconds_until, until

ROUND_TRIP_S = 0.15


def create_and_fail_over(cluster):
    elections, began = cluster.elections(), time.monotonic()
    cluster.create("t", [[3, 1, 2]])
    created = time.monotonic() - began
    cluster.brokers[3].kill()
    moved = seconds_until("a new leader", lambda: cluster.partitions("t")[0]["LeaderId"] in (1, 2))
    return {"s to create a topic": created, "s until a new leader": moved, "elections": cluster.elections() - elections}


def distant_controllers(binary):
    """Three controllers are 150 ms from each other and from the brokers. A topic is created, and its leader dies."""
    with Cluster(binary, controllers=3, has_links=True) as cluster:
        for node in cluster.controllers:
            node.link.round_trip_s = ROUND_TRIP_S
        cluster.start()
        return create_and_fail_over(cluster)


def slow_controllers(binary):
    """The same on a LAN, where each fsync of a controller takes a second."""
    with Cluster(binary, controllers=3) as cluster:
        for node in cluster.controllers:
            node.slow_disk(1000)
        cluster.start()
        return create_and_fail_over(cluster)


def distant_follower(binary):
    """A follower that is 150 ms from the leader fetches 256 MiB of one partition that it has missed."""
    missed = 256 * MIB
    with Cluster(binary, has_links=True) as cluster:
        cluster.start()
        leader, follower = cluster.brokers[1], cluster.brokers[3]
        cluster.create("t", [[1, 2, 3]])
        follower.stop()
        leader.connect().produce("t", [0], batch(MIB // 16), times=missed // MIB * 16)
        leader.link.round_trip_s = ROUND_TRIP_S
        follower.start()

        def fetched():
            return sum(path.stat().st_size for path in follower.segments())

        # Fetches start small, so the rate is that of the later part.
        until("the first part", lambda: fetched() > missed / 4, pause_s=0.005)
        before = fetched()
        took = seconds_until("the rest", lambda: fetched() > missed, within_s=300, pause_s=0.005)
        return {"MiB for each round trip": (missed - before) / MIB / (took / ROUND_TRIP_S)}
