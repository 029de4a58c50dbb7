"""The client for asyncio."""

from collections.abc import Iterable

from .admin import AsyncAdmin
from .base import BaseClient
from .futures import SendFuture
from .loops import AsyncLoop
from .records import Data, Headers, Message, Record, Stored, encode_record
from .subscriptions import AsyncSubscription
from .transactions import AsyncProcessor
from .waiting import ASYNCIO
from .workers import AsyncWorker


class AsyncClient(BaseClient[AsyncLoop[Record], AsyncSubscription, AsyncProcessor, AsyncWorker], AsyncAdmin):
    """A `Client` for `await` and `async for`. Callbacks can be async functions.

    Background threads do the I/O, so the client is not tied to one event loop. A cancellation ends the wait, but not a
    request: the record of a cancelled `publish` may still be stored, once.
    """

    _new_reader = AsyncLoop
    _new_subscription, _new_processor, _new_worker = AsyncSubscription, AsyncProcessor, AsyncWorker

    async def __aenter__(self) -> "AsyncClient":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """See `Client.close`."""
        await self._close(ASYNCIO)

    async def publish(
        self,
        topic: str,
        value: Data,
        *,
        key: Data = None,
        headers: Headers = (),
        partition: int | None = None,
        timestamp_ms: int | None = None,
    ) -> Stored:
        """See `Client.publish`."""
        record = encode_record(value, key, headers, partition, timestamp_ms)
        return await self._publisher.get().publish(ASYNCIO, topic, record)

    async def send(
        self,
        topic: str,
        value: Data,
        *,
        key: Data = None,
        headers: Headers = (),
        partition: int | None = None,
        timestamp_ms: int | None = None,
    ) -> SendFuture:
        """See `Client.send`. Await this call to queue the record, and its result to wait until the record is stored."""
        record = encode_record(value, key, headers, partition, timestamp_ms)
        publisher = self._publisher.get()
        return publisher.try_send(topic, record) or await publisher.send(ASYNCIO, topic, record)

    async def publish_batch(self, topic: str, messages: Iterable[Message]) -> list[Stored]:
        """See `Client.publish_batch`."""
        return await self._publisher.get().publish_batch(ASYNCIO, topic, messages)

    async def flush(self) -> None:
        """See `Client.flush`."""
        await self._publisher.get().flush(ASYNCIO)
