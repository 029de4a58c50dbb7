//! A broker as the watch of the disks sees it: its latest process, and the logs on its disk.

use std::path::{Path, PathBuf};
use std::time::Duration;

use highwater_storage::JOURNAL_FILE;
use highwater_storage::sim::{SimDisk, View};
use highwater_testkit::oracle::disks::{LogImage, Origin};
use highwater_types::TopicPartition;

use crate::cluster::DATA_DIRS;
use crate::node::Switch;

/// The suffix of the file that stands for a log without durable files.
const PLACEHOLDER: &str = "new";

pub(super) struct WatchedBroker {
    pub disk: SimDisk,
    pub switch: Switch,
    /// When its latest process started, and when that ended.
    pub started_at: Duration,
    pub ended_at: Option<Duration>,
    /// The metadata's registration of the broker is that of its latest process.
    pub is_registered: bool,
    /// Any process of the broker has registered.
    pub was_registered: bool,
    /// Files were removed under the broker's latest process.
    pub has_lost_files: bool,
    /// The broker runs on empty mount points. Records that it fetches there are lost when its disk is mounted again.
    pub is_unmounted: bool,
}

impl WatchedBroker {
    pub fn new(disk: SimDisk, switch: Switch) -> Self {
        Self {
            disk,
            switch,
            started_at: Duration::ZERO,
            ended_at: None,
            is_registered: false,
            was_registered: false,
            has_lost_files: false,
            is_unmounted: false,
        }
    }

    pub fn on_process_start(&mut self, now: Duration) {
        self.started_at = now;
        self.ended_at = None;
        self.is_registered = false;
        self.has_lost_files = false;
    }

    /// The log of the partition that the broker would use. It is empty if there is none.
    pub fn log(&self, partition: TopicPartition) -> LogImage {
        longest(self.logs(partition, View::Cached, &["", "copied"]))
    }

    /// The part of that log which survives a power loss.
    pub fn durable_log(&self, partition: TopicPartition) -> LogImage {
        longest(self.logs(partition, View::Durable, &["", "copied"])).with_positions_of(&self.log(partition))
    }

    /// Returns the broker's log without the batches that only the journal has. A running broker reads nothing else.
    pub fn segments(&self, partition: TopicPartition) -> LogImage {
        let directories = self.directories(partition, View::Cached, &["", "copied"]);
        let disk = &self.disk;
        longest(directories.iter().map(|directory| LogImage::parse(disk.files_in(directory, View::Cached))).collect())
    }

    /// The logs of the partition in the directories with one of these suffixes.
    pub fn logs(&self, partition: TopicPartition, view: View, suffixes: &[&str]) -> Vec<LogImage> {
        let disk = &self.disk;
        let parse = |directory: &Path, origin: Option<Origin>| {
            let data_dir = directory.parent().expect("a partition's directory is in a data directory");
            let journal = disk.files_in(data_dir, view).remove(JOURNAL_FILE).unwrap_or_default();
            LogImage::parse_with_journal(disk.files_in(directory, view), partition, origin, &journal)
        };
        // The name of a placeholder has the origin of its log, whose directory may be missing or incomplete.
        let parse_new = |placeholder: &PathBuf| {
            let fields = placeholder.extension()?.to_str()?.strip_prefix(PLACEHOLDER)?.strip_prefix('-')?;
            let [run, leader_epoch, _] = fields.split('_').collect::<Vec<_>>()[..] else { return None };
            Some(parse(&placeholder.with_extension(""), Some((run.parse().ok()?, leader_epoch.parse().ok()?))))
        };
        let placeholders = self.directories(partition, view, &[PLACEHOLDER]);
        let directories = self.directories(partition, view, suffixes);
        let new_logs = placeholders.iter().filter(|_| suffixes.contains(&"")).filter_map(parse_new);
        directories.iter().map(|directory| parse(directory, None)).chain(new_logs).collect()
    }

    fn directories(&self, partition: TopicPartition, view: View, suffixes: &[&str]) -> Vec<PathBuf> {
        let disk = &self.disk;
        let wanted = partition.to_string();
        let is_wanted = |name: &String| {
            let (stem, suffix) = name.split_once('.').unwrap_or((name, ""));
            stem == wanted && suffixes.contains(&suffix.split('-').next().unwrap_or_default())
        };
        let directories = DATA_DIRS.iter().map(Path::new).flat_map(|data_dir| {
            disk.names_in(data_dir, view).into_iter().filter(is_wanted).map(|name| data_dir.join(name))
        });
        directories.collect()
    }
}

fn longest(logs: Vec<LogImage>) -> LogImage {
    logs.into_iter().max_by_key(LogImage::last_end).unwrap_or_default()
}
