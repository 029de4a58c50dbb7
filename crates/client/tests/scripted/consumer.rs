//! The consumer, against brokers that fail as scripted.

use std::sync::Arc;
use std::time::Duration;

use crate::fake::{Fake, OnFetch, error, soon, until};
use highwater_client::{
    ConsumeError, Consumer, ConsumerConfig, ErrorCode, LeaderEpoch, Offset, OffsetReset, Position, StallTimeout,
    StartAt,
};
use highwater_env::{Env, WallClock};

fn quick() -> ConsumerConfig {
    ConsumerConfig::default().fetch_wait_max(Duration::from_millis(100))
}

/// Starts a cluster with a topic of one partition, which has the values 0 to `records` in batches of 10.
async fn cluster(brokers: u32, records: usize) -> Arc<Fake> {
    let fake = Fake::start(brokers).await;
    fake.create_topic("t", &[1]);
    append(&fake, 0..records);
    fake
}

fn append(fake: &Fake, numbers: std::ops::Range<usize>) {
    let values: Vec<String> = numbers.map(|number| number.to_string()).collect();
    for batch in values.chunks(10) {
        let batch: Vec<&str> = batch.iter().map(String::as_str).collect();
        fake.with_log("t", 0, |log| log.append_values(&batch));
    }
}

async fn consumer(fake: &Fake, config: ConsumerConfig, at: StartAt) -> Consumer {
    let mut consumer = fake.client().await.consumer(config);
    soon(consumer.assign([("t", 0, at)])).await.unwrap();
    consumer
}

/// Reads `count` records. Their values and offsets must be the numbers from `first` on.
async fn expect(consumer: &mut Consumer, first: usize, count: usize) {
    let mut next = first;
    while next < first + count {
        let records = soon(consumer.poll(Duration::from_secs(10))).await.unwrap();
        assert!(!records.is_empty(), "no record {next} within 10 s");
        for record in records {
            assert_eq!(record.offset.get(), next as i64);
            assert_eq!(record.value.unwrap(), next.to_string());
            next += 1;
        }
    }
    assert_eq!(next, first + count);
}

fn offset(at: i64) -> StartAt {
    StartAt::Offset(Offset::new(at))
}

fn at(consumer: &Consumer) -> i64 {
    consumer.position("t", 0).unwrap().offset.get()
}

#[tokio::test]
async fn fetching_runs_ahead_of_polling_up_to_a_limit() {
    let fake = cluster(1, 1000).await;
    let batch = fake.with_log("t", 0, |log| log.batches[50].bytes().len()) as u32;
    let config = quick().partition_bytes_max(batch * 4);
    let mut consumer = consumer(&fake, config, StartAt::Beginning).await;
    until("fetches without a poll", || !fake.lock().fetched.is_empty()).await;
    // No event shows that the consumer has stopped fetching. So another one, which is polled, sets the pace: it takes a
    // fetch for each batch of a log of the same length.
    let other = cluster(1, 1000).await;
    expect(&mut self::consumer(&other, quick().partition_bytes_max(batch), StartAt::Beginning).await, 0, 1000).await;
    let ahead = fake.lock().fetched.last().unwrap().1.partitions[0].fetch_offset;
    assert!(ahead <= 100, "fetched up to {ahead} with nothing polled");
    expect(&mut consumer, 0, 1000).await;
}

#[tokio::test]
async fn a_truncated_log_is_reported_and_reading_stops_until_a_seek() {
    let fake = cluster(1, 100).await;
    let config = quick().offset_reset(OffsetReset::Earliest);
    let mut consumer = consumer(&fake, config, StartAt::Beginning).await;
    expect(&mut consumer, 0, 100).await;
    until("an open fetch", || fake.lock().fetched.last().unwrap().1.partitions[0].fetch_offset == 100).await;
    // An unclean election: the new leader has only the first 50 records.
    fake.with_log("t", 0, |log| log.batches.truncate(5));
    fake.on_fetch([OnFetch::Diverge { leader_epoch: 5, end_offset: 50 }]);
    fake.change_leader("t", 0, Some(1));
    let error = loop {
        match soon(consumer.poll(Duration::from_millis(200))).await {
            Ok(records) => assert!(records.is_empty()),
            Err(error) => break error,
        }
    };
    let asked = fake.lock().fetched.last().unwrap().1.partitions[0].clone();
    assert_eq!((asked.fetch_offset, asked.last_fetched_epoch, asked.leader_epoch), (100, 5, 6));
    let ConsumeError::LogTruncated { position, diverged_at, .. } = error else { panic!("{error}") };
    assert_eq!((position, diverged_at), (Offset::new(100), Offset::new(50)));
    assert!(consumer.poll(Duration::from_millis(50)).await.unwrap().is_empty());
    soon(consumer.seek("t", 0, diverged_at)).await.unwrap();
    append(&fake, 50..60);
    expect(&mut consumer, 50, 10).await;
}

#[tokio::test]
async fn a_position_stored_by_the_application_is_checked_with_its_leader_epoch() {
    let fake = cluster(1, 100).await;
    let kept = Position { offset: Offset::new(40), leader_epoch: LeaderEpoch::new(3) };
    let mut consumer = consumer(&fake, quick(), kept.into()).await;
    expect(&mut consumer, 40, 60).await;
    assert_eq!(fake.lock().fetched[0].1.partitions[0].last_fetched_epoch, 3);
}

#[tokio::test]
async fn reading_goes_on_at_the_next_leader() {
    let fake = cluster(2, 100).await;
    let mut consumer = consumer(&fake, quick(), StartAt::Beginning).await;
    expect(&mut consumer, 0, 100).await;
    fake.kill_broker(1);
    fake.change_leader("t", 0, Some(2));
    append(&fake, 100..200);
    expect(&mut consumer, 100, 100).await;
    assert_eq!(fake.lock().fetched.last().unwrap().0, 2);
}

#[tokio::test]
async fn a_change_of_leader_and_broken_streams_are_hidden_from_the_application() {
    let fake = cluster(2, 300).await;
    fake.lock().names_leader = true;
    let reject = OnFetch::Reject(error(ErrorCode::Throttled));
    fake.on_fetch([OnFetch::Drop, reject, OnFetch::Serve, OnFetch::Drop]);
    let mut consumer = consumer(&fake, quick().partition_bytes_max(500).poll_records_max(10), offset(0)).await;
    expect(&mut consumer, 0, 100).await;
    fake.change_leader_silently("t", 0, Some(2));
    expect(&mut consumer, 100, 200).await;
}

#[tokio::test]
async fn an_offset_out_of_range_is_an_error_with_the_valid_range_or_resets() {
    let fake = cluster(1, 100).await;
    fake.with_log("t", 0, |log| {
        log.start = 20;
        log.batches.drain(..2);
    });
    let mut strict = consumer(&fake, quick(), offset(5)).await;
    let error = soon(strict.poll(Duration::from_secs(10))).await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::OffsetOutOfRange);
    assert!(error.to_string().contains("20 to 100"), "{error}");
    let mut earliest = consumer(&fake, quick().offset_reset(OffsetReset::Earliest), offset(5)).await;
    expect(&mut earliest, 20, 80).await;
    drop((strict, earliest));
    let mut latest = consumer(&fake, quick().offset_reset(OffsetReset::Latest), offset(500)).await;
    let asked =
        || fake.lock().fetched.iter().map(|(_, request)| request.partitions[0].fetch_offset).collect::<Vec<_>>();
    until("the reset", || asked().iter().skip_while(|at| **at != 500).any(|at| *at == 100)).await;
    append(&fake, 100..110);
    expect(&mut latest, 100, 10).await;
}

/// A clock that always shows 2000 ms.
struct FrozenClock;

impl WallClock for FrozenClock {
    fn now_ms(&self) -> i64 {
        2000
    }
}

#[tokio::test]
async fn an_offset_out_of_range_resets_to_the_first_record_of_an_age() {
    let fake = cluster(1, 100).await;
    let client = fake.builder().env(Env { clock: Arc::new(FrozenClock), ..Env::real() }).build().await.unwrap();
    // The timestamp of each record is 1000 plus its offset.
    let offset_reset = OffsetReset::ByDuration(Duration::from_millis(958));
    let mut reader = client.consumer(quick().offset_reset(offset_reset));
    soon(reader.assign([("t", 0, offset(500))])).await.unwrap();
    expect(&mut reader, 42, 58).await;
}

#[tokio::test]
async fn corruption_on_the_way_is_fetched_again_and_corruption_that_stays_is_reported() {
    let fake = cluster(1, 30).await;
    fake.on_fetch([OnFetch::Corruption, OnFetch::Corruption]);
    let mut healed = consumer(&fake, quick(), offset(0)).await;
    expect(&mut healed, 0, 30).await;

    fake.on_fetch(vec![OnFetch::Corruption; 20]);
    drop(healed);
    until("the first consumer's fetches end", || fake.lock().on_fetch.len() < 21).await;
    let mut broken = consumer(&fake, quick(), offset(0)).await;
    // The last batch of the response is corrupt. The batches before it are read.
    expect(&mut broken, 0, 20).await;
    let error = soon(broken.poll(Duration::from_secs(10))).await.unwrap_err();
    let ConsumeError::CorruptBatch { position, .. } = &error else { panic!("{error}") };
    assert_eq!((*position, error.code()), (Offset::new(20), ErrorCode::CorruptBatch));
    assert_eq!(at(&broken), 20);
}

#[tokio::test]
async fn a_topic_deleted_or_created_again_is_reported() {
    let fake = cluster(1, 10).await;
    let mut reader = consumer(&fake, quick(), offset(0)).await;
    expect(&mut reader, 0, 10).await;
    fake.delete_topic("t");
    let error = soon(reader.poll(Duration::from_secs(10))).await.unwrap_err();
    assert!(matches!(error, ConsumeError::UnknownTopic { .. }));

    fake.create_topic("t", &[1]);
    append(&fake, 0..10);
    let client = fake.client().await;
    client.metadata_when(|image| image.topic("t").is_some()).await;
    let mut reader = consumer(&fake, quick(), offset(0)).await;
    expect(&mut reader, 0, 10).await;
    fake.lock().topics.get_mut("t").unwrap().topic_id = vec![99; 16].into();
    fake.publish();
    let error = soon(reader.poll(Duration::from_secs(10))).await.unwrap_err();
    assert!(matches!(error, ConsumeError::TopicRecreated { .. }), "{error}");
}

fn in_rack() -> ConsumerConfig {
    quick().rack(Some("b".into()))
}

fn asked_of(fake: &Fake, broker: u32) -> usize {
    fake.lock().fetched.iter().filter(|(id, _)| *id == broker).count()
}

#[tokio::test]
async fn a_reader_goes_to_the_replica_that_its_leader_names_and_back_when_that_fails() {
    let fake = cluster(2, 20).await;
    fake.lock().preferred = Some(2);
    let mut consumer = consumer(&fake, in_rack(), StartAt::Beginning).await;
    expect(&mut consumer, 0, 20).await;
    assert_eq!(asked_of(&fake, 1), 1, "the leader was asked once, who to ask");
    assert!(fake.lock().fetched.iter().all(|(_, request)| request.rack == "b"));
    // The reader goes back to the leader after any error of the replica. The error neither stops nor resets it.
    let valid = error(ErrorCode::OffsetOutOfRange).with_valid_offsets(0, 5);
    fake.on_fetch([OnFetch::Reject(valid)]);
    until("the leader is asked", || asked_of(&fake, 1) > 1).await;
    let to_leader = fake.lock().fetched.iter().rev().find(|(id, _)| *id == 1).cloned().unwrap().1;
    assert!(to_leader.partitions[0].no_redirect && to_leader.partitions[0].fetch_offset == 20);
    append(&fake, 20..40);
    expect(&mut consumer, 20, 20).await;
}

#[tokio::test]
async fn a_reader_loses_nothing_when_the_replica_dies_or_its_leader_changes() {
    let fake = cluster(3, 20).await;
    fake.lock().preferred = Some(2);
    let mut consumer = consumer(&fake, in_rack(), StartAt::Beginning).await;
    expect(&mut consumer, 0, 20).await;
    fake.kill_broker(2);
    append(&fake, 20..30);
    expect(&mut consumer, 20, 10).await;
    fake.lock().preferred = None;
    fake.change_leader("t", 0, Some(3));
    append(&fake, 30..40);
    expect(&mut consumer, 30, 10).await;
    assert!(asked_of(&fake, 3) > 0);
}

#[tokio::test]
async fn a_stall_keeps_its_last_error_until_there_is_progress() {
    let rejection = OnFetch::Reject(error(ErrorCode::CorruptData));
    for (script, code) in [
        ([OnFetch::Withhold(10), OnFetch::Withhold(10)], Some(ErrorCode::RequestTimedOut)),
        ([rejection.clone(), OnFetch::Withhold(10)], Some(ErrorCode::CorruptData)),
        ([rejection.clone(), OnFetch::Drop], Some(ErrorCode::Unavailable)),
        ([rejection.clone(), OnFetch::Withhold(0)], None),
        ([rejection, OnFetch::Serve], None),
    ] {
        let fake = cluster(1, 10).await;
        fake.on_fetch(script.iter().cloned().chain([OnFetch::Ignore]));
        let mut consumer = consumer(&fake, quick(), offset(0)).await;
        until("the script is over", || fake.lock().on_fetch.is_empty()).await;
        assert_eq!(consumer.stalled().pop().map(|stall| stall.code), code, "{script:?}");
        consumer.poll(Duration::ZERO).await.unwrap();
    }
}

#[tokio::test]
async fn an_idle_partition_is_not_stalled_after_an_error() {
    let fake = cluster(1, 10).await;
    fake.on_fetch([OnFetch::Drop, OnFetch::Serve, OnFetch::Ignore]);
    let consumer = consumer(&fake, quick(), offset(10)).await;
    until("the script is over", || fake.lock().on_fetch.is_empty()).await;
    assert_eq!(consumer.stalled(), []);
}

#[tokio::test]
async fn a_bounded_read_times_out_with_the_reason_and_progress_restarts_the_timeout() {
    let fake = cluster(1, 10).await;
    fake.change_leader("t", 0, None);
    let client = fake.builder().request_timeout(Duration::from_millis(50)).build().await.unwrap();
    let mut consumer = client.consumer(quick());
    consumer.assign([("t", 0, offset(0))]).await.unwrap();
    let mut timeout = StallTimeout::default();
    soon(async {
        while timeout.check(&consumer, |_, _| true).is_ok() {
            assert_eq!(consumer.poll(Duration::from_millis(10)).await.unwrap(), []);
        }
    })
    .await;
    assert_eq!(timeout.check(&consumer, |_, _| true).unwrap_err().code(), ErrorCode::LeaderNotAvailable);
    fake.change_leader("t", 0, Some(1));
    expect(&mut consumer, 0, 10).await;
    timeout.check(&consumer, |_, _| true).unwrap();
    assert_eq!(consumer.stalled(), []);
}
