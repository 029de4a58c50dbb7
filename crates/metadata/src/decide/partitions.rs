//! Decides ISR proposals, and handles what brokers report of their logs and disks.

use std::collections::{BTreeMap, BTreeSet};

use highwater_types::reach::{self, Mark};
use highwater_types::{BrokerEpoch, BrokerId, Durability, LeaderEpoch, TopicPartition};

use super::{Brokers, Decision, check_broker_epoch, restored};
use crate::command::{AlterPartition, AlteredPartition, CommandResponse, IsrMember, PartitionLogEnd};
use crate::error::{CommandError, Ineligible};
use crate::image::ClusterImage;
use crate::leadership::ReplicaLogEnd;
use crate::partition_state::PartitionState;
use crate::record::Record;
use crate::replica_condition::{LogPresence, LossKind, LostStorage, ReplicaReport};

/// Decides the ISR proposals of a leader. Each is accepted or rejected individually.
///
/// An accepted proposal can move the leadership immediately: if the leader is shutting down or its data is corrupt, and
/// another replica can lead now. Then the response is that the leader epoch is fenced.
pub(super) fn alter_partitions(
    image: &ClusterImage,
    broker: BrokerId,
    broker_epoch: BrokerEpoch,
    proposals: &[AlterPartition],
) -> Result<Decision, CommandError> {
    check_broker_epoch(image, broker, broker_epoch)?;
    let mut records = Vec::new();
    let mut results = Vec::with_capacity(proposals.len());
    let mut seen = BTreeSet::new();
    for proposal in proposals {
        let partition = proposal.partition;
        let result = if seen.insert(partition) {
            decide_proposal(image, broker, proposal).and_then(|state| {
                records.push(Record::PartitionChanged { partition, state: state.clone() });
                if state.leader_epoch != proposal.leader_epoch {
                    reach::mark(Mark::ProposalEndsLeaderEpoch);
                    let asked = proposal.leader_epoch;
                    let current = state.leader_epoch;
                    return Err(CommandError::FencedLeaderEpoch { partition, asked, current });
                }
                let PartitionState { leader_epoch, partition_epoch, isr, .. } = state;
                Ok(AlteredPartition { leader_epoch, partition_epoch, isr })
            })
        } else {
            Err(CommandError::InvalidIsr { partition, why: "the request names the partition twice".to_owned() })
        };
        results.push((partition, result));
    }
    Ok(Decision::new(records, CommandResponse::PartitionsAltered { partitions: results }))
}

/// Decides one ISR proposal. Returns the partition's state after it, which has a new partition epoch. The order of the
/// checks matters: any error after the comparison of the epochs tells the leader that its view of the partition is the
/// current one (T13).
fn decide_proposal(
    image: &ClusterImage,
    broker: BrokerId,
    proposal: &AlterPartition,
) -> Result<PartitionState, CommandError> {
    let partition = proposal.partition;
    let topic = image.topic(partition.topic).ok_or(CommandError::UnknownTopicId { topic: partition.topic })?;
    let old = topic.partition(partition.partition).ok_or_else(|| {
        let partitions = topic.partitions.len();
        CommandError::UnknownPartition { partition, partitions }
    })?;
    let asked = proposal.leader_epoch;
    let current = old.leader_epoch;
    if asked < current {
        return Err(CommandError::FencedLeaderEpoch { partition, asked, current });
    }
    if asked > current {
        return Err(CommandError::UnknownLeaderEpoch { partition, asked, current });
    }
    if old.leader() != Some(broker) {
        return Err(CommandError::NotLeader { partition, broker, leader: old.leader() });
    }
    let asked = proposal.partition_epoch;
    let current = old.partition_epoch;
    if asked != current {
        reach::mark(Mark::StaleIsrProposal);
        return Err(CommandError::StalePartitionEpoch { partition, asked, current });
    }
    let mut isr = Vec::with_capacity(proposal.new_isr.len());
    for member in &proposal.new_isr {
        check_isr_member(image, broker, old, partition, *member)?;
        if isr.contains(&member.broker) {
            let why = format!("it names broker {} twice", member.broker);
            return Err(CommandError::InvalidIsr { partition, why });
        }
        isr.push(member.broker);
    }
    if !isr.contains(&broker) {
        return Err(CommandError::InvalidIsr { partition, why: "the leader is not in it".to_owned() });
    }
    if old.recovering && !proposal.recovered && isr.len() > 1 {
        let why = "the leader has not finished recovering from an unclean election".to_owned();
        return Err(CommandError::InvalidIsr { partition, why });
    }
    let config = topic.config();
    let mut next = old.clone();
    next.recovering &= !proposal.recovered;
    if let Some(inherited) = proposal.inherited_epoch {
        next.abandoned_epochs = Some(inherited.next()..old.leader_epoch);
    }
    if config.durability == Durability::Sync {
        // A replica joins by what it has on disk.
        next.update_conditions(|b, condition| condition.unsynced &= old.isr.contains(&b) || !isr.contains(&b));
    }
    let brokers = Brokers::unchanged(image);
    let settled = brokers.decide_leadership(old, next, &isr, &[], &config);
    // Even without a change, the new epoch fences the leader's earlier proposals that are still on their way (T82).
    Ok(settled.unwrap_or_else(|| PartitionState { partition_epoch: old.partition_epoch.next(), ..old.clone() }))
}

/// Checks that a member of a proposed ISR is unfenced (T10, KIP-841), and still runs in the broker epoch in which it
/// was seen to be in sync (T8, KIP-903).
fn check_isr_member(
    image: &ClusterImage,
    leader: BrokerId,
    old: &PartitionState,
    partition: TopicPartition,
    member: IsrMember,
) -> Result<(), CommandError> {
    let broker = member.broker;
    if !old.replicas.contains(&broker) {
        return Err(CommandError::InvalidIsr { partition, why: format!("broker {broker} is not a replica") });
    }
    let reject = |why| Err(CommandError::IneligibleReplica { partition, broker, why });
    let Some(state) = image.broker(broker).filter(|b| !b.fenced) else { return reject(Ineligible::Fenced) };
    let stated = member.broker_epoch != BrokerEpoch::NONE;
    if stated && member.broker_epoch != state.broker_epoch {
        reach::mark(Mark::ProposedMemberRestarted);
        return reject(Ineligible::Restarted);
    }
    if old.isr.contains(&broker) || broker == leader {
        return Ok(());
    }
    if !stated {
        return reject(Ineligible::NoBrokerEpoch);
    }
    if state.shutting_down {
        return reject(Ineligible::ShuttingDown);
    }
    if old.is_unusable(broker) {
        return reject(Ineligible::Unusable);
    }
    Ok(())
}

/// Takes the log ends that a broker reports for elections. The last report that an election waits for decides it.
pub(super) fn report_log_ends(
    image: &ClusterImage,
    broker: BrokerId,
    broker_epoch: BrokerEpoch,
    ends: &[PartitionLogEnd],
) -> Result<Decision, CommandError> {
    check_broker_epoch(image, broker, broker_epoch)?;
    let brokers = Brokers::unchanged(image);
    let mut records = Vec::new();
    let mut seen = BTreeSet::new();
    for end in ends {
        // The election of this partition does not wait for this report any more.
        if !image.awaits_log_end(end.partition, broker) || !seen.insert(end.partition) {
            continue;
        }
        let Some(topic) = image.topic(end.partition.topic) else { continue };
        let Some(old) = topic.partition(end.partition.partition) else { continue };
        // The broker reports again once it has applied the metadata of this epoch.
        if end.read_in != old.leader_epoch {
            continue;
        }
        let config = topic.config();
        let mut next = old.clone();
        restored::note_search_result(&mut next, broker, end.has_log());
        if end.has_log() {
            let PartitionLogEnd { last_epoch, log_start_offset, high_watermark, log_end_offset, .. } = *end;
            next.add_log_end(ReplicaLogEnd { broker, last_epoch, log_start_offset, high_watermark, log_end_offset });
        }
        let settled = brokers.decide_leadership(old, next, &old.isr, &[], &config);
        records.extend(settled.map(|state| Record::PartitionChanged { partition: end.partition, state }));
    }
    Ok(Decision::new(records, CommandResponse::Done))
}

/// Holds the elections of `partitions` without the replicas that they still wait for.
pub(super) fn time_out_elections(image: &ClusterImage, partitions: &[(TopicPartition, LeaderEpoch)]) -> Decision {
    let epochs: BTreeMap<_, _> = partitions.iter().copied().collect();
    let brokers = Brokers { is_timeout_over: true, ..Brokers::unchanged(image) };
    let records = brokers.decide_leadership_where(|partition, _, next| {
        (epochs.get(&partition) == Some(&next.leader_epoch)).then(Vec::new)
    });
    Decision::new(records, CommandResponse::Done)
}

/// Takes a broker's report of copies that are corrupt, lost, back or possibly truncated, and elects other leaders where
/// that is necessary.
pub(super) fn report_replicas(
    image: &ClusterImage,
    broker: BrokerId,
    broker_epoch: BrokerEpoch,
    reports: &[(TopicPartition, ReplicaReport)],
) -> Result<Decision, CommandError> {
    let state = check_broker_epoch(image, broker, broker_epoch)?;
    let reports: BTreeMap<_, _> = reports.iter().copied().collect();
    let records = Brokers::unchanged(image).decide_leadership_where(|partition, _, next| {
        if !next.replicas.contains(&broker) {
            return None;
        }
        let report = reports.get(&partition).copied().unwrap_or_default();
        let known = next.condition(broker);
        // A broker finds lost copies when it starts, and is unfenced only after this report. If it repeats the report
        // later, the copy may have been fetched again, and be in sync by now. That also holds if the broker is fenced
        // again in the same run.
        let is_lost = report.presence.is_lost() && state.fenced && state.served_epoch != broker_epoch;
        let may_return = report.presence == LogPresence::Missing;
        // A broker repeats a report until it sees its effect in the metadata. The repetition must not change anything.
        let is_newly_lost = is_lost && known.lost.is_none_or(|lost| !may_return && !lost.is_gone());
        let returns = report.presence == LogPresence::Returned && known.lost.is_some() && state.fenced;
        // A possible truncation is detected when a log is opened. A replica that is in the ISR has joined it since, and
        // is not possibly truncated any more.
        let is_newly_truncated = report.possibly_truncated && !known.possibly_truncated && next.is_candidate(broker);
        if report.availability == known.availability && !is_newly_lost && !is_newly_truncated && !returns {
            return None;
        }
        next.update_condition(broker, |condition| {
            condition.availability = report.availability;
            condition.possibly_truncated |= is_newly_truncated;
            if is_newly_lost {
                let kind = if may_return { state.served_epoch.into() } else { LossKind::Gone };
                condition.lost = Some(LostStorage { kind, found_in: broker_epoch });
            } else if returns {
                condition.returned_from = condition.lost.take();
            }
        });
        reach::mark_if(is_newly_truncated, Mark::TruncatedCopyLeavesElr);
        Some(if is_lost || is_newly_truncated { vec![broker] } else { Vec::new() })
    });
    Ok(Decision::new(records, CommandResponse::Done))
}
