//! The calls on files that only some operating systems have.
//!
//! All of them are optimizations. Durability needs none: `File::sync_data` and `File::sync_all` use `F_FULLFSYNC` on
//! macOS.

use std::fs::File;
use std::io;

/// The default of each method is the portable way.
pub(super) trait Platform: Send + Sync {
    /// Reserves space without changing the file's length.
    fn allocate(&self, _file: &File, _offset: u64, _len: u64) -> io::Result<()> {
        Ok(())
    }

    /// Begins to read a range into the page cache.
    fn prefetch(&self, _file: &File, _offset: u64, _len: u64) {}

    /// Drops a range from the page cache.
    fn evict(&self, _file: &File, _offset: u64, _len: u64) {}

    /// Opens `file` once more, for reads past the page cache, if the cache lacks the byte at `probe`.
    fn open_direct_if_uncached(&self, _file: &File, _probe: u64) -> Option<File> {
        None
    }

    /// Opens `file` once more, for writes that are durable when they return.
    fn open_synchronous(&self, _file: &File) -> Option<File> {
        None
    }

    /// Syncs the file system that has `file`. Returns `false`, and does nothing, if that would promise less than an
    /// fsync of each file.
    fn sync_file_system(&self, _file: &File) -> io::Result<bool> {
        Ok(false)
    }

    /// Returns an id of this boot of this machine, if its kernel knows all holders of a lock on `file`.
    fn lock_scope(&self, _file: &File) -> Option<String> {
        None
    }
}

pub(super) struct Portable;

impl Platform for Portable {}

#[cfg(not(target_os = "linux"))]
pub(super) const NATIVE: &dyn Platform = &Portable;
#[cfg(target_os = "linux")]
pub(super) const NATIVE: &dyn Platform = &linux::Linux;

#[cfg(target_os = "linux")]
mod linux {
    use std::fs::File;
    use std::io;
    use std::num::NonZeroU64;
    use std::os::fd::AsRawFd as _;

    use rustix::fs::{Advice, FallocateFlags, Mode, OFlags, fadvise};
    use rustix::io::{Errno, ReadWriteFlags, preadv2};

    /// The magic numbers of ext2 to ext4, XFS, Btrfs, tmpfs, overlayfs, ZFS and F2FS, from `linux/magic.h` and the
    /// sources of these file systems. Any other one counts as remote.
    const LOCAL: [u32; 7] = [0xef53, 0x5846_5342, 0x9123_683e, 0x0102_1994, 0x794c_7630, 0x2fc1_2fc1, 0xf2f5_2010];

    /// The file systems whose `syncfs` is known to flush the device's cache: ext4, XFS and Btrfs.
    const SYNCED_WHOLE: [u32; 3] = [LOCAL[0], LOCAL[1], LOCAL[2]];
    /// The first version in which `syncfs` reports all errors. Those of data came with 5.8, and those of metadata here.
    const SYNCFS_REPORTS_ERRORS: [u32; 2] = [5, 17];

    pub struct Linux;

    fn is_on_one_of(file: &File, file_systems: &[u32]) -> bool {
        // The width of the type depends on the platform. The magic numbers have 32 bits.
        rustix::fs::fstatfs(file).is_ok_and(|stat| file_systems.contains(&(stat.f_type as u32)))
    }

    /// Returns the kernel's major and minor version, or zeros.
    fn kernel_version() -> [u32; 2] {
        let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
        let mut numbers = release.split(|letter: char| !letter.is_ascii_digit());
        std::array::from_fn(|_| numbers.next().and_then(|number| number.parse().ok()).unwrap_or(0))
    }

    /// Does not use the file's own name, which may belong to another file by now.
    fn reopen(file: &File, flags: OFlags) -> Option<File> {
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        rustix::fs::open(path, flags | OFlags::CLOEXEC, Mode::empty()).ok().map(File::from)
    }

    impl super::Platform for Linux {
        // Reserves space with KEEP_SIZE, so that the length of a file stays the length of its data. Measured on ext4
        // (virtual disk, 2 cores, pwrite and fdatasync in turn, two runs, steps of 64 MiB):
        // - Reserving space ahead takes the p99 of a 1 MiB write from 3.7 and 4.4 ms to 0.23 and 0.29 ms.
        // - The p50 of fdatasync hardly changes (4 KiB: 0.20 to 0.19 ms).
        // - KEEP_SIZE makes no difference that could be measured.
        // - Writing zeroes ahead halves the time of fdatasync (4 KiB: 0.11 ms), but then everything is written twice.
        fn allocate(&self, file: &File, offset: u64, len: u64) -> io::Result<()> {
            match rustix::fs::fallocate(file, FallocateFlags::KEEP_SIZE, offset, len) {
                Err(Errno::OPNOTSUPP) => Ok(()),
                result => Ok(result?),
            }
        }

        fn prefetch(&self, file: &File, offset: u64, len: u64) {
            // If this fails, the consumer waits for the disk as if nothing had been announced.
            let _ = fadvise(file, offset, NonZeroU64::new(len), Advice::WillNeed);
        }

        fn evict(&self, file: &File, offset: u64, len: u64) {
            // The kernel takes a length of 0 for the rest of the file.
            let Some(len) = NonZeroU64::new(len) else { return };
            // If this fails, the pages stay in the cache until the kernel needs the memory.
            let _ = fadvise(file, offset, Some(len), Advice::DontNeed);
        }

        fn open_direct_if_uncached(&self, file: &File, probe: u64) -> Option<File> {
            if preadv2(file, &mut [io::IoSliceMut::new(&mut [0])], probe, ReadWriteFlags::NOWAIT) != Err(Errno::AGAIN) {
                return None;
            }
            reopen(file, OFlags::RDONLY | OFlags::DIRECT)
        }

        fn open_synchronous(&self, file: &File) -> Option<File> {
            // Rustix's `OFlags::DSYNC` is `O_SYNC` on Linux, which would also write the inode for each new timestamp.
            reopen(file, OFlags::WRONLY | OFlags::from_bits_retain(libc::O_DSYNC.cast_unsigned()))
        }

        fn sync_file_system(&self, file: &File) -> io::Result<bool> {
            if kernel_version() < SYNCFS_REPORTS_ERRORS || !is_on_one_of(file, &SYNCED_WHOLE) {
                return Ok(false);
            }
            rustix::fs::syncfs(file)?;
            Ok(true)
        }

        fn lock_scope(&self, file: &File) -> Option<String> {
            if !is_on_one_of(file, &LOCAL) {
                return None;
            }
            Some(std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?.trim().to_owned())
        }
    }
}
