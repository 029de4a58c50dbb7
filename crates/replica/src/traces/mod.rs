//! Traces of slow requests, for an OpenTelemetry collector.
//!
//! A request notes the times of its steps in a plain struct. At its end, they become a trace if the request took long,
//! if the client traces it, or if it is chosen at random. So every slow request has a trace, and the others only read
//! the clock a few times.
//!
//! The leader sees in the fetches of a follower when that follower had copied and synced the records. So the followers
//! have spans, too, and send nothing for them.
//!
//! **Invariants**
//! - Without `tracing.otlp_endpoint`, there is no [`Tracer`], and nothing is noted.
//! - No request waits for the collector. If the queue is full or the collector is away, traces are dropped and counted.

mod fetch;
mod otlp;
mod produce;
mod span;

use std::sync::Arc;
use std::time::Duration;

use highwater_env::{Entropy, Env, WallClock};
use highwater_settings::{Ratio, TracingSettings};
use highwater_types::{HostPort, TraceParent};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::Instant;

pub use fetch::FetchTrace;
pub(crate) use otlp::export_request;
pub(crate) use produce::FollowerTimes;
pub use produce::{PartitionTimes, ProduceTrace};

use crate::metrics::ReplicaMetrics;
use span::{Span, Trace};

/// The largest number of finished traces that wait to be sent. The exporter takes them once a second, so this also
/// limits the number of traces that a broker sends in a second.
pub(crate) const QUEUE_MAX: usize = 256;

/// Decides which requests are traced, and queues their traces for the exporter.
pub struct Tracer {
    collector: HostPort,
    slow: Duration,
    sample_ratio: Ratio,
    clock: Arc<dyn WallClock>,
    entropy: Arc<dyn Entropy>,
    metrics: Arc<ReplicaMetrics>,
    queue: mpsc::Sender<Trace>,
    /// The other end of `queue`, until the exporter takes it.
    finished: Mutex<Option<mpsc::Receiver<Trace>>>,
}

impl Tracer {
    /// Returns `None` if the settings name no collector.
    pub(crate) fn new(settings: &TracingSettings, env: &Env, metrics: &Arc<ReplicaMetrics>) -> Option<Arc<Self>> {
        let collector = settings.otlp_endpoint.clone()?;
        let (queue, finished) = mpsc::channel(QUEUE_MAX);
        Some(Arc::new(Self {
            collector,
            slow: Duration::from_millis(settings.slow_ms),
            sample_ratio: settings.sample_ratio,
            clock: Arc::clone(&env.clock),
            entropy: Arc::clone(&env.entropy),
            metrics: Arc::clone(metrics),
            queue,
            finished: Mutex::new(Some(finished)),
        }))
    }

    pub(crate) fn collector(&self) -> &HostPort {
        &self.collector
    }

    pub(crate) fn entropy(&self) -> &dyn Entropy {
        &*self.entropy
    }

    /// Returns the finished traces. Only the first call returns them.
    pub(crate) fn take_finished(&self) -> Option<mpsc::Receiver<Trace>> {
        self.finished.lock().take()
    }

    /// Ends a request that began at `began`, and queues its trace if it is to be traced. `parent` is the sampled span
    /// of the client that the request belongs to. `to_span` gets the current time, also by the wall clock in
    /// milliseconds since 1970.
    fn finish(&self, began: Instant, parent: Option<TraceParent>, to_span: impl FnOnce(Instant, i64) -> Span) {
        let now = Instant::now();
        let is_slow = now.saturating_duration_since(began) >= self.slow;
        if !is_slow && parent.is_none() && !self.sample_ratio.includes(self.entropy.next_u64()) {
            return;
        }
        match self.queue.try_reserve() {
            Ok(place) => {
                let ended_unix_ms = self.clock.now_ms();
                place.send(Trace { root: to_span(now, ended_unix_ms), parent, ended_unix_ms });
            }
            Err(_) => self.metrics.traces_dropped.inc(),
        }
    }
}
