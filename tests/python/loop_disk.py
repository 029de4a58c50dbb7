"""A real file system that can fail. Needs root."""

import fcntl
import os
import struct
import subprocess

from cluster import until

EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH = 0x8004587D, 2


def shut_down(mount_point):
    """Stops an ext4 file system without writing its journal or its page cache. All later calls fail with EIO."""
    assert os.path.ismount(mount_point), f"{mount_point} is not a file system of its own"
    directory = os.open(mount_point, os.O_RDONLY)
    try:
        fcntl.ioctl(directory, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH))
    finally:
        os.close(directory)


class LoopDisk:
    """An ext4 file system at `path`, in a sparse file beside it."""

    def __init__(self, path):
        self.path, self.image = path, path.with_suffix(".img")
        subprocess.run(["truncate", "--size=16G", self.image], check=True)
        subprocess.run(["mkfs.ext4", "-q", self.image], check=True)
        self.mount()

    def mount(self):
        subprocess.run(["mount", "-o", "loop,noinit_itable,X-mount.mkdir", self.image, self.path], check=True)

    def unmount(self):
        until(f"{self.path} is unmounted", lambda: subprocess.run(["umount", self.path]).returncode == 0, pause_s=0.5)
