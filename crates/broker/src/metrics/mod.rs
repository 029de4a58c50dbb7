//! The metrics of a broker. Counters are updated as the broker works; other values are read when it is scraped
//! ([`BrokerScrape`]).

mod groups;
mod scrape;
mod topics;

use std::collections::BTreeSet;
use std::sync::OnceLock;

use highwater_metrics::{Counter, Histogram, Page};
use highwater_record::TransactionResult;
use highwater_types::{BrokerId, ErrorCode};

pub(crate) use groups::GroupTopics;
pub use scrape::BrokerScrape;
pub(crate) use topics::{TopicCounters, Topics};

/// The kind of a client's request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Api {
    Produce,
    Fetch,
}

impl Api {
    const ALL: [Self; 2] = [Self::Produce, Self::Fetch];

    const fn name(self) -> &'static str {
        match self {
            Self::Produce => "produce",
            Self::Fetch => "fetch",
        }
    }
}

/// The step in which a peer was too slow, so that its connection was closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TooSlow {
    /// The first request or the login has not come within `limits.handshake_ms`.
    Handshake,
    /// The client has not read its answers while others needed their memory.
    Reading,
    /// The client has not sent the rest of a request while others waited for its memory.
    Sending,
}

impl TooSlow {
    const ALL: [Self; 3] = [Self::Handshake, Self::Reading, Self::Sending];

    const fn name(self) -> &'static str {
        match self {
            Self::Handshake => "handshake",
            Self::Reading => "reading",
            Self::Sending => "sending",
        }
    }
}

/// Adds the metrics of the server for Kafka's protocol, which is in another crate, to a page.
pub type KafkaScrape = Box<dyn Fn(&mut Page) + Send + Sync>;

/// The counters of one broker, which all its parts share.
#[derive(Default)]
pub struct BrokerMetrics {
    pub(crate) topics: Topics,
    pub(crate) group_topics: GroupTopics,
    pub produce_took: Histogram,
    pub fetch_took: Histogram,
    pub produce_throttled: Counter,
    refused: RefusalCounters,
    pub connections_accepted: Counter,
    pub connections_closed: Counter,
    pub connections_refused: Counter,
    connections_too_slow: [Counter; TooSlow::ALL.len()],
    pub isr_shrinks: Counter,
    pub isr_expansions: Counter,
    pub leaderships: Counter,
    pub replica_bytes_in: Counter,
    pub replica_bytes_out: Counter,
    pub compactions: Counter,
    pub compactions_failed: Counter,
    pub compaction_bytes_before: Counter,
    pub compaction_bytes_after: Counter,
    pub commits: Counter,
    pub aborts: Counter,
    pub traces_sent: Counter,
    pub traces_dropped: Counter,
    /// Adds the metrics of the server for Kafka's protocol. Unset until it runs.
    pub kafka: OnceLock<KafkaScrape>,
}

/// Refused requests, by API and error code.
struct RefusalCounters(Vec<Counter>);

impl Default for RefusalCounters {
    fn default() -> Self {
        Self((0..Api::ALL.len() * ErrorCode::ALL.len()).map(|_| Counter::new()).collect())
    }
}

impl RefusalCounters {
    fn counter(&self, api: Api, code: ErrorCode) -> Option<&Counter> {
        let code = ErrorCode::ALL.iter().position(|one| *one == code)?;
        self.0.get(api as usize * ErrorCode::ALL.len() + code)
    }
}

impl BrokerMetrics {
    pub fn refused(&self, api: Api, code: ErrorCode) {
        if let Some(counter) = self.refused.counter(api, code) {
            counter.inc();
        }
    }

    /// Returns the counter of the connections that were closed for this reason.
    pub fn connections_too_slow(&self, reason: TooSlow) -> &Counter {
        &self.connections_too_slow[reason as usize]
    }

    /// Counts a change of the ISR of a partition that this broker leads. One change can be both a shrink and an
    /// expansion.
    pub fn isr_changed(&self, before: &[BrokerId], after: &[BrokerId]) {
        let before: BTreeSet<_> = before.iter().collect();
        let after: BTreeSet<_> = after.iter().collect();
        if !before.is_subset(&after) {
            self.isr_shrinks.inc();
        }
        if !after.is_subset(&before) {
            self.isr_expansions.inc();
        }
    }

    pub fn compacted(&self, bytes_before: u64, bytes_after: u64) {
        self.compactions.inc();
        self.compaction_bytes_before.add(bytes_before);
        self.compaction_bytes_after.add(bytes_after);
    }

    pub fn transaction_ended(&self, result: TransactionResult) {
        match result {
            TransactionResult::Commit => self.commits.inc(),
            TransactionResult::Abort => self.aborts.inc(),
        }
    }
}
