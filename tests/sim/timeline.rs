//! The timeline of a failed run: its faults, what the controllers decided about the partitions concerned, and the first
//! violation of each kind, in the order of their times.

use std::collections::BTreeSet;
use std::time::Duration;

use highwater_testkit::history::{Event, PartitionName, Timed};
use highwater_testkit::oracle::Violation;

/// The most partitions whose leaders and replicas a timeline shows.
const PARTITIONS_MAX: usize = 3;

/// Returns the lines that `events` and `violations` add to the event log of a run, each with its time.
pub fn lines(events: &[Timed], violations: &[Violation]) -> Vec<(Duration, String)> {
    let mut kinds = BTreeSet::new();
    let firsts: Vec<&Violation> = violations.iter().filter(|violation| kinds.insert(violation.anomaly)).collect();
    let mut lines: Vec<_> =
        firsts.iter().map(|first| (first.at, format!("VIOLATION {:?}: {}", first.anomaly, first.what))).collect();
    let mut shown = BTreeSet::new();
    for timed in events {
        let Event::Decided { partition, roles } = &timed.event else { continue };
        // The metadata's events name a topic as `name (id)`.
        let topic = partition.topic.split(' ').next().unwrap_or_default();
        if shown.len() < PARTITIONS_MAX && firsts.iter().any(|first| names(&first.what, topic, partition)) {
            shown.insert((topic, partition.partition));
        }
        if shown.contains(&(topic, partition.partition)) {
            lines.push((timed.at, format!("    {topic}/{}: {roles}", partition.partition)));
        }
    }
    lines
}

/// Returns whether `text` names the partition, in any life of its topic: as `orders/2`, or as `orders#3/2`.
fn names(text: &str, topic: &str, partition: &PartitionName) -> bool {
    text.split([' ', '@', ',', ';', ':'])
        .filter_map(|word| word.split_once('/'))
        .any(|(name, number)| name.split('#').next() == Some(topic) && number.parse() == Ok(partition.partition.get()))
}
