//! P5 for stock clients. Their members may believe that they own a partition long after they have lost it. So an
//! assignment holds for one generation (in the protocol of KIP-848, from one member epoch on), and the coordinator
//! has to reject the commits of former owners.
//!
//! The checker also treats each committed offset as a register. OffsetFetch must return the offset of a commit that no
//! later one has replaced. Commits in transactions are ordered by when their offsets were written, as in Kafka:
//!
//! 1. Transaction A sends offset 10, and then transaction B sends offset 20.
//! 2. B commits, and then A commits.
//! 3. The group is at 20. Compaction keeps only that record, so any other offset would change at the next restart.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use highwater_types::Offset;

use super::facts::Facts;
use super::{Anomaly, Violation};
use crate::history::{CommitId, Event, PartitionName, ReportedResult};

/// The history of one partition in one group.
#[derive(Default)]
struct Register {
    assignments: Vec<Assignment>,
    commits: Vec<Commit>,
    fetches: Vec<Fetch>,
}

struct Assignment {
    member: u32,
    generation: i32,
    at: Duration,
}

struct Commit {
    id: CommitId,
    as_member: bool,
    offset: Offset,
    sent: Duration,
    /// When the client was told that the commit has succeeded.
    succeeded: Option<Duration>,
    /// A time after which no request of a successful commit can be written any more.
    written: Option<Duration>,
}

struct Fetch {
    offset: Option<Offset>,
    asked: Duration,
    at: Duration,
}

pub fn check(facts: &Facts<'_>, violations: &mut Vec<Violation>) {
    for ((group, partition), register) in registers(facts) {
        let is_forgotten = |told_at, seen_at| facts.may_have_lost_group(group, told_at, seen_at);
        // The history does not tell which transactional id a commit had.
        let is_changed =
            |told_at, seen_at| is_forgotten(told_at, seen_at) || facts.excuses.covers_transactional_id(None, seen_at);
        let mut found = |anomaly, at, what: String| {
            violations.push(Violation::new(anomaly, at, format!("{partition} in group {group}: {what}")));
        };
        register.check_owners(is_forgotten, &mut found);
        register.check_fetches(is_changed, &mut found);
    }
}

/// Gathers the registers. Commits that were rejected are left out.
fn registers<'a>(facts: &Facts<'a>) -> BTreeMap<(&'a Arc<str>, &'a PartitionName), Register> {
    let mut ends = BTreeMap::new();
    for timed in facts.events {
        if let Event::CommitEnded { commit, result, written } = &timed.event {
            ends.insert(*commit, (*result, *written, timed.at));
        }
    }
    let mut registers: BTreeMap<_, Register> = BTreeMap::new();
    for timed in facts.events {
        let at = timed.at;
        match &timed.event {
            Event::AssignedIn { group, member, partition, generation } => {
                let assignment = Assignment { member: *member, generation: *generation, at };
                registers.entry((group, partition)).or_default().assignments.push(assignment);
            }
            Event::CommitSent { commit: id, group, as_member, offsets } => {
                let (succeeded, written) = match ends.get(id) {
                    Some((ReportedResult::Aborted, ..)) => continue,
                    Some((ReportedResult::Committed, written, ended)) => (Some(*ended), *written),
                    Some((ReportedResult::Unknown, ..)) | None => (None, None),
                };
                for (partition, offset) in offsets {
                    let commit =
                        Commit { id: *id, as_member: *as_member, offset: *offset, sent: at, succeeded, written };
                    registers.entry((group, partition)).or_default().commits.push(commit);
                }
            }
            Event::OffsetFetched { group, partition, offset, asked } => {
                let register = registers.entry((group, partition)).or_default();
                // A start of the log stands for "no commit" in a partition that was added later, or was empty.
                let start = facts.partitions.get(partition).map_or(Offset::ZERO, |known| known.start);
                let is_committed = |offset: Offset| register.commits.iter().any(|commit| commit.offset == offset);
                let offset = offset.filter(|offset| *offset > start || is_committed(*offset));
                register.fetches.push(Fetch { offset, asked: *asked, at });
            }
            _ => {}
        }
    }
    registers
}

impl Register {
    /// `is_excused`: whether a loss between two times explains an anomaly. Generations repeat after such a loss.
    fn check_owners(
        &self,
        is_excused: impl Fn(Duration, Duration) -> bool,
        found: &mut impl FnMut(Anomaly, Duration, String),
    ) {
        let mut owners = BTreeMap::new();
        for Assignment { member, generation, at } in &self.assignments {
            if let Some((other, since)) = owners.insert(generation, (member, *at))
                && other != member
                && !is_excused(since, *at)
            {
                let what = format!("members {other} and {member} were both assigned it in generation {generation}");
                found(Anomaly::TwoOwners, *at, what);
            }
        }
        for commit in self.commits.iter().filter(|commit| commit.as_member) {
            let Some(succeeded) = commit.succeeded else { continue };
            let member = commit.id.client;
            let before = || self.assignments.iter().filter(|assignment| assignment.at <= commit.sent);
            let own = before().filter(|assignment| assignment.member == member).max_by_key(|own| own.generation);
            if let Some(own) = own
                && let Some(next) = before().find(|next| {
                    next.generation > own.generation
                        && next.at < commit.sent
                        && !is_excused(own.at.min(next.at), succeeded)
                })
            {
                let what = format!(
                    "member {member}, which had it in generation {}, began to commit offset {} at {:?} and \
                     succeeded; member {} had it in generation {} since {:?}",
                    own.generation, commit.offset, commit.sent, next.member, next.generation, next.at
                );
                found(Anomaly::CommitByFormerOwner, succeeded, what);
            }
        }
    }

    fn check_fetches(
        &self,
        is_excused: impl Fn(Duration, Duration) -> bool,
        found: &mut impl FnMut(Anomaly, Duration, String),
    ) {
        let text = |offset: Option<Offset>| offset.map_or("no offset".to_owned(), |offset| format!("offset {offset}"));
        for (index, fetch) in self.fetches.iter().enumerate() {
            let is_due = |commit: &&Commit| commit.succeeded.is_some_and(|succeeded| succeeded < fetch.asked);
            let newest = self.commits.iter().rfind(is_due);
            let sources =
                self.commits.iter().filter(|commit| Some(commit.offset) == fetch.offset && commit.sent <= fetch.at);
            let sources: Vec<_> = sources.collect();
            let returned = text(fetch.offset);
            if fetch.offset.is_some() && sources.is_empty() {
                // An aborted commit whose marker is lost may take effect with any later transaction of its producer.
                if !is_excused(Duration::ZERO, fetch.at) {
                    found(Anomaly::OffsetNeverCommitted, fetch.at, format!("OffsetFetch returned {returned}"));
                }
            } else if let Some(newest) = newest
                && sources.iter().all(|source| source.written.is_some_and(|written| written < newest.sent))
                && !is_excused(newest.sent, fetch.at)
            {
                let what = format!(
                    "OffsetFetch returned {returned}, though client {} had committed offset {} after that, at {:?}",
                    newest.id.client, newest.offset, newest.sent
                );
                found(Anomaly::CommitForgotten, fetch.at, what);
            } else if let Some(earlier) = self.fetches[..index].iter().rfind(|earlier| earlier.at < fetch.asked)
                && earlier.offset != fetch.offset
                && sources
                    .iter()
                    .all(|source| source.written.and(source.succeeded).is_some_and(|at| at < earlier.asked))
                && !is_excused(earlier.asked, fetch.at)
            {
                let what = format!(
                    "OffsetFetch returned {} at {:?}, and then {returned}, which nobody committed in between",
                    text(earlier.offset),
                    earlier.at
                );
                found(Anomaly::OffsetChangedByItself, fetch.at, what);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, partition};
    use super::*;
    use ReportedResult::{Aborted, Committed, Unknown};

    /// What happens in one second of a history. Clients commit only once.
    #[derive(Clone, Copy)]
    enum Step {
        Assigned {
            member: u32,
            generation: i32,
        },
        Sent {
            client: u32,
            offset: i64,
        },
        /// The offset was written in the second `written`.
        Ended {
            client: u32,
            result: ReportedResult,
            written: u64,
        },
        Fetched(i64),
    }

    fn anomalies(steps: &[Step]) -> Vec<Anomaly> {
        let events = steps.iter().zip(0..).map(|(step, second)| {
            let group = "g".into();
            let partition = partition();
            let commit = |client| CommitId { client, number: 0 };
            match *step {
                Step::Assigned { member, generation } => Event::AssignedIn { group, member, partition, generation },
                Step::Sent { client, offset } => {
                    let offsets = vec![(partition, Offset::new(offset))];
                    Event::CommitSent { commit: commit(client), group, as_member: true, offsets }
                }
                Step::Ended { client, result, written } => {
                    Event::CommitEnded { commit: commit(client), result, written: Some(Duration::from_secs(written)) }
                }
                Step::Fetched(offset) => {
                    let offset = (offset >= 0).then(|| Offset::new(offset));
                    let asked = Duration::from_secs(second);
                    Event::OffsetFetched { group, partition, offset, asked }
                }
            }
        });
        events.fold(HistoryBuilder::default(), HistoryBuilder::event).anomalies()
    }

    const fn assigned(member: u32, generation: i32) -> Step {
        Step::Assigned { member, generation }
    }

    const fn sent(client: u32, offset: i64) -> Step {
        Step::Sent { client, offset }
    }

    const fn ended(client: u32, result: ReportedResult, written: u64) -> Step {
        Step::Ended { client, result, written }
    }

    #[test]
    fn a_partition_has_one_owner_in_each_generation() {
        assert_eq!(anomalies(&[assigned(1, 4), assigned(2, 5)]), []);
        assert_eq!(anomalies(&[assigned(1, 4), assigned(2, 4)]), [Anomaly::TwoOwners]);
    }

    #[test]
    fn a_commit_after_a_newer_generation_must_be_rejected() {
        let after =
            |generation, result| anomalies(&[assigned(1, 4), assigned(2, generation), sent(1, 9), ended(1, result, 3)]);
        assert_eq!(after(5, Committed), [Anomaly::CommitByFormerOwner]);
        assert_eq!(after(5, Aborted), []);
        assert_eq!(after(3, Committed), [], "member 2 heard late of an older generation");
        assert_eq!(anomalies(&[assigned(1, 4), sent(1, 9), assigned(2, 5), ended(1, Committed, 3)]), []);
    }

    #[test]
    fn a_fetched_offset_is_from_a_commit_that_may_have_succeeded() {
        let fetched = |result, offset| anomalies(&[sent(1, 10), ended(1, result, 1), Step::Fetched(offset)]);
        assert_eq!([fetched(Committed, 10), fetched(Unknown, 10), fetched(Unknown, -1)], [[]; 3]);
        assert_eq!(fetched(Aborted, 10), [Anomaly::OffsetNeverCommitted]);
        assert_eq!(fetched(Committed, -1), [Anomaly::CommitForgotten]);
        assert_eq!(fetched(Aborted, 0), [], "the start of a partition that was added later");
        assert_eq!(fetched(Committed, 0), [Anomaly::CommitForgotten]);
    }

    #[test]
    fn of_overlapping_transactions_the_offset_wins_that_was_written_later() {
        let fetched = |first_written, offsets: [i64; 2]| {
            let commits = [sent(1, 10), sent(2, 20), ended(2, Committed, 1), ended(1, Committed, first_written)];
            anomalies(&[&commits[..], &offsets.map(Step::Fetched)].concat())
        };
        assert_eq!(fetched(0, [20, 20]), []);
        assert_eq!(fetched(0, [10, 10]), [Anomaly::CommitForgotten]);
        assert_eq!(fetched(2, [10, 10]), [], "the order of the writes is not known");
        assert_eq!(fetched(2, [10, 20]), [Anomaly::OffsetChangedByItself]);
    }
}
