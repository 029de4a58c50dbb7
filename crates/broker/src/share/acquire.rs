//! Acquires the ready records of one share-partition for a fetch, and redrives records. Both read the log as they need.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use highwater_coordination::Now;
use highwater_coordination::share::{LockId, RedriveError, SaveNumber};
use highwater_limits::Charge;
use highwater_record::{HEADER_LEN, IndexedBatch};
use highwater_replica::partition::PartitionError;
use highwater_security::ShareOwner;
use highwater_types::share::{AcquiredRange, Intervention};
use highwater_types::{ErrorCode, IsolationLevel, Offset, RequestError};
use tokio::time::Instant;

use super::batches::Span;
use super::led::{FetchingSession, LedSharePartition, Loaded, unloaded};
use super::session::SessionState;
use super::{AcquiredRecords, SAVE_TIMEOUT};
use crate::access::Caller;

/// The most reads of the log in one attempt. Then other fetches and partitions get their turn.
const READS_MAX: usize = 4;

/// The room that a response has left.
#[derive(Debug, Clone, Copy)]
pub(super) struct ResponseRoom {
    pub records: usize,
    pub bytes: usize,
    /// The response has no record yet, so the next one may have up to `first_bytes`.
    pub is_empty: bool,
    pub first_bytes: usize,
    /// The size of a first record that did not fit, or 0.
    pub withheld_bytes: usize,
}

/// Locked records that have not gone to their member yet. Dropping this takes them back.
pub(super) struct Acquisition {
    led: Arc<LedSharePartition>,
    /// `None` once the records were handed out.
    lock: Option<LockId>,
    save: SaveNumber,
    ranges: Vec<AcquiredRange>,
    batches: Vec<Bytes>,
}

/// Some records of one batch.
type Picked = (Arc<IndexedBatch>, Vec<Offset>);

enum Step {
    Nothing,
    Read(Offset, IsolationLevel),
    Acquired { lock: LockId, ranges: Vec<AcquiredRange>, save: SaveNumber, picked: Vec<Picked> },
}

/// Ends a fetch's use of the batches in memory, also if the fetch is cancelled.
struct UsesBatches<'a>(&'a LedSharePartition);

impl Drop for UsesBatches<'_> {
    fn drop(&mut self) {
        self.0.update(|loaded| loaded.batches.drop_if_memory_is_short());
    }
}

impl LedSharePartition {
    /// Acquires records for `session`, and takes them from `room`. Waits only for reads of the log. `held` is
    /// [`ShareFetchFrom::held`](super::ShareFetchFrom::held).
    pub(super) async fn acquire(
        self: &Arc<Self>,
        session: &Arc<SessionState>,
        held: &[Offset],
        lock_duration: Duration,
        room: &mut ResponseRoom,
    ) -> Result<Option<Acquisition>, RequestError> {
        let _turn = self.read_turn.lock().await;
        let mut uses_batches = None;
        let mut read_error = None;
        for reads in 0..READS_MAX {
            let step = self.serve(|loaded, now| {
                if loaded.admit(session, held, now) {
                    loaded.step(session, lock_duration, room, reads == 0, now)
                } else {
                    Step::Nothing
                }
            })?;
            match step.unwrap_or(Step::Nothing) {
                Step::Nothing => break,
                Step::Read(offset, isolation) => {
                    uses_batches.get_or_insert_with(|| UsesBatches(self));
                    // The error is returned only if no other record can be delivered.
                    read_error = self.read_into_cache(offset, isolation).await.err().or(read_error);
                }
                Step::Acquired { lock, ranges, save, picked } => {
                    let batches = picked.iter().map(|(batch, offsets)| batch.cut(offsets)).collect();
                    return Ok(Some(Acquisition { led: Arc::clone(self), lock: Some(lock), save, ranges, batches }));
                }
            }
        }
        read_error.map_or(Ok(None), Err)
    }

    async fn read_into_cache(&self, offset: Offset, isolation: IsolationLevel) -> Result<(), RequestError> {
        // The read may wait for long. Its result would replace the batches anyway.
        self.update(|loaded| loaded.batches.drop_if_memory_is_short());
        let (spans, error) = match self.read(offset, isolation, None).await {
            Ok(spans) => (spans, None),
            Err(error) => (Vec::new(), Some(error)),
        };
        let next_readable = match &error {
            Some(PartitionError::Corrupt(range)) => range.end,
            _ => self.positions()?.local_start,
        };
        let now = self.shares.clock.now();
        self.update(|loaded| {
            if !spans.is_empty() {
                loaded.batches.add(spans, isolation, loaded.queue.start(), now);
            } else if offset < next_readable.min(loaded.queue.end()) {
                loaded.queue.set_readable_from(next_readable);
            } else {
                loaded.readable_end = loaded.readable_end.min(offset);
            }
        });
        error.map_or(Ok(()), |error| Err(self.shares.partition_error(&error)))
    }

    /// Releases or rejects one record, and waits until that is durable.
    pub(super) async fn intervene(
        &self,
        caller: &Caller,
        offset: Offset,
        intervention: Intervention,
    ) -> Result<(), RequestError> {
        self.wait_until_loaded(Instant::now() + SAVE_TIMEOUT).await?;
        let intervene = |loaded: &mut Loaded, _| {
            loaded.queue.intervene(offset, intervention).inspect(|_| self.note_cause(loaded, caller, [offset..=offset]))
        };
        let save = self.serve(intervene)?.ok_or_else(unloaded)?;
        let save = save.map_err(|error| RequestError::new(ErrorCode::InvalidRecordState, error.to_string()))?;
        self.wait_until_saved(save, Instant::now() + SAVE_TIMEOUT).await
    }

    pub(super) async fn dead_records(&self, from: Offset, records_max: usize) -> Result<Vec<Offset>, RequestError> {
        self.wait_until_loaded(Instant::now() + SAVE_TIMEOUT).await?;
        self.serve(|loaded, _| loaded.queue.dead_records(from).take(records_max).collect())?.ok_or_else(unloaded)
    }

    /// Makes finished and dead records available: see [`ShareRequests::redrive`](super::ShareRequests::redrive).
    pub(super) async fn redrive(
        &self,
        offsets: &[Offset],
        stops_at_missing: bool,
    ) -> Result<Vec<Offset>, RequestError> {
        self.wait_until_loaded(Instant::now() + SAVE_TIMEOUT).await?;
        let mut in_log: BTreeSet<Offset> = offsets.iter().copied().collect();
        let beyond = in_log.split_off(&self.positions()?.log_end);
        let mut records = Vec::new();
        let mut missing = Vec::new();
        let collect = |offset, span: Option<&Span>| {
            match span.and_then(|span| span.records_from(offset).next()).filter(|record| record.offset == offset) {
                Some(record) => records.push(record),
                None => missing.push(offset),
            }
            ControlFlow::Continue(())
        };
        let read = self.read_each(in_log.into_iter(), self.config().isolation, collect).await;
        read.map_err(|error| self.shares.partition_error(&error))?;
        // A dead record that compaction has removed would otherwise hold back retention forever.
        self.serve(|loaded, _| missing.iter().for_each(|at| loaded.queue.drop_missing(*at..at.next())))?;
        missing.extend(beyond);
        if stops_at_missing && let Some(stop) = offsets.iter().position(|offset| missing.contains(offset)) {
            records.retain(|record| offsets[..stop].contains(&record.offset));
        }
        let save = self.serve(|loaded, _| loaded.queue.redrive(&records))?.ok_or_else(unloaded)?;
        let save = save.map_err(|error| match error {
            RedriveError::WindowFull { .. } => RequestError::new(ErrorCode::Throttled, error.to_string()),
            RedriveError::DeadLetterPending(_) => RequestError::new(ErrorCode::Conflict, error.to_string()),
        })?;
        self.wait_until_saved(save, Instant::now() + SAVE_TIMEOUT).await?;
        Ok(missing)
    }
}

impl Loaded {
    /// Notes a fetch of `session`, and returns whether it may get records.
    fn admit(&mut self, session: &Arc<SessionState>, held: &[Offset], now: Now) -> bool {
        if session.has_ended() {
            return false;
        }
        let fetching = self.sessions.entry(session.arrival).or_insert_with(|| {
            self.queue.begin_session(&session.member, held, now);
            let served_after = self.queue.request_save();
            FetchingSession { state: Arc::clone(session), last_delivery: None, served_after, fetched_at: None }
        });
        self.active_sessions += usize::from(fetching.fetched_at.replace(now.elapsed).is_none());
        fetching.served_after <= self.queue.committed_save()
    }

    /// Acquires what is possible with the batches in memory, or says where to read. While records are ready, it reads
    /// ahead only if `may_read_ahead`.
    fn step(
        &mut self,
        session: &SessionState,
        lock_duration: Duration,
        room: &mut ResponseRoom,
        may_read_ahead: bool,
        now: Now,
    ) -> Step {
        let isolation = self.queue.config().isolation;
        room.records = room.records.min(session.fetch_limit.lock().records());
        loop {
            if let Some(offset) = self.fill_window(now)
                && (may_read_ahead || self.queue.first_ready().is_none())
            {
                return Step::Read(offset, isolation);
            }
            let mut offered = self.queue.offer(self.active_sessions, room.records);
            offered.truncate(offered.partition_point(|offset| *offset < self.readable_end));
            let Some(&first) = offered.first() else { return Step::Nothing };
            let Some(span) = self.batches.get(first, now.elapsed) else { return Step::Read(first, isolation) };
            if span.batch.as_ref().is_none_or(|batch| batch.record_bytes(first).is_none()) {
                let next = span.records_from(first).next().map_or(span.next, |record| record.offset);
                self.queue.drop_missing(first..next);
                continue;
            }
            let picked = self.pick(&offered, room, now);
            if picked.is_empty() {
                return Step::Nothing;
            }
            offered.truncate(picked.iter().map(|(_, offsets)| offsets.len()).sum());
            let (lock, ranges, save) = self.queue.acquire(&session.member, offered, lock_duration);
            return Step::Acquired { lock, ranges, save, picked };
        }
    }

    /// Adds records from the batches in memory to the window. Returns the offset to read if it wants more.
    fn fill_window(&mut self, now: Now) -> Option<Offset> {
        loop {
            let wanted = self.records_wanted();
            let end = self.queue.end();
            if wanted == 0 {
                return None;
            }
            let Some(span) = self.batches.get(end, now.elapsed) else { return Some(end) };
            let mut records = span.records_from(end);
            let added: Vec<_> = records.by_ref().take(wanted).collect();
            let next = records.next().map_or(span.next, |record| record.offset);
            self.queue.add_records(added, next, now);
        }
    }

    /// Returns the first of the `offered` records, as far as they are in memory and fit into `room`.
    fn pick(&mut self, mut offered: &[Offset], room: &mut ResponseRoom, now: Now) -> Vec<Picked> {
        let mut picked = Vec::new();
        while let Some(&first) = offered.first()
            && let Some(batch) = self.batches.get(first, now.elapsed).and_then(|span| span.batch.as_ref())
        {
            let mut header_bytes = HEADER_LEN;
            let mut fits = |offset: Offset| {
                let bytes = batch.record_bytes(offset).map(|bytes| bytes + std::mem::take(&mut header_bytes));
                let Some(bytes) = bytes.filter(|bytes| room.is_empty || *bytes <= room.bytes) else { return false };
                if bytes > room.bytes.max(room.first_bytes) {
                    room.withheld_bytes = bytes;
                    return false;
                }
                *room = ResponseRoom {
                    records: room.records - 1,
                    bytes: room.bytes.saturating_sub(bytes),
                    is_empty: false,
                    ..*room
                };
                true
            };
            let (taken, rest) = offered.split_at(offered.iter().take_while(|offset| fits(**offset)).count());
            if !taken.is_empty() {
                picked.push((Arc::clone(batch), taken.to_vec()));
            }
            if taken.is_empty() || rest.first().is_some_and(|next| *next < batch.header().next_offset()) {
                break;
            }
            offered = rest;
        }
        picked
    }
}

impl Acquisition {
    pub fn bytes(&self) -> usize {
        self.batches.iter().map(Bytes::len).sum()
    }

    /// Keeps `charge` until the first batch is sent.
    pub fn attach(&mut self, charge: Charge<ShareOwner>) {
        if let Some(batch) = self.batches.first_mut() {
            *batch = charge.attach(std::mem::take(batch));
        }
    }

    /// Waits until the lock is saved. Only then may the records go to their member.
    pub async fn wait_until_saved(&self, deadline: Instant) -> Result<(), RequestError> {
        self.led.wait_until_saved(self.save, deadline).await
    }

    /// Starts the lock, and returns the records. `None`: the session has ended meanwhile.
    pub fn hand_out(mut self, session: &SessionState, fetch_id: u64) -> Option<AcquiredRecords> {
        let lock = self.lock?;
        let now = self.led.now();
        self.led.update(|loaded| {
            let fetching = loaded.sessions.get_mut(&session.arrival).filter(|_| !session.has_ended())?;
            fetching.last_delivery = Some((fetch_id, lock));
            session.fetch_limit.lock().on_delivery(now.elapsed, loaded.queue.config().lock_duration);
            loaded.queue.hand_out(lock, now).then_some(())
        })??;
        self.lock = None;
        self.led.partition.count_sent(&self.batches);
        let batches = std::mem::take(&mut self.batches);
        let ranges = std::mem::take(&mut self.ranges);
        Some(AcquiredRecords { leader_epoch: self.led.epoch, batches, ranges })
    }
}

impl Drop for Acquisition {
    fn drop(&mut self) {
        if let Some(lock) = self.lock {
            self.led.update(|loaded| loaded.queue.take_back(lock));
        }
    }
}
