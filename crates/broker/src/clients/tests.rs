use highwater_diagnostics::RepeatedFetch;
use highwater_replica::testing::batch;
use highwater_types::{PartitionId, TopicId};
use tokio::time::advance;

use super::*;

const TP: TopicPartition = TopicPartition::new(TopicId::from_u128(1), PartitionId::new(0));

fn caller(client_id: &str) -> Caller {
    Caller { client_id: client_id.into(), address: Some([10, 0, 0, 7].into()), is_node: false, ..Caller::local() }
}

fn fetch(connection: &ClientConnection, offsets: &[i64]) {
    offsets.iter().for_each(|offset| connection.note_fetched(TP, Offset::new(*offset), &[batch(&["a"])]));
}

fn fetches_of(clients: &Clients, client_id: &str, from: i64) -> Fetches {
    let member = Some((client_id.to_owned(), "/10.0.0.7".to_owned()));
    let inspection =
        Inspection { partition: TP, from: Offset::new(from), with_keys: false, member, former_members: vec![] };
    clients.fetches(&[inspection])[0]
}

#[tokio::test(start_paused = true)]
async fn connections_with_the_same_name_are_one_client_and_nodes_are_none() {
    let clients = Clients::default();
    let records = [batch(&["a", "b"]), batch(&["c"])].concat();
    let open =
        [caller("app"), caller("app"), Caller::local()].map(|caller| clients.connect(&caller, "librdkafka 2.16"));
    open.iter().for_each(|connection| connection.note_produced(&records));
    advance(Duration::from_secs(2)).await;
    let [report] = &clients.report(TimestampMs::new(0))[..] else { panic!("there is one client") };
    assert_eq!((&*report.name.client_id, &*report.software, report.connections), ("app", "librdkafka 2.16", 2));
    let rates = ClientRates { bytes_in: records.len() as f64, records_in: 3.0, batches_in: 2.0, bytes_out: 0.0 };
    assert_eq!((report.rates, report.new_connections), (rates, 2));
    drop(open);
    for _ in 0..2 {
        clients.sample();
        advance(RATE_SPAN).await;
    }
    assert_eq!(clients.report(TimestampMs::new(0)), []);
}

#[tokio::test(start_paused = true)]
async fn restarts_and_seeks_to_the_same_offset_add_up_and_other_clients_do_not_count() {
    let clients = Clients::default();
    fetch(&clients.connect(&caller("app"), ""), &[5, 9, 12]);
    fetch(&clients.connect(&caller("other"), ""), &[5, 5, 5, 5, 5]);
    assert_eq!(fetches_of(&clients, "app", 5).repeated, None);
    advance(Duration::from_secs(7)).await;
    fetch(&clients.connect(&caller("app"), ""), &[5, 9, 5]);
    advance(Duration::from_secs(1)).await;
    let first_ago = Duration::from_secs(8);
    let last_ago = Duration::from_secs(1);
    let repeated = Some(RepeatedFetch { offset: Offset::new(5), times: 3, first_ago, last_ago });
    assert_eq!(
        fetches_of(&clients, "app", 5),
        Fetches { idle_for: Some(last_ago), received_below: Some(Offset::new(1)), repeated, out_of_range: None }
    );
    assert_eq!(fetches_of(&clients, "app", 6).repeated, None, "the group has committed that record");
}

#[tokio::test(start_paused = true)]
async fn a_response_without_a_batch_is_no_delivery() {
    let clients = Clients::default();
    let connection = clients.connect(&caller("app"), "");
    (0..3).for_each(|_| connection.note_fetched(TP, Offset::new(5), &[Bytes::new()]));
    assert_eq!(fetches_of(&clients, "app", 5), Fetches::default());
    fetch(&connection, &[5]);
    assert_eq!(fetches_of(&clients, "app", 5).repeated, None);
}

#[tokio::test(start_paused = true)]
async fn a_pause_ends_a_series_of_transient_errors_and_not_one_of_other_errors() {
    let clients = Clients::default();
    for _ in 0..3 {
        advance(Duration::from_secs(20)).await;
        for code in [ErrorCode::NotCoordinator, ErrorCode::FencedInstanceId, ErrorCode::GroupNotAuthorized] {
            clients.note_error(&caller("app"), code, ResourceKind::Group, "g", &"no");
        }
    }
    let rejections = clients.report(TimestampMs::new(60_000)).remove(0).rejections;
    let series: Vec<_> = rejections.iter().map(|series| (series.code, series.times, series.first_at.get())).collect();
    assert_eq!(series, [(ErrorCode::FencedInstanceId, 3, 20_000), (ErrorCode::NotCoordinator, 1, 60_000)]);
}

#[tokio::test(start_paused = true)]
async fn made_up_names_take_bounded_memory_and_push_out_no_connected_client() {
    let clients = Clients::default();
    let _open = clients.connect(&caller("app"), "");
    (0..3 * CLOSED_MAX).for_each(|number| fetch(&clients.connect(&caller(&number.to_string()), ""), &[0]));
    clients.sample();
    assert_eq!((clients.by_name.lock().len(), clients.reads.load(Ordering::Relaxed)), (CLOSED_MAX + 1, CLOSED_MAX));
    advance(2 * CLOSED_AGE_MAX).await;
    clients.sample();
    assert_eq!((clients.by_name.lock().len(), clients.reads.load(Ordering::Relaxed)), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn requests_of_both_protocols_add_up_by_api_also_after_a_long_silence() {
    let clients = Clients::default();
    let counter = clients.request_counter(&caller("app"), "");
    counter.add("ListOffsets", 1000);
    for pause in [2 * CLOSED_AGE_MAX, RATE_SPAN] {
        advance(pause).await;
        clients.sample();
    }
    assert_eq!(clients.report(TimestampMs::new(0)), []);
    counter.add("Fetch", 59);
    clients.connect(&caller("app"), "").note_request("Fetch");
    let requests = clients.report(TimestampMs::new(0)).remove(0).requests;
    assert_eq!(requests, Some([("Fetch".to_owned(), 2.0)].into()));
}

#[test]
fn apis_beyond_the_limit_share_a_counter() {
    let counters = ApiCounters::default();
    highwater_proto::CLIENT_METHODS[..requests::APIS_MAX + 3].iter().for_each(|api| counters.add(api, 1));
    let rates = counters.rates_since(&[], 1.0);
    assert_eq!((rates.len(), rates.get(OTHER_APIS)), (requests::APIS_MAX + 1, Some(&3.0)));
}
