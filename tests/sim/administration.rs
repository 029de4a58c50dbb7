//! Administration as a kind of fault: changes of topics and ACLs, while the clients of those topics keep running.
//!
//! Clients are anonymous, and ACLs allow them everything. The administrator is a super user, and revokes access with
//! ACLs that deny it.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use highwater_client::{
    Acl, AclFilter, Admin, AdminError, ErrorCode, NewTopic, Offset, OffsetAt, Operation, PatternType, Permission,
    Principal, ResourceType, TopicAlteration,
};
use highwater_metadata::TopicState;
use highwater_settings::SecuritySettings;
use highwater_testkit::History;
use highwater_testkit::history::{Event, PartitionName, QueueEvent};
use highwater_testkit::workloads::{PAUSE, retry};
use highwater_types::{TopicId, is_internal_topic};
use tokio::time::{sleep, timeout};

use crate::event_log::EventLog;
use crate::faults::{Fault, Kind};
use crate::rng::Rng;
use crate::workloads::permissions::certificate_of;
use crate::workloads::{Fallible, PATIENCE, boxed, connect_with};
use crate::world::World;

/// The name of the administrator's host and user.
const NAME: &str = "administrator";
/// A change is given up after this time. Its request may still arrive later.
const CHANGE_MAX: Duration = Duration::from_secs(5);
/// The load goes on for this long after the last change, so that its consequences show.
const AFTERMATH: Duration = Duration::from_secs(2);

/// A change that the administrator makes to a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TopicChange {
    /// Deletes the topic, and creates it again after a while.
    Recreate,
    /// Denies the operation for a while. [`Operation::All`] also hides the topic.
    Deny(Operation),
    AddPartition,
    /// Deletes this percentage of the records of one partition.
    DeleteRecords {
        draw: u64,
        percent: i64,
    },
    SetConfig(&'static str, &'static str),
}

impl TopicChange {
    pub fn draw(rng: &Rng) -> Self {
        match rng.below(9) {
            0..3 => Self::Recreate,
            3..6 => Self::Deny(rng.pick(&[Operation::All, Operation::All, Operation::Read, Operation::Write])),
            6 => Self::AddPartition,
            7 => Self::DeleteRecords { draw: rng.below(60), percent: rng.pick(&[50, 100]) },
            _ => rng.pick(&[
                Self::SetConfig("segment.bytes", "65536"),
                Self::SetConfig("segment.ms", "1000"),
                Self::SetConfig("index.interval.bytes", "2048"),
            ]),
        }
    }
}

/// The security settings of the brokers.
pub fn security() -> SecuritySettings {
    SecuritySettings { super_users: vec![Principal::user(NAME)], ..SecuritySettings::default() }
}

/// Makes the changes one after the other. Clones share their state.
#[derive(Clone)]
pub struct Administrator(Rc<Inner>);

struct Inner {
    world: World,
    history: History,
    event_log: EventLog,
    /// The changes that are not complete, each with its topic and with the time until it is undone.
    changes: RefCell<VecDeque<(String, TopicChange, Duration)>>,
    topics: RefCell<BTreeMap<Arc<str>, KnownTopic>>,
    /// The deleted topics that a broker may still serve.
    served: RefCell<BTreeSet<(Arc<str>, TopicId)>>,
    /// The last time at which a change was incomplete.
    busy_at: Cell<Duration>,
}

/// A topic's last known state, from which the administrator creates it again.
#[derive(Clone)]
struct KnownTopic {
    last: Arc<TopicState>,
    /// The replication factor before any move.
    replicas: u32,
    /// The oracle judges such a topic as compacted, also after its `cleanup.policy` has changed.
    began_compacted: bool,
    exists: bool,
}

impl Administrator {
    /// Registers the administrator's host. Returns `None` in a run without this kind of fault.
    pub fn start(sim: &mut turmoil::Sim<'_>, world: &World, history: &History, event_log: &EventLog) -> Option<Self> {
        world.swarm.has(Kind::Administration).then(|| {
            let administrator = Self(Rc::new(Inner {
                world: world.clone(),
                history: history.clone(),
                event_log: event_log.clone(),
                changes: RefCell::default(),
                topics: RefCell::default(),
                served: RefCell::default(),
                busy_at: Cell::default(),
            }));
            let inner = Rc::clone(&administrator.0);
            sim.host(NAME, move || {
                let inner = Rc::clone(&inner);
                async move { inner.run().await.map_err(boxed) }
            });
            administrator
        })
    }

    /// Queues the fault, if it is a change of a topic.
    pub fn enqueue(&self, fault: &Fault) {
        if let Fault::ChangeTopic { topic, change, lasts } = fault.clone() {
            self.0.changes.borrow_mut().push_back((topic, change, lasts));
        }
    }

    /// Returns whether the load may end, because all topics have been available for a while.
    pub fn is_done(&self, now: Duration, faults_ended: Duration) -> bool {
        now >= self.0.busy_at.get().max(faults_ended) + AFTERMATH
    }

    /// Adds the ends and beginnings of topics to the history. Must be called for each step of the simulation.
    pub fn observe(&self, now: Duration) {
        let Inner { world, history, topics, served, changes, busy_at, .. } = &*self.0;
        let image = world.metadata.newest();
        let mut topics = topics.borrow_mut();
        let mut served = served.borrow_mut();
        for topic in image.topics.values().filter(|topic| !is_internal_topic(topic.name.as_str())) {
            if !topics.contains_key(topic.name.as_str()) {
                let replicas = topic.partitions[0].replication_factor() as u32;
                let began_compacted = topic.config().cleanup_policy.compacts();
                let known = KnownTopic { last: Arc::clone(topic), replicas, began_compacted, exists: true };
                topics.insert(topic.name.as_str().into(), known);
            }
        }
        for (name, known) in topics.iter_mut() {
            if known.exists && image.topic(known.last.id).is_none() {
                history.record_at(now, Event::TopicDeleted { topic: Arc::clone(name) });
                served.insert((Arc::clone(name), known.last.id));
                known.exists = false;
            }
            if let Some(topic) = image.topic_by_name(name) {
                if !known.exists {
                    history.record_at(now, Event::TopicRecreated { topic: Arc::clone(name) });
                }
                (known.last, known.exists) = (Arc::clone(topic), true);
            }
        }
        for (topic, _) in served.extract_if(.., |(_, id)| world.metadata.is_deleted_on_all_brokers(*id)) {
            history.record_at(now, Event::TopicGone { topic });
        }
        if !changes.borrow().is_empty() || topics.values().any(|known| !known.exists) {
            busy_at.set(now);
        }
    }
}

impl Inner {
    async fn run(&self) -> Fallible<()> {
        let admin =
            connect_with(|| self.world.env_with_certificate(NAME, certificate_of(NAME)), PATIENCE).await?.admin();
        let resources = [
            (ResourceType::Topic, "*"),
            (ResourceType::Group, "*"),
            (ResourceType::TransactionalId, "*"),
            (ResourceType::Cluster, "kafka-cluster"),
        ];
        let allow_all = resources.map(|(resource, name)| acl(resource, name, Operation::All, Permission::Allow));
        retry(PATIENCE, || admin.create_acls(&allow_all)).await?;
        self.world.admit_clients();
        loop {
            let next = self.changes.borrow().front().cloned();
            if let Some((topic, change, lasts)) =
                next.clone().filter(|(topic, change, _)| self.is_possible(topic, *change))
            {
                let result = timeout(CHANGE_MAX, self.apply(&admin, &topic, change)).await;
                self.event_log.add(format!("{change:?} of {topic}: {result:?}"));
                if matches!(change, TopicChange::Recreate | TopicChange::Deny(_)) {
                    sleep(lasts).await;
                }
            } else {
                sleep(PAUSE).await;
            }
            // This also runs without a change, because the request of an earlier one may arrive late.
            while !matches!(timeout(CHANGE_MAX, self.undo(&admin)).await, Ok(Ok(()))) {
                self.busy_at.set(self.history.now());
                sleep(PAUSE).await;
            }
            if next.is_some() {
                self.changes.borrow_mut().pop_front();
            }
        }
    }

    /// Compacted topics reject delete-records. And the oracle needs all output of pipelines and all dead letters.
    fn is_possible(&self, topic: &str, change: TopicChange) -> bool {
        let has_copies = || {
            self.history.events().iter().any(|timed| match &timed.event {
                Event::Copies { to, .. } => **to == *topic,
                Event::Queue { what, .. } => {
                    matches!(&**what, QueueEvent::Created(rules) if rules.dead_letters.as_deref() == Some(topic))
                }
                _ => false,
            })
        };
        match change {
            TopicChange::DeleteRecords { .. } if self.topics.borrow()[topic].began_compacted => false,
            TopicChange::Recreate | TopicChange::DeleteRecords { .. } => !has_copies(),
            TopicChange::Deny(_) | TopicChange::AddPartition | TopicChange::SetConfig(..) => true,
        }
    }

    async fn apply(&self, admin: &Admin, topic: &str, change: TopicChange) -> Result<(), AdminError> {
        self.history.fault(format!("{change:?} of {topic}"));
        let alter = async |alteration| admin.alter_topic(topic, alteration).await.map(drop);
        match change {
            TopicChange::Recreate => {
                self.history.record(Event::TopicWithdrawn { topic: topic.into() });
                admin.delete_topic(topic).await
            }
            TopicChange::Deny(operation) => {
                self.history.record(Event::TopicWithdrawn { topic: topic.into() });
                admin.create_acls(&[acl(ResourceType::Topic, topic, operation, Permission::Deny)]).await
            }
            TopicChange::AddPartition => {
                let count = admin.describe_topic(topic).await?.partitions.len() as u32;
                alter(TopicAlteration::new().partitions(count + 1)).await
            }
            TopicChange::DeleteRecords { draw, percent } => {
                let ends = admin.list_offsets(topic, OffsetAt::Latest).await?;
                let (partition, end) = &ends[draw as usize % ends.len()];
                let before = Offset::new(end.offset.map_or(0, Offset::get) * percent / 100);
                self.history
                    .record(Event::DeleteRecords { partition: PartitionName::new(topic, partition.get()), before });
                admin.delete_records(topic, *partition, Some(before)).await.map(drop)
            }
            TopicChange::SetConfig(key, value) => alter(TopicAlteration::new().set(key, value)).await,
        }
    }

    /// Creates the topics that are deleted, and deletes the ACLs that deny access.
    async fn undo(&self, admin: &Admin) -> Result<(), AdminError> {
        let image = self.world.metadata.newest();
        let deleted: Vec<_> = self.topics.borrow().values().filter(|known| !known.exists).cloned().collect();
        for KnownTopic { last: old, replicas, .. } in deleted {
            let new = NewTopic::new(old.name.as_str(), old.partitions.len() as u32, replicas);
            match admin.create_topic(old.configs.iter().fold(new, |new, (key, value)| new.config(key, value))).await {
                Err(error) if error.code != ErrorCode::TopicAlreadyExists => return Err(error),
                _ => self.event_log.add(format!("{} exists again", old.name)),
            }
        }
        let denials =
            AclFilter { principal: Some(Principal::anonymous()), permission: Some(Permission::Deny), ..AclFilter::ALL };
        if image.access.acls.iter().any(|acl| denials.matches(acl)) {
            admin.delete_acls(&[denials]).await?;
            self.busy_at.set(self.history.now());
            self.event_log.add("access is granted again");
        }
        Ok(())
    }
}

fn acl(resource_type: ResourceType, name: &str, operation: Operation, permission: Permission) -> Acl {
    Acl {
        resource_type,
        name: name.to_owned(),
        pattern_type: PatternType::Literal,
        principal: Principal::anonymous(),
        host: "*".to_owned(),
        operation,
        permission,
    }
}
