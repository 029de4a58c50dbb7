//! Clients that load the brokers with work that moves no records.

use std::collections::BTreeMap;

use highwater_types::units::format_thousands;

use crate::clients::{ClientSummary, clients};
use crate::commands;
use crate::finding::{Finding, Subject};
use crate::kinds::{CONNECTION_LEAK, FindingKind, PRODUCER_CHURN, REQUEST_FLOOD};
use crate::report::ClusterReport;
use crate::words::count;

/// A client that creates so many producers in 30 s does not keep them.
const NEW_PRODUCERS_MIN: u64 = 50;
/// A client that opens so many connections in 30 s does not keep them, unless most of them are still open.
const NEW_CONNECTIONS_MIN: u64 = 600;
/// A client leaks connections if it has so many, hardly uses them, and has opened [`LEAKED_LATELY_MIN`] in 30 s.
const LEAKED_CONNECTIONS_MIN: u32 = 200;
const LEAKED_LATELY_MIN: u64 = 30;
/// The requests in a second of a connection that is hardly used. A consumer's has twenty times as many.
const IDLE_REQUESTS_MAX: f64 = 0.1;
/// A flood has so many requests of one API in a second.
const FLOOD_MIN: f64 = 100.0;
/// The same for each connection. Hundreds of members can share a client id and an address, and all send heartbeats.
const FLOOD_PER_CONNECTION_MIN: f64 = 10.0;
/// A flood has this many requests for each one with records. A commit after each poll is therefore none.
const FLOOD_FACTOR: f64 = 4.0;
/// No record batch is smaller.
const BATCH_BYTES_MIN: f64 = 61.0;

/// The APIs of both protocols whose responses have records, if there are any.
const FETCH_APIS: [&str; 2] = ["Fetch", "ShareFetch"];
/// The APIs whose requests have records, or acknowledge them.
const RECORD_APIS: [&str; 6] = ["Produce", "Publish", "PublishStream", "Subscribe", "Work", "ShareAcknowledge"];

pub(super) fn find(report: &ClusterReport) -> Vec<Finding> {
    // A habit can also show as one of those after it.
    let rules = [producer_churn, connection_churn, connection_leak, flood];
    clients(report).iter().filter_map(|client| rules.iter().find_map(|rule| rule(client))).collect()
}

fn finding(kind: FindingKind, what: String, why: String, advice: &str) -> Finding {
    Finding {
        subjects: vec![Subject::Cluster],
        what,
        why,
        advice: advice.to_owned(),
        commands: vec![commands::CLIENTS.to_owned()],
        ..kind.finding()
    }
}

/// Describes a client that creates a producer for each record or request.
fn producer_churn(client: &ClientSummary) -> Option<Finding> {
    (client.new_producers >= NEW_PRODUCERS_MIN).then(|| {
        let what = format!("{} has created {} in 30 s.", client.name, count(client.new_producers, "producer"));
        let why = "Each opens its own connections, and each partition remembers every producer that has written to it.";
        finding(PRODUCER_CHURN, what, why.to_owned(), "Reuse one producer in the application.")
    })
}

fn connection_leak(client: &ClientSummary) -> Option<Finding> {
    let are_idle = client.requests_per_second()? < IDLE_REQUESTS_MAX * f64::from(client.connections);
    let are_many = client.connections >= LEAKED_CONNECTIONS_MIN && client.new_connections >= LEAKED_LATELY_MIN;
    (are_many && are_idle).then(|| {
        let what = format!("{} has {}, and keeps opening more.", client.name, count(client.connections, "connection"));
        let why = format!(
            "Most of them are idle, and it has opened {} in 30 s. At `limits.connections_per_address_max`, all clients \
             at that address are rejected.",
            format_thousands(client.new_connections)
        );
        finding(CONNECTION_LEAK, what, why, "Check whether the application creates clients and does not close them.")
    })
}

/// Describes a client that keeps reconnecting.
fn connection_churn(client: &ClientSummary) -> Option<Finding> {
    (client.new_connections >= NEW_CONNECTIONS_MIN.max(4 * u64::from(client.connections))).then(|| {
        let what = format!("{} has opened {} in 30 s.", client.name, count(client.new_connections, "connection"));
        let why = format!(
            "It has {} now. Each handshake takes CPU time from other clients.",
            count(client.connections, "connection")
        );
        let advice = "Reuse one client in the application. If it does, check its log for the cause of the reconnects.";
        finding(REQUEST_FLOOD, what, why, advice)
    })
}

/// Returns the requests in a second that move records, and the others by API. A fetch counts as empty only if the bytes
/// that the client receives are too few for one batch in each response.
fn split_by_use<'a>(client: &ClientSummary, requests: &'a BTreeMap<String, f64>) -> (f64, Vec<(&'a str, f64)>) {
    let mut with_records = 0.0;
    let mut without_records = Vec::new();
    for (api, &rate) in requests {
        let useful = match api.as_str() {
            api if RECORD_APIS.contains(&api) => rate,
            api if FETCH_APIS.contains(&api) => rate.min(client.rates.bytes_out / BATCH_BYTES_MIN),
            _ => 0.0,
        };
        with_records += useful;
        without_records.push((api.as_str(), rate - useful));
    }
    (with_records, without_records)
}

fn flood(client: &ClientSummary) -> Option<Finding> {
    let (with_records, without_records) = split_by_use(client, client.requests.as_ref()?);
    let (api, rate) = without_records.into_iter().max_by(|(_, one), (_, other)| one.total_cmp(other))?;
    let usual_max = (FLOOD_FACTOR * with_records).max(FLOOD_PER_CONNECTION_MIN * f64::from(client.connections));
    if rate < FLOOD_MIN.max(usual_max) {
        return None;
    }
    let advice = match api {
        "Fetch" | "ShareFetch" => "Let its fetches wait for records: raise `fetch.max.wait.ms` and `fetch.min.bytes`.",
        "Metadata" | "GetMetadata" => {
            "Check `metadata.max.age.ms` and `retry.backoff.ms`, and whether the application lists topics or \
             partitions in a loop."
        }
        "OffsetCommit" | "CommitOffsets" => "Commit once for each poll or on a timer, and not after each record.",
        "Heartbeat" => "Raise `heartbeat.interval.ms`.",
        _ => "Look for a loop without a pause in the application, or in a tool that monitors the cluster.",
    };
    let empty = if FETCH_APIS.contains(&api) { "empty " } else { "" };
    let what =
        format!("{} sends {} {empty}{api} requests a second.", client.name, format_thousands(rate.round() as u64));
    let why = "These requests move no records, and take CPU time from other clients.".to_owned();
    Some(finding(
        REQUEST_FLOOD,
        what,
        why,
        &format!("{advice} A `request_percentage` quota limits the client meanwhile."),
    ))
}
