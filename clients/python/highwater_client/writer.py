"""The protocol that stores each published record once."""

import functools
import time
from typing import Any

import grpc
from highwater.v1 import records_pb2 as pb
from highwater.v1.records_pb2_grpc import RecordsStub

from .connection import Brokers, Channel
from .errors import RECORD_FAILURES, HighwaterError, from_exception, with_outcome
from .futures import Batch

# A token fixes the number of partitions, so one that has waited for this long is exchanged.
TOKEN_AGE_MAX_S = 5.0


class TopicWriter:
    """Sends the requests of one process to one topic. Only one thread at a time may use it.

    The token and the sequence number are taken out for a request, and only a success puts the next one back. So a
    failed or interrupted request never shares its token with another one.
    """

    def __init__(self, brokers: Brokers, topic: str, publisher_id: str, is_named: bool):
        self._brokers, self._topic, self._publisher_id, self._is_named = brokers, topic, publisher_id, is_named
        self._token, self._token_at = b"", 0.0
        self._last_sequence: int | None = None
        self._stored_at = float("-inf")

    def write(self, batch: Batch) -> None:
        """Gives each record of the batch an outcome, also if it raises because the thread is interrupted."""
        try:
            self._write_part(batch, 0, len(batch.records))
        except BaseException as failure:
            batch.outcomes.append((len(batch.records), from_exception(failure, outcome_unknown=True)))
            raise

    def _write_part(self, batch: Batch, start: int, end: int) -> None:
        # The time in the queue counts only while the topic makes no progress.
        deadline = max(batch.created_at, self._stored_at) + self._brokers.timeout
        send = self._send_with_sequence if batch.is_atomic or self._is_named else self._send_with_token
        try:
            batch.outcomes.append((end, send(batch.records[start:end], deadline)))
            self._stored_at = time.monotonic()
            return
        except HighwaterError as error:
            if end - start == 1 or batch.is_atomic or error.outcome_unknown or error.code not in RECORD_FAILURES:
                batch.outcomes.append((end, with_outcome(error, error.outcome_unknown)))
                return
        # Nothing is stored. The halves are sent in order, until each invalid record has failed alone.
        middle = (start + end) // 2
        self._write_part(batch, start, middle)
        self._write_part(batch, middle, end)

    def _prepare(self, method: str, request: object, deadline: float) -> Any:
        """Makes a call that stores no record."""
        try:
            return self._brokers.call(RecordsStub, method, request, deadline)
        except HighwaterError as error:
            raise with_outcome(error, False) from None

    def _take_token(self, deadline: float) -> bytes:
        token, self._token = self._token, b""
        if not token or time.monotonic() - self._token_at >= TOKEN_AGE_MAX_S:
            request = pb.GetPublishTokenRequest(topic=self._topic, unused_token=token)
            token = self._prepare("GetPublishToken", request, deadline).publish_token
        return token

    def _send_with_token(self, records: list[bytes], deadline: float) -> pb.PublishResponse:
        is_first = True
        while True:
            try:
                head = pb.PublishRequest(topic=self._topic, publish_token=self._take_token(deadline))
                request = b"".join([head.SerializeToString(), *records])
                response = self._brokers.retry(functools.partial(_try_token, request), deadline)
            except HighwaterError as error:
                # The token is for a deleted topic, so no attempt can have stored a record in the current one.
                if error.code != "UNKNOWN_TOPIC_ID" or (not is_first and time.monotonic() >= deadline):
                    raise
                time.sleep(0 if is_first else 0.1)
                is_first = False
            else:
                self._token, self._token_at = response.publish_token, time.monotonic()
                return response

    def _send_with_sequence(self, records: list[bytes], deadline: float) -> pb.PublishResponse:
        while True:
            last, self._last_sequence = self._last_sequence, None
            if last is None:
                asked = pb.GetPublisherRequest(topic=self._topic, publisher_id=self._publisher_id)
                last = self._prepare("GetPublisher", asked, deadline).last_sequence
            head = pb.PublishRequest(topic=self._topic, publisher_id=self._publisher_id, sequence=last + 1)
            request = b"".join([head.SerializeToString(), *records])
            response = self._brokers.retry(functools.partial(_try_sequence, request), deadline)
            if response is not None:
                self._last_sequence = head.sequence
                return response


class _EncodedStub:
    """Takes a request that is encoded already."""

    def __init__(self, channel: grpc.Channel):
        self.Publish: object = channel.unary_unary("/highwater.v1.Records/Publish", None, pb.PublishResponse.FromString)


def _try_token(request: bytes, channel: Channel, timeout: float, is_retry: bool) -> pb.PublishResponse:
    response: pb.PublishResponse = channel.call(_EncodedStub, "Publish", request, timeout)
    return response


def _try_sequence(request: bytes, channel: Channel, timeout: float, is_retry: bool) -> pb.PublishResponse | None:
    """Returns None if another request has taken the number: a late one, or one of another process."""
    try:
        response: pb.PublishResponse = channel.call(_EncodedStub, "Publish", request, timeout)
    except HighwaterError as error:
        if error.code == "OUT_OF_ORDER_SEQUENCE" and not (is_retry and error.outcome_unknown):
            return None
        raise
    return None if response.is_duplicate and not is_retry else response
