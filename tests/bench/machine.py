"""What the benchmark takes from the machine: a new file system, and the kernel's counts of what processes use."""

import contextlib
import os
import platform
import re
import subprocess
import sys
import tempfile
from pathlib import Path

IMAGE_BYTES = 16 << 30
TICKS_PER_S = os.sysconf("SC_CLK_TCK")


def call(*command):
    return subprocess.run(list(map(str, command)), check=True, capture_output=True, text=True).stdout.strip()


@contextlib.contextmanager
def used_file_system():
    """Yields a new directory in TMPDIR."""
    with tempfile.TemporaryDirectory(prefix="highwater-bench-") as directory:
        yield Path(directory)
    # The next run must not wait for the file system to free this one's files.
    os.sync()


@contextlib.contextmanager
def new_file_system():
    """Yields the root of a new ext4 without a journal, on a loop device whose file is in TMPDIR. Needs root.

    On a used one, clusters affect each other: ext4 searches longer for a free inode after many were deleted."""
    with used_file_system() as directory:
        image, root = directory / "image", directory / "root"
        root.mkdir()
        call("fallocate", "--length", IMAGE_BYTES, image)
        # Direct I/O avoids a second page cache, so that the nodes' reads and writes reach the real disk.
        device = call("losetup", "--find", "--show", "--direct-io=on", image)
        try:
            call("mkfs.ext4", "-O", "^has_journal", "-E", "nodiscard,lazy_itable_init", "-N", 1_000_000, device)
            call("mount", "-o", "noinit_itable", device, root)
        finally:
            # The kernel detaches a mounted device when it is unmounted.
            call("losetup", "--detach", device)
        try:
            yield root
        finally:
            call("umount", root)


def can_create_file_systems():
    try:
        with new_file_system():
            return True
    except (OSError, subprocess.CalledProcessError) as error:
        print(
            f"note: all clusters share the file system of TMPDIR, because a new one is not available: {error}",
            file=sys.stderr,
        )
        return False


def describe():
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    memory_gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    processor = model[1] if model else platform.machine()
    return f"{os.cpu_count()} cores ({processor}), {memory_gib:.0f} GiB of memory, Linux {platform.release()}"


def cpu_seconds(directory):
    """Returns the CPU time of the process or thread that has this directory in /proc."""
    fields = (directory / "stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / TICKS_PER_S


def compiler_cpu_seconds(pid):
    """Returns the CPU time of the threads of a JVM's JIT compilers."""
    seconds = 0
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            if (thread / "comm").read_text().startswith(("C1 Compiler", "C2 Compiler")):
                seconds += cpu_seconds(thread)
    return seconds


def idle_seconds():
    """Returns the time for which the average core had nothing to run, which includes waits for a disk."""
    idle, waiting = Path("/proc/stat").read_text().split()[4:6]
    return (int(idle) + int(waiting)) / TICKS_PER_S / os.cpu_count()


def memory_bytes(pid):
    """Returns the proportional set size (PSS), in which processes split the pages that they share."""
    return 1024 * int(re.search(r"Pss:\s+(\d+) kB", Path(f"/proc/{pid}/smaps_rollup").read_text())[1])


def disk_writes(path):
    """Returns the writes of the whole device that has the path, or `None` if they are not known."""
    device = path.stat().st_dev
    statistics = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    return int(statistics.read_text().split()[4]) if statistics.exists() else None
