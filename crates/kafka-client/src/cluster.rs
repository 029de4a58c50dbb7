//! The connections to the brokers of one cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use highwater_env::Env;
use highwater_types::HostPort;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{ApiKey, FindCoordinatorRequest, MetadataRequest};
use parking_lot::Mutex;

use crate::{Broker, Config, Connection, Error, ErrorKind, Metadata, text};

/// The kind of coordinator that FindCoordinator asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CoordinatorType {
    /// A group and its committed offsets.
    Group = 0,
    /// A transactional id.
    Transaction = 1,
}

/// The addresses of a cluster's brokers, and one shared connection to each, which is opened when it is needed. Clones
/// share them.
///
/// No method retries a request. The caller decides when metadata is stale, and whether a request may be sent again.
#[derive(Clone)]
pub struct Cluster(Arc<Inner>);

/// The outcome of the last attempt to open a shared connection. It is locked during an attempt, so that only one runs.
type Slot = Arc<tokio::sync::Mutex<Option<Result<Connection, Error>>>>;

struct Inner {
    env: Env,
    config: Config,
    bootstrap: Vec<HostPort>,
    brokers: Mutex<BTreeMap<i32, HostPort>>,
    connections: Mutex<BTreeMap<HostPort, Slot>>,
}

impl Cluster {
    /// Returns a client that first asks the brokers at `bootstrap`. It does not connect yet.
    pub fn new(env: Env, bootstrap: Vec<HostPort>, config: Config) -> Self {
        Self(Arc::new(Inner { env, config, bootstrap, brokers: Mutex::default(), connections: Mutex::default() }))
    }

    /// Opens a connection that is not shared, for requests that wait at the broker, such as JoinGroup.
    pub async fn open(&self, address: &HostPort) -> Result<Connection, Error> {
        Connection::open(&self.0.env, address, &self.0.config).await
    }

    /// Returns the shared connection to an address. Opens a new one if the last is not usable.
    ///
    /// Concurrent callers share one attempt, also if it fails. Otherwise the sixth caller would wait for six timeouts
    /// of a host that does not respond.
    pub async fn connection(&self, address: &HostPort) -> Result<Connection, Error> {
        let slot = Arc::clone(self.0.connections.lock().entry(address.clone()).or_default());
        let has_waited = slot.try_lock().is_err();
        let mut slot = slot.lock().await;
        slot.take_if(|outcome| match outcome {
            Ok(connection) => !connection.is_usable(),
            Err(_) => !has_waited,
        });
        match &*slot {
            Some(outcome) => outcome.clone(),
            None => slot.insert(self.open(address).await).clone(),
        }
    }

    /// Returns the shared connection to a broker that a look-up has named.
    pub async fn broker(&self, id: i32) -> Result<Connection, Error> {
        let unknown = Error { kind: ErrorKind::UnknownBroker(id), address: None, may_have_been_sent: false };
        self.connection(&self.address_of(id).ok_or(unknown)?).await
    }

    /// Returns the address at which a broker was last named.
    pub fn address_of(&self, id: i32) -> Option<HostPort> {
        self.0.brokers.lock().get(&id).cloned()
    }

    /// Remembers a broker's address, for example from a leader hint (KIP-951).
    pub fn learn(&self, broker: &Broker) {
        self.0.brokers.lock().insert(broker.id, broker.address.clone());
    }

    /// Returns a shared connection to any broker: a random idle one, or else the first that can be had. It tries the
    /// known brokers and the bootstrap addresses once each, from a random one on, and returns the last error.
    /// Addresses to which a connection is being opened, or could not be opened, come last.
    pub async fn any(&self) -> Result<Connection, Error> {
        let slots: Vec<Slot> = self.0.connections.lock().values().cloned().collect();
        let open = slots.iter().filter_map(|slot| slot.try_lock().ok()?.clone()?.ok());
        let idle = open.filter(|connection| connection.is_usable() && connection.in_flight() == 0);
        if let Some(connection) = self.rotated(idle.collect()).pop() {
            return Ok(connection);
        }
        let addresses: BTreeSet<HostPort> = self.0.brokers.lock().values().chain(&self.0.bootstrap).cloned().collect();
        let kind = ErrorKind::Connect("there is no bootstrap address".to_owned());
        let mut last = Error { kind, address: None, may_have_been_sent: false };
        let mut addresses = self.rotated(addresses.into_iter().collect());
        addresses.sort_by_key(|address| self.is_in_doubt(address));
        for address in addresses {
            match self.connection(&address).await {
                Ok(connection) => return Ok(connection),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    fn is_in_doubt(&self, address: &HostPort) -> bool {
        let is_connected = |slot: &Slot| slot.try_lock().is_ok_and(|slot| matches!(*slot, Some(Ok(_))));
        self.0.connections.lock().get(address).is_some_and(|slot| !is_connected(slot))
    }

    fn rotated<T>(&self, mut items: Vec<T>) -> Vec<T> {
        let first = self.0.env.entropy.below(items.len() as u64);
        items.rotate_left(first as usize);
        items
    }

    /// Asks any broker for the brokers and for `topics`, and remembers the brokers' addresses. No topic is created.
    pub async fn metadata(&self, topics: &[impl AsRef<str> + Sync]) -> Result<Metadata, Error> {
        let named = |topic: &str| MetadataRequestTopic::default().with_name(Some(text(topic).into()));
        let topics = topics.iter().map(|topic| named(topic.as_ref())).collect();
        self.request_metadata(Some(topics)).await
    }

    /// Like [`Self::metadata`], for all topics that the client may describe.
    pub async fn metadata_of_all_topics(&self) -> Result<Metadata, Error> {
        self.request_metadata(None).await
    }

    async fn request_metadata(&self, topics: Option<Vec<MetadataRequestTopic>>) -> Result<Metadata, Error> {
        let connection = self.any().await?;
        let request = MetadataRequest::default().with_topics(topics).with_allow_auto_topic_creation(false);
        let response = connection.call(|_| request).await?;
        check(&connection, ApiKey::Metadata, response.error_code)?;
        let metadata = Metadata::from(response);
        metadata.brokers.iter().for_each(|broker| self.learn(broker));
        Ok(metadata)
    }

    /// Asks any broker for the coordinator of a group or a transactional id. An error code in the response is returned
    /// as [`ErrorKind::Rejected`].
    pub async fn coordinator(&self, coordinator_type: CoordinatorType, key: &str) -> Result<Broker, Error> {
        let connection = self.any().await?;
        let request = FindCoordinatorRequest::default().with_key_type(coordinator_type as i8);
        let response = connection.call(|version| match version {
            ..4 => request.with_key(text(key)),
            _ => request.with_coordinator_keys(vec![text(key)]),
        });
        let response = response.await?;
        let (error_code, broker) = match response.coordinators.first() {
            Some(found) => (found.error_code, Broker::new(found.node_id, &found.host, found.port)),
            None => (response.error_code, Broker::new(response.node_id, &response.host, response.port)),
        };
        check(&connection, ApiKey::FindCoordinator, error_code)?;
        let broker = broker.filter(|broker| !broker.address.host.is_empty()).ok_or_else(|| {
            Error::sent(connection.address(), ErrorKind::Malformed("FindCoordinator names no broker".to_owned()))
        })?;
        self.learn(&broker);
        Ok(broker)
    }
}

fn check(connection: &Connection, api: ApiKey, error_code: i16) -> Result<(), Error> {
    match ResponseError::try_from_code(error_code) {
        Some(error) => Err(Error::sent(connection.address(), ErrorKind::Rejected(api, error))),
        None => Ok(()),
    }
}
