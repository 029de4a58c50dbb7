//! Collects the reports of all nodes, and the metadata, into one [`ClusterReport`]. Findings, facts and the console are
//! made from it.
//!
//! **Invariants**
//! - A report takes about 2 seconds at most, whichever nodes are dead. Those that do not respond are missing in it.
//! - However many callers there are, a broker collects one report at a time, and at most one in a second. While things
//!   happen, and for `highwater cluster ok-to-stop`, there can be more.
//! - A report has all events that this broker knows, but for the last moment. So nobody is told that all is well
//!   because a broker was still there a second ago.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use highwater_diagnostics::{
    BrokerReport, ClusterReport, CoordinatedGroups, GroupReport, Inspected, Inspection, QueueReport,
};
use highwater_metadata::{BrokerState, BrokerStatus, ClusterImage};
use highwater_security::Operation;
use highwater_types::{BrokerId, GroupId, RequestError, TimestampMs};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout, timeout_at};

use super::{Caller, OtherBrokers};
use crate::access::AccessControl;
use crate::controller_link::ClusterLink;

/// Timeout for the report of a broker. A coordinator gives up on the leader of a partition sooner than this.
/// Otherwise one dead broker would make groups look unknown.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(1_300);
/// The time that is added for each partition of the cluster. The reports have about 200 bytes for each partition that
/// a group reads, and all of them arrive at one broker. This lets them pass at 100 Mbit/s.
const RESPONSE_TIME_FOR_EACH_PARTITION: Duration = Duration::from_micros(20);
/// The time that the metadata has to say that a broker without a response is dead.
const DEATH_KNOWN_TIMEOUT: Duration = Duration::from_millis(500);
/// The age up to which a report is used again.
const REMEMBERED: Duration = Duration::from_secs(1);
/// The same, if something has happened since.
const REMEMBERED_AFTER_EVENTS: Duration = Duration::from_millis(100);

/// Creates the reports of this broker about itself.
pub trait SelfReport: Send + Sync + 'static {
    /// Describes the broker, the partitions that it leads, and its clients.
    fn broker(&self) -> BoxFuture<'_, BrokerReport>;

    /// Describes the groups that the broker coordinates.
    fn groups(&self) -> BoxFuture<'_, CoordinatedGroups>;

    /// Describes unread records of partitions that the broker leads, in the order of the inspections. `None`: the
    /// partition can't be read here.
    fn inspect(&self, inspections: Vec<Inspection>) -> BoxFuture<'_, Vec<Option<Inspected>>>;
}

/// Requests that explain the cluster.
pub struct InsightRequests {
    link: ClusterLink,
    access: Arc<AccessControl>,
    me: Arc<dyn SelfReport>,
    others: Arc<dyn OtherBrokers>,
    /// The newest report, and when it was complete. Locked while the next one is collected, so that all callers get the
    /// same one.
    newest: Mutex<Option<(Instant, Arc<ClusterReport>)>>,
}

impl InsightRequests {
    pub fn new(
        link: ClusterLink,
        access: Arc<AccessControl>,
        me: Arc<dyn SelfReport>,
        others: Arc<dyn OtherBrokers>,
    ) -> Self {
        Self { link, access, me, others, newest: Mutex::default() }
    }

    /// Returns the state of the whole cluster, which is about a second old at most. The caller needs permission to
    /// describe the cluster.
    pub async fn report(&self, caller: &Caller) -> Result<Arc<ClusterReport>, RequestError> {
        self.image(caller).await?;
        self.report_not_older_than(REMEMBERED).await
    }

    /// Like [`report`](Self::report), but asks all nodes again. So it shows a node that was stopped a moment ago.
    pub async fn fresh_report(&self, caller: &Caller) -> Result<Arc<ClusterReport>, RequestError> {
        self.image(caller).await?;
        self.report_not_older_than(Duration::ZERO).await
    }

    /// Returns the metadata, with the events. The caller needs permission to describe the cluster.
    pub async fn image(&self, caller: &Caller) -> Result<Arc<ClusterImage>, RequestError> {
        let image = self.link.known_image().await?;
        self.access.check_cluster(caller, Operation::Describe)?;
        Ok(image)
    }

    /// Returns the newest report if its age is at most `age_max`, and collects one otherwise. The caller has checked
    /// who asks.
    pub async fn report_not_older_than(&self, age_max: Duration) -> Result<Arc<ClusterReport>, RequestError> {
        self.link.known_image().await?;
        let mut newest = self.newest.lock().await;
        if let Some((at, report)) = &*newest {
            // New events make a new list of them.
            let has_all_events = Arc::ptr_eq(&report.image.events, &self.link.image().events);
            let age_max = if has_all_events { age_max } else { age_max.min(REMEMBERED_AFTER_EVENTS) };
            if at.elapsed() <= age_max {
                return Ok(Arc::clone(report));
            }
        }
        let deadline = Instant::now() + DEATH_KNOWN_TIMEOUT;
        // The future is large, so it is not a part of its callers' futures.
        let mut report = Box::pin(self.collect(self.link.image())).await;
        if self.learns_of_dead_broker(&report, deadline).await {
            report = Box::pin(self.collect(self.link.image())).await;
        }
        let report = Arc::new(report);
        *newest = Some((Instant::now(), Arc::clone(&report)));
        Ok(report)
    }

    /// Returns whether the metadata says before `deadline` that a broker that did not respond is fenced.
    ///
    /// Example: broker 3 is killed. Its port refuses connections immediately, and the controllers fence the broker
    /// 100 ms later. A report from the time in between would call it a broker that runs and does not respond.
    async fn learns_of_dead_broker(&self, report: &ClusterReport, deadline: Instant) -> bool {
        let online = report.image.brokers.values().filter(|broker| broker.is_active()).map(|broker| broker.id);
        let silent: Vec<BrokerId> = online.filter(|id| !report.brokers.contains_key(id)).collect();
        if silent.is_empty() || Instant::now() >= deadline {
            return false;
        }
        let is_one_dead = |image: &Arc<ClusterImage>| silent.iter().any(|id| !image.is_active(*id));
        let mut images = self.link.subscribe();
        matches!(timeout_at(deadline, images.wait_for(is_one_dead)).await, Ok(Ok(_)))
    }

    async fn collect(&self, image: Arc<ClusterImage>) -> ClusterReport {
        let asked = image.brokers.values().filter(|broker| broker.id == self.link.broker() || should_respond(broker));
        let partitions: usize = image.topics.values().map(|topic| topic.partitions.len()).sum();
        let patience = RESPONSE_TIMEOUT + RESPONSE_TIME_FOR_EACH_PARTITION * partitions as u32;
        let responses = join_all(asked.map(|broker| self.ask(broker, patience)));
        let (controllers, responses) = tokio::join!(self.link.check_controllers(), responses);
        let mut brokers = BTreeMap::new();
        // While a group moves to another coordinator, both may report it.
        let mut groups: BTreeMap<GroupId, GroupReport> = BTreeMap::new();
        let mut queues: BTreeMap<GroupId, QueueReport> = BTreeMap::new();
        for (id, broker, of_broker) in responses {
            brokers.extend(broker.map(|broker| {
                (id, BrokerReport { lacks_groups: broker.lacks_groups || of_broker.is_none(), ..broker })
            }));
            let of_broker = of_broker.unwrap_or_default();
            groups.extend(of_broker.groups.into_iter().map(|report| (report.group.clone(), report)));
            queues.extend(of_broker.queues.into_iter().map(|report| (report.group.clone(), report)));
        }
        ClusterReport {
            now: TimestampMs::new(self.link.now_ms()),
            image,
            active_controller: controllers.active,
            controllers: controllers.controllers,
            brokers,
            groups: groups.into_values().collect(),
            queues: queues.into_values().collect(),
        }
    }

    /// Asks a broker about itself and its groups. `None`: it does not respond.
    async fn ask(
        &self,
        broker: &BrokerState,
        patience: Duration,
    ) -> (BrokerId, Option<BrokerReport>, Option<CoordinatedGroups>) {
        let id = broker.id;
        if id == self.link.broker() {
            let (report, groups) = tokio::join!(self.me.broker(), timeout(patience, self.me.groups()));
            return (id, Some(report), groups.ok());
        }
        let at = &broker.internal_endpoint;
        let (report, groups) =
            tokio::join!(timeout(patience, self.others.report(at)), timeout(patience, self.others.report_groups(at)),);
        (id, report.ok().and_then(Result::ok), groups.ok().and_then(Result::ok))
    }
}

/// Returns whether the broker is running, according to the metadata.
fn should_respond(broker: &BrokerState) -> bool {
    !matches!(broker.status(), BrokerStatus::Stopped | BrokerStatus::Unreachable)
}
