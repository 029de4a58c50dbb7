//! Injects the faults after which a broker is replaced, and goes on acting.

use std::time::Duration;

use tokio::time::sleep;

use super::{ActiveFault, Driver};
use crate::chaos::kafka_clients::{AimedTransactions, HELD_AFTER_RESUME, kafka_context};
use crate::chaos::{ChaosError, Fault};
use crate::local_cluster::{Action, NodeId};
use crate::proxy::{Aftermath, Effect, Impairment, ImpairmentId, Side};

/// The time before its pause in which a coordinator sends markers, but receives no response.
const DEAF_BEFORE_PAUSE: Duration = Duration::from_millis(100);

fn cut(from: NodeId, to: NodeId) -> Impairment {
    Impairment { from: Side::Node(from), to: Side::Node(to), effect: Effect::Cut }
}

impl Driver<'_> {
    pub(super) async fn inject_long(
        &mut self,
        fault: &Fault,
        broker: NodeId,
    ) -> Result<Option<ActiveFault>, ChaosError> {
        if *fault == Fault::HangCoordinator {
            return self.pause_coordinator(broker).await.map(Some);
        }
        let mut others = self.subject.nodes();
        others.retain(|other| *other != broker && (matches!(fault, Fault::CutNodes(_)) || !other.is_broker()));
        let cuts = others.into_iter().flat_map(|other| [cut(broker, other), cut(other, broker)]);
        Ok(self.impair(cuts.collect(), Aftermath::Deliver))
    }

    /// Pauses a transaction coordinator while its markers are in flight, or at any moment if that fails.
    async fn pause_coordinator(&mut self, broker: NodeId) -> Result<ActiveFault, ChaosError> {
        let context = kafka_context(&self.subject.bootstrap(), self.history);
        let aimed = AimedTransactions::start(self.client, &context, self.topics, broker, &mut self.aimed_producers);
        let fault = match aimed.await {
            Ok(transactions) => {
                let inbound = Impairment { from: Side::Nodes, to: Side::Node(broker), effect: Effect::Cut };
                let inbound = self.subject.network().map(|network| network.impair(inbound));
                if inbound.is_some() {
                    sleep(DEAF_BEFORE_PAUSE).await;
                }
                ActiveFault::PausedCoordinator(broker, transactions, inbound)
            }
            Err(why) => {
                (self.say)(&format!("the pause is not aimed at markers: {why}"));
                ActiveFault::Paused(broker)
            }
        };
        self.subject.act(broker, Action::Pause).await?;
        Ok(fault)
    }

    /// Resumes the coordinator. Its retries race with the metadata that says that it was replaced. The metadata is held
    /// back while the transactions are open, so that the retries win.
    pub(super) async fn resume_coordinator(
        &mut self,
        broker: NodeId,
        transactions: AimedTransactions,
        inbound: Option<ImpairmentId>,
    ) -> Result<(), ChaosError> {
        let mut held = Vec::new();
        if let (Some(network), Some(inbound)) = (self.subject.network(), inbound) {
            let controllers = self.subject.nodes().into_iter().filter(|node| !node.is_broker());
            held.extend(controllers.map(|controller| network.impair(cut(controller, broker))));
            network.lift(inbound, Aftermath::Reset);
        }
        self.subject.act(broker, Action::Resume).await?;
        transactions.on_coordinator_resumed();
        if let Some(network) = self.subject.network() {
            sleep(HELD_AFTER_RESUME).await;
            held.into_iter().for_each(|id| network.lift(id, Aftermath::Deliver));
        }
        Ok(())
    }
}
