//! Applies each metadata image to the partitions, and reports to the controllers what they need to know of the
//! partitions.
//!
//! **Invariants**
//! - Images from before this process's registration are skipped. In those, an earlier process of this broker may lead.
//! - A metadata version is reported as applied only after all partitions have applied it, and after the unusable ones
//!   were reported. The controller may let this broker lead from then on.
//! - The version is also on disk by then, unless a disk is stalled. So a broker that crashes after a command has
//!   succeeded can still tell the controllers that they must not lose it.
//! - The broker is never unfenced unless each of its data directories says that it is in use in this run. At the next
//!   start, a data directory that does not say so would count as an older backup, and its logs as lost.
//! - A stop does not interrupt an image. So the shutdown closes every log that was opened, and the next start misses
//!   none of the logs that this run had begun to create.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use highwater_replica::{Partitions, ReplicaFaults, Throttles, every};
use highwater_storage::run_on;
use highwater_types::MetadataVersion;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::controller_link::ClusterLink;
use crate::error::{Fatal, FatalSignal};
use crate::quotas::QuotaMeter;

/// Interval at which reported faults are checked again. Corruption ends without notice when its records are deleted.
const FAULTS_PERIOD: Duration = Duration::from_secs(1);
/// The longest wait for the write of a metadata version. One stalled disk must not keep the broker fenced.
const REMEMBER_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) async fn run(
    partitions: Arc<Partitions>,
    throttles: Arc<Throttles>,
    quotas: Arc<QuotaMeter>,
    fatal: FatalSignal,
    link: ClusterLink,
    stopping: CancellationToken,
) {
    let Some(Some((broker_epoch, cluster_id))) = stopping.run_until_cancelled(link.registered()).await else { return };
    if !bind_data_dirs(&partitions, &fatal, cluster_id).await {
        return;
    }
    let mut images = link.watch();
    let mut has_begun = false;
    let mut faults = ReplicaFaults::default();
    let mut faults_due = every(FAULTS_PERIOD);
    let (applied, to_report) = watch::channel(MetadataVersion::ZERO);
    let _reporter = AbortOnDropHandle::new(tokio::spawn(report_applied(partitions.clone(), link.clone(), to_report)));
    loop {
        tokio::select! {
            biased;
            () = stopping.cancelled() => break,
            step = images.next() => {
                let Some(step) = step else { break };
                let me = step.image.broker(link.broker());
                if !has_begun && me.is_none_or(|me| me.broker_epoch != broker_epoch) {
                    continue;
                }
                quotas.apply(&step.image.quotas);
                throttles.apply(&step.image.throttles);
                let topics = partitions.apply(&step.image, || images.has_newer()).await;
                if !has_begun && let Some(failure) = failed_data_dir(&partitions) {
                    return fatal.raise(failure);
                }
                has_begun = true;
                // A stream of images must not keep a fault of another topic, or its end, from being reported.
                if partitions.unusable_changed().notified().now_or_never().is_some() {
                    faults = recheck(&partitions).await;
                } else if !faults.is_empty() && faults_due.tick().now_or_never().is_some() {
                    faults = partitions.faults();
                } else {
                    partitions.update_faults(&mut faults, &topics);
                }
                report_partitions(&partitions, &faults, &link);
                if partitions.logs_being_created() == 0 {
                    applied.send_replace(step.image.version);
                }
            }
            () = partitions.unusable_changed().notified() => {
                faults = recheck(&partitions).await;
                report_partitions(&partitions, &faults, &link);
            }
            _ = faults_due.tick(), if !faults.is_empty() => {
                faults = partitions.faults();
                report_partitions(&partitions, &faults, &link);
            }
        }
    }
    if partitions.logs_being_created() > 0 {
        partitions.apply(&partitions.image(), || false).await;
    }
}

/// Reports each applied version once it is on disk. The next image is applied meanwhile, so no failover waits for that.
async fn report_applied(partitions: Arc<Partitions>, link: ClusterLink, mut applied: watch::Receiver<MetadataVersion>) {
    while applied.changed().await.is_ok() {
        let version = *applied.borrow_and_update();
        let _ = tokio::time::timeout(REMEMBER_TIMEOUT, partitions.wait_until_metadata_is_remembered(version)).await;
        link.set_applied(version);
    }
}

/// Opens the logs that can be opened again, and returns the faults that remain.
async fn recheck(partitions: &Partitions) -> ReplicaFaults {
    partitions.reopen().await;
    partitions.faults()
}

fn failed_data_dir(partitions: &Partitions) -> Option<Fatal> {
    partitions.data_dirs().find_map(|dir| {
        Some(Fatal::DataDirAtStart { path: dir.path().to_owned(), why: dir.status().offline_reason()?.to_string() })
    })
}

fn report_partitions(partitions: &Partitions, faults: &ReplicaFaults, link: &ClusterLink) {
    link.set_replicas(partitions.replica_reports(faults));
    link.set_later_epochs(faults.later_epochs().clone());
    // The log ends come last, so that no election compares a log before it knows of its faults.
    link.report_log_ends(partitions.awaited_log_ends());
}

/// Writes the cluster id into the data directories, before any record of this cluster is stored there. Returns false if
/// they belong to another cluster, which ends the broker.
async fn bind_data_dirs(partitions: &Arc<Partitions>, fatal: &FatalSignal, cluster_id: String) -> bool {
    let Some(disk) = partitions.data_dirs().next().map(|dir| Arc::clone(dir.disk())) else { return false };
    let partitions = Arc::clone(partitions);
    let bound = run_on(&*disk, move || partitions.bind_cluster(&cluster_id)).await;
    let why = match bound {
        Ok(Ok(())) => return true,
        Ok(Err(error)) => error.to_string(),
        Err(error) => error.to_string(),
    };
    fatal.raise(Fatal::ForeignCluster(why));
    false
}
