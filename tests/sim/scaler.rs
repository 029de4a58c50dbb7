//! The part of the administrator that adds, drains and removes brokers.
//!
//! Faults only say what the administrator wants. The administrator compares that with the committed metadata again and
//! again, and sends the requests that are still needed. So changes overlap, and each goes on after any other fault.
//!
//! **Example**: broker 1 is being removed, and its replicas move to brokers 4 and 5. Broker 4 dies for good, and is to
//! be removed as well. The next plan replaces the moves to broker 4.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use highwater_client::{Admin, AdminError, BrokerId, ReplicaMove};
use highwater_metadata::ClusterImage;

use crate::cluster::{ALL_BROKERS, BROKERS, Nodes, balances_itself, broker_host};
use crate::committed::CommittedMetadata;
use crate::event_log::EventLog;
use crate::faults::{BrokerChange, Fault};
use crate::node::Switch;
use crate::world::World;

/// The interval at which the metadata is polled.
const INTERVAL: Duration = Duration::from_millis(200);
/// The most moves that one request begins.
const MOVES_MAX: usize = 20;

/// The state that the administrator wants, and the facts that the metadata does not have.
#[derive(Clone, Default)]
struct DesiredState {
    /// The brokers that belong to the cluster. All others are to be removed.
    staying: BTreeSet<BrokerId>,
    /// The brokers that are drained for maintenance.
    drained: BTreeSet<BrokerId>,
    /// True if all brokers are to have about the same number of replicas.
    is_balanced: bool,
    /// True if balancing is left to the cluster. That ends once the administrator may have cancelled a move, because
    /// the cluster then pauses for an hour.
    trusts_auto_balance: bool,
}

impl DesiredState {
    /// The registered brokers that are to be removed.
    fn leaving(&self, image: &ClusterImage) -> Vec<BrokerId> {
        image.brokers.keys().copied().filter(|id| !self.staying.contains(id)).collect()
    }

    /// The brokers that are to be drained (true) or undrained (false). A broker is drained before it is removed.
    fn drains(&self, image: &ClusterImage) -> Vec<(BrokerId, bool)> {
        let wanted = |id: BrokerId| self.drained.contains(&id) || !self.staying.contains(&id);
        image
            .brokers
            .values()
            .filter(|broker| broker.drained != wanted(broker.id))
            .map(|broker| (broker.id, !broker.drained))
            .collect()
    }

    /// The brokers that belong to the cluster, and are fenced.
    fn absent(&self, image: &ClusterImage) -> Vec<BrokerId> {
        self.staying.iter().copied().filter(|id| !image.broker(*id).is_some_and(|broker| broker.is_active())).collect()
    }

    /// Returns whether a broker lacks its share: it has at least two replicas, and over a tenth, less than another one.
    fn lacks_balance(&self, image: &ClusterImage) -> bool {
        let counts = || self.staying.iter().map(|id| image.partitions_of(*id).count());
        let most = counts().max().unwrap_or(0);
        self.is_balanced && counts().any(|count| most - count >= 2 && (most - count) * 10 > most)
    }
}

/// Adds, drains and removes brokers. Clones share their state.
#[derive(Clone)]
pub struct Scaler {
    wishes: Rc<RefCell<DesiredState>>,
    switches: BTreeMap<BrokerId, Switch>,
    metadata: CommittedMetadata,
    event_log: EventLog,
}

impl Scaler {
    pub fn new(world: &World, nodes: &Nodes, event_log: &EventLog) -> Self {
        let staying = (1..=world.swarm.brokers).map(BrokerId::new).collect();
        let wishes =
            DesiredState { staying, trusts_auto_balance: balances_itself(world.seed()), ..DesiredState::default() };
        let switches =
            (1..=ALL_BROKERS).map(|id| (BrokerId::new(id), nodes[&broker_host(id)].switch.clone())).collect();
        Self {
            wishes: Rc::new(RefCell::new(wishes)),
            switches,
            metadata: world.metadata.clone(),
            event_log: event_log.clone(),
        }
    }

    /// Notes what a fault asks for.
    pub fn note(&self, fault: &Fault) {
        let mut wishes = self.wishes.borrow_mut();
        match fault {
            Fault::Broker { id, change } => {
                let id = BrokerId::new(*id);
                match change {
                    BrokerChange::Add => {
                        wishes.staying.insert(id);
                        self.switches[&id].begin_use();
                    }
                    BrokerChange::Drain => _ = wishes.drained.insert(id),
                    BrokerChange::Undrain => _ = wishes.drained.remove(&id),
                    // Scenarios that overlap may ask for more removals than the topics allow.
                    BrokerChange::Remove if wishes.staying.len() <= BROKERS as usize => {}
                    BrokerChange::Remove => _ = wishes.staying.remove(&id),
                    // A lost broker is removed by a later change.
                    BrokerChange::Lose => {}
                }
            }
            Fault::Balance => wishes.is_balanced = true,
            Fault::CancelMoves | Fault::MoveAmong { .. } | Fault::Move { .. } => {
                wishes.trusts_auto_balance = false;
            }
            _ => {}
        }
    }

    /// Describes what is still to be done. Returns `None` if the cluster is as the administrator wants it.
    pub fn unfinished(&self) -> Option<String> {
        let wishes = self.wishes.borrow();
        let image = self.metadata.newest();
        let absent = wishes.absent(&image);
        let leaving = wishes.leaving(&image);
        let drains = wishes.drains(&image);
        let is_done = absent.is_empty() && leaving.is_empty() && drains.is_empty() && !wishes.lacks_balance(&image);
        (!is_done).then(|| {
            let counts: BTreeMap<_, _> =
                image.brokers.keys().map(|id| (id, image.partitions_of(*id).count())).collect();
            format!("brokers to start: {absent:?}, to remove: {leaving:?}, to drain: {drains:?}; replicas: {counts:?}")
        })
    }

    /// Sends the requests that bring the cluster to the wanted state, for as long as the run lasts.
    pub async fn run(self, admin: Admin) {
        loop {
            if let Err(error) = self.take_next_steps(&admin).await {
                self.event_log.add(format!("not yet: {error}"));
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    async fn take_next_steps(&self, admin: &Admin) -> Result<(), AdminError> {
        let (wishes, image) = (self.wishes.borrow().clone(), self.metadata.newest());
        let leaving = wishes.leaving(&image);
        // A broker is stopped before any request is sent, because the wishes may change during a request.
        for id in leaving.iter().filter(|id| image.partitions_of(**id).next().is_none()) {
            self.switches[id].end_use();
        }
        let drains = wishes.drains(&image);
        for (id, drained) in &drains {
            admin.set_broker_drained(*id, *drained).await?;
            self.event_log.add(format!("done: broker {id} is {}", if *drained { "drained" } else { "undrained" }));
        }
        if !drains.is_empty() {
            return Ok(());
        }
        if !leaving.is_empty() {
            return self.remove(admin, &leaving, &image).await;
        }
        let is_still = image.partitions().all(|(_, state)| !state.is_moving());
        if is_still && !wishes.trusts_auto_balance && wishes.lacks_balance(&image) {
            self.begin_moves(admin, admin.plan_balance().await?.moves, "to balance the cluster").await?;
        }
        Ok(())
    }

    async fn remove(&self, admin: &Admin, leaving: &[BrokerId], image: &ClusterImage) -> Result<(), AdminError> {
        // The administrator also tries to unregister brokers that still have replicas. The cluster must reject that.
        for id in leaving.iter().filter(|id| image.broker(**id).is_some_and(|broker| broker.fenced)) {
            if admin.unregister_broker(*id).await.is_ok() {
                self.event_log.add(format!("done: broker {id} is removed"));
                return Ok(());
            }
        }
        let has_leaving = |brokers: &[BrokerId]| brokers.iter().any(|id| leaving.contains(id));
        if image.partitions().any(|(_, state)| has_leaving(&state.target_replicas())) {
            self.begin_moves(admin, admin.plan_removal(leaving).await?.moves, "away from brokers that leave").await?;
        }
        Ok(())
    }

    /// Begins the first moves of a plan. The next plan has the others, and those that are rejected.
    async fn begin_moves(&self, admin: &Admin, mut moves: Vec<ReplicaMove>, why: &str) -> Result<(), AdminError> {
        moves.truncate(MOVES_MAX);
        if !moves.is_empty() {
            let begun = admin.move_as_planned(&moves).await?.iter().flatten().count();
            self.event_log.add(format!("{begun} of {} partitions begin to move {why}", moves.len()));
        }
        Ok(())
    }
}
