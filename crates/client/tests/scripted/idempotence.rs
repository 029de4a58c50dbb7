//! Idempotence: no batch is stored twice, none is missing, and every reported outcome is true.

use std::time::Duration;

use futures::future::join_all;
use highwater_client::{Acks, Client, Compression, ErrorCode, Offset, Outcome, Producer, TimestampMs};
use highwater_env::{Entropy as _, SeededEntropy};
use highwater_record::{BatchHeader, split};

use crate::fake::{Fake, OnCall, OnProduce, error, soon, until};
use crate::producer::{numbers, quick, record, send_numbers};

/// Returns producer id and first sequence number of each batch that was sent.
fn sent(fake: &Fake) -> Vec<(i64, i32)> {
    let state = fake.lock();
    let partitions = state.produced.iter().flat_map(|(_, request)| &request.partitions);
    let batches = partitions.flat_map(|partition| split(partition.records.clone()).unwrap());
    batches.map(|batch| (batch.header().producer_id.get(), batch.header().base_sequence.get())).collect()
}

#[tokio::test]
async fn a_batch_whose_response_was_lost_is_stored_once_and_gets_its_first_offset() {
    let fake = Fake::start(1).await;
    fake.create_topic("t", &[1]);
    let lost = error(ErrorCode::NotEnoughReplicasAfterAppend);
    fake.on_produce([OnProduce::AppendThenDrop, OnProduce::Drop, OnProduce::AppendThenFail(lost), OnProduce::Drop]);
    let producer = fake.client().await.producer(quick()).unwrap();
    for (value, offset) in [("a", 0), ("b", 1)] {
        let at = soon(producer.send(record(value)).await.unwrap()).await.unwrap();
        assert_eq!(at.offset, Some(Offset::new(offset)));
    }
    assert_eq!(fake.values("t", 0), ["a", "b"]);
    let state = fake.lock();
    let bytes: Vec<_> = state.produced.iter().map(|(_, request)| &request.partitions[0].records).collect();
    assert!(bytes[0] == bytes[1] && bytes[1] == bytes[2], "a retry has the same bytes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_record_is_stored_once_and_in_order_whatever_happens_to_the_responses() {
    let fake = Fake::start(2).await;
    fake.create_topic("t", &[1, 1, 2, 1]);
    let script = (0..300).map(|i| match i % 9 {
        1 => OnProduce::AppendThenDrop,
        2 => OnProduce::Reject(error(ErrorCode::NotEnoughReplicas)),
        4 => OnProduce::Drop,
        5 => OnProduce::AppendThenFail(error(ErrorCode::RequestTimedOut)),
        6 => OnProduce::Reject(error(ErrorCode::RequestTimedOut)),
        _ => OnProduce::Accept,
    });
    fake.on_produce(script);
    let config = quick().batch_bytes(300).in_flight_max(8);
    let producer = fake.client().await.producer(config).unwrap();
    let sent = join_all((0..4).map(|partition| send_numbers(&producer, partition, 0..2000))).await;
    for deliveries in sent {
        for (expected, delivery) in deliveries.into_iter().enumerate() {
            assert_eq!(soon(delivery).await.unwrap().offset, Some(Offset::new(expected as i64)));
        }
    }
    for partition in 0..4 {
        assert_eq!(fake.values("t", partition), numbers(0..2000), "partition {partition}");
    }
    let most = |request: &highwater_proto::v1::ProduceRequest| {
        request.partitions.iter().map(|partition| split(partition.records.clone()).unwrap().len()).max()
    };
    assert!(fake.lock().produced.iter().all(|(_, request)| most(request) <= Some(5)));
    assert_eq!(fake.lock().coordination.producer_ids, 1);
}

/// Hides topic `t` until the producer has noticed, as the deletion of an ACL does, and shows it again. Partition 1 must
/// have no leader.
async fn hide_and_show_topic(fake: &Fake, client: &Client, producer: &Producer) {
    let waiting = producer.send(record("waits").partition(1)).await.unwrap();
    let topic = fake.lock().topics["t"].clone();
    fake.delete_topic("t");
    assert_eq!(soon(waiting).await.unwrap_err().code, ErrorCode::UnknownTopic);
    fake.lock().topics.insert("t".into(), topic);
    fake.publish();
    soon(client.metadata_when(|metadata| metadata.topic("t").is_some())).await;
}

#[tokio::test]
async fn no_sequence_number_is_used_twice_when_a_topic_was_invisible_for_a_while() {
    for (first_attempt, stored, next) in [
        (OnProduce::Accept, vec!["a", "b"], (1, 1)),
        (OnProduce::Reject(error(ErrorCode::NotEnoughReplicas)), vec!["b"], (1, 0)),
        (OnProduce::AppendThenFail(error(ErrorCode::RequestTimedOut)), vec!["a", "b"], (2, 0)),
    ] {
        let fake = Fake::start(1).await;
        fake.create_topic("t", &[1, 1, 1]);
        fake.change_leader("t", 1, None);
        fake.on_produce([first_attempt]);
        let client = fake.client().await;
        let never = Duration::from_secs(3600);
        let producer = client.producer(quick().retry_backoff(never).retry_backoff_max(never)).unwrap();
        drop(producer.send(record("a").partition(0)).await.unwrap());
        until("one attempt", || fake.requests() == 1).await;
        // Responses come in order, so the producer has handled the first one after this.
        soon(producer.send(record("later").partition(2)).await.unwrap()).await.unwrap();
        hide_and_show_topic(&fake, &client, &producer).await;
        soon(producer.send(record("b").partition(0)).await.unwrap()).await.unwrap();
        assert_eq!(fake.values("t", 0), stored);
        assert_eq!(sent(&fake)[2..], [next]);
    }
}

#[tokio::test]
async fn a_topic_that_comes_back_after_many_others_were_deleted_continues_in_a_new_session() {
    let fake = Fake::start(1).await;
    fake.create_topic("t", &[1]);
    let client = fake.client().await;
    let producer = client.producer(quick()).unwrap();
    let write = async |record| soon(producer.send(record).await.unwrap()).await.unwrap();
    write(record("a")).await;
    let hidden = fake.lock().topics["t"].clone();
    fake.delete_topic("t");
    for name in (0..40).map(|number| format!("short-lived-{number}")) {
        fake.create_topic(&name, &[1]);
        write(highwater_client::ProducerRecord::new(name.as_str()).value("x")).await;
        fake.delete_topic(&name);
    }
    fake.lock().topics.insert("t".into(), hidden);
    fake.publish();
    write(record("b")).await;
    assert_eq!(fake.values("t", 0), ["a", "b"]);
    assert_eq!(sent(&fake).last(), Some(&(2, 0)));
}

#[tokio::test]
async fn batches_that_are_not_stored_go_on_in_a_new_session_if_the_leader_has_forgotten_the_producer() {
    for code in [ErrorCode::UnknownProducerId, ErrorCode::OutOfOrderSequence, ErrorCode::InvalidProducerEpoch] {
        let fake = Fake::start(1).await;
        fake.create_topic("t", &[1, 1]);
        let producer = fake.client().await.producer(quick()).unwrap();
        for partition in [0, 1] {
            soon(producer.send(record("a").partition(partition)).await.unwrap()).await.unwrap();
        }
        fake.on_produce([OnProduce::Reject(error(code))]);
        for partition in [0, 1] {
            soon(producer.send(record("b").partition(partition)).await.unwrap()).await.unwrap();
        }
        assert_eq!(
            (fake.values("t", 0), fake.values("t", 1)),
            (vec!["a".into(), "b".into()], vec!["a".into(), "b".into()])
        );
        // Only the rejected partition goes on in a new session.
        assert_eq!(sent(&fake), [(1, 0), (1, 0), (1, 1), (2, 0), (1, 1)], "{code}");
    }
}

#[tokio::test]
async fn a_batch_that_may_be_stored_is_never_sent_in_another_session() {
    let fake = Fake::start(1).await;
    fake.create_topic("t", &[1]);
    fake.on_produce([OnProduce::AppendThenDrop, OnProduce::Reject(error(ErrorCode::UnknownProducerId))]);
    let producer = fake.client().await.producer(quick()).unwrap();
    let failed = soon(producer.send(record("a")).await.unwrap()).await.unwrap_err();
    assert_eq!((failed.code, failed.outcome), (ErrorCode::UnknownProducerId, Outcome::Unknown));
    soon(producer.send(record("b")).await.unwrap()).await.unwrap();
    assert_eq!(fake.values("t", 0), ["a", "b"]);
    assert_eq!(sent(&fake), [(1, 0), (1, 0), (2, 0)]);
}

#[tokio::test]
async fn after_a_batch_failed_with_an_unknown_outcome_the_next_one_uses_a_new_session() {
    let fake = Fake::start(1).await;
    fake.create_topic("t", &[1]);
    fake.on_produce([OnProduce::Ignore]);
    let timeout = Duration::from_millis(200);
    let config = quick().delivery_timeout(timeout).request_timeout(timeout);
    let producer = fake.client().await.producer(config).unwrap();
    let failed = soon(producer.send(record("a")).await.unwrap()).await.unwrap_err();
    assert_eq!((failed.code, failed.outcome), (ErrorCode::RequestTimedOut, Outcome::Unknown));
    let mut stored = false;
    while !stored {
        stored = soon(producer.send(record("b")).await.unwrap()).await.is_ok();
    }
    // Later batches may have run into the short timeout too.
    let sent = sent(&fake);
    assert!(sent[..2] == [(1, 0), (2, 0)] && sent[1..].iter().all(|(session, _)| *session > 1), "{sent:?}");
}

#[tokio::test]
async fn the_sequence_number_of_a_rejected_batch_is_used_for_the_next_one() {
    let fake = Fake::start(1).await;
    fake.create_topic("t", &[1]);
    fake.on_produce([OnProduce::Accept, OnProduce::Reject(error(ErrorCode::BatchTooLarge))]);
    let producer = fake.client().await.producer(quick()).unwrap();
    soon(producer.send(record("a")).await.unwrap()).await.unwrap();
    let failed = soon(producer.send(record("b")).await.unwrap()).await.unwrap_err();
    assert_eq!(failed.outcome, Outcome::NotApplied);
    soon(producer.send(record("c")).await.unwrap()).await.unwrap();
    assert_eq!((fake.values("t", 0), sent(&fake)), (vec!["a".into(), "c".into()], vec![(1, 0), (1, 1), (1, 1)]));
}

#[tokio::test]
async fn a_producer_id_is_requested_until_there_is_one_and_a_final_rejection_fails_the_records() {
    let fake = Fake::start(1).await;
    fake.create_topic("t", &[1]);
    let client = fake.client().await;
    let unsupported = OnCall::Reject(error(ErrorCode::Unsupported));
    fake.lock().coordination.on("init_producer_id", [unsupported]);
    let producer = client.producer(quick()).unwrap();
    let failed = soon(producer.send(record("a")).await.unwrap()).await.unwrap_err();
    assert_eq!((failed.code, failed.outcome, failed.attempts), (ErrorCode::Unsupported, Outcome::NotApplied, 0));

    let rejected = OnCall::Reject(error(ErrorCode::ControllerNotAvailable));
    let lost = OnCall::ServeThenFail(error(ErrorCode::Unavailable));
    fake.lock().coordination.on("init_producer_id", [rejected.clone(), lost, rejected]);
    soon(producer.send(record("b")).await.unwrap()).await.unwrap();
    assert_eq!((fake.values("t", 0), fake.lock().coordination.count("init_producer_id")), (vec!["b".into()], 5));
}

#[tokio::test]
async fn idempotence_is_on_by_default_with_acks_all_only() {
    let fake = Fake::start(1).await;
    fake.create_topic("t", &[1]);
    let client = fake.client().await;
    for acks in [Acks::None, Acks::Leader] {
        let rejected = client.producer(quick().acks(acks).idempotence(true)).err().unwrap();
        assert_eq!(rejected.setting, "idempotence");
        let producer = client.producer(quick().acks(acks)).unwrap();
        soon(producer.send(record("a")).await.unwrap()).await.unwrap();
        soon(producer.close()).await.unwrap();
    }
    let producer = client.producer(quick().idempotence(false)).unwrap();
    soon(producer.send(record("a")).await.unwrap()).await.unwrap();
    until("all three arrived", || sent(&fake).len() == 3).await;
    assert_eq!(sent(&fake), [(-1, -1); 3]);
    let numbered = client.producer(quick()).unwrap();
    soon(numbered.send(record("a")).await.unwrap()).await.unwrap();
    let last = fake.with_log("t", 0, |log| log.batches.last().unwrap().bytes().clone());
    assert_eq!(BatchHeader::parse(&last).unwrap().producer_id.get(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_stored_twice_or_out_of_order_and_every_reported_outcome_is_true() {
    for seed in 0..6 {
        let fake = Fake::start(1).await;
        fake.create_topic("t", &[1]);
        let random = SeededEntropy::new(seed);
        let reject = |code| OnProduce::Reject(error(code));
        let one = |_| match random.below(20) {
            0 | 1 => OnProduce::AppendThenDrop,
            2 => OnProduce::Drop,
            3 | 4 => OnProduce::AppendThenFail(error(ErrorCode::RequestTimedOut)),
            5 => reject(ErrorCode::RequestTimedOut),
            6 => reject(ErrorCode::NotEnoughReplicas),
            7 => reject(ErrorCode::UnknownProducerId),
            8 => reject(ErrorCode::OutOfOrderSequence),
            9 => reject(ErrorCode::BatchTooLarge),
            10 => reject(ErrorCode::OutOfOrderSequence),
            _ => OnProduce::Accept,
        };
        fake.on_produce((0..400).map(one));
        let backoff = Duration::from_millis(10);
        let timeout = Duration::from_millis(30);
        let config = quick().batch_bytes(300).retry_backoff(backoff).delivery_timeout(timeout);
        let producer = fake.client().await.producer(config).unwrap();
        let mut deliveries = Vec::new();
        for number in 0..3000 {
            let value = format!("{number:05}");
            deliveries.push((value.clone(), soon(producer.send(record(value))).await.unwrap()));
            // Paces the records, so that their delivery timeouts expire at different times. Nothing is awaited here.
            if number % 20 == 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
        let _ = soon(producer.flush()).await;
        let stored = fake.values("t", 0);
        assert!(stored.is_sorted_by(|a, b| a < b), "seed {seed}: {stored:?}");
        let mut unknown = 0;
        for (value, delivery) in deliveries {
            let is_stored = stored.binary_search(&value);
            match soon(delivery).await {
                Ok(at) => assert_eq!(is_stored, Ok(at.offset.unwrap().get() as usize), "seed {seed}: {value}"),
                Err(error) if error.outcome == Outcome::NotApplied => {
                    assert!(is_stored.is_err(), "seed {seed}: {value}: {error}");
                }
                Err(_) => unknown += 1,
            }
        }
        assert!(unknown > 0 && stored.len() > 100, "seed {seed} tests little: {unknown}, {}", stored.len());
    }
}

#[tokio::test]
async fn a_record_that_the_leader_rejects_fails_alone_and_the_others_keep_their_order_and_offsets() {
    for (codec, idempotent) in [(Compression::None, true), (Compression::Lz4, true), (Compression::None, false)] {
        let fake = Fake::start(1).await;
        fake.create_topic("t", &[1]);
        fake.lock().forbidden = Some("bad".into());
        // Batches queue up while the first request waits. So the next request has several, some of them with rejected
        // records.
        fake.on_produce([OnProduce::Hold]);
        let config = quick().batch_bytes(400).compression(codec).idempotence(idempotent);
        let producer = fake.client().await.producer(config).unwrap();
        let mut deliveries = Vec::new();
        for number in 0..200 {
            let value = if number % 7 == 3 || (90..120).contains(&number) { "bad".into() } else { number.to_string() };
            deliveries.push((value.clone(), producer.send(record(value)).await.unwrap()));
        }
        until("the first request", || fake.requests() == 1).await;
        fake.release();
        let mut stored = Vec::new();
        let mut rejected = 0;
        for (value, delivery) in deliveries {
            match soon(delivery).await {
                Ok(at) => {
                    assert_eq!(at.offset, Some(Offset::new(stored.len() as i64)), "{value}");
                    stored.push(value);
                }
                Err(error) => {
                    assert_eq!((error.code, error.outcome), (ErrorCode::InvalidRecord, Outcome::NotApplied), "{error}");
                    assert_eq!(value, "bad");
                    rejected += 1;
                }
            }
        }
        assert_eq!(fake.values("t", 0), stored);
        assert_eq!(stored.len() + rejected, 200);
        assert_eq!(producer.flush().await.unwrap_err().failed, rejected as u64);
    }
}

#[tokio::test]
async fn a_record_with_a_distant_timestamp_or_without_a_key_does_not_stop_the_others() {
    let fake = Fake::start(1).await;
    fake.create_topic("t", &[1]);
    fake.set_config("t", "cleanup.policy", "delete,compact");
    let client = fake.client().await;
    client.metadata_when(|image| image.topic("t").is_some_and(|topic| topic.is_compacted())).await;
    let producer = client.producer(quick().linger(Duration::from_secs(100))).unwrap();
    let keyed = |value: &str, time| record(value).key("k").timestamp(TimestampMs::new(time));
    let mut deliveries = vec![producer.send(keyed("old", i64::MIN)).await.unwrap()];
    let rejected = producer.send(record("no key")).await.unwrap_err();
    assert_eq!((rejected.code, rejected.outcome), (ErrorCode::InvalidRecord, Outcome::NotApplied));
    for value in ["a", "b"] {
        deliveries.push(producer.send(keyed(value, 1_790_000_000_000)).await.unwrap());
    }
    soon(producer.flush()).await.unwrap();
    assert_eq!(fake.values("t", 0), ["old", "a", "b"]);
    assert!(join_all(deliveries).await.iter().all(Result::is_ok));
}
