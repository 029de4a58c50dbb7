use highwater_diagnostics::*;
use highwater_types::*;

use super::fixture::{Fixture, b};

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// Creates a cluster in which broker 2 stores two large topics and a small one.
fn fixture() -> Fixture {
    let replicas: [&[u32]; 4] = [&[1, 2, 3]; 4];
    let topics: [(&str, &[&[u32]]); 4] =
        [("clicks", &replicas), ("orders", &replicas), ("small", &replicas), (GROUPS_TOPIC, &replicas)];
    let mut fixture = Fixture::new(3, &topics);
    for (topic, gib) in [("clicks", 40), ("orders", 4), ("small", 0), (GROUPS_TOPIC, 100)] {
        let id = fixture.partition_id(topic, 0).topic;
        for broker in 1..=3 {
            // Broker 1 leads all partitions.
            let led_bytes = if broker == 1 { gib * GIB } else { 0 };
            let activity = TopicActivity { replica_bytes: gib * GIB, led_bytes, ..TopicActivity::default() };
            fixture.broker(broker).topics.insert(id, activity);
        }
    }
    fixture
}

#[test]
fn a_full_disk_is_reported_with_the_topics_on_it_and_what_a_shorter_retention_frees() {
    let mut fixture = fixture();
    let dir = &mut fixture.broker(2).data_dirs[0];
    (dir.is_full, dir.free_bytes, dir.reserve_bytes) = (true, 100 * MIB, 256 * MIB);
    // A partition of `clicks` has 10 GiB. Retention keeps the newest 5 GiB, and up to one segment of 256 MiB more.
    fixture.assert_finds(
        "disk_full: The disk of broker 2 at /data is full. 100.0 MiB of 50.0 GiB is free, and \
         `broker.disk_reserve_bytes` is 256.0 MiB. The broker rejects \
         writes there until 10 s after space is freed. Partitions with enough in-sync replicas on other brokers get \
         another leader. The largest topics on this broker: `clicks` (40.0 GiB) and `orders` (4.0 GiB). Delete \
         unused topics, lower the retention of large ones, or add a broker. \
         If `clicks` keeps only the newest half of each partition, about 19.0 GiB is \
         free again, and the older records are gone.\n  highwater topic alter clicks --config retention.bytes=5120MiB",
    );
    crate::mirrors::mirror(&mut fixture, "clicks");
    assert!(!fixture.texts()[0].contains("alter clicks"), "a mirrored topic has its source's retention");
}

#[test]
fn a_disk_that_fills_is_reported_in_time_unless_retention_comes_first() {
    let mut fixture = fixture();
    let clicks = fixture.partition_id("clicks", 0).topic;
    let bytes_in_per_second = MIB as f64;
    fixture.broker(1).topics.get_mut(&clicks).unwrap().bytes_in_per_second = bytes_in_per_second;
    assert_eq!(fixture.texts(), Vec::<String>::new(), "half a minute of traffic says nothing about a day");

    let sample = TrafficSample { at: fixture.report.now, bytes_in_per_second, bytes_out_per_second: 0.0 };
    fixture.broker(1).traffic = vec![sample; 3];
    fixture.broker(2).data_dirs[0].free_bytes = 5 * GIB;
    // The broker has only just started: three samples are a part of five minutes.
    assert!(fixture.texts()[0].contains("will be full in about 9 h"), "{:#?}", fixture.texts());
    fixture.broker(1).traffic = vec![sample; 20];
    // 1 MiB/s fills 5 GiB in 5,120 s. The other disks have 30 GiB of 50 GiB, so there is time.
    let expected = "disk_filling: The disk of broker 2 at /data will be full in about 85 min, at the current rate. 5.0 \
                    GiB of 50.0 GiB is free. Once it is full, the broker rejects writes. The largest topics";
    let texts = fixture.texts();
    assert!(texts.len() == 1 && texts[0].starts_with(expected), "{texts:#?}");
    fixture.broker(2).data_dirs[0].reserve_bytes = 4 * GIB;
    fixture.assert_says("will be full in about 17 min");
    fixture.broker(2).data_dirs[0].reserve_bytes = 0;

    // At ten times the rate, 30 GiB are full in 51 minutes.
    fixture.broker(1).topics.get_mut(&clicks).unwrap().bytes_in_per_second = 10.0 * bytes_in_per_second;
    fixture.broker(1).traffic = vec![TrafficSample { bytes_in_per_second: 10.0 * bytes_in_per_second, ..sample }; 20];
    assert_eq!(fixture.texts().len(), 3, "{:#?}", fixture.texts());
    fixture.broker(1).topics.get_mut(&clicks).unwrap().bytes_in_per_second = bytes_in_per_second;
    fixture.broker(1).traffic = vec![sample; 20];

    // Retention deletes as much as producers write, once the topic has 11 hours of records.
    fixture.topic("clicks").configs.insert("retention.ms".to_owned(), (11 * 3_600_000).to_string());
    assert_eq!(fixture.texts(), Vec::<String>::new(), "clicks has 40 GiB, and keeps 38.7 GiB");
}

#[test]
fn a_disk_that_is_offline_is_reported_with_its_error() {
    let mut fixture = fixture();
    fixture.broker(2).data_dirs[0].error = Some("fsync failed: Input/output error (os error 5)".to_owned());
    fixture.assert_finds(
        "disk_offline: Broker 2 can't use its disk at /data. Fsync failed: Input/output error (os error 5). Other \
         brokers lead the partitions on it, if they have replicas of them. Repair or replace the disk, and start the \
         broker again. It replicates the missing records automatically.\n  highwater explain broker 2",
    );
    assert_eq!(find(&fixture.report)[0].subjects, [Subject::Broker(b(2))]);
}

#[test]
fn a_tiered_topic_fills_a_disk_only_while_its_uploads_wait_and_is_told_to_lower_local_retention() {
    let mut fixture = fixture();
    crate::tier::enable(&mut fixture, "clicks");
    fixture.topic("clicks").configs.insert("local.retention.ms".to_owned(), "3600000".to_owned());
    let partition = fixture.partition_id("clicks", 0);
    let bytes_in_per_second = MIB as f64;
    fixture.broker(1).topics.get_mut(&partition.topic).unwrap().bytes_in_per_second = bytes_in_per_second;
    fixture.broker(1).traffic =
        vec![TrafficSample { at: fixture.report.now, bytes_in_per_second, bytes_out_per_second: 0.0 }; 20];
    fixture.broker(2).data_dirs[0].free_bytes = 5 * GIB;
    assert_eq!(fixture.texts(), Vec::<String>::new());
    fixture.broker(1).tier.partitions.push((partition, crate::tier::status(None)));
    let text = &fixture.texts()[0];
    assert!(text.starts_with("disk_filling") && text.ends_with("--config local.retention.bytes=5120MiB"), "{text}");
}

#[test]
fn a_scrubber_is_overdue_after_two_intervals_unless_it_is_off() {
    let hours = |hours: u64| std::time::Duration::from_secs(3600 * hours);
    for (interval, age, is_overdue) in [(5, 10, false), (5, 11, true), (0, 11, false)] {
        let mut fixture = fixture();
        let dir = &mut fixture.broker(2).data_dirs[0];
        (dir.scrub_interval, dir.scrub_age) = (hours(interval), hours(age));
        let found = fixture.texts().concat();
        let expected = "scrub_overdue: Broker 2 has not verified all records at /data for 11 h.";
        assert_eq!((found.starts_with(expected), found.is_empty()), (is_overdue, !is_overdue), "{found}");
    }
}

#[test]
fn topics_are_not_blamed_for_a_disk_that_other_files_or_the_reserve_have_filled() {
    for (total, free, reserve) in [(1900, 0, 1), (400, 100, 290)] {
        let mut fixture = fixture();
        let dir = &mut fixture.broker(2).data_dirs[0];
        (dir.total_bytes, dir.free_bytes, dir.reserve_bytes, dir.is_full) =
            (total * GIB, free * GIB, reserve * GIB, true);
        fixture.assert_says("Its topics take only 144.0 GiB of the");
        assert_eq!(find(&fixture.report)[0].commands, ["highwater explain broker 2"]);
    }
}
