//! Tests of produce requests: when they are acknowledged, and which are rejected without writing.

use std::pin::pin;
use std::task::Poll;

use highwater_proto::v1::{self, Acks};
use highwater_record::{BatchBuilder, Compression};
use highwater_types::{ErrorCode, TimestampMs};

use super::harness::*;

#[tokio::test]
async fn records_come_back_as_they_were_sent() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    for acks in [Acks::All, Acks::Leader, Acks::Unspecified] {
        let result = test.produce_to(tp, acks, batch(&["a", "b"])).await;
        assert_eq!(result.error, None);
        assert_eq!(result.leader_epoch, 0);
        assert_eq!(result.log_append_time_ms, -1);
    }
    let read = test.read(tp, 0).await;
    let values: Vec<&str> = read.iter().map(|(_, value)| value.as_str()).collect();
    assert_eq!(values, ["a", "b", "a", "b", "a", "b"]);
    assert_eq!(read.iter().map(|(offset, _)| *offset).collect::<Vec<_>>(), [0, 1, 2, 3, 4, 5]);
    assert_eq!(test.read(tp, 3).await.len(), 3);
}

#[tokio::test]
async fn acks_all_waits_for_every_in_sync_replica() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME, 2, 3], &[]).await, 0);
    let mut producer = test.producer().await;
    producer.send(produce_request(5, Acks::All, &[(tp, batch(&["a"]))])).await;
    eventually(|| test.log_end(tp) == 1).await;
    test.acknowledge(tp, 2, 1);
    producer.expect_no_response().await;
    assert_eq!(test.high_watermark(tp), 0);
    test.acknowledge(tp, 3, 1);
    let response = producer.next_response().await;
    assert_eq!((response.request_id, response.partitions[0].base_offset), (5, 0));
    assert_eq!(test.high_watermark(tp), 1);
}

#[tokio::test]
async fn acks_leader_waits_for_the_leaders_disk_only() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME, 2, 3], &[]).await, 0);
    let syncs = test.disk.sync_count();
    assert_eq!(test.produce_to(tp, Acks::Leader, batch(&["a"])).await.error, None);
    assert!(test.disk.sync_count() > syncs);
    assert_eq!(test.high_watermark(tp), 0);
}

#[tokio::test]
async fn records_with_acks_none_are_appended_and_get_no_response() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    let mut producer = test.producer().await;
    producer.send(produce_request(1, Acks::None, &[(tp, batch(&["a"]))])).await;
    producer.send(produce_request(2, Acks::All, &[(tp, batch(&["b"]))])).await;
    assert_eq!(producer.next_response().await.request_id, 2);
    assert_eq!(test.read(tp, 0).await.len(), 2);
}

#[tokio::test]
async fn requests_of_one_stream_are_appended_in_their_order_and_get_responses_as_they_finish() {
    let mut test = TestBroker::start().await;
    let slow = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    let fast = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    let mut producer = test.producer().await;
    producer.send(produce_request(1, Acks::All, &[(slow, batch(&["s"]))])).await;
    for id in 2..20 {
        producer.send(produce_request(id, Acks::All, &[(fast, batch(&[&id.to_string()]))])).await;
    }
    for id in 2..20 {
        assert_eq!(producer.next_response().await.request_id, id);
    }
    test.acknowledge(slow, 2, 1);
    assert_eq!(producer.next_response().await.request_id, 1);
    let values: Vec<String> = test.read(fast, 0).await.into_iter().map(|(_, value)| value).collect();
    assert_eq!(values, (2..20).map(|id| id.to_string()).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_request_for_several_partitions_gets_one_response_when_all_are_done() {
    let mut test = TestBroker::start().await;
    let alone = test.create_topic(2, &[ME], &[]).await;
    let replicated = test.create_topic(1, &[ME, 2], &[]).await;
    let unknown = highwater_types::TopicId::from_u128(99);
    let partitions = [
        (partition_of(alone, 0), batch(&["a"])),
        (partition_of(replicated, 0), batch(&["b"])),
        (partition_of(unknown, 0), batch(&["c"])),
        (partition_of(alone, 1), batch(&["d"])),
    ];
    let mut producer = test.producer().await;
    producer.send(produce_request(1, Acks::All, &partitions)).await;
    producer.expect_no_response().await;
    test.acknowledge(partition_of(replicated, 0), 2, 1);
    let response = producer.next_response().await;
    let codes: Vec<_> = response.partitions.iter().map(|p| p.error.as_ref().map(v1::Error::error_code)).collect();
    assert_eq!(codes, [None, None, Some(ErrorCode::UnknownTopicId), None]);
    assert_eq!(response.partitions[3].partition, 1);
}

#[tokio::test]
async fn with_too_few_in_sync_replicas_acks_all_is_rejected_and_nothing_is_written() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME, 2, 3], &[("min.insync.replicas", "2")]).await, 0);
    test.change(tp, |state| state.isr = vec![broker(ME)]).await;
    let result = test.produce_to(tp, Acks::All, batch(&["a"])).await;
    assert_eq!(error_code(&result.error), ErrorCode::NotEnoughReplicas);
    let error = result.error.unwrap();
    assert!(error.retriable && !error.outcome_unknown, "{error:?}");
    assert_eq!(test.log_end(tp), 0);
    // `acks=leader` does not need `min.insync.replicas`.
    assert_eq!(test.produce_to(tp, Acks::Leader, batch(&["b"])).await.error, None);
}

#[tokio::test]
async fn in_sync_replicas_lost_after_the_append_leave_the_outcome_unknown() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[("min.insync.replicas", "2")]).await, 0);
    let mut producer = test.producer().await;
    let mut asked = produce_request(1, Acks::All, &[(tp, batch(&["a"]))]);
    asked.timeout_ms = 150;
    producer.send(asked).await;
    eventually(|| test.log_end(tp) == 1).await;
    test.change(tp, |state| (state.isr, state.elr) = (vec![broker(ME)], vec![broker(2)])).await;
    let response = producer.next_response().await;
    let error = response.partitions[0].error.clone().unwrap();
    assert!(error.outcome_unknown, "{error:?}");
    // T14: nothing is committed while fewer than `min.insync.replicas` are in sync.
    assert_eq!(test.high_watermark(tp), 0);
}

#[tokio::test]
async fn a_timeout_says_that_the_outcome_is_unknown_and_the_records_may_still_commit() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    let mut producer = test.producer().await;
    let mut asked = produce_request(3, Acks::All, &[(tp, batch(&["a"]))]);
    asked.timeout_ms = 50;
    producer.send(asked).await;
    let response = producer.next_response().await;
    let error = response.partitions[0].error.clone().unwrap();
    assert_eq!(error_code(&response.partitions[0].error), ErrorCode::RequestTimedOut);
    assert!(error.outcome_unknown && error.retriable);
    test.acknowledge(tp, 2, 1);
    assert_eq!(test.high_watermark(tp), 1);
    producer.expect_no_response().await;
}

#[tokio::test]
async fn each_kind_of_invalid_request_has_its_own_error_code_and_writes_nothing() {
    let mut test = TestBroker::start().await;
    let topic = test.create_topic(1, &[ME], &[("max.message.bytes", "2000")]).await;
    let elsewhere = test.create_topic(1, &[2, 3], &[]).await;
    let tp = partition_of(topic, 0);
    let good = batch(&["a"]);
    let mut flipped = good.to_vec();
    *flipped.last_mut().unwrap() ^= 1;
    let mut old_magic = good.to_vec();
    old_magic[16] = 1;
    let mut miscounted = good.to_vec();
    miscounted[57..61].copy_from_slice(&2_i32.to_be_bytes());
    let cut = good.slice(..good.len() - 1);
    let large = "x".repeat(3_000);
    let mut control = BatchBuilder::new(Compression::None, None);
    control.append(TimestampMs::new(i64::MAX), None, Some(b"v"), &[]).unwrap();
    let cases = [
        (partition_of(highwater_types::TopicId::from_u128(1), 0), good.clone(), ErrorCode::UnknownTopicId),
        (partition_of(topic, 1), good.clone(), ErrorCode::UnknownPartition),
        (partition_of(elsewhere, 0), good.clone(), ErrorCode::NotLeader),
        (tp, flipped.into(), ErrorCode::CorruptBatch),
        (tp, old_magic.into(), ErrorCode::CorruptBatch),
        (tp, miscounted.into(), ErrorCode::CorruptBatch),
        (tp, cut, ErrorCode::CorruptBatch),
        (tp, batch(&[&large]), ErrorCode::BatchTooLarge),
        (tp, bytes::Bytes::new(), ErrorCode::InvalidRequest),
        // A valid batch is not written if another one in the request is invalid.
        (tp, [good.as_ref(), &batch(&[&large])].concat().into(), ErrorCode::BatchTooLarge),
    ];
    for (at, records, code) in cases {
        let result = test.produce_to(at, Acks::All, records).await;
        assert_eq!(error_code(&result.error), code);
        let error = result.error.unwrap();
        assert!(!error.outcome_unknown, "{error:?}");
        assert!(error.message.len() > 20, "{error:?}");
    }
    assert_eq!(test.log_end(tp), 0);
}

#[tokio::test]
async fn a_rejection_names_the_batch_and_the_records_at_fault() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME], &[("cleanup.policy", "compact")]).await, 0);
    let keyed = |keys: &[Option<&[u8]>]| {
        let mut builder = BatchBuilder::new(Compression::None, None);
        for key in keys {
            builder.append(TimestampMs::new(1_000), *key, Some(b"v"), &[]).unwrap();
        }
        builder.build().unwrap()
    };
    let sound = keyed(&[Some(b"a")]);
    let at_fault = keyed(&[Some(b"b"), None, Some(b"c"), None]);
    let result = test.produce_to(tp, Acks::All, [&sound[..], &at_fault, &sound].concat().into()).await;
    assert!(result.error.is_some_and(|error| !error.outcome_unknown));
    let fault = result.fault.unwrap();
    assert_eq!(fault.position, sound.len() as u64);
    assert_eq!(fault.records.iter().map(|record| record.index).collect::<Vec<_>>(), [1, 3]);
    assert!(fault.records[0].message.contains("no key"), "{}", fault.records[0].message);
    assert_eq!(test.log_end(tp), 0, "nothing is written");
}

/// `max.message.bytes` limits a batch as it is sent, and `limits.decompressed_bytes_max` its decompressed size.
#[tokio::test]
async fn a_compressed_record_may_decompress_to_more_than_max_message_bytes() {
    let disk = highwater_storage::sim::SimDisk::new(1);
    let mut test = TestBroker::start_with(disk, |config| config.limits.decompressed_bytes_max = 8 << 20).await;
    let tp = partition_of(test.create_topic(1, &[ME], &[("max.message.bytes", "2000")]).await, 0);
    for (length, rejected) in [(10_000, None), (5 << 20, None), (9 << 20, Some(ErrorCode::RecordTooLarge))] {
        let mut builder = BatchBuilder::new(Compression::Zstd, None);
        builder.append(TimestampMs::new(1), None, Some(&vec![0; length]), &[]).unwrap();
        let records = builder.build().unwrap();
        assert!(records.len() < 2_000);
        let result = test.produce_to(tp, Acks::All, records).await;
        assert_eq!(result.error.as_ref().map(v1::Error::error_code), rejected, "{length} bytes");
    }
    assert_eq!(test.log_end(tp), 2);
}

/// Creates a request with a batch for each of several partitions. Each batch decompresses to 8 MB.
async fn large_request(test: &mut TestBroker, partitions: u32) -> highwater_broker::produce::ProduceRequest {
    let topic = test.create_topic(partitions, &[ME], &[]).await;
    let mut builder = BatchBuilder::new(Compression::Zstd, None);
    for _ in 0..10 {
        builder.append(TimestampMs::new(1), None, Some(&[0; 800_000]), &[]).unwrap();
    }
    let records = builder.build().unwrap();
    let to = (0..partitions).map(|index| highwater_broker::produce::ProduceTo {
        partition: partition_of(topic, index),
        leader_epoch: highwater_types::LeaderEpoch::NONE,
        records: records.clone(),
        may_keep: false,
    });
    let token = 1;
    let transaction = None;
    let partitions = to.collect();
    highwater_broker::produce::ProduceRequest {
        token,
        caller: highwater_broker::access::Caller::local(),
        arrived: tokio::time::Instant::now(),
        acks: highwater_broker::produce::Acks::All,
        transaction,
        partitions,
    }
}

#[tokio::test]
async fn large_batches_are_decompressed_one_at_a_time_and_other_tasks_get_their_turns() {
    let mut test = TestBroker::start().await;
    let one = large_request(&mut test, 2).await;
    let other = large_request(&mut test, 1).await;
    let tps: Vec<_> = one.partitions.iter().chain(&other.partitions).map(|to| to.partition).collect();
    let records = &test.parts.records;
    let (responses, mut responded) = tokio::sync::mpsc::unbounded_channel();
    let one = records.produce(one, None, &responses);
    let other = records.produce(other, None, &responses);
    let mut others = pin!(async { tokio::join!(one, other) });
    let mut turns = 0;
    let mut done = Vec::new();
    while futures::poll!(others.as_mut()).is_pending() {
        turns += 1;
        for &tp in &tps {
            if test.log_end(tp) == 10 && !done.contains(&tp) {
                done.push(tp);
            }
        }
        assert!(turns < 100);
    }
    assert!(turns >= 16, "only {turns} turns while 24 MB were decompressed");
    assert_eq!(done, [tps[0], tps[2]], "the requests take turns after each batch, so {:?} is last", tps[1]);
    for _ in 0..2 {
        assert!(responded.recv().await.unwrap().results.iter().all(|(_, result)| result.is_ok()));
    }
    assert!(tps.iter().all(|&tp| test.log_end(tp) == 10));
}

#[tokio::test]
async fn many_large_batches_from_one_address_do_not_hold_up_that_of_another() {
    let mut test = TestBroker::start().await;
    let mut requests = Vec::new();
    for (token, host) in (0..).zip([9, 9, 9, 1]) {
        let mut request = large_request(&mut test, 1).await;
        (request.token, request.caller.address) = (token, Some([10, 0, 0, host].into()));
        requests.push(request);
    }
    let (responses, _responded) = tokio::sync::mpsc::unbounded_channel();
    let checked = parking_lot::Mutex::new(Vec::new());
    let produce = async |request: highwater_broker::produce::ProduceRequest| {
        let token = request.token;
        test.parts.records.produce(request, None, &responses).await;
        checked.lock().push(token);
    };
    soon(futures::future::join_all(requests.into_iter().map(produce))).await;
    assert_eq!(*checked.lock(), [0, 3, 1, 2]);
}

#[tokio::test]
async fn a_request_that_is_dropped_during_its_checks_writes_nothing_and_frees_its_permit() {
    let mut test = TestBroker::start().await;
    let asked = large_request(&mut test, 1).await;
    let tp = asked.partitions[0].partition;
    let (responses, mut responded) = tokio::sync::mpsc::unbounded_channel();
    let budget = std::sync::Arc::new(tokio::sync::Semaphore::new(1));
    let permit = budget.clone().try_acquire_owned().unwrap();
    {
        let mut produced = pin!(test.parts.records.produce(asked, Some(permit), &responses));
        assert!(matches!(futures::poll!(produced.as_mut()), Poll::Pending));
        assert_eq!(budget.available_permits(), 0);
    }
    assert_eq!((budget.available_permits(), test.log_end(tp)), (1, 0));
    assert!(responded.recv().await.unwrap().results[0].1.is_err(), "the outcome is unknown");
}

#[tokio::test]
async fn a_broker_that_does_not_lead_names_the_leader_and_its_address() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[2, ME], &[]).await, 0);
    let result = test.produce_to(tp, Acks::All, batch(&["a"])).await;
    let leader = result.error.unwrap().leader.unwrap();
    assert_eq!((leader.node_id, leader.host.as_str(), leader.port, leader.leader_epoch), (2, "host-2", 9002, 0));
}

#[tokio::test]
async fn requests_in_an_older_or_newer_leader_epoch_are_rejected() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    test.change(tp, |state| state.leadership = Some(broker(2)).into()).await;
    test.change(tp, |state| state.leadership = Some(broker(ME)).into()).await;
    for (epoch, code) in [(1, ErrorCode::FencedLeaderEpoch), (3, ErrorCode::UnknownLeaderEpoch)] {
        let mut asked = produce_request(1, Acks::Leader, &[(tp, batch(&["a"]))]);
        asked.partitions[0].leader_epoch = epoch;
        assert_eq!(error_code(&test.produce(asked).await.partitions[0].error), code);
    }
    let mut asked = produce_request(1, Acks::Leader, &[(tp, batch(&["a"]))]);
    asked.partitions[0].leader_epoch = 2;
    assert_eq!(test.produce(asked).await.partitions[0].error, None);
}

#[tokio::test]
async fn a_malformed_request_is_rejected_as_a_whole_and_the_stream_continues() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    let mut producer = test.producer().await;
    let mut short_id = produce_request(1, Acks::All, &[(tp, batch(&["a"])), (tp, batch(&["b"]))]);
    short_id.partitions[1].topic_id = bytes::Bytes::from_static(b"short");
    producer.send(short_id).await;
    let response = producer.next_response().await;
    assert_eq!((response.request_id, error_code(&response.error)), (1, ErrorCode::InvalidRequest));
    let mut unknown_acks = produce_request(2, Acks::All, &[(tp, batch(&["a"]))]);
    unknown_acks.acks = 77;
    producer.send(unknown_acks).await;
    assert_eq!(error_code(&producer.next_response().await.error), ErrorCode::InvalidRequest);
    producer.send(produce_request(3, Acks::All, &[])).await;
    assert_eq!(producer.next_response().await, v1::ProduceResponse { request_id: 3, ..Default::default() });
    producer.send(produce_request(4, Acks::All, &[(tp, batch(&["c"]))])).await;
    assert_eq!(producer.next_response().await.partitions[0].base_offset, 0, "nothing was written before");
}

#[tokio::test]
async fn with_log_append_time_records_get_the_leaders_timestamp() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME], &[("message.timestamp.type", "LogAppendTime")]).await, 0);
    let result = test.produce_to(tp, Acks::All, batch(&["a"])).await;
    assert!(result.log_append_time_ms > 1_000_000_000_000);
    let response = test.fetch(tp, 0).await;
    let batches = highwater_record::split(response.partitions[0].records.clone()).unwrap();
    assert_eq!(batches[0].header().max_timestamp.get(), result.log_append_time_ms);
}

/// Beyond the limit, the broker does not read from the stream. It continues when responses free memory.
#[tokio::test]
async fn the_pending_bytes_of_one_stream_are_limited() {
    let disk = highwater_storage::sim::SimDisk::new(1);
    let mut test = TestBroker::start_with(disk, |config| config.limits.produce_stream_bytes_max = 4_000).await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    let mut producer = test.producer().await;
    let value = "x".repeat(1_000);
    for id in 0..8 {
        producer.send(produce_request(id, Acks::All, &[(tp, batch(&[&value]))])).await;
    }
    eventually(|| test.log_end(tp) >= 3).await;
    for offset in 1..=8 {
        eventually(|| test.log_end(tp) >= offset).await;
        // Three requests fill the limit. So at most three are stored and still pending, whenever this is checked.
        let responded = offset - 1;
        assert!(test.log_end(tp) <= responded + 3, "{} stored and {responded} responded", test.log_end(tp));
        test.acknowledge(tp, 2, offset);
        assert_eq!(producer.next_response().await.request_id, offset as u64 - 1);
    }
}

#[tokio::test]
async fn the_pending_bytes_of_all_streams_are_limited_and_one_larger_request_still_passes() {
    let disk = highwater_storage::sim::SimDisk::new(1);
    let mut test = TestBroker::start_with(disk, |config| config.limits.produce_bytes_max = 4 << 10).await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    let mut first = test.producer().await;
    let mut second = test.producer().await;
    let large = "x".repeat(20_000);
    first.send(produce_request(1, Acks::All, &[(tp, batch(&[&large]))])).await;
    eventually(|| test.log_end(tp) == 1).await;
    second.send(produce_request(2, Acks::All, &[(tp, batch(&["b"]))])).await;
    second.expect_no_response().await;
    assert_eq!(test.log_end(tp), 1, "the second request waits for its share of the budget");
    test.acknowledge(tp, 2, 1);
    assert_eq!(first.next_response().await.request_id, 1);
    eventually(|| test.log_end(tp) == 2).await;
    test.acknowledge(tp, 2, 2);
    assert_eq!(second.next_response().await.request_id, 2);
}

#[tokio::test]
async fn a_client_that_ends_its_requests_still_gets_its_responses() {
    let mut test = TestBroker::start().await;
    let tp = partition_of(test.create_topic(1, &[ME, 2], &[]).await, 0);
    let mut producer = test.producer().await;
    producer.send(produce_request(1, Acks::All, &[(tp, batch(&["a"]))])).await;
    producer.end_requests();
    eventually(|| test.log_end(tp) == 1).await;
    test.acknowledge(tp, 2, 1);
    assert_eq!(producer.next_response().await.request_id, 1);
    assert!(producer.ended().await);
}
