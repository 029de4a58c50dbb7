//! A finished trace, as a tree of spans.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::time::Duration;

use highwater_proto::otlp::any_value::Value;
use highwater_types::{TopicPartition, TraceParent};
use tokio::time::Instant;

/// The most partitions of one request that a trace shows. A request can have thousands.
const PARTITIONS_MAX: usize = 4;

/// A step of a request, with the steps that it consists of.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Span {
    pub name: Cow<'static, str>,
    pub began: Instant,
    pub ended: Instant,
    /// The partition that the step was for. `None`: the step was for all of them.
    pub partition: Option<TopicPartition>,
    pub attributes: Vec<(&'static str, Value)>,
    /// The reason why the step has failed. `None`: it has succeeded.
    pub error: Option<String>,
    pub parts: Vec<Span>,
}

/// A request that was traced.
#[derive(Debug)]
pub(crate) struct Trace {
    pub root: Span,
    /// The client's span that the request belongs to.
    pub parent: Option<TraceParent>,
    /// The end of the request by the wall clock, in milliseconds since 1970.
    pub ended_unix_ms: i64,
}

impl Span {
    pub fn new(name: impl Into<Cow<'static, str>>, began: Instant, ended: Instant) -> Self {
        let name = name.into();
        Self { name, began, ended, partition: None, attributes: Vec::new(), error: None, parts: Vec::new() }
    }

    /// Adds a step that this one consists of, and returns it.
    pub fn add(&mut self, name: impl Into<Cow<'static, str>>, began: Instant, ended: Instant) -> &mut Self {
        let index = self.parts.len();
        self.parts.push(Self::new(name, began, ended));
        &mut self.parts[index]
    }

    fn took(&self) -> Duration {
        self.ended.saturating_duration_since(self.began)
    }
}

/// Keeps the partitions that explain the time of a request: those that have failed, and then the slowest ones.
pub(super) fn keep_slowest(partitions: &mut Vec<Span>) {
    partitions.sort_by_key(|span| Reverse((span.error.is_some(), span.took())));
    partitions.truncate(PARTITIONS_MAX);
}

impl Trace {
    /// Returns the time of the wall clock at `at`, in nanoseconds since 1970. It is counted back from the end of the
    /// request. So the times of all spans fit together, even if somebody sets the clock meanwhile.
    pub fn unix_nanos(&self, at: Instant) -> u64 {
        let ended = u64::try_from(self.ended_unix_ms).unwrap_or(0).saturating_mul(1_000_000);
        let before = self.root.ended.saturating_duration_since(at).as_nanos();
        ended.saturating_sub(u64::try_from(before).unwrap_or(u64::MAX))
    }
}
