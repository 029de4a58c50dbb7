//! P5, one owner: in a group a partition has at most one owner, and a member that has lost it can't commit. So the
//! group processes every record. The checker finds a committed offset that is past a record that no member was given,
//! or that moves back. It also finds an owner that starts before the offset that the last owner committed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use highwater_types::Offset;

use super::facts::Facts;
use super::{Anomaly, Violation};
use crate::history::{Event, PartitionName, Removal, Timed, member_of};

pub fn check(facts: &Facts<'_>, violations: &mut Vec<Violation>) {
    let mut groups = Groups::default();
    for timed in facts.events {
        groups.on_event(facts, timed, violations);
    }
}

/// A group, and a partition that it reads.
type PartitionOfGroup<'a> = (&'a Arc<str>, &'a PartitionName);

#[derive(Default)]
struct Groups<'a> {
    partitions: BTreeMap<PartitionOfGroup<'a>, Partition>,
    /// The groups in which each member has or had a partition.
    members: BTreeMap<u32, BTreeSet<&'a Arc<str>>>,
}

#[derive(Default)]
struct Partition {
    /// The member that has the partition, as far as the member itself knows.
    owner: Option<u32>,
    /// When the partition last got another owner.
    owned_since: Duration,
    /// When the partition was assigned, and to which member, in order.
    given: Vec<(Duration, u32)>,
    /// Offsets of the records that the group's members were given.
    read: BTreeSet<Offset>,
    /// The highest offset that was committed, and when.
    committed: Option<(Offset, Duration)>,
    /// The value of `committed` when the last owner lost the partition. The next owner must not start before
    /// that offset.
    settled: Option<(Offset, Duration)>,
    /// True if the current owner has not read anything yet.
    is_fresh: bool,
}

impl<'a> Groups<'a> {
    fn on_event(&mut self, facts: &Facts<'_>, timed: &'a Timed, violations: &mut Vec<Violation>) {
        let at = timed.at;
        match &timed.event {
            Event::Assigned { group, member, partition: tp } => {
                self.members.entry(*member).or_default().insert(group);
                let partition = self.partitions.entry((group, tp)).or_default();
                if let Some(first) = partition.owner.filter(|first| first != member)
                    && !facts.may_have_lost_group(group, partition.owned_since, at)
                {
                    let what =
                        format!("{tp} of group {group} was given to member {member} while member {first} had it");
                    violations.push(Violation::new(Anomaly::TwoOwners, at, what));
                }
                if partition.owner.replace(*member) != Some(*member) {
                    partition.owned_since = at;
                }
                partition.given.push((at, *member));
                partition.is_fresh = true;
            }
            Event::Released { group, member, partition: tp } => {
                let partition = self.partitions.entry((group, tp)).or_default();
                partition.end_ownership(|owner| owner == *member);
            }
            // A coordinator that has lost a static member remembers its predecessor.
            Event::InstanceFenced { group, member } if !facts.excuses.covers_group(group, Duration::ZERO..=at) => {
                let what = format!("static member {member} of group {group} was fenced, although it has no successor");
                violations.push(Violation::new(Anomaly::FatalError, at, what));
            }
            Event::MemberGone { member } => {
                self.partitions.values_mut().for_each(|partition| partition.end_ownership(|owner| owner == *member));
            }
            Event::Read { reader, partition: tp, offset, .. } => {
                let Some(member) = member_of(*reader) else { return };
                let groups = self.members.get(&member).into_iter().flatten();
                for group in groups {
                    let Some(partition) = self.partitions.get_mut(&(*group, tp)) else { continue };
                    partition.read.insert(*offset);
                    let is_first = partition.owner == Some(member) && std::mem::take(&mut partition.is_fresh);
                    if let Some((settled, reported)) = partition.settled
                        && is_first
                        && *offset < settled
                        && !may_be_outdated(facts, (group, tp), (settled, reported), at)
                    {
                        let what = format!(
                            "member {member} of group {group} began {tp} at {offset}, though {settled} was committed \
                             before"
                        );
                        violations.push(Violation::new(Anomaly::CommitForgotten, at, what));
                    }
                }
            }
            Event::Committed { group, member, partition: tp, offset, began } => {
                let partition = self.partitions.entry((group, tp)).or_default();
                if let Some(violation) = partition.check_committer(group, tp, *member, *offset, *began, at) {
                    // A coordinator that has lost records may take a former member for a current one.
                    let given = partition.given.iter().rfind(|(_, owner)| owner == member);
                    if facts.may_have_lost_group(group, given.map_or(*began, |(since, _)| *since), at) {
                        return;
                    }
                    violations.push(violation);
                }
                partition.check_committed_offset(facts, group, tp, *member, *offset, *began, at, violations);
            }
            _ => {}
        }
    }
}

/// Returns whether a loss up to `seen_at` has made a committed offset meaningless, which was confirmed at `reported`.
/// The coordinator may have lost the commit, or the log the records before that offset.
fn may_be_outdated(
    facts: &Facts<'_>,
    (group, partition): PartitionOfGroup<'_>,
    (offset, reported): (Offset, Duration),
    seen_at: Duration,
) -> bool {
    facts.may_have_lost_group(group, reported, seen_at)
        || facts.excuses.covers_log(partition, facts.reached_at(partition, offset)..=seen_at)
}

impl Partition {
    /// Notes that the owner has lost the partition, if `of` returns true for it.
    fn end_ownership(&mut self, of: impl Fn(u32) -> bool) {
        if self.owner.is_some_and(of) {
            self.owner = None;
            self.settled = self.committed;
        }
    }

    /// Returns a violation if the member was not allowed to commit.
    ///
    /// Example: member 1 has the partition, and member 2 is assigned it at 11 s. A commit that member 1 began at 10 s
    /// may succeed at 12 s. A commit that member 1 begins at 12 s must fail.
    fn check_committer(
        &self,
        group: &Arc<str>,
        partition: &PartitionName,
        member: u32,
        offset: Offset,
        began: Duration,
        at: Duration,
    ) -> Option<Violation> {
        let Some(own) = self.given.iter().rposition(|(_, owner)| *owner == member) else {
            let what =
                format!("member {member} committed {partition}@{offset} for group {group} without having had it");
            return Some(Violation::new(Anomaly::CommitByNonOwner, at, what));
        };
        let (since, owner) = self.given[own + 1..].iter().find(|(since, _)| *since <= began)?;
        let what = format!(
            "member {member} committed {partition}@{offset} for group {group}, begun at {began:?}, when member {owner} \
             had it already, since {since:?}"
        );
        Some(Violation::new(Anomaly::CommitByFormerOwner, at, what))
    }

    /// Checks that the committed offset does not move back, and passes no record that the group was not given.
    #[expect(clippy::too_many_arguments, reason = "one event's fields")]
    fn check_committed_offset(
        &mut self,
        facts: &Facts<'_>,
        group: &Arc<str>,
        partition: &PartitionName,
        member: u32,
        offset: Offset,
        began: Duration,
        at: Duration,
        violations: &mut Vec<Violation>,
    ) {
        let (before, reported) = self.committed.unwrap_or_default();
        let is_excused = |seen_at| may_be_outdated(facts, (group, partition), (before, reported), seen_at);
        if before > offset && reported < began && !is_excused(at) {
            let what = format!(
                "group {group} had committed {partition}@{before} at {reported:?}, and member {member} {offset} after \
                 it"
            );
            violations.push(Violation::new(Anomaly::CommitWentBack, at, what));
        }
        if let Some(known) =
            facts.partitions.get(partition).filter(|_| facts.removal(&partition.topic) == Removal::OnRequest)
        {
            let passed = known.seen.range(before.max(known.start).min(offset)..offset);
            let unread = passed.filter(|(offset, _)| !self.read.contains(offset));
            let due = unread.filter(|(offset, seen)| {
                !is_excused(at.max(seen.at)) && !facts.may_be_lost(partition, **offset, seen, at)
            });
            for (skipped, seen) in due {
                let what = format!(
                    "member {member} of group {group} committed {partition}@{offset}; no member was given {seen} at \
                     {skipped}"
                );
                violations.push(Violation::new(Anomaly::PositionSkipped, at, what));
            }
        }
        if offset >= before {
            self.committed = Some((offset, at));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, id, partition};
    use super::*;
    use crate::history::reader_of;

    fn assigned(member: u32) -> Event {
        Event::Assigned { group: "g".into(), member, partition: partition() }
    }

    fn released(member: u32) -> Event {
        Event::Released { group: "g".into(), member, partition: partition() }
    }

    fn committed(member: u32, offset: i64, began: u64) -> Event {
        let offset = Offset::new(offset);
        let began = Duration::from_secs(began);
        Event::Committed { group: "g".into(), member, partition: partition(), offset, began }
    }

    /// The log has three records, which a reader outside of the group has seen. Then `events` happen, from second 100
    /// on.
    fn made(events: impl IntoIterator<Item = Event>) -> HistoryBuilder {
        let made = (0..3).fold(HistoryBuilder::default(), |made, n| made.stored(id(1, n), i64::try_from(n).unwrap()));
        let made = HistoryBuilder::later(made, 91);
        events.into_iter().fold(made, HistoryBuilder::event)
    }

    fn reads(member: u32, record: u64) -> Event {
        // Each assignment makes a member another reader.
        let reader = reader_of(member, u32::try_from(record).unwrap());
        let made = HistoryBuilder::default().read_by(reader, id(1, record), i64::try_from(record).unwrap());
        made.0[0].event.clone()
    }

    #[test]
    fn members_that_hand_partitions_over_in_order_break_nothing() {
        let events = [
            assigned(1),
            reads(1, 0),
            committed(1, 1, 102),
            released(1),
            assigned(2),
            reads(2, 1),
            // Member 1 began this commit while it had the partition; the response came late.
            committed(1, 1, 102),
            committed(2, 2, 107),
            Event::MemberGone { member: 2 },
            assigned(1),
            reads(1, 2),
            committed(1, 3, 111),
        ];
        assert_eq!(made(events).anomalies(), []);
    }

    #[test]
    fn two_owners_are_found() {
        assert_eq!(made([assigned(1), assigned(2)]).anomalies(), [Anomaly::TwoOwners]);
        assert_eq!(made([assigned(1), Event::MemberGone { member: 1 }, assigned(2)]).anomalies(), []);
    }

    #[test]
    fn a_commit_of_a_fenced_member_is_found() {
        let gone = Event::MemberGone { member: 1 };
        let events = [assigned(1), reads(1, 0), gone, assigned(2), committed(1, 1, 104)];
        assert_eq!(made(events).anomalies(), [Anomaly::CommitByFormerOwner]);
    }

    #[test]
    fn a_commit_of_a_member_that_never_had_it_is_found() {
        assert_eq!(made([assigned(1), reads(1, 0), committed(9, 1, 102)]).anomalies(), [Anomaly::CommitByNonOwner]);
    }

    #[test]
    fn a_commit_past_a_record_that_no_member_was_given_is_found() {
        assert_eq!(made([assigned(1), reads(1, 0), committed(1, 2, 102)]).anomalies(), [Anomaly::PositionSkipped]);
        let by_another =
            [assigned(1), reads(1, 0), reads(1, 1), released(1), assigned(2), reads(2, 0), committed(2, 2, 105)];
        assert_eq!(made(by_another).anomalies(), []);
    }

    #[test]
    fn a_commit_that_moves_back_is_found_unless_it_began_earlier() {
        let both = [assigned(1), reads(1, 0), reads(1, 1), committed(1, 2, 103)];
        assert_eq!(made(both.clone()).event(committed(1, 1, 104)).anomalies(), [Anomaly::CommitWentBack]);
        assert_eq!(made(both).event(committed(1, 1, 102)).anomalies(), []);
    }

    #[test]
    fn a_new_owner_that_starts_before_the_committed_offset_is_found() {
        let events =
            |first| [assigned(1), reads(1, 0), committed(1, 1, 102), released(1), assigned(2), reads(2, first)];
        assert_eq!(made(events(1)).anomalies(), []);
        assert_eq!(made(events(0)).anomalies(), [Anomaly::CommitForgotten]);
    }
}
