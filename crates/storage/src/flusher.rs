//! Group commit: each data dir has one flusher, which syncs the logs that request it. Appends that arrive during a
//! log's sync are all covered by its next sync.
//!
//! **Invariants**
//! - One log has one sync at a time. Different logs are fsynced concurrently, up to a limit.
//! - Syncs that nobody waits for have slots of their own. So they do not hold up the others, and others can't keep them
//!   from running.
//! - After the first failure nothing is retried. The log and its data dir take no more writes (T44).
//! - The flusher consists of tokio tasks only, so that a simulation stays deterministic.

use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use highwater_metrics::Histogram;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::log::SyncJob;

/// The number of logs that are synced at the same time although nobody waits for them.
const OTHERS_MAX: usize = 2;

/// A log that a flusher can sync. The log's owner implements this, because it holds the lock.
pub trait Flushable: Send + Sync + 'static {
    /// Locks the log and calls [`crate::Log::begin_sync`].
    fn begin_sync(&self) -> Option<SyncJob>;
    /// Locks the log, calls [`crate::Log::finish_sync`] or [`crate::Log::fail_sync`], and wakes everybody who waits for
    /// the result.
    fn finish_sync(&self, job: SyncJob, result: io::Result<()>);
    /// Returns whether somebody waits for the next sync of this log, as far as is known.
    ///
    /// Example: a new replica copies 10 GB of old records. Each of its syncs takes long, because it writes much. Producers
    /// wait for the syncs of other logs on the same disk, but not for these.
    fn is_awaited(&self) -> bool {
        true
    }
}

struct FlushEntry {
    target: Weak<dyn Flushable>,
    /// A request for this log is in the queue, so another one is not needed.
    queued: AtomicBool,
}

/// Requests syncs of one log. Cheap to clone and to call.
#[derive(Clone)]
pub struct FlushHandle {
    entry: Arc<FlushEntry>,
    requests: mpsc::UnboundedSender<FlushRequest>,
}

enum FlushRequest {
    Sync(Arc<FlushEntry>),
    Stop,
}

impl FlushHandle {
    /// Requests a sync of everything that was appended before the call. Many calls cost one sync.
    pub fn request(&self) {
        if !self.entry.queued.swap(true, Ordering::AcqRel) {
            // This fails only if the flusher has ended, that is while the process is ending.
            let _ = self.requests.send(FlushRequest::Sync(self.entry.clone()));
        }
    }
}

/// The handle of one data dir's flusher task.
pub struct Flusher {
    requests: mpsc::UnboundedSender<FlushRequest>,
    sync_took: Arc<Histogram>,
    running: Arc<RunningSyncs>,
    task: JoinHandle<()>,
}

/// The start times of the syncs that are running, by number.
#[derive(Default)]
struct RunningSyncs {
    began: Mutex<(u64, BTreeMap<u64, Instant>)>,
}

impl RunningSyncs {
    fn begin(&self, now: Instant) -> u64 {
        let (next, began) = &mut *self.began.lock();
        *next += 1;
        began.insert(*next, now);
        *next
    }

    fn end(&self, number: u64) {
        self.began.lock().1.remove(&number);
    }

    fn oldest(&self) -> Option<Instant> {
        self.began.lock().1.values().next().copied()
    }
}

impl Flusher {
    /// Starts the flusher's task on the current tokio runtime. It syncs up to `parallel_max` logs at a time.
    pub fn spawn(parallel_max: usize) -> Self {
        let (requests, incoming) = mpsc::unbounded_channel();
        let sync_took = Arc::new(Histogram::default());
        let running = Arc::new(RunningSyncs::default());
        let syncs = SyncStats { took: Arc::clone(&sync_took), running: Arc::clone(&running) };
        let task = tokio::spawn(run_flusher(incoming, parallel_max.max(1), syncs));
        Self { requests, sync_took, running, task }
    }

    /// Returns when the sync began that has been running for longest. `None` if none is running. For
    /// [`crate::StallWatch`].
    pub fn oldest_sync(&self) -> Option<Instant> {
        self.running.oldest()
    }

    /// The durations of the syncs, with one value for each sync of a log.
    pub fn sync_took(&self) -> &Arc<Histogram> {
        &self.sync_took
    }

    /// Returns a handle that requests syncs of one log. It does not keep `target` alive.
    pub fn handle(&self, target: &Arc<impl Flushable>) -> FlushHandle {
        let target: Arc<dyn Flushable> = target.clone();
        self.handle_of(&target)
    }

    /// Does the same as [`Flusher::handle`], for a trait object.
    pub fn handle_of(&self, target: &Arc<dyn Flushable>) -> FlushHandle {
        let entry = FlushEntry { target: Arc::downgrade(target), queued: AtomicBool::new(false) };
        FlushHandle { entry: Arc::new(entry), requests: self.requests.clone() }
    }

    /// Requests one sync of a log. Prefer [`Flusher::handle`] where this is called often.
    pub fn request(&self, target: Arc<dyn Flushable>) {
        self.handle_of(&target).request();
    }

    /// Ends the flusher's task, once everything is synced that was requested before the call. Later requests have no
    /// effect.
    pub async fn shutdown(self) {
        let _ = self.requests.send(FlushRequest::Stop);
        if let Err(error) = self.task.await {
            tracing::error!(%error, "the task that syncs the logs of a data dir has failed");
        }
    }
}

/// Identifies a log among those that are being synced: its address.
type LogKey = usize;

type Finished = (LogKey, Arc<dyn Flushable>, SyncJob, io::Result<()>);

/// The statistics of a flusher's syncs, which its task and its handle share.
#[derive(Clone)]
struct SyncStats {
    took: Arc<Histogram>,
    running: Arc<RunningSyncs>,
}

async fn sync_one(key: LogKey, target: Arc<dyn Flushable>, job: SyncJob, syncs: SyncStats) -> Finished {
    let began = Instant::now();
    let number = syncs.running.begin(began);
    let result = job.run().await;
    syncs.running.end(number);
    syncs.took.record(began.elapsed());
    (key, target, job, result)
}

/// Places for syncs, and the logs that wait for one.
struct SyncSlots {
    waiting: VecDeque<Arc<dyn Flushable>>,
    running: usize,
    running_max: usize,
}

/// A sync that is running.
struct RunningSync {
    is_awaited: bool,
    /// The log has to be synced again after that.
    again: bool,
}

/// The slots for syncs that somebody waits for, and those for all others.
struct AllSyncSlots {
    awaited: SyncSlots,
    others: SyncSlots,
}

impl AllSyncSlots {
    fn new(parallel_max: usize) -> Self {
        let slots = |running_max| SyncSlots { waiting: VecDeque::new(), running: 0, running_max };
        Self { awaited: slots(parallel_max), others: slots(OTHERS_MAX) }
    }

    fn of(&mut self, is_awaited: bool) -> &mut SyncSlots {
        if is_awaited { &mut self.awaited } else { &mut self.others }
    }

    fn add(&mut self, target: Arc<dyn Flushable>) {
        self.of(target.is_awaited()).waiting.push_back(target);
    }

    /// Returns the next log for which there is a free slot, and whether somebody waits for it.
    fn next(&mut self) -> Option<(Arc<dyn Flushable>, bool)> {
        [true, false].into_iter().find_map(|is_awaited| {
            let slots = self.of(is_awaited);
            let has_slot = slots.running < slots.running_max;
            has_slot.then(|| slots.waiting.pop_front())?.map(|target| (target, is_awaited))
        })
    }
}

async fn run_flusher(mut requests: mpsc::UnboundedReceiver<FlushRequest>, parallel_max: usize, syncs: SyncStats) {
    let mut running: FuturesUnordered<BoxFuture<'static, Finished>> = FuturesUnordered::new();
    let mut syncing: BTreeMap<LogKey, RunningSync> = BTreeMap::new();
    let mut slots = AllSyncSlots::new(parallel_max);
    let key_of = |target: &Arc<dyn Flushable>| Arc::as_ptr(target).cast::<()>().addr();
    let mut is_stopping = false;
    // A log waits at this point only while as many syncs are running as may run at a time. So if none is running,
    // nothing is left to sync.
    while !is_stopping || !running.is_empty() {
        tokio::select! {
            biased;
            Some((key, target, job, result)) = running.next(), if !running.is_empty() => {
                let failed = result.is_err();
                target.finish_sync(job, result);
                if let Some(sync) = syncing.remove(&key) {
                    slots.of(sync.is_awaited).running -= 1;
                    if sync.again && !failed {
                        slots.add(target);
                    }
                }
            }
            request = requests.recv(), if !is_stopping => match request {
                Some(FlushRequest::Sync(entry)) => {
                    // This comes before the sync begins. So an append from now on makes a new request.
                    entry.queued.store(false, Ordering::Release);
                    let Some(target) = entry.target.upgrade() else { continue };
                    match syncing.get_mut(&key_of(&target)) {
                        Some(sync) => sync.again = true,
                        None => slots.add(target),
                    }
                }
                Some(FlushRequest::Stop) | None => is_stopping = true,
            },
        }
        while let Some((target, is_awaited)) = slots.next() {
            let key = key_of(&target);
            if let Some(sync) = syncing.get_mut(&key) {
                sync.again = true;
            } else if let Some(job) = target.begin_sync() {
                slots.of(is_awaited).running += 1;
                syncing.insert(key, RunningSync { is_awaited, again: false });
                running.push(sync_one(key, target, job, syncs.clone()).boxed());
            }
        }
    }
}

#[cfg(test)]
mod tests;
