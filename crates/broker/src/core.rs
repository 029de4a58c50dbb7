//! State that all services and tasks of one broker share, and the budgets for its memory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use highwater_metadata::{MoveThrottle, MoveThrottles};
use highwater_types::TopicName;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::clock::Clock;
use crate::config::BrokerConfig;
use crate::connections::Room;
use crate::error::Fatal;
use crate::insight::Measurements;
use crate::log_move_throttle::LogMoveThrottle;
use crate::partitions::Partitions;
use crate::quotas::QuotaMeter;
use crate::replication::CopyTurns;

/// The number of bytes that one permit of a budget stands for.
const PERMIT_BYTES: usize = 1 << 10;
/// The largest size of an ordinary request. Clients send larger ones only if they are configured to.
const ORDINARY_BYTES: usize = 1 << 20;
/// Bytes that all streams together may read from files at the same time.
const READ_BUDGET_BYTES: usize = 128 << 20;

/// The [module](self) describes it.
pub struct Core {
    pub config: BrokerConfig,
    pub clock: Clock,
    pub partitions: Arc<Partitions>,
    /// Limits the bytes of produce requests that were received and not answered.
    pub produce_budget: Budget,
    /// Limits the bytes of records that are being read from files.
    pub read_budget: Budget,
    /// The number of fetch streams and Kafka connections so far. Each takes the next number, which spreads consumers
    /// over the replicas near them ([`Reader::spread`](crate::fetch::Reader::spread)).
    pub fetch_streams: AtomicU64,
    /// The places for connections of all protocols.
    pub(crate) connections: Arc<Room>,
    /// Measures how much clients use.
    pub quotas: Arc<QuotaMeter>,
    /// Samples of this broker's counters, for the reports that explain the cluster.
    pub(crate) measurements: Measurements,
    /// The internal topics that this broker could not create when it last tried.
    pub(crate) uncreated_topics: Arc<Mutex<BTreeMap<TopicName, FailedCreation>>>,
    /// Limits the rate at which replicas that are not in sync get old records.
    pub(crate) copying: CopyTurns,
    /// Kafka's throttles: a limit for replicas that a move adds, in addition to that of `copying`.
    pub(crate) replica_move_throttle: CopyTurns,
    /// A limit for logs that move between the data dirs, in addition to that of `copying`.
    pub(crate) log_move_throttle: LogMoveThrottle,
    /// Cancelled when the broker stops. Streams then accept no more requests, and end soon.
    pub stopping: CancellationToken,
    /// The reason why the broker can't continue. `None`: it runs.
    fatal: watch::Sender<Option<Fatal>>,
}

/// The last failed attempt to create an internal topic.
#[derive(Debug)]
pub(crate) struct FailedCreation {
    pub at: Instant,
    pub why: String,
}

impl Core {
    pub(crate) fn new(config: BrokerConfig, clock: Clock, partitions: Arc<Partitions>) -> Arc<Self> {
        let produce_budget = Budget::new(config.limits.produce_bytes_max);
        let read_budget = Budget::new(READ_BUDGET_BYTES);
        let stopping = CancellationToken::new();
        let fatal = watch::Sender::new(None);
        let fetch_streams = AtomicU64::new(0);
        let connections = Room::new(&config.limits);
        let measurements = Measurements::new(Duration::from_millis(config.settings.progress_time_max_ms));
        let copying = CopyTurns::new(clock.clone(), config.settings.move_bytes_per_second_max);
        let replica_move_throttle = CopyTurns::unlimited(clock.clone());
        let log_move_throttle = LogMoveThrottle::new(clock.clone());
        Arc::new(Self {
            config,
            clock,
            partitions,
            produce_budget,
            read_budget,
            fetch_streams,
            connections,
            quotas: Arc::default(),
            measurements,
            uncreated_topics: Arc::default(),
            copying,
            replica_move_throttle,
            log_move_throttle,
            stopping,
            fatal,
        })
    }

    /// Moves replicas no faster than these throttles allow, from now on.
    pub(crate) fn apply_throttles(&self, throttles: &MoveThrottles) {
        let rate = |throttle| throttles.effective(self.config.settings.id, throttle);
        for throttle in [MoveThrottle::Leader, MoveThrottle::Follower] {
            self.replica_move_throttle.set_bound(throttle.key(), rate(throttle));
        }
        self.log_move_throttle.set_rate(rate(MoveThrottle::DataDirs));
    }

    /// Reports that the broker can't continue. Only the first reason is kept.
    pub(crate) fn end_with(&self, why: Fatal) {
        self.fatal.send_if_modified(|fatal| {
            let is_first = fatal.is_none();
            if is_first {
                tracing::error!(%why, "the broker can't continue, and has to stop");
                *fatal = Some(why);
            }
            is_first
        });
    }

    /// Waits until the broker can't continue, and returns the reason.
    pub(crate) async fn fatal(&self) -> Fatal {
        let mut fatal = self.fatal.subscribe();
        loop {
            if let Some(why) = fatal.borrow_and_update().clone() {
                return why;
            }
            if fatal.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}

/// Limits the bytes that requests take in memory. Clones share one budget.
///
/// A request that arrives in pieces takes its share piece by piece ([`grow`](Self::grow)). Beyond their first
/// [`ORDINARY_BYTES`], all requests that have not fully arrived can take three quarters of the budget at most. So a
/// few large requests that arrive slowly leave room for ordinary ones (T57).
///
/// Example: the budget is 256 MiB, and ten clients each send a request of 60 MiB over slow connections. Together
/// these requests hold at most 192 MiB, and the first MiB of each. Ordinary requests share the other 54 MiB.
#[derive(Clone)]
pub struct Budget {
    permits: Arc<Semaphore>,
    permits_max: u32,
    /// Permits for the bytes beyond [`ORDINARY_BYTES`] of requests that have not fully arrived.
    large: Arc<Semaphore>,
    large_max: u32,
    /// The single permit of [`overdraft`](Self::overdraft).
    overdraft: Arc<Semaphore>,
    /// The number of requests that wait in [`grow`](Self::grow).
    waiting: Arc<AtomicUsize>,
}

/// The additional share of the budget that a request took when more of it arrived.
#[derive(Debug)]
pub struct Growth {
    pub permit: OwnedSemaphorePermit,
    /// The caller drops this as soon as the whole request has arrived.
    pub while_incomplete: OwnedSemaphorePermit,
}

/// The budget's permission to receive more of a request.
#[derive(Debug)]
pub enum BudgetGrant {
    Growth(Option<Growth>),
    /// The request may exceed the budget until all of it has arrived: see [`Budget::overdraft`].
    Overdraft(Option<OwnedSemaphorePermit>),
}

/// Counts a request as waiting until this is dropped.
struct WaitingCount(Arc<AtomicUsize>);

impl Drop for WaitingCount {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Budget {
    /// Makes a budget of `bytes`.
    pub fn new(bytes: usize) -> Self {
        let permits_max = u32::try_from(bytes / PERMIT_BYTES).unwrap_or(u32::MAX).max(1);
        let large_max = permits_max - permits_max / 4;
        Self {
            permits: Arc::new(Semaphore::new(permits_max as usize)),
            permits_max,
            large: Arc::new(Semaphore::new(large_max as usize)),
            large_max,
            overdraft: Arc::new(Semaphore::new(1)),
            waiting: Arc::default(),
        }
    }

    /// Returns the number of permits for `bytes`: at least one, and at most all, so that a request larger than the
    /// budget passes when it is alone.
    fn permits_for(&self, bytes: usize) -> u32 {
        u32::try_from(bytes / PERMIT_BYTES + 1).unwrap_or(u32::MAX).min(self.permits_max)
    }

    /// Returns the number of bytes that are taken now.
    pub fn used(&self) -> usize {
        (self.permits_max as usize).saturating_sub(self.permits.available_permits()) * PERMIT_BYTES
    }

    /// Takes a share for `bytes`. Returns `None` if there is no room now.
    pub fn try_acquire(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.permits).try_acquire_many_owned(self.permits_for(bytes)).ok()
    }

    /// Takes what a request needs in addition when it grows from `had` to `bytes`. Returns `None` if there is no room
    /// now.
    pub fn try_grow(&self, had: usize, bytes: usize) -> Option<Growth> {
        let (all, large) = self.permits_to_grow(had, bytes);
        let while_incomplete = Arc::clone(&self.large).try_acquire_many_owned(large).ok()?;
        let permit = Arc::clone(&self.permits).try_acquire_many_owned(all).ok()?;
        Some(Growth { permit, while_incomplete })
    }

    /// Takes the same as [`try_grow`](Self::try_grow), and waits for room. Several requests that have a share and
    /// need more may wait for each other for ever, so the caller must wait for [`overdraft`](Self::overdraft) as
    /// well.
    pub async fn grow(&self, had: usize, bytes: usize) -> Option<Growth> {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let _waiting = WaitingCount(Arc::clone(&self.waiting));
        let (all, large) = self.permits_to_grow(had, bytes);
        // The order matters. A large request that waits for the first permit is not yet in the queue for the second,
        // so it does not delay ordinary requests.
        let while_incomplete = Arc::clone(&self.large).acquire_many_owned(large).await.ok()?;
        let permit = Arc::clone(&self.permits).acquire_many_owned(all).await.ok()?;
        Some(Growth { permit, while_incomplete })
    }

    /// Waits until a request may grow from `had` to `bytes`, within the budget or by the overdraft.
    pub async fn wait_for_grant(&self, had: usize, bytes: usize) -> BudgetGrant {
        tokio::select! {
            biased;
            growth = self.grow(had, bytes) => BudgetGrant::Growth(growth),
            // A request that has no share blocks no other, so it does not need the overdraft.
            overdraft = self.overdraft(), if had > 0 => BudgetGrant::Overdraft(overdraft),
        }
    }

    /// Returns whether a request waits in [`grow`](Self::grow).
    pub fn is_short(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) > 0
    }

    /// Returns how many more permits a request needs to grow from `had` to `bytes`, of all and of those for large
    /// requests.
    fn permits_to_grow(&self, had: usize, bytes: usize) -> (u32, u32) {
        let all = |bytes| if bytes == 0 { 0 } else { self.permits_for(bytes) };
        let large = |bytes| all(bytes).saturating_sub(self.permits_for(ORDINARY_BYTES)).min(self.large_max);
        (all(bytes).saturating_sub(all(had)), large(bytes).saturating_sub(large(had)))
    }

    /// Lets one request at a time exceed the budget, for as long as it holds the returned permit.
    ///
    /// Example: the budget is 10 MiB, and two requests of 8 MiB have arrived by half. Each holds 4 MiB, and needs 4
    /// MiB more, of which only 2 are left. One of them gets the overdraft. It arrives, is answered, and gives back
    /// its 4 MiB, with which the other one continues.
    pub async fn overdraft(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.overdraft).acquire_owned().await.ok()
    }

    /// Takes a share for `bytes`. Requests that wait for room get it in the order in which they asked.
    pub async fn acquire(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        // The semaphore is never closed, so this never returns `None`.
        Arc::clone(&self.permits).acquire_many_owned(self.permits_for(bytes)).await.ok()
    }
}
