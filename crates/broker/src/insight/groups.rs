//! Makes this broker's reports about the groups that it coordinates.

use std::time::Duration;

use highwater_diagnostics::{GroupPartition, GroupReport, GroupState};
use highwater_types::{BrokerId, GroupId, TopicPartition};

use super::{BrokerSamples, Observer, queues};
use crate::coordinator::{Coordinators, GroupLag, Inspect, PartitionLag};

/// Takes a sample of the lag of all groups and queues, and of the open transactions that can cause it.
pub(crate) async fn sample_lags(observer: &Observer, coordinators: &Coordinators) {
    sample(observer, &coordinators.all_inspected_lags(Inspect::Overdue).await);
    queues::report(observer, coordinators).await;
    let coordinated = coordinators.oldest_transactions().await;
    observer.measurements.0.lock().coordinated = coordinated;
}

fn sample(observer: &Observer, groups: &[GroupLag]) {
    let known = groups.iter().filter_map(|group| Some((key_of(group), whole_lag(group)?)));
    observer.measurements.0.lock().groups.sample(observer.clock.now(), known);
}

/// Returns the key of a group's samples.
fn key_of(group: &GroupLag) -> (GroupId, bool) {
    (group.group.clone(), !group.members.is_empty())
}

/// Describes all groups that this broker coordinates. Asks the leaders of the partitions that they read.
pub(super) async fn report(observer: &Observer, coordinators: &Coordinators) -> Vec<GroupReport> {
    let groups = coordinators.all_inspected_lags(Inspect::All).await;
    // Somebody looks at the cluster, and wants to know soon whether groups catch up.
    sample(observer, &groups);
    let me = observer.partitions.me();
    let now = observer.clock.now();
    let samples = observer.measurements.0.lock();
    groups.into_iter().map(|group| group_report(group, me, &samples, now)).collect()
}

/// Returns the lag over all partitions. Returns `None` if it is not known for one of them.
fn whole_lag(group: &GroupLag) -> Option<u64> {
    group.partitions.values().map(|partition| partition.lag()).sum()
}

fn group_report(group: GroupLag, coordinator: BrokerId, samples: &BrokerSamples, now: Duration) -> GroupReport {
    let closing = whole_lag(&group).and_then(|lag| samples.groups.catch_up_rate(&key_of(&group), now, lag));
    let GroupLag { group, state, members, partitions, changes } = group;
    let committed_at = |partition: &PartitionLag| partition.progress.committed.as_ref().map(|committed| committed.at);
    let last_commit = partitions.values().filter_map(|partition| committed_at(partition)).max();
    let describe = |(tp, partition): (TopicPartition, Box<PartitionLag>)| GroupPartition {
        partition: tp,
        next: partition.next(),
        end: partition.log.map(|log| log.end),
        last_commit: committed_at(&partition),
        member: partition
            .progress
            .member
            .as_ref()
            .and_then(|member| members.get(member))
            .map(|member| (member.client_id.clone(), member.host.clone())),
        is_stalled: partition.is_stalled,
        backlog: partition.backlog,
    };
    GroupReport {
        coordinator,
        state: match state {
            "Empty" => GroupState::Empty,
            "Stable" => GroupState::Stable,
            _ => GroupState::Rebalancing,
        },
        members: u32::try_from(members.len()).unwrap_or(u32::MAX),
        catch_up_rate: closing,
        last_commit,
        changes,
        partitions: partitions.into_iter().map(describe).collect(),
        group,
    }
}
