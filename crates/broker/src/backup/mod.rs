//! Backups in the bucket, and restores from it. `docs/internals/backup.md` has the design.
//! - `write_catalogs` and `snapshots`: the tasks that write a backup, and that load restored snapshots.
//! - `requests`: the requests of clients. `catalogs` finds their source, `records` its objects, and `ownership` its
//!   owner.
//! - `repeat`: the checks for a topic that is restored already. `divergence`: the snapshots that must stay.
//! - `clones`: notices another cluster with the same id. `flush`: uploads everything on request.
//! - `groups`: copies the offsets of groups from their coordinators, and back.
//! - `lost_changes`: compares restored metadata with the catalogs, for the operator.

mod calls;
mod catalogs;
mod clones;
mod divergence;
mod flush;
mod groups;
mod lost_changes;
mod ownership;
mod records;
mod repeat;
mod requests;
mod restore_topic;
mod snapshots;
mod status;
mod write_catalogs;

use std::sync::Arc;

use highwater_metadata::{ClusterImage, NodeCommand};
use highwater_replica::{Clock, Partitions, Tasks, Tiering};
use highwater_tier::{BackupName, Bucket, BucketError, BucketErrorKind, TierError};
use highwater_types::{ErrorCode, Outcome, RequestError};

use crate::controller_link::ClusterLink;

pub use self::requests::{BackupRequests, RestoredAccess, RestoredGroups};
pub use self::status::{BackupProblem, BackupStatus, BackupTask};

/// The parts of a broker that backups and restores share.
#[derive(Clone)]
pub(crate) struct BackupContext {
    pub tiering: Arc<Tiering>,
    pub partitions: Arc<Partitions>,
    pub link: ClusterLink,
    pub clock: Clock,
    pub entropy: Arc<dyn highwater_env::Entropy>,
    pub status: Arc<BackupStatus>,
}

impl BackupContext {
    pub fn start_tasks(&self, tasks: &Tasks) {
        tasks.spawn(write_catalogs::run(self.clone()));
        tasks.spawn(ownership::watch_claims(self.clone()));
        tasks.spawn(snapshots::run_loads(self.clone()));
        if !self.tiering.settings.read_only {
            tasks.spawn(snapshots::run_uploads(self.clone()));
            tasks.spawn(clones::release_deletions(self.clone()));
        }
    }

    fn check_may_write(&self) -> Result<(), RequestError> {
        let message =
            format!("broker {} has tier.read_only=true, and writes nothing to the bucket", self.link.broker());
        if self.tiering.settings.read_only { Err(RequestError::new(ErrorCode::InvalidConfig, message)) } else { Ok(()) }
    }

    fn bucket(&self) -> &dyn Bucket {
        &*self.tiering.bucket
    }

    /// Returns the name of this cluster's backup. Has the controllers choose it if there is none yet.
    async fn own_name(&self) -> Result<BackupName, RequestError> {
        if self.link.image().backups.generation.is_none() {
            self.link.execute(NodeCommand::BeginBackups).await?;
        }
        backup_name(&self.link.image()).ok_or_else(late_metadata)
    }
}

fn backup_name(image: &ClusterImage) -> Option<BackupName> {
    Some(BackupName::new(&image.cluster_id, image.backups.generation?))
}

fn late_metadata() -> RequestError {
    RequestError::new(ErrorCode::RequestTimedOut, "the change has not reached this broker's metadata yet; try again")
}

fn bucket_error(error: BucketError) -> RequestError {
    let code = if error.kind == BucketErrorKind::Denied { ErrorCode::InvalidConfig } else { ErrorCode::StorageOffline };
    RequestError { outcome: Outcome::NotApplied, ..RequestError::new(code, error.to_string()) }
}

/// Only a failure of the store is retriable.
fn tier_error(error: TierError) -> RequestError {
    match error {
        TierError::Bucket(error) => bucket_error(error),
        lost => RequestError::invalid(lost.to_string()),
    }
}
