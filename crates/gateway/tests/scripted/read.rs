//! Tests of the call `Read`.

use highwater_client::ErrorCode;
use highwater_proto::{error_from_status, v1};

use crate::fake::{OnFetch, soon};
use crate::subscribe::TestGateway;

fn request(partitions: Vec<v1::PartitionStart>) -> v1::ReadRequest {
    v1::ReadRequest { topic: "t".to_owned(), partitions, ..Default::default() }
}

async fn read(test: &TestGateway, start: v1::PartitionStart) -> Result<Vec<v1::ReadRecord>, ErrorCode> {
    let code = |status| error_from_status(&status).error_code();
    let mut responses = soon(test.connect().await.read(request(vec![start]))).await.map_err(code)?.into_inner();
    let mut records = Vec::new();
    while let Some(response) = soon(responses.message()).await.map_err(code)? {
        records.extend(response.records);
    }
    Ok(records)
}

fn after(record: &v1::ReadRecord) -> v1::PartitionStart {
    v1::PartitionStart {
        partition: record.partition,
        start: Some(v1::ReadStart { at: Some(v1::read_start::At::Offset(record.offset + 1)) }),
        topic_id: record.topic_id.clone(),
        leader_epoch: Some(record.leader_epoch),
    }
}

pub(super) fn stalls(report: &v1::StallReport) -> Vec<(u32, ErrorCode)> {
    report.partitions.iter().map(|stall| (stall.partition, stall.error.as_ref().unwrap().error_code())).collect()
}

#[tokio::test]
async fn a_resumed_read_notices_a_truncation_and_a_recreated_topic() {
    let test = TestGateway::new(1).await;
    let records = read(&test, v1::PartitionStart::default()).await.unwrap();
    assert_eq!(read(&test, after(&records[41])).await.unwrap(), records[42..]);
    let sent =
        |request: &v1::FetchRequest| (request.partitions[0].fetch_offset, request.partitions[0].last_fetched_epoch);
    assert!(test.fake.lock().fetched.iter().any(|(_, request)| sent(request) == (42, 5)));
    assert_eq!(read(&test, after(&records[99])).await, Ok(vec![]));

    // The position is the end of the log, so only the leader can tell that the records before it are other ones.
    test.fake.on_fetch(vec![OnFetch::Diverge { leader_epoch: 5, end_offset: 50 }; 10]);
    assert_eq!(read(&test, after(&records[99])).await, Err(ErrorCode::LogTruncated));
    let of_predecessor = v1::PartitionStart { topic_id: vec![9; 16].into(), partition: 7, ..after(&records[41]) };
    assert_eq!(read(&test, of_predecessor).await, Err(ErrorCode::UnknownTopicId));
}

#[tokio::test]
async fn a_read_returns_the_healthy_partitions_and_reports_the_one_without_a_leader() {
    let test = TestGateway::new(2).await;
    test.fake.change_leader("t", 1, None);
    assert_eq!(read(&test, v1::PartitionStart::default()).await.unwrap().len(), 100);
    let all = v1::ReadRequest { report_stalls: true, ..request(Vec::new()) };
    let mut responses = soon(test.connect().await.read(all)).await.unwrap().into_inner();
    let mut count = 0;
    while let Some(response) = soon(responses.message()).await.unwrap() {
        count += response.records.len();
        if let Some(report) = response.stalls.filter(|report| !report.partitions.is_empty()) {
            assert_eq!(stalls(&report), [(1, ErrorCode::LeaderNotAvailable)]);
            assert_eq!(count, 100);
            test.fake.change_leader("t", 1, Some(1));
        }
    }
    assert_eq!(count, 200);
}

/// Reads to the end, and puts the last token into the request. Returns partitions and offsets, sorted.
async fn resume(test: &TestGateway, request: &mut v1::ReadRequest) -> Result<Vec<(u32, i64)>, ErrorCode> {
    let code = |status| error_from_status(&status).error_code();
    let mut responses = soon(test.connect().await.read(request.clone())).await.map_err(code)?.into_inner();
    let mut records = Vec::new();
    while let Some(response) = soon(responses.message()).await.map_err(code)? {
        records.extend(response.records.iter().map(|record| (record.partition, record.offset)));
        request.resume_token = response.resume_token;
    }
    records.sort_unstable();
    Ok(records)
}

#[tokio::test]
async fn a_read_from_the_end_is_resumed_with_added_partitions_and_not_in_another_topic() {
    let test = TestGateway::new(1).await;
    let start = Some(v1::ReadStart { at: Some(v1::read_start::At::Latest(true)) });
    let mut request = v1::ReadRequest { start, ..request(Vec::new()) };
    assert_eq!(resume(&test, &mut request).await, Ok(vec![]));
    {
        let mut state = test.fake.lock();
        let partitions = &mut state.topics.get_mut("t").unwrap().partitions;
        partitions.push(v1::PartitionInfo { partition: 1, ..partitions[0].clone() });
    }
    test.fake.publish();
    for partition in 0..2 {
        test.fake.with_log("t", partition, |log| log.append_values(&["meanwhile"]));
    }
    // The read waits until the gateway knows the new partition.
    read(&test, v1::PartitionStart { partition: 1, ..Default::default() }).await.unwrap();
    assert_eq!(resume(&test, &mut request).await, Ok(vec![(0, 100), (1, 0)]));
    assert_eq!(resume(&test, &mut request).await, Ok(vec![]));
    test.fake.create_topic("other", &[1, 1]);
    request.topic = "other".to_owned();
    assert_eq!(resume(&test, &mut request).await, Err(ErrorCode::UnknownTopicId));
}

#[tokio::test]
async fn pages_have_each_record_once_also_if_the_log_grows_during_a_read() {
    let test = TestGateway::new(2).await;
    let mut request = v1::ReadRequest { records_max: 33, ..request(Vec::new()) };
    let mut records = Vec::new();
    let grow = async {
        for _ in 0..100 {
            test.fake.with_log("t", 0, |log| log.append_values(&["new"]));
            tokio::task::yield_now().await;
        }
    };
    let read = async {
        while records.len() < 300 {
            records.extend(resume(&test, &mut request).await.unwrap());
        }
    };
    soon(futures::future::join(grow, read)).await;
    records.sort_unstable();
    assert!(records.into_iter().eq((0..200).map(|offset| (0, offset)).chain((0..100).map(|offset| (1, offset)))));
}
