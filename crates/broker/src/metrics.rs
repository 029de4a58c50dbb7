//! The metrics of a broker. Counters are updated as the broker works; other values are read when it is scraped
//! ([`BrokerScrape`](crate::BrokerScrape)).

use std::sync::OnceLock;

use highwater_metrics::{Counter, Histogram, Page};
use highwater_record::TransactionResult;
use highwater_types::ErrorCode;

/// The kind of a client's request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Api {
    Produce,
    Fetch,
}

impl Api {
    pub(crate) const ALL: [Self; 2] = [Self::Produce, Self::Fetch];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Produce => "produce",
            Self::Fetch => "fetch",
        }
    }
}

/// Adds the metrics of the server for Kafka's protocol, which is in another crate, to a page.
pub type KafkaScrape = Box<dyn Fn(&mut Page) + Send + Sync>;
/// Returns names of budgets, each with its used bytes.
pub type MemoryUse = Box<dyn Fn() -> Vec<(&'static str, usize)> + Send + Sync>;

/// The counters of the requests that a broker serves.
#[derive(Default)]
pub struct BrokerMetrics {
    pub produce_took: Histogram,
    pub fetch_took: Histogram,
    /// The time by which a timer's task runs late.
    pub cpu_wait: Histogram,
    pub produce_throttled: Counter,
    rejected: RejectionCounters,
    pub commits: Counter,
    pub aborts: Counter,
    /// Adds the metrics of the server for Kafka's protocol. Unset until it runs.
    pub kafka: OnceLock<KafkaScrape>,
    /// Returns the used bytes of the gateway's budgets. Unset until it runs.
    pub gateway_memory: OnceLock<MemoryUse>,
}

/// Rejected requests, by API and error code.
struct RejectionCounters(Vec<Counter>);

impl Default for RejectionCounters {
    fn default() -> Self {
        Self((0..Api::ALL.len() * ErrorCode::ALL.len()).map(|_| Counter::new()).collect())
    }
}

impl RejectionCounters {
    fn counter(&self, api: Api, code: ErrorCode) -> Option<&Counter> {
        let code = ErrorCode::ALL.iter().position(|one| *one == code)?;
        self.0.get(api as usize * ErrorCode::ALL.len() + code)
    }
}

impl BrokerMetrics {
    /// Returns how many requests of `api` have failed with `code`.
    pub(crate) fn count_rejected(&self, api: Api, code: ErrorCode) -> u64 {
        self.rejected.counter(api, code).map_or(0, Counter::get)
    }

    pub fn rejected(&self, api: Api, code: ErrorCode) {
        if let Some(counter) = self.rejected.counter(api, code) {
            counter.inc();
        }
    }

    pub(crate) fn transaction_ended(&self, result: TransactionResult) {
        match result {
            TransactionResult::Commit => self.commits.inc(),
            TransactionResult::Abort => self.aborts.inc(),
        }
    }
}
