//! Handles metadata that was restored from an older copy (T52, T53). It shows when a broker knows more than the
//! controllers do.
//!
//! After the copy was made, other replicas may have led and acknowledged records. Broker epochs, leader epochs and
//! producer ids were given out that the copy does not know. So the first broker that proves a restore has every
//! partition *distrusted*: no replica counts as a copy, and the one whose log goes furthest leads, after all replicas
//! have reported their log ends. The numbers that may have been given out are skipped, so that no number is used twice.
//!
//! **Example**: in the copy, broker 1 leads a partition in epoch 4, and brokers 1, 2 and 3 are in sync. After the copy
//! was made, broker 2 led in epoch 8, with itself as the whole ISR. Without distrust broker 1 would lead again, in
//! epoch 5, and broker 2 would truncate records that it has acknowledged.
//!
//! The partition may also have moved to other brokers. So all other brokers report whether they have a log
//! ([`LogSearch`]), also those that only the lost history knows. Each one that has a log becomes a replica, until the
//! restored replicas are in sync again.
//!
//! **Example**: in the copy, the replicas are 1 and 2. Later brokers 3 and 4 joined, and the partition moved to them.
//! Broker 1 registers first, and its data directory remembers brokers 1 to 4. Brokers 1 and 2 have no log, and the
//! election waits for 3 and 4. Then the replicas are 1, 2, 3 and 4, and broker 3 leads. Once 1 and 2 have copied the
//! log, 3 and 4 are let go, as at the end of any move.

use std::collections::{BTreeMap, BTreeSet};

use highwater_types::reach::{self, Mark};
use highwater_types::{BrokerEpoch, BrokerId, LeaderEpoch, MetadataVersion, MoveReason, ProducerId, TopicPartition};

use super::{Brokers, Decision, check_broker_epoch};
use crate::command::{CommandResponse, KnownMetadata, Registration};
use crate::error::CommandError;
use crate::image::ClusterImage;
use crate::leadership::{Leadership, LogSearch, PendingElection};
use crate::partition_state::PartitionState;
use crate::record::Record;

/// The leader epochs that a restore skips. No partition had as many leaders between the copy and its restore.
pub(crate) const LEADER_EPOCHS_SKIPPED: i32 = 1 << 16;
/// The broker epochs that a restore skips. Brokers did not start as many times meanwhile.
const BROKER_EPOCHS_SKIPPED: i64 = 1 << 20;
/// The producer ids that a restore skips. Not as many were given out meanwhile.
const PRODUCER_IDS_SKIPPED: i64 = 1 << 32;

/// Returns the last run before `current` in which a broker may have been unfenced. `served` is the last one that the
/// metadata knows of. The two differ only if the metadata was restored in between, and so has forgotten runs.
///
/// **Example**: in the copy, the broker was last unfenced in run 5. It also served in run 9. After the restore it
/// registers for run 1,048,583. Any run from before the skipped broker epochs may have been an unfenced one.
pub fn last_possibly_served(served: BrokerEpoch, current: BrokerEpoch) -> BrokerEpoch {
    let restores = current.get().saturating_sub(served.get()) / BROKER_EPOCHS_SKIPPED;
    if restores > 0 { BrokerEpoch::new(served.get() + restores * BROKER_EPOCHS_SKIPPED - 1) } else { served }
}

/// Restores of the metadata that a broker's registration is the first to prove.
pub(super) struct NewRestores {
    /// The versions to which the metadata went back.
    at: BTreeSet<MetadataVersion>,
    /// The number of all restores, including these.
    restorations: u32,
    /// The number of restores that this image has not counted yet. For each of them the numbers above are skipped once.
    uncounted: u32,
}

/// Returns the restores that this registration proves, and no earlier one has.
///
/// **Example** of a copy that is restored twice. After the first restore numbers were skipped once, and given out from
/// there on. The copy knows nothing of that. But the data directories of a broker that was unfenced between the two
/// remember one restore. So this is the second, and the numbers are skipped twice.
pub(super) fn find_new_restores(
    image: &ClusterImage,
    registration: &Registration,
) -> Result<Option<NewRestores>, CommandError> {
    let remembered = match &registration.known_metadata {
        KnownMetadata::InUse(known) => match image.fork(known) {
            Some(restored_at) => {
                return Err(CommandError::OtherMetadata {
                    broker: registration.broker,
                    known: known.version,
                    restored_at,
                });
            }
            None => return Ok(None),
        },
        KnownMetadata::Remembered(remembered) => remembered,
    };
    let forks = remembered.iter().filter_map(|known| Some((image.fork(known)?, known.restorations.saturating_add(1))));
    let found: BTreeMap<MetadataVersion, u32> =
        forks.filter(|(at, count)| !image.restored_at.contains(at) || *count > image.restorations).collect();
    Ok(found.values().max().map(|count| {
        let restorations = (*count).max(image.restorations.saturating_add(1));
        let uncounted = restorations.saturating_sub(image.restorations);
        reach::mark_if(uncounted > 1, Mark::RestoredTwice);
        NewRestores { at: found.keys().copied().collect(), restorations, uncounted }
    }))
}

impl NewRestores {
    /// Returns the records that note the restores, pause deletion, and skip the numbers that may have been given out
    /// since the copy was made.
    pub(super) fn records(&self, image: &ClusterImage) -> Vec<Record> {
        let next_broker_epoch = self.next_broker_epoch(image);
        let next_producer_id = skip_numbers(image.next_producer_id.0.get(), PRODUCER_IDS_SKIPPED, self.uncounted);
        let record = |at: &MetadataVersion| Record::MetadataRestored {
            at: *at,
            restorations: self.restorations,
            next_broker_epoch,
            next_producer_id: ProducerId::new(next_producer_id),
        };
        self.at.iter().map(record).chain([pause_deletion(image)]).collect()
    }

    /// Returns the broker epoch for the broker whose registration has proved the restores.
    pub(super) fn next_broker_epoch(&self, image: &ClusterImage) -> BrokerEpoch {
        BrokerEpoch::new(skip_numbers(image.next_broker_epoch.0.get(), BROKER_EPOCHS_SKIPPED, self.uncounted))
    }

    /// Distrusts all copies of a partition: each replica has to report its log end before one of them leads, and so do
    /// the brokers in `to_search`.
    pub(super) fn distrust_copies(&self, state: &mut PartitionState, to_search: &BTreeSet<BrokerId>) -> Vec<BrokerId> {
        reach::mark(Mark::MetadataRestored);
        state.open_election().log_search.get_or_insert_default();
        extend_search(state, to_search);
        distrust_copies(state, self.uncounted)
    }
}

/// Returns the record that pauses retention and compaction until an operator has checked the configs.
///
/// **Example**: the copy has a `retention.ms` of a week, and the topic got a year later on. Retention would delete 51
/// weeks of records.
pub(super) fn pause_deletion(image: &ClusterImage) -> Record {
    Record::ClusterConfigured { configs: image.cluster_configs.with_deletion_paused() }
}

/// Returns the brokers that the searches for logs have to ask because of this registration. The registration that
/// proves a restore names all brokers of both histories. A later one adds those that no earlier one may have known.
pub(super) fn brokers_to_search(
    image: &ClusterImage,
    registration: &Registration,
    proves_restore: bool,
) -> BTreeSet<BrokerId> {
    let KnownMetadata::Remembered(remembered) = &registration.known_metadata else { return BTreeSet::new() };
    let lost_histories = remembered.iter().filter(|known| image.fork(known).is_some());
    let named = lost_histories.flat_map(|known| known.brokers.iter().copied().chain([registration.broker]));
    if proves_restore {
        named.chain(image.brokers.keys().copied()).collect()
    } else {
        named.filter(|broker| *broker == registration.broker || image.broker(*broker).is_none()).collect()
    }
}

/// Returns the brokers that the search for logs waits for, or `None` if there is no search.
fn unheard_brokers(leadership: &mut Leadership) -> Option<&mut Vec<BrokerId>> {
    match leadership {
        Leadership::Electing(PendingElection { log_search: Some(LogSearch { unheard }), .. }) => Some(unheard),
        Leadership::Electing(_) | Leadership::Led { .. } => None,
    }
}

/// Adds those of `brokers` that are not replicas to the partition's search for logs. Returns whether there is a search.
pub(super) fn extend_search(state: &mut PartitionState, brokers: &BTreeSet<BrokerId>) -> bool {
    let Some(unheard) = unheard_brokers(&mut state.leadership) else { return false };
    unheard.extend(brokers.iter().filter(|broker| !state.replicas.contains(broker)));
    unheard.sort_unstable();
    unheard.dedup();
    true
}

/// Takes the report of a broker that the search for logs waits for. With a log, the broker becomes a candidate of the
/// election, like the restored replicas. Has no effect for other brokers.
pub(super) fn note_search_result(state: &mut PartitionState, broker: BrokerId, has_log: bool) {
    let Some(unheard) = unheard_brokers(&mut state.leadership).filter(|all| all.contains(&broker)) else { return };
    unheard.retain(|other| *other != broker);
    if !has_log {
        return;
    }
    if !state.replicas.contains(&broker) {
        reach::mark(Mark::LogFoundOutsideReplicas);
        for list in [&mut state.replicas, &mut state.adding, &mut state.removing] {
            list.push(broker);
        }
        if state.move_reason.is_unknown() {
            state.move_reason = MoveReason::Requested;
        }
    }
    if !state.last_known_elr.contains(&broker) {
        state.last_known_elr.push(broker);
    }
    state.update_condition(broker, |condition| condition.possibly_truncated = true);
}

fn skip_numbers(from: i64, by: i64, times: u32) -> i64 {
    from.saturating_add(by.saturating_mul(times.into()))
}

fn distrust_copies(state: &mut PartitionState, restores: u32) -> Vec<BrokerId> {
    let skipped = LEADER_EPOCHS_SKIPPED.saturating_mul(i32::try_from(restores).unwrap_or(i32::MAX));
    state.leader_epoch = LeaderEpoch::new(state.leader_epoch.get().saturating_add(skipped));
    state.last_known_elr.clone_from(&state.replicas);
    state.update_conditions(|_, condition| {
        condition.possibly_truncated = true;
        // A loss is from the time of the copy. A replica without a log reports that again, or reports an empty log.
        condition.lost = None;
        condition.returned_from = None;
        // A replica that was new in the copy may have caught up since, and have the only log after the move has ended.
        condition.new_since = None;
    });
    let election = state.open_election();
    election.log_ends.clear();
    // An operator's request is from the time of the copy too. It would end the wait for the replicas that are away.
    election.unclean_asked = false;
    state.replicas.clone()
}

/// Handles leaders whose log knows a later leader epoch than the metadata. Such a log can't be continued in the older
/// epoch that the metadata gives. There are two possible reasons:
///
/// - The metadata was restored from an older copy, and no data directory remembered more. Then the copies of the
///   partition are distrusted, as after any restore.
/// - The epoch is so far ahead that it never existed. Then a bit has flipped in the log, where no CRC covers it (T43).
///   Another replica leads, if there is one.
pub(super) fn report_later_epochs(
    image: &ClusterImage,
    broker: BrokerId,
    broker_epoch: BrokerEpoch,
    epochs: &[(TopicPartition, LeaderEpoch)],
) -> Result<Decision, CommandError> {
    check_broker_epoch(image, broker, broker_epoch)?;
    let epochs: BTreeMap<_, _> = epochs.iter().copied().collect();
    let records = Brokers::unchanged(image).decide_leadership_where(|partition, _, next| {
        let known =
            epochs.get(&partition).filter(|known| next.leader() == Some(broker) && **known > next.leader_epoch)?;
        if known.get().saturating_sub(next.leader_epoch.get()) < LEADER_EPOCHS_SKIPPED {
            reach::mark(Mark::LeaderKnowsLaterEpoch);
            return Some(distrust_copies(next, 1));
        }
        let has_other = next.isr.iter().chain(&next.elr).any(|other| *other != broker);
        has_other.then(|| {
            next.update_condition(broker, |condition| condition.possibly_truncated = true);
            vec![broker]
        })
    });
    Ok(Decision::new(records, CommandResponse::Done))
}
