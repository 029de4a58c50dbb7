"""The client for threads."""

from collections.abc import Generator, Iterable

from .admin import Admin
from .base import BaseClient
from .futures import SendFuture
from .loops import iterate
from .records import Data, Headers, Message, Record, Stored, encode_record
from .subscriptions import Subscription
from .transactions import Processor
from .waiting import BLOCKING, run
from .workers import Worker


class Client(BaseClient[Generator[Record, None, None], Subscription, Processor, Worker], Admin):
    """A client of one cluster. Threads can share it, and a forked process can use that of its parent.

    All methods raise `HighwaterError`, and `TypeError` or `ValueError` for a wrong argument.
    """

    _new_reader = staticmethod(iterate)
    _new_subscription, _new_processor, _new_worker = Subscription, Processor, Worker

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Flushes, ends the loops, and closes the connection. Later calls fail with the code CLOSED."""
        run(self._close(BLOCKING))

    def publish(
        self,
        topic: str,
        value: Data,
        *,
        key: Data = None,
        headers: Headers = (),
        partition: int | None = None,
        timestamp_ms: int | None = None,
    ) -> Stored:
        """Stores a record once. Returns when all in-sync replicas have it.

        Records of one partition are stored in the order of the calls. Calls that wait are merged into one request.
        """
        record = encode_record(value, key, headers, partition, timestamp_ms)
        return run(self._publisher.get().publish(BLOCKING, topic, record))

    def send(
        self,
        topic: str,
        value: Data,
        *,
        key: Data = None,
        headers: Headers = (),
        partition: int | None = None,
        timestamp_ms: int | None = None,
    ) -> SendFuture:
        """Publishes a record in the background. Waits only while `buffer_bytes` are not stored yet.

        If the record fails and nobody asks its future, the next `flush` or `close` raises the failure.
        """
        record = encode_record(value, key, headers, partition, timestamp_ms)
        publisher = self._publisher.get()
        return publisher.try_send(topic, record) or run(publisher.send(BLOCKING, topic, record))

    def publish_batch(self, topic: str, messages: Iterable[Message]) -> list[Stored]:
        """Stores all records once, or none of them, in a transaction. A batch has at most 16 MiB.

        `send` is faster if the records need not be atomic.
        """
        return run(self._publisher.get().publish_batch(BLOCKING, topic, messages))

    def flush(self) -> None:
        """Waits for all records that were sent. Raises if one has failed, unless its future has reported that."""
        run(self._publisher.get().flush(BLOCKING))
