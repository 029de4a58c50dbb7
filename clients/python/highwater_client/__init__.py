"""A client for Highwater that needs only gRPC. docs/guides/python-client.md has examples.

It continues at another broker when one fails, stores each record once, and commits what the application has processed.
It logs retries and stalls as warnings of the logger `highwater_client`.
"""

from .async_client import AsyncClient
from .client import Client
from .connection import VERSION as __version__
from .descriptions import (
    GroupInfo,
    GroupProgress,
    MemberInfo,
    PartitionInfo,
    QueueInfo,
    QueueProgress,
    Redrive,
    TopicInfo,
)
from .errors import HighwaterError
from .futures import SendFuture
from .jobs import AsyncJob, Job, Reject
from .loops import AsyncLoop
from .records import DeletedRange, Message, Partition, Record, Stored
from .subscriptions import AsyncSubscription, Subscription
from .transactions import AsyncProcessor, AsyncTransaction, Processor, Transaction
from .workers import AsyncWorker, Worker

__all__ = [
    "AsyncClient",
    "AsyncJob",
    "AsyncLoop",
    "AsyncProcessor",
    "AsyncSubscription",
    "AsyncTransaction",
    "AsyncWorker",
    "Client",
    "DeletedRange",
    "GroupInfo",
    "GroupProgress",
    "HighwaterError",
    "Job",
    "MemberInfo",
    "Message",
    "Partition",
    "PartitionInfo",
    "Processor",
    "QueueInfo",
    "QueueProgress",
    "Record",
    "Redrive",
    "Reject",
    "SendFuture",
    "Stored",
    "Subscription",
    "TopicInfo",
    "Transaction",
    "Worker",
    "__version__",
]
