//! Runs a quorum on a network and stores in memory, with seeded randomness. Tests that use it pause tokio's clock, so
//! that messages take no time, and timeouts pass in a fixed order.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use highwater_controller::{Controller, ControllerConfig, ControllerHandle, MemStore};
use highwater_env::{BoxedIo, Env, Listener, ListenerRole, Net, SeededEntropy};
use highwater_metadata::{AdminCommand, ClusterImage, Command};
use highwater_proto::internal::broker_message::Message as FromBroker;
use highwater_proto::internal::controller_client::ControllerClient;
use highwater_proto::internal::{self, BrokerMessage, ExecuteRequest, RegisterBroker};
use highwater_settings::Voters;
use highwater_types::{ControllerId, HostPort};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;
use tonic::transport::Channel;

use crate::common::{eventually, registration};

/// The node from which brokers and operators call. A controller's node is its id, which is also its port.
pub const BROKERS: u64 = 100;
const BUFFER_BYTES: usize = 1 << 16;

/// The calling node and the called one.
type Link = (u64, u64);

#[derive(Default)]
struct Network {
    listeners: Mutex<BTreeMap<u64, mpsc::UnboundedSender<BoxedIo>>>,
    cut: Mutex<BTreeSet<Link>>,
    connections: Mutex<Vec<(Link, AbortHandle)>>,
    /// The link on which requests wait, from the first request for a vote on.
    delays_votes: watch::Sender<Option<Link>>,
}

impl Network {
    fn close(&self, is_closed: impl Fn(Link) -> bool) {
        self.connections.lock().extract_if(.., |(link, _)| is_closed(*link)).for_each(|(_, relay)| relay.abort());
    }

    async fn relay(self: Arc<Self>, link: Link, caller: DuplexStream, called: DuplexStream) -> io::Result<()> {
        let (mut from_caller, mut to_caller) = tokio::io::split(caller);
        let (mut from_called, mut to_called) = tokio::io::split(called);
        let requests = async {
            let mut buffer = vec![0; BUFFER_BYTES];
            while let length @ 1.. = from_caller.read(&mut buffer).await? {
                if String::from_utf8_lossy(&buffer[..length]).contains(r#""committed":false"#) {
                    self.delays_votes.subscribe().wait_for(|delayed| *delayed != Some(link)).await.unwrap();
                }
                to_called.write_all(&buffer[..length]).await?;
            }
            Ok(())
        };
        tokio::select! {
            biased;
            ended = requests => ended,
            ended = tokio::io::copy(&mut from_called, &mut to_caller) => ended.map(drop),
        }
    }
}

/// The network as one node sees it.
struct NodeNet(u64, Arc<Network>);

struct NodeListener(u16, mpsc::UnboundedReceiver<BoxedIo>);

#[async_trait]
impl Listener for NodeListener {
    fn port(&self) -> u16 {
        self.0
    }
    async fn accept(&mut self) -> io::Result<BoxedIo> {
        match self.1.recv().await {
            Some(connection) => Ok(connection),
            None => std::future::pending().await,
        }
    }
}

#[async_trait]
impl Net for NodeNet {
    async fn bind(&self, _: ListenerRole<'_>, _: &str, port: u16) -> io::Result<Box<dyn Listener>> {
        let (sender, accepted) = mpsc::unbounded_channel();
        self.1.listeners.lock().insert(port.into(), sender);
        Ok(Box::new(NodeListener(port, accepted)))
    }

    async fn connect(&self, _: &str, port: u16) -> io::Result<BoxedIo> {
        let link = (self.0, port.into());
        let listener = self.1.listeners.lock().get(&link.1).cloned();
        let listener = listener.filter(|_| !self.1.cut.lock().contains(&link));
        let (caller, to_caller) = tokio::io::duplex(BUFFER_BYTES);
        let (called, to_called) = tokio::io::duplex(BUFFER_BYTES);
        listener.and_then(|to| to.send(BoxedIo::new(called)).ok()).ok_or(io::ErrorKind::ConnectionRefused)?;
        let relay = tokio::spawn(Arc::clone(&self.1).relay(link, to_caller, to_called));
        self.1.connections.lock().push((link, relay.abort_handle()));
        Ok(BoxedIo::new(caller))
    }
}

/// The controllers of a test, by id.
pub struct SimulatedQuorum {
    pub running: BTreeMap<u64, ControllerHandle>,
    pub stores: BTreeMap<u64, Arc<MemStore>>,
    /// Controllers start with `rebuild_from_survivors`.
    pub rebuilds: bool,
    network: Arc<Network>,
    starts: u64,
    changes: u64,
}

impl SimulatedQuorum {
    /// Starts a quorum whose metadata has one broker. Returns it with the ids of the controllers, the active one first.
    pub async fn start<const SIZE: usize>() -> (Self, [u64; SIZE]) {
        let mut ids: [u64; SIZE] = std::array::from_fn(|index| index as u64 + 1);
        let stores = ids.iter().map(|id| (*id, Arc::default())).collect();
        let network = Arc::default();
        let mut quorum = Self { running: BTreeMap::new(), stores, rebuilds: false, network, starts: 0, changes: 0 };
        quorum.restart(&ids).await;
        quorum.run_broker(&ClusterImage::default()).await.unwrap();
        let active = quorum.settled().await;
        ids.sort_by_key(|id| *id != active);
        (quorum, ids)
    }

    pub async fn restart(&mut self, ids: &[u64]) {
        let address = |id: u64| HostPort::new("127.0.0.1", id as u16);
        for &id in ids {
            let mut config = ControllerConfig::default();
            config.settings.id = ControllerId::new(id);
            config.settings.listen = address(id);
            config.settings.voters =
                Voters(self.stores.keys().map(|id| (ControllerId::new(*id), address(*id))).collect());
            config.settings.rebuild_from_survivors = self.rebuilds;
            self.starts += 1;
            let env = Env { net: self.net(id), entropy: Arc::new(SeededEntropy::new(self.starts)), ..Env::real() };
            self.running.insert(id, Controller::start(config, env, self.stores[&id].clone()).await.unwrap());
        }
    }

    /// Ends the controllers as `kill -9` does.
    pub async fn kill(&mut self, ids: &[u64]) {
        self.network.listeners.lock().retain(|id, _| !ids.contains(id));
        self.network.close(|(from, to)| ids.contains(&from) || ids.contains(&to));
        for id in ids {
            self.running.remove(id).unwrap().abort().await;
            self.stores[id].crash(usize::MAX);
        }
    }

    /// Keeps each node of `from` from calling those of `to`. Calls in the other direction still get their responses.
    pub fn cut(&self, from: &[u64], to: &[u64]) {
        self.network.cut.lock().extend(from.iter().flat_map(|from| to.iter().map(|to| (*from, *to))));
        self.network.close(|link| from.contains(&link.0) && to.contains(&link.1));
    }

    pub fn heal(&self, from: &[u64], to: &[u64]) {
        self.network.cut.lock().retain(|link| !(from.contains(&link.0) && to.contains(&link.1)));
    }

    /// Delays the requests for votes on one link, until the next call.
    pub fn delay_votes(&self, link: Option<Link>) {
        self.network.delays_votes.send_replace(link);
    }

    /// Waits until exactly one controller is active, and returns its id.
    pub async fn active(&self) -> u64 {
        eventually("an active controller", || async {
            let mut active = self.running.iter().filter(|(_, handle)| handle.is_active());
            active.next().filter(|_| active.next().is_none()).map(|(id, _)| *id)
        })
        .await
    }

    /// Waits until all running controllers have caught up, and returns the id of the active one.
    pub async fn settled(&self) -> u64 {
        eventually("the same metadata everywhere", || async {
            let active = self.active().await;
            let image = self.running[&active].image();
            let has_it = |handle: &ControllerHandle| handle.image() == image && handle.progress().has_caught_up();
            self.running.values().all(has_it).then_some(active)
        })
        .await
    }

    /// Commits a change of the metadata. Returns the image that has it.
    pub async fn change(&mut self) -> Arc<ClusterImage> {
        self.changes += 1;
        let command = Command::from(AdminCommand::AlterGroupConfigs {
            group: format!("group-{}", self.changes).parse().unwrap(),
            set: [("share.auto.offset.reset".to_owned(), "earliest".to_owned())].into(),
            unset: BTreeSet::new(),
            validate_only: false,
        });
        let active = self.active().await;
        self.client(active).execute(ExecuteRequest { command: command.to_json().into() }).await.unwrap();
        self.running[&active].image()
    }

    /// Starts broker 1, whose data directory remembers `known`. It calls the controllers in turn, and ends once one of
    /// them has accepted it.
    pub fn run_broker(&self, known: &ClusterImage) -> tokio::task::JoinHandle<()> {
        let history = known.history();
        let terms = history.terms.iter().map(|term| internal::MetadataTerm { after: term.after.get(), id: term.id });
        let history = internal::MetadataHistory {
            version: history.version.get(),
            terms: terms.collect(),
            restorations: history.restorations,
            brokers: vec![1],
        };
        let cluster_id = known.cluster_id.clone();
        let register = RegisterBroker { cluster_id, known_metadata: vec![history], ..registration(1, 1) };
        let message = BrokerMessage { message: Some(FromBroker::Register(register)) };
        let mut clients: Vec<_> = self.stores.keys().map(|id| self.client(*id)).collect();
        tokio::spawn(async move {
            loop {
                for client in &mut clients {
                    if client.broker_session(tokio_stream::once(message.clone())).await.is_ok() {
                        return;
                    }
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        })
    }

    fn net(&self, node: u64) -> Arc<dyn Net> {
        Arc::new(NodeNet(node, Arc::clone(&self.network)))
    }

    fn client(&self, id: u64) -> ControllerClient<Channel> {
        ControllerClient::new(highwater_env::node_channel(&self.net(BROKERS), "127.0.0.1", id as u16))
    }
}
