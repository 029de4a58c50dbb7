//! Plays workloads against the coordinator's samples, which are 30 s apart.

use highwater_coordination::group::{CommittedOffset, PartitionProgress};
use highwater_diagnostics::{Backlog, Fetches, RepeatedFetch, Unread};
use highwater_types::{LeaderEpoch, Offset, PartitionId, TimestampMs, TopicId};

use super::*;
use crate::coordinator::lag::{PartitionLag, ReadableLog};

const UNIT: Duration = Duration::from_secs(60);

/// The state of a partition at one time.
#[derive(Clone, Copy, Default)]
struct State {
    start: i64,
    end: i64,
    /// The offset, and the second of its commit.
    committed: Option<(i64, i64)>,
    is_without_member: bool,
    /// Tells the owners of partitions apart.
    member: u8,
    /// `None`: the leader finds a record at the offset that it is asked for.
    unread: Option<Unread>,
    fetches: Fetches,
}

fn at(committed: i64, second: i64, end: i64) -> State {
    State { end, committed: Some((committed, second)), ..State::default() }
}

fn fetching(state: State, idle_seconds: i64) -> State {
    let idle_for = Some(Duration::from_secs(idle_seconds.unsigned_abs()));
    State { fetches: Fetches { idle_for, ..Fetches::default() }, ..state }
}

fn look(backlogs: &mut Backlogs, second: i64, states: &[State]) -> Vec<PartitionLag> {
    let now = Now::new(Duration::from_secs(second.unsigned_abs()), TimestampMs::new(second * 1000));
    let lag = |state: &State| {
        let committed = state.committed.map(|(offset, second)| CommittedOffset {
            offset: Offset::new(offset),
            leader_epoch: LeaderEpoch::NONE,
            metadata: String::new(),
            at: TimestampMs::new(second * 1000),
        });
        let progress = PartitionProgress {
            committed,
            member: MemberId::new(format!("m{}", state.member)).ok().filter(|_| !state.is_without_member),
            is_subscribed: None,
        };
        let log = Some(ReadableLog { start: Offset::new(state.start), end: Offset::new(state.end) });
        PartitionLag { progress, log, is_stalled: false, backlog: Backlog::default() }
    };
    let partitions = (0..)
        .zip(states)
        .map(|(id, state)| (TopicPartition::new(TopicId::from_u128(1), PartitionId::new(id)), Box::new(lag(state))));
    let group = GroupId::new("g").unwrap();
    let partitions = partitions.collect();
    let mut groups = [GroupLag { group, state: "Stable", members: BTreeMap::new(), partitions, changes: Vec::new() }];
    backlogs.observe(&groups, now);
    for (group, asked) in backlogs.plan_inspections(&groups, Inspect::All, now.elapsed) {
        let state = states[asked.partition.partition.get() as usize];
        let unread = state.unread.unwrap_or(Unread::Record(asked.from, TimestampMs::new(0)));
        backlogs.note_inspection(
            &group,
            &asked,
            Inspected { unread, log_bytes: 0, hot_key: None, fetches: state.fetches },
            now,
        );
    }
    backlogs.describe(&mut groups, now);
    let [group] = groups;
    group.partitions.into_values().map(|lag| *lag).collect()
}

/// Plays two hours. Returns the first second at which `is_it` holds for a partition.
fn first<const N: usize>(workload: impl Fn(i64) -> [State; N], is_it: impl Fn(&PartitionLag) -> bool) -> Option<i64> {
    let mut backlogs = Backlogs::new(UNIT);
    (0..7200).step_by(30).find(|second| look(&mut backlogs, *second, &workload(*second)).iter().any(&is_it))
}

fn first_complaint<const N: usize>(workload: impl Fn(i64) -> [State; N]) -> Option<i64> {
    first(workload, |lag| lag.is_stalled || lag.backlog.is_overdue || lag.backlog.lost.is_some())
}

fn first_stall<const N: usize>(workload: impl Fn(i64) -> [State; N]) -> Option<i64> {
    first(workload, |lag| lag.is_stalled)
}

#[test]
fn jobs_with_checkpoints_are_not_stalled_and_not_behind() {
    for interval in [5, 45, 120, 300] {
        let live = |second| {
            let checkpoint = second / interval * interval;
            [fetching(at(100 * checkpoint, checkpoint, 100 * second), 0)]
        };
        assert_eq!(first_complaint(live), None, "{interval}");
    }
    // A record arrives every 7 minutes, at any time between two checkpoints.
    let quiet = |second: i64| {
        let committed = second / 120 * 120 / 420;
        [at(committed, (committed * 420 + 119) / 120 * 120, second / 420)]
    };
    assert_eq!(first_complaint(quiet), None);
}

#[test]
fn a_member_that_works_through_one_partition_after_the_other_is_not_stalled() {
    let partition = |second: i64, index: i64| {
        let done = (second - 600 * index).clamp(0, 600);
        at(done, if done == 0 { 0 } else { 600 * index + done }, 600)
    };
    assert_eq!(first_stall(|second| [0, 1, 2].map(|index| partition(second, index))), None);
}

#[test]
fn groups_without_commits_are_judged_by_their_fetches() {
    let uncommitted = |end| State { end, ..State::default() };
    assert_eq!(first_complaint(|_| [uncommitted(5000)]), None, "a new group on a quiet topic");
    assert_eq!(first_complaint(|second| [fetching(uncommitted(second), 0)]), None, "it keeps its offsets elsewhere");
    assert_eq!(first_stall(|second| [fetching(uncommitted(second), second)]), Some(210));
}

#[test]
fn markers_and_open_transactions_stall_nobody() {
    let marker = State { unread: Some(Unread::NothingBelow(Offset::new(6))), ..at(5, 0, 6) };
    assert_eq!(first_complaint(|_| [marker]), None);
    assert_eq!(
        first_complaint(|second| [State {
            start: if second > 600 { 6 } else { 0 },
            is_without_member: true,
            ..marker
        }]),
        None
    );
    let held = |second| match second {
        ..900 => [State { unread: Some(Unread::OpenTransaction), ..at(5, 0, 6 + second) }],
        900 => [at(5, 0, 906)],
        _ => [at(second, second, second)],
    };
    assert_eq!(first_complaint(held), None);
}

#[test]
fn a_member_that_hangs_is_stalled_soon_if_it_used_to_commit_often() {
    let hangs = |second: i64| fetching(at(second.min(300), second.min(300), second + 1), 0);
    assert_eq!(first_stall(|second| [hangs(second)]), Some(360));
    assert_eq!(first_stall(|second| [hangs(second), at(second, second, second + 1)]), Some(360), "in one partition");
    assert_eq!(first_stall(|_| [at(5, 0, 9)]), Some(180), "nothing is known of its habits");
}

#[test]
fn a_member_that_hangs_from_its_start_is_judged_by_the_others() {
    let hangs = |second: i64| fetching(at(5, 0, 9 + second), 0);
    let with_peer = |interval: i64| {
        first_stall(|second| {
            let checkpoint = second / interval * interval;
            [hangs(second), State { member: 1, ..fetching(at(checkpoint, checkpoint, second), 0) }]
        })
    };
    assert_eq!([first_stall(|second| [hangs(second)]), with_peer(5), with_peer(120)], [Some(600), Some(60), Some(240)]);
}

#[test]
fn a_member_that_commits_the_same_offset_on_a_timer_is_stalled_soon() {
    assert_eq!(first_stall(|second| [at(5, second, 9 + second)]), Some(60));
}

#[test]
fn a_slow_member_is_behind_and_not_stalled() {
    let slow = |second| [at(second, second, 3 * second)];
    assert_eq!((first(slow, |lag| lag.backlog.is_overdue), first_stall(slow)), (Some(60), None));
    let after_burst = |second| [at(20 * second, second, 3000 + second)];
    assert_eq!(
        first(after_burst, |lag| lag.backlog.is_overdue),
        Some(60),
        "only once a record has waited for a minute"
    );
}

#[test]
fn a_slow_member_stays_behind_although_it_commits_seldom() {
    let mut backlogs = Backlogs::new(UNIT);
    let is_overdue = |second: i64| {
        let checkpoint = second / 120 * 120;
        look(&mut backlogs, second, &[fetching(at(checkpoint, checkpoint, 9 * second), 0)])[0].backlog.is_overdue
    };
    let seen: Vec<bool> = (0..1200).step_by(30).map(is_overdue).collect();
    assert_eq!(seen, [vec![false; 4], vec![true; 36]].concat(), "from its first commit on, without a gap");
}

#[test]
fn only_fetches_that_repeat_for_a_while_and_go_on_are_evidence_against_a_record() {
    let with = |times, first_ago, last_ago| {
        let first_ago = Duration::from_secs(first_ago);
        let last_ago = Duration::from_secs(last_ago);
        let repeated = Some(RepeatedFetch { offset: Offset::new(5), times, first_ago, last_ago });
        let state = State { fetches: Fetches { repeated, ..Fetches::default() }, ..at(5, 0, 9) };
        first(|_| [state], |lag| lag.backlog.repeated.is_some())
    };
    assert_eq!([with(3, 40, 5), with(2, 40, 5), with(3, 6, 5), with(3, 900, 800)], [Some(30), None, None, None]);
}

#[test]
fn deleted_records_are_lost_if_no_member_has_fetched_them_and_are_reported_for_a_day() {
    let mut backlogs = Backlogs::new(UNIT);
    let mut lost = |second, state| look(&mut backlogs, second, &[state])[0].backlog.lost.map(|lost| lost.records);
    let stopped = |start| State { start, is_without_member: true, ..at(100, 0, 9000) };
    assert_eq!([lost(0, stopped(100)), lost(30, stopped(600)), lost(60, stopped(600))], [None, Some(500), Some(500)]);
    assert_eq!(lost(90, stopped(5100)), Some(5000));
    let resumed = State { start: 5100, ..at(9000, 100, 9000) };
    assert_eq!([lost(120, resumed), lost(86_000, resumed), lost(87_000, resumed)], [Some(5000), Some(5000), None]);

    // A member commits beyond deleted records between two looks. Only the leader knows whether it has got them.
    for (out_of_range, expected) in [(None, None), (Some((Offset::new(150), Offset::new(600))), Some(450))] {
        let mut backlogs = Backlogs::new(UNIT);
        look(&mut backlogs, 0, &[at(100, 0, 900)]);
        let after = State { start: 600, fetches: Fetches { out_of_range, ..Fetches::default() }, ..at(900, 20, 900) };
        assert_eq!(look(&mut backlogs, 30, &[after])[0].backlog.lost.map(|lost| lost.records), expected);
    }
}
