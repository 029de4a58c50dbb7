//! Remembers how far the scrubber has verified the logs of a data directory, so that a restart does not begin the pass
//! again.

use std::io;
use std::path::Path;
use std::time::Duration;

use highwater_types::{Offset, TimestampMs, TopicPartition};
use serde::{Deserialize, Serialize};

use super::DataDir;
use crate::disk::Disk;
use crate::slot_file::SlotFile;

const FILE_NAME: &str = "scrub";

/// The progress of the scrubber in one data directory. A *pass* verifies all logs, in the order of their partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubProgress {
    /// When the latest pass began.
    pub began_at: TimestampMs,
    /// The position at which the latest pass continues. `None` once that pass has ended.
    pub next: Option<(TopicPartition, Offset)>,
    /// The latest pass has skipped a segment that it could not read, or a log that could not be opened.
    pub has_skipped: bool,
    /// When the last pass ended that has skipped nothing. Before that, when the first pass began.
    pub verified_at: TimestampMs,
}

/// Returns the saved progress. `None` if the file is missing or unreadable, so that a new pass begins.
pub(super) fn load_progress(disk: &dyn Disk, dir: &Path) -> Option<ScrubProgress> {
    let path = Some(dir.join(FILE_NAME)).filter(|path| disk.exists(path))?;
    serde_json::from_slice(&SlotFile::open(disk, &path).ok()?.1?).ok()
}

impl DataDir {
    /// `None` before the first pass.
    pub fn scrub_progress(&self) -> Option<ScrubProgress> {
        *self.scrub.lock()
    }

    /// Returns the time since [`ScrubProgress::verified_at`]; zero before the first pass.
    pub fn scrub_age(&self, now: TimestampMs) -> Duration {
        let age = self.scrub_progress().map_or(0, |progress| now.get().saturating_sub(progress.verified_at.get()));
        Duration::from_millis(age.try_into().unwrap_or(0))
    }

    /// Stores the progress durably. After an error it counts until the process ends. Blocks.
    pub fn save_scrub_progress(&self, progress: ScrubProgress) -> io::Result<()> {
        *self.scrub.lock() = Some(progress);
        let (mut file, _) = SlotFile::open(&*self.disk, &self.path.join(FILE_NAME))?;
        file.replace(&serde_json::to_vec(&progress).expect("the progress serializes"))
    }
}
