//! The calls to a mirror's source.
//!
//! **Invariants**
//! - Only the two calls of the fence change anything at the source.
//! - The addresses of brokers are taken only from metadata that has the mirror's cluster id.

mod acls;
mod groups;
mod records;
mod session;
mod topics;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use highwater_env::{Env, Net};
use highwater_kafka_client::{Cluster, Config, Connection, Metadata, Sasl, text};
use highwater_types::{ErrorCode, HostPort, RequestError, words};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{ApiKey, MetadataRequest};
use kafka_protocol::protocol::Request;
use parking_lot::Mutex;
use tokio::time::timeout;

pub(crate) use self::groups::{GroupOffsets, SourceGroup, SourceOffset};
pub(crate) use self::records::{Boundary, FetchOptions, Fetched, FetchedPartition, fetch};
pub(crate) use self::session::FetchSession;
pub(crate) use self::topics::{SourceConfigs, SourcePartition, source_topic};

/// The time after which another broker is asked for metadata.
const METADATA_PATIENCE: Duration = Duration::from_secs(2);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The most brokers that a source may have. A broker opens two connections to each.
const BROKERS_MAX: usize = 500;
/// The most letters of a text from the source that a message repeats.
const QUOTED_LETTERS_MAX: usize = 300;

/// The addresses and credentials of sources. They are kept out of the metadata, which reaches every node and backup.
pub trait SourceDirectory: Send + Sync + 'static {
    /// Returns the current settings of a mirror's source: the same `Arc` for as long as they are unchanged. An error is
    /// a sentence for an operator.
    fn settings<'a>(&'a self, mirror: &'a str) -> BoxFuture<'a, Result<Arc<SourceSettings>, String>>;
}

/// How to reach the source of a mirror.
pub struct SourceSettings {
    pub bootstrap: Vec<HostPort>,
    /// `None`: the mirror does not authenticate, or only by its certificate.
    pub sasl: Option<Sasl>,
    /// The network, with TLS if the source needs it. The node's own would present the certificate of this cluster.
    pub net: Arc<dyn Net>,
}

/// Why a call to the source has failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SourceError {
    /// Names the request, and what to do about the failure.
    pub message: String,
    /// The error code in the source's response.
    pub code: Option<ResponseError>,
}

impl SourceError {
    pub fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), code: None }
    }

    fn of_call(api: ApiKey, error: &highwater_kafka_client::Error) -> Self {
        Self::new(format!("{api:?} to the source failed: {}", quoted(&error.to_string())))
    }

    /// Fails if `code`, from the response to `api` about `resource`, is an error.
    fn check(api: ApiKey, resource: impl fmt::Display, code: i16) -> Result<(), Self> {
        let Some(error) = ResponseError::try_from_code(code) else { return Ok(()) };
        let permission = match (error, api) {
            (ResponseError::TopicAuthorizationFailed, ApiKey::DescribeConfigs) => Some("DescribeConfigs on the topic"),
            (ResponseError::TopicAuthorizationFailed, _) => Some("Read on the topic"),
            (ResponseError::GroupAuthorizationFailed, ApiKey::DescribeConfigs) => Some("DescribeConfigs on the group"),
            (ResponseError::GroupAuthorizationFailed, _) => Some("Describe on the group"),
            (ResponseError::ClusterAuthorizationFailed, ApiKey::CreateAcls | ApiKey::DeleteAcls) => {
                Some("Alter on the cluster")
            }
            (ResponseError::ClusterAuthorizationFailed, _) => Some("Describe on the cluster"),
            _ => None,
        };
        let advice = permission.map(|permission| format!(": the mirror's user needs {permission}")).unwrap_or_default();
        let resource = quoted(&resource.to_string());
        Err(Self {
            message: format!("the source rejected {api:?} for {resource} with {error}{advice}"),
            code: Some(error),
        })
    }

    fn missing(api: ApiKey, resource: impl fmt::Display) -> Self {
        Self::new(format!("the source's response to {api:?} omits {resource}"))
    }
}

impl fmt::Display for SourceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl From<SourceError> for String {
    fn from(error: SourceError) -> Self {
        error.message
    }
}

/// An operator's command fails at once, with the reason. A retry of the client would only hide it.
impl From<SourceError> for RequestError {
    fn from(error: SourceError) -> Self {
        Self::new(ErrorCode::InvalidRequest, error.message)
    }
}

/// Returns a text of the source as it may appear in messages and logs.
pub(crate) fn quoted(text: &str) -> String {
    words::printable(&text.chars().take(QUOTED_LETTERS_MAX).collect::<String>())
}

/// The source of one mirror.
pub(crate) struct Source {
    mirror: String,
    /// `None`: the mirror is being created, so any cluster will do.
    cluster_id: Option<String>,
    directory: Arc<dyn SourceDirectory>,
    env: Env,
    client: Mutex<Option<Client>>,
    /// Why the last request for metadata has failed, and how many have failed in a row.
    problem: Mutex<Option<(String, u32)>>,
}

/// The connections that were opened with one version of the settings.
#[derive(Clone)]
struct Client {
    settings: Arc<SourceSettings>,
    cluster: Cluster,
    /// The brokers in the newest metadata.
    brokers: Arc<Mutex<Vec<i32>>>,
}

impl Source {
    pub fn new(mirror: &str, cluster_id: Option<String>, directory: Arc<dyn SourceDirectory>, env: Env) -> Self {
        Self {
            mirror: mirror.to_owned(),
            cluster_id,
            directory,
            env,
            client: Mutex::default(),
            problem: Mutex::default(),
        }
    }

    /// Returns the bootstrap addresses in the settings that were read last.
    pub fn addresses(&self) -> Vec<String> {
        self.client.lock().iter().flat_map(|client| &client.settings.bootstrap).map(ToString::to_string).collect()
    }

    /// Returns why the last request for metadata has failed.
    pub fn problem(&self) -> Option<String> {
        self.problem.lock().as_ref().map(|(why, _)| why.clone())
    }

    /// Returns the number of requests for metadata that have failed since the last success.
    pub fn failures(&self) -> u32 {
        self.problem.lock().as_ref().map_or(0, |(_, count)| *count)
    }

    /// Reads the settings again. If they have changed, later calls use new connections.
    async fn reload(&self) -> Result<Client, SourceError> {
        let settings = self.directory.settings(&self.mirror).await.map_err(SourceError::new)?;
        let mut client = self.client.lock();
        client.take_if(|client| !Arc::ptr_eq(&client.settings, &settings));
        let new = || {
            let config = Config {
                sasl: settings.sasl.clone(),
                connect_timeout: CONNECT_TIMEOUT,
                request_timeout: REQUEST_TIMEOUT,
                ..Config::new(format!("highwater-mirror-{}", self.mirror))
            };
            let env = Env { net: Arc::clone(&settings.net), ..self.env.clone() };
            let cluster = Cluster::new(env, settings.bootstrap.clone(), config);
            Client { settings: Arc::clone(&settings), cluster, brokers: Arc::default() }
        };
        Ok(client.get_or_insert_with(new).clone())
    }

    /// Returns the client, once it knows the source's brokers.
    async fn client(&self) -> Result<Client, SourceError> {
        let known = || self.client.lock().clone().filter(|client| !client.brokers.lock().is_empty());
        if known().is_none() {
            self.metadata(Some(&[])).await?;
        }
        known().ok_or_else(|| SourceError::new("the source names no broker"))
    }

    /// Sends a request to a broker, on the connection that all calls but fetches share. `None`: to any that can be
    /// reached.
    async fn call<R: Request + 'static>(
        &self,
        broker: Option<i32>,
        build: impl FnOnce(i16) -> R,
    ) -> Result<R::Response, SourceError> {
        self.call_up_to(broker, i16::MAX, build).await
    }

    /// Like [`Self::call`], in `version_max` at most.
    async fn call_up_to<R: Request + 'static>(
        &self,
        broker: Option<i32>,
        version_max: i16,
        build: impl FnOnce(i16) -> R,
    ) -> Result<R::Response, SourceError> {
        let api = ApiKey::try_from(R::KEY).expect("each request type has a key");
        let connection = self.shared_connection(broker, api).await?;
        let version = connection.version_up_to::<R>(version_max).map_err(|error| SourceError::of_call(api, &error))?;
        let response = connection.send(&build(version), version);
        response.await.map_err(|error| SourceError::of_call(api, &error))
    }

    /// Returns the shared connection to a broker, for a request of `api`.
    ///
    /// A request to any broker may follow no request for metadata. So it reads the settings again: an operator may just
    /// have changed to a user who can create the fence.
    pub async fn shared_connection(&self, broker: Option<i32>, api: ApiKey) -> Result<Connection, SourceError> {
        if broker.is_none() {
            self.reload().await?;
        }
        let cluster = self.client().await?.cluster;
        let connection = match broker {
            Some(broker) => cluster.broker(broker).await,
            None => cluster.any().await,
        };
        connection.map_err(|error| SourceError::of_call(api, &error))
    }

    /// Opens a connection for fetches, and checks that the broker belongs to the source.
    pub async fn open(&self, broker: i32) -> Result<Connection, SourceError> {
        let client = self.client().await?;
        let unknown = || SourceError::new(format!("the source does not name the address of its broker {broker}"));
        let address = client.cluster.address_of(broker).ok_or_else(unknown)?;
        let connection =
            client.cluster.open(&address).await.map_err(|error| SourceError::of_call(ApiKey::Fetch, &error))?;
        self.metadata_on(&client, &connection, Some(&[])).await?;
        Ok(connection)
    }

    /// Returns the brokers of the newest metadata.
    pub async fn brokers(&self) -> Result<Vec<i32>, SourceError> {
        Ok(self.client().await?.brokers.lock().clone())
    }

    /// Describes these topics, or all if `topics` is `None`. Each call asks another broker, so that one with outdated
    /// metadata is soon contradicted.
    pub async fn metadata(&self, topics: Option<&[String]>) -> Result<Metadata, SourceError> {
        let asked = async {
            let client = self.reload().await?;
            let random = {
                let brokers = client.brokers.lock();
                (!brokers.is_empty()).then(|| brokers[self.env.entropy.below(brokers.len() as u64) as usize])
            };
            if let Some(broker) = random
                && let Some(metadata) = self.metadata_of_broker(&client, broker, topics).await
            {
                return Ok(metadata);
            }
            let connection =
                client.cluster.any().await.map_err(|error| SourceError::of_call(ApiKey::Metadata, &error))?;
            self.metadata_on(&client, &connection, topics).await
        };
        let result = asked.await;
        let failures = self.failures().saturating_add(1);
        *self.problem.lock() = result.as_ref().err().map(|error| (error.to_string(), failures));
        result
    }

    /// Returns the metadata of each broker that responds, for decisions that one outdated broker must not cause.
    pub async fn metadata_of_each_broker(&self, topics: &[String]) -> Result<Vec<Metadata>, SourceError> {
        let mut all = vec![self.metadata(Some(topics)).await?];
        let client = self.client().await?;
        let brokers = client.brokers.lock().clone();
        let responses =
            join_all(brokers.into_iter().map(|broker| self.metadata_of_broker(&client, broker, Some(topics))));
        all.extend(responses.await.into_iter().flatten());
        Ok(all)
    }

    async fn metadata_of_broker(&self, client: &Client, broker: i32, topics: Option<&[String]>) -> Option<Metadata> {
        let asked = async { self.metadata_on(client, &client.cluster.broker(broker).await.ok()?, topics).await.ok() };
        timeout(METADATA_PATIENCE, asked).await.ok()?
    }

    async fn metadata_on(
        &self,
        client: &Client,
        connection: &Connection,
        topics: Option<&[String]>,
    ) -> Result<Metadata, SourceError> {
        let metadata = request_metadata(connection, topics).await?;
        let found = metadata.cluster_id.as_deref().unwrap_or_default();
        if let Some(expected) = self.cluster_id.as_deref().filter(|expected| *expected != found) {
            return Err(SourceError::new(format!(
                "the broker at {} belongs to cluster {}, and the source is cluster {expected}: correct the address in \
                 {}.toml",
                quoted(&connection.address().to_string()),
                quoted(found),
                self.mirror
            )));
        }
        if metadata.brokers.len() > BROKERS_MAX {
            return Err(SourceError::new(format!("the source names more than {BROKERS_MAX} brokers")));
        }
        if !metadata.brokers.is_empty() {
            metadata.brokers.iter().for_each(|broker| client.cluster.learn(broker));
            *client.brokers.lock() = metadata.brokers.iter().map(|broker| broker.id).collect();
        }
        Ok(metadata)
    }
}

/// Asks one broker about these topics, or about all. Creates none.
async fn request_metadata(connection: &Connection, topics: Option<&[String]>) -> Result<Metadata, SourceError> {
    let named = |topic: &String| MetadataRequestTopic::default().with_name(Some(text(topic).into()));
    let topics = topics.map(|topics| topics.iter().map(named).collect());
    let request = MetadataRequest::default().with_topics(topics).with_allow_auto_topic_creation(false);
    let response =
        connection.call(|_| request).await.map_err(|error| SourceError::of_call(ApiKey::Metadata, &error))?;
    SourceError::check(ApiKey::Metadata, "the cluster", response.error_code)?;
    Ok(Metadata::from(response))
}
