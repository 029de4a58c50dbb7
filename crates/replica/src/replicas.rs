//! Opens the replicas of a broker, and starts the tasks that work on them.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use highwater_env::Env;
use highwater_settings::{BrokerSettings, TracingSettings};
use highwater_storage::Disk;
use highwater_transport::Budget;
use tokio::sync::{Notify, mpsc};

use crate::clock::Clock;
use crate::metrics::ReplicaMetrics;
use crate::partition::{FollowChange, IsrProposal, PartitionContext};
use crate::partitions::{DataDirsError, LastRun, Partitions};
use crate::replication::{LeaderContext, ReplicationService};
use crate::tasks::move_logs::{self, LogMover};
use crate::tasks::scrub::{ScrubSchedule, Scrubber};
use crate::tasks::{
    Tasks, checkpoint, compact, export_traces, flush_new_logs, free_journal, limit_producers, remember_metadata,
    retain, tick, watch_storage, watch_syncs,
};
use crate::throttles::{ProducerLoad, Throttles};
use crate::tiering::{self, TierProposal, Tiering};
use crate::traces::Tracer;

/// Bytes of old records that all consumers together may read from files at the same time. Followers have budgets of
/// their own, so that none of them waits for a consumer.
const READ_BUDGET_BYTES: usize = 128 << 20;

/// The parts of this crate, for the code that assembles a broker. That code gives each of them to those who use it.
#[derive(Clone)]
pub struct Replicas {
    pub partitions: Arc<Partitions>,
    pub clock: Clock,
    pub metrics: Arc<ReplicaMetrics>,
    /// `None`: no request is traced.
    pub tracer: Option<Arc<Tracer>>,
    pub throttles: Arc<Throttles>,
    /// `None`: the broker has no bucket.
    pub tiering: Option<Arc<Tiering>>,
    /// Limits the bytes of old records that are being read from files for consumers.
    pub read_budget: Budget,
    pub tasks: Tasks,
}

/// The reports and requests of the replicas to the rest of the cluster.
pub struct ReplicaEvents {
    /// The ISR proposals of the partitions that this broker leads.
    pub proposals: mpsc::UnboundedReceiver<IsrProposal>,
    /// Tells which partitions this broker follows, and their leaders.
    pub following: mpsc::UnboundedReceiver<FollowChange>,
    /// The changes of the tiers that this broker leads.
    pub tier_proposals: mpsc::UnboundedReceiver<TierProposal>,
}

impl Replicas {
    /// Opens the data directories, and recovers the logs. Needs no network.
    pub async fn open(
        settings: &BrokerSettings,
        tracing: &TracingSettings,
        tiering: Option<Arc<Tiering>>,
        env: &Env,
        disk: &Arc<dyn Disk>,
    ) -> Result<(Self, LastRun, ReplicaEvents), DataDirsError> {
        let clock = Clock::new(Arc::clone(&env.clock));
        let metrics = Arc::default();
        let tracer = Tracer::new(tracing, env, &metrics);
        let (proposals, proposals_to_carry) = mpsc::unbounded_channel();
        let (following, to_follow) = mpsc::unbounded_channel();
        let (tier_proposals, to_commit) = mpsc::unbounded_channel();
        let context = PartitionContext {
            me: settings.id,
            clock: clock.clone(),
            replica_lag_time_max: Duration::from_millis(settings.replica_lag_time_max_ms),
            cache_bytes: settings.cache_bytes,
            proposals,
            following,
            tiering: tiering.clone(),
            tier_proposals,
            unusable: Notify::new(),
            is_slow: false.into(),
            producer_admissions: Default::default(),
            large_search: Arc::new(tokio::sync::Semaphore::new(1)),
            verifier: OnceLock::new(),
            metrics: Arc::clone(&metrics),
            is_traced: tracer.is_some(),
        };
        let (partitions, last_run) =
            Partitions::open(settings, disk, Arc::clone(&env.entropy), Arc::new(context)).await?;
        let this = Self {
            partitions: Arc::new(partitions),
            throttles: Arc::new(Throttles::new(settings, &clock)),
            clock,
            metrics,
            tracer,
            tiering,
            read_budget: Budget::new(READ_BUDGET_BYTES),
            tasks: Tasks::default(),
        };
        Ok((
            this,
            last_run,
            ReplicaEvents { proposals: proposals_to_carry, following: to_follow, tier_proposals: to_commit },
        ))
    }

    /// Starts the tasks that work on logs. Old records are copied more slowly if `producer_load` shows that producers
    /// suffer. `on_all_offline` gets the reason once the last data directory has failed.
    pub fn start_tasks(
        &self,
        settings: &BrokerSettings,
        producer_load: impl Fn() -> ProducerLoad + Send + 'static,
        on_all_offline: impl Fn(String) + Send + 'static,
    ) {
        let Self { clock, metrics, throttles, tasks, .. } = self;
        let partitions = || Arc::clone(&self.partitions);
        let millis = Duration::from_millis;
        tasks.spawn(checkpoint::run(partitions(), millis(settings.checkpoint_interval_ms)));
        for dir in self.partitions.data_dirs() {
            tasks.spawn(free_journal::run(partitions(), Arc::clone(dir.journal())));
            tasks.tracker.spawn(free_journal::erase(partitions(), Arc::clone(dir.journal()), tasks.stopping.clone()));
            if let Some(schedule) = ScrubSchedule::of(settings) {
                let dir = Arc::clone(dir);
                let clock = clock.clone();
                let metrics = Arc::clone(metrics);
                let scrubber = Scrubber { partitions: partitions(), dir, clock, metrics, schedule };
                tasks.tracker.spawn(scrubber.run(tasks.stopping.clone()));
            }
        }
        tasks.spawn(flush_new_logs::run(partitions()));
        tasks.spawn(retain::run(partitions(), clock.clone(), millis(settings.retention_interval_ms)));
        let period = millis(settings.compaction_interval_ms);
        let keys_max = settings.compaction_keys_max;
        tasks.spawn(compact::run(
            partitions(),
            clock.clone(),
            Arc::clone(metrics),
            Arc::clone(throttles),
            period,
            keys_max,
        ));
        let stopping = tasks.stopping.clone();
        tasks.spawn(move_logs::run(LogMover { partitions: partitions(), throttles: Arc::clone(throttles), stopping }));
        let lag_time_max = millis(settings.replica_lag_time_max_ms);
        tasks.spawn(tick::run(partitions(), Arc::clone(throttles), lag_time_max, producer_load));
        tasks.spawn(watch_storage::run(partitions(), settings.journal_bytes, on_all_offline));
        tasks.spawn(watch_syncs::run(partitions(), millis(settings.sync_time_max_ms)));
        tasks.spawn(remember_metadata::run(partitions()));
        if let Some(tiering) = &self.tiering {
            tasks.spawn(tiering::run(self.clone(), Arc::clone(tiering), settings.scrub_bytes_per_second_max));
        }
        if let Some(tracer) = &self.tracer {
            tasks.spawn(export_traces::run(partitions(), Arc::clone(metrics), Arc::clone(tracer)));
        }
    }

    /// Starts the task that keeps the producer states of all replicas together within `max`.
    pub fn limit_producers(&self, max: usize) {
        self.tasks.spawn(limit_producers::run(Arc::clone(&self.partitions), max));
    }

    /// Returns the gRPC service from which followers fetch.
    pub fn replication_service(&self, settings: &BrokerSettings) -> ReplicationService {
        ReplicationService::new(self.leader_context(settings), self.tasks.tracker.clone())
    }

    pub(crate) fn leader_context(&self, settings: &BrokerSettings) -> Arc<LeaderContext> {
        let budgets = [(); 2].map(|()| Budget::new(settings.follower_read_bytes_max));
        let [read_budget, catch_up_budget] = self.metrics.follower_reads.get_or_init(|| budgets).clone();
        Arc::new(LeaderContext {
            partitions: Arc::clone(&self.partitions),
            throttles: Arc::clone(&self.throttles),
            read_budget,
            catch_up_budget,
            metrics: Arc::clone(&self.metrics),
            replica_lag_time_max: Duration::from_millis(settings.replica_lag_time_max_ms),
            stopping: self.tasks.stopping.clone(),
        })
    }
}
