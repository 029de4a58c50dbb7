//! Creates this broker's report about its use of the bucket.

use std::cmp::Reverse;
use std::time::Duration;

use highwater_diagnostics::{BackupFailure, BackupTransfer, TierReport, is_upload_behind};
use highwater_types::{TierProblemKind, TierStatus, TopicPartition};

use super::Observer;
use crate::backup::{BackupProblem, BackupTask};

/// A report has at most this many partitions, because a store that is down affects all of them.
const PARTITIONS_MAX: usize = 100;

/// Selects the tiers that fail or are late from `led`, which has all that this broker leads.
pub(super) fn report(observer: &Observer, led: &[(TopicPartition, TierStatus)], scrub_age: Duration) -> TierReport {
    let settings = &observer.config.tier;
    let interval = Duration::from_millis(settings.upload_interval_ms);
    let is_reported =
        |status: &TierStatus| status.problem.is_some() || is_upload_behind(status, interval, settings.object_bytes);
    let mut partitions: Vec<_> = led.iter().filter(|(_, status)| is_reported(status)).cloned().collect();
    let is_blocked =
        |tp: &TopicPartition| observer.partitions.find(*tp).is_ok_and(|partition| partition.waits_for_bucket());
    partitions.sort_by_cached_key(|(tp, status)| {
        let is_lost = status.problem.as_ref().is_some_and(|problem| problem.kind == TierProblemKind::ObjectLost);
        Reverse((is_blocked(tp), is_lost, status.waiting_bytes))
    });
    partitions.truncate(PARTITIONS_MAX);
    let claims = observer.partitions.tiering().map(|tiering| tiering.foreign_claims());
    TierReport {
        foreign_claims: claims.into_iter().flatten().take(PARTITIONS_MAX).collect(),
        has_bucket: observer.partitions.tiering().is_some(),
        blocked: partitions.iter().map(|(tp, _)| *tp).filter(is_blocked).collect(),
        partitions,
        backup_failures: observer.backups.problems().into_iter().take(PARTITIONS_MAX).map(backup_failure).collect(),
        scrub_age,
        scrub_interval: Duration::from_millis(settings.scrub_interval_ms),
    }
}

fn backup_failure(BackupProblem { task, message, lasted }: BackupProblem) -> BackupFailure {
    let transfer = match task {
        BackupTask::Catalog => BackupTransfer::CatalogUpload,
        BackupTask::Snapshot(tp) => BackupTransfer::SnapshotUpload(tp),
        BackupTask::Load(tp) => BackupTransfer::SnapshotDownload(tp),
    };
    BackupFailure { transfer, message, lasted }
}
