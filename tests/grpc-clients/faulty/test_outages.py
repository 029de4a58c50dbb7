"""gRPC clients of a cluster in which a broker shuts down or is killed."""

from grpc import StatusCode

from calls import Member, connect, error_of, fails_with, failure_of, publish_request, suspended, values_of
from cluster import SOON_S, until
from workers import create_queue, join_queue

VICTIM, SURVIVOR, THIRD = 1, 2, 3
LED_BY_VICTIM, LED_BY_SURVIVOR = [[VICTIM, SURVIVOR, THIRD]], [[SURVIVOR, THIRD, VICTIM]]


def test_graceful_shutdown(cluster):
    """The broker ends every kind of stream, rejects new calls, and responds to the requests that it has accepted."""
    broker = cluster.brokers[VICTIM]
    client = connect(broker.kafka)
    create_queue(client, "idle", [b"one"], LED_BY_SURVIVOR)
    reader, member, worker = (
        client.follow("idle"),
        Member(client, 1, "idle-readers", ["idle"]),
        join_queue(client, "idle"),
    )
    member.next_record()
    worker.expect(b"one", 1)
    client.create_topic("draining", [[SURVIVOR], [THIRD]])
    requests, stream = client.publish_stream(publish_request("draining", b"first", partition=1))
    request = publish_request("draining", b"accepted")
    request.records.add(partition=1, value=b"pending")

    def assert_shutting_down(call):
        error = fails_with(call, StatusCode.UNAVAILABLE, "ERROR_CODE_BROKER_SHUTTING_DOWN")
        assert error.retriable and not error.outcome_unknown, error

    # The broker does not exit while it waits for the controller to move its leaderships.
    with suspended(cluster.controller):
        with suspended(cluster.brokers[THIRD]):
            requests.put(request)
            unary = client.Publish.future(request, timeout=SOON_S)
            client.first_values("draining", 2)
            broker.process.terminate()
            assert_shutting_down(lambda: list(reader))
            assert_shutting_down(lambda: client.publish("draining", b"rejected"))
        for response in unary.result(), next(stream):
            assert [result.HasField("offset") for result in response.results] == [True, True], response
    for call in member.read_to_end, lambda: list(worker.call), lambda: next(stream):
        assert_shutting_down(call)
    assert broker.process.wait(SOON_S) == 0
    stored = values_of(connect(cluster.brokers[SURVIVOR].kafka).read("draining"))
    assert sorted(stored) == [b"accepted", b"accepted", b"first", b"pending", b"pending"], stored
    broker.start()
    until("a healthy cluster", lambda: VICTIM in cluster.online() and cluster.is_healthy())


def assert_breaks(call):
    failure = failure_of(call)
    assert failure.code() == StatusCode.UNAVAILABLE and error_of(failure) is None, failure


def subscriber_moves_to_another_broker(victim, survivor, name, **join):
    victim.create_topic(name, LED_BY_SURVIVOR)
    victim.publish(name, b"committed", b"uncommitted")
    old = Member(victim, 1, name, [name], **join)
    old.commit(old.next_of("delivery").delivery_id)
    old.ask(credit={"records": 1})
    uncommitted = old.next_record()
    assert uncommitted.value == b"uncommitted"
    yield
    assert_breaks(old.read_to_end)
    new = Member(survivor, 1, name, [name], resume_token=old.resume_token, **join)
    assert new.next_record() == uncommitted
    new.leave()


def subscriber_follows_the_leader(survivor, name):
    survivor.create_topic(name, LED_BY_VICTIM)
    survivor.publish(name, b"before")
    member = Member(survivor, 100, name, [name])
    before = member.next_of("delivery")
    member.commit(before.delivery_id)
    yield
    survivor.publish(name, b"after")
    after = member.next_of("delivery")
    [record] = after.records
    assert record.value == b"after" and record.leader_epoch > before.records[0].leader_epoch, (before, after)
    member.commit(after.delivery_id)
    assert [(at.offset, at.leader_epoch) for at in survivor.committed_offsets(name)] == [
        (record.offset + 1, record.leader_epoch)
    ]
    member.leave()


def worker_moves_to_another_broker(victim, survivor, name):
    create_queue(victim, name, [b"accepted", b"held"], LED_BY_SURVIVOR)
    old = join_queue(victim, name, credit=2)
    old.decide(old.expect(b"accepted", 1), "ACCEPT")
    held = old.expect(b"held", 1)
    yield
    assert_breaks(lambda: list(old.call))
    mistaken = join_queue(survivor, name, credit=0)
    fails_with(lambda: mistaken.acknowledge(held, "ACCEPT"), StatusCode.INVALID_ARGUMENT, "ERROR_CODE_INVALID_REQUEST")
    new = join_queue(survivor, name)
    new.decide(new.expect(b"held", 2), "ACCEPT")
    new.leave()


def worker_follows_the_leader(survivor, name, ordering):
    create_queue(survivor, name, [b"held", b"next"], LED_BY_VICTIM, ordering)
    worker = join_queue(survivor, name)
    held = worker.expect(b"held", 1)
    yield
    result = worker.acknowledge(held, "ACCEPT")
    worker.ask(credit={"records": 1})
    delivery = worker.take(worker.deliveries)
    assert not result.HasField("error") and delivery.record.value == b"next", (result, delivery)
    worker.decide(delivery, "ACCEPT")
    worker.leave()


def only_acks_all_waits_for_the_commit(cluster, survivor, name):
    survivor.create_topic(name, [[SURVIVOR, VICTIM]], min_insync_replicas=2)
    yield
    committed = survivor.Publish.future(publish_request(name, b"all"), timeout=SOON_S)
    assert survivor.publish(name, b"leader", acks="ACKS_LEADER").results[0].HasField("offset")
    assert not committed.done()
    cluster.command("topic", "alter", name, "--config", "min.insync.replicas=1")
    assert committed.result().results[0].HasField("offset")


def test_killed_broker(cluster):
    """Each scenario runs up to its `yield` before the broker gets SIGKILL. No session times out during the test."""
    victim, survivor = (connect(cluster.brokers[number].kafka) for number in (VICTIM, SURVIVOR))
    scenarios = [
        worker_follows_the_leader(survivor, "ordered", "key"),
        worker_follows_the_leader(survivor, "unordered", "none"),
        worker_moves_to_another_broker(victim, survivor, "moving"),
        subscriber_follows_the_leader(survivor, "staying"),
        only_acks_all_waits_for_the_commit(cluster, survivor, "acks"),
        subscriber_moves_to_another_broker(victim, survivor, "static", instance_id="a"),
        subscriber_moves_to_another_broker(victim, survivor, "dynamic"),
    ]
    for scenario in scenarios:
        next(scenario)
    cluster.brokers[VICTIM].kill()
    for scenario in scenarios:
        next(scenario, None)
