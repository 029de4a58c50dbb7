//! Counts the requests, errors and connections of Kafka clients.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use highwater_broker::clients::OTHER_APIS;
use highwater_metrics::{Counter, Page, families as f};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::ApiKey;

use crate::apis::APIS;
use crate::error;

/// Returns Kafka's name of an API that is served, as in `ListOffsets`.
pub(crate) fn api_name(api: ApiKey) -> &'static str {
    static NAMES: LazyLock<Vec<String>> = LazyLock::new(|| APIS.iter().map(|row| format!("{:?}", row.key)).collect());
    APIS.iter().position(|row| row.key == api).map_or(OTHER_APIS, |index| &NAMES[index])
}

/// The reason why this side has closed a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CloseReason {
    /// A request was malformed, incomplete, or larger than allowed.
    Malformed,
    /// A request was of an API or a version that is not served.
    Unknown,
    /// Records of a producer with `acks=0` were rejected. Such a producer reads no response.
    Rejected,
    /// The client has sent nothing, has not read its responses, or has sent a request too slowly.
    Silent,
    /// This broker was unable to respond to a request.
    NoResponse,
    /// The client has failed to authenticate, or has not authenticated at all.
    Login,
}

impl CloseReason {
    const ALL: [Self; 6] =
        [Self::Malformed, Self::Unknown, Self::Rejected, Self::Silent, Self::NoResponse, Self::Login];

    const fn name(self) -> &'static str {
        match self {
            Self::Malformed => "malformed",
            Self::Unknown => "unknown",
            Self::Rejected => "rejected",
            Self::Silent => "silent",
            Self::NoResponse => "no response",
            Self::Login => "login",
        }
    }
}

/// The metrics of all listeners of a broker.
pub(crate) struct KafkaMetrics {
    /// Requests by API, in the order of [`APIS`].
    requests: Vec<Counter>,
    /// Errors by API key and error code. Only those that occurred have an entry.
    errors: Mutex<BTreeMap<(i16, i16), u64>>,
    /// Closed connections by reason, in the order of [`CloseReason::ALL`].
    closed: Vec<Counter>,
    /// Open connections by the name of the listener.
    open_connections: BTreeMap<String, AtomicUsize>,
}

impl KafkaMetrics {
    pub(crate) fn new<'a>(listeners: impl Iterator<Item = &'a str>) -> Self {
        let counters = |n| (0..n).map(|_| Counter::new()).collect();
        Self {
            requests: counters(APIS.len()),
            errors: Mutex::default(),
            closed: counters(CloseReason::ALL.len()),
            open_connections: listeners.map(|name| (name.to_owned(), AtomicUsize::new(0))).collect(),
        }
    }

    pub(crate) fn count_request(&self, api: ApiKey) {
        let index = APIS.iter().position(|row| row.key == api);
        if let Some(counter) = index.and_then(|index| self.requests.get(index)) {
            counter.inc();
        }
    }

    /// Counts all errors in a response: one for each partition, group or other part that failed.
    pub(crate) fn count_errors<'a>(&self, api: ApiKey, codes: impl Iterator<Item = &'a mut i16>) {
        codes.for_each(|code| self.count_error(api, *code));
    }

    /// Counts an error code of a response. Ignores the code of a success.
    pub(crate) fn count_error(&self, api: ApiKey, code: i16) {
        if code != error::NONE {
            let mut errors = self.errors.lock();
            *errors.entry((api as i16, code)).or_default() += 1;
        }
    }

    pub(crate) fn count_closed(&self, reason: CloseReason) {
        if let Some(counter) = self.closed.get(reason as usize) {
            counter.inc();
        }
    }

    pub(crate) fn set_open_connections(&self, listener: &str, open: usize) {
        if let Some(connections) = self.open_connections.get(listener) {
            connections.store(open, Ordering::Relaxed);
        }
    }

    /// Writes all metrics to a page for Prometheus.
    pub(crate) fn write_to(&self, page: &mut Page) {
        for (api, requests) in APIS.iter().zip(&self.requests) {
            page.add(&f::KAFKA_REQUESTS, &[api_name(api.key)], requests.get());
        }
        for (&(api, code), count) in &*self.errors.lock() {
            let api = APIS.iter().find(|row| row.key as i16 == api).map(|row| format!("{:?}", row.key));
            let error =
                ResponseError::try_from_code(code).map_or_else(|| code.to_string(), |error| format!("{error:?}"));
            page.add(&f::KAFKA_ERRORS, &[&api.unwrap_or_default(), &error], count);
        }
        for (reason, closed) in CloseReason::ALL.iter().zip(&self.closed) {
            page.add(&f::KAFKA_CLOSED, &[reason.name()], closed.get());
        }
        for (listener, open) in &self.open_connections {
            page.add(&f::KAFKA_CONNECTIONS, &[listener], open.load(Ordering::Relaxed));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_api_error_reason_and_listener_has_a_count() {
        let metrics = KafkaMetrics::new(["INTERNAL", "EXTERNAL"].into_iter());
        metrics.count_request(ApiKey::Fetch);
        metrics.count_request(ApiKey::Fetch);
        metrics.count_error(ApiKey::Fetch, error::NONE);
        metrics.count_error(ApiKey::Produce, ResponseError::NotLeaderOrFollower.code());
        metrics.count_error(ApiKey::Produce, ResponseError::NotLeaderOrFollower.code());
        metrics.count_closed(CloseReason::NoResponse);
        metrics.set_open_connections("EXTERNAL", 3);
        let mut page = Page::default();
        metrics.write_to(&mut page);
        let text = page.to_string();
        for line in [
            "highwater_kafka_requests_total{api=\"Fetch\"} 2",
            "highwater_kafka_requests_total{api=\"Produce\"} 0",
            "highwater_kafka_errors_total{api=\"Produce\",error=\"NotLeaderOrFollower\"} 2",
            "highwater_kafka_connections_closed_total{reason=\"no response\"} 1",
            "highwater_kafka_connections_closed_total{reason=\"silent\"} 0",
            "highwater_kafka_connections{listener=\"EXTERNAL\"} 3",
            "highwater_kafka_connections{listener=\"INTERNAL\"} 0",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is not in\n{text}");
        }
        assert_eq!(text.matches("highwater_kafka_errors_total{").count(), 1, "a success is not counted as an error");
        assert!(CloseReason::ALL.iter().enumerate().all(|(index, reason)| *reason as usize == index));
    }
}
