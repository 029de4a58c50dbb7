//! The queues of a run. Their writers are on the host of the other clients. Their workers are on the hosts of the
//! group's members, which faults kill and cut off.

use std::rc::Rc;

use highwater_client::{Client, NewTopic};
use highwater_env::SeededEntropy;
use highwater_testkit::History;
use highwater_testkit::history::ProgressSignal;
use highwater_testkit::workloads::queues::{Queue, QueueKind, QueuePlan, WorkerProtocol};
use highwater_types::HostPort;
use tokio::task::JoinSet;

use super::mix::{Mix, Workload};
use super::{CLIENT, Fallible, PATIENCE, Workloads, numbers};
use crate::cluster::{PORT, brokers};
use crate::rng::Rng;
use crate::world::World;

impl Workload {
    /// The name and the kind of the workload's queue; `None` for other workloads.
    pub fn queue(self) -> Option<(&'static str, QueueKind)> {
        match self {
            Self::Queue => Some(("jobs", QueueKind::Plain)),
            Self::OrderedQueue => Some(("ordered-jobs", QueueKind::Ordered)),
            Self::PrunedQueue => Some(("pruned-jobs", QueueKind::Pruned)),
            Self::FastQueue => Some(("fast-jobs", QueueKind::Fast)),
            _ => None,
        }
    }
}

/// Draws the settings of each queue of the mix. They do not depend on the other workloads.
pub fn plans(seed: u64, mix: &Mix) -> impl Iterator<Item = QueuePlan> {
    mix.iter().filter_map(|workload| workload.queue()).map(move |(name, kind)| {
        QueuePlan::draw(&SeededEntropy::new(Rng::new(seed, &format!("queue {name}")).seed()), name, kind)
    })
}

/// The queues of the mix. Clones share them.
#[derive(Clone)]
pub struct Queues(Rc<[Queue]>);

impl Queues {
    pub fn draw(world: &World, mix: &Mix, history: &History) -> Self {
        let queues = plans(world.seed(), mix).zip((numbers::QUEUES..).step_by(2)).map(|(plan, number)| {
            let seed = Rng::new(world.seed(), &format!("workers of {}", plan.name())).seed();
            Queue::new(plan, history, seed, number, PATIENCE)
        });
        Self(queues.collect())
    }

    /// Runs one worker of each queue on the host of member `number`, until the queues have no lag.
    pub async fn work(&self, world: &World, host: &str, number: u32) {
        let protocol = match number {
            1 => WorkerProtocol::Grpc,
            2 => WorkerProtocol::Kafka,
            _ => WorkerProtocol::Either,
        };
        let mut workers = JoinSet::new();
        for queue in self.0.iter() {
            let queue = queue.clone();
            let env = world.env(host);
            let bootstrap = brokers().into_iter().map(|broker| HostPort::new(broker, PORT)).collect();
            workers.spawn_local(async move { queue.work(env, bootstrap, protocol).await });
        }
        workers.join_all().await;
    }
}

impl Workloads {
    pub(super) async fn create_queues(&self, client: &Client) -> Fallible<()> {
        let topic = |name: &str, partitions| -> (NewTopic, bool) {
            let is_compacted = self.queues.0.iter().any(|queue| queue.compacts(name));
            let topic = self.with_bucket(self.topic_with(name, partitions), name, is_compacted);
            (topic, !self.world.swarm.topic(name).is_replicated)
        };
        for queue in self.queues.0.iter() {
            queue.create(client, topic).await?;
        }
        Ok(())
    }

    /// Writes to the queues until the load ends. Returns their signs of progress, once they have no lag.
    pub(super) async fn run_queues(&self, client: &Client) -> Fallible<Vec<ProgressSignal>> {
        let mut running = JoinSet::new();
        for queue in self.queues.0.iter() {
            let queue = queue.clone();
            let client = client.clone();
            let env = self.world.env(CLIENT);
            let stopping = self.stop.subscribe();
            running.spawn_local(async move { queue.run(&client, &env, stopping).await });
        }
        running.join_all().await.into_iter().collect()
    }
}
