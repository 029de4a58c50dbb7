//! Parts of the sentences that findings and facts consist of.

use std::collections::BTreeSet;
use std::fmt::Display;

use highwater_types::units::format_thousands;
use highwater_types::words::join;
pub(crate) use highwater_types::words::{by_number, count};
use highwater_types::{BrokerId, TimestampMs, utc};

/// The number of items that a list names before it counts the others.
const NAMED_MAX: usize = 5;

/// Joins items as in `a, b and c`. A long list ends with `and 12 more`.
pub(crate) fn list(items: impl IntoIterator<Item = impl Display>) -> String {
    let mut names: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    // The words "and 1 more" are no shorter than a name.
    if names.len() > NAMED_MAX + 1 {
        let others = names.split_off(NAMED_MAX).len();
        names.push(format!("{} more", format_thousands(others as u64)));
    }
    join(names)
}

/// Names brokers, as in `broker 2` or `brokers 2 and 3`.
pub(crate) fn brokers(ids: &BTreeSet<BrokerId>) -> String {
    format!("{} {}", by_number(ids.len(), "broker", "brokers"), list(ids))
}

/// Says how many of a topic's partitions are meant: `4 of 12 partitions`, `all 12 partitions` or `its only partition`.
pub(crate) fn partitions_of(number: usize, total: usize) -> String {
    match (number, total) {
        (_, 1) => "its only partition".to_owned(),
        (number, total) if number == total => format!("all {}", count(total, "partition")),
        (number, total) => format!("{} of {}", format_thousands(number as u64), count(total, "partition")),
    }
}

/// Says since when something is so, as in ` (since 00:35:50 UTC, 4 min ago)`. Returns nothing if that is not known.
pub(crate) fn since(at: Option<TimestampMs>, now: TimestampMs) -> String {
    at.map(|at| format!(" (since {})", utc::format_with_age(at, now))).unwrap_or_default()
}

/// Makes a sentence of a clause: with a capital letter at its beginning and a full stop at its end.
pub(crate) fn sentence(clause: &str) -> String {
    let clause = clause.trim().trim_end_matches('.');
    let mut rest = clause.chars();
    match rest.next() {
        None => String::new(),
        Some(first) if clause.ends_with('?') => format!("{}{}", first.to_uppercase(), rest.as_str()),
        Some(first) => format!("{}{}.", first.to_uppercase(), rest.as_str()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lists_are_cut_and_counted() {
        assert_eq!(list(1..=6), "1, 2, 3, 4, 5 and 6");
        assert_eq!(list(1..=1205), "1, 2, 3, 4, 5 and 1,200 more");
    }

    #[test]
    fn words_agree_with_numbers() {
        assert_eq!(brokers(&BTreeSet::from([BrokerId::new(2)])), "broker 2");
        let texts = [partitions_of(1, 1), partitions_of(1, 12), partitions_of(12, 12)];
        assert_eq!(texts, ["its only partition", "1 of 12 partitions", "all 12 partitions"]);
        assert_eq!([sentence("its disk is full"), sentence("Done.")], ["Its disk is full.", "Done."]);
    }
}
