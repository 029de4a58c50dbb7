"""A control group with a memory limit, as a container has it. See cgroups(7)."""

import os
import re
from pathlib import Path

ROOT = Path("/sys/fs/cgroup")


class MemoryGroup:
    def __init__(self, limit_bytes):
        name = f"highwater-test-{os.getpid()}"
        own = re.search(r"^\d+:memory:/(.*)$", Path("/proc/self/cgroup").read_text(), re.M)
        # In version 2, a group with processes can't give its children a limit.
        self.path = ROOT / "memory" / own[1] / name if own else ROOT / name
        self.path.mkdir()
        (self.path / ("memory.limit_in_bytes" if own else "memory.max")).write_text(str(limit_bytes))
        no_swap = self.path / ("memory.swappiness" if own else "memory.swap.max")
        if no_swap.exists():
            no_swap.write_text("0")

    def launcher(self):
        """The command that executes its arguments within this group."""
        return ["sh", "-c", 'echo $$ > "$0" && exec "$@"', self.path / "cgroup.procs"]

    def remove(self):
        self.path.rmdir()
