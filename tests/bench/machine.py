"""What the benchmark takes from the machine: a new file system, and the kernel's counts of what processes do."""

import contextlib
import functools
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

IMAGE_BYTES = 16 << 30
# The tracepoints and events of `perf` that add up to each count.
EVENTS = {
    "context_switches": ["context-switches"],
    "system_calls": ["raw_syscalls:sys_enter"],
    # ext4's own event also counts writes with O_DSYNC.
    "fsyncs": ["ext4:ext4_sync_file_enter", "syscalls:sys_enter_syncfs"],
}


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

    A used file system makes runs depend on each other: ext4 searches longer for a free inode after many were deleted."""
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
            f"note: all runs share the file system of TMPDIR, because a new one is not available: {error}",
            file=sys.stderr,
        )
        return False


@functools.cache
def can_count_events():
    events = ",".join(sum(EVENTS.values(), []))
    works = (
        shutil.which("perf")
        and subprocess.run(["perf", "stat", "--event", events, "true"], capture_output=True).returncode == 0
    )
    if not works:
        print(
            "note: counts of context switches, system calls and fsyncs are not available: they need root, perf and ext4",
            file=sys.stderr,
        )
    return works


@contextlib.contextmanager
def counting(pids, *names):
    """Yields a dictionary, which gets these counts of `EVENTS` for all threads of the processes. It stays empty without `perf`."""
    counts = {}
    if not pids or not names or not can_count_events():
        yield counts
        return
    events = [event for name in names for event in EVENTS[name]]
    # perf counts while its command runs. So `cat` echoes a line once the counting has begun, and ends it by exiting.
    command = [
        "perf",
        "stat",
        "--field-separator=;",
        "--event",
        ",".join(events),
        "--pid",
        ",".join(map(str, pids)),
        "cat",
    ]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as perf:
        print(file=perf.stdin, flush=True)
        assert perf.stdout.readline(), f"perf has failed: {perf.stderr.read()}"
        yield counts
        rows = [line.split(";") for line in perf.communicate()[1].splitlines() if ";" in line]
    counts |= {name: sum(int(row[0]) for row in rows if row[2] in EVENTS[name]) for name in names}


def bytes_read(pid):
    """Returns what a node has read from disks: in total, and on the threads that must not block. Those are all but its disk threads."""

    def read_by(directory):
        return int((directory / "io").read_text().partition("read_bytes:")[2].split()[0])

    process, on_runtime = Path(f"/proc/{pid}"), 0
    for thread in (process / "task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            if not (thread / "comm").read_text().startswith(("disk-", "metadata-store")):
                on_runtime += read_by(thread)
    return read_by(process), on_runtime


def disk_writes(path):
    """Returns the writes of the whole device that has the path, whoever has caused them. `None` if they are not known."""
    device = path.stat().st_dev
    statistics = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    return int(statistics.read_text().split()[4]) if statistics.exists() else None
