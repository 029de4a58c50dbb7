//! Starts and stops the tasks of each mirror, as the metadata says.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures::future::BoxFuture;
use highwater_broker::coordinator::Coordinators;
use highwater_broker::requests::Caller;
use highwater_broker::{AdminChange, BrokerApi, Mirrors, MirrorsLink};
use highwater_diagnostics::{MirrorReport, MirroredPartition, Omission};
use highwater_limits::Pacer;
use highwater_metadata::{ClusterImage, Mirror, MirrorUpdate, NodeCommand};
use highwater_replica::Tasks;
use highwater_types::{
    ErrorCode, GroupId, MetadataVersion, Outcome, RequestError, TimestampMs, TopicId, TopicPartition,
};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::copy::{self, Progress, Traffic};
use crate::groups::{self, KnownGroups};
use crate::patterns::Patterns;
use crate::promoted::cut_offset;
use crate::source::{Source, SourceDirectory, quoted};
use crate::{manager, promoted, source_ends};

/// The mirrors of one broker: their tasks, and the requests about them.
pub struct MirrorService {
    pub(crate) broker: Arc<Broker>,
    running: Mutex<BTreeMap<String, Started>>,
    tasks: Tasks,
}

/// A mirror, and the sender whose drop ends its tasks.
type Started = (Arc<RunningMirror>, oneshot::Sender<()>);

/// The parts of the broker that mirrors use.
pub(crate) struct Broker {
    pub api: BrokerApi,
    pub coordinators: Arc<Coordinators>,
    pub directory: Arc<dyn SourceDirectory>,
}

/// The state that the tasks of one mirror share.
pub(crate) struct RunningMirror {
    pub name: String,
    /// The mirror when these tasks began. Its source never changes.
    pub created: Arc<Mirror>,
    /// The patterns that were compiled last.
    patterns: Mutex<Arc<Patterns>>,
    pub broker: Arc<Broker>,
    pub source: Source,
    /// The partitions that this broker leads.
    pub progress: Mutex<BTreeMap<TopicPartition, Arc<Mutex<Progress>>>>,
    pub traffic: Mutex<Traffic>,
    /// Keeps the fetches of copies and verifications within the mirror's rate limit.
    pub pacer: Mutex<Pacer>,
    /// The configs that the manager can't copy, by topic.
    pub unsupported_configs: Mutex<BTreeMap<String, Vec<String>>>,
    /// See [`MirrorReport::late_fences`].
    pub late_fences: Mutex<BTreeSet<TopicId>>,
    /// The groups that this broker coordinates.
    pub groups: KnownGroups,
    /// An earlier update of a topic's configs may still arrive, so the manager has to raise the config epoch.
    pub has_configs_in_flight: AtomicBool,
    /// The problems that each task has found in its last round, by the task's name.
    problems: Mutex<BTreeMap<&'static str, Vec<String>>>,
}

impl Broker {
    pub fn now(&self) -> TimestampMs {
        self.api.clock.cluster_timestamp()
    }

    pub fn refresh_interval(&self) -> Duration {
        Duration::from_millis(self.api.config.mirror.refresh_interval_ms)
    }

    /// Returns the source of a mirror that may not exist yet.
    pub fn source(&self, name: &str, cluster_id: Option<String>) -> Source {
        Source::new(name, cluster_id, Arc::clone(&self.directory), self.api.env.clone())
    }
}

impl MirrorService {
    /// Starts the mirrors of a broker that has joined its cluster, and connects them to `link`. They run until `tasks`
    /// stop.
    pub fn start(
        api: BrokerApi,
        coordinators: Arc<Coordinators>,
        directory: Arc<dyn SourceDirectory>,
        tasks: &Tasks,
        link: &MirrorsLink,
    ) -> Arc<Self> {
        let broker = Arc::new(Broker { api, coordinators, directory });
        let this = Arc::new(Self { broker, running: Mutex::default(), tasks: tasks.clone() });
        link.connect(Arc::downgrade(&(Arc::clone(&this) as Arc<dyn Mirrors>)));
        let service = Arc::clone(&this);
        tasks.spawn(async move {
            let mut images = service.broker.api.partitions.images();
            service.tasks.spawn(promoted::abort_transactions(Arc::clone(&service.broker)));
            loop {
                service.running_mirrors();
                if images.changed().await.is_err() {
                    return;
                }
            }
        });
        this
    }

    /// Returns the mirrors of the newest metadata. Starts and ends tasks where that has not happened yet.
    pub(crate) fn running_mirrors(&self) -> Vec<Arc<RunningMirror>> {
        let mut running = self.running.lock();
        let image = self.broker.api.image();
        running.retain(|name, (mirror, _)| image.mirrors.get(name).is_some_and(|current| mirror.is_same(current)));
        for (name, mirror) in &image.mirrors {
            if !running.contains_key(name)
                && let Ok(patterns) = Patterns::new(mirror)
            {
                running.insert(name.clone(), self.start_mirror(name, mirror, patterns));
            }
        }
        running.values().map(|(mirror, _)| Arc::clone(mirror)).collect()
    }

    pub(crate) fn running_mirror(&self, name: &str) -> Result<Arc<RunningMirror>, RequestError> {
        let found = self.running_mirrors().into_iter().find(|mirror| mirror.name == name);
        found.ok_or_else(|| RequestError::invalid(format!("unknown mirror {:?}", quoted(name))))
    }

    fn start_mirror(&self, name: &str, created: &Arc<Mirror>, patterns: Patterns) -> Started {
        let mirror = Arc::new(RunningMirror {
            name: name.to_owned(),
            created: Arc::clone(created),
            patterns: Mutex::new(Arc::new(patterns)),
            broker: Arc::clone(&self.broker),
            source: self.broker.source(name, Some(created.source_cluster_id.clone())),
            progress: Mutex::default(),
            traffic: Mutex::default(),
            pacer: Mutex::default(),
            unsupported_configs: Mutex::default(),
            late_fences: Mutex::default(),
            groups: KnownGroups::default(),
            has_configs_in_flight: AtomicBool::new(false),
            problems: Mutex::default(),
        });
        let (keep_running, ended) = oneshot::channel();
        let ended = futures::FutureExt::shared(ended);
        let tasks: [BoxFuture<'static, ()>; 4] = [
            Box::pin(copy::run(Arc::clone(&mirror))),
            Box::pin(groups::run(Arc::clone(&mirror))),
            Box::pin(manager::run(Arc::clone(&mirror))),
            Box::pin(source_ends::run(Arc::clone(&mirror))),
        ];
        for task in tasks {
            let ended = ended.clone();
            self.tasks.spawn(async move { _ = futures::future::select(ended, task).await });
        }
        (mirror, keep_running)
    }
}

impl Mirrors for MirrorService {
    fn admit_member<'a>(&'a self, group: &'a GroupId) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move {
            for mirror in self.running_mirrors() {
                Box::pin(groups::admit(&mirror, group)).await?;
            }
            Ok(())
        })
    }

    fn reports(&self) -> BTreeMap<String, MirrorReport> {
        self.running_mirrors().iter().map(|mirror| (mirror.name.clone(), mirror.report())).collect()
    }
}

impl RunningMirror {
    /// Returns whether these tasks fit a mirror of the same name, which may have been deleted and created again.
    fn is_same(&self, other: &Mirror) -> bool {
        (&self.created.source_cluster_id, self.created.adopts) == (&other.source_cluster_id, other.adopts)
    }

    /// Returns the patterns in the newest metadata.
    pub fn patterns(&self) -> Arc<Patterns> {
        let image = self.broker.api.image();
        let mut patterns = self.patterns.lock();
        let changed = image.mirrors.get(&self.name).filter(|mirror| !patterns.is_of(mirror));
        if let Some(Ok(new)) = changed.map(|mirror| Patterns::new(mirror)) {
            *patterns = Arc::new(new);
        }
        Arc::clone(&patterns)
    }

    /// Returns the metadata that this broker's partitions have applied.
    pub fn image(&self) -> Arc<ClusterImage> {
        self.broker.api.partitions.image()
    }

    /// Returns whether the mirror copies topics and offsets.
    pub fn is_active(&self, image: &ClusterImage) -> bool {
        image.mirrors.get(&self.name).is_some_and(|mirror| !mirror.is_failed_over)
    }

    /// Returns whether a topic of the source belongs to the mirror, and does not exist here yet.
    pub fn is_to_be_created(&self, image: &ClusterImage, topic: &str) -> bool {
        image.topic_by_name(topic).is_none()
            && image.mirrors.get(&self.name).is_some_and(|mirror| !mirror.excluded.contains(topic))
            && self.patterns().has_topic(topic)
    }

    /// Returns the most bytes that this broker may fetch in a second.
    pub fn rate_max(&self) -> Option<u64> {
        self.image().mirrors.get(&self.name)?.bytes_per_second_max
    }

    /// Returns the size for a fetch: `wanted`, but no more than the rate limit allows in half a second.
    pub fn fetch_bytes(&self, wanted: usize) -> usize {
        self.rate_max().map_or(wanted, |rate| wanted.min(usize::try_from(rate / 2).unwrap_or(usize::MAX)).max(1))
    }

    /// Counts fetched bytes against the rate limit. A fetch that took long leaves little credit for the next one.
    pub fn charge(&self, bytes: u64) {
        const CREDIT_MAX: Duration = Duration::from_millis(250);
        if let Some(rate) = self.rate_max() {
            let now = Instant::now();
            self.pacer.lock().charge(bytes, rate, now.checked_sub(CREDIT_MAX).unwrap_or(now));
        }
    }

    /// Sends an update to the controller. Writes an audit line if it has changed a topic or a group, or may have.
    pub async fn update(&self, update: MirrorUpdate) -> Result<(), RequestError> {
        let (node, before) = (Caller::local(), self.broker.api.image());
        let command = NodeCommand::UpdateMirror { name: self.name.clone(), update: update.clone() };
        let result = self.broker.api.link.execute(command).await.map(drop);
        // A rejected update is sent again in each round, and the mirror's status shows it.
        let may_have_changed = !result.as_ref().is_err_and(|error| error.outcome == Outcome::NotApplied);
        match may_have_changed.then(|| AdminChange::by_mirror(&node, &self.name, &update, &before)).flatten() {
            Some(change) => change.end(result),
            None => result,
        }
    }

    /// Returns the mirror's [`Mirror::config_epoch`].
    pub fn config_epoch(&self, image: &ClusterImage) -> MetadataVersion {
        image.mirrors.get(&self.name).map_or(MetadataVersion::ZERO, |mirror| mirror.config_epoch)
    }

    /// Fences all updates of configs that are in flight. On success, this broker's metadata has those that took effect.
    pub async fn raise_config_epoch(&self) -> Result<(), RequestError> {
        let raise = NodeCommand::UpdateMirror { name: self.name.clone(), update: MirrorUpdate::RaiseConfigEpoch };
        let (_, version) = self.broker.api.link.execute(raise).await?;
        if self.broker.api.image().version < version {
            return Err(RequestError::new(ErrorCode::RequestTimedOut, "this broker's metadata is outdated"));
        }
        Ok(())
    }

    /// Fails unless this broker's metadata has all that was decided before this call.
    pub async fn confirm_metadata(&self) -> Result<(), String> {
        let is_confirmed = self.broker.api.partitions.confirm_metadata().await;
        is_confirmed.then_some(()).ok_or_else(|| "this broker can't reach a quorum of controllers".to_owned())
    }

    /// Replaces the problems of a task, and logs the new ones.
    pub fn set_problems(&self, task: &'static str, mut problems: Vec<String>) {
        const REPORTED_MAX: usize = 20;
        problems.dedup();
        if problems.len() > REPORTED_MAX {
            let more = problems.split_off(REPORTED_MAX).len();
            problems.push(format!("{more} more problems with {task} are not shown"));
        }
        let mut all = self.problems.lock();
        let known = all.entry(task).or_default();
        for problem in problems.iter().filter(|problem| !known.contains(problem)) {
            tracing::warn!(mirror = self.name, problem, "the mirror has a problem with {task}");
        }
        *known = problems;
    }

    pub fn report(&self) -> MirrorReport {
        let image = self.image();
        let now = self.broker.now();
        let progress = self.progress.lock().clone();
        let describe = |tp: TopicPartition| -> Option<MirroredPartition> {
            let partition = self.broker.api.partitions.find(tp).ok()?.for_mirror();
            let high_watermark = partition.leader_positions().ok()?.high_watermark;
            let copied_to = cut_offset(&image, &partition).unwrap_or(high_watermark);
            Some(
                progress
                    .get(&tp)
                    .map_or_else(|| Progress::new(now), |known| known.lock().clone())
                    .report(tp, copied_to, now),
            )
        };
        let partitions = image.mirror_topics(&self.name).flat_map(|(topic, _)| topic.iter());
        let led = partitions.filter(|(_, state)| state.leader() == Some(self.broker.api.partitions.me()));
        let (copied_bytes, bytes_per_second) = self.traffic.lock().totals(self.broker.api.clock.now());
        let mut omissions = self.groups.omissions();
        omissions.extend(self.unsupported_configs.lock().iter().filter_map(|(topic, unsupported)| {
            image.topic_by_name(topic)?.unpromoted_mirror()?;
            Some(Omission::Configs { topic: topic.clone(), unsupported: unsupported.clone() })
        }));
        MirrorReport {
            omissions,
            late_fences: self.late_fences.lock().clone(),
            source_addresses: self.source.addresses(),
            source_problem: self.source.problem().filter(|_| self.source.failures() > 1),
            problems: self.problems.lock().values().flatten().cloned().collect(),
            copied_bytes,
            bytes_per_second,
            partitions: led.filter_map(|(tp, _)| describe(tp)).collect(),
            groups: self.groups.report(),
        }
    }
}
