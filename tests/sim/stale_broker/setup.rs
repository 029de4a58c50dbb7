//! The roles of the machines, and the steps that both scripts take.

use std::error::Error;
use std::rc::Rc;

use highwater_client::{
    Acl, Client, NewTopic, Operation, PatternType, Permission, Principal, ProducerConfig, ProducerRecord, ResourceType,
};
use highwater_testkit::grpc_connection::GrpcConnection;
use highwater_testkit::workloads::{PAUSE, create};
use highwater_types::{BrokerId, HostPort, PartitionId, TopicPartition};
use tokio::time::{Instant, sleep};

use crate::cluster::PORT;
use crate::event_log::EventLog;
use crate::machines::{IDS, Machines, node_host};
use crate::rng::Rng;
use crate::script::{Checked, PATIENCE, until};
use crate::workloads::CLIENT;

/// The user who is subject to ACLs. Clients without a certificate are super users.
pub const READER: &str = "reader";

pub struct Setup {
    pub machines: Rc<Machines>,
    pub rng: Rng,
    pub log: EventLog,
    /// The machine that is left behind.
    pub victim: u32,
    /// The other machines. The administrator uses the first.
    pub healthy: [u32; 2],
}

impl Setup {
    /// Waits until the cluster has started, and assigns the roles.
    pub async fn choose_victim(seed: u64, machines: Rc<Machines>, log: EventLog) -> Checked<Self> {
        let rng = Rng::new(seed, "stale broker");
        until("the cluster starts", || machines.image().active_brokers().len() == IDS.len()).await?;
        sleep(rng.millis(1_000..2_000)).await;
        until("a controller is active", || machines.active_controller().is_some()).await?;
        let active = machines.active_controller().ok_or("no controller is active")?;
        let others = |id: u32| rng.shuffled(IDS.into_iter().filter(|other| *other != id));
        let victim = if seed & 2 == 0 { others(active)[0] } else { active };
        let healthy = others(victim);
        log.add(format!("machine {victim} is the victim, and machine {active} has the active controller"));
        Ok(Self { machines, rng, log, victim, healthy: [healthy[0], healthy[1]] })
    }

    /// Returns a new connection of a super user.
    pub fn connect(&self, id: u32) -> GrpcConnection {
        GrpcConnection::new(&self.machines.world.env(CLIENT).net, &address_of(id))
    }

    /// Returns a new client of a super user, which starts at a healthy broker.
    pub async fn client(&self) -> Checked<Client> {
        let bootstrap = [address_of(self.healthy[0]).to_string()];
        Ok(Client::builder().bootstrap(bootstrap).env(self.machines.world.env(CLIENT)).build().await?)
    }

    /// Creates a topic with one partition, which the first of `replicas` leads.
    pub async fn create_topic(&self, client: &Client, name: &str, replicas: &[u32]) -> Checked<TopicPartition> {
        let replicas = replicas.iter().copied().map(BrokerId::new).collect();
        Box::pin(create(client, NewTopic::with_assignments(name, vec![replicas]), PATIENCE)).await?;
        let topic = client.topic(name).await.ok_or("the new topic is unknown")?;
        Ok(TopicPartition::new(topic.id, PartitionId::new(0)))
    }

    /// Holds all messages between the victim and the other machines.
    pub fn cut_off_victim(&self) {
        self.log.add("the victim is cut off from the other machines");
        for id in self.healthy {
            turmoil::hold(node_host(self.victim), node_host(id));
        }
    }

    pub fn reconnect_victim(&self) {
        self.log.add("the victim reaches the other machines again");
        for id in self.healthy {
            turmoil::release(node_host(self.victim), node_host(id));
        }
    }

    pub fn is_victim_fenced(&self) -> bool {
        !self.machines.image().active_brokers().contains_key(&BrokerId::new(self.victim))
    }

    /// Repeats a request until it succeeds.
    pub async fn repeat<E, F>(&self, what: &str, request: impl Fn() -> F) -> Checked
    where
        E: Error,
        F: Future<Output = Result<(), E>>,
    {
        let deadline = Instant::now() + PATIENCE;
        while let Err(error) = request().await {
            let failure = format!("could not {what}: {error}");
            if Instant::now() >= deadline {
                return Err(failure.into());
            }
            self.log.add(failure);
            sleep(PAUSE).await;
        }
        self.log.add(format!("succeeded: {what}"));
        Ok(())
    }
}

pub fn address_of(id: u32) -> HostPort {
    HostPort::new(node_host(id), PORT)
}

/// Returns the ACL that allows [`READER`] to read `topic`.
pub fn read_permission(topic: &str) -> Acl {
    Acl {
        principal: Principal::user(READER),
        permission: Permission::Allow,
        operation: Operation::Read,
        resource_type: ResourceType::Topic,
        pattern_type: PatternType::Literal,
        name: topic.to_owned(),
        host: "*".to_owned(),
    }
}

pub async fn write_record(client: &Client, topic: &str) -> Checked {
    let producer = client.producer(ProducerConfig::default())?;
    producer.send(ProducerRecord::new(topic).partition(PartitionId::new(0)).value("x")).await?.await?;
    Ok(())
}
