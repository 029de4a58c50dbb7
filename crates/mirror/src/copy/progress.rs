//! What a leader knows of its partition at the source, and the two rules by which it notices that it has missed
//! something that compaction removed. Nothing here does I/O.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use highwater_diagnostics::MirroredPartition;
use highwater_types::{LeaderEpoch, Offset, TimestampMs, TopicPartition, units};
use parking_lot::Mutex;

use super::plan::Failure;
use crate::source::FetchedPartition;

/// A partition that had all records this recently is not behind. An idle fetch waits for half a second.
const CURRENT_FOR: Duration = Duration::from_millis(1500);
/// The number of seconds over which the rate is measured.
const RATE_SECONDS: u64 = 3;

/// The progress of one partition since this broker began to lead it.
#[derive(Debug, Clone)]
pub(crate) struct Progress {
    since: TimestampMs,
    source_start: Option<Offset>,
    source_end: Option<Offset>,
    source_written_at: Option<TimestampMs>,
    /// A high watermark of the source that the log has not reached yet, and when the source had it.
    awaited: Option<(Offset, TimestampMs)>,
    caught_up_at: Option<TimestampMs>,
    /// The source's last stable offset in the previous response.
    source_stable: Offset,
    /// The source's leader epoch in which the log was found to be a prefix of the source's, and the source's log end
    /// then.
    checked: Option<(LeaderEpoch, Offset)>,
    pub problem: Option<String>,
}

fn between(earlier: TimestampMs, later: TimestampMs) -> Duration {
    Duration::from_millis(u64::try_from(later.get().saturating_sub(earlier.get())).unwrap_or(0))
}

impl Progress {
    pub fn new(now: TimestampMs) -> Self {
        Self {
            since: now,
            source_start: None,
            source_end: None,
            source_written_at: None,
            awaited: None,
            caught_up_at: None,
            source_stable: Offset::ZERO,
            checked: None,
            problem: None,
        }
    }

    pub fn shared(now: TimestampMs) -> Arc<Mutex<Self>> {
        Arc::new(Mutex::new(Self::new(now)))
    }

    pub fn has_caught_up(&self) -> bool {
        self.caught_up_at.is_some()
    }

    /// Returns whether the partition had all of the source's records a moment ago.
    pub fn is_recent(&self, now: TimestampMs) -> bool {
        self.caught_up_at.is_some_and(|at| between(at, now) < CURRENT_FOR)
    }

    /// Notes the result of the check for divergence. `None`: the log has to be checked again.
    pub fn set_checked(&mut self, source_epoch_and_end: Option<(LeaderEpoch, Offset)>) {
        self.checked = source_epoch_and_end;
        self.source_stable = Offset::ZERO;
    }

    pub fn note_source_start(&mut self, start: Offset) {
        self.source_start = Some(start);
    }

    /// Returns the time since the partition last had all of the source's records, or since this leader began.
    pub fn lag(&self, now: TimestampMs) -> Duration {
        between(self.caught_up_at.unwrap_or(self.since), now)
    }

    pub fn note_source_end(&mut self, end: Offset, now: TimestampMs) {
        if self.source_end.replace(end).is_some_and(|before| before < end) {
            self.source_written_at = Some(now);
        }
    }

    /// Fails if the offsets that the source has compacted may have had tombstones, which are gone now. The log would
    /// keep the deleted keys forever. `known_before` is when the log had caught up before this leader began.
    ///
    /// Example: `delete.retention.ms` is a day. The log has `k=v` at offset 10, and the mirror is cut off for two days.
    /// The source gets a tombstone for `k` at offset 50, and later removes both records. The mirror only finds a gap.
    pub fn check_gap(
        &self,
        known_before: Option<TimestampMs>,
        delete_retention: Duration,
        now: TimestampMs,
    ) -> Result<(), Failure> {
        let behind = self.caught_up_at.max(known_before).map_or(Duration::ZERO, |at| between(at, now));
        if behind <= delete_retention {
            return Ok(());
        }
        Err(Failure::Stop(format!(
            "the mirror was {} behind, and the source's compaction keeps tombstones for only {} (delete.retention.ms), \
             so keys that were deleted there may still exist here",
            units::format_duration(behind),
            units::format_duration(delete_retention)
        )))
    }

    /// Takes a response whose records were appended. Fails if a transaction is open here although it has ended at the
    /// source.
    ///
    /// Kafka does not read the offsets of a response at one moment. So the last stable offset counts with the next
    /// response.
    ///
    /// After a restart of the source, its high watermark may fall back into a transaction that has ended, and take the
    /// last stable offset with it. The marker is then still to come, but below the source's log end at the check.
    pub fn on_appended(
        &mut self,
        fetched: &FetchedPartition,
        log_end: Offset,
        last_stable: Offset,
        now: TimestampMs,
    ) -> Result<(), Failure> {
        self.problem = None;
        self.source_start = Some(fetched.log_start);
        self.note_source_end(fetched.high_watermark, now);
        let stable_before = std::mem::replace(&mut self.source_stable, fetched.last_stable);
        if let Some((_, at)) = self.awaited.take_if(|(offset, _)| *offset <= log_end) {
            self.caught_up_at = Some(at);
        }
        if log_end < fetched.high_watermark {
            self.awaited.get_or_insert((fetched.high_watermark, now));
            return Ok(());
        }
        self.caught_up_at = Some(now);
        let may_lack_markers = self.checked.is_some_and(|(_, source_end)| log_end < source_end);
        if may_lack_markers || last_stable.max(fetched.log_start) >= stable_before.min(log_end) {
            return Ok(());
        }
        Err(Failure::Stop(format!(
            "the transaction at offset {last_stable} has ended at the source, which deleted its marker before it was \
             copied"
        )))
    }

    pub fn report(self, partition: TopicPartition, copied_to: Offset, now: TimestampMs) -> MirroredPartition {
        let behind = self.lag(now);
        let is_current = self.is_recent(now) && self.awaited.is_none() && self.problem.is_none();
        MirroredPartition {
            partition,
            copied_to,
            source_start: self.source_start,
            source_end: self.source_end,
            behind: Some(if is_current { Duration::ZERO } else { behind }),
            caught_up_at: self.caught_up_at,
            source_written_ago: self.source_written_at.map(|at| between(at, now)),
            checked_in: self.checked.map(|(epoch, _)| epoch),
            problem: self.problem,
        }
    }
}

/// The bytes that one broker has copied for a mirror.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    total: u64,
    /// The bytes of each of the last seconds in which there were any.
    seconds: VecDeque<(u64, u64)>,
}

impl Traffic {
    pub fn add(&mut self, bytes: u64, now: Duration) {
        self.total += bytes;
        match self.seconds.back_mut() {
            Some((second, sum)) if *second == now.as_secs() => *sum += bytes,
            _ => self.seconds.push_back((now.as_secs(), bytes)),
        }
        if self.seconds.len() as u64 > RATE_SECONDS + 1 {
            self.seconds.pop_front();
        }
    }

    /// Returns all bytes, and the bytes a second.
    pub fn totals(&self, now: Duration) -> (u64, u64) {
        let window = now.as_secs().saturating_sub(RATE_SECONDS)..now.as_secs();
        let recent = self.seconds.iter().filter(|(second, _)| window.contains(second));
        (self.total, recent.map(|(_, bytes)| bytes).sum::<u64>() / RATE_SECONDS)
    }
}
