//! Sorts the brokers, topics, groups and clients of `highwater top`.

use std::cmp::Reverse;

use highwater_client::Activity;

use super::SortKey;

/// Sorts all lists. Where `key` says nothing about a list, brokers are sorted by their number, topics by what
/// is written to them, groups by their lag, and clients by their traffic.
pub fn sort(activity: &mut Activity, key: SortKey) {
    let descending = |one: f64, other: f64| other.total_cmp(&one);
    activity.brokers.sort_by_key(|broker| broker.broker);
    activity.topics.sort_by(|one, other| one.topic.cmp(&other.topic));
    activity.groups.sort_by(|one, other| one.group.cmp(&other.group));
    // These sorts are stable, so equal lines stay in the order of their names.
    match key {
        SortKey::In => activity.brokers.sort_by(|a, b| descending(a.bytes_in_per_second, b.bytes_in_per_second)),
        SortKey::Out => activity.brokers.sort_by(|a, b| descending(a.bytes_out_per_second, b.bytes_out_per_second)),
        SortKey::Size => {
            activity.brokers.sort_by_key(|broker| Reverse(broker.total_bytes.saturating_sub(broker.free_bytes)))
        }
        SortKey::Lag | SortKey::Name => {}
    }
    match key {
        SortKey::In | SortKey::Lag => {
            activity.topics.sort_by(|a, b| descending(a.bytes_in_per_second, b.bytes_in_per_second));
        }
        SortKey::Out => activity.topics.sort_by(|a, b| descending(a.bytes_out_per_second, b.bytes_out_per_second)),
        SortKey::Size => activity.topics.sort_by_key(|topic| Reverse(topic.size_bytes)),
        SortKey::Name => {}
    }
    match key {
        SortKey::Out => activity.clients.sort_by(|a, b| descending(a.bytes_out_per_second, b.bytes_out_per_second)),
        SortKey::Name => activity.clients.sort_by(|a, b| a.client_id.cmp(&b.client_id)),
        SortKey::In => activity.clients.sort_by(|a, b| descending(a.bytes_in_per_second, b.bytes_in_per_second)),
        SortKey::Lag | SortKey::Size => {}
    }
    if key != SortKey::Name {
        activity.groups.sort_by_key(|group| Reverse(group.lag));
    }
}
