"""State that a child of `os.fork` must not share with its parent."""

import os
from collections.abc import Callable
from typing import Generic, TypeVar

T = TypeVar("T")

_forks = 0


def _count_fork() -> None:
    global _forks
    _forks += 1


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_count_fork)


def this_process() -> tuple[int, int]:
    """Identifies the process. A process id can be reused, and C code can fork without running Python's hooks."""
    return os.getpid(), _forks


class PerProcess(Generic[T]):
    """Has the value `first` in this process, and a result of `create` in each process that is forked from it."""

    def __init__(self, first: T, create: Callable[[], T]):
        self._values, self._create = {this_process(): first}, create
        self._latest = (*this_process(), first)

    def get(self) -> T:
        # Each published record passes here, so the common case avoids the dictionary.
        pid, forks, value = self._latest
        if pid != os.getpid() or forks != _forks:
            value = self._values.setdefault(this_process(), self._create())
            self._latest = (*this_process(), value)
        return value
