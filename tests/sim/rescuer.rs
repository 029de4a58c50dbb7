//! The part of the administrator that discards what the faults have destroyed, once they are over.
//!
//! Inside the fault model it holds no election, unless a broker is permanently gone. Any other partition without a
//! leader stays so, and the run fails. It also resumes deletion after a restore of the metadata, even during the
//! faults.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use highwater_client::{Admin, AdminError, ClusterAlteration, HangingTransaction, TopicAlteration};
use highwater_metadata::{PartitionState, TierState, TopicState};
use highwater_testkit::oracle::Excuse;
use highwater_types::cluster_config::DELETION_PAUSED_KEY;
use highwater_types::{TRANSACTIONS_TOPIC, TopicPartition, UncleanElection};

use crate::committed::CommittedMetadata;
use crate::disks::SharedDiskWatch;
use crate::event_log::EventLog;

/// The pause between two looks at the cluster. All brokers must have been unfenced at two looks in a row.
const INTERVAL: Duration = Duration::from_secs(1);
/// An open transaction that no coordinator knows counts as hanging after this time.
const HANGING_AFTER: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub struct Rescuer {
    pub watch: SharedDiskWatch,
    pub metadata: CommittedMetadata,
    pub event_log: EventLog,
    pub are_faults_over: Rc<Cell<bool>>,
}

impl Rescuer {
    pub async fn run(self, admin: Admin) {
        let mut was_settled = false;
        loop {
            tokio::time::sleep(INTERVAL).await;
            self.resume_deletion(&admin).await;
            let is_settled = self.are_faults_over.get() && self.watch.borrow().are_all_brokers_back();
            if std::mem::replace(&mut was_settled, is_settled)
                && is_settled
                && let Err(error) = self.rescue(&admin).await
            {
                self.event_log.add(format!("not yet: {error}"));
            }
        }
    }

    /// Confirms the configs after a restore or a rebuild of the quorum. No run loses a change of retention in these.
    async fn resume_deletion(&self, admin: &Admin) {
        if self.metadata.newest().cluster_configs.is_deletion_paused() {
            let change = ClusterAlteration::default().unset(vec![DELETION_PAUSED_KEY.to_owned()]);
            let result = tokio::time::timeout(2 * INTERVAL, Box::pin(admin.alter_cluster_configs(change))).await;
            self.event_log.add(format!("resuming deletion: {result:?}"));
        }
    }

    async fn rescue(&self, admin: &Admin) -> Result<(), AdminError> {
        for topic in self.metadata.newest().topics.values().filter(|topic| self.may_elect_uncleanly(topic)) {
            if !self.watch.borrow().is_beyond_model() {
                self.watch.borrow().count(Excuse::BrokerGone);
            }
            let elected = admin.elect_unclean_leaders(&[topic.name.as_str()]).await?;
            self.event_log.add(format!("done: {elected} unclean elections in {}", topic.name));
        }
        for topic in self.metadata.newest().topics.values().filter(|topic| self.waits_for_destroyed_disk(topic)) {
            let proactive = TopicAlteration::new().set("unclean.leader.election", "proactive");
            admin.alter_topic(topic.name.as_str(), proactive).await?;
            self.event_log.add(format!("done: {} waits for no missing disk any more", topic.name));
        }
        if self.watch.borrow().has_discarded_records() {
            let all = admin.find_hanging_transactions(None, HANGING_AFTER).await?;
            for hanging in all.into_iter().filter(|hanging| self.may_hang(hanging)) {
                self.watch.borrow().count(Excuse::HangingTransaction);
                admin.abort_hanging_transaction(&hanging).await?;
                self.event_log.add(format!("done: a hanging transaction in {} is aborted", hanging.topic));
            }
        }
        self.repeat_forgotten_deletions(admin).await
    }

    /// Deletes records again if a tier now ends before a start that the controllers have once committed. Only a restore
    /// of the metadata can cause that. The leader can't tell such a gap from lost objects, and asks for this.
    async fn repeat_forgotten_deletions(&self, admin: &Admin) -> Result<(), AdminError> {
        let image = self.metadata.newest();
        let tiers = self.watch.borrow().tiers();
        for (tp, committed) in tiers {
            let Some((topic, state)) = image.topic(tp.topic).zip(image.partition(tp)) else { continue };
            let is_before_gap =
                |tier: &TierState| !tier.is_unverified(state.leader_epoch) && tier.end() < committed.start;
            if image.restorations > 0 && image.tier(tp).is_some_and(is_before_gap) {
                self.watch.borrow().count(Excuse::ForgottenDeletion);
                admin.delete_records(topic.name.as_str(), tp.partition, Some(committed.start)).await?;
                self.event_log.add(format!("done: records of {} are deleted again", topic.name));
            }
        }
        Ok(())
    }

    /// Returns whether faults may have destroyed the transaction's marker, or its coordinator's record of it. The
    /// partition does not tell which coordinator that is.
    fn may_hang(&self, hanging: &HangingTransaction) -> bool {
        let image = self.metadata.newest();
        let own =
            image.topic_by_name(hanging.topic.as_str()).map(|topic| TopicPartition::new(topic.id, hanging.partition));
        let coordinators = image.topic_by_name(TRANSACTIONS_TOPIC).into_iter().flat_map(|topic| topic.iter());
        let mut partitions = coordinators.map(|(partition, _)| partition).chain(own);
        partitions.any(|partition| self.watch.borrow().has_discarded(partition))
    }

    /// Returns whether a leader with corrupt records waits for another replica's disk, which the faults have destroyed.
    /// The broker can't tell that from a disk that is not mounted, and its log asks the operator to change the policy.
    fn waits_for_destroyed_disk(&self, topic: &TopicState) -> bool {
        let image = self.metadata.newest();
        let waits = |state: &PartitionState| {
            // All brokers in use are back, so a fenced one is permanently gone.
            let is_destroyed =
                !state.missing_replicas().is_empty() || state.removing.iter().any(|broker| !image.is_active(*broker));
            state.leader().is_some_and(|leader| state.is_unusable(leader)) && is_destroyed
        };
        self.watch.borrow().is_beyond_model()
            && topic.config().unclean_election != UncleanElection::Proactive
            && topic.iter().any(|(partition, state)| waits(state) && self.watch.borrow().has_discarded(partition))
    }

    /// The election is held for all partitions of the topic that have no leader, so each of them needs a reason.
    fn may_elect_uncleanly(&self, topic: &TopicState) -> bool {
        let watch = self.watch.borrow();
        let mut offline = topic.iter().filter(|(_, state)| state.is_offline()).peekable();
        offline.peek().is_some()
            && (watch.is_beyond_model() || offline.all(|(partition, _)| watch.waits_for_gone_broker(partition)))
    }
}
