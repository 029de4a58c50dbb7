"""Does what the documentation needs of grpcurl, with server reflection:
grpcurl (-plaintext | -cacert FILE [-H "NAME: VALUE"]) [-d JSON] HOST:PORT (SERVICE/METHOD | list)"""

import argparse
import sys
from pathlib import Path

import grpc
from google.protobuf import descriptor_pool, json_format, message_factory
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase
from grpc_status import rpc_status

# grpcurl adds the status code of a failed call to this exit code.
FAILED_CALL = 64

parser = argparse.ArgumentParser()
encryption = parser.add_mutually_exclusive_group(required=True)
encryption.add_argument("-plaintext", action="store_true")
encryption.add_argument("-cacert", type=Path)
parser.add_argument("-H", dest="headers", action="append", default=[])
parser.add_argument("-d", dest="data", default="{}")
parser.add_argument("address")
parser.add_argument("method")
given = parser.parse_args()

if given.plaintext:
    assert not given.headers, "-H only together with -cacert"
    channel = grpc.insecure_channel(given.address)
else:
    headers = [tuple(header.split(": ", 1)) for header in given.headers]
    # These are sent with each call, also with those of the reflection.
    login = grpc.metadata_call_credentials(lambda _, send: send(headers, None))
    tls = grpc.ssl_channel_credentials(given.cacert.read_bytes())
    channel = grpc.secure_channel(given.address, grpc.composite_channel_credentials(tls, login))
reflection = ProtoReflectionDescriptorDatabase(channel)
if given.method == "list":
    print("\n".join(sorted(reflection.get_services())))
    sys.exit()

service, name = given.method.split("/")
pool = descriptor_pool.DescriptorPool(reflection)
described = pool.FindServiceByName(service).FindMethodByName(name)
asked, responded = (message_factory.GetMessageClass(it) for it in (described.input_type, described.output_type))
call = channel.unary_stream if described.server_streaming else channel.unary_unary
try:
    response = call(
        f"/{given.method}", request_serializer=asked.SerializeToString, response_deserializer=responded.FromString
    )(json_format.Parse(given.data, asked()), timeout=30)
    for message in response if described.server_streaming else [response]:
        print(json_format.MessageToJson(message))
except grpc.RpcError as failure:
    print(f"ERROR:\n  Code: {failure.code().name}\n  Message: {failure.details()}", file=sys.stderr)
    status = rpc_status.from_call(failure)
    for detail in status.details if status else []:
        print(json_format.MessageToJson(detail, descriptor_pool=pool), file=sys.stderr)
    sys.exit(FAILED_CALL + failure.code().value[0])
