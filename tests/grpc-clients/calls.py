"""Calls and streams of a gRPC client, which all tests share."""

import contextlib
import os
import queue
import select
import signal
import socket
import socketserver
import threading

import grpc
from grpc_status import rpc_status

from cluster import SOON_S, until
from generated import (
    admin_pb2,
    admin_pb2_grpc,
    common_pb2,
    coordinator_pb2,
    coordinator_pb2_grpc,
    records_pb2,
    records_pb2_grpc,
)

# The deadline of a stream that stays open during several waits.
STREAM_S = 3 * SOON_S
OTHER_HOST = "127.0.0.2"


def error_of(failure):
    """Returns the details of a status, or None if the status is gRPC's own."""
    status, error = rpc_status.from_call(failure), common_pb2.Error()
    return error if status and status.details[0].Unpack(error) else None


def failure_of(call):
    try:
        result = call()
    except grpc.RpcError as failure:
        return failure
    raise AssertionError(f"the call did not fail: {result}")


def fails_with(call, grpc_code, error_code):
    failure = failure_of(call)
    error = error_of(failure)
    assert failure.code() == grpc_code and error, failure
    assert common_pb2.ErrorCode.Name(error.code) == error_code, error
    return error


def retry(call, *codes):
    """Repeats a call while its error is retriable or has one of `codes`."""

    def attempt():
        try:
            return [call()]
        except grpc.RpcError as failure:
            error = error_of(failure)
            if not error or not (error.retriable or error.code in codes):
                raise

    return until("a call without a retriable error", attempt)[0]


def create_topic(channel, name, partitions, **configs):
    """`partitions` is their number, or a list with the replicas of each."""
    configs = {key.replace("_", "."): str(value) for key, value in configs.items()}
    if isinstance(partitions, int):
        layout = {"partitions": partitions, "replication_factor": 3}
    else:
        layout = {"assignments": [{"replicas": replicas} for replicas in partitions]}
    admin_pb2_grpc.AdminStub(channel).CreateTopic(
        admin_pb2.CreateTopicRequest(name=name, configs=configs, **layout), timeout=SOON_S
    )


def publish_request(topic, *values, partition=0, **fields):
    return records_pb2.PublishRequest(
        topic=topic, records=[{"partition": partition, "value": value} for value in values], **fields
    )


def values_of(records):
    return [record.value for record in records]


def next_records(call):
    """Skips the heartbeats of a stream of Read."""
    return next(response.records for response in call if response.records)


class Client(records_pb2_grpc.RecordsStub):
    """The stub of the service, with short forms of frequent calls."""

    def __init__(self, channel):
        super().__init__(channel)
        self.channel = channel

    def create_topic(self, name, partitions=1, **configs):
        create_topic(self.channel, name, partitions, **configs)
        self.wait_for_topic(name)

    def wait_for_topic(self, name):
        retry(lambda: self.read(name), common_pb2.ERROR_CODE_UNKNOWN_TOPIC)

    def publish(self, topic, *values, **fields):
        return self.Publish(publish_request(topic, *values, **fields), timeout=SOON_S)

    def read(self, topic, **fields):
        responses = self.Read(records_pb2.ReadRequest(topic=topic, **fields), timeout=SOON_S)
        return [record for response in responses for record in response.records]

    def first_values(self, topic, count, partition=0, **fields):
        """Waits until a partition has `count` records, and returns their values."""
        return values_of(
            self.read(topic, partitions=[{"partition": partition}], follow=True, records_max=count, **fields)
        )

    def follow(self, topic, **fields):
        """Returns a stream of Read once the broker has admitted it."""
        call = self.Read(records_pb2.ReadRequest(topic=topic, follow=True, **fields), timeout=STREAM_S)
        assert next(call).resume_token
        return call

    def publish_stream(self, first):
        """Opens a stream, and waits until its first request is stored.

        Returns the queue for further requests, and the call.
        """
        requests = queue.Queue()
        requests.put(first)
        call = self.PublishStream(iter(requests.get, None), timeout=STREAM_S)
        response = next(call)
        assert not response.HasField("error"), response
        return requests, call

    def delete_records(self, record, before):
        """Deletes records in the partition of `record`, at its leader."""
        admin = admin_pb2_grpc.AdminStub(self.channel)
        request = admin_pb2.DeleteRecordsRequest(
            topic_id=record.topic_id, partition=record.partition, before_offset=before
        )
        try:
            admin.DeleteRecords(request, timeout=SOON_S)
        except grpc.RpcError as failure:
            leader = error_of(failure).leader
            with grpc.insecure_channel(f"{leader.host}:{leader.port}") as channel:
                admin_pb2_grpc.AdminStub(channel).DeleteRecords(request, timeout=SOON_S)

    def committed_offsets(self, group_id):
        def fetch():
            request = coordinator_pb2.FindCoordinatorRequest(kind="COORDINATOR_KIND_GROUP", key=group_id)
            endpoint = (
                coordinator_pb2_grpc.CoordinatorStub(self.channel).FindCoordinator(request, timeout=SOON_S).endpoint
            )
            with grpc.insecure_channel(f"{endpoint.host}:{endpoint.port}") as channel:
                request = coordinator_pb2.FetchOffsetsRequest(group_id=group_id)
                return coordinator_pb2_grpc.CoordinatorStub(channel).FetchOffsets(request, timeout=SOON_S).offsets

        return retry(fetch)


def connect(address):
    """Returns a client with a connection of its own. By default, grpcio shares one among all channels to an address."""
    return Client(grpc.insecure_channel(address, options=[("grpc.use_local_subchannel_pool", 1)]))


@contextlib.contextmanager
def from_other_host(node):
    """Runs a TCP proxy whose connections reach the node from OTHER_HOST, and yields its address."""

    class Forwarder(socketserver.BaseRequestHandler):
        def handle(self):
            upstream = socket.create_connection(("127.0.0.1", node.port), source_address=(OTHER_HOST, 0))
            peers = {self.request: upstream, upstream: self.request}
            with upstream, contextlib.suppress(ConnectionError):
                while True:
                    source = select.select(peers, [], [])[0][0]
                    if not (data := source.recv(1 << 16)):
                        return
                    peers[source].sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Forwarder) as proxy:
        proxy.daemon_threads = True
        threading.Thread(target=proxy.serve_forever, kwargs={"poll_interval": 0.05}, daemon=True).start()
        try:
            yield f"127.0.0.1:{proxy.server_address[1]}"
        finally:
            proxy.shutdown()


class Member:
    """A stream, which is a member of a group. A thread receives its responses, and drops the heartbeats."""

    def __init__(self, stub, credit, group_id="readers", topics=("grouped",), **join):
        self.requests = queue.Queue()
        self.responses = queue.Queue()
        self.owned, self.resume_token = set(), b""
        self.ask(join=records_pb2.SubscribeJoin(group_id=group_id, topics=topics, credit=credit, **join))
        self.call = stub.Subscribe(iter(self.requests.get, None))
        threading.Thread(target=self.take, daemon=True).start()

    def ask(self, **request):
        self.requests.put(records_pb2.SubscribeRequest(**request))

    def take(self):
        try:
            for response in self.call:
                self.resume_token = response.resume_token
                if response.WhichOneof("response") or response.deleted:
                    self.responses.put(response)
            self.responses.put(None)
        except grpc.RpcError as failure:
            self.responses.put(failure)

    def next(self):
        """Returns the next response. Notes changes of the assignment, and releases revoked partitions."""
        response = self.responses.get(timeout=SOON_S)
        if isinstance(response, grpc.RpcError):
            raise response
        if response is not None and response.WhichOneof("response") == "change":
            partitions = {(it.topic, it.partition) for it in response.change.partitions}
            if response.change.kind == records_pb2.ASSIGNMENT_CHANGE_KIND_ASSIGNED:
                self.owned |= partitions
            else:
                self.owned -= partitions
            if response.change.awaits_release:
                self.ask(release=records_pb2.SubscribeRelease(change_id=response.change.change_id))
        return response

    def records(self, enough):
        """Reads until `enough(records)` holds. Returns the records, and the number of the last delivery."""
        found, last = [], 0
        while not enough(found):
            response = self.next()
            if response.HasField("delivery"):
                found += response.delivery.records
                last = response.delivery.delivery_id
        return found, last

    def next_of(self, kind):
        """Skips responses until one is of this kind, and returns its content."""
        while not (response := self.next()).HasField(kind):
            pass
        return getattr(response, kind)

    def next_record(self):
        return self.next_of("delivery").records[0]

    def commit(self, up_to_delivery=0, offsets=()):
        """Commits, and repeats the commit after a retriable error."""

        def is_committed():
            self.ask(commit=records_pb2.SubscribeCommit(commit_id=1, up_to_delivery=up_to_delivery, offsets=offsets))
            result = self.next_of("commit")
            assert not result.HasField("error") or result.error.retriable, result
            return not result.HasField("error")

        until("the commit", is_committed)

    def read_to_end(self):
        """Returns if the stream ends with status OK, and raises any other status."""
        while self.next() is not None:
            pass

    def leave(self):
        self.requests.put(None)
        self.read_to_end()


@contextlib.contextmanager
def suspended(node):
    node.process.send_signal(signal.SIGSTOP)
    try:
        os.waitid(os.P_PID, node.process.pid, os.WSTOPPED)
        yield
    finally:
        node.process.send_signal(signal.SIGCONT)
