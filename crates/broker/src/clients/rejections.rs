//! The errors that one client has got lately.

use std::fmt::Display;
use std::time::Duration;

use highwater_diagnostics::{Rejection, ResourceKind};
use highwater_types::{ErrorCode, TimestampMs};
use tokio::time::Instant;

/// The number of series that are remembered for a client.
const SERIES_MAX: usize = 8;
/// A series ends after such a pause.
const PAUSE_MAX: Duration = Duration::from_secs(6 * 60);
/// The same for errors that clients also get in normal operation. Two failovers are no lasting error.
const TRANSIENT_PAUSE_MAX: Duration = Duration::from_secs(15);
/// Longer names and reasons are truncated.
const TEXT_BYTES_MAX: usize = 512;

#[derive(Default)]
pub(super) struct Rejections(Vec<Series>);

/// Errors with the same code about the same resource.
struct Series {
    code: ErrorCode,
    kind: ResourceKind,
    resource: String,
    reason: String,
    times: u64,
    first_at: Instant,
    last_at: Instant,
}

impl Rejections {
    pub fn note(&mut self, code: ErrorCode, kind: ResourceKind, resource: &str, why: &dyn Display) {
        use ErrorCode as E;
        // Access control notes these itself, with the command that grants the permission.
        if matches!(
            code,
            E::TopicNotAuthorized | E::GroupNotAuthorized | E::ClusterNotAuthorized | E::TransactionalIdNotAuthorized
        ) {
            return;
        }
        // This is a step of every rebalance. A group that keeps rebalancing has a finding of its own.
        if code == E::RebalanceInProgress {
            return;
        }
        let now = Instant::now();
        let resource = truncate(resource);
        let reason = || truncate(&why.to_string()).to_owned();
        self.forget_old(now);
        if let Some(series) =
            self.0.iter_mut().find(|it| (it.code, it.kind, it.resource.as_str()) == (code, kind, resource))
        {
            // A failover fails thousands of partitions at the same time, so the reason is formatted once in a second.
            if (now - series.first_at).as_secs() != (series.last_at - series.first_at).as_secs() {
                series.reason = reason();
            }
            (series.times, series.last_at) = (series.times + 1, now);
            return;
        }
        if self.0.len() >= SERIES_MAX {
            self.0.sort_by_key(|series| (Rejection::is_transient(series.code), series.first_at));
            self.0.pop();
        }
        self.0.push(Series {
            code,
            kind,
            resource: resource.to_owned(),
            reason: reason(),
            times: 1,
            first_at: now,
            last_at: now,
        });
    }

    pub fn forget_old(&mut self, now: Instant) {
        let pause_max = |code| if Rejection::is_transient(code) { TRANSIENT_PAUSE_MAX } else { PAUSE_MAX };
        self.0.retain(|series| now - series.last_at <= pause_max(series.code));
    }

    /// Describes all series. `now` is the cluster's time.
    pub fn report(&self, now: TimestampMs) -> Vec<Rejection> {
        let time_of =
            |at: Instant| TimestampMs::new(now.get().saturating_sub_unsigned(at.elapsed().as_millis() as u64));
        let describe = |series: &Series| Rejection {
            code: series.code,
            kind: series.kind,
            resource: series.resource.clone(),
            reason: series.reason.clone(),
            times: series.times,
            first_at: time_of(series.first_at),
            last_at: time_of(series.last_at),
        };
        self.0.iter().map(describe).collect()
    }
}

fn truncate(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]
}
