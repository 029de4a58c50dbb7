//! Models of the stock clients of Kafka's protocol, and workloads on them.
//!
//! Highwater's own client forgives responses that librdkafka and the Java client do not. The models react to each
//! response as those clients do with their default settings, and record what the application would have seen. They
//! assume nothing of the broker but Kafka's protocol. docs/internals/stock-clients.md lists their rules.

mod connections;
pub mod consumer;
pub mod group;
pub mod producer;
pub(crate) mod share;
pub mod steady;
pub mod suite;

use highwater_env::{Entropy, Env};
use highwater_kafka_client::{Cluster, Config, Sasl};
use highwater_types::HostPort;
use kafka_protocol::messages::ApiKey;

pub use self::connections::StockCluster;
use crate::History;

/// The client that a model imitates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Flavor {
    /// librdkafka 2.15, which is also inside the clients of Confluent for Python, Go, .NET and JavaScript.
    Librdkafka,
    /// The Java client of Apache Kafka 4.
    Java,
}

/// The highest versions that librdkafka sends, from its calls of `rd_kafka_broker_ApiVersion_supported`.
const LIBRDKAFKA_VERSIONS: &[(ApiKey, i16)] = &[
    (ApiKey::SaslAuthenticate, 1),
    (ApiKey::Metadata, 13),
    (ApiKey::Produce, 10),
    (ApiKey::Fetch, 16),
    (ApiKey::ListOffsets, 7),
    (ApiKey::OffsetForLeaderEpoch, 2),
    (ApiKey::FindCoordinator, 2),
    (ApiKey::InitProducerId, 4),
    (ApiKey::AddPartitionsToTxn, 0),
    (ApiKey::AddOffsetsToTxn, 0),
    (ApiKey::TxnOffsetCommit, 3),
    (ApiKey::EndTxn, 1),
    (ApiKey::JoinGroup, 5),
    (ApiKey::SyncGroup, 3),
    (ApiKey::Heartbeat, 3),
    (ApiKey::LeaveGroup, 1),
    (ApiKey::ConsumerGroupHeartbeat, 1),
    (ApiKey::OffsetCommit, 9),
    (ApiKey::OffsetFetch, 9),
];

impl Flavor {
    /// Chooses one of the flavors at random.
    pub fn draw(random: &dyn Entropy) -> Self {
        if random.below(2) == 0 { Self::Librdkafka } else { Self::Java }
    }

    /// The highest versions of the client's requests. The Java client knows all versions.
    pub fn max_versions(self) -> &'static [(ApiKey, i16)] {
        match self {
            Self::Librdkafka => LIBRDKAFKA_VERSIONS,
            Self::Java => &[],
        }
    }
}

impl std::fmt::Display for Flavor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Librdkafka => "librdkafka",
            Self::Java => "java",
        })
    }
}

/// The connection settings of the models, and the history in which they record what they see.
#[derive(Clone)]
pub struct Context {
    /// For TLS, its network is a `TlsNet::client`.
    pub env: Env,
    pub bootstrap: Vec<HostPort>,
    pub sasl: Option<Sasl>,
    pub history: History,
}

impl Context {
    /// The settings of the connections of a client: its versions, the credentials, and timeouts of 10 s to connect and
    /// of 30 s for a request.
    pub fn config(&self, flavor: Flavor, name: &str) -> Config {
        let max_versions = flavor.max_versions().to_vec();
        Config { sasl: self.sasl.clone(), max_versions, ..Config::new(format!("{flavor}-{name}")) }
    }

    /// Creates the connections of a new client, with the settings of [`Self::config`].
    pub fn cluster(&self, flavor: Flavor, name: &str) -> StockCluster {
        self.stock_cluster(flavor, self.config(flavor, name))
    }

    /// Creates the connections of a new client.
    pub fn stock_cluster(&self, flavor: Flavor, config: Config) -> StockCluster {
        StockCluster::new(self.cluster_with(config), flavor, self.env.entropy.clone())
    }

    /// Creates connections for a program that imitates no stock client.
    pub fn cluster_with(&self, config: Config) -> Cluster {
        Cluster::new(self.env.clone(), self.bootstrap.clone(), config)
    }
}
