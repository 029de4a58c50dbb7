//! Says in words how the members of groups have changed.

use std::cmp::Reverse;

use highwater_types::words::printable;
use highwater_types::{MemberChangeKind, TimestampMs};

use crate::report::{ClusterReport, GroupReport};

/// A change of a group's members, for the list of events.
#[derive(Debug, Clone, PartialEq)]
pub struct GroupEvent<'a> {
    pub at: TimestampMs,
    pub group: &'a GroupReport,
    /// The name of the event's kind. Scripts use it, so it never changes.
    pub kind: &'static str,
    pub text: String,
}

/// Returns the changes that the coordinators remember, the newest first.
pub fn group_events(report: &ClusterReport) -> Vec<GroupEvent<'_>> {
    let mut events = Vec::new();
    for group in &report.groups {
        for change in group.changes.iter().rev() {
            let (kind, what) = match change.kind {
                MemberChangeKind::Joined => ("member_joined", "joined"),
                MemberChangeKind::Rejoined => ("member_rejoined", "asked for a rebalance"),
                MemberChangeKind::Restarted => ("member_restarted", "restarted, and kept its place"),
                MemberChangeKind::Left => ("member_left", "left"),
                MemberChangeKind::SessionExpired => ("member_removed", "was removed: its session expired"),
                MemberChangeKind::MissedRebalance => ("member_removed", "was removed: it missed a rebalance"),
            };
            let rebalances = change.other_members > 0 && change.kind != MemberChangeKind::Restarted;
            let verb = if rebalances { " rebalances" } else { "" };
            let text = format!("group {}{verb}: {} {what}", group.group, member_name(&change.client_id, &change.host));
            events.push(GroupEvent { at: change.at, group, kind, text: printable(&text) });
        }
    }
    events.sort_by_key(|event| Reverse(event.at));
    events
}

/// Names a member, as in ``the client `billing` at 10.0.0.7``.
pub(crate) fn member_name(client_id: &str, host: &str) -> String {
    let client = if client_id.is_empty() { "a client".to_owned() } else { format!("the client `{client_id}`") };
    match host.trim_start_matches('/') {
        "" => client,
        host => format!("{client} at {host}"),
    }
}
