//! Uploads, reads from the bucket and backups that fail or are late, and brokers that disagree about the bucket.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use highwater_types::units::{format_bytes, format_duration};
use highwater_types::{BrokerId, PartitionId, TierProblem, TierProblemKind, TierStatus, TopicName, TopicPartition};

use super::disks::is_scrub_overdue;
use super::{before, keep_first};
use crate::commands;
use crate::finding::{Finding, Subject};
use crate::kinds::{
    BACKUP_FAILING, RESTORE_STALLED, TIER_BEHIND, TIER_BLOCKS_PARTITION, TIER_BUCKET_MISSING, TIER_BUCKETS_DIFFER,
    TIER_CLUSTER_CLONED, TIER_OBJECT_MISSING, TIER_OBJECT_UNREADABLE, TIER_READ_ONLY, TIER_SCRUB_OVERDUE,
    TIER_TAKEN_OVER, TIER_UNREACHABLE,
};
use crate::report::{BackupFailure, BackupTransfer, ClusterReport};
use crate::words::{brokers, by_number, sentence};

/// A partition that its leader has reported.
struct Reported<'a> {
    leader: BrokerId,
    topic: &'a TopicName,
    id: PartitionId,
    status: &'a TierStatus,
    is_blocked: bool,
}

impl Reported<'_> {
    fn problem(&self, kind: TierProblemKind) -> Option<&TierProblem> {
        self.status.problem.as_ref().filter(|problem| problem.kind == kind)
    }

    fn subjects(&self) -> Vec<Subject> {
        vec![Subject::Partition(self.topic.clone(), self.id)]
    }
}

pub(super) fn find(report: &ClusterReport) -> Vec<Finding> {
    let mut partitions = Vec::new();
    for (leader, broker) in &report.brokers {
        partitions.extend(broker.tier.partitions.iter().filter_map(|(tp, status)| {
            Some(Reported {
                leader: *leader,
                topic: &report.image.topic(tp.topic)?.name,
                id: tp.partition,
                status,
                is_blocked: broker.tier.blocked.contains(tp),
            })
        }));
    }
    partitions.sort_by_key(|partition| Reverse(partition.status.waiting_bytes));
    let blocked: Vec<Finding> = partitions.iter().filter_map(|partition| blocked(report, partition)).collect();
    partitions.retain(|partition| !partition.is_blocked);
    let lost: Vec<Finding> = partitions.iter().filter_map(|partition| lost_object(report, partition)).collect();
    let mut found = keep_first(&blocked, "partition");
    found.extend(keep_first(&lost, "partition"));
    found.extend(keep_first(&taken_over(report), "topic"));
    found.extend(cloned(report));
    found.extend(read_only(report));
    found.extend(missing_bucket(report));
    found.extend(differing_buckets(report));
    let transfers = report.brokers.iter().flat_map(|(id, broker)| {
        broker.tier.backup_failures.iter().filter_map(|failure| failing_transfer(report, *id, failure))
    });
    let (restores, backups): (Vec<_>, Vec<_>) = transfers.partition(|finding| finding.code == RESTORE_STALLED.code);
    found.extend(keep_first(&restores, "partition"));
    if let Some(finding) = unreachable(report, &partitions) {
        // Late uploads, failed backups and a late scrubber have the same cause.
        found.push(finding);
        return found;
    }
    let late: Vec<Finding> = partitions.iter().filter_map(behind).collect();
    found.extend(keep_first(&late, "partition"));
    found.extend(keep_first(&backups, "backup"));
    let skipped = unreadable_objects(report);
    found.extend(keep_first(&skipped, "partition"));
    found.extend(unverified(report).filter(|_| skipped.is_empty()));
    found
}

fn unreadable_objects(report: &ClusterReport) -> Vec<Finding> {
    let image = &report.image;
    let topics = image.tiers.topics.keys().filter_map(|id| image.topic(*id));
    let partitions = topics.flat_map(|topic| topic.iter().map(move |(tp, _)| (&topic.name, tp)));
    let findings = partitions.filter_map(|(topic, tp)| {
        let skipped = image.tier(tp)?.scrub.as_ref()?.unreadable.as_ref()?;
        Some(Finding {
            subjects: vec![Subject::Partition(topic.clone(), tp.partition)],
            what: format!("`{topic}`: the scrubber can't read an object of partition {}.", tp.partition),
            why: format!(
                "{} The records from offset {} on are not verified, and consumers may stop there.",
                sentence(&skipped.error),
                skipped.offsets.start
            ),
            advice: TIER_OBJECT_UNREADABLE.advice.to_owned(),
            commands: vec![commands::tier_status(topic)],
            ..TIER_OBJECT_UNREADABLE.finding()
        })
    });
    findings.collect()
}

fn unverified(report: &ClusterReport) -> Option<Finding> {
    let tiers = report.brokers.iter().map(|(id, broker)| (*id, &broker.tier));
    let overdue = tiers.filter(|(_, tier)| tier.has_bucket && is_scrub_overdue(tier.scrub_age, tier.scrub_interval));
    let (_, oldest) = overdue.clone().max_by_key(|(_, tier)| tier.scrub_age)?;
    let leaders: BTreeSet<BrokerId> = overdue.map(|(id, _)| id).collect();
    let age = format_duration(oldest.scrub_age);
    let interval = format_duration(oldest.scrub_interval);
    Some(Finding {
        subjects: leaders.iter().copied().map(Subject::Broker).collect(),
        what: format!("Objects of partitions led by {} have not been verified for up to {age}.", brokers(&leaders)),
        why: format!("`tier.scrub_interval_ms` is {interval}. A lost object may go unnoticed."),
        advice: TIER_SCRUB_OVERDUE.advice.to_owned(),
        ..TIER_SCRUB_OVERDUE.finding()
    })
}

fn blocked(report: &ClusterReport, partition: &Reported<'_>) -> Option<Finding> {
    let problem = partition.status.problem.as_ref().filter(|_| partition.is_blocked)?;
    let Reported { topic, id, leader, .. } = partition;
    Some(Finding {
        subjects: partition.subjects(),
        what: format!("`{topic}`: partition {id} is offline."),
        since: Some(before(report, problem.lasted)),
        why: format!("Broker {leader} has to read from the bucket before it can lead. {}", sentence(&problem.message)),
        advice: TIER_BLOCKS_PARTITION.advice.to_owned(),
        ..TIER_BLOCKS_PARTITION.finding()
    })
}

fn lost_object(report: &ClusterReport, partition: &Reported<'_>) -> Option<Finding> {
    let problem = partition.problem(TierProblemKind::ObjectLost)?;
    let Reported { topic, id, .. } = partition;
    Some(Finding {
        subjects: partition.subjects(),
        what: format!("`{topic}`: old records of partition {id} can't be read."),
        since: Some(before(report, problem.lasted)),
        why: format!(
            "{} Consumers stop there, and skip nothing. If it is the newest object, uploads stop too. Local retention \
             stops on each replica that has some of its records.",
            sentence(&problem.message)
        ),
        advice: format!("{} The object's name begins with that offset.", TIER_OBJECT_MISSING.advice),
        commands: vec![commands::tier_status(topic)],
        ..TIER_OBJECT_MISSING.finding()
    })
}

fn unreachable(report: &ClusterReport, partitions: &[Reported<'_>]) -> Option<Finding> {
    let failing = || {
        partitions.iter().filter_map(|partition| Some((partition, partition.problem(TierProblemKind::Unreachable)?)))
    };
    let (_, oldest) = failing().max_by_key(|(_, problem)| problem.lasted)?;
    let leaders: BTreeSet<BrokerId> = failing().map(|(partition, _)| partition.leader).collect();
    let topics: BTreeSet<Subject> = failing().map(|(partition, _)| Subject::Topic(partition.topic.clone())).collect();
    Some(Finding {
        subjects: leaders.iter().copied().map(Subject::Broker).chain(topics).collect(),
        what: sentence(&format!("{} can't use the bucket", brokers(&leaders))),
        since: Some(before(report, oldest.lasted)),
        why: format!(
            "{} Uploads, retention and reads of old records wait. Writes continue while the disks have space.",
            sentence(&oldest.message)
        ),
        advice: TIER_UNREACHABLE.advice.to_owned(),
        commands: vec![commands::TIER_STATUS.to_owned()],
        ..TIER_UNREACHABLE.finding()
    })
}

fn behind(partition: &Reported<'_>) -> Option<Finding> {
    let Reported { topic, id, status, leader, .. } = partition;
    let bytes = format_bytes(status.waiting_bytes);
    let time = format_duration(status.waiting_for);
    let finding = Finding {
        subjects: partition.subjects(),
        what: format!("`{topic}`: {bytes} of partition {id} is not uploaded after {time}."),
        why: "These records stay on the disks, and a restore would lose them.".to_owned(),
        advice: format!("If this amount does not shrink, check the bandwidth from broker {leader} to the store."),
        commands: vec![commands::tier_status(topic)],
        ..TIER_BEHIND.finding()
    };
    match &status.problem {
        Some(TierProblem { kind: TierProblemKind::LogCorrupt, message, .. }) => Some(Finding {
            why: format!("{} {}", sentence(message), finding.why),
            advice: format!("Uploads continue once the log on broker {leader} is repaired, or another replica leads."),
            ..finding
        }),
        // The other problems have findings of their own.
        Some(_) => None,
        None if status.is_held_by_transaction => Some(Finding {
            why: format!("Uploads stop at an open transaction. {}", finding.why),
            advice: "Let its producer end the transaction, or abort it.".to_owned(),
            commands: vec![commands::OPEN_TRANSACTIONS.to_owned(), commands::find_hanging_transactions(topic)],
            ..finding
        }),
        None => Some(finding),
    }
}

fn failing_transfer(report: &ClusterReport, broker: BrokerId, failure: &BackupFailure) -> Option<Finding> {
    const OLDER: &str = "A restore would bring back an older state.";
    const UNAVAILABLE: &str = "The partition is offline until then.";
    let partition =
        |tp: TopicPartition| Some(Subject::Partition(report.image.topic(tp.topic)?.name.clone(), tp.partition));
    let (kind, action, subject, effect) = match failure.transfer {
        BackupTransfer::CatalogUpload => (BACKUP_FAILING, "upload the catalog of the", Subject::Cluster, OLDER),
        BackupTransfer::SnapshotUpload(tp) => (BACKUP_FAILING, "upload a snapshot of", partition(tp)?, OLDER),
        BackupTransfer::SnapshotDownload(tp) => (RESTORE_STALLED, "load the snapshot of", partition(tp)?, UNAVAILABLE),
    };
    Some(Finding {
        what: format!("Broker {broker} can't {action} {subject}."),
        subjects: vec![subject, Subject::Broker(broker)],
        since: Some(before(report, failure.lasted)),
        why: format!("{} {effect}", sentence(&failure.message)),
        advice: kind.advice.to_owned(),
        ..kind.finding()
    })
}

fn taken_over(report: &ClusterReport) -> Vec<Finding> {
    let claims: BTreeMap<_, _> =
        report.brokers.values().flat_map(|broker| broker.tier.foreign_claims.clone()).collect();
    let findings = claims.into_iter().map(|(id, key)| {
        let (subject, name) = match report.image.topic(id) {
            Some(topic) => (Subject::Topic(topic.name.clone()), format!("`{}`", topic.name)),
            None => (Subject::Cluster, "a deleted topic".to_owned()),
        };
        Finding {
            subjects: vec![subject],
            what: format!("Another cluster has taken over the objects of {name}."),
            why: format!("Its claim is the object {key}. That cluster may delete them, and this one deletes none."),
            advice: TIER_TAKEN_OVER.advice.to_owned(),
            ..TIER_TAKEN_OVER.finding()
        }
    });
    findings.collect()
}

fn cloned(report: &ClusterReport) -> Option<Finding> {
    let catalog = report.image.backups.foreign_catalog()?;
    Some(Finding {
        subjects: vec![Subject::Cluster],
        what: "Another cluster with the same id has written to the bucket.".to_owned(),
        why: format!(
            "This cluster has not written the catalog {catalog}. One of the two was started from copies of the other's \
             disks. This one deletes no objects, and a restore may get the records of either."
        ),
        advice: TIER_CLUSTER_CLONED.advice.to_owned(),
        commands: vec![commands::RESUME_DELETION.to_owned()],
        ..TIER_CLUSTER_CLONED.finding()
    })
}

fn read_only(report: &ClusterReport) -> Option<Finding> {
    let with_bucket = report.brokers.iter().filter(|(_, broker)| broker.tier.has_bucket);
    let found = with_bucket.filter(|(_, broker)| broker.changed_settings.contains_key("tier.read_only"));
    let found: BTreeSet<BrokerId> = found.map(|(id, _)| *id).collect();
    (!found.is_empty()).then(|| Finding {
        subjects: found.iter().copied().map(Subject::Broker).collect(),
        what: sentence(&format!("{} only {} the bucket", brokers(&found), by_number(found.len(), "reads", "read"))),
        why: "With `tier.read_only=true`, a broker uploads neither records nor catalogs, and keeps new records on its \
            disks."
            .to_owned(),
        advice: TIER_READ_ONLY.advice.to_owned(),
        ..TIER_READ_ONLY.finding()
    })
}

fn missing_bucket(report: &ClusterReport) -> Option<Finding> {
    let without: BTreeSet<BrokerId> =
        report.brokers.iter().filter(|(_, broker)| !broker.tier.has_bucket).map(|(id, _)| *id).collect();
    if without.is_empty() {
        return None;
    }
    let topics = report.image.topics.values().filter(|topic| topic.config().tier.uses_bucket());
    let topics: Vec<Subject> = topics.map(|topic| Subject::Topic(topic.name.clone())).collect();
    (!topics.is_empty()).then(|| Finding {
        subjects: without.iter().copied().map(Subject::Broker).chain(topics).collect(),
        what: sentence(&format!("{} {} no bucket", brokers(&without), by_number(without.len(), "has", "have"))),
        why: "Partitions that are led there are not uploaded, and their old records can't be read.".to_owned(),
        advice: TIER_BUCKET_MISSING.advice.to_owned(),
        ..TIER_BUCKET_MISSING.finding()
    })
}

fn differing_buckets(report: &ClusterReport) -> Option<Finding> {
    let mut by_url: BTreeMap<&str, BTreeSet<BrokerId>> = BTreeMap::new();
    for (id, broker) in &report.brokers {
        if let Some(url) = broker.changed_settings.get("tier.bucket") {
            by_url.entry(url.trim_end_matches('/')).or_default().insert(*id);
        }
    }
    let named: Vec<String> = by_url.values().map(brokers).collect();
    (named.len() > 1).then(|| Finding {
        subjects: by_url.into_values().flatten().map(Subject::Broker).collect(),
        what: format!("`tier.bucket` has one value on {}.", named.join(", and another on ")),
        why: "A new leader does not find the objects that the old one has uploaded.".to_owned(),
        advice: TIER_BUCKETS_DIFFER.advice.to_owned(),
        ..TIER_BUCKETS_DIFFER.finding()
    })
}
