//! The operator's part of a run: it creates the topics and the mirror, moves the applications, and brings about the
//! ending.
//!
//! A step that does not succeed within [`PATIENCE`] is a violation of liveness, and ends the run.

mod operator;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use highwater_client::IsolationLevel::{self, ReadCommitted, ReadUncommitted};
use highwater_client::{
    Acl, Client, CutOverOptions, NewMirror, Operation, PatternType, Permission, Principal, ResourceType,
};
use highwater_kafka_client::{Cluster as KafkaCluster, Config};
use highwater_metadata::MirrorState;
use highwater_testkit::workloads::{BackgroundTask, Fallible, PAUSE, create, retry};
use highwater_types::ErrorCode;
use tokio::time::{Instant, sleep, timeout};

use super::clients::{GROUP, IDEMPOTENT, Member, TRANSACTIONAL, Writer, end_empty_transaction};
use super::clusters::{Cluster, Clusters, REFRESH_INTERVAL};
use super::faults::{Fault, Faults, Scope};
use super::logs::{self, Ends, Logs, ORDERS, Origin, PARTITIONS, PRICES, Partition};
use super::oracle::{Extent, MemberId, Oracle};
use super::{CLIENT, Ending};
use crate::cluster::broker_host;
use crate::event_log::EventLog;
use crate::rng::Rng;
use crate::workloads::PATIENCE;

const MIRROR: &str = "old";
/// The time for which the mirror follows the source before the ending begins, in milliseconds.
const FOLLOWING_MS: std::ops::Range<u64> = 1_500..5_000;
/// The interval at which a condition is checked.
const POLL: Duration = Duration::from_millis(100);
/// More records than the writers have in flight to one partition.
const IN_FLIGHT_MAX: i64 = 6;

pub struct Scenario {
    seed: u64,
    rng: Rng,
    clusters: Rc<Clusters>,
    source: Client,
    target: Client,
    faults: Rc<Faults>,
    oracle: Oracle,
    event_log: EventLog,
    /// The source may have lost records of [`ORDERS`], so the mirror may stop that topic.
    has_source_diverged: Cell<bool>,
}

/// Waits until `is_done` returns true. `what` completes the sentence "the run waits until".
async fn wait_until(what: &str, mut is_done: impl AsyncFnMut() -> Fallible<bool>) -> Fallible<()> {
    let deadline = Instant::now() + PATIENCE;
    while !is_done().await? {
        if Instant::now() >= deadline {
            return Err(format!("the run has waited in vain until {what}").into());
        }
        sleep(POLL).await;
    }
    Ok(())
}

async fn stop(tasks: impl IntoIterator<Item = BackgroundTask>) -> Fallible<()> {
    let tasks: Vec<_> = tasks.into_iter().inspect(BackgroundTask::signal_stop).collect();
    for task in tasks {
        timeout(PATIENCE, task.stop()).await.map_err(|_| "an application does not stop")?;
    }
    Ok(())
}

fn partitions_of(topic: &str) -> Vec<Partition> {
    PARTITIONS.into_iter().filter(|partition| partition.topic == topic).collect()
}

impl Scenario {
    pub async fn run(
        seed: u64,
        ending: Ending,
        clusters: Rc<Clusters>,
        faults: Rc<Faults>,
        oracle: Oracle,
        event_log: EventLog,
    ) {
        let (source, target) = tokio::join!(clusters.source.connect(), clusters.target.connect());
        if clusters.target.image().is_own_producer_id(clusters.source.image().next_producer_id.0) {
            return event_log
                .add("both clusters have drawn the same range of producer ids, so neither can mirror the other");
        }
        let (rng, has_source_diverged) = (Rng::new(seed, "scenario"), Cell::new(false));
        let this = Self { seed, rng, clusters, source, target, faults, oracle, event_log, has_source_diverged };
        let ended = tokio::select! {
            biased;
            why = this.wait_for_needless_stop() => Err(why.into()),
            ended = Box::pin(this.play(ending)) => ended,
        };
        if let Err(error) = ended {
            this.oracle.report("liveness", "NotRecovered", error.to_string());
            // The logs may show the cause.
            if matches!(this.state_of(ORDERS), Some(MirrorState::Stopped { .. })) && !this.has_source_diverged.get() {
                let _ = timeout(PATIENCE, this.compare(&PARTITIONS, &[ReadUncommitted], Extent::Copied)).await;
            }
        }
    }

    async fn play(&self, ending: Ending) -> Fallible<()> {
        for topic in [ORDERS, PRICES] {
            create(&self.source, logs::new_topic(topic), PATIENCE).await?;
        }
        // A cut-over fences only topics that have an ACL.
        self.source.admin().create_acls(&[allow_all()]).await?;
        let writers = self.start_writers(Origin::Source);
        let has_group = matches!(ending, Ending::CutOver | Ending::FailOver);
        let members = has_group.then(|| [0, 1].map(|number| self.start_member(Origin::Source, number)));
        sleep(self.rng.millis(0..1_500)).await;
        let admin = self.target.admin();
        retry(PATIENCE, || admin.create_mirror(NewMirror::new(MIRROR))).await?;
        self.event_log.add("the mirror is created");
        let following = self.rng.millis(FOLLOWING_MS);
        self.faults.inject_random(Scope::Both, following);
        tokio::join!(self.end_local_transaction(following), self.administer(following)).0?;
        match (ending, members) {
            (Ending::CutOver, Some(members)) => Box::pin(self.end_by_cut_over(writers, members)).await,
            (Ending::FailOver, Some(members)) => Box::pin(self.end_by_fail_over(writers, members)).await,
            (Ending::Standby, _) => Box::pin(self.stay_standby(writers)).await,
            _ => Box::pin(self.end_by_divergence(writers, ending)).await,
        }
    }

    async fn end_by_cut_over(&self, writers: [BackgroundTask; 2], [first, last]: [BackgroundTask; 2]) -> Fallible<()> {
        self.faults.inject_random(Scope::Both, self.rng.millis(0..5_000));
        let move_group = async {
            let first = self.move_first_member(first).await?;
            stop([last]).await?;
            self.event_log.add("the last member has left the source");
            Fallible::Ok([first, self.start_member(Origin::Target, 1)])
        };
        let move_writers = async {
            sleep(self.rng.millis(0..3_000)).await;
            self.cut_over().await?;
            // The fence must reject all that the source's writers still send.
            sleep(self.rng.millis(100..500)).await;
            stop(writers).await?;
            Ok(self.start_writers(Origin::Target))
        };
        let (members, writers) = tokio::try_join!(Box::pin(move_group), Box::pin(move_writers))?;
        self.finish_at_target(writers, members, &[Origin::Source, Origin::Target]).await?;
        self.compare(&PARTITIONS, &[ReadUncommitted, ReadCommitted], Extent::Whole).await?;
        self.verify(&PARTITIONS).await
    }

    /// Repeats the command until all topics are promoted. Some attempts meet a target that is behind, or lose their
    /// manager.
    async fn cut_over(&self) -> Fallible<()> {
        let Clusters { source, target } = &*self.clusters;
        if self.rng.chance(60) {
            let behind = Fault::Hold(source.brokers(), vec![self.rng.pick(&target.brokers()[1..])]);
            self.faults.inject(behind, Duration::ZERO, self.rng.millis(500..3_000));
            sleep(self.rng.millis(100..400)).await;
        }
        if let Some(manager) = target.active_brokers().into_iter().next().filter(|_| self.rng.chance(50)) {
            self.faults.inject(Fault::Kill(vec![manager]), self.rng.millis(0..1_000), self.rng.millis(10..2_000));
        }
        wait_until("the topics are promoted", async || {
            let timeout = self.rng.pick(&[Duration::from_secs(1), Duration::from_secs(20)]);
            self.event_log.add(format!("a cut-over begins, with a timeout of {timeout:?}"));
            let result = self
                .target
                .admin()
                .cut_over_mirror(MIRROR, CutOverOptions::default().force(true).timeout(Some(timeout)))
                .await;
            self.event_log
                .add(result.as_ref().map_or_else(ToString::to_string, |_| "the cut-over is complete".to_owned()));
            if result.as_ref().is_err_and(|error| error.message.contains("is already fenced")) {
                self.delete_reported_fences().await?;
            }
            Ok(result.is_ok())
        })
        .await
    }

    async fn end_by_fail_over(&self, writers: [BackgroundTask; 2], [first, last]: [BackgroundTask; 2]) -> Fallible<()> {
        let Clusters { source, target } = &*self.clusters;
        let (first, ()) = tokio::try_join!(self.move_first_member(first), self.catch_up())?;
        self.faults.inject_random(Scope::Target, self.rng.millis(0..4_000));
        // The group may commit offsets at the source that the target never reaches.
        let behind = self.rng.millis(0..1_000);
        self.faults.inject(
            Fault::Cut(source.brokers(), vec![self.rng.pick(&target.brokers())]),
            Duration::ZERO,
            2 * behind,
        );
        sleep(behind).await;
        let death = Fault::PowerLoss(source.hosts());
        self.faults.begin(&death);
        self.oracle.on_source_death();
        let at_source = Vec::from_iter(writers.into_iter().chain([last]).inspect(BackgroundTask::signal_stop));
        let members = [first, self.start_member(Origin::Target, 1)];
        sleep(self.rng.millis(0..1_000)).await;
        let admin = self.target.admin();
        retry(PATIENCE, || admin.fail_over_mirror(MIRROR, &[], true)).await?;
        self.event_log.add("the fail-over is complete");
        let writers = self.start_writers(Origin::Target);
        self.wait_for_writes(Origin::Target).await?;
        wait_until("the group has partitions at the target", async || Ok(self.oracle.has_group_moved())).await?;
        // The source returns, so that its logs can be compared. The target must take nothing from it any more.
        self.faults.end(&death);
        self.finish_at_target(writers, members, &[Origin::Target]).await?;
        stop(at_source).await?;
        self.compare(&PARTITIONS, &[ReadUncommitted, ReadCommitted], Extent::FailedOver).await
    }

    /// Restarts the first member at the target, where it has to wait while the other one has all partitions at the
    /// source.
    async fn move_first_member(&self, first: BackgroundTask) -> Fallible<BackgroundTask> {
        stop([first]).await?;
        let last = MemberId { cluster: Origin::Source, number: 1 };
        wait_until("the last member has partitions", async || Ok(self.oracle.expect_last_at_source(last))).await?;
        // While the source is away, a group without copied offsets does not wait.
        let has_offsets =
            async || Ok(self.target.admin().group_offsets(GROUP).await.is_ok_and(|offsets| !offsets.is_empty()));
        wait_until("the group's offsets are copied", has_offsets).await?;
        self.event_log.add("the first member starts at the target");
        let moved = self.start_member(Origin::Target, 0);
        sleep(self.rng.millis(1_000..2_000)).await;
        Ok(moved)
    }

    /// Lets the applications work at the target, stops them, and checks the records of these origins and the group.
    async fn finish_at_target(
        &self,
        writers: [BackgroundTask; 2],
        members: [BackgroundTask; 2],
        origins: &[Origin],
    ) -> Fallible<()> {
        self.wait_for_writes(Origin::Target).await?;
        stop(writers).await?;
        self.wait_for_health(&self.clusters.target).await?;
        let is_stable = async || {
            Ok(logs::ends(&self.target, ReadCommitted).await? == logs::ends(&self.target, ReadUncommitted).await?)
        };
        wait_until("no transaction is open at the target", is_stable).await?;
        let committed = logs::read(&self.target, &PARTITIONS, ReadCommitted).await?;
        self.oracle.check_writes(&committed, origins);
        if wait_until("the group has read all", async || Ok(self.oracle.unread(&committed).is_none())).await.is_err() {
            let unread = self.oracle.unread(&committed).unwrap_or_default();
            self.oracle.report("M3", "Skipped", format!("no member of the group was given {unread}"));
        }
        stop(members).await?;
        // The group is empty now, and the source still has its old offsets.
        sleep(2 * REFRESH_INTERVAL + PAUSE).await;
        let admin = self.target.admin();
        self.oracle.check_offsets(&retry(PATIENCE, || admin.group_offsets(GROUP)).await?);
        Ok(())
    }

    async fn end_by_divergence(&self, writers: [BackgroundTask; 2], ending: Ending) -> Fallible<()> {
        let is_unclean = ending == Ending::UncleanElection;
        let left_behind = self.rng.pick(&self.clusters.source.brokers());
        if is_unclean {
            self.wait_for_health(&self.clusters.source).await?;
            self.faults.begin(&Fault::Kill(vec![left_behind.clone()]));
            let is_fenced = async || Ok(!self.clusters.source.active_brokers().contains(&left_behind));
            wait_until("the broker is fenced", is_fenced).await?;
            sleep(POLL).await;
            self.wait_for_source_beyond(&logs::ends(&self.source, ReadUncommitted).await?, &PARTITIONS).await?;
        }
        stop(writers).await?;
        self.event_log.add("the source's writers have stopped");
        let before = self.compare_idle(&PARTITIONS, !is_unclean).await?;
        self.has_source_diverged.set(true);
        self.faults.inject_random(Scope::Target, self.rng.millis(0..3_000));
        let copied_to = before.iter().map(|(partition, log)| (*partition, log.end)).collect();
        // Some mirrors see the source again only when its logs are longer than theirs.
        let cut = Fault::Cut(self.clusters.source.brokers(), self.clusters.target.brokers());
        let cut = (is_unclean && self.rng.chance(50)).then_some(cut).inspect(|cut| self.faults.begin(cut));
        if is_unclean {
            self.elect_uncleanly(left_behind).await?;
        } else {
            // An attempt whose response is lost may have deleted the topic.
            let is_deleted = async || {
                let deleted = self.source.admin().delete_topic(ORDERS).await;
                Ok(deleted.err().is_none_or(|error| error.code == ErrorCode::UnknownTopic))
            };
            wait_until("the source has deleted the topic", is_deleted).await?;
            sleep(self.rng.millis(0..1_000)).await;
            create(&self.source, logs::new_topic(ORDERS), PATIENCE).await?;
        }
        self.event_log.add(format!("the source has lost records of {ORDERS}"));
        // Without new records, only the length of the source's logs shows the divergence.
        let written = if self.rng.chance(80) { PARTITIONS.to_vec() } else { partitions_of(PRICES) };
        let writer = self.start_writer(IDEMPOTENT, Origin::Diverged, &written);
        if let Some(cut) = &cut {
            self.wait_for_source_beyond(&copied_to, &written).await?;
            self.faults.end(cut);
        }
        let is_stopped = async || Ok(matches!(self.state_of(ORDERS), Some(MirrorState::Stopped { .. })));
        match wait_until("the topic is stopped", is_stopped).await {
            Ok(()) => self.event_log.add(format!("{ORDERS} is {:?}", self.state_of(ORDERS))),
            Err(error) => self.oracle.report("M4", "NotStopped", error.to_string()),
        }
        if is_unclean {
            // A mirror that went on would now find records at the end of its logs.
            self.wait_for_source_beyond(&copied_to, &written).await?;
        }
        stop([writer]).await?;
        self.compare_idle(&partitions_of(PRICES), true).await?;
        self.oracle.check_unchanged(&before, &logs::read(&self.target, &partitions_of(ORDERS), ReadUncommitted).await?);
        Ok(())
    }

    /// Makes a broker that is down the leader of [`ORDERS`], so that the source loses the records that this broker
    /// lacks.
    async fn elect_uncleanly(&self, left_behind: String) -> Fallible<()> {
        let source = &self.clusters.source;
        let others = Fault::Kill(source.brokers().into_iter().filter(|host| *host != left_behind).collect());
        self.faults.begin(&others);
        sleep(POLL).await;
        self.faults.end(&Fault::Kill(vec![left_behind.clone()]));
        wait_until("the unclean election succeeds", async || {
            if source.active_brokers() == [left_behind.as_str()] {
                // After a failure, the next round tries again.
                let _ = self.source.admin().elect_unclean_leaders(&[ORDERS]).await;
            }
            let image = source.image();
            let mut partitions = image.topic_by_name(ORDERS).ok_or("the topic is gone")?.iter();
            Ok(partitions
                .all(|(_, state)| state.leader().is_some_and(|leader| broker_host(leader.get()) == left_behind)))
        })
        .await?;
        self.faults.end(&others);
        Ok(())
    }

    /// Compares partitions that get no more records, once the mirror has caught up. Returns all records of the target.
    async fn compare_idle(&self, partitions: &[Partition], is_source_whole: bool) -> Fallible<Logs> {
        self.wait_for_health(&self.clusters.target).await?;
        if is_source_whole {
            self.wait_for_health(&self.clusters.source).await?;
        }
        wait_until("the mirror has all records and markers", async || {
            let end = logs::ends(&self.source, ReadUncommitted).await?;
            let stable = logs::ends(&self.source, ReadCommitted).await?;
            let copied = logs::ends(&self.target, ReadUncommitted).await?;
            Ok(partitions.iter().all(|one| stable[one] == end[one] && copied[one] >= end[one]))
        })
        .await?;
        let copied = self.compare_now(partitions, ReadUncommitted, Extent::Whole).await?;
        self.compare_now(partitions, ReadCommitted, Extent::Whole).await?;
        self.verify(partitions).await.map(|()| copied)
    }

    /// Compares partitions once both clusters have recovered.
    async fn compare(&self, partitions: &[Partition], levels: &[IsolationLevel], extent: Extent) -> Fallible<()> {
        self.wait_for_health(&self.clusters.source).await?;
        self.wait_for_health(&self.clusters.target).await?;
        for isolation in levels {
            self.compare_now(partitions, *isolation, extent).await?;
        }
        Ok(())
    }

    /// Returns the logs of the target. It is read first, so that the source has all that it has.
    async fn compare_now(&self, partitions: &[Partition], isolation: IsolationLevel, extent: Extent) -> Fallible<Logs> {
        let target = logs::read(&self.target, partitions, isolation).await?;
        let source = logs::read(&self.source, partitions, isolation).await?;
        self.oracle.compare(&source, &target, isolation, extent);
        let count = |logs: &Logs| logs.values().map(|log| log.records.len()).sum::<usize>();
        self.event_log.add(format!(
            "{isolation:?} gives {} records at the source, and {} at the target",
            count(&source),
            count(&target)
        ));
        Ok(target)
    }

    /// Checks that `mirror verify` finds no difference either.
    async fn verify(&self, partitions: &[Partition]) -> Fallible<()> {
        let admin = self.target.admin();
        for partition in partitions {
            let verified =
                retry(PATIENCE, || admin.verify_mirror_partition(MIRROR, partition.topic, partition.id())).await?;
            if verified.difference.is_some() || verified.compared == 0 {
                self.oracle.report("M1", "VerifyDisagrees", format!("{partition}: {verified:?}"));
            }
        }
        Ok(())
    }

    /// Waits until the target has the records that the source has now.
    async fn catch_up(&self) -> Fallible<()> {
        let ends = logs::ends(&self.source, ReadUncommitted).await?;
        let has_all =
            async || Ok(logs::ends(&self.target, ReadUncommitted).await?.iter().all(|(one, end)| *end >= ends[one]));
        wait_until("the mirror has caught up", has_all).await
    }

    /// Waits until these partitions of the source have records that were sent after they ended at `ends`.
    async fn wait_for_source_beyond(&self, ends: &Ends, partitions: &[Partition]) -> Fallible<()> {
        wait_until("the source has new records", async || {
            let now = logs::ends(&self.source, ReadUncommitted).await?;
            Ok(partitions.iter().all(|one| now[one] > ends[one].plus(IN_FLIGHT_MAX)))
        })
        .await
    }

    async fn wait_for_writes(&self, origin: Origin) -> Fallible<()> {
        let have_written =
            async || Ok([IDEMPOTENT, TRANSACTIONAL].iter().all(|writer| self.oracle.has_written(writer, origin)));
        wait_until("both writers have written", have_written).await
    }

    /// Waits until the timed faults are over, and no broker of the cluster is an outdated leader.
    async fn wait_for_health(&self, cluster: &Cluster) -> Fallible<()> {
        wait_until("a cluster has recovered", async || Ok(self.faults.is_calm() && cluster.is_healthy())).await
    }

    /// Returns why a topic is stopped although its source has not diverged.
    async fn wait_for_needless_stop(&self) -> String {
        loop {
            sleep(POLL).await;
            for topic in
                [ORDERS, PRICES].into_iter().filter(|topic| *topic != ORDERS || !self.has_source_diverged.get())
            {
                if let Some(MirrorState::Stopped { why }) = self.state_of(topic) {
                    return format!("{topic} is stopped although the source has not diverged: {why}");
                }
            }
        }
    }

    fn state_of(&self, topic: &str) -> Option<MirrorState> {
        Some(self.clusters.target.image().topic_by_name(topic)?.mirror.as_ref()?.state.clone())
    }

    /// Sends a marker of the target's coordinator to a mirrored partition, at a random time `within` the given one.
    async fn end_local_transaction(&self, within: Duration) -> Fallible<()> {
        sleep(self.rng.millis(0..within.as_millis() as u64)).await;
        let target = &self.clusters.target;
        let kafka = KafkaCluster::new(target.world.env(CLIENT), target.bootstrap(), Config::new("local"));
        let partition = self.rng.pick(&partitions_of(ORDERS));
        wait_until("a local transaction has ended", async || {
            Ok(Box::pin(end_empty_transaction(&kafka, partition, self.rng.chance(50))).await.is_ok())
        })
        .await?;
        self.event_log.add(format!("a transaction with {partition} has ended at the target"));
        Ok(())
    }

    fn client(&self, origin: Origin) -> &Client {
        if origin == Origin::Target { &self.target } else { &self.source }
    }

    fn start_writers(&self, origin: Origin) -> [BackgroundTask; 2] {
        [IDEMPOTENT, TRANSACTIONAL].map(|name| self.start_writer(name, origin, &PARTITIONS))
    }

    fn start_writer(&self, name: &'static str, origin: Origin, partitions: &[Partition]) -> BackgroundTask {
        let rng = Rng::new(self.seed, &format!("{name} at {origin:?}"));
        let (client, oracle) = (self.client(origin).clone(), self.oracle.clone());
        Writer { name, client, origin, partitions: partitions.to_vec(), oracle, rng }.start()
    }

    fn start_member(&self, cluster: Origin, number: u32) -> BackgroundTask {
        Member { id: MemberId { cluster, number }, oracle: self.oracle.clone() }.start(self.client(cluster))
    }
}

fn allow_all() -> Acl {
    Acl {
        resource_type: ResourceType::Topic,
        name: "*".to_owned(),
        pattern_type: PatternType::Literal,
        principal: Principal::everybody(),
        host: "*".to_owned(),
        operation: Operation::All,
        permission: Permission::Allow,
    }
}
