//! A fetch of a share session: acquires records in several partitions, and waits while there are none.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use highwater_transport::{ConnectionMemory, LARGE_ALLOWANCE_BYTES, ResponseShare};
use highwater_types::{ErrorCode, RequestError, TopicId, TopicPartition};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::acquire::{Acquisition, ResponseRoom};
use super::led::LedSharePartition;
use super::{SAVE_TIMEOUT, ShareFetch, ShareFetchReply, ShareSession};
use crate::access::Caller;

/// The largest size of the records in one response, unless its first record is larger.
const RESPONSE_BYTES_MAX: usize = 8 << 20;
/// Delays a response that has only errors. Clients repeat such a request immediately.
const ONLY_ERRORS_DELAY: Duration = Duration::from_millis(50);
/// A fetch that blocks other brokers waits this long for each session at this broker, and at least [`BRIEF_WAIT_MIN`].
const BRIEF_WAIT_PER_SESSION: Duration = Duration::from_millis(1);
const BRIEF_WAIT_MIN: Duration = Duration::from_millis(10);

/// The result of looking at each partition of a fetch once.
#[derive(Default)]
struct Attempt {
    acquired: Vec<(TopicPartition, Acquisition)>,
    errors: Vec<(TopicPartition, RequestError)>,
    /// The attempt has stopped at this record, and has acquired none.
    withheld: Option<LargeRecord>,
}

/// A record that is larger than the memory that a response has reserved.
#[derive(Clone, Copy)]
struct LargeRecord {
    /// The index of its partition in the fetch.
    index: usize,
    bytes: usize,
}

/// The share-partitions at which a fetch waits, until this is dropped.
struct Waiting {
    ticket: u64,
    at: Vec<Arc<LedSharePartition>>,
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.at.iter().for_each(|led| led.stop_waiting(self.ticket));
    }
}

impl ShareFetch {
    /// Returns the most bytes that the client takes, also as one record.
    fn accepted_bytes(&self) -> usize {
        self.first_record_bytes_max.max(self.max_bytes)
    }
}

impl ShareSession {
    /// Acquires records. Fetches that wait are served in the order of their arrival. Returns no records while the
    /// group's coordinator is away, and immediately when the broker stops.
    ///
    /// If the future is dropped, no record stays locked. Fails as a whole if the caller may not read the group or the
    /// session has ended.
    pub async fn fetch(
        &self,
        caller: &Caller,
        fetch: ShareFetch,
        memory: &Arc<ConnectionMemory>,
    ) -> Result<ShareFetchReply, RequestError> {
        self.check_request(caller, fetch.partitions.len())?;
        let nothing = || Ok(ShareFetchReply { partitions: Vec::new(), share: memory.empty_share(), withheld_bytes: 0 });
        if fetch.max_records == 0 {
            return nothing();
        }
        let began = Instant::now();
        let deadline = began + self.wait_max(&fetch);
        let ticket = self.shares.arrivals.fetch_add(1, Relaxed);
        let wake = Arc::new(Notify::new());
        let mut waiting = Waiting { ticket, at: Vec::new() };
        let mut reserved = None;
        loop {
            let found = self.find_all(caller, fetch.partitions.iter().map(|from| from.partition));
            let mut attempt = Attempt::default();
            // A share-partition that has ended says why. Its successor is only loading.
            for led in waiting.at.iter().filter(|led| led.has_ended()) {
                attempt.errors.extend(led.serve(|_, _| ()).err().map(|error| (led.partition.tp(), error)));
            }
            let Some((mut share, bytes)) = reserve(memory, fetch.accepted_bytes()).await else { return nothing() };
            let (large, charge) = reserved.take().unzip();
            if attempt.errors.is_empty() {
                attempt = self.attempt(&fetch, &found, bytes, large).await;
            }
            if let (Some(charge), Some((_, acquired))) = (charge, attempt.acquired.first_mut()) {
                acquired.attach(charge);
            }
            if let Some(large) = attempt.withheld.filter(|large| large.bytes <= fetch.accepted_bytes()) {
                drop(share);
                // Other fetches get the records that arrive meanwhile.
                waiting.at.drain(..).for_each(|led| led.stop_waiting(ticket));
                let charge = self.shares.records.reserve_large_batch(caller, large.bytes, memory).await;
                let Some(charge) = charge else { return nothing() };
                reserved = Some((large, charge));
                continue;
            }
            if !attempt.acquired.is_empty() || !attempt.errors.is_empty() || attempt.withheld.is_some() {
                drop(waiting);
                share.set_bytes(attempt.acquired.iter().map(|(_, acquired)| acquired.bytes()).sum());
                if attempt.acquired.is_empty() && attempt.withheld.is_none() {
                    sleep_until(deadline.min(began + ONLY_ERRORS_DELAY)).await;
                }
                return Ok(self.respond(fetch.id, attempt, share).await);
            }
            drop(share);
            waiting.at = found.into_iter().flatten().collect();
            waiting.at.iter().for_each(|led| led.wait_for_records(ticket, self.state.arrival, &wake));
            tokio::select! {
                biased;
                () = self.shares.tasks.stopping.cancelled() => return nothing(),
                () = self.state.ended.cancelled() => return nothing(),
                () = sleep_until(deadline) => return nothing(),
                () = wake.notified() => self.check_request(caller, 0)?,
            }
        }
    }

    /// Returns the time for which a fetch waits for records.
    fn wait_max(&self, fetch: &ShareFetch) -> Duration {
        let asked = fetch.max_wait.min(Duration::from_millis(self.shares.limits.wait_ms_max.into()));
        if !fetch.blocks_other_brokers {
            return asked;
        }
        let image = self.shares.partitions().image();
        let me = self.shares.partitions().me();
        let topics: BTreeSet<TopicId> = fetch.partitions.iter().map(|from| from.partition.topic).collect();
        let mut partitions = topics.iter().filter_map(|topic| image.topic(*topic)).flat_map(|topic| &topic.partitions);
        if partitions.all(|state| state.leader().is_none_or(|leader| leader == me)) {
            return asked;
        }
        let sessions = u32::try_from(self.shares.session_count()).unwrap_or(u32::MAX);
        asked.min(BRIEF_WAIT_PER_SESSION.saturating_mul(sessions).max(BRIEF_WAIT_MIN))
    }

    /// Acquires records until the response is full. It begins at a random partition, so that each gets its turn.
    /// The response has memory for `reserved_bytes`, or for the `large` record, with which it then begins.
    async fn attempt(
        &self,
        fetch: &ShareFetch,
        found: &[Result<Arc<LedSharePartition>, RequestError>],
        reserved_bytes: usize,
        large: Option<LargeRecord>,
    ) -> Attempt {
        let mut room = ResponseRoom {
            records: fetch.max_records,
            bytes: reserved_bytes.min(fetch.max_bytes).min(self.shares.limits.fetch_bytes_max),
            is_empty: true,
            first_bytes: large.map_or(reserved_bytes, |large| large.bytes).min(fetch.accepted_bytes()),
            withheld_bytes: 0,
        };
        let mut attempt = Attempt::default();
        let lock_duration = self.lock_duration_of(fetch);
        let count = found.len();
        let random = || if count > 1 { self.shares.entropy.below(count as u64) as usize } else { 0 };
        let first = large.map_or_else(random, |large| large.index);
        for index in (first..count).chain(0..first) {
            let from = &fetch.partitions[index];
            let acquired = match &found[index] {
                Ok(_) if room.records == 0 || (room.bytes == 0 && !room.is_empty) => continue,
                Ok(led) => led.acquire(&self.state, &from.held, lock_duration, &mut room).await,
                Err(error) => Err(error.clone()),
            };
            match acquired {
                Ok(acquired) => attempt.acquired.extend(acquired.map(|acquired| (from.partition, acquired))),
                Err(error) => attempt.errors.push((from.partition, error)),
            }
            if room.withheld_bytes > 0 && room.is_empty {
                attempt.withheld = Some(LargeRecord { index, bytes: room.withheld_bytes });
                break;
            }
        }
        attempt
    }

    /// Waits for the saves of the locks, and hands the records out. Takes back those whose lock is not saved in time.
    async fn respond(&self, id: u64, attempt: Attempt, share: ResponseShare) -> ShareFetchReply {
        let Attempt { acquired, mut errors, withheld } = attempt;
        let deadline = Instant::now() + SAVE_TIMEOUT;
        let mut saved = Vec::with_capacity(acquired.len());
        for (tp, acquired) in acquired {
            match acquired.wait_until_saved(deadline).await {
                Ok(()) => saved.push((tp, acquired)),
                Err(error) if error.code == ErrorCode::RequestTimedOut => {}
                Err(error) => errors.push((tp, error)),
            }
        }
        let records =
            saved.into_iter().filter_map(|(tp, acquired)| Some((tp, Ok(acquired.hand_out(&self.state, id)?))));
        let errors = errors.into_iter().map(|(tp, error)| match error.code {
            // Java's `poll` throws the errors of coordinators.
            ErrorCode::GroupIdNotFound => (tp, Err(RequestError { code: ErrorCode::UnknownPartition, ..error })),
            _ => (tp, Err(error)),
        });
        let withheld_bytes = withheld.map_or(0, |large| large.bytes);
        ShareFetchReply { partitions: records.chain(errors).collect(), share, withheld_bytes }
    }
}

/// Returns a share of the memory for responses, and the bytes that the response may have. `None`: the memory is used
/// up, and the client has not read its last small response.
async fn reserve(memory: &Arc<ConnectionMemory>, wanted: usize) -> Option<(ResponseShare, usize)> {
    let sizes = [wanted.clamp(LARGE_ALLOWANCE_BYTES, RESPONSE_BYTES_MAX), LARGE_ALLOWANCE_BYTES];
    match sizes.into_iter().find_map(|bytes| Some((memory.try_reserve(bytes)?, bytes))) {
        None => Some((memory.wait_for_small_response().await?, memory.allowance_bytes())),
        reserved => reserved,
    }
}
