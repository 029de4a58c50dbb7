//! Decides whether a node is ready: whether it has caught up since its start, so that the next node may be restarted.
//!
//! **Invariant**: a node that was ready stays ready, except while its own broker is isolated. Otherwise the failure of
//! one node or of the controllers could make all others unready, and a load balancer would send clients to none of
//! them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use highwater_broker::controller_link::ClusterLink;
use highwater_controller::ControllerProgress;
use highwater_metadata::PartitionState;
use highwater_types::BrokerId;

/// The readiness of the broker and the controller in this process. Clones share it.
#[derive(Clone, Default)]
pub struct Readiness {
    broker: Option<ClusterLink>,
    controller: Option<ControllerProgress>,
    was_ready: Arc<AtomicBool>,
}

impl Readiness {
    pub fn new(controller: Option<ControllerProgress>) -> Self {
        Self { controller, ..Self::default() }
    }

    pub fn set_broker(&mut self, broker: ClusterLink) {
        self.broker = Some(broker);
        self.was_ready = Arc::default();
    }

    /// Succeeds if the node is ready. Otherwise says what the node waits for.
    pub fn check(&self) -> Result<(), String> {
        if let Some(isolation) = self.broker.as_ref().and_then(|link| *link.isolation().borrow()) {
            return Err(isolation.to_string());
        }
        if self.was_ready.load(Ordering::Relaxed) {
            return Ok(());
        }
        if self.controller.as_ref().is_some_and(|controller| !controller.has_caught_up()) {
            return Err("the controller waits for an active controller, and for its metadata".to_owned());
        }
        if let Some(link) = &self.broker {
            // The image of an unfenced broker is newer than its registration, so its ISRs are about this process.
            if link.is_fenced() {
                return Err("the broker waits for the controllers to register and unfence it".to_owned());
            }
            let image = link.image();
            let me = link.broker();
            let behind = image.partitions_of(me).filter(|(_, state)| has_to_catch_up(state, me)).count();
            if behind > 0 {
                return Err(format!("the broker has {behind} replica(s) that are not in sync yet"));
            }
        }
        self.was_ready.store(true, Ordering::Relaxed);
        Ok(())
    }
}

/// Returns whether the replica on `broker` keeps that broker from being ready. Two kinds of replicas outside the ISR
/// do not:
/// - One without a leader, because it has nobody to fetch from. The missing leader may be waiting for its restart.
/// - One that a move adds, because the partition keeps its old replicas until the move ends.
fn has_to_catch_up(state: &PartitionState, broker: BrokerId) -> bool {
    state.leader().is_some() && !state.isr.contains(&broker) && !state.adding.contains(&broker)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_waits_for_replicas_that_have_a_leader_and_that_no_move_adds() {
        let [one, two] = [1, 2].map(BrokerId::new);
        let behind = PartitionState { leadership: Some(one).into(), ..PartitionState::new(vec![one, two], vec![one]) };
        assert!(has_to_catch_up(&behind, two));
        assert!(!has_to_catch_up(&behind, one));
        assert!(!has_to_catch_up(&PartitionState { leadership: None.into(), ..behind.clone() }, two));
        assert!(!has_to_catch_up(&PartitionState { adding: vec![two], ..behind }, two));
    }
}
