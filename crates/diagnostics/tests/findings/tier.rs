//! Findings about the bucket.

use std::time::Duration;

use highwater_diagnostics::{BackupFailure, BackupTransfer, is_upload_behind};
use highwater_metadata::{Record, TierScrub, TierState, UnreadableObjects};
use highwater_types::{LeaderEpoch, Offset, TierProblem, TierProblemKind, TierStatus};

use crate::fixture::{Fixture, NOW};

const MINUTE: Duration = Duration::from_secs(60);

pub fn enable(fixture: &mut Fixture, topic: &str) {
    fixture.topic(topic).configs.insert("remote.storage.enable".to_owned(), "true".to_owned());
    fixture.report.brokers.values_mut().for_each(|broker| broker.tier.has_bucket = true);
}

pub fn status(problem: Option<TierProblemKind>) -> TierStatus {
    TierStatus {
        start: Offset::ZERO,
        end: Offset::new(900),
        bytes: 9 << 20,
        local_start: Offset::new(800),
        local_bytes: 3 << 20,
        waiting_bytes: 2 << 20,
        waiting_for: 40 * MINUTE,
        is_held_by_transaction: false,
        is_paused: false,
        problem: problem.map(|kind| TierProblem { kind, message: "the error".to_owned(), lasted: 4 * MINUTE }),
    }
}

/// Creates a cluster in which broker 1 reports the first status, broker 2 the second one, and so on.
fn fixture(statuses: &[TierStatus]) -> Fixture {
    let mut fixture = Fixture::with_payments();
    enable(&mut fixture, "payments");
    for (id, status) in (0..).zip(statuses) {
        let partition = fixture.partition_id("payments", id);
        fixture.broker(id + 1).tier.partitions.push((partition, status.clone()));
    }
    fixture
}

#[test]
fn an_unreachable_store_is_one_finding_for_all_its_effects() {
    let failing = status(Some(TierProblemKind::Unreachable));
    let mut fixture = fixture(&[failing.clone(), failing, status(None)]);
    fixture.broker(1).tier.backup_failures.push(BackupFailure {
        transfer: BackupTransfer::CatalogUpload,
        message: "timeout".to_owned(),
        lasted: MINUTE,
    });
    fixture.assert_says(
        "tier_unreachable: Brokers 1 and 2 can't use the bucket (since 09:56:00 UTC, 4 min ago). The error.",
    );
    fixture.report.brokers.values_mut().for_each(|broker| broker.tier.partitions.clear());
    fixture.assert_says("backup_failing: Broker 1 can't upload the catalog");
    fixture.broker(1).tier.backup_failures[0].transfer =
        BackupTransfer::SnapshotDownload(fixture.partition_id("payments", 3));
    fixture.assert_says("restore_stalled: Broker 1 can't load the snapshot of partition 3 of topic payments");
}

#[test]
fn a_lost_object_names_its_partition() {
    fixture(&[status(Some(TierProblemKind::ObjectLost))])
        .assert_says("tier_object_missing: `payments`: old records of partition 0 can't be read");
}

#[test]
fn the_advice_for_a_lost_object_discards_records_last() {
    let text = fixture(&[status(Some(TierProblemKind::ObjectLost))]).texts().remove(0);
    let steps = ["replica that has the records", "versioning", "delete-records"].map(|step| text.find(step).unwrap());
    assert!(steps.is_sorted(), "{text}");
}

#[test]
fn an_object_that_the_scrubber_has_skipped_is_named_instead_of_the_overdue_pass() {
    let mut fixture = fixture(&[]);
    let tier = &mut fixture.broker(1).tier;
    (tier.scrub_interval, tier.scrub_age) = (300 * MINUTE, 900 * MINUTE);
    let partition = fixture.partition_id("payments", 3);
    let offsets = Offset::new(10)..Offset::new(20);
    let unreadable = Some(UnreadableObjects { offsets, error: "access is denied".to_owned() });
    let scrub = Some(TierScrub { began_at: NOW, remaining: None, verified_at: NOW, lost: None, unreadable });
    let records = [
        Record::TieringEnabled { topic: partition.topic, inherited: Vec::new() },
        Record::TierChanged { partition, state: TierState { scrub, ..TierState::empty_in(LeaderEpoch::FIRST) } },
    ];
    fixture.image().replay_all(&records).unwrap();
    fixture.assert_says(
        "tier_object_unreadable: `payments`: the scrubber can't read an object of partition 3. Access is denied. The \
         records from offset 10 on",
    );
}

#[test]
fn an_overdue_scrubber_names_the_leaders() {
    let mut fixture = fixture(&[]);
    for (id, interval, age) in [(1, 300, 600), (2, 300, 660), (3, 0, 900)] {
        let tier = &mut fixture.broker(id).tier;
        (tier.scrub_interval, tier.scrub_age) = (interval * MINUTE, age * MINUTE);
    }
    fixture.assert_says(
        "tier_scrub_overdue: Objects of partitions led by broker 2 have not been verified for up to 11 h.",
    );
}

#[test]
fn a_late_upload_names_an_open_transaction() {
    fixture(&[status(None)])
        .assert_says("tier_behind: `payments`: 2.0 MiB of partition 0 is not uploaded after 40 min. These");
    fixture(&[TierStatus { is_held_by_transaction: true, ..status(None) }])
        .assert_says("Uploads stop at an open transaction");
}

#[test]
fn a_late_upload_names_a_corrupt_log() {
    fixture(&[status(Some(TierProblemKind::LogCorrupt))]).assert_says("once the log on broker 1 is repaired");
}

#[test]
fn paused_uploads_are_not_behind() {
    let is_behind = |is_paused| is_upload_behind(&TierStatus { is_paused, ..status(None) }, MINUTE, 1 << 30);
    assert_eq!([false, true].map(is_behind), [true, false]);
}

#[test]
fn uploads_are_behind_after_two_intervals_or_four_objects() {
    let is_behind = |waiting_bytes, minutes: u32| {
        is_upload_behind(
            &TierStatus { waiting_bytes, waiting_for: minutes * MINUTE, ..status(None) },
            15 * MINUTE,
            1 << 30,
        )
    };
    assert!(is_behind(1, 31) && is_behind(5 << 30, 1));
    assert!(!is_behind(3 << 30, 29) && !is_behind(0, 31));
}

#[test]
fn all_brokers_need_the_same_bucket() {
    let mut fixture = fixture(&[status(Some(TierProblemKind::NoBucket))]);
    fixture.broker(1).tier.has_bucket = false;
    fixture.assert_says("tier_bucket_missing: Broker 1 has no bucket.");
    fixture.broker(1).tier.has_bucket = true;
    for (id, url) in [(1, "s3://a"), (2, "s3://b"), (3, "s3://a/")] {
        fixture.broker(id).changed_settings.insert("tier.bucket".to_owned(), url.to_owned());
    }
    fixture
        .assert_says("tier_buckets_differ: `tier.bucket` has one value on brokers 1 and 3, and another on broker 2.");
}

#[test]
fn a_leader_that_waits_for_the_bucket_is_an_outage() {
    let mut fixture = fixture(&[status(Some(TierProblemKind::Unreachable))]);
    fixture.broker(1).tier.blocked = vec![fixture.partition_id("payments", 0)];
    fixture.assert_says("tier_blocks_partition: `payments`: partition 0 is offline");
}

#[test]
fn a_claim_of_another_cluster_names_its_topic() {
    let mut fixture = fixture(&[]);
    let topic = fixture.topic("payments").id;
    fixture.broker(1).tier.foreign_claims.push((topic, "a/b".to_owned()));
    fixture.assert_says("tier_taken_over: Another cluster has taken over the objects of `payments`. Its claim is");
}

#[test]
fn a_foreign_catalog_is_reported() {
    let mut fixture = fixture(&[]);
    let written_at = highwater_types::TimestampMs::new(1);
    let foreign = Some("a/b".to_owned());
    fixture.image().backups.last_catalog = Some(highwater_metadata::CatalogRegistration {
        restorations: 0,
        number: 1,
        written_at,
        foreign,
        shared_until: None,
    });
    fixture.assert_says("tier_cluster_cloned: Another cluster with the same id has written to the bucket.");
}

#[test]
fn a_broker_that_only_reads_the_bucket_is_reported() {
    let mut fixture = fixture(&[]);
    fixture.broker(1).changed_settings.insert("tier.read_only".to_owned(), "true".to_owned());
    fixture.assert_says("tier_read_only: Broker 1 only reads the bucket.");
}
