//! Tells a crash of the process from a power loss.
//!
//! With `durability=replicated`, a replica acknowledges records that are only in the page cache. They outlive the process,
//! but neither a reboot nor a device that is detached. So each run notes the [identity](Disk::page_cache_id) of its page
//! cache. If the next start finds the same one, that run has lost nothing.
//!
//! **Invariant**: the note is removed when the data dir goes offline, because the kernel drops pages that it has failed to
//! write (T44). The note needs no fsync: whatever loses it also changes the identity.

use std::path::Path;

use highwater_types::BrokerEpoch;
use serde::{Deserialize, Serialize};

use super::{DataDir, read_json};
use crate::disk::{self, Disk};

const FILE_NAME: &str = "page-cache.json";

#[derive(Serialize, Deserialize)]
struct PageCacheNote {
    broker_epoch: BrokerEpoch,
    page_cache_id: String,
}

/// Returns the last run in the data dir `dir`, if the page cache still has everything that it wrote.
pub(super) fn run_with_same_page_cache(disk: &dyn Disk, dir: &Path) -> Option<BrokerEpoch> {
    let note: PageCacheNote = read_json(disk, &dir.join(FILE_NAME)).ok()??;
    (note.page_cache_id == disk.page_cache_id(dir)?).then_some(note.broker_epoch)
}

impl DataDir {
    /// After an error, the next start takes a crash for a power loss. Blocks.
    pub(super) fn note_page_cache(&self, broker_epoch: BrokerEpoch) {
        let Some(page_cache_id) = self.disk.page_cache_id(&self.path) else { return };
        let note = serde_json::to_vec(&PageCacheNote { broker_epoch, page_cache_id }).expect("the note serializes");
        let _ = disk::write_file(&*self.disk, &self.path.join(FILE_NAME), &note);
    }

    /// Lets the next start assume that the page cache is lost, if the data dir is offline. Blocks.
    pub fn distrust_page_cache_if_offline(&self) {
        if self.check_online().is_err() {
            // A file system that fails even here has to be mounted again, which changes the identity.
            let _ = self.disk.remove_file(&self.path.join(FILE_NAME));
        }
    }
}

#[cfg(test)]
mod tests {
    use highwater_types::{BrokerId, DataDirId};

    use super::*;
    use crate::ServiceRun;
    use crate::sim::{Crash, SimDisk};

    #[test]
    fn only_a_crash_of_the_process_on_a_working_disk_keeps_the_page_cache() {
        let run = BrokerEpoch::new(5);
        let cases = [(Crash::Process, false, Some(run)), (Crash::Process, true, None), (Crash::Power, false, None)];
        for (crash, has_failed, expected) in cases {
            let disk = SimDisk::new(1);
            let open = || {
                DataDir::open(disk.mount(), Path::new("/data"), BrokerId::new(1), DataDirId::from_u128(1), 0).unwrap()
            };
            let (dir, _) = open();
            dir.begin_run(ServiceRun { broker_epoch: run, data_dirs: 1 }, BrokerEpoch::NONE).unwrap();
            disk.sync_all();
            if has_failed {
                dir.status().take_offline("an fsync has failed");
            }
            dir.distrust_page_cache_if_offline();
            disk.crash(crash);
            assert_eq!(open().1.kept_page_cache, expected, "{crash:?}, failed: {has_failed}");
        }
    }
}
