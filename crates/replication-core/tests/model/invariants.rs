//! The promises that must hold. A violation panics with a message whose part before the colon names the promise.
//!
//! [`check`] runs after every step, and the other public functions at the event that they name. [`Log::append`] and
//! [`Committed::advance`](crate::committed::Committed::advance) check two more promises, and `recovery.rs` liveness.

use highwater_metadata::PartitionState;
use highwater_types::BrokerId;

use crate::broker::Broker;
use crate::controller::Metadata;
use crate::local_logs::ClosedLog;
use crate::log::{Log, index, offset};
use crate::roles::Leadership;
use crate::world::{World, position};

pub fn check(world: &World) {
    world.excuses.end_if_loss_can_be_silent();
    eligible_replicas_have_all_committed_records(world);
    for broker in &world.brokers {
        if let Some(log) = &broker.dir.log {
            log_agrees_below_its_high_watermark(world, broker, log);
            epoch_history_matches_records(broker, log);
        }
        if let Some(leadership) = broker.leadership() {
            current_leader_knows_enough(world, broker.id, leadership);
        }
    }
}

/// Every member of ISR and ELR has all committed records, as durably as promised. So a clean election loses nothing
/// (P1, T8, T12, T17). After a fault on its disk, a broker has until its first heartbeat to leave both.
fn eligible_replicas_have_all_committed_records(world: &World) {
    let view = &world.controller.newest().view;
    for &id in view.isr.iter().chain(&view.elr).filter(|id| !world.excuses.is_unreported(position(**id))) {
        let log = world.broker(id).dir.log.as_ref();
        let missing = log.map_or(0, |log| world.committed.first_missing(log, log.stored(world.setup.durability)));
        assert!(
            missing == world.committed.end(),
            "an eligible replica lacks a committed record: broker {id} at offset {missing}"
        );
    }
}

/// Every log has the committed records below its high watermark. So any two replicas agree there (T4, T5).
fn log_agrees_below_its_high_watermark(world: &World, broker: &Broker, log: &Log) {
    let id = broker.id;
    let committed = &world.committed;
    let high_watermark = index(broker.high_watermark());
    assert!(
        (log.start()..=log.end().min(committed.high_watermark_max)).contains(&high_watermark),
        "a high watermark is outside the log, or no leader had it: {high_watermark} at broker {id}"
    );
    if log.matched_in >= committed.since {
        let missing = committed.first_missing(log, high_watermark);
        assert!(
            missing >= high_watermark.min(committed.end()),
            "a log differs below its high watermark: broker {id} at offset {missing}"
        );
    }
}

/// The epoch history names the right epoch for the first and the last record, which are those that change (T3).
fn epoch_history_matches_records(broker: &Broker, log: &Log) {
    for at in [log.start(), log.end().saturating_sub(1)] {
        assert!(
            log.get(at).is_none_or(|record| log.epochs.epoch_at(offset(at)) == Some(record.epoch)),
            "an epoch history is wrong: broker {} at offset {at}",
            broker.id
        );
    }
}

/// The leader of the newest epoch counts every member of the controller's ISR (T11). If it calls its high watermark
/// certain, no earlier leader has shown a higher one (T6, KIP-207).
fn current_leader_knows_enough(world: &World, id: BrokerId, leadership: &Leadership) {
    let view = &world.controller.newest().view;
    let leader = &leadership.leader;
    if leader.leader_epoch() != view.leader_epoch {
        return;
    }
    assert!(view.leader == Some(id), "a leader epoch has two leaders: broker {id} and {:?}", view.leader);
    assert!(
        view.isr.iter().all(|member| leader.isr().contains(member) || leader.maximal_isr().contains(member)),
        "a leader does not count a member of the ISR: broker {id} counts {:?}",
        leader.maximal_isr()
    );
    assert!(
        !leader.high_watermark_is_certain() || index(leader.high_watermark()) >= world.committed.end(),
        "a leader is certain of an outdated high watermark: {} at broker {id}",
        leader.high_watermark()
    );
}

/// A high watermark advances only while the ISR has `min.insync.replicas` members (T14). Every member of the maximal
/// ISR has acknowledged all records below it, in this leader epoch and as durably as promised (T7, T11).
pub fn on_high_watermark(world: &World, broker: &Broker) {
    let Leadership { leader, acknowledged, .. } = broker.leadership().unwrap();
    let min_insync = broker.metadata().unwrap().config.min_insync;
    assert!(leader.isr().len() >= min_insync, "a high watermark advances with too small an ISR: {:?}", leader.isr());
    let own = broker.dir.log.as_ref().unwrap().stored(world.setup.durability);
    for member in leader.maximal_isr() {
        let stored = if member == broker.id { own } else { acknowledged.get(&member).map_or(0, |(_, end)| *end) };
        assert!(
            stored >= index(leader.high_watermark()),
            "a high watermark advances without a member of the ISR: broker {member} has acknowledged {stored}"
        );
    }
}

/// A replica that joins the ISR is active, and has all records from before the leader's epoch (T9, T10).
pub fn on_join(world: &World, id: BrokerId, epoch_start: usize) {
    assert!(world.controller.image.is_active(id), "a broker joins the ISR that is not active: broker {id}");
    let stored = world.broker(id).dir.log.as_ref().map_or(0, |log| log.stored(world.setup.durability));
    assert!(
        stored >= epoch_start || world.excuses.is_unreported(position(id)),
        "a replica joins the ISR too early: broker {id} has {stored} of the {epoch_start} records of earlier epochs"
    );
}

/// Partition epochs and leader epochs only grow, and a new leader has a new leader epoch.
pub fn on_decision(before: &Metadata, after: &Metadata) {
    let epochs = |state: &PartitionState| (state.leader_epoch, state.partition_epoch);
    let is_in_order = epochs(before.state()) < epochs(after.state()) || before.state() == after.state();
    let has_new_epoch = before.view.leader == after.view.leader || before.view.leader_epoch < after.view.leader_epoch;
    assert!(is_in_order && has_new_epoch, "an epoch does not grow: {:?} becomes {:?}", before.view, after.view);
}

/// An unclean election is held only if the faults excuse it. It discards only records that the faults have taken (P1).
/// Returns the offset from which the elected log lacks committed records.
///
/// Beyond the fault model, a log can also win by an abandoned leader epoch. Either restored metadata has forgotten it,
/// or all promised copies have lost the later records that outranked it.
pub fn on_unclean_election(world: &World, elected: &Log) -> usize {
    let World { excuses, committed, .. } = world;
    assert!(excuses.allow_unclean_election(), "an unclean election has no excuse: {excuses:?}");
    let missing = committed.first_missing(elected, elected.end());
    let is_beyond_the_model = excuses.is_metadata_restored() || excuses.allow_operator();
    if let Some((at, lost)) = committed.first_from(missing) {
        assert!(
            (is_beyond_the_model && elected.extent().last_record_epoch > lost.epoch) || excuses.allow_loss(at),
            "a committed record is lost without an excuse: offset {at}, {excuses:?}"
        );
    }
    missing
}

/// A broker deletes a record that was ever committed only if another log has it. If the broker had fsynced the record,
/// the other log has fsynced it too.
pub fn on_deletion(world: &World, id: BrokerId, deleted: &ClosedLog) {
    let others: Vec<&Log> = world.brokers.iter().filter_map(|broker| broker.dir.log.as_ref()).collect();
    for (at, record) in (deleted.log.start()..).zip(deleted.log.records()) {
        if !world.committed.must_be_kept(*record) {
            continue;
        }
        let durable = others.iter().filter(|log| log.get(at) == Some(*record)).map(|log| log.durable()).max();
        assert!(durable.is_some(), "the last copy of a record is deleted: offset {at} at broker {id}");
        assert!(
            durable > Some(at) || offset(at) >= deleted.retired.durable,
            "the last fsynced copy of a record is deleted: offset {at} at broker {id}"
        );
    }
}
