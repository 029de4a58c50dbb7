"""Looks up topics."""

from highwater.v1 import metadata_pb2
from highwater.v1.metadata_pb2_grpc import MetadataStub

from . import arguments
from .connection import Brokers
from .errors import HighwaterError


def fetch_topics(brokers: Brokers, *names: str) -> list[metadata_pb2.TopicInfo]:
    """Returns those of the topics that exist and that the user may describe. Without names, it returns all."""
    return list(brokers.call(MetadataStub, "GetMetadata", metadata_pb2.GetMetadataRequest(topics=names)).topics)


def fetch_topic(brokers: Brokers, name: str) -> metadata_pb2.TopicInfo:
    for topic in fetch_topics(brokers, arguments.text("topic", name)):
        return topic
    raise HighwaterError("UNKNOWN_TOPIC", f"topic {name!r} does not exist, or this user may not describe it")
