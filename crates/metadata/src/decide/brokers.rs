//! Decides what happens when brokers register, are fenced or unfenced, and shut down.

use highwater_types::mutation::{self, Mutation};
use highwater_types::{BrokerEpoch, BrokerId, Durability, ProducerId, TimestampMs};

use super::{Brokers, Decision, DecisionInputs, check_broker_epoch, restored};
use crate::command::{CommandResponse, Registration, ThrottleChange};
use crate::error::CommandError;
use crate::event::{FenceCause, FenceReason};
use crate::image::{BrokerState, ClusterImage};
use crate::record::Record;
use crate::replica_condition::{Availability, LostStorage};

/// The number of producer ids in one block. Ids that a broker has not given out when it ends are never used.
const PRODUCER_IDS_PER_BLOCK: u32 = 1000;

/// Returns the first producer id of a new cluster: a multiple of 2^40 that `random` selects, from 2^40 to below 2^53.
///
/// Batches that are copied from another cluster keep their producer ids, and Kafka counts them from 0. In a range of
/// its own, no local producer is mistaken for theirs. Below 2^53, ids are exact as numbers in JSON.
pub(super) fn first_producer_id(random: u64) -> ProducerId {
    const RANGES: u64 = (1 << 13) - 1;
    ProducerId::new(((1 + random % RANGES) as i64) << 40)
}

/// Gives a broker a block of producer ids. A committed record takes the block, so no two brokers ever get the same ids,
/// whichever controller is the active one.
pub(super) fn allocate_producer_ids(
    image: &ClusterImage,
    broker: BrokerId,
    broker_epoch: BrokerEpoch,
) -> Result<Decision, CommandError> {
    super::check_broker_epoch(image, broker, broker_epoch)?;
    let first = image.next_producer_id.0;
    let next = first.get().checked_add(PRODUCER_IDS_PER_BLOCK.into()).map(ProducerId::new);
    let next = next.ok_or(CommandError::NoProducerIds)?;
    let response = CommandResponse::ProducerIdsAllocated { first, count: PRODUCER_IDS_PER_BLOCK };
    Ok(Decision::new(vec![Record::ProducerIdsAllocated { next }], response))
}

/// Registers a broker's process.
///
/// - A new process gets a new broker epoch, and starts fenced. The process before it has to be fenced already (T18),
///   unless the new one proves that the other is gone.
/// - The replicas of the broker stay eligible to lead only after a clean shutdown (T17). Otherwise they are unverified,
///   until they have caught up or won a [comparison](crate::comparison). A single replica has nothing to be compared
///   with, and stays eligible if it has fsynced what it acknowledged.
/// - A copy that has returned in a run that was never unfenced counts as lost again, until the new process finds it
///   too.
/// - A new process has to support the cluster's feature level.
pub(super) fn register_broker(
    image: &ClusterImage,
    inputs: DecisionInputs<'_>,
    registration: &Registration,
) -> Result<Decision, CommandError> {
    let broker = registration.broker;
    if image.cluster_id.is_empty() {
        return Err(CommandError::NoCluster);
    }
    if let Some(found) = registration.cluster_id.as_ref().filter(|found| **found != image.cluster_id) {
        return Err(CommandError::WrongCluster { broker, found: found.clone(), cluster: image.cluster_id.clone() });
    }
    let removed = image.removed_brokers.get(&broker);
    if removed == Some(&registration.incarnation) {
        return Err(CommandError::BrokerRemoved { broker });
    }
    let restored = restored::find_new_restores(image, registration)?;
    let response = |broker_epoch| CommandResponse::Registered { broker_epoch, cluster_id: image.cluster_id.clone() };
    let known = image.broker(broker);
    if let Some(known) = known.filter(|known| known.incarnation == registration.incarnation) {
        return Ok(Decision::new(Vec::new(), response(known.broker_epoch)));
    }
    if registration.feature_level < image.feature_level {
        let supported = registration.feature_level;
        let level = image.feature_level;
        return Err(CommandError::BrokerTooOld { broker, supported, level });
    }
    if let Some(known) = known.filter(|known| !known.fenced && !holds_lock_of(known, registration)) {
        return Err(CommandError::DuplicateRegistration { broker, broker_epoch: known.broker_epoch });
    }
    let state = BrokerState {
        id: broker,
        incarnation: registration.incarnation,
        broker_epoch: restored.as_ref().map_or(image.next_broker_epoch.0, |found| found.next_broker_epoch(image)),
        client_endpoint: registration.client_endpoint.clone(),
        internal_endpoint: registration.internal_endpoint.clone(),
        listeners: registration.listeners.clone(),
        partitions_max: registration.partitions_max,
        feature_level: registration.feature_level,
        rack: registration.rack.clone(),
        fenced: true,
        shutting_down: false,
        drained: known.map_or(removed.is_some() && registration.cluster_id.is_some(), |known| known.drained),
        served_epoch: known.map_or(BrokerEpoch::NONE, |known| known.served_epoch),
        data_dirs: registration.data_dirs.clone(),
        served_data_dirs: known.map(|known| known.served_data_dirs.clone()).unwrap_or_default(),
        data_dir_lock: registration.data_dir_lock.clone(),
        changed_at: None,
    };
    let storage_is_new = registration.cluster_id.is_none();
    // The marker of a clean shutdown must not be older than the last run in which the broker was
    // unfenced. Later runs have acknowledged nothing, and the registration of each has checked the runs before it.
    let is_last_run = |run| known.is_some_and(|known| (known.served_epoch..=known.broker_epoch).contains(&run));
    let was_clean = !storage_is_new && registration.clean_shutdown && is_last_run(registration.previous_broker_epoch);
    let is_after_aborted_run = known.is_some_and(|known| known.served_epoch != known.broker_epoch);
    let mut records = restored.as_ref().map_or_else(Vec::new, |found| found.records(image));
    // A broker that starts again at once, or that stopped while no controller was active, is not fenced yet.
    records.extend(known.filter(|known| was_clean && !known.fenced).map(|known| Record::BrokerChanged {
        broker,
        broker_epoch: known.broker_epoch,
        fenced: true,
        shutting_down: known.shutting_down,
        at: TimestampMs::NONE,
        reason: Some(FenceReason { cause: FenceCause::Stopped, unheard_ms: None }),
    }));
    records.push(Record::BrokerRegistered { broker: state.clone() });
    let to_search = restored::brokers_to_search(image, registration, restored.is_some());
    let brokers = Brokers { inputs: Some(inputs), ..Brokers::with_change(image, &state) };
    records.extend(brokers.decide_leadership_where(|_, topic, next| {
        if let Some(restored) = &restored {
            return Some(restored.distrust_copies(next, &to_search));
        }
        let is_searching = restored::extend_search(next, &to_search);
        if !next.replicas.contains(&broker) {
            return is_searching.then(Vec::new);
        }
        let is_synced = topic.config().durability == Durability::Sync && !next.condition(broker).unsynced;
        let lost_again = next.condition(broker).returned_from.filter(|_| is_after_aborted_run);
        let is_single = next.replicas == [broker] || mutation::is_on(Mutation::CrashedReplicaStaysEligible);
        let kept = !storage_is_new && lost_again.is_none() && (was_clean || (is_synced && is_single));
        let has_synced_all = was_clean && !next.last_known_elr.contains(&broker);
        next.update_condition(broker, |condition| {
            condition.returned_from = None;
            condition.lost = condition.lost.or(lost_again);
            condition.unsynced &= !has_synced_all;
            if storage_is_new && condition.lost.is_none() {
                condition.lost = Some(LostStorage { kind: state.served_epoch.into(), found_in: state.broker_epoch });
            }
            // The stored report is from the previous run. The new process reports corrupt data again before it is
            // unfenced.
            condition.availability = Availability::Online;
        });
        Some(if kept { Vec::new() } else { vec![broker] })
    }));
    let broker_epoch = state.broker_epoch;
    Ok(Decision::new(records, response(broker_epoch)))
}

/// Returns whether the registering process holds the lock on the data directory that the registered process held. That
/// proves that the registered process is gone, even if the controllers have not noticed it. So a broker that was killed
/// can come back immediately.
fn holds_lock_of(known: &BrokerState, registration: &Registration) -> bool {
    known.data_dir_lock.is_some() && known.data_dir_lock == registration.data_dir_lock
}

/// Fences a broker. A broker that was about to shut down, and then closed its connection, has shut down
/// cleanly.
pub(super) fn fence_broker(
    image: &ClusterImage,
    inputs: DecisionInputs<'_>,
    broker: BrokerId,
    broker_epoch: BrokerEpoch,
    reason: Option<FenceReason>,
) -> Result<Decision, CommandError> {
    let known = check_broker_epoch(image, broker, broker_epoch)?;
    let reason = reason.map(|FenceReason { cause, unheard_ms }| {
        let has_stopped = known.shutting_down && cause == FenceCause::ConnectionClosed;
        FenceReason { cause: if has_stopped { FenceCause::Stopped } else { cause }, unheard_ms }
    });
    Ok(change_broker(image, inputs, BrokerState { fenced: true, ..known.clone() }, reason))
}

pub(super) fn unfence_broker(
    image: &ClusterImage,
    inputs: DecisionInputs<'_>,
    broker: BrokerId,
    broker_epoch: BrokerEpoch,
) -> Result<Decision, CommandError> {
    let known = check_broker_epoch(image, broker, broker_epoch)?;
    if known.shutting_down && known.fenced {
        return Err(CommandError::ShuttingDown { broker });
    }
    Ok(change_broker(image, inputs, BrokerState { fenced: false, ..known.clone() }, None))
}

/// Drains a broker, or ends that. Other in-sync replicas take over the partitions that a drained broker leads. Where
/// there is none, the first one that joins the ISR later takes over. After the end, the broker gets its leadership back
/// by the next election of preferred leaders.
pub(super) fn set_broker_drained(
    image: &ClusterImage,
    inputs: DecisionInputs<'_>,
    broker: BrokerId,
    drained: bool,
) -> Result<Decision, CommandError> {
    let known = image.broker(broker).ok_or(CommandError::UnknownBroker { broker })?;
    if known.drained == drained {
        return Ok(Decision::new(Vec::new(), CommandResponse::Done));
    }
    let mut records = vec![Record::BrokerDrained { broker, drained, at: TimestampMs::NONE }];
    records.extend(decide_leadership_of_replicas(image, inputs, &BrokerState { drained, ..known.clone() }));
    Ok(Decision::new(records, CommandResponse::Done))
}

/// Cordons a data directory, or uncordons it. The controllers don't know the paths of a broker, so the sender checks
/// them.
pub(super) fn set_data_dir_cordoned(
    image: &ClusterImage,
    broker: BrokerId,
    path: &str,
    cordoned: bool,
) -> Result<Decision, CommandError> {
    image.broker(broker).ok_or(CommandError::UnknownBroker { broker })?;
    let changes = image.is_cordoned(broker, path) != cordoned;
    let record = changes.then(|| Record::DataDirCordoned { broker, path: path.to_owned(), cordoned });
    Ok(Decision::new(record.into_iter().collect(), CommandResponse::Done))
}

/// Changes how fast replicas are moved. Removing a throttle that does not exist changes nothing, because Kafka's tools
/// do so after each move.
pub(super) fn alter_move_throttles(image: &ClusterImage, changes: &[ThrottleChange]) -> Result<Decision, CommandError> {
    let set = changes.iter().filter(|change| change.bytes_per_second.is_some());
    if let Some(broker) = set.filter_map(|change| change.broker).find(|broker| image.broker(*broker).is_none()) {
        return Err(CommandError::UnknownBroker { broker });
    }
    let is_new =
        |change: &&ThrottleChange| image.throttles.get(change.broker, change.throttle) != change.bytes_per_second;
    let records = changes.iter().filter(is_new).cloned().map(Record::MoveThrottleChanged).collect();
    Ok(Decision::new(records, CommandResponse::Done))
}

/// Removes a broker from the cluster. It has to be fenced, and its replicas have to be moved away before. The
/// image remembers the removal ([`ClusterImage::removed_brokers`]).
pub(super) fn unregister_broker(image: &ClusterImage, broker: BrokerId) -> Result<Decision, CommandError> {
    let known = image.broker(broker).ok_or(CommandError::UnknownBroker { broker })?;
    if !known.fenced {
        let why = "it is online; stop it first".to_owned();
        return Err(CommandError::BrokerInUse { broker, why });
    }
    let replicas = image.partitions_of(broker).count();
    if replicas > 0 && !mutation::is_on(Mutation::BrokerRemovedWithReplicas) {
        let why = format!("it has replicas of {replicas} partitions; move them to other brokers first");
        return Err(CommandError::BrokerInUse { broker, why });
    }
    Ok(Decision::new(vec![Record::BrokerUnregistered { broker, at: TimestampMs::NONE }], CommandResponse::Done))
}

pub(super) fn begin_controlled_shutdown(
    image: &ClusterImage,
    inputs: DecisionInputs<'_>,
    broker: BrokerId,
    broker_epoch: BrokerEpoch,
) -> Result<Decision, CommandError> {
    let known = check_broker_epoch(image, broker, broker_epoch)?;
    Ok(change_broker(image, inputs, BrokerState { shutting_down: true, ..known.clone() }, None))
}

/// Changes the state of a broker, and the leaders and ISRs of its partitions accordingly. `reason`: why it is fenced.
fn change_broker(
    image: &ClusterImage,
    inputs: DecisionInputs<'_>,
    state: BrokerState,
    reason: Option<FenceReason>,
) -> Decision {
    if image.broker(state.id) == Some(&state) {
        return Decision::new(Vec::new(), CommandResponse::Done);
    }
    let mut records = vec![Record::BrokerChanged {
        broker: state.id,
        broker_epoch: state.broker_epoch,
        fenced: state.fenced,
        shutting_down: state.shutting_down,
        at: TimestampMs::NONE,
        reason,
    }];
    records.extend(decide_leadership_of_replicas(image, inputs, &state));
    Decision::new(records, CommandResponse::Done)
}

/// Decides the leadership of every partition of which the broker has a replica, once its state is `changed`.
fn decide_leadership_of_replicas(
    image: &ClusterImage,
    inputs: DecisionInputs<'_>,
    changed: &BrokerState,
) -> Vec<Record> {
    let brokers = Brokers { inputs: Some(inputs), ..Brokers::with_change(image, changed) };
    brokers.decide_leadership_where(|_, _, next| {
        let is_involved = next.replicas.contains(&changed.id) || next.unheard_brokers().contains(&changed.id);
        is_involved.then(Vec::new)
    })
}
