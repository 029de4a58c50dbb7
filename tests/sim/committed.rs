//! The metadata that the controllers have committed, as the run sees it from outside the simulated network.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use highwater_broker::BrokerApi;
use highwater_metadata::{BrokerState, ClusterImage, PartitionState, TopicState};
use highwater_testkit::History;
use highwater_testkit::history::{Event, PartitionName, ReplicaRoles};
use highwater_types::{BrokerId, TopicId, TopicPartition};
use tokio::sync::watch;

use crate::cluster::broker_host;

/// Follows the images of all controllers. It starts no task and sends no message, so it does not change a run. Clones
/// share their state.
#[derive(Clone, Default)]
pub struct CommittedMetadata(Rc<RefCell<Inner>>);

#[derive(Default)]
struct Inner {
    /// The image of each controller's latest process, by host.
    controllers: BTreeMap<String, watch::Receiver<Arc<ClusterImage>>>,
    /// The brokers, for as long as their processes live.
    brokers: Vec<Weak<BrokerApi>>,
    newest: Arc<ClusterImage>,
    /// The state of each partition that was last added to the history.
    recorded: BTreeMap<TopicPartition, ReplicaRoles>,
}

/// Two images of the committed metadata that were seen one after the other.
pub struct MetadataChange {
    pub before: Arc<ClusterImage>,
    pub after: Arc<ClusterImage>,
}

impl MetadataChange {
    /// The partitions that have changed, each with its state before (`None` if it is new) and after.
    pub fn partitions(&self) -> impl Iterator<Item = (TopicPartition, Option<&PartitionState>, &PartitionState)> {
        let both =
            self.after.partitions().map(|(partition, after)| (partition, self.before.partition(partition), after));
        both.filter(|(_, before, after)| *before != Some(after))
    }
}

impl CommittedMetadata {
    /// Follows the image of a controller that has started.
    pub fn follow(&self, host: &str, image: watch::Receiver<Arc<ClusterImage>>) {
        self.0.borrow_mut().controllers.insert(host.to_owned(), image);
    }

    /// Follows the image of a broker until the returned value is dropped.
    pub fn follow_broker(&self, broker: &BrokerApi) -> Rc<BrokerApi> {
        let broker = Rc::new(broker.clone());
        self.0.borrow_mut().brokers.push(Rc::downgrade(&broker));
        broker
    }

    pub fn is_deleted_on_all_brokers(&self, topic: TopicId) -> bool {
        self.0.borrow().brokers.iter().filter_map(Weak::upgrade).all(|broker| broker.image().was_deleted(topic))
    }

    /// The image with the highest version that any controller has had.
    pub fn newest(&self) -> Arc<ClusterImage> {
        Arc::clone(&self.0.borrow().newest)
    }

    /// Returns whether the latest process of the controller has applied the newest image.
    pub fn has_newest(&self, host: &str) -> bool {
        let inner = self.0.borrow();
        inner.controllers.get(host).is_some_and(|image| image.borrow().version == inner.newest.version)
    }

    /// Forgets everything after `backup`. No controller may run.
    pub fn go_back_to(&self, backup: Arc<ClusterImage>) {
        self.0.replace(Inner { newest: backup, ..Inner::default() });
    }

    /// Looks for a newer image, and adds fenced brokers and changed partitions to the history.
    pub fn record_changes(&self, history: &History, at: Duration) -> Option<MetadataChange> {
        let Inner { controllers, newest, recorded, .. } = &mut *self.0.borrow_mut();
        let before = Arc::clone(newest);
        for image in controllers.values().map(watch::Receiver::borrow) {
            if image.version > newest.version {
                *newest = Arc::clone(&image);
            }
        }
        if newest.version == before.version {
            return None;
        }
        for id in before.brokers.keys().filter(|id| before.is_active(**id) && !newest.is_active(**id)) {
            history.record_at(at, Event::Fenced { node: broker_host(id.get()) });
        }
        for topic in newest.topics.values() {
            for (partition, state) in topic.iter() {
                let roles = replica_roles(newest, topic, state);
                if recorded.insert(partition, roles.clone()).as_ref() != Some(&roles) {
                    // The id tells apart topics that had the same name one after the other.
                    let tp = PartitionName::new(&format!("{} ({})", topic.name, topic.id), partition.partition.get());
                    history.record_at(at, Event::Decided { partition: tp, roles: Box::new(roles) });
                }
            }
        }
        Some(MetadataChange { before, after: Arc::clone(newest) })
    }
}

fn replica_roles(image: &ClusterImage, topic: &TopicState, state: &PartitionState) -> ReplicaRoles {
    let replicas_where = |condition: &dyn Fn(Option<&BrokerState>) -> bool| -> Vec<BrokerId> {
        state.replicas.iter().copied().filter(|id| condition(image.broker(*id))).collect()
    };
    ReplicaRoles {
        replicas: state.replicas.clone(),
        leader: state.leader(),
        leader_epoch: state.leader_epoch,
        unclean_epoch: state.unclean.as_ref().map(|report| report.leader_epoch),
        isr: state.isr.clone(),
        eligible: [&state.elr[..], &state.last_known_elr[..]].concat(),
        min_insync: topic.config().min_insync_effective(state.replication_factor()),
        willing: replicas_where(&|it| it.is_some_and(|broker| broker.takes_load() && !state.is_unusable(broker.id))),
        drained: replicas_where(&|it| it.is_some_and(|broker| broker.drained)),
        unregistered: replicas_where(&|it| it.is_none()),
    }
}
