//! Tracks which version of the metadata each broker has applied, for commands that get their responses once all
//! brokers have.

use std::collections::BTreeMap;
use std::sync::Arc;

use highwater_metadata::{BrokerState, ClusterImage};
use highwater_types::{BrokerEpoch, BrokerId, MetadataVersion};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::revocations::Revocations;
use crate::raft::AppliedState;

/// The newest version that each broker has applied to its partitions, as its heartbeats say. A version that an
/// earlier process of a broker stated does not count for a later one. Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct AppliedVersions {
    brokers: Arc<watch::Sender<BTreeMap<BrokerId, (BrokerEpoch, MetadataVersion)>>>,
    revocations: Arc<Mutex<Revocations>>,
}

impl AppliedVersions {
    pub(super) fn note(&self, broker: BrokerId, broker_epoch: BrokerEpoch, version: MetadataVersion) {
        self.brokers.send_if_modified(|brokers| {
            let newest = brokers.entry(broker).or_insert((BrokerEpoch::NONE, MetadataVersion::ZERO));
            let is_newer = (broker_epoch, version) > *newest;
            *newest = (*newest).max((broker_epoch, version));
            is_newer
        });
    }

    /// Returns what is known about the brokers that lack a change of users or ACLs.
    pub(super) fn revocations(&self) -> MutexGuard<'_, Revocations> {
        self.revocations.lock()
    }

    /// Returns the version that the registered process of `broker` has applied.
    pub(super) fn of(&self, broker: &BrokerState) -> MetadataVersion {
        let newest = self.brokers.borrow().get(&broker.id).copied();
        newest.filter(|(epoch, _)| *epoch == broker.broker_epoch).map_or(MetadataVersion::ZERO, |(_, version)| version)
    }

    /// Waits until every unfenced broker has applied `version`. A broker that is fenced meanwhile is not waited
    /// for any more.
    pub(super) async fn wait_for_all(&self, version: MetadataVersion, applied: &AppliedState) {
        let mut images = applied.watch();
        let mut brokers = self.brokers.subscribe();
        loop {
            let behind = brokers_behind(&images.borrow_and_update(), &brokers.borrow_and_update(), version);
            if behind.is_empty() {
                return;
            }
            tracing::trace!(%version, ?behind, "waiting for brokers to take over metadata");
            let changed = tokio::select! {
                changed = images.changed() => changed,
                changed = brokers.changed() => changed,
            };
            if changed.is_err() {
                return;
            }
        }
    }
}

/// Returns the unfenced brokers that have not applied `version` yet.
fn brokers_behind(
    image: &ClusterImage,
    brokers: &BTreeMap<BrokerId, (BrokerEpoch, MetadataVersion)>,
    version: MetadataVersion,
) -> Vec<BrokerId> {
    let has = |id, epoch| brokers.get(id).is_some_and(|(of, applied)| *of == epoch && *applied >= version);
    let online = image.brokers.values().filter(|broker| !broker.fenced);
    online.filter(|broker| !has(&broker.id, broker.broker_epoch)).map(|broker| broker.id).collect()
}
