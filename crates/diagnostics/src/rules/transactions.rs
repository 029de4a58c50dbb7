//! Open transactions that keep consumers from reading further.

use std::collections::BTreeMap;

use highwater_metadata::TopicState;
use highwater_types::GroupId;
use highwater_types::units::format_duration;

use super::{before, describe_first};
use crate::commands;
use crate::finding::{Finding, Subject};
use crate::kinds::{TRANSACTION_HANGS, TRANSACTION_OPEN};
use crate::lag::age;
use crate::report::{ClusterReport, CoordinatedTransaction, GroupPartition, OpenTransaction};
use crate::words::{by_number, count, list};

/// An open transaction, which can hold up consumers in several partitions.
struct HoldingTransaction<'a> {
    topic: &'a TopicState,
    /// The partition in which the most records wait.
    worst: &'a OpenTransaction,
    other_partitions: usize,
}

pub(super) fn find(report: &ClusterReport) -> Vec<Finding> {
    let mut by_producer: BTreeMap<i64, Vec<&OpenTransaction>> = BTreeMap::new();
    for open in report.brokers.values().flat_map(|broker| &broker.open_transactions) {
        if open.held_records > 0 {
            by_producer.entry(open.producer_id).or_default().push(open);
        }
    }
    let mut hanging = Vec::new();
    let mut usual = Vec::new();
    for partitions in by_producer.into_values() {
        let worst = partitions.iter().copied().max_by_key(|open| open.held_records);
        let Some(worst) = worst else { continue };
        let Some(topic) = report.image.topic(worst.partition.topic) else { continue };
        if is_in_use(report, &partitions) {
            continue;
        }
        // Only the source can tell whether a mirrored transaction hangs.
        let list = if worst.is_abandoned && topic.unpromoted_mirror().is_none() { &mut hanging } else { &mut usual };
        list.push(HoldingTransaction { topic, worst, other_partitions: partitions.len() - 1 });
    }
    let mut found = describe_first(&hanging, "transaction", subject, |it| describe(report, it, true));
    found.extend(describe_first(&usual, "transaction", subject, |it| describe(report, it, false)));
    found
}

/// Returns whether the producer still writes into the transaction, and is far from its timeout. Then it is just a long
/// transaction, as those between two checkpoints are.
fn is_in_use(report: &ClusterReport, partitions: &[&OpenTransaction]) -> bool {
    partitions.iter().any(|open| {
        let is_early = |known: &CoordinatedTransaction| age(known.started_at, report.now) < known.timeout / 2;
        open.is_written && !open.is_abandoned && find_coordinated(report, open.producer_id).is_some_and(is_early)
    })
}

fn find_coordinated(report: &ClusterReport, producer: i64) -> Option<&CoordinatedTransaction> {
    let mut all = report.brokers.values().flat_map(|broker| &broker.coordinated_transactions);
    all.find(|known| known.producer_id == producer)
}

fn subject(transaction: &HoldingTransaction<'_>) -> Subject {
    Subject::Partition(transaction.topic.name.clone(), transaction.worst.partition.partition)
}

fn describe(report: &ClusterReport, transaction: &HoldingTransaction<'_>, hangs: bool) -> Finding {
    let HoldingTransaction { topic, worst, other_partitions } = transaction;
    let mirror = topic.unpromoted_mirror().and_then(|mirror| mirror.mirror.as_deref());
    let topic = &topic.name;
    let partition = worst.partition.partition;
    let producer = worst.producer_id;
    let others = match other_partitions {
        0 => String::new(),
        number => format!(" It also blocks {}.", count(*number, "other partition")),
    };
    let coordinated = find_coordinated(report, producer).filter(|_| !hangs);
    let id = coordinated
        .map(|known| format!(", with the transactional id `{}`,", known.transactional_id))
        .unwrap_or_default();
    let timeout = coordinated.map(|known| timeout_text(report, known)).unwrap_or_default();
    let is_waiting = |of: &GroupPartition| of.partition == worst.partition && of.backlog.waits_for_transaction;
    let groups: Vec<&GroupId> = report
        .groups
        .iter()
        .filter(|group| group.partitions.iter().any(is_waiting))
        .map(|group| &group.group)
        .collect();
    let waiting = match groups.len() {
        0 => String::new(),
        number => {
            let names = list(groups.iter().map(|group| format!("`{group}`")));
            format!(" {} {names} {} for it.", by_number(number, "Group", "Groups"), by_number(number, "waits", "wait"))
        }
    };
    let why = format!(
        "A transaction of producer {producer}{id} has been open there for at least {}. It holds back {} \
         until it ends.{others}{waiting}{timeout}",
        format_duration(worst.open_for),
        count(worst.held_records, "record"),
    );
    let (kind, advice, commands) = if hangs {
        let find = commands::find_hanging_transactions(topic);
        let abort = commands::abort_transaction(topic, partition, producer);
        (
            TRANSACTION_HANGS,
            "No coordinator will end it any more. Abort it, if the first command shows it.",
            vec![find, abort],
        )
    } else if let Some(mirror) = mirror {
        let advice = "The transaction is mirrored, and ends here when the source's marker is copied. Unless the mirror \
                      is behind or stopped, end the transaction at the source.";
        (TRANSACTION_OPEN, advice, vec![commands::mirror_status(mirror)])
    } else {
        let advice = "If its producer has crashed, start one with the same `transactional.id`, which aborts the \
                      transaction. Otherwise wait, and lower its `transaction.timeout.ms` if this happens often.";
        (TRANSACTION_OPEN, advice, vec![commands::OPEN_TRANSACTIONS.to_owned()])
    };
    let mut subjects = vec![subject(transaction)];
    subjects.extend(groups.into_iter().cloned().map(Subject::Group));
    // Only those who may describe the cluster see transactional ids.
    subjects.extend(coordinated.map(|_| Subject::Cluster));
    Finding {
        subjects,
        what: format!("`{topic}`: `read_committed` consumers wait at partition {partition}."),
        since: Some(before(report, worst.open_for)),
        why,
        advice: advice.to_owned(),
        commands,
        ..kind.finding()
    }
}

fn timeout_text(report: &ClusterReport, transaction: &CoordinatedTransaction) -> String {
    let left = transaction.timeout.saturating_sub(age(transaction.started_at, report.now));
    let timeout = format_duration(transaction.timeout);
    let left = format_duration(left);
    format!(" Its timeout is {timeout}, so its coordinator aborts it in {left} at the latest.")
}
