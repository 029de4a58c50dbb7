//! The administrator of the simulated cluster, on a host of its own. Changes the quorum of controllers and moves
//! replicas during other faults, and reports who leads. Its [`Scaler`] changes the brokers, and its [`Rescuer`]
//! discards what the faults have destroyed.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use highwater_client::{
    AdminError, BrokerId, Client, ControllerId, ErrorCode, HostPort, PartitionMetadata, ReplicaMove, TopicMetadata,
};
use highwater_types::TopicPartition;
use tokio::time::Instant;

use crate::cluster::{DATA_DIRS, PORT, controller_host};
use crate::disks::SharedDiskWatch;
use crate::event_log::EventLog;
use crate::faults::Fault;
use crate::rescuer::Rescuer;
use crate::rng::Rng;
use crate::scaler::Scaler;
use crate::workloads::{Fallible, PATIENCE, boxed, connect};
use crate::world::World;

pub const HOST: &str = "operator";
/// How often the administrator looks at leaders and controllers.
const WATCH_INTERVAL: Duration = Duration::from_millis(250);

/// How long the administrator tries to ask a broker to move a log.
const LOG_MOVE_PATIENCE: Duration = Duration::from_secs(1);

/// The simulated administrator. Clones share their state.
#[derive(Clone, Default)]
pub struct Operator {
    changes: Rc<RefCell<VecDeque<Fault>>>,
    is_busy: Rc<Cell<bool>>,
    are_faults_over: Rc<Cell<bool>>,
    /// Controllers that were removed from the quorum, and whose processes are still to be ended.
    removed: Rc<RefCell<Vec<u64>>>,
    /// `None` in runs whose brokers do not change.
    scaler: Option<Scaler>,
}

impl Operator {
    /// Registers the administrator's host with the simulation.
    pub fn start(
        sim: &mut turmoil::Sim<'_>,
        world: &World,
        event_log: &EventLog,
        scaler: Option<Scaler>,
        watch: &SharedDiskWatch,
    ) -> Self {
        let operator = Self { scaler, ..Self::default() };
        let rescuer = Rescuer {
            watch: watch.clone(),
            metadata: world.metadata.clone(),
            event_log: event_log.clone(),
            are_faults_over: Rc::clone(&operator.are_faults_over),
        };
        let it = operator.clone();
        let world = world.clone();
        let event_log = event_log.clone();
        sim.host(HOST, move || {
            let it = it.clone();
            let rescuer = rescuer.clone();
            let world = world.clone();
            let event_log = event_log.clone();
            async move {
                let client = connect(&world, HOST, PATIENCE).await.map_err(boxed)?;
                tokio::task::spawn_local(report_leaders(client.clone(), event_log.clone()));
                tokio::task::spawn_local(rescuer.run(client.admin()));
                if let Some(scaler) = it.scaler.clone() {
                    tokio::task::spawn_local(scaler.run(client.admin()));
                }
                it.make_changes(&client, &event_log).await.map_err(boxed)
            }
        });
        operator
    }

    /// Queues a change of the quorum or of replicas. Queued changes run one after the other. Changes of
    /// brokers run concurrently with them, and other faults are ignored.
    pub fn enqueue(&self, fault: &Fault) {
        if let Some(scaler) = &self.scaler {
            scaler.note(fault);
        }
        let is_change = matches!(
            fault,
            Fault::AddController { .. }
                | Fault::RemoveController { .. }
                | Fault::Move { .. }
                | Fault::CancelMoves
                | Fault::MoveLogs { .. }
                | Fault::MoveAmong { .. }
        );
        if is_change {
            self.changes.borrow_mut().push_back(fault.clone());
        }
    }

    /// Notes that no further fault comes.
    pub fn end_faults(&self) {
        self.are_faults_over.set(true);
    }

    /// A controller that was removed, and was not returned by this method before.
    pub fn take_removed(&self) -> Option<u64> {
        self.removed.borrow_mut().pop()
    }

    /// Waits until all changes are made.
    pub async fn wait_until_done(&self, patience: Duration) -> Fallible<()> {
        let deadline = Instant::now() + patience;
        while let Some(left) = self.unfinished() {
            if Instant::now() >= deadline {
                return Err(format!("after {patience:?} these changes are still to be made: {left}").into());
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    }

    /// Describes the changes that are still to be made, if there are any.
    fn unfinished(&self) -> Option<String> {
        if self.is_busy.get() || !self.changes.borrow().is_empty() {
            Some(format!("{:?}", self.changes))
        } else {
            self.scaler.as_ref()?.unfinished()
        }
    }

    async fn make_changes(&self, client: &Client, event_log: &EventLog) -> Fallible<()> {
        loop {
            let next = self.changes.borrow().front().cloned();
            self.is_busy.set(next.is_some());
            let Some(change) = next else {
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            };
            match self.apply(client, &change).await {
                Ok(()) => {
                    event_log.add(format!("done: {change}"));
                    self.changes.borrow_mut().pop_front();
                }
                Err(error) => {
                    event_log.add(format!("not yet: {error}"));
                    tokio::time::sleep(Duration::from_millis(500)).await;
                }
            }
        }
    }

    async fn apply(&self, client: &Client, change: &Fault) -> Result<(), AdminError> {
        let admin = client.admin();
        match change {
            Fault::AddController { id } => {
                admin.add_controller(ControllerId::new(*id), HostPort { host: controller_host(*id), port: PORT }).await
            }
            Fault::RemoveController { id } => {
                match admin.remove_controller(ControllerId::new(*id)).await {
                    // Overlapping changes have left only this controller, which has to stay.
                    Err(error) if error.to_string().contains("is the last one") => {}
                    // An earlier attempt has removed the controller, and its response was lost.
                    Err(error) if error.code != ErrorCode::UnknownController => return Err(error),
                    _ => self.removed.borrow_mut().push(*id),
                }
                Ok(())
            }
            Fault::Move { targets } => {
                move_replicas(client, |partition| {
                    targets.iter().find(|(moving, _)| *moving == partition).map(|(_, to)| to.clone())
                })
                .await
            }
            Fault::MoveAmong { brokers, draw } => {
                let rng = Rng::new(*draw, "targets");
                move_replicas(client, |_| Some(rng.shuffled(brokers.iter().copied().map(BrokerId::new)))).await
            }
            Fault::CancelMoves => {
                let moving = admin.moving_partitions().await?;
                // A move may have ended since, or may have to go on because the old replicas are behind.
                admin.cancel_moves(&moving).await.map(drop)
            }
            Fault::MoveLogs { draw } => move_logs(client, *draw).await,
            _ => Ok(()),
        }
    }
}

/// Moves each partition for which `target` returns replicas, those of the internal topics included.
async fn move_replicas(
    client: &Client,
    target: impl Fn(TopicPartition) -> Option<Vec<BrokerId>>,
) -> Result<(), AdminError> {
    let mut moves = Vec::new();
    for topic in client.admin().list_topics().await? {
        for partition in topic.partitions {
            let Some(to) = target(TopicPartition::new(topic.id, partition.id)) else { continue };
            moves.push(ReplicaMove {
                topic: topic.name.as_str().to_owned(),
                partition: TopicPartition::new(topic.id, partition.id),
                from: partition.replicas,
                to,
                reason: highwater_client::MoveReason::Requested,
            });
        }
    }
    if moves.is_empty() {
        return Ok(());
    }
    // A topic may have been deleted since. Then its partitions are rejected, which does not matter.
    client.admin().move_replicas(&moves).await.map(drop)
}

/// Draws a data directory for each replica. All logs begin to move simultaneously.
async fn move_logs(client: &Client, draw: u64) -> Result<(), AdminError> {
    let rng = Rng::new(draw, "data directories");
    for topic in client.admin().list_topics().await? {
        for partition in &topic.partitions {
            for broker in partition.replicas.iter().copied() {
                let admin = client.admin();
                let data_dir = rng.pick(&DATA_DIRS);
                let replica = TopicPartition::new(topic.id, partition.id);
                // The broker may be down, or may not have the replica any more. Others move all the same.
                tokio::task::spawn_local(async move {
                    let _ = tokio::time::timeout(LOG_MOVE_PATIENCE, admin.move_log(broker, replica, data_dir)).await;
                });
            }
        }
    }
    Ok(())
}

/// Adds every change of a leader or of the active controller to the event log.
async fn report_leaders(client: Client, event_log: EventLog) {
    let mut leaders = BTreeMap::new();
    let mut active = None;
    loop {
        if let Ok(cluster) = client.admin().describe_cluster().await
            && cluster.active_controller != active
        {
            active = cluster.active_controller;
            event_log.add(match active {
                Some(id) => format!("controller {id} is active"),
                None => "no controller is active".to_owned(),
            });
        }
        let mut topics = client.admin().list_topics().await.unwrap_or_default();
        // Internal topics have too many partitions to report.
        topics.retain(|topic| !topic.name.as_str().starts_with("__"));
        for topic in topics {
            for partition in topic.partitions {
                let tp = (topic.name.clone(), partition.id);
                let leader = (partition.leader, partition.leader_epoch);
                if leaders.insert(tp, leader).is_some_and(|before| before != leader) {
                    let name = &topic.name;
                    let id = partition.id;
                    let epoch = partition.leader_epoch;
                    event_log.add(match partition.leader {
                        Some(broker) => format!("broker {broker} leads {name}/{id}, in epoch {epoch}"),
                        None => format!("nobody leads {name}/{id}, in epoch {epoch}"),
                    });
                }
            }
        }
        tokio::time::sleep(WATCH_INTERVAL).await;
    }
}

/// Waits until every partition has a leader, all its replicas are in sync, and none of them is being moved.
pub async fn wait_until_whole(client: &Client, patience: Duration) -> Fallible<()> {
    let deadline = Instant::now() + patience;
    loop {
        let cluster = client.admin().describe_cluster().await;
        let moving = client.admin().moving_partitions().await;
        let is_still = moving.as_ref().is_ok_and(Vec::is_empty);
        match &cluster {
            Ok(it) if is_still && it.offline_partitions + it.under_replicated_partitions == 0 => return Ok(()),
            _ if Instant::now() >= deadline => {
                let incomplete: Vec<String> = client.admin().list_topics().await?.iter().flat_map(incomplete).collect();
                return Err(format!(
                    "after {patience:?} not whole: {}; {cluster:?}; moving: {moving:?}",
                    incomplete.join(", ")
                )
                .into());
            }
            _ => tokio::time::sleep(Duration::from_millis(200)).await,
        }
    }
}

/// Describes the partitions that have no leader or lack in-sync replicas.
fn incomplete(topic: &TopicMetadata) -> Vec<String> {
    let lacks =
        |partition: &&PartitionMetadata| partition.leader.is_none() || partition.isr.len() < partition.replicas.len();
    let text = |partition: &PartitionMetadata| {
        let leader = partition.leader;
        let in_sync = &partition.isr;
        format!(
            "{}/{} has leader {leader:?}, and of {:?} in sync {in_sync:?}",
            topic.name, partition.id, partition.replicas
        )
    };
    topic.partitions.iter().filter(lacks).map(text).collect()
}
