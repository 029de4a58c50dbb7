//! Checks M1 to M4 against what clients have seen. It does not ask the mirror.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use highwater_client::{CommittedOffset, ConsumerRecord, IsolationLevel, Offset, PartitionId};
use highwater_tests::summary::ViolationSummary;
use parking_lot::Mutex;

use super::logs::{Log, Logs, ORDERS, Origin, Partition, Record};
use crate::event_log::EventLog;

/// Clones share their state.
#[derive(Clone)]
pub struct Oracle {
    event_log: EventLog,
    /// The first violation of each anomaly.
    violations: Arc<Mutex<Vec<ViolationSummary>>>,
    writes: Arc<Mutex<Writes>>,
    group: Arc<Mutex<Group>>,
}

/// A record whose producer was told that it is committed.
pub struct Acknowledged {
    pub writer: &'static str,
    pub partition: Partition,
    pub offset: Offset,
    pub record: Record,
}

#[derive(Default)]
struct Writes {
    /// In the order in which each writer has sent them.
    acknowledged: Vec<Acknowledged>,
    /// The values in the transactions that their producer has aborted.
    aborted: BTreeSet<String>,
}

/// A member of the group in one of the clusters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemberId {
    pub cluster: Origin,
    pub number: u32,
}

#[derive(Default)]
struct Group {
    /// The members that were assigned partitions, and have not lost them since.
    owners: BTreeSet<MemberId>,
    /// The member that leaves the source last. `None`: it has lost its session or its cluster, so the group may have
    /// moved before that member's last commit.
    last_at_source: Option<MemberId>,
    has_owned_at_target: bool,
    /// The highest offsets whose commit a cluster has acknowledged.
    committed: BTreeMap<(Origin, PartitionId), Offset>,
    /// The offsets below which the members at the target must not read.
    floors: BTreeMap<(MemberId, PartitionId), Offset>,
    /// The values that any member was given.
    read: BTreeSet<String>,
}

/// The part of the source's log that the target must have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Extent {
    /// All records.
    Whole,
    /// The records below the target's high watermark.
    Copied,
    /// The records up to the last one that the target has. It may have aborted transactions that the source has
    /// committed.
    FailedOver,
}

impl Group {
    /// Returns the offset at which the group must continue at the target, or after which.
    fn floor(&self, partition: PartitionId) -> Offset {
        let committed = |cluster| self.committed.get(&(cluster, partition)).copied();
        committed(Origin::Target).max(self.last_at_source.and(committed(Origin::Source))).unwrap_or(Offset::ZERO)
    }
}

impl Oracle {
    pub fn new(event_log: &EventLog) -> Self {
        Self { event_log: event_log.clone(), violations: Arc::default(), writes: Arc::default(), group: Arc::default() }
    }

    pub fn report(&self, guarantee: &str, anomaly: &str, what: String) {
        let mut violations = self.violations.lock();
        if violations.iter().all(|known| known.anomaly != anomaly) {
            self.event_log.add(format!("VIOLATION of {guarantee}, {anomaly}: {what}"));
            let at_seconds = turmoil::sim_elapsed().unwrap_or_default().as_secs_f64();
            violations.push(ViolationSummary {
                guarantee: guarantee.to_owned(),
                anomaly: anomaly.to_owned(),
                at_seconds,
                what,
            });
        }
    }

    /// Returns the violations in the order of their guarantees, with those of liveness last.
    pub fn violations(&self) -> Vec<ViolationSummary> {
        let mut violations = self.violations.lock().clone();
        violations.sort_by(|a, b| a.guarantee.cmp(&b.guarantee));
        violations
    }

    pub fn totals(&self) -> String {
        let writes = self.writes.lock();
        let read = self.group.lock().read.len();
        format!(
            "{} acknowledged, {} aborted, {read} read by the group",
            writes.acknowledged.len(),
            writes.aborted.len()
        )
    }

    pub fn on_acknowledged(&self, records: Vec<Acknowledged>) {
        self.writes.lock().acknowledged.extend(records);
    }

    pub fn on_aborted(&self, records: Vec<Acknowledged>) {
        self.writes.lock().aborted.extend(records.into_iter().filter_map(|one| one.record.value));
    }

    /// Returns whether a record of this writer and origin was acknowledged.
    pub fn has_written(&self, writer: &str, origin: Origin) -> bool {
        self.writes.lock().acknowledged.iter().any(|one| one.writer == writer && one.record.is_from(origin))
    }

    /// M1: both logs have the same records at the same offsets. Each cluster compacts by itself, so a compacted log may
    /// lack any record but the newest committed one of its key.
    pub fn compare(&self, source: &Logs, target: &Logs, isolation: IsolationLevel, extent: Extent) {
        let is_committed = isolation == IsolationLevel::ReadCommitted;
        for (partition, here) in target {
            let there = &source[partition].records;
            let mut copied = here.records.clone();
            copied.retain(|_, record| !record.is_from(Origin::Target));
            let end = match extent {
                Extent::Whole => Offset::MAX,
                Extent::Copied => here.end,
                Extent::FailedOver if is_committed => Offset::ZERO,
                Extent::FailedOver => copied.last_key_value().map_or(Offset::ZERO, |(offset, _)| offset.next()),
            };
            let offsets: BTreeSet<Offset> = if partition.is_compacted() {
                let newest = [there, &copied].into_iter().flat_map(newest_offsets);
                let common = copied.keys().copied().filter(|offset| there.contains_key(offset));
                common.chain(newest.filter(|_| is_committed && extent == Extent::Whole)).collect()
            } else {
                copied.keys().chain(there.range(..end).map(|(offset, _)| offset)).copied().collect()
            };
            if let Some(offset) = offsets.iter().find(|offset| there.get(offset) != copied.get(offset)) {
                let (there, here) = (there.get(offset), copied.get(offset));
                let what = format!(
                    "at offset {offset} of {partition}, {isolation:?} gives {there:?} at the source, and {here:?} at \
                     the target"
                );
                self.report("M1", "Differs", what);
            }
        }
    }

    /// M2: the committed records in `target` have each acknowledged record of these origins, once and in order.
    pub fn check_writes(&self, target: &Logs, origins: &[Origin]) {
        let writes = self.writes.lock();
        let mut last_offsets = BTreeMap::new();
        for Acknowledged { writer, partition, offset, record } in &writes.acknowledged {
            if !origins.iter().any(|origin| record.is_from(*origin)) {
                continue;
            }
            let records = &target[partition].records;
            let is_superseded =
                || partition.is_compacted() && records.range(offset..).any(|(_, later)| later.key == record.key);
            if !records.get(offset).map_or_else(is_superseded, |found| found == record) {
                let found = records.get(offset);
                self.report(
                    "M2",
                    "Lost",
                    format!("{record:?} was acknowledged at offset {offset} of {partition}, which has {found:?}"),
                );
            }
            if let Some(last) = last_offsets.insert((writer, partition), offset).filter(|last| *last >= offset) {
                self.report(
                    "M2",
                    "Reordered",
                    format!("{record:?} is at offset {offset} of {partition}, and its predecessor at {last}"),
                );
            }
        }
        let mut seen = BTreeSet::new();
        for value in target.values().flat_map(values) {
            if !seen.insert(value) {
                self.report("M2", "Duplicated", format!("the target has {value} twice"));
            }
            if writes.aborted.contains(value) {
                self.report(
                    "M1",
                    "AbortedIsVisible",
                    format!("the target has {value} as committed, but it was aborted"),
                );
            }
        }
    }

    /// M4: a stopped topic has exactly the records that it had `before` the source diverged.
    pub fn check_unchanged(&self, before: &Logs, after: &Logs) {
        for (partition, after) in after {
            let before = &before[partition];
            if let Some((offset, record)) = after.records.iter().find(|(_, record)| record.is_from(Origin::Diverged)) {
                self.report(
                    "M4",
                    "NewHistoryCopied",
                    format!("the target has {record:?} at offset {offset} of {partition}"),
                );
            } else if (before.end, &before.records) != (after.end, &after.records) {
                let size = |log: &Log| format!("{} records below offset {}", log.records.len(), log.end);
                self.report(
                    "M4",
                    "StoppedTopicChanged",
                    format!("{partition} had {}, and has {}", size(before), size(after)),
                );
            }
        }
    }

    /// Notes that `member` keeps the group at the source from now on. Returns false, and notes nothing, unless it has
    /// partitions.
    pub fn expect_last_at_source(&self, member: MemberId) -> bool {
        let mut group = self.group.lock();
        group.last_at_source = group.owners.get(&member).copied();
        group.last_at_source.is_some()
    }

    /// Notes that the group may continue at older offsets, because its source is dead.
    pub fn on_source_death(&self) {
        self.group.lock().last_at_source = None;
    }

    pub fn on_assigned(&self, member: MemberId, partition: PartitionId) {
        self.event_log.add(format!(
            "member {} gets partition {partition} at the {}",
            member.number,
            member.cluster.name()
        ));
        let mut group = self.group.lock();
        group.owners.insert(member);
        if member.cluster == Origin::Target {
            group.has_owned_at_target = true;
            let floor = group.floor(partition);
            group.floors.insert((member, partition), floor);
        }
    }

    pub fn on_lost(&self, member: MemberId) {
        self.event_log.add(format!("member {} loses its partitions at the {}", member.number, member.cluster.name()));
        let mut group = self.group.lock();
        group.owners.remove(&member);
        group.last_at_source.take_if(|last| *last == member);
    }

    /// M3: no member at the target is given a record that the group had committed when it got the partition.
    pub fn on_read(&self, member: MemberId, record: &ConsumerRecord) {
        let mut group = self.group.lock();
        group.read.extend(Record::of(record).value);
        let ConsumerRecord { partition, offset, .. } = record;
        if let Some(floor) = group.floors.get(&(member, *partition)).filter(|floor| offset < floor) {
            self.report(
                "M3",
                "Repeated",
                format!("the group has committed {floor} in partition {partition}, and is given offset {offset}"),
            );
        }
    }

    /// Returns whether a member at the target has been assigned a partition.
    pub fn has_group_moved(&self) -> bool {
        self.group.lock().has_owned_at_target
    }

    /// M3: the source's last member has left before a member at the target gets a partition. An accepted commit proves
    /// that it was still a member when it sent the request. `had_moved` is [`Self::has_group_moved`] at that time.
    pub fn on_committed(&self, member: MemberId, partition: PartitionId, offset: Offset, had_moved: bool) {
        let mut group = self.group.lock();
        let committed = group.committed.entry((member.cluster, partition)).or_insert(offset);
        *committed = offset.max(*committed);
        if had_moved && group.last_at_source == Some(member) {
            let what = format!(
                "the group has partitions at the target, and member {} still commits at the source",
                member.number
            );
            self.report("M3", "AdmittedEarly", what);
        }
    }

    /// Returns a record of [`ORDERS`] that no member was given.
    pub fn unread(&self, logs: &Logs) -> Option<String> {
        let group = self.group.lock();
        let orders = logs.iter().filter(|(partition, _)| partition.topic == ORDERS);
        orders.flat_map(|(_, log)| values(log)).find(|value| !group.read.contains(*value)).cloned()
    }

    /// M3: the offsets that the target has `stored` are not below those that the group has committed.
    pub fn check_offsets(&self, stored: &[CommittedOffset]) {
        let group = self.group.lock();
        for (_, partition) in group.committed.keys() {
            let found =
                stored.iter().find(|one| one.partition == *partition).map_or(Offset::ZERO, |one| one.position.offset);
            let floor = group.floor(*partition);
            if found < floor {
                self.report(
                    "M3",
                    "Rewound",
                    format!("the group has committed {floor} in partition {partition}, and the target has {found}"),
                );
            }
        }
    }
}

fn values(log: &Log) -> impl Iterator<Item = &String> {
    log.records.values().filter_map(|record| record.value.as_ref())
}

/// Returns the offset of each key's newest record.
fn newest_offsets(records: &BTreeMap<Offset, Record>) -> Vec<Offset> {
    let newest: BTreeMap<&str, Offset> =
        records.iter().map(|(offset, record)| (record.key.as_str(), *offset)).collect();
    newest.into_values().collect()
}
