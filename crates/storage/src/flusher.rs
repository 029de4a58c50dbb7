//! Group commit: each data directory has one flusher, which syncs the logs that request it. Appends that arrive during
//! a log's sync are all covered by its next sync.
//!
//! Logs with small appends gather while a group of the [journal](crate::Journal) is being synced, and form its next
//! group. The others sync their own files.
//!
//! **Invariants**
//! - One log has one sync at a time. The files of different logs are fsynced concurrently, up to a limit, and beside
//!   the journal.
//! - Syncs that nobody waits for have slots of their own. So they do not hold up the others, and others can't keep them
//!   from running.
//! - After the first failure nothing is retried. The log and its data directory take no more writes (T44).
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
/// The most logs in one group of the journal. The flusher does nothing else while it gathers their entries.
const GROUP_LOGS_MAX: usize = 1024;

/// A log that a flusher can sync. The log's owner implements this, because it holds the lock.
pub trait Flushable: Send + Sync + 'static {
    /// Locks the log and calls [`crate::Log::begin_sync`].
    fn begin_sync(&self) -> Option<SyncJob>;
    /// Locks the log and calls [`crate::Log::begin_journal_sync`].
    fn begin_journal_sync(&self) -> Option<SyncJob>;
    /// Locks the log, calls [`crate::Log::finish_sync`] or [`crate::Log::fail_sync`], and wakes everybody who waits for
    /// the result.
    fn finish_sync(&self, job: SyncJob, result: io::Result<()>);
    /// Returns whether somebody waits for the next sync of this log, as far as is known.
    ///
    /// Example: a new replica copies 10 GB of old records. Each of its syncs takes long, because it writes much.
    /// Producers wait for the syncs of other logs on the same disk, but not for these.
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

/// The handle of one data directory's flusher task.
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

    /// The durations of the syncs, with one value for each group of the journal, and for each sync of a log's files.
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
            tracing::error!(%error, "the task that syncs the logs of a data directory has failed");
        }
    }
}

/// Identifies a log among those that are being synced: its address.
type LogKey = usize;

fn key_of(target: &Arc<dyn Flushable>) -> LogKey {
    Arc::as_ptr(target).cast::<()>().addr()
}

/// The statistics of a flusher's syncs, which its task and its handle share.
#[derive(Clone)]
struct SyncStats {
    took: Arc<Histogram>,
    running: Arc<RunningSyncs>,
}

/// The kinds of syncs. Each has a limit of its own.
#[derive(Clone, Copy)]
enum Lane {
    /// Groups of the journal. Every log that requests a sync waits here first.
    Journal,
    /// The files of logs that somebody waits for.
    Awaited,
    Background,
}

/// The logs that wait for a sync of one kind, and the number of such syncs.
struct LaneState {
    waiting: VecDeque<Arc<dyn Flushable>>,
    running: usize,
    running_max: usize,
}

type Finished = (Lane, Vec<(Arc<dyn Flushable>, SyncJob, io::Result<()>)>);

/// The state of a flusher's task.
struct Syncs {
    lanes: [LaneState; 3],
    running: FuturesUnordered<BoxFuture<'static, Finished>>,
    /// The logs that are being synced, and whether each has to be synced again after that.
    syncing: BTreeMap<LogKey, bool>,
    stats: SyncStats,
}

impl Syncs {
    fn new(parallel_max: usize, stats: SyncStats) -> Self {
        let lanes = [1, parallel_max, OTHERS_MAX];
        let lanes = lanes.map(|running_max| LaneState { waiting: VecDeque::new(), running: 0, running_max });
        Self { lanes, running: FuturesUnordered::new(), syncing: BTreeMap::new(), stats }
    }

    fn lane(&mut self, lane: Lane) -> &mut LaneState {
        &mut self.lanes[lane as usize]
    }

    fn on_request(&mut self, entry: &FlushEntry) {
        // This comes before the sync begins. So an append from now on makes a new request.
        entry.queued.store(false, Ordering::Release);
        let Some(target) = entry.target.upgrade() else { return };
        match self.syncing.get_mut(&key_of(&target)) {
            Some(again) => *again = true,
            None => self.lane(Lane::Journal).waiting.push_back(target),
        }
    }

    fn on_finished(&mut self, (lane, results): Finished) {
        self.lane(lane).running -= 1;
        for (target, job, result) in results {
            let has_succeeded = result.is_ok();
            target.finish_sync(job, result);
            if self.syncing.remove(&key_of(&target)) == Some(true) && has_succeeded {
                self.lane(Lane::Journal).waiting.push_back(target);
            }
        }
    }

    /// Returns the next log of a lane that is not being synced, if the lane can take another sync.
    fn next_waiting(&mut self, lane: Lane) -> Option<Arc<dyn Flushable>> {
        loop {
            let state = self.lane(lane);
            let target = (state.running < state.running_max).then(|| state.waiting.pop_front())??;
            match self.syncing.get_mut(&key_of(&target)) {
                Some(again) => *again = true,
                None => return Some(target),
            }
        }
    }

    /// Begins all syncs that can begin now.
    fn begin(&mut self) {
        let mut group = Vec::new();
        while group.len() < GROUP_LOGS_MAX
            && let Some(target) = self.next_waiting(Lane::Journal)
        {
            if let Some(job) = target.begin_journal_sync() {
                group.push((target, job));
            } else {
                let lane = if target.is_awaited() { Lane::Awaited } else { Lane::Background };
                self.lane(lane).waiting.push_back(target);
            }
        }
        if !group.is_empty() {
            self.run(Lane::Journal, group);
        }
        for lane in [Lane::Awaited, Lane::Background] {
            while let Some(target) = self.next_waiting(lane) {
                if let Some(job) = target.begin_sync() {
                    self.run(lane, vec![(target, job)]);
                }
            }
        }
    }

    /// Runs `jobs` one after the other. Of those in a group, only the first has to wait.
    fn run(&mut self, lane: Lane, jobs: Vec<(Arc<dyn Flushable>, SyncJob)>) {
        self.lane(lane).running += 1;
        self.syncing.extend(jobs.iter().map(|(target, _)| (key_of(target), false)));
        let stats = self.stats.clone();
        let work = async move {
            let began = Instant::now();
            let number = stats.running.begin(began);
            let mut results = Vec::with_capacity(jobs.len());
            for (target, job) in jobs {
                let result = job.run().await;
                results.push((target, job, result));
            }
            stats.running.end(number);
            stats.took.record(began.elapsed());
            (lane, results)
        };
        self.running.push(work.boxed());
    }
}

async fn run_flusher(mut requests: mpsc::UnboundedReceiver<FlushRequest>, parallel_max: usize, stats: SyncStats) {
    let mut syncs = Syncs::new(parallel_max, stats);
    let mut is_stopping = false;
    // A log waits at this point only while as many syncs are running as may run at a time. So if none is running,
    // nothing is left to sync.
    while !is_stopping || !syncs.running.is_empty() {
        let mut request = tokio::select! {
            biased;
            Some(finished) = syncs.running.next(), if !syncs.running.is_empty() => {
                syncs.on_finished(finished);
                None
            }
            request = requests.recv(), if !is_stopping => Some(request.unwrap_or(FlushRequest::Stop)),
        };
        // All requests that have arrived get into the same group.
        while !is_stopping && let Some(request) = request.take().or_else(|| requests.try_recv().ok()) {
            match request {
                FlushRequest::Sync(entry) => syncs.on_request(&entry),
                FlushRequest::Stop => is_stopping = true,
            }
        }
        syncs.begin();
    }
}

#[cfg(test)]
mod tests;
