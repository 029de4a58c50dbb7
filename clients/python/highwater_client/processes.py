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

    def get(self) -> T:
        process = this_process()
        if process not in self._values:
            self._values.setdefault(process, self._create())
        return self._values[process]
