//! The connections of one stock client, and its choice of the broker that it asks for metadata and coordinators.
//!
//! Neither client opens a connection for such a request while it has one. So a client stays with a broker whose
//! metadata is stale, until that broker closes the connection.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use highwater_env::Entropy;
use highwater_kafka_client::{Broker, Cluster, Connection, CoordinatorType, Error, ErrorKind, Metadata, text};
use highwater_types::HostPort;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{ApiKey, FindCoordinatorRequest, MetadataRequest};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::Flavor;

/// While librdkafka has no connection, it begins to connect to one more broker at this interval (`rd_kafka_1s_tmr_cb`).
const CONNECT_INTERVAL: Duration = Duration::from_secs(1);

/// A [`Cluster`] that chooses brokers as a stock client does. Clones share their connections.
#[derive(Clone)]
pub struct StockCluster {
    cluster: Cluster,
    flavor: Flavor,
    entropy: Arc<dyn Entropy>,
    /// The shared connections, each with the time of its last request.
    used: Arc<Mutex<BTreeMap<HostPort, (Connection, Instant)>>>,
}

impl StockCluster {
    pub(super) fn new(cluster: Cluster, flavor: Flavor, entropy: Arc<dyn Entropy>) -> Self {
        Self { cluster, flavor, entropy, used: Arc::default() }
    }

    /// See [`Cluster::open`]. Such a connection is never asked for metadata.
    pub async fn open(&self, address: &HostPort) -> Result<Connection, Error> {
        self.cluster.open(address).await
    }

    /// See [`Cluster::connection`].
    pub async fn connection(&self, address: &HostPort) -> Result<Connection, Error> {
        self.cluster.connection(address).await.inspect(|connection| self.note_request(connection))
    }

    /// See [`Cluster::broker`].
    pub async fn broker(&self, id: i32) -> Result<Connection, Error> {
        self.cluster.broker(id).await.inspect(|connection| self.note_request(connection))
    }

    /// See [`Cluster::address_of`].
    pub fn address_of(&self, id: i32) -> Option<HostPort> {
        self.cluster.address_of(id)
    }

    /// See [`Cluster::learn`].
    pub fn learn(&self, broker: &Broker) {
        self.cluster.learn(broker);
    }

    /// Notes a request on a shared connection. A caller that keeps a connection must call this for each request.
    pub fn note_request(&self, connection: &Connection) {
        self.used.lock().insert(connection.address().clone(), (connection.clone(), Instant::now()));
    }

    /// Returns the connection for a request that any broker can serve. Opens one only if the client has none.
    pub async fn any(&self) -> Result<Connection, Error> {
        let connection = match self.preferred_connection() {
            Some(connection) => connection,
            None => self.connect_to_any().await?,
        };
        self.note_request(&connection);
        Ok(connection)
    }

    /// Java waits for one broker at a time. librdkafka uses the first that responds, so a silent one does not cost it a
    /// timeout.
    async fn connect_to_any(&self) -> Result<Connection, Error> {
        if self.flavor == Flavor::Java {
            return self.cluster.any().await;
        }
        let mut attempts = FuturesUnordered::new();
        loop {
            // Each attempt prefers an address that no earlier one has tried.
            attempts.push(self.cluster.any());
            if let Ok(Some(outcome)) = timeout(CONNECT_INTERVAL, attempts.next()).await {
                return outcome;
            }
        }
    }

    /// librdkafka prefers the connection that has been idle for the fewest whole seconds. Java prefers the one with the
    /// fewest requests in flight. Both break ties at random.
    fn preferred_connection(&self) -> Option<Connection> {
        let mut used = self.used.lock();
        used.retain(|_, (connection, _)| connection.is_usable());
        let ranked = used.values().min_by_key(|(connection, used_at)| {
            let cost = match self.flavor {
                Flavor::Librdkafka => used_at.elapsed().as_secs(),
                Flavor::Java => connection.in_flight() as u64,
            };
            (cost, self.entropy.next_u64())
        });
        ranked.map(|(connection, _)| connection.clone())
    }

    /// Like [`Cluster::metadata`], on the connection of [`Self::any`].
    pub async fn metadata(&self, topics: &[impl AsRef<str> + Sync]) -> Result<Metadata, Error> {
        let named = |topic: &str| MetadataRequestTopic::default().with_name(Some(text(topic).into()));
        let topics = topics.iter().map(|topic| named(topic.as_ref())).collect();
        let request = MetadataRequest::default().with_topics(Some(topics)).with_allow_auto_topic_creation(false);
        let connection = self.any().await?;
        let response = connection.call(|_| request).await?;
        check(&connection, ApiKey::Metadata, response.error_code)?;
        let metadata = Metadata::from(response);
        metadata.brokers.iter().for_each(|broker| self.learn(broker));
        Ok(metadata)
    }

    /// Like [`Cluster::coordinator`], on the connection of [`Self::any`].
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
        let broker = broker.filter(|broker| !broker.address.host.is_empty()).inspect(|broker| self.learn(broker));
        broker.ok_or_else(|| error_on(&connection, ErrorKind::Malformed("FindCoordinator names no broker".to_owned())))
    }
}

fn check(connection: &Connection, api: ApiKey, error_code: i16) -> Result<(), Error> {
    match ResponseError::try_from_code(error_code) {
        Some(error) => Err(error_on(connection, ErrorKind::Rejected(api, error))),
        None => Ok(()),
    }
}

fn error_on(connection: &Connection, kind: ErrorKind) -> Error {
    Error { kind, address: Some(connection.address().clone()), may_have_been_sent: true }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::io;

    use async_trait::async_trait;
    use highwater_env::{BoxedIo, Env, Listener, ListenerRole, Net};
    use highwater_kafka_client::Config;

    use super::*;

    /// A network in which no host responds. It records the hosts that a client has tried.
    #[derive(Default)]
    struct SilentNet(Mutex<BTreeSet<String>>);

    #[async_trait]
    impl Net for SilentNet {
        async fn bind(&self, _: ListenerRole<'_>, _: &str, _: u16) -> io::Result<Box<dyn Listener>> {
            Err(io::ErrorKind::Unsupported.into())
        }

        async fn connect(&self, host: &str, _: u16) -> io::Result<BoxedIo> {
            self.0.lock().insert(host.to_owned());
            std::future::pending().await
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_librdkafka_tries_other_brokers_while_the_first_is_silent() {
        for (flavor, tried) in [(Flavor::Librdkafka, 3), (Flavor::Java, 1)] {
            let net = Arc::new(SilentNet::default());
            let env = Env { net: net.clone(), ..Env::real() };
            let bootstrap = ["a", "b", "c"].map(|host| HostPort::new(host, 9092)).to_vec();
            let cluster = Cluster::new(env.clone(), bootstrap, Config::new(flavor.to_string()));
            let cluster = StockCluster::new(cluster, flavor, env.entropy);
            assert!(timeout(Duration::from_millis(2_500), cluster.any()).await.is_err());
            assert_eq!(net.0.lock().len(), tried, "{flavor}");
        }
    }
}
