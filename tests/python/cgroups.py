"""Control groups, which limit a node as a container does. Needs root. See cgroups(7)."""

import re
from pathlib import Path

ROOT = Path("/sys/fs/cgroup")


def create(name, controller, version_1, version_2):
    """Creates a group with a limit, and returns its directory. Each version is a file of the group and its content."""
    own = re.search(rf"^\d+:(?:\w+,)*{controller}(?:,\w+)*:/(.*)$", Path("/proc/self/cgroup").read_text(), re.M)
    # In version 2, a group with processes can't give its children a limit.
    group, (file, value) = (ROOT / controller / own[1] / name, version_1) if own else (ROOT / name, version_2)
    group.mkdir(exist_ok=True)
    (group / file).write_text(str(value))
    return group


def with_memory(name, size):
    return create(name, "memory", ("memory.limit_in_bytes", size), ("memory.max", size))


def launcher(groups):
    """The command that executes its arguments within these groups."""
    joins = "".join(f"echo $$ > {group}/cgroup.procs && " for group in groups)
    return ["sh", "-c", joins + 'exec "$@"', "sh"]
