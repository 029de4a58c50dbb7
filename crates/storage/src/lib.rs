//! The segmented log of one partition, on a [`Disk`] that is real or simulated.
//!
//! The directory of a partition holds these files:
//! - `<20-digit base offset>.log`: a segment, which is a sequence of whole record batches. Beside it are its offset
//!   index (`.index`) and its time index (`.timeindex`), which can be rebuilt.
//! - `leader-epochs`: the offset at which each leader epoch starts.
//! - `checkpoint`: what the batches don't say, such as the log start offset, the recovery point and the high watermark.
//! - `topic-id`: the partition that the directory belongs to.
//! - `<20-digit offset>.producers`: a snapshot of the producer states. It saves reading the log again.
//! - `compacted-to`: the offset up to which the log is compacted.
//!
//! A log that was created together with many others has no directory at first, only a placeholder
//! ([`DataDir::create_logs`]).
//!
//! The main types:
//! - [`Log`]: appends, reads, truncates, applies retention, repairs corruption. Its owner keeps it in a mutex.
//! - [`Flusher`]: group commit for the logs of a data directory. No fsync runs under a log's lock (T24).
//! - [`Journal`]: makes small appends to many logs durable with one synchronous write.
//! - [`DataDir`]: a configured directory with its lock, its identity, its clean-shutdown marker and its health
//!   ([`DirStatus`]).
//! - [`sim::SimDisk`]: a simulated disk that loses data, tears writes, flips bits, fills up, fails, and lies about
//!   syncs.
//!
//! **Invariants**
//! - Whatever a [`Log`] calls durable survives a power loss.
//! - Recovery never truncates records below the recovery point. Corruption among them is reported, and never served.
//! - After a failed write or sync nothing is written any more, because the page cache may differ from the disk (T44).
//!
//! T24 and the like are the numbers of known traps, in `docs/internals/traps.md`.

mod cache;
mod checkpoint;
mod compaction;
mod config;
mod data_dir;
mod disk;
pub mod dump;
mod epoch_file;
mod error;
mod flusher;
mod index;
mod indexer;
mod journal;
mod log;
mod log_directory;
mod placeholder;
mod producers;
mod recovery;
mod scan;
mod segment;
mod slot_file;
mod stall;
mod status;
mod time_index;

pub use cache::CacheBudget;
pub use compaction::{
    Compacted, CompactionError, CompactionJob, CompactionLimits, CompactionNeed, Rewritten, Settlement,
};
pub use config::{CompactionConfig, LogConfig};
pub use data_dir::{
    DataDir, DataDirError, LockedDataDir, NewLog, OpenedDataDir, ScrubProgress, check_format,
    finish_interrupted_copies, give_clones_new_ids,
};
pub use disk::{
    DirEntry, Disk, DiskFile, DiskJob, DiskLock, DiskSpace, FileCalls, FileId, OpenMode, RealDisk, is_disk_full,
    is_out_of_descriptors, is_shortage, read_small_file, replace_file, run_on, sim,
};
pub use error::{AppendError, CorruptRange, DiscardError, LogError, OpenError, ReadError, RepairError};
pub use flusher::{FlushHandle, Flushable, Flusher};
pub use journal::{JOURNAL_FILE, Journal, JournalCounters};
pub use log::{
    Appended, BatchLimit, CopyEnd, CopyProgress, CopySource, DeletedSegment, DeletionReason, DiscardJob, FileRead, Log,
    LogCopy, LogFiles, LogOpenOptions, NewestSearch, PageCacheUse, ReadPlan, RepairJob, Repaired, Replacement,
    RestoredFiles, SalvageJob, Salvaged, SegmentArrival, SyncJob, TimestampFound, TimestampSearch, find_in_batch,
};
pub use log_directory::LogOrigin;
pub use producers::{
    AbortedTransaction, BATCHES_KEPT, DuplicateOf, OngoingTransaction, PRODUCERS_MAX, ProducerCutoff,
    ProducerDescription, ProducerGeneration, ProducerStateError, ProducerStates, RecentProducers, SequenceCheck,
};
pub use recovery::RecoveryReport;
pub use scan::Fault;
pub use segment::has_unreadable_segments;
pub use slot_file::SlotFile;
pub use stall::{StallChange, StallWatch};
pub use status::DirStatus;
