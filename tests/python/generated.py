"""The modules that protoc generates from /proto. They are in a temporary directory while they are imported.

Also provides the Python client, which uses them.
"""

import sys
import tempfile
from pathlib import Path

from grpc_tools import protoc

PROTO = Path(__file__).resolve().parents[2] / "proto"

with tempfile.TemporaryDirectory() as directory:
    files = sorted(str(path) for path in PROTO.glob("highwater/**/*.proto"))
    code = protoc.main(["protoc", f"-I{PROTO}", f"--python_out={directory}", f"--grpc_python_out={directory}", *files])
    assert code == 0, "protoc failed"
    sys.path.insert(0, directory)
    from highwater.internal.v1 import controller_pb2, controller_pb2_grpc
    from highwater.v1 import admin_pb2, admin_pb2_grpc, common_pb2, coordinator_pb2, coordinator_pb2_grpc, data_pb2
    from highwater.v1 import queue_pb2, queue_pb2_grpc, records_pb2, records_pb2_grpc

    sys.path.append(str(PROTO.parent / "clients/python"))
    import highwater_client

    sys.path.remove(directory)

__all__ = [
    "admin_pb2",
    "admin_pb2_grpc",
    "common_pb2",
    "controller_pb2",
    "controller_pb2_grpc",
    "coordinator_pb2",
    "coordinator_pb2_grpc",
    "data_pb2",
    "highwater_client",
    "queue_pb2",
    "queue_pb2_grpc",
    "records_pb2",
    "records_pb2_grpc",
]
