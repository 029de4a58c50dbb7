"""A client for Highwater that needs only gRPC. docs/guides/grpc-clients.md has examples.

It continues at another broker when one fails, stores each record once, and commits what the application has processed.
It logs retries and stalls as warnings of the logger `highwater_client`.
"""

from .client import Client
from .connection import HighwaterError
from .consumers import Job, Subscription, Worker
from .records import Message, Record, Stored

__all__ = ["Client", "HighwaterError", "Job", "Message", "Record", "Stored", "Subscription", "Worker"]
