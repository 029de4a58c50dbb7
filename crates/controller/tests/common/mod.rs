//! Runs a quorum of controllers in one process, on the loopback interface, with their stores in temporary
//! directories.

// Each test program uses only a part of this module.
#![allow(dead_code)]

use std::collections::BTreeMap;
use std::future::Future;
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use highwater_controller::{
    Controller, ControllerConfig, ControllerHandle, MemStore, MetaStore, SledStore, StoreError,
};
use highwater_env::{Env, ListenerRole};
use highwater_metadata::{AdminCommand, ClusterImage, Command, CommandResponse, Record};
use highwater_proto::internal::broker_message::Message as FromBroker;
use highwater_proto::internal::controller_client::ControllerClient;
use highwater_proto::internal::controller_message::Message as ToBroker;
use highwater_proto::internal::{BrokerHeartbeat, BrokerMessage, ControllerMessage, ExecuteRequest, RegisterBroker};
use highwater_proto::{DeltaAssembler, error_from_status, v1};
use highwater_settings::{ControllerSettings, Voters};
use highwater_types::{BrokerId, ControllerId, FeatureLevel, HostPort};
use tempfile::TempDir;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::Channel;

pub const DEADLINE: Duration = Duration::from_secs(30);

/// Waits until `condition` returns a value. Panics after [`DEADLINE`].
pub async fn eventually<T, F: Future<Output = Option<T>>>(what: &str, mut condition: impl FnMut() -> F) -> T {
    let deadline = Instant::now() + DEADLINE;
    loop {
        if let Some(found) = condition().await {
            return found;
        }
        assert!(Instant::now() < deadline, "not within {DEADLINE:?}: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Limits the quorums that run at a time. sled has one lock for all databases of a process, and holds it while it
/// flushes. With dozens of controllers, storing a vote takes longer than the election timeout.
static QUORUMS: Semaphore = Semaphore::const_new(2);

/// The controllers of a test, by id.
pub struct Quorum {
    pub running: BTreeMap<u64, ControllerHandle>,
    pub ports: BTreeMap<u64, u16>,
    pub directories: BTreeMap<u64, TempDir>,
    pub voters: Voters,
    pub env: BTreeMap<u64, Env>,
    pub adjust: fn(&mut ControllerConfig),
    _permit: SemaphorePermit<'static>,
}

impl Quorum {
    pub async fn start(size: u64) -> Self {
        Self::start_with(size, |_| {}, |_| Env::real()).await
    }

    pub async fn start_with(size: u64, adjust: fn(&mut ControllerConfig), env: impl Fn(u64) -> Env) -> Self {
        Self::start_on_stores(size, adjust, env, &[]).await
    }

    /// Starts the controllers on `stores`, in the order of their ids. The others get a store on disk.
    pub async fn start_on_stores(
        size: u64,
        adjust: fn(&mut ControllerConfig),
        env: impl Fn(u64) -> Env,
        stores: &[Arc<MemStore>],
    ) -> Self {
        let mut quorum = Self {
            running: BTreeMap::new(),
            ports: BTreeMap::new(),
            directories: BTreeMap::new(),
            voters: Voters::default(),
            env: (1..=size).map(|id| (id, env(id))).collect(),
            adjust,
            _permit: QUORUMS.acquire().await.unwrap(),
        };
        let mut listeners = BTreeMap::new();
        for id in 1..=size {
            let listener = quorum.env[&id].net.bind(ListenerRole::Nodes, "127.0.0.1", 0).await.unwrap();
            quorum.voters.0.insert(ControllerId::new(id), HostPort::new("127.0.0.1", listener.port()));
            quorum.ports.insert(id, listener.port());
            quorum.directories.insert(id, tempfile::tempdir().unwrap());
            listeners.insert(id, listener);
        }
        for (id, listener) in listeners {
            let store: Arc<dyn MetaStore> = match stores.get(id as usize - 1) {
                Some(store) => store.clone(),
                None => open(quorum.directories[&id].path()).await,
            };
            let handle =
                Controller::start_on(listener, quorum.config(id), quorum.env[&id].clone(), store).await.unwrap();
            quorum.running.insert(id, handle);
        }
        quorum
    }

    pub fn config(&self, id: u64) -> ControllerConfig {
        let mut config = ControllerConfig::default();
        config.settings = ControllerSettings {
            id: ControllerId::new(id),
            listen: HostPort::new("127.0.0.1", self.ports[&id]),
            voters: self.voters.clone(),
            data_dir: self.directories[&id].path().to_owned(),
            ..config.settings
        };
        (self.adjust)(&mut config);
        config
    }

    /// Returns the configuration of controller `id` with some settings changed.
    pub fn config_with(&self, id: u64, change: impl FnOnce(&mut ControllerSettings)) -> ControllerConfig {
        let mut config = self.config(id);
        change(&mut config.settings);
        config
    }

    /// Starts a controller again with its old store.
    pub async fn restart(&mut self, id: u64) {
        let store = open(self.directories[&id].path()).await;
        self.restart_on(id, store).await;
    }

    pub async fn restart_on(&mut self, id: u64, store: Arc<dyn MetaStore>) {
        let deadline = Instant::now() + DEADLINE;
        let handle = loop {
            match Controller::start(self.config(id), self.env[&id].clone(), Arc::clone(&store)).await {
                Ok(handle) => break handle,
                // The port becomes free when the last connection has closed.
                Err(error) => assert!(Instant::now() < deadline, "{error}"),
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        };
        self.running.insert(id, handle);
    }

    /// Waits until all running controllers have the same image and know the leader.
    pub async fn settled(&self) {
        let active = self.active().await;
        for handle in self.running.values() {
            eventually("the same state everywhere", || async {
                let same = handle.image() == self.running[&active].image();
                (same && handle.active_controller() == Some(ControllerId::new(active))).then_some(())
            })
            .await;
        }
    }

    /// Starts another controller, which waits to be added to the quorum.
    pub async fn start_joining(&mut self, id: u64) {
        let listener = Env::real().net.bind(ListenerRole::Nodes, "127.0.0.1", 0).await.unwrap();
        self.ports.insert(id, listener.port());
        self.directories.insert(id, tempfile::tempdir().unwrap());
        self.env.insert(id, Env::real());
        let store = open(self.directories[&id].path()).await;
        let config = self.config_with(id, |settings| {
            settings.join = true;
            settings.voters = Voters::default();
        });
        let handle = Controller::start_on(listener, config, Env::real(), store).await.unwrap();
        self.running.insert(id, handle);
    }

    /// Ends a controller as `kill -9` does, as far as that is possible within one process.
    pub async fn kill(&mut self, id: u64) {
        self.running.remove(&id).unwrap().abort().await;
    }

    /// Waits until exactly one controller is active, and returns its id.
    pub async fn active(&self) -> u64 {
        eventually("an active controller", || async {
            let mut active = self.running.iter().filter(|(_, handle)| handle.is_active());
            match (active.next(), active.next()) {
                (Some((id, _)), None) => Some(*id),
                _ => None,
            }
        })
        .await
    }

    pub fn client(&self, id: u64) -> ControllerClient<Channel> {
        client_at(self.ports[&id])
    }

    pub async fn execute(&self, id: u64, command: &AdminCommand) -> Result<CommandResponse, v1::Error> {
        let request = ExecuteRequest { command: Command::from(command.clone()).to_json().into() };
        let response =
            tokio::time::timeout(DEADLINE, self.client(id).execute(request)).await.expect("a response in time");
        let response = response.map_err(|status| error_from_status(&status))?;
        Ok(CommandResponse::from_json(&response.into_inner().response).unwrap())
    }

    /// Sends a command to all controllers in turn until the active one has carried it out.
    pub async fn execute_somewhere(&self, command: &AdminCommand) -> CommandResponse {
        eventually("a command to be done", || async {
            for id in self.running.keys() {
                match self.execute(*id, command).await {
                    Ok(response) => return Some(response),
                    Err(error) => assert!(error.retriable, "{error:?}"),
                }
            }
            None
        })
        .await
    }
}

pub fn client_at(port: u16) -> ControllerClient<Channel> {
    ControllerClient::new(highwater_env::channel(&Env::real().net, "127.0.0.1", port))
}

pub fn create_topic(name: &str, replication_factor: u32) -> AdminCommand {
    AdminCommand::CreateTopic {
        name: name.to_owned(),
        partitions: 1,
        replication_factor,
        configs: BTreeMap::new(),
        assignments: Vec::new(),
        validate_only: false,
    }
}

/// A broker that the test controls step by step.
pub struct FakeBroker {
    pub id: u32,
    pub broker_epoch: i64,
    /// The metadata version that has the broker's registration.
    pub known: u64,
    pub image: ClusterImage,
    /// The number of snapshots that were received.
    pub snapshots: usize,
    /// The number of deltas that were received.
    pub deltas: usize,
    /// The leaders that the broker claims not to reach.
    pub unreachable: Vec<u32>,
    outbound: mpsc::Sender<BrokerMessage>,
    inbound: Streaming<ControllerMessage>,
    pieces: DeltaAssembler,
    /// A listener on the broker's port, so that the controller finds the port open while the broker lives.
    listening: Option<TcpListener>,
}

fn listen() -> (TcpListener, u32) {
    let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let port = listener.local_addr().unwrap().port();
    (listener, port.into())
}

/// Returns the registration of a broker on whose ports nothing listens.
pub fn registration(id: u32, incarnation: u8) -> RegisterBroker {
    RegisterBroker {
        broker_id: id,
        incarnation_id: bytes::Bytes::from(vec![incarnation; 16]),
        client_endpoint: Some(v1::Endpoint { host: "127.0.0.1".to_owned(), port: 9000 + id }),
        internal_endpoint: Some(v1::Endpoint { host: "127.0.0.1".to_owned(), port: 9100 + id }),
        previous_broker_epoch: -1,
        data_dir_lock: String::new(),
        feature_level: FeatureLevel::SUPPORTED.get(),
        ..RegisterBroker::default()
    }
}

impl FakeBroker {
    pub async fn register(port: u16, id: u32, incarnation: u8) -> Result<Self, v1::Error> {
        let (listener, own_port) = listen();
        let mut broker = Self::register_with(port, id, incarnation, own_port).await?;
        broker.listening = Some(listener);
        Ok(broker)
    }

    async fn register_with(port: u16, id: u32, incarnation: u8, own_port: u32) -> Result<Self, v1::Error> {
        let mut register = registration(id, incarnation);
        register.internal_endpoint = Some(v1::Endpoint { host: "127.0.0.1".to_owned(), port: own_port });
        Self::register_as(port, register, ClusterImage::default()).await
    }

    pub async fn register_as(port: u16, register: RegisterBroker, image: ClusterImage) -> Result<Self, v1::Error> {
        let id = register.broker_id;
        let (outbound, messages) = mpsc::channel(64);
        outbound.send(BrokerMessage { message: Some(FromBroker::Register(register)) }).await.unwrap();
        let session =
            client_at(port).max_decoding_message_size(64 << 20).broker_session(ReceiverStream::new(messages)).await;
        let mut inbound = session.map_err(|status| error_from_status(&status))?.into_inner();
        let first = inbound.message().await.map_err(|status| error_from_status(&status))?;
        match first.and_then(|message| message.message) {
            Some(ToBroker::Registered(registered)) => Ok(Self {
                id,
                broker_epoch: registered.broker_epoch,
                known: registered.metadata_version,
                image,
                snapshots: 0,
                deltas: 0,
                unreachable: Vec::new(),
                outbound,
                inbound,
                pieces: DeltaAssembler::default(),
                listening: None,
            }),
            Some(ToBroker::Error(error)) => Err(error),
            other => panic!("{other:?}"),
        }
    }

    pub async fn heartbeat(&self, wants_shutdown: bool) {
        let metadata_version = self.image.version.get();
        let unreachable = self.unreachable.clone();
        let heartbeat = BrokerHeartbeat { metadata_version, wants_shutdown, unreachable, ..BrokerHeartbeat::default() };
        // If the controller has closed the stream, the next read shows it.
        let _ = self.outbound.send(BrokerMessage { message: Some(FromBroker::Heartbeat(heartbeat)) }).await;
    }

    pub async fn send(&self, message: BrokerMessage) {
        let _ = self.outbound.send(message).await;
    }

    /// Returns the next message, and applies the metadata in it. Returns `None` at the end of the stream.
    pub async fn next(&mut self) -> Option<ToBroker> {
        let message = self.inbound.message().await.ok()??.message?;
        if let ToBroker::Delta(piece) = &message
            && let Some(delta) = self.pieces.add(piece.clone())
        {
            if delta.snapshot.is_empty() {
                assert_eq!(delta.from_version, self.image.version.get(), "a delta continues what was there");
                for record in &delta.records {
                    self.image.replay(&Record::from_json(record).unwrap()).unwrap();
                }
                self.deltas += 1;
            } else {
                self.image = ClusterImage::from_json(&delta.snapshot).unwrap();
                self.snapshots += 1;
            }
            assert_eq!(delta.to_version, self.image.version.get());
        }
        Some(message)
    }

    /// Sends heartbeats until `done` returns a value for a message and the image.
    pub async fn live_until<T>(
        &mut self,
        wants_shutdown: bool,
        mut done: impl FnMut(&ToBroker, &ClusterImage) -> Option<T>,
    ) -> Option<T> {
        let mut heartbeat = tokio::time::interval(Duration::from_millis(50));
        let deadline = Instant::now() + DEADLINE;
        loop {
            tokio::select! {
                biased;
                () = tokio::time::sleep_until(deadline) => panic!("not within {DEADLINE:?}"),
                message = self.next() => {
                    if let Some(found) = done(&message?, &self.image) {
                        return Some(found);
                    }
                }
                _ = heartbeat.tick() => self.heartbeat(wants_shutdown).await,
            }
        }
    }

    /// Sends heartbeats until `done` has finished.
    pub async fn live_while<T>(&mut self, done: impl Future<Output = T>) -> T {
        tokio::select! {
            done = done => done,
            ended = self.live_until_stream_ends::<T>(|_| ()) => panic!("the stream ended: {}", ended.is_none()),
        }
    }

    pub fn is_fenced(&self) -> Option<bool> {
        self.image.broker(BrokerId::new(self.id)).map(|broker| broker.fenced)
    }

    /// Waits until the controller has unfenced the broker.
    pub async fn until_unfenced(&mut self) {
        let (id, known) = (BrokerId::new(self.id), self.known);
        // The metadata arrives in pieces, and an earlier one can show the previous process as unfenced.
        let is_unfenced = |image: &ClusterImage| image.version.get() >= known && image.is_unfenced(id);
        self.live_until(false, |_, image| is_unfenced(image).then_some(())).await.expect("a live stream");
    }
}

/// A broker that runs by itself until it is dropped. It finds the active controller and registers there.
pub struct LiveBroker {
    task: tokio::task::JoinHandle<()>,
    pub unfenced: tokio::sync::watch::Receiver<bool>,
    /// The number of times that it had to register.
    pub registrations: Arc<std::sync::atomic::AtomicUsize>,
}

impl LiveBroker {
    pub async fn start(quorum: &Quorum, id: u32) -> Self {
        let ports: Vec<u16> = quorum.ports.values().copied().collect();
        let (tell, mut unfenced) = tokio::sync::watch::channel(false);
        let registrations = Arc::new(std::sync::atomic::AtomicUsize::new(0));
        let counted = Arc::clone(&registrations);
        let task = tokio::spawn(async move {
            let (_listener, own_port) = listen();
            loop {
                for port in &ports {
                    let registered = FakeBroker::register_with(*port, id, id as u8, own_port).await;
                    let Ok(mut broker) = registered else { continue };
                    counted.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                    let own = BrokerId::new(id);
                    let lost: Option<()> = broker
                        .live_until_stream_ends(|image| {
                            tell.send_replace(image.is_unfenced(own));
                        })
                        .await;
                    assert!(lost.is_none());
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        });
        tokio::time::timeout(DEADLINE, unfenced.wait_for(|unfenced| *unfenced))
            .await
            .expect("the broker is unfenced")
            .unwrap();
        Self { task, unfenced, registrations }
    }
}

impl Drop for LiveBroker {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl FakeBroker {
    /// Sends heartbeats in the background until the stream ends.
    pub fn live_on(mut self) -> tokio::task::JoinHandle<()> {
        tokio::spawn(async move { _ = self.live_until_stream_ends::<()>(|_| ()).await })
    }

    async fn live_until_stream_ends<T>(&mut self, mut seen: impl FnMut(&ClusterImage)) -> Option<T> {
        let mut heartbeat = tokio::time::interval(Duration::from_millis(50));
        loop {
            tokio::select! {
                biased;
                message = self.next() => {
                    let message = message?;
                    seen(&self.image);
                    if let ToBroker::Delta(_) = message {
                        self.heartbeat(false).await;
                    }
                }
                _ = heartbeat.tick() => self.heartbeat(false).await,
            }
        }
    }
}

/// Opens a store that another controller may just have closed.
pub async fn open(directory: &Path) -> Arc<dyn MetaStore> {
    eventually("the store's lock", || async {
        match SledStore::open(&directory.join("metadata")) {
            Ok(store) => Some(Arc::new(store) as Arc<dyn MetaStore>),
            Err(StoreError::Locked { .. }) => None,
            Err(error) => panic!("{error}"),
        }
    })
    .await
}
