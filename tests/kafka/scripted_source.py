"""A Kafka broker that only serves a mirror, and sends whatever a test has put into its logs.

As Kafka 2.8 does, it has topic ids in Metadata, but not in Fetch. Each topic has one partition.
"""

import contextlib
import socketserver
import struct
import threading
import time
import uuid
from dataclasses import dataclass, field

import wire
from cluster import reserve_ports

# The name and the only version of each API, by its key. ApiVersions is served in all versions.
APIS = {
    1: ("Fetch", 11),
    2: ("ListOffsets", 5),
    3: ("Metadata", 10),
    9: ("OffsetFetch", 8),
    16: ("ListGroups", 2),
    23: ("OffsetForLeaderEpoch", 3),
    32: ("DescribeConfigs", 2),
}
API_VERSIONS = 18
OFFSET_OUT_OF_RANGE, UNKNOWN_TOPIC, FENCED_LEADER_EPOCH = 1, 3, 74
EARLIEST = -2
CONSUMER = -1
SET_ON_TOPIC = 1


@dataclass
class Log:
    configs: dict = field(default_factory=dict)
    start: int = 0
    end: int = 0
    leader_epoch: int = 0
    topic_id: bytes = field(default_factory=lambda: uuid.uuid4().bytes)
    # Kafka stores no leader epochs with `message.format.version` below 0.11.
    has_epochs: bool = True
    # If this is set, ListOffsets tells it to consumers instead of the log's end.
    stale_high_watermark: int | None = None
    # The offset after each batch, and its bytes.
    batches: list = field(default_factory=list)
    # Fields that replace those in the partition's responses to Fetch.
    overrides: dict = field(default_factory=dict)
    # The number of fetches that were served.
    fetches: int = 0
    # A fetch that waits for less gets no records, as from the tiered storage of Kafka 3.7.
    read_ms: int = 0

    def add(self, offset, count=1, **options):
        """Appends a batch with the options of `wire.batch`. Its records have its first offset as key and value."""
        options = {"key": b"%d" % offset, "value": b"%d" % offset, "leader_epoch": self.leader_epoch} | options
        end = offset + options.get("last_delta", count - 1) + 1
        self.add_bytes(end, wire.batch([int(time.time() * 1000)] * count, base_offset=offset, **options))

    def add_bytes(self, end, data):
        self.batches.append((end, data))
        self.end = end

    def read(self, offset):
        return b"".join(data for end, data in self.batches if end > offset)


class ScriptedSource(socketserver.ThreadingTCPServer):
    """Serves until the end of a `with` block."""

    allow_reuse_address = daemon_threads = True
    port = reserve_ports()
    address = f"127.0.0.1:{port}"

    def __init__(self):
        super().__init__(("127.0.0.1", self.port), Handler)
        self.cluster_id, self.logs, self.connections = "scripted", {}, set()
        # The ids of groups without offsets, and how many of them each OffsetFetch has asked for.
        self.groups, self.offset_fetches = [], []
        # The name of each request's API.
        self.requests = []
        # If this is set, each fetch gets a response without records that asks for this pause.
        self.throttle_ms = 0
        # A function that changes the frame of each response to Fetch, including its length.
        self.corrupt = None
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()
        self.disconnect()

    def disconnect(self):
        for connection in list(self.connections):
            with contextlib.suppress(OSError):
                connection.shutdown(2)

    def respond(self, frame):
        key, version, _, client_id_size = struct.unpack(">hhih", frame[:10])
        if key == API_VERSIONS:
            name, served = (
                "ApiVersions",
                [{"ApiKey": key, "MinVersion": it, "MaxVersion": it} for key, (_, it) in APIS.items()],
            )
            body = {"ApiKeys": [*served, {"ApiKey": API_VERSIONS, "MinVersion": 0, "MaxVersion": 4}]}
            tags = b""
        else:
            name = APIS[key][0]
            schema = wire.schema(f"{name}Request")
            is_flexible = wire.covers(schema["flexibleVersions"], version)
            # The headers of flexible versions end with the number of their tagged fields.
            tags = b"\0" if is_flexible else b""
            request = wire.Decoder(frame[10 + client_id_size + len(tags) :], version, is_flexible).struct(
                schema["fields"]
            )
            self.requests.append(name)
            body = getattr(self, name)(request)
        schema = wire.schema(f"{name}Response")
        response = (
            frame[4:8]
            + tags
            + wire.encode_struct(schema["fields"], body, version, wire.covers(schema["flexibleVersions"], version))
        )
        response = struct.pack(">i", len(response)) + response
        corrupt = self.corrupt
        return corrupt(response) if corrupt and name == "Fetch" else response

    def Metadata(self, request):
        def describe(name):
            if name not in self.logs:
                return {"Name": name, "ErrorCode": UNKNOWN_TOPIC}
            partition = {
                "LeaderId": 1,
                "LeaderEpoch": self.logs[name].leader_epoch,
                "ReplicaNodes": [1],
                "IsrNodes": [1],
            }
            return {"Name": name, "TopicId": self.logs[name].topic_id, "Partitions": [partition]}

        names = list(self.logs) if request["Topics"] is None else [topic["Name"] for topic in request["Topics"]]
        brokers = [{"NodeId": 1, "Host": "127.0.0.1", "Port": self.port}]
        return {
            "Brokers": brokers,
            "ClusterId": self.cluster_id,
            "ControllerId": 1,
            "Topics": [describe(name) for name in names],
        }

    def DescribeConfigs(self, request):
        def describe(resource):
            configs = {"cleanup.policy": "delete"} | self.logs[resource["ResourceName"]].configs
            return resource | {
                "Configs": [
                    {"Name": name, "Value": value, "ConfigSource": SET_ON_TOPIC} for name, value in configs.items()
                ]
            }

        return {"Results": [describe(resource) for resource in request["Resources"]]}

    def ListGroups(self, _):
        return {"Groups": [{"GroupId": group, "ProtocolType": "consumer"} for group in self.groups]}

    def OffsetFetch(self, request):
        self.offset_fetches.append(len(request["Groups"]))
        return {"Groups": [{"GroupId": group["GroupId"]} for group in request["Groups"]]}

    def for_each_log(self, request, name_field, respond):
        """Returns the topics of a response. `respond` gets a log and the partition in the request."""

        def partition(name, asked):
            if name not in self.logs:
                return {"ErrorCode": UNKNOWN_TOPIC}
            log = self.logs[name]
            return (
                {"ErrorCode": FENCED_LEADER_EPOCH}
                if asked["CurrentLeaderEpoch"] != log.leader_epoch
                else respond(log, asked)
            )

        return [
            {name_field: it[name_field], "Partitions": [partition(it[name_field], it["Partitions"][0])]}
            for it in request["Topics"]
        ]

    def ListOffsets(self, request):
        def offset(log, asked):
            if asked["Timestamp"] == EARLIEST:
                return {"Offset": log.start}
            is_stale = request["ReplicaId"] == CONSUMER and log.stale_high_watermark is not None
            return {"Offset": log.stale_high_watermark if is_stale else log.end}

        return {"Topics": self.for_each_log(request, "Name", offset)}

    def OffsetForLeaderEpoch(self, request):
        def end(log, _):
            return (
                {"LeaderEpoch": log.leader_epoch, "EndOffset": log.end}
                if log.has_epochs
                else {"LeaderEpoch": -1, "EndOffset": -1}
            )

        return {"Topics": self.for_each_log(request, "Topic", end)}

    def Fetch(self, request):
        throttle_ms = self.throttle_ms

        def read(log, asked):
            log.fetches += 1
            # The end is read first, so that a concurrent append can't look like a gap.
            end, offset = log.end, asked["FetchOffset"]
            if offset < log.start:
                return {"ErrorCode": OFFSET_OUT_OF_RANGE, "HighWatermark": -1}
            records = b"" if throttle_ms or request["MaxWaitMs"] < log.read_ms else log.read(offset)
            return {
                "HighWatermark": end,
                "LastStableOffset": end,
                "LogStartOffset": log.start,
                "Records": records,
            } | log.overrides

        topics = self.for_each_log(request, "Topic", read)
        if not any(topic["Partitions"][0].get("Records") for topic in topics):
            # A real broker waits for records too.
            time.sleep(min(request["MaxWaitMs"], 20) / 1000)
        return {"ThrottleTimeMs": throttle_ms, "Responses": topics}


class Handler(socketserver.StreamRequestHandler):
    disable_nagle_algorithm = True

    def handle(self):
        self.server.connections.add(self.connection)
        with contextlib.suppress(OSError):
            while len(size := self.rfile.read(4)) == 4:
                self.wfile.write(self.server.respond(self.rfile.read(int.from_bytes(size))))
        self.server.connections.discard(self.connection)
