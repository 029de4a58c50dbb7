//! Tests of publishers with an id.

use highwater_client::ErrorCode;
use highwater_gateway::GatewayLimits;
use highwater_proto::{error_from_status, v1};

use crate::fake::{OnProduce, error, soon, until};
use crate::permissions::publish;
use crate::subscribe::TestGateway;

/// Starts a gateway that keeps one session, with the empty topic `orders`.
async fn gateway(partitions: usize) -> TestGateway {
    let test = TestGateway::with_limits(1, GatewayLimits { publishers_max: 1, ..GatewayLimits::default() }).await;
    test.fake.create_topic("orders", &vec![1; partitions]);
    test
}

fn numbered(sequence: u64) -> v1::PublishRequest {
    let record = v1::PublishRecord { value: Some(sequence.to_string().into()), ..Default::default() };
    v1::PublishRequest { sequence, records: vec![record], ..publish("orders", "shop") }
}

async fn call(test: &TestGateway, request: v1::PublishRequest) -> Result<v1::PublishResponse, ErrorCode> {
    let response = soon(test.connect().await.publish(request)).await;
    response.map(tonic::Response::into_inner).map_err(|status| error_from_status(&status).error_code())
}

async fn is_duplicate(test: &TestGateway, sequence: u64) -> Result<bool, ErrorCode> {
    call(test, numbered(sequence)).await.map(|response| response.is_duplicate)
}

/// Makes the gateway forget the publisher's session, as a restart does.
async fn evict_session(test: &TestGateway) {
    call(test, publish("t", "other")).await.unwrap();
}

#[tokio::test]
async fn a_failed_first_request_is_not_overtaken_on_its_stream() {
    let test = gateway(1).await;
    test.fake.on_produce([OnProduce::Reject(error(ErrorCode::BatchTooLarge))]);
    let requests = tokio_stream::iter([4, 5, 6, 4, 5, 6].map(numbered));
    let mut responses = test.connect().await.publish_stream(requests).await.unwrap().into_inner();
    let mut codes = Vec::new();
    while let Some(response) = soon(responses.message()).await.unwrap() {
        codes.extend(response.error.map(|error| error.error_code()));
    }
    assert_eq!(test.fake.values("orders", 0), ["4", "5", "6"]);
    assert_eq!(codes, [ErrorCode::BatchTooLarge, ErrorCode::OutOfOrderSequence, ErrorCode::OutOfOrderSequence]);
}

#[tokio::test]
async fn a_request_below_the_first_stored_one_is_not_a_duplicate() {
    let test = gateway(1).await;
    for sequence in [2, 3] {
        assert_eq!(is_duplicate(&test, sequence).await, Ok(false));
        assert_eq!(is_duplicate(&test, 1).await, Err(ErrorCode::OutOfOrderSequence));
        evict_session(&test).await;
        assert_eq!(is_duplicate(&test, 2).await, Ok(true));
    }
}

#[tokio::test]
async fn other_records_under_a_used_number_are_rejected_and_the_last_number_can_be_asked_for() {
    let test = gateway(1).await;
    let last_sequence = async || {
        let request = v1::GetPublisherRequest { topic: "orders".to_owned(), publisher_id: "shop".to_owned() };
        soon(test.connect().await.get_publisher(request)).await.unwrap().into_inner().last_sequence
    };
    assert_eq!(last_sequence().await, 0);
    for sequence in [1, 2] {
        assert_eq!(is_duplicate(&test, sequence).await, Ok(false));
    }
    for sequence in [1, 2] {
        let other = v1::PublishRequest { sequence, ..numbered(7) };
        assert_eq!(call(&test, other).await, Err(ErrorCode::OutOfOrderSequence));
    }
    assert_eq!(last_sequence().await, 2);
    assert_eq!(is_duplicate(&test, 3).await, Ok(false));
    assert_eq!(test.fake.values("orders", 0), ["1", "2", "3"]);
}

#[tokio::test]
async fn requests_to_a_deleted_topic_are_not_duplicates_in_its_successor() {
    let test = gateway(1).await;
    assert_eq!(is_duplicate(&test, 1).await, Ok(false));
    test.fake.delete_topic("orders");
    test.fake.create_topic("orders", &[1]);
    // Once the gateway knows a later topic, it knows the successor too.
    test.fake.create_topic("later", &[1]);
    call(&test, publish("later", "")).await.unwrap();
    assert_eq!(is_duplicate(&test, 1).await, Ok(false));
    assert_eq!(test.fake.values("orders", 0), ["1"]);
}

#[tokio::test]
async fn a_request_that_another_broker_has_stored_is_a_duplicate_for_a_fenced_session() {
    let test = gateway(1).await;
    assert_eq!(is_duplicate(&test, 1).await, Ok(false));
    {
        let coordination = &mut test.fake.lock().coordination;
        coordination.transactions.values_mut().for_each(|transactions| transactions.epoch += 1);
        let committed = coordination.groups.values_mut().flat_map(|group| group.committed.values_mut());
        committed.for_each(|committed| committed.offset = 2);
    }
    // The stored digest is that of the first request's records.
    assert!(call(&test, v1::PublishRequest { sequence: 2, ..numbered(1) }).await.unwrap().is_duplicate);
}

#[tokio::test]
async fn the_repetition_of_a_large_request_names_no_wrong_partition() {
    let test = gateway(3).await;
    let mut request = numbered(1);
    request.records.push(v1::PublishRecord { partition: Some(2), ..Default::default() });
    let keyed = |key: u32| v1::PublishRecord { key: Some(key.to_string().into()), ..Default::default() };
    request.records.extend((0..500).map(keyed));
    let partitions = async || {
        let results = call(&test, request.clone()).await.unwrap().results;
        results.iter().map(|result| (!result.partition_unknown).then_some(result.partition)).collect::<Vec<_>>()
    };
    let first = partitions().await;
    evict_session(&test).await;
    let again = partitions().await;
    assert_eq!((again[0], &again[1..]), (None, &first[1..]));
    call(&test, numbered(2)).await.unwrap();
    assert_eq!(partitions().await[..3], [None, Some(2), None]);
}

#[tokio::test]
async fn a_publisher_that_the_cluster_has_forgotten_begins_again() {
    let test = gateway(1).await;
    assert_eq!(is_duplicate(&test, 1).await, Ok(false));
    test.fake.lock().coordination.groups.clear();
    assert_eq!(is_duplicate(&test, 1).await, Ok(false));
}

#[tokio::test]
async fn a_sequence_without_a_publisher_id_is_rejected() {
    let request = v1::PublishRequest { publisher_id: String::new(), ..numbered(1) };
    assert_eq!(call(&gateway(1).await, request).await, Err(ErrorCode::InvalidRequest));
}

#[tokio::test]
async fn a_request_waits_only_once_for_missing_partitions() {
    let records = (1..2_000).map(|partition| v1::PublishRecord { partition: Some(partition), ..Default::default() });
    let request = v1::PublishRequest { records: records.collect(), ..publish("orders", "") };
    assert_eq!(call(&gateway(1).await, request).await, Err(ErrorCode::UnknownPartition));
}

#[tokio::test]
async fn a_client_gets_only_its_share_of_the_memory_for_requests_with_or_without_compression() {
    for is_compressed in [true, false] {
        let limits = GatewayLimits { request_bytes_max: 8 << 20, ..GatewayLimits::default() };
        let test = TestGateway::with_limits(1, limits).await;
        test.fake.change_leader("t", 0, None);
        let record = v1::PublishRecord { value: Some(vec![0; 200_000].into()), ..Default::default() };
        let request = v1::PublishRequest { records: vec![record], ..publish("t", "") };
        let mut client = test.connect().await;
        if is_compressed {
            client = client.send_compressed(tonic::codec::CompressionEncoding::Gzip);
        }
        let call = |_| {
            let (mut client, request) = (client.clone(), request.clone());
            Box::pin(async move { client.publish(request).await })
        };
        let (first, ..) = soon(futures::future::select_all((0..40).map(call))).await;
        assert_eq!(error_from_status(&first.unwrap_err()).error_code(), ErrorCode::Throttled);
    }
}

#[tokio::test]
async fn a_cancelled_stream_gives_up_its_request() {
    let test = gateway(2).await;
    test.fake.change_leader("orders", 1, None);
    let records = [0, 1].map(|partition| v1::PublishRecord { partition: Some(partition), ..Default::default() });
    let request = v1::PublishRequest { records: records.to_vec(), ..numbered(1) };
    let responses = test.connect().await.publish_stream(tokio_stream::once(request)).await.unwrap();
    until("one record is written", || test.fake.with_log("orders", 0, |log| log.end() == 1)).await;
    drop(responses);
    until("its transaction has a marker", || test.fake.with_log("orders", 0, |log| log.end() == 2)).await;
}
