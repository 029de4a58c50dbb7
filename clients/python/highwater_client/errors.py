"""The exception of the package, and its conversion from the wire."""

import logging
from typing import Any

from grpc_status import rpc_status
from highwater.v1 import common_pb2

log = logging.getLogger("highwater_client")

CONNECTION_FAILURES = {"UNAVAILABLE", "DEADLINE_EXCEEDED", "CANCELLED", "INTERNAL", "UNKNOWN"}
# One record can cause these errors. The last two are those of gRPC itself for a message that is too large.
RECORD_FAILURES = {
    "RECORD_TOO_LARGE",
    "BATCH_TOO_LARGE",
    "INVALID_RECORD",
    "INVALID_REQUEST",
    "UNKNOWN_PARTITION",
    "OUT_OF_RANGE",
    "RESOURCE_EXHAUSTED",
}


class HighwaterError(Exception):
    """A failure that is not retriable, or that has outlasted the client's timeout.

    `code` is the name of an error code, such as "UNKNOWN_TOPIC". With `outcome_unknown`, the request may have taken
    effect anyway. With `retriable`, it may succeed later.
    """

    def __init__(self, code: str, message: str, retriable: bool = False, outcome_unknown: bool = False):
        super().__init__(code, message, retriable, outcome_unknown)
        self.code, self.message, self.retriable, self.outcome_unknown = code, message, retriable, outcome_unknown

    def __str__(self) -> str:
        return f"{self.code}: {self.message}"


def with_outcome(error: HighwaterError, outcome_unknown: bool) -> HighwaterError:
    """Returns a copy of the error, which has no traceback yet."""
    copy = HighwaterError(error.code, error.message, error.retriable, outcome_unknown)
    copy.__cause__ = error.__cause__
    return copy


def closed() -> HighwaterError:
    return HighwaterError("CLOSED", "the client is closed")


def from_wire(error: common_pb2.Error) -> HighwaterError:
    code = common_pb2.ErrorCode.DESCRIPTOR.values_by_number.get(error.code)
    name = code.name.removeprefix("ERROR_CODE_") if code else str(error.code)
    return HighwaterError(name, error.message, error.retriable, error.outcome_unknown)


def from_status(failure: Any) -> HighwaterError:
    """Converts a gRPC status. One without details comes from gRPC itself, or from a proxy."""
    status, error = rpc_status.from_call(failure), common_pb2.Error()
    if status and status.details and status.details[0].Unpack(error):
        return from_wire(error)
    code = failure.code().name
    if code == "UNIMPLEMENTED":
        message = "the broker does not know this call: it must be newer than Highwater 0.7.0, so upgrade the cluster"
        return HighwaterError(code, message)
    is_connection = code in CONNECTION_FAILURES
    return HighwaterError(code, failure.details() or "", is_connection, is_connection)


def from_exception(failure: BaseException, outcome_unknown: bool) -> HighwaterError:
    """Wraps an exception of a background thread, such as one of the application's `token` function."""
    if isinstance(failure, HighwaterError):
        return failure
    error = HighwaterError("CLIENT_FAILURE", f"the call was interrupted by {failure!r}", False, outcome_unknown)
    error.__cause__ = failure
    return error
