//! Requests that are rejected or slow, and limits that come near.

use std::time::Duration;

use highwater_diagnostics::*;
use highwater_types::ErrorCode;

use super::fixture::{Fixture, ago, b};

const NOTHING: [&str; 0] = [];

fn with_errors(code: ErrorCode, topic: &str, times: u64, first: i64, last: i64) -> Fixture {
    let kind = ResourceKind::Topic;
    let resource = topic.to_owned();
    let reason = "it is wrong".to_owned();
    let rejection = Rejection { code, kind, resource, reason, times, first_at: ago(first), last_at: ago(last) };
    let name = ClientName { client_id: "shop".to_owned(), principal: String::new(), address: "10.0.0.9".to_owned() };
    let mut fixture = Fixture::with_payments();
    fixture.broker(1).clients = vec![ClientReport { name, rejections: vec![rejection], ..ClientReport::default() }];
    fixture
}

fn median(above_ms: u64, usual_ms: u64) -> Option<Median> {
    let ms = Duration::from_millis;
    Some(Median { above: ms(above_ms), within: ms(2 * above_ms), usual: ms(usual_ms) })
}

#[test]
fn every_error_that_lasts_is_a_finding_and_none_gets_all_is_well() {
    for code in ErrorCode::ALL {
        let fixture = with_errors(*code, "payment", 50, 40, 1);
        fixture.assert_says("requests_rejected: A client (client id `shop`) at 10.0.0.9");
        assert!(summary(&find(&fixture.report), &Subject::Cluster, &fixture.report).starts_with("A client"));
    }
    with_errors(ErrorCode::BatchTooLarge, "payments", 1, 5, 5)
        .assert_says("raise the topic's `max.message.bytes` from");
    with_errors(ErrorCode::UnknownTopic, "payment", 9, 15, 1)
        .assert_says("It may mean `payments`.\n  highwater client list");
    with_errors(ErrorCode::UnknownTopic, "audit", 9, 15, 1).assert_says("highwater topic create audit");
}

#[test]
fn nobody_is_advised_to_create_an_internal_topic() {
    let texts = with_errors(ErrorCode::UnknownTopic, highwater_types::GROUPS_TOPIC, 9, 15, 1).texts();
    assert!(matches!(&texts[..], [text] if !text.contains("topic create")), "{texts:#?}");
}

#[test]
fn errors_that_end_by_themselves_are_no_finding() {
    assert_eq!(with_errors(ErrorCode::NotLeader, "payments", 5000, 8, 1).texts(), NOTHING, "a failover");
    assert_eq!(with_errors(ErrorCode::NotLeader, "payments", 5000, 60, 9).texts(), NOTHING, "they have ended");
    assert_eq!(with_errors(ErrorCode::UnknownTopic, "payments", 50, 60, 9).texts(), NOTHING, "the topic exists by now");
    assert_eq!(
        with_errors(ErrorCode::UnknownTopic, "new", 1, 9, 9).texts(),
        NOTHING,
        "a tool has looked for the topic"
    );
}

#[test]
fn a_client_of_several_brokers_is_listed_once() {
    let mut fixture = with_errors(ErrorCode::NotLeader, "payments", 2, 8, 1);
    let client = &mut fixture.broker(1).clients[0];
    (client.connections, client.rates) =
        (2, ClientRates { bytes_in: 3000.0, batches_in: 10.0, ..ClientRates::default() });
    fixture.broker(2).clients = fixture.broker(1).clients.clone();
    let [client] = &clients(&fixture.report)[..] else { panic!("there is one client") };
    assert_eq!((client.connections, client.batch_bytes(), client.errors), (4, Some(300), 4));
}

#[test]
fn slow_requests_are_a_finding_with_the_cause_if_there_is_evidence_for_one() {
    let mut fixture = Fixture::with_payments();
    fixture.broker(1).produce_median = median(250, 500);
    assert_eq!(fixture.texts(), NOTHING, "they have always been so");
    fixture.broker(1).produce_median = median(500, 25);
    fixture.assert_says(
        "p50 of broker 1 is above 500 ms. In the last hour, the p50 was at most 25 ms. The cause is not known",
    );
    fixture.broker(1).links.insert(b(3), Link::RoundTrip(Duration::from_millis(300)));
    fixture.assert_says("This may be because a round trip from broker 1 to broker 3 takes 300 ms.");
    fixture.broker(2).data_dirs[0].fsync_median = median(250, 5);
    fixture.assert_says(
        "disk_slow: The disk of broker 2 at /data is slow. Its fsync p50 is above 250 ms. The produce latency",
    );
}

#[test]
fn fsyncs_that_wait_for_a_cpu_are_no_evidence_of_a_slow_disk() {
    let mut fixture = Fixture::with_payments();
    fixture.broker(2).data_dirs[0].fsync_median = median(100, 5);
    fixture.broker(2).cpu_wait_median = median(50, 1);
    assert_eq!(fixture.texts(), NOTHING);
    assert_eq!(
        summary(&find(&fixture.report), &Subject::Broker(b(2)), &fixture.report),
        "Not enough evidence for broker 2: the fsyncs of broker 2 are slow, but waits for a CPU can explain that."
    );
    fixture.broker(2).produce_median = median(500, 25);
    fixture.assert_says("This may be because broker 2 usually waits over 50 ms for a CPU.");
    fixture.broker(2).data_dirs[0].fsync_median = median(1000, 5);
    fixture.assert_says("disk_slow: The disk of broker 2");
}

#[test]
fn a_broker_that_others_can_not_reach_is_reported_also_by_itself() {
    let mut fixture = Fixture::with_payments();
    fixture.broker(1).links.insert(b(3), Link::Unanswered);
    fixture.assert_says("broker_unresponsive: Broker 3 does not respond to broker 1.");
    fixture.broker(2).links.insert(b(3), Link::Unanswered);
    let asked_at_itself = fixture.texts();
    fixture.report.brokers.remove(&b(3));
    assert_eq!(fixture.texts(), asked_at_itself);
}

#[test]
fn limits_that_come_near_wrong_clocks_and_missing_reports_are_findings() {
    let with = |change: &dyn Fn(&mut BrokerReport)| {
        let mut fixture = Fixture::with_payments();
        change(fixture.broker(2));
        fixture
    };
    let limit = |used| LimitUse {
        setting: "limits.connections_max".to_owned(),
        used,
        max: 100,
        largest: ("10.0.0.9".to_owned(), 80),
    };
    assert_eq!(with(&|broker| broker.limits = vec![limit(89)]).texts(), NOTHING);
    with(&|broker| broker.limits = vec![limit(90)])
        .assert_says("Broker 2 has 90 of the 100 connections that `limits.connections_max` allows");
    assert_eq!(with(&|broker| (broker.producers, broker.producers_max) = (89, 100)).texts(), NOTHING);
    with(&|broker| (broker.producers, broker.producers_max) = (120, 100))
        .assert_says("Broker 2 has 100 of the 100 producer states that fit into its memory");
    with(&|broker| broker.clock_offset_ms = -600_000).assert_says("The clock of broker 2 is 10 min behind");
    with(&|broker| broker.lacks_groups = true).assert_says("groups_not_checked");
    with(&|broker| broker.unwatched_groups = 7).assert_says("groups_not_checked");
    let mut fixture = Fixture::with_payments();
    fixture.image().brokers.get_mut(&b(1)).unwrap().partitions_max = Some(13);
    fixture.assert_says("limit_near: Broker 1 has 12 of the 13 replicas");
}

#[test]
fn each_topic_is_shown_its_own_rejection_however_many_others_there_are() {
    let mut fixture = with_errors(ErrorCode::InvalidRecord, "payments", 1, 5, 5);
    for number in 0..30 {
        let other =
            with_errors(ErrorCode::UnknownTopic, &format!("other-{number}"), 50, 40, 1).broker(1).clients.remove(0);
        fixture.broker(2).clients.push(other);
    }
    let all = find(&fixture.report);
    let own = condense(about(&all, &Subject::Topic(super::fixture::name("payments")), &fixture.report));
    assert!(matches!(&own[..], [one] if one.what.ends_with("rejected by the topic `payments`.")), "{own:?}");
    let shown = condense(&all);
    assert!(shown.len() == 20 && shown[19].why.contains("omits 11 more findings"), "{shown:?}");
}

#[test]
fn a_client_that_creates_a_producer_for_each_request_is_named() {
    let mut fixture = with_errors(ErrorCode::NotLeader, "payments", 1, 1, 1);
    fixture.broker(1).clients[0].new_producers = 70;
    fixture.assert_says("producer_churn: A client (client id `shop`) at 10.0.0.9 has created 70 producers in 30 s");
}

#[test]
fn an_unsupported_api_version_is_not_blamed_on_the_security_protocol() {
    for (code, is_version) in [(ErrorCode::Unsupported, true), (ErrorCode::InvalidRequest, false)] {
        let mut fixture = with_errors(code, "", 9, 15, 1);
        fixture.broker(1).clients[0].rejections[0].kind = ResourceKind::Connection;
        let advice = find(&fixture.report).remove(0).advice;
        assert_eq!((advice.contains("api_version"), advice.contains("security.protocol")), (is_version, !is_version));
    }
}

#[test]
fn a_connection_limit_is_not_blamed_on_the_security_protocol() {
    let mut fixture = with_errors(ErrorCode::InvalidRequest, "", 9, 15, 1);
    let rejection = &mut fixture.broker(1).clients[0].rejections[0];
    rejection.kind = ResourceKind::Connection;
    rejection.reason = "this broker has as many connections as limits.connections_max allows".to_owned();
    fixture.assert_says("Otherwise raise that limit.");
}

#[test]
fn a_flood_of_requests_without_records_ranks_above_light_traffic() {
    let flood = |api: &str| ClientReport {
        name: ClientName { client_id: "flood".to_owned(), ..ClientName::default() },
        requests: Some([("Metadata".to_owned(), 300.0), (api.to_owned(), 400.0)].into()),
        ..ClientReport::default()
    };
    let rates = ClientRates { bytes_in: 50_000.0, ..ClientRates::default() };
    let mut fixture = Fixture::with_payments();
    fixture.broker(1).clients = vec![flood("Fetch")];
    fixture.broker(2).clients = vec![flood("Heartbeat")];
    fixture.broker(3).clients = vec![ClientReport { rates, requests: None, ..ClientReport::default() }];
    let listed = clients(&fixture.report);
    let listed: Vec<_> = listed.iter().map(|client| (client.requests_per_second(), client.busiest_api())).collect();
    assert_eq!(listed, [(Some(1400.0), Some("Metadata")), (None, None)]);
}

/// Returns the findings about a client with these requests in a second, which receives `bytes_out` in a second.
fn with_requests(connections: u32, bytes_out: f64, requests: &[(&str, f64)]) -> Fixture {
    let mut fixture = with_errors(ErrorCode::NotLeader, "payments", 1, 1, 1);
    let client = &mut fixture.broker(1).clients[0];
    (client.connections, client.rates.bytes_out) = (connections, bytes_out);
    client.requests = Some(requests.iter().map(|(api, rate)| ((*api).to_owned(), *rate)).collect());
    fixture
}

#[test]
fn a_flood_of_requests_without_records_is_named_with_its_api() {
    with_requests(3, 0.0, &[("Metadata", 900.0), ("Produce", 5.0)])
        .assert_says("request_flood: A client (client id `shop`) at 10.0.0.9 sends 900 Metadata requests a second.");
    with_requests(3, 610.0, &[("Fetch", 2010.0)]).assert_says("2,000 empty Fetch requests");
    with_requests(3, 50_000.0, &[("Fetch", 2.0), ("OffsetCommit", 500.0)]).assert_says("not after each record");
}

#[test]
fn new_connections_are_a_finding_if_they_are_closed_again_or_pile_up_idle() {
    let opening = |connections, new_connections, requests| {
        let mut fixture = with_requests(connections, 0.0, &[("Metadata", requests)]);
        fixture.broker(1).clients[0].new_connections = new_connections;
        fixture
    };
    opening(2, 4500, 150.0).assert_says("request_flood: A client (client id `shop`) at 10.0.0.9 has opened 4,500");
    opening(500, 90, 9.0).assert_says("has 500 connections, and keeps opening more");
    assert_eq!(opening(500, 3, 9.0).texts(), NOTHING, "their number is stable");
    assert_eq!(opening(900, 1200, 600.0).texts(), NOTHING, "300 members start");
}

#[test]
fn busy_clients_are_no_flood() {
    for (style, fixture) in [
        ("a producer without linger", with_requests(3, 0.0, &[("Produce", 9000.0)])),
        ("a commit after each poll", with_requests(3, 90_000.0, &[("Fetch", 900.0), ("OffsetCommit", 900.0)])),
        ("small transactions", with_requests(3, 0.0, &[("Produce", 200.0), ("EndTxn", 200.0)])),
        ("300 idle members", with_requests(900, 0.0, &[("Fetch", 1200.0), ("ConsumerGroupHeartbeat", 1000.0)])),
    ] {
        assert_eq!(fixture.texts(), NOTHING, "{style}");
    }
}
