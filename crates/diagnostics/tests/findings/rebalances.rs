use highwater_diagnostics::group_events;
use highwater_types::MemberChange;
use highwater_types::MemberChangeKind::{self, Joined, Left, Rejoined, SessionExpired};

use super::fixture::{Fixture, ago};

/// Creates a group whose member `app-2` departs and is replaced `times` times, every 10 s, until a moment ago.
/// `leaver` gives the number of the member that departs, from that of the departure.
fn with_departures(kind: MemberChangeKind, times: i64, other_members: u32, leaver: fn(i64) -> i64) -> Fixture {
    let mut fixture = super::groups::fixture(1100, 0.0);
    for index in 0..times {
        let change = |kind, member: i64| MemberChange {
            at: ago(10 * (times - index)),
            kind,
            member: member.to_string(),
            client_id: "app-2".to_owned(),
            host: "/10.0.0.8".to_owned(),
            other_members,
            rebalance_timeout: std::time::Duration::from_secs(300),
        };
        fixture.report.groups[0].changes.extend([change(kind, leaver(index)), change(Joined, index + 1)]);
    }
    fixture
}

#[test]
fn a_member_that_crashes_or_leaves_again_and_again_is_named() {
    let crashes = with_departures(SessionExpired, 14, 2, |index| index);
    crashes.assert_says(
        "group_rebalancing: Group `billing` keeps rebalancing: the client `app-2` at 10.0.0.8 stopped sending \
         heartbeats 14 times in 2 min",
    );
    let newest: Vec<String> = group_events(&crashes.report).into_iter().take(2).map(|event| event.text).collect();
    let prefix = "group billing rebalances: the client `app-2` at 10.0.0.8";
    assert_eq!(newest, [format!("{prefix} joined"), format!("{prefix} was removed: its session expired")]);
    with_departures(Left, 5, 2, |index| index).assert_says("left 4 times");
    let mut disagrees = with_departures(Rejoined, 12, 2, |_| 0);
    disagrees.report.groups[0].changes.retain(|change| change.kind == Rejoined);
    disagrees.assert_says("asked for a rebalance 12 times");
}

#[test]
fn deployments_lone_jobs_and_storms_that_are_over_get_no_finding() {
    let mut over = with_departures(SessionExpired, 14, 2, |index| index);
    over.report.now = ago(-120);
    for (what, fixture) in [
        ("each member is replaced once", with_departures(Left, 10, 9, |index| -index)),
        ("each member is killed once", with_departures(SessionExpired, 10, 9, |index| -index)),
        ("a job runs alone", with_departures(Left, 10, 0, |index| index)),
        ("a cooperative assignor needs second rounds", with_departures(Rejoined, 12, 2, |_| 0)),
        ("the storm is over", over),
    ] {
        assert_eq!(fixture.texts(), Vec::<String>::new(), "{what}");
    }
}

#[test]
fn a_lone_member_is_in_trouble_if_it_comes_back_at_once_and_commits_nothing() {
    let mut fixture = with_departures(Left, 10, 0, |index| index);
    fixture.report.groups[0].last_commit = None;
    fixture.assert_says("left 9 times");
    // Now the job stays away for a minute after one of its runs.
    fixture.report.groups[0].changes[0].at = ago(160);
    assert_eq!(fixture.texts(), Vec::<String>::new());
}
