"""Checks the application's arguments. Addresses, durations and sizes are spelled as on the command line."""

import math
import re
import time
from collections.abc import Iterable, Mapping
from datetime import datetime, timedelta

from highwater.v1 import records_pb2 as pb

Duration = float | str | timedelta
"""Seconds, a `timedelta`, or a whole number with a unit: "500ms", "30s", "2m", "1h", "7d" or "1w"."""

Size = int | str
"""Bytes, or a whole number with a unit: "64KiB", "16MiB" or "1GiB"."""

Position = int | str | datetime | timedelta
""""earliest", "latest", an offset, a `datetime`, a time such as "2027-01-09T12:00:00Z", or an age such as "1h"."""

TIME_UNITS = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000, "w": 604_800_000}
SIZE_UNITS = {"B": 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30, "TiB": 1 << 40}
INT32_MAX, INT64_MAX = 2**31 - 1, 2**63 - 1


def _with_unit(text: str, units: Mapping[str, int]) -> int | None:
    found = re.fullmatch(r"([0-9]+) *(\w+)", text.strip())
    return int(found[1]) * units[found[2]] if found and found[2] in units else None


def seconds(name: str, value: Duration) -> float:
    expected = f'{name} must be seconds, a timedelta, or a duration such as "500ms", "2m" or "1h", not {value!r}'
    if isinstance(value, timedelta):
        number = value.total_seconds()
    elif isinstance(value, str):
        milliseconds = _with_unit(value, TIME_UNITS)
        try:
            number = float(value) if milliseconds is None else milliseconds / 1000
        except ValueError:
            raise ValueError(expected) from None
    elif isinstance(value, int | float) and not isinstance(value, bool):
        number = value
    else:
        raise TypeError(expected)
    if math.isnan(number) or number < 0:
        raise ValueError(f"{name} must be 0 or more, not {value!r}")
    return number


def optional_seconds(name: str, value: Duration | None) -> float:
    """Returns infinity for None."""
    return math.inf if value is None else seconds(name, value)


def milliseconds(name: str, value: Duration, least: str = "0ms", most: str = "24d") -> int:
    number = seconds(name, value)
    if not seconds(name, least) <= number <= seconds(name, most):
        raise ValueError(f"{name} must be from {least} to {most}, not {value!r}")
    return round(number * 1000)


def size(name: str, value: Size) -> int:
    if not isinstance(value, str):
        return integer(name, value, 1, INT64_MAX)
    number = int(value) if value.isdecimal() else _with_unit(value, SIZE_UNITS)
    if not number:
        raise ValueError(f'{name} must be bytes above 0, or a size such as "64KiB" or "16MiB", not {value!r}')
    return number


def integer(name: str, value: int, least: int = 0, most: int = INT32_MAX) -> int:
    if not isinstance(value, int) or isinstance(value, bool):
        raise TypeError(f"{name} must be an int, not {value!r}")
    if not least <= value <= most:
        raise ValueError(f"{name} must be from {least} to {most}, not {value}")
    return value


def text(name: str, value: str) -> str:
    if not isinstance(value, str):
        raise TypeError(f"{name} must be a str, not {value!r}")
    return value


def topic_names(topics: tuple[str, ...]) -> tuple[str, ...]:
    if not topics:
        raise TypeError("expected at least one topic after the name of the group or queue")
    for topic in topics:
        if not isinstance(topic, str):
            raise TypeError(f"expected each topic as a str argument of its own, not {topic!r}; unpack a list with *")
    return topics


def partition_numbers(partitions: Iterable[int] | None) -> list[int]:
    """Returns an empty list for None, which stands for all partitions."""
    if partitions is None:
        return []
    if not isinstance(partitions, Iterable):
        raise TypeError(f"partitions must be a list of partition numbers, not {partitions!r}")
    if not (numbers := sorted({integer("a partition", partition) for partition in partitions})):
        raise ValueError("partitions must name at least one partition; leave it out for all")
    return numbers


def function(name: str, value: object) -> None:
    if value is not None and not callable(value):
        raise TypeError(f"{name} must be a function, not {type(value).__name__}")


def addresses(brokers: str | Iterable[str]) -> list[str]:
    """Parses HOST:PORT, with or without `http://`, in a list or separated by commas."""
    if isinstance(brokers, bytes) or not isinstance(brokers, Iterable):
        raise TypeError(f'brokers must be a str such as "127.0.0.1:9092", or a list of them, not {brokers!r}')
    found = []
    for listed in [brokers] if isinstance(brokers, str) else brokers:
        for address in filter(None, map(str.strip, text("a broker's address", listed).split(","))):
            parts = re.fullmatch(r"(?:http://)?(?:\[([\w.:%-]+)\]|([\w.:%-]+)):([0-9]+)/*", address)
            if not parts or not 0 < int(parts[3]) < 65_536:
                raise ValueError(f"expected a broker's address as HOST:PORT, got {address!r}")
            host = parts[1] or parts[2]
            found.append(f"[{host}]:{parts[3]}" if ":" in host else f"{host}:{parts[3]}")
    if not found:
        raise ValueError(f"expected brokers as HOST:PORT, got {brokers!r}")
    return found


def position(name: str, value: Position) -> pb.ReadStart:
    expected = f'{name} must be "earliest", "latest", an offset, a datetime, or an age such as "1h", not {value!r}'
    if isinstance(value, int):
        return pb.ReadStart(offset=integer(name, value, 0, INT64_MAX))
    if value == "earliest":
        return pb.ReadStart(earliest=True)
    if value == "latest":
        return pb.ReadStart(latest=True)
    if isinstance(value, timedelta) or (isinstance(value, str) and _with_unit(value, TIME_UNITS) is not None):
        return pb.ReadStart(timestamp_ms=round(max(time.time() - seconds(name, value), 0) * 1000))
    if isinstance(value, str):
        try:
            value = datetime.fromisoformat(value.replace("Z", "+00:00"))
        except ValueError:
            raise ValueError(expected) from None
    if not isinstance(value, datetime):
        raise TypeError(expected)
    return pb.ReadStart(timestamp_ms=round(max(value.timestamp(), 0) * 1000))


def configs(values: Mapping[str, object] | None) -> dict[str, str]:
    """Converts each value to the text that the broker expects: `{"retention.ms": "7d"}` gives "604800000"."""
    if not isinstance(values, Mapping | None):
        raise TypeError(f'configs must be a dict such as {{"retention.ms": "7d"}}, not {values!r}')
    return {text("the name of a config", key): _config(key, value) for key, value in (values or {}).items()}


def _config(key: str, value: object) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, timedelta):
        return str(round(seconds(key, value) * 1000))
    units = {"ms": TIME_UNITS, "bytes": SIZE_UNITS}.get(key.rpartition(".")[2], {})
    number = _with_unit(value, units) if isinstance(value, str) else None
    return str(value if number is None else number)
