//! Appends recorded responses of Apache Kafka (`tests/kafka-fetches`) and made-up ones to a real partition.

use std::path::PathBuf;

use bytes::{Buf, Bytes};
use highwater_record::{Batch, FILLER_OFFSETS_MAX, Record, stamp};
use highwater_replica::testing::{ME, MIRROR_EPOCH, TestReplicas, batch, eventually, producer_batch};
use highwater_types::{CleanupPolicy, IsolationLevel, LeaderEpoch, Offset, ProducerId, TimestampMs, TopicConfig};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use kafka_protocol::messages::{DescribeConfigsResponse, FetchResponse};
use kafka_protocol::protocol::{Decodable, HeaderVersion};
use serde_json::{Value, json};

use super::cursor::{Cursor, Phase};
use super::*;
use crate::local_log;
use crate::source::{FetchedPartition, SourceConfigs, SourceError};

const DAY_MS: i64 = 24 * 3600 * 1000;

fn recorded_file(name: &str) -> Vec<u8> {
    std::fs::read(PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/kafka-fetches").join(name)).unwrap()
}

fn decode<R: Decodable + HeaderVersion>(name: &str, version: i16) -> R {
    let mut bytes = Bytes::from(recorded_file(&format!("{name}.v{version}.bin")));
    bytes.advance(4 + R::header_version(version) as usize);
    R::decode(&mut bytes, version).unwrap()
}

fn recorded(name: &str, version: i16) -> Result<FetchedPartition, SourceError> {
    FetchedPartition::new(name, decode::<FetchResponse>(name, version).responses.remove(0).partitions.remove(0))
}

/// Returns a response with these batches at these offsets, which reach the source's high watermark.
fn response(batches: &[(i64, Bytes)]) -> FetchedPartition {
    let mut records = Vec::new();
    let mut end = Offset::ZERO;
    for (offset, batch) in batches {
        let mut bytes = batch.to_vec();
        stamp(&mut bytes, Offset::new(*offset), LeaderEpoch::FIRST);
        end = Batch::from_bytes(bytes.clone().into()).unwrap().header().next_offset();
        records.extend(bytes);
    }
    FetchedPartition { records: records.into(), high_watermark: end, last_stable: end, ..FetchedPartition::default() }
}

struct Mirrored {
    test: TestReplicas,
    cursor: Cursor,
    now: TimestampMs,
    adopts: bool,
}

impl Mirrored {
    async fn new(policy: &str) -> Self {
        let mut test = TestReplicas::start().await;
        test.replay(highwater_metadata::Record::ProducerIdsAllocated { next: ProducerId::new((5 << 40) + 1000) });
        let tp = test.create_mirrored_topic(&[ME], &[("cleanup.policy", policy)]).await;
        let now = TimestampMs::new(0);
        let mut cursor = Cursor::new(
            test.partition(tp).for_mirror(),
            Arc::clone(&test.image.topics[&tp.topic]),
            MIRROR_EPOCH,
            0,
            now,
        );
        cursor.phase = Phase::Copying;
        Self { test, cursor, now, adopts: false }
    }

    /// Returns the log's end after the response.
    fn take(&mut self, fetched: &FetchedPartition) -> Result<i64, Failure> {
        Ok(self.cursor.on_fetched(fetched, &self.test.image, self.adopts, self.now)?.log_end.get())
    }

    fn stop_reason(&mut self, fetched: &FetchedPartition) -> String {
        let before = self.cursor.position().unwrap().log_end;
        let Err(Failure::Stop(why)) = self.take(fetched) else { panic!("the topic does not stop") };
        assert_eq!(self.cursor.position().unwrap().log_end, before);
        why
    }

    /// Returns the records that a consumer gets.
    async fn consume(&self, isolation: IsolationLevel) -> Vec<Record> {
        eventually(|| self.cursor.position().is_ok_and(|position| position.high_watermark == position.log_end)).await;
        let mut from = self.cursor.position().unwrap().log_start;
        let mut records = Vec::new();
        loop {
            let read = local_log::read(&self.cursor.partition, from, 1, isolation).await.unwrap();
            let Some(batch) = read.batches.first() else { return records };
            let header = batch.header();
            assert_eq!(header.leader_epoch, MIRROR_EPOCH);
            let is_aborted = read
                .aborted
                .iter()
                .any(|(producer, first)| *producer == header.producer_id && *first <= header.last_offset());
            if !header.attributes.is_control() && !is_aborted {
                records.extend(batch.records(1 << 20).unwrap().map(Result::unwrap));
            }
            from = header.next_offset();
        }
    }
}

fn as_json(record: &Record) -> Value {
    let text = |bytes: &Option<Bytes>| bytes.as_ref().map(|bytes| String::from_utf8_lossy(bytes).into_owned());
    let headers: Vec<_> = record.headers.iter().map(|header| json!([header.name_str(), text(&header.value)])).collect();
    json!([record.offset, record.timestamp, text(&record.key), text(&record.value), headers])
}

fn consumed_from_kafka(topic: &str, isolation: IsolationLevel) -> Vec<Value> {
    let lines = String::from_utf8(recorded_file("records.jsonl")).unwrap();
    let records = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let read = records.filter(|record| {
        record["topic"] == topic && (isolation == IsolationLevel::ReadUncommitted || record["read_committed"] == true)
    });
    read.map(|record| {
        ["offset", "timestamp_ms", "key", "value", "headers"].iter().map(|field| record[field].clone()).collect()
    })
    .collect()
}

#[tokio::test]
async fn m1_consumers_of_both_isolation_levels_get_what_they_got_from_kafka() {
    let topics: [(&str, &[&str]); 9] = [
        ("codecs", &["codecs"]),
        ("codecs", &["cut-header", "cut-batch", "codecs", "at-end"]),
        ("append-time", &["append-time"]),
        ("transactions", &["transactions-1", "transactions-2"]),
        ("compacted", &["compacted-1", "compacted-2"]),
        ("compacted-transactions", &["compacted-transactions-1", "compacted-transactions-2"]),
        ("trimmed", &["trimmed"]),
        ("epochs", &["epochs"]),
        ("back", &["back-1", "back-2"]),
    ];
    for ((topic, responses), version) in topics.iter().flat_map(|topic| [(topic, 11), (topic, 13)]) {
        let mut mirrored = Mirrored::new(if topic.starts_with("compacted") { "compact" } else { "delete" }).await;
        let responses: Vec<_> = responses.iter().map(|name| recorded(name, version).unwrap()).collect();
        let position = mirrored.cursor.position().unwrap();
        mirrored.cursor.fill(position, responses[0].log_start, true, mirrored.now).unwrap();
        responses.iter().for_each(|fetched| _ = mirrored.take(fetched).unwrap());
        for isolation in [IsolationLevel::ReadUncommitted, IsolationLevel::ReadCommitted] {
            let expected = consumed_from_kafka(topic, isolation);
            assert!(!expected.is_empty());
            assert_eq!(
                Vec::from_iter(mirrored.consume(isolation).await.iter().map(as_json)),
                expected,
                "{topic} v{version}, {isolation:?}"
            );
        }
        let last = responses.last().unwrap();
        let position = mirrored.cursor.position().unwrap();
        assert_eq!((position.log_end, position.last_stable), (last.high_watermark, last.last_stable), "{topic}");
    }
}

#[tokio::test]
async fn m4_an_old_message_format_stops_the_topic_at_its_offset() {
    let why = Mirrored::new("delete").await.stop_reason(&recorded("old-format", 13).unwrap());
    assert!(why.contains("offset 0 has message format 1"), "{why}");
}

#[test]
fn the_errors_of_kafka_keep_their_codes() {
    for (name, code) in [
        ("below-start", ResponseError::OffsetOutOfRange),
        ("beyond-end", ResponseError::OffsetOutOfRange),
        ("fenced-epoch", ResponseError::FencedLeaderEpoch),
        ("unknown-epoch", ResponseError::UnknownLeaderEpoch),
        ("unknown-topic-id", ResponseError::UnknownTopicId),
    ] {
        assert_eq!(recorded(name, 13).unwrap_err().code, Some(code), "{name}");
    }
}

#[test]
fn a_default_of_kafkas_brokers_is_copied_like_an_override() {
    let configs = SourceConfigs::new(&decode::<DescribeConfigsResponse>("describe-configs", 2).results[0].configs);
    assert_eq!((configs.copied["retention.ms"].as_str(), configs.copied["cleanup.policy"].as_str()), ("-1", "compact"));
    assert!(!configs.copied.contains_key("min.insync.replicas") && configs.not_copied.is_empty(), "{configs:?}");
}

#[test]
fn a_config_that_is_missing_or_unsupported_never_gets_a_default_that_deletes() {
    let copied = |entries: &[(&'static str, &'static str)]| {
        let entry = |(key, value): &(&'static str, &'static str)| {
            DescribeConfigsResourceResult::default().with_name((*key).into()).with_value(Some((*value).into()))
        };
        let configs = SourceConfigs::new(&Vec::from_iter(entries.iter().map(entry)));
        let config = TopicConfig::from_overrides(&configs.copied).unwrap();
        (config.cleanup_policy, config.retention_ms, configs.unsupported)
    };
    let (keep, delete) = (CleanupPolicy::Keep, CleanupPolicy::Delete);
    assert_eq!(copied(&[]), (keep, None, vec![]));
    assert_eq!(copied(&[("cleanup.policy", ""), ("retention.ms", "5")]), (keep, Some(5), vec![]));
    assert_eq!(copied(&[("cleanup.policy", "delete"), ("retention.bytes", "-2")]), (delete, None, vec![]));
    assert_eq!(copied(&[("cleanup.policy", "archive")]), (keep, None, vec!["cleanup.policy=archive".to_owned()]));
    assert_eq!(copied(&[("retention.ms", "1y")]), (keep, None, vec!["retention.ms=1y".to_owned()]));
}

#[tokio::test]
async fn m1_transactions_that_the_source_has_deleted_with_their_markers_end_here_too() {
    let mut mirrored = Mirrored::new("delete").await;
    let open = [(0, producer_batch((7, 0), 0, &["a"], true)), (1, producer_batch((8, 0), 0, &["b"], true))];
    mirrored.take(&FetchedPartition { last_stable: Offset::ZERO, ..response(&open) }).unwrap();
    let source_start = Offset::new(9);
    let mut position = mirrored.cursor.position().unwrap();
    while position.log_end < source_start {
        position = mirrored.cursor.fill(position, source_start, true, mirrored.now).unwrap();
    }
    let later = FetchedPartition { log_start: source_start, ..response(&[(9, batch(&["c"]))]) };
    assert_eq!(mirrored.take(&later), Ok(10));
    assert_eq!(mirrored.take(&FetchedPartition { records: Bytes::new(), ..later }), Ok(10));
    let read = mirrored.consume(IsolationLevel::ReadCommitted).await;
    assert_eq!(Vec::from_iter(read.iter().map(|record| record.offset)), [source_start]);
}

#[tokio::test]
async fn m4_a_producer_id_that_this_cluster_may_give_out_stops_the_topic() {
    for (id, adopts, stops) in
        [(7, false, false), ((5 << 40) + 7, false, true), ((5 << 40) + 7, true, false), ((5 << 40) + 1000, true, true)]
    {
        let mut mirrored = Mirrored { adopts, ..Mirrored::new("delete").await };
        let fetched = response(&[(0, producer_batch((id, 0), 0, &["a"], false))]);
        assert_eq!(matches!(mirrored.take(&fetched), Err(Failure::Stop(_))), stops, "{id}, {adopts}");
    }
}

#[tokio::test]
async fn m4_a_gap_stops_a_compacted_topic_only_if_its_tombstones_may_have_expired() {
    for (policy, away_ms, offset, stops) in [
        ("compact", DAY_MS + 1, 5, true),
        ("compact", DAY_MS, 5, false),
        ("compact", DAY_MS + 1, 1, false),
        ("delete", DAY_MS + 1, 5, false),
    ] {
        let mut mirrored = Mirrored::new(policy).await;
        mirrored.take(&response(&[(0, batch(&["a"]))])).unwrap();
        mirrored.now = TimestampMs::new(away_ms);
        let result = mirrored.take(&response(&[(offset, batch(&["b"]))]));
        assert_eq!(matches!(result, Err(Failure::Stop(_))), stops, "{policy}, {away_ms}, {offset}: {result:?}");
    }
}

#[tokio::test]
async fn m4_a_transaction_whose_marker_is_gone_stops_the_topic() {
    let mut mirrored = Mirrored::new("delete").await;
    let open =
        FetchedPartition { last_stable: Offset::ZERO, ..response(&[(0, producer_batch((7, 0), 0, &["a"], true))]) };
    mirrored.take(&open).unwrap();
    let after_marker = response(&[(2, batch(&["b"]))]);
    assert_eq!(mirrored.take(&after_marker), Ok(3));
    let why = mirrored.stop_reason(&FetchedPartition { records: Bytes::new(), ..after_marker });
    assert!(why.contains("transaction at offset 0"), "{why}");
}

#[tokio::test]
async fn a_high_watermark_that_a_restart_has_put_inside_a_transaction_stops_nothing() {
    let mut mirrored = Mirrored::new("delete").await;
    // The source's log has the marker at offset 1.
    mirrored.cursor.progress.lock().set_checked(Some((LeaderEpoch::new(2), Offset::new(2))));
    let inside = response(&[(0, producer_batch((7, 0), 0, &["a"], true))]);
    assert_eq!(inside.last_stable, Offset::new(1));
    assert_eq!(mirrored.take(&inside), Ok(1));
    assert_eq!(mirrored.take(&FetchedPartition { records: Bytes::new(), ..inside }), Ok(1));
}

#[tokio::test]
async fn m1_responses_without_records_fill_nothing() {
    for (policy, phase) in [("delete", Phase::Copying), ("compact", Phase::Unprobed)] {
        let mut mirrored = Mirrored::new(policy).await;
        for _ in 0..3 {
            assert_eq!(
                mirrored.take(&FetchedPartition { high_watermark: Offset::new(9), ..FetchedPartition::default() }),
                Ok(0)
            );
        }
        assert_eq!(mirrored.cursor.phase, phase);
    }
}

#[tokio::test]
async fn a_gap_beyond_32_bits_takes_several_appends_and_an_absurd_one_stops_the_topic() {
    let mut mirrored = Mirrored::new("delete").await;
    let far = 2 * FILLER_OFFSETS_MAX as i64 + 10;
    let fetched = response(&[(0, batch(&["a"])), (far, batch(&["b"]))]);
    let ends: Vec<_> = (0..4).map(|_| mirrored.take(&fetched).unwrap()).collect();
    assert_eq!(ends, [1, 1 + FILLER_OFFSETS_MAX as i64, far - 9, far + 1]);
    let offsets: Vec<_> =
        mirrored.consume(IsolationLevel::ReadCommitted).await.iter().map(|record| record.offset.get()).collect();
    assert_eq!(offsets, [0, far]);
    assert!(mirrored.stop_reason(&response(&[(1 << 62, batch(&["c"]))])).contains("the limit"));
}

#[tokio::test]
async fn a_corrupt_batch_is_fetched_again_and_those_before_it_are_kept() {
    let mut mirrored = Mirrored::new("delete").await;
    let mut corrupt = batch(&["b"]).to_vec();
    *corrupt.last_mut().unwrap() ^= 1;
    let mut fetched = response(&[(0, batch(&["a"]))]);
    fetched.records = [&fetched.records[..], &corrupt].concat().into();
    assert_eq!(mirrored.take(&fetched), Ok(1));
    assert!(matches!(mirrored.take(&FetchedPartition { records: corrupt.into(), ..fetched }), Err(Failure::Retry(_))));
}

#[test]
fn a_partition_that_keeps_failing_is_tried_less_and_less_often() {
    let retry_ms = |now, failures, partitions| {
        super::events::retry_time(std::time::Duration::from_millis(now), failures, partitions).as_millis()
    };
    assert_eq!([0, 1, 2, 3, 4].map(|failures| retry_ms(0, failures, 3)), [250, 500, 1000, 2000, 2000]);
    assert_eq!([301, 10_000].map(|partitions| retry_ms(0, 99, partitions)), [15_000, 30_000]);
    assert_eq!([990, 1020].map(|now| retry_ms(now, 0, 3)), [1250, 1250]);
}
