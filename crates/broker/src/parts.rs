//! Creates the parts of a broker, and gives each of them the others that it uses. No other module sees them all.
//!
//! [`BrokerParts::open`] needs no network. [`BrokerParts::join_cluster`] adds what needs the controllers and other
//! brokers. The crate `highwater-server` calls both, and binds the ports in between.

use std::sync::Arc;
use std::time::Duration;

use highwater_env::Env;
use highwater_replica::partition::Verifier;
use highwater_replica::{FollowerContext, LastRun, ProducerLoad, ReplicaEvents, Replicas, Tiering, start_following};
use highwater_storage::Disk;
use highwater_transport::ConnectionLimiter;
use highwater_types::TRANSACTIONS_TOPIC;
use tokio_util::sync::CancellationToken;

use crate::access::AccessControl;
use crate::api::BrokerApi;
use crate::authentication::{Authentication, TokenVerifier};
use crate::backup::{BackupContext, BackupRequests};
use crate::clients::Clients;
use crate::config::BrokerConfig;
use crate::controller_link::ClusterLink;
use crate::coordinator::Coordinators;
use crate::error::{Fatal, FatalSignal, StartError};
use crate::insight::{Measurements, Observer, OwnReporter};
use crate::metrics::BrokerMetrics;
use crate::mirrors::MirrorsLink;
use crate::quotas::QuotaMeter;
use crate::records::RecordRequests;
use crate::requests::{AdminRequests, CoordinatorRequests, InsightRequests, OtherBrokers, SelfReport};
use crate::scrape::BrokerScrape;
use crate::share::{NodeCalls, ShareRequests};
use crate::tasks::{
    carry_proposals, close_old_connections, commit_tiers, confirm_copies, follow_access, follow_metadata, measure,
    ping_brokers, purge_tiers, renew_lease, report_disks, report_traffic, watch_delays,
};
use crate::transaction::complete;
use crate::transaction::driver::ClusterLeaders;
use crate::transaction::verify::ClusterVerifier;

/// The parts of a broker that work without a cluster.
pub struct BrokerParts {
    pub config: Arc<BrokerConfig>,
    pub replicas: Replicas,
    pub records: Arc<RecordRequests>,
    pub access: Arc<AccessControl>,
    pub quotas: Arc<QuotaMeter>,
    pub clients: Arc<Clients>,
    pub metrics: Arc<BrokerMetrics>,
    /// The slots for connections of all protocols.
    pub connections: Arc<ConnectionLimiter>,
    pub fatal: FatalSignal,
    pub mirrors: MirrorsLink,
    pub(crate) observer: Arc<Observer>,
}

/// A broker that takes part in a cluster.
pub struct JoinedBroker {
    pub api: BrokerApi,
    pub scrape: BrokerScrape,
    /// Writes the transaction markers that other brokers send.
    pub coordinators: Arc<Coordinators>,
    /// Responds to other brokers about queues.
    pub share_calls: NodeCalls,
    /// Describes this broker to other brokers.
    pub own_report: Arc<dyn SelfReport>,
}

impl BrokerParts {
    /// Checks the configuration, opens the data directories, and recovers the logs.
    pub async fn open(
        config: BrokerConfig,
        env: &Env,
        disk: &Arc<dyn Disk>,
    ) -> Result<(Self, LastRun, ReplicaEvents), StartError> {
        config.check()?;
        let config = Arc::new(config);
        let tiering =
            config.bucket.clone().map(|bucket| Tiering::new(bucket, config.tier.clone(), env.entropy.clone()));
        // `backup::clones` ends the hold.
        let tiering = tiering.inspect(|tiering| tiering.hold_deletions(true));
        let (replicas, last_run, events) =
            Replicas::open(&config.settings, &config.tracing, tiering, env, disk).await?;
        let Replicas { partitions, clock, read_budget, tracer, .. } = replicas.clone();
        let security = &config.security;
        let access = Arc::new(AccessControl::new(security.super_users.clone(), security.allow_everyone_if_no_acl));
        let records = RecordRequests::new(partitions.clone(), access.clone(), tracer, read_budget, &config.limits);
        let observer = Arc::new(Observer {
            config: Arc::clone(&config),
            clock,
            partitions,
            replica_metrics: Arc::clone(&replicas.metrics),
            metrics: Arc::default(),
            connections: ConnectionLimiter::new(&config.limits),
            access: Arc::clone(&access),
            quotas: Arc::default(),
            clients: Arc::default(),
            uncreated_topics: Arc::default(),
            backups: Arc::default(),
            mirrors: MirrorsLink::default(),
            measurements: Measurements::new(Duration::from_millis(config.settings.progress_time_max_ms)),
        });
        let clients = Arc::clone(&observer.clients);
        let _ = observer.connections.on_rejection.set(Box::new(move |address, why| {
            clients.note_closed(address, highwater_types::ErrorCode::InvalidRequest, why)
        }));
        let this = Self {
            config,
            replicas,
            records: Arc::new(records),
            access,
            quotas: Arc::clone(&observer.quotas),
            clients: Arc::clone(&observer.clients),
            metrics: Arc::clone(&observer.metrics),
            connections: Arc::clone(&observer.connections),
            fatal: FatalSignal::default(),
            mirrors: observer.mirrors.clone(),
            observer,
        };
        Ok((this, last_run, events))
    }

    /// Starts the tasks that need no controller. [`join_cluster`](Self::join_cluster) calls this.
    pub fn start_local_tasks(&self) {
        let metrics = Arc::clone(&self.metrics);
        let replica_metrics = Arc::clone(&self.replicas.metrics);
        let budget = self.records.produce_budget.clone();
        let producer_load = move || ProducerLoad {
            responded: metrics.produce_took.count(),
            took_micros: metrics.produce_took.sum_micros(),
            latencies: metrics.produce_took.counts(),
            is_waiting: budget.used() > 0,
            appended_bytes: replica_metrics.topics.bytes_in(),
        };
        let fatal = self.fatal.clone();
        self.replicas.start_tasks(&self.config.settings, producer_load, move |why| fatal.raise(Fatal::Storage(why)));
        self.replicas.limit_producers(self.config.producers_max());
        self.replicas.tasks.spawn(measure::run(Arc::clone(&self.observer)));
    }

    /// Starts all tasks, the replication and the coordinators. `others` forwards requests to other brokers. Clients can
    /// authenticate with the tokens that `tokens` accepts.
    pub fn join_cluster(
        &self,
        link: &ClusterLink,
        events: ReplicaEvents,
        others: Arc<dyn OtherBrokers>,
        tokens: Option<Arc<dyn TokenVerifier>>,
        env: &Env,
    ) -> Result<JoinedBroker, StartError> {
        let Self { config, access, observer, .. } = self;
        let Replicas { partitions, clock, tasks, .. } = &self.replicas;
        let verifier = self.connect_replicas(link, events, env);
        tasks.spawn(confirm_copies::run(partitions.clone(), others.clone()));
        tasks.spawn(ping_brokers::run(observer.clone(), link.clone()));
        tasks.spawn(renew_lease::run(access.clone(), link.clone()));
        tasks.spawn(close_old_connections::run(self.connections.clone(), link.clone()));
        let coordinators = self.start_coordinators(link, env);
        let own_report: Arc<dyn SelfReport> =
            Arc::new(OwnReporter::new(observer.clone(), coordinators.clone(), env.net.clone()));
        let admin = AdminRequests::new(link.clone(), partitions.clone(), others.clone(), access.clone());
        let insight = Arc::new(InsightRequests::new(link.clone(), access.clone(), own_report.clone(), others));
        let coordinator = CoordinatorRequests::new(
            partitions.clone(),
            access.clone(),
            self.clients.clone(),
            config.limits.partitions_per_request_max,
            coordinators.clone(),
            verifier,
            env.entropy.clone(),
        )
        .with_mirrors(self.mirrors.clone());
        let authentication = Authentication::new(access.clone(), config.security.clone(), tokens, env);
        let records = self.records.clone();
        let entropy = env.entropy.clone();
        let limits = config.limits.clone();
        let shares = ShareRequests::new(
            records,
            self.quotas.clone(),
            link.clone(),
            clock.clone(),
            tasks.clone(),
            entropy,
            limits,
        );
        let api = BrokerApi {
            config: config.clone(),
            clock: clock.clone(),
            partitions: partitions.clone(),
            records: self.records.clone(),
            shares: shares.clone(),
            link: link.clone(),
            backups: Arc::new(BackupRequests::new(self.start_backups(link, env), admin.clone(), coordinators.clone())),
            admin: Arc::new(admin),
            coordinator: Arc::new(coordinator),
            insight: insight.clone(),
            authentication: Arc::new(authentication.map_err(StartError::Config)?),
            access: access.clone(),
            quotas: self.quotas.clone(),
            clients: self.clients.clone(),
            metrics: self.metrics.clone(),
            env: env.clone(),
            ending: CancellationToken::new(),
            stopping: tasks.stopping.clone(),
        };
        let scrape = BrokerScrape {
            partitions: partitions.clone(),
            throttles: self.replicas.throttles.clone(),
            records: self.records.clone(),
            metrics: self.metrics.clone(),
            replica_metrics: self.replicas.metrics.clone(),
            connections: self.connections.clone(),
            group_topics: Arc::default(),
            has_partition_lag: self.config.settings.partition_lag_metrics,
            queue_metrics: Arc::default(),
            backups: self.observer.backups.clone(),
            mirrors: self.mirrors.clone(),
            shares: api.shares.clone(),
            link: link.clone(),
            coordinators: coordinators.clone(),
            insight,
        };
        let share_calls = NodeCalls { shares, coordinators: coordinators.clone() };
        Ok(JoinedBroker { api, scrape, coordinators, share_calls, own_report })
    }

    /// Lets the replicas follow the metadata and their leaders, and report to the controllers. Returns the verifier
    /// by which they ask transaction coordinators.
    fn connect_replicas(&self, link: &ClusterLink, events: ReplicaEvents, env: &Env) -> Arc<dyn Verifier> {
        let Replicas { partitions, clock, throttles, tasks, .. } = &self.replicas;
        self.access.follow(link.subscribe(), partitions.images());
        let quotas = self.quotas.clone();
        let fatal = self.fatal.clone();
        let stopping = tasks.stopping.clone();
        tasks.tracker.spawn(follow_metadata::run(
            partitions.clone(),
            throttles.clone(),
            quotas,
            fatal,
            link.clone(),
            stopping,
        ));
        tasks.spawn(follow_access::run(self.access.clone()));
        tasks.spawn(carry_proposals::run(partitions.clone(), link.clone(), events.proposals));
        tasks.spawn(commit_tiers::run(partitions.clone(), link.clone(), events.tier_proposals));
        if let Some(tiering) = partitions.tiering() {
            tasks.spawn(purge_tiers::run(tiering.clone(), clock.clone(), link.clone()));
        }
        let sync_time_max = Duration::from_millis(self.config.settings.sync_time_max_ms);
        tasks.spawn(watch_delays::run(partitions.clone(), link.clone(), self.observer.metrics.clone(), sync_time_max));
        tasks.spawn(report_disks::run(partitions.clone(), link.clone()));
        tasks.spawn(report_traffic::run(partitions.clone(), clock.clone(), link.clone()));
        partitions.confirm_metadata_with(link.newest_version());
        self.start_local_tasks();
        let verifier: Arc<dyn Verifier> = Arc::new(ClusterVerifier::new(
            partitions.clone(),
            link.peers().clone(),
            env.entropy.clone(),
            TRANSACTIONS_TOPIC,
        ));
        partitions.set_verifier(verifier.clone());
        let registered = link.clone();
        let reports = link.clone();
        let context = FollowerContext {
            partitions: partitions.clone(),
            peers: link.peers().clone(),
            entropy: env.entropy.clone(),
            broker_epoch: Box::new(move || registered.broker_epoch()),
            streams: self.config.settings.replica_fetchers,
            set_unreachable: Box::new(move |leader, is_unreachable| reports.set_unreachable(leader, is_unreachable)),
        };
        start_following(tasks, context, events.following);
        verifier
    }

    /// Starts the tasks for catalogs and snapshots. Returns `None` if the broker has no bucket.
    fn start_backups(&self, link: &ClusterLink, env: &Env) -> Option<BackupContext> {
        let Replicas { partitions, clock, tasks, .. } = self.replicas.clone();
        let tiering = partitions.tiering()?.clone();
        let status = self.observer.backups.clone();
        let link = link.clone();
        let entropy = env.entropy.clone();
        let context = BackupContext { tiering, partitions, link, clock, entropy, status };
        context.start_tasks(&tasks);
        Some(context)
    }

    /// Starts the coordinators, and the tasks that sample the lag of their groups and end their transactions.
    fn start_coordinators(&self, link: &ClusterLink, env: &Env) -> Arc<Coordinators> {
        let Replicas { partitions, clock, tasks, .. } = &self.replicas;
        let uncreated_topics = self.observer.uncreated_topics.clone();
        let coordinators =
            Coordinators::start(tasks, &self.config, clock, partitions, &self.access, link, uncreated_topics);
        tasks.spawn(measure::run_for_lags(self.observer.clone(), coordinators.clone()));
        if let Some(actions) = coordinators.take_transaction_actions() {
            tasks.tracker.spawn(complete::run(
                actions,
                coordinators.transactions.clone(),
                Arc::new(ClusterLeaders::new(partitions.clone(), link.peers().clone())),
                env.entropy.clone(),
                self.metrics.clone(),
                tasks.tracker.clone(),
                tasks.stopping.clone(),
            ));
        }
        coordinators
    }
}
