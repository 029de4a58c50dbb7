//! The entry point of this crate: [`Client`] connects to a cluster, and creates producers, consumers and admin clients
//! that share its connections.

use parking_lot::{Mutex, MutexGuard};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use highwater_env::Env;
use highwater_limits::ByteShare;
use highwater_security::{Authorizer, ClientIdentity, Relay, ShareOwner};
use highwater_types::{BrokerId, HostPort, PartitionId, TopicName};
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;
use tokio::time::timeout_at;

use crate::channels::{Channels, StreamChannel};
use crate::connector::{BrokerChannel, Connector, LocalCalls, Login, TokenSource};
use crate::deadline::from_now;
use crate::metadata::{ClusterMetadata, TopicMetadata};
use crate::missing_topics::MissingTopics;
use crate::read_memory::{AdmitPartitions, ReadMemory};
use crate::rejection_log::RejectionLog;
use crate::relayed::RelayedUser;
use crate::{
    Admin, BatchWriter, ConnectError, Consumer, ConsumerConfig, GroupConfig, GroupConsumer, InvalidSetting, Producer,
    ProducerConfig, QueueConfig, QueueWorker, TransactionError, TransactionalConfig, TransactionalProducer, bootstrap,
    metadata,
};

/// A new client logs a warning once no broker has responded for this long.
const UNREACHABLE_WARNING_DELAY: Duration = Duration::from_secs(1);

/// A client of one cluster.
///
/// Cloning is cheap, and clones share everything. A client needs a tokio runtime: a background task follows the
/// cluster's metadata. The task ends once all clones are dropped, and all producers, consumers and admin clients that
/// were created from them.
///
/// The runtime may end before the client. This happens to a `static` client under `#[tokio::test]`, which creates a
/// runtime for each test. The client then goes on in the runtime of its next caller. Its producers and consumers do
/// not: they return an error that says to create new ones.
///
/// # Cancel safety
///
/// All methods are cancel safe, and so is [`ClientBuilder::build`]. A cancelled
/// [`transactional_producer`](Self::transactional_producer) may still fence other producers with its transactional id.
#[derive(Clone)]
pub struct Client {
    inner: Arc<ClientInner>,
}

/// The settings of a new [`Client`].
pub struct ClientBuilder {
    bootstrap: Vec<String>,
    /// The name and the password.
    user: Option<(String, String)>,
    token: Option<TokenSource>,
    client_id: Option<String>,
    env: Option<Env>,
    local: Option<(BrokerId, LocalCalls)>,
    #[cfg(feature = "tls")]
    tls: Option<crate::ClientTls>,
    connect_timeout: Duration,
    request_timeout: Duration,
    topic_wait: Duration,
}

/// Clones share the connections and the metadata.
#[derive(Clone)]
pub(crate) struct ClientInner {
    pub env: Env,
    pub request_timeout: Duration,
    pub topic_wait: Duration,
    pub rejection_log: Arc<RejectionLog>,
    missing_topics: Arc<MissingTopics>,
    on_behalf_of: Option<RelayedUser>,
    pub read_memory: ReadMemory,
    image: watch::Sender<Arc<ClusterMetadata>>,
    /// While no broker can be reached: the addresses that were tried, each with its error. `None` otherwise.
    unreachable: watch::Sender<Option<String>>,
    /// Why this client can't connect, if trying again does not help. `None` as long as it may.
    rejected: watch::Sender<Option<ConnectError>>,
    stale: Arc<Notify>,
    connector: Connector,
    channels: Arc<Channels>,
    bootstrap: Vec<HostPort>,
    /// The last error of each address.
    failures: Arc<Mutex<Vec<(HostPort, String)>>>,
    metadata_task: Arc<Mutex<Option<MetadataTask>>>,
}

/// The background task that follows the metadata, and the runtime in which this task and the connections run.
struct MetadataTask {
    runtime: Handle,
    task: AbortHandle,
}

impl Drop for MetadataTask {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Client {
    /// Connects to the cluster of these brokers: `host:port`, or several separated by commas. Fails if none of them
    /// responds within 10 s. [`builder`](Self::builder) allows for more settings.
    pub async fn connect(bootstrap: impl AsRef<str>) -> Result<Self, ConnectError> {
        Self::builder().bootstrap([bootstrap]).build().await
    }

    /// Returns a builder, for settings beyond the addresses.
    pub fn builder() -> ClientBuilder {
        ClientBuilder {
            bootstrap: Vec::new(),
            user: None,
            token: None,
            client_id: None,
            env: None,
            local: None,
            #[cfg(feature = "tls")]
            tls: None,
            connect_timeout: Duration::from_secs(10),
            request_timeout: Duration::from_secs(30),
            topic_wait: Duration::from_secs(2),
        }
    }

    /// Returns a client whose calls have the permissions of `user`. It shares the connections and the metadata of this
    /// one, and `access` keeps the topics that the user may not see out of its error messages.
    ///
    /// This is for the services of a broker. Brokers ignore `user` unless this client is connected as a node.
    #[doc(hidden)]
    #[must_use]
    pub fn on_behalf_of(&self, service: Relay, user: ClientIdentity, access: Arc<dyn Authorizer>) -> Self {
        let on_behalf_of = Some(RelayedUser::new(service, user, access));
        Self { inner: Arc::new(ClientInner { on_behalf_of, ..ClientInner::clone(&self.inner) }) }
    }

    /// Returns a client whose consumers and queue workers keep their `fetched` batches and their `decoded` records
    /// within these shares. This is for the services of a broker.
    #[doc(hidden)]
    #[must_use]
    pub fn reading_within(
        &self,
        fetched: ByteShare<ShareOwner>,
        decoded: ByteShare<ShareOwner>,
        admit: AdmitPartitions,
    ) -> Self {
        let read_memory = ReadMemory::new(fetched, decoded, admit);
        Self { inner: Arc::new(ClientInner { read_memory, ..ClientInner::clone(&self.inner) }) }
    }

    /// Creates a producer. It can be cloned, to send from several tasks. Fails if a setting can't be used.
    pub fn producer(&self, config: ProducerConfig) -> Result<Producer, InvalidSetting> {
        Producer::new(Arc::clone(&self.inner), config)
    }

    /// Creates a writer of finished batches. This is for the services of a broker.
    #[doc(hidden)]
    pub fn batch_writer(&self) -> BatchWriter {
        BatchWriter::new(Arc::clone(&self.inner))
    }

    /// Creates a consumer that has no partitions assigned yet.
    pub fn consumer(&self, config: ConsumerConfig) -> Consumer {
        Consumer::new(Arc::clone(&self.inner), config)
    }

    /// Creates a producer of transactions. It fences the previous producer with the same transactional id, and waits
    /// until the transaction that the previous one left open is aborted.
    pub async fn transactional_producer(
        &self,
        config: TransactionalConfig,
    ) -> Result<TransactionalProducer, TransactionError> {
        TransactionalProducer::new(Arc::clone(&self.inner), config).await
    }

    /// Creates a member of a consumer group. It joins the group once it subscribes to topics. Fails if a setting can't
    /// be used.
    pub fn group_consumer(&self, config: GroupConfig) -> Result<GroupConsumer, InvalidSetting> {
        GroupConsumer::new(Arc::clone(&self.inner), config)
    }

    /// Creates a worker of a queue, which joins its group and fetches in the background. Fails if a setting can't be
    /// used.
    pub fn queue_worker(&self, config: QueueConfig) -> Result<QueueWorker, InvalidSetting> {
        QueueWorker::new(Arc::clone(&self.inner), config)
    }

    /// Returns a client for administration: topics, groups, transactions and the cluster itself.
    pub fn admin(&self) -> Admin {
        Admin::new(Arc::clone(&self.inner))
    }

    /// Returns the topic with this name. `None` if there is none. If the client does not know the topic, it may have
    /// been created a moment ago: then this waits for it, for a time that [`topic_wait`](ClientBuilder::topic_wait)
    /// limits.
    pub async fn topic(&self, name: &str) -> Option<Arc<TopicMetadata>> {
        self.inner.topic(name).await
    }

    /// Creates a missing topic if the cluster has `auto.create.topics.enable`, and the user may create it. Otherwise
    /// does nothing. A producer's `send` does this by itself. Consumers never create a topic.
    pub async fn auto_create_topic(&self, name: &str) {
        self.inner.auto_create_topic(name).await;
    }

    /// Returns the cluster's metadata as this client knows it now.
    pub fn metadata(&self) -> Arc<ClusterMetadata> {
        self.inner.image()
    }

    /// Waits until `condition` holds for the client's metadata, and returns that metadata. Waits without a deadline:
    /// put a timeout around it.
    pub async fn metadata_when(&self, condition: impl Fn(&ClusterMetadata) -> bool) -> Arc<ClusterMetadata> {
        self.inner.image_when(condition).await
    }

    /// Waits until every known broker has been tried in vain, and returns their addresses with the errors. The client,
    /// and everything created from it, goes on trying.
    pub async fn wait_until_unreachable(&self) -> String {
        self.inner.wait_for_reachability(Option::is_some).await.unwrap_or_default()
    }

    /// Waits until a broker responds again. Returns immediately if one can be reached.
    pub async fn wait_until_reachable(&self) {
        self.inner.wait_for_reachability(Option::is_none).await;
    }
}

impl ClientBuilder {
    /// Adds addresses of brokers. A few are enough: the client finds the other brokers through them. Each item may hold
    /// several addresses, separated by commas.
    #[must_use]
    pub fn bootstrap<S: AsRef<str>>(mut self, addresses: impl IntoIterator<Item = S>) -> Self {
        self.bootstrap.extend(addresses.into_iter().map(|address| address.as_ref().to_owned()));
        self
    }

    /// Sets the name under which operators find the client in `highwater client list` and in findings. Characters other
    /// than printable ASCII are replaced by `?`. It has no effect on quotas.
    #[must_use]
    pub fn client_id(mut self, id: impl Into<String>) -> Self {
        self.client_id = Some(id.into());
        self
    }

    /// Sets the user as whom the client authenticates. Without it, the client is the user of its TLS certificate, or
    /// nobody in particular.
    ///
    /// The client sends the password with every call. So without TLS it connects only to brokers on this machine.
    #[must_use]
    pub fn user(mut self, name: impl Into<String>, password: impl Into<String>) -> Self {
        self.user = Some((name.into(), password.into()));
        self
    }

    /// Sets a function that returns the token (JWT) with which the client authenticates, instead of a user and a
    /// password.
    ///
    /// The client calls it for each request and each stream that it opens, so the function should return immediately.
    /// Tokens end: the function has to return a new one before that. If it fails, the client sends the last token
    /// again. Without TLS, it connects only to brokers on this machine.
    #[must_use]
    pub fn token(mut self, source: impl Fn() -> io::Result<String> + Send + Sync + 'static) -> Self {
        self.token = Some(Arc::new(source));
        self
    }

    /// Encrypts all connections with TLS. [`ClientTls::default`](crate::ClientTls::default) trusts the CAs of the
    /// operating system. [`build`](Self::build) reads the files once. Needs the feature `tls`.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn tls(mut self, tls: crate::ClientTls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Replaces network, clock and randomness, for tests.
    #[must_use]
    pub fn env(mut self, env: Env) -> Self {
        self.env = Some(env);
        self
    }

    /// Reaches this broker by function calls instead of a connection. This is for the services of a broker.
    #[doc(hidden)]
    #[must_use]
    pub fn local_broker(mut self, local: Option<(BrokerId, LocalCalls)>) -> Self {
        self.local = local;
        self
    }

    /// Sets how long [`build`](Self::build) tries to reach a broker. Default: 10 s.
    #[must_use]
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// Sets the timeout of each administrative request and offset look-up, including retries. Default: 30 s.
    #[must_use]
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.request_timeout = timeout;
        self
    }

    /// Sets how long the client waits at most for an unknown topic to appear, before it reports the topic as missing.
    /// It reports that sooner if all brokers respond that they don't know the topic. The same holds for a
    /// partition that a record or an assignment names. Default: 2 s.
    #[must_use]
    pub fn topic_wait(mut self, wait: Duration) -> Self {
        self.topic_wait = wait;
        self
    }

    /// Connects to the cluster, and returns once the cluster's metadata has arrived. Fails if an address can't be
    /// parsed, if there is no token, if a broker rejects the credentials, if TLS rejects the connections to all
    /// brokers, or if no broker responds within the connect timeout.
    pub async fn build(self) -> Result<Client, ConnectError> {
        let bootstrap = bootstrap::parse_lists(&self.bootstrap)?;
        let login = match (self.token, self.user) {
            (Some(source), _) => Some(Login::with_token(source)?),
            (None, Some((name, password))) => Some(Login::with_password(&name, &password)?),
            (None, None) => None,
        };
        let client_id = self.client_id.and_then(|id| id.replace(|c| !matches!(c, ' '..='~'), "?").try_into().ok());
        let env = self.env.unwrap_or_else(Env::real);
        #[cfg(feature = "tls")]
        let env = match self.tls {
            Some(tls) => {
                let net = highwater_tls::TlsNet::client(env.net, tls);
                Env { net: Arc::new(net.map_err(|error| ConnectError::TlsFiles { reason: error.to_string() })?), ..env }
            }
            None => env,
        };
        let env = match login {
            Some(_) => Env { net: highwater_env::for_secrets(env.net, "use TLS"), ..env },
            None => env,
        };
        let (image, mut changes) = watch::channel(Arc::new(ClusterMetadata::default()));
        let inner = ClientInner {
            env: env.clone(),
            request_timeout: self.request_timeout,
            topic_wait: self.topic_wait,
            rejection_log: Arc::default(),
            missing_topics: Arc::default(),
            on_behalf_of: None,
            read_memory: ReadMemory::default(),
            image,
            unreachable: watch::Sender::new(None),
            rejected: watch::Sender::new(None),
            stale: Arc::default(),
            connector: Connector { env, login, client_id, local: self.local },
            channels: Arc::default(),
            bootstrap,
            failures: Arc::default(),
            metadata_task: Arc::default(),
        };
        inner.runtime();
        let known = async {
            let known = changes.wait_for(|image| image.brokers().next().is_some());
            tokio::select! {
                biased;
                known = known => {
                    drop(known);
                    None
                }
                rejection = inner.wait_for_rejection() => Some(rejection),
                never = inner.warn_if_unreachable() => match never {},
            }
        };
        match timeout_at(from_now(self.connect_timeout), known).await {
            Ok(None) => Ok(Client { inner: Arc::new(inner) }),
            Ok(Some(rejection)) => Err(rejection),
            Err(_) => Err(ConnectError::Unreachable {
                waited: self.connect_timeout,
                tried: metadata::watch::describe_failures(&inner.bootstrap, &lock(&inner.failures)),
            }),
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

impl ClientInner {
    pub fn image(&self) -> Arc<ClusterMetadata> {
        Arc::clone(&self.image.borrow())
    }

    pub fn watch_image(&self) -> watch::Receiver<Arc<ClusterMetadata>> {
        self.image.subscribe()
    }

    pub async fn image_when(&self, condition: impl Fn(&ClusterMetadata) -> bool) -> Arc<ClusterMetadata> {
        self.runtime();
        let mut changes = self.watch_image();
        match changes.wait_for(|image| condition(image)).await {
            Ok(image) => Arc::clone(&image),
            // Can't happen: `self` holds the sender.
            Err(_) => self.image(),
        }
    }

    /// Logs a warning if every address has failed, but not before [`UNREACHABLE_WARNING_DELAY`] has passed. Never
    /// returns.
    async fn warn_if_unreachable(&self) -> ! {
        tokio::time::sleep(UNREACHABLE_WARNING_DELAY).await;
        self.wait_for_reachability(Option::is_some).await;
        let tried = metadata::watch::describe_failures(&self.bootstrap, &lock(&self.failures));
        tracing::warn!("no broker can be reached yet, and the client keeps trying; tried {tried}");
        std::future::pending().await
    }

    /// Returns false if this client acts for a user who may not see the topic. The metadata has such topics too.
    pub fn may_see_topic(&self, name: &str) -> bool {
        self.on_behalf_of.as_ref().is_none_or(|user| user.sees_topic(name))
    }

    /// Returns the error message for a topic that does not exist, with the most similar name. Brokers also say so of
    /// topics that no ACL lets the user see.
    pub fn unknown_topic_message(&self, name: &str) -> String {
        let hidden = if self.connector.login.is_some() { ", or this user may not see it" } else { "" };
        match self.image().similar_topic(name, |topic| self.may_see_topic(topic)) {
            Some(similar) => format!("unknown topic {name:?}{hidden}; did you mean {similar:?}?"),
            None => format!("unknown topic {name:?}{hidden}; create it, or check the name"),
        }
    }

    async fn wait_for_reachability(&self, condition: impl Fn(&Option<String>) -> bool) -> Option<String> {
        match self.unreachable.subscribe().wait_for(|unreachable| condition(unreachable)).await {
            Ok(unreachable) => unreachable.clone(),
            // Can't happen: `self` holds the sender.
            Err(_) => None,
        }
    }

    /// Waits until a broker rejects this client's credentials, or TLS rejects the connections to all brokers.
    async fn wait_for_rejection(&self) -> ConnectError {
        let rejected =
            self.rejected.subscribe().wait_for(Option::is_some).await.ok().and_then(|rejected| rejected.clone());
        match rejected {
            Some(rejection) => rejection,
            // Can't happen: `self` holds the sender.
            None => std::future::pending().await,
        }
    }

    /// Returns the topic. If it is unknown, waits for it to appear: until it is certain that it does not exist, and for
    /// `topic_wait` at most.
    pub async fn topic(&self, name: &str) -> Option<Arc<TopicMetadata>> {
        TopicName::new(name).ok()?;
        self.wait_for_partition(name, PartitionId::new(0)).await
    }

    /// See [`Client::auto_create_topic`]. After a failure, the caller finds the topic missing and reports that.
    pub async fn auto_create_topic(self: &Arc<Self>, name: &str) {
        let image = self.image();
        if image.auto_creates_topics
            && image.topic(name).is_none()
            && let Err(error) =
                Box::pin(Admin::new(Arc::clone(self)).create_topic(crate::NewTopic::new(name, 0, 0))).await
        {
            tracing::debug!(%error, "automatic creation of a topic failed");
        }
    }

    /// Returns the topic like [`topic`](Self::topic), and waits in the same way for `partition`, which may have been
    /// added a moment ago. The returned topic lacks the partition if it did not appear.
    pub async fn topic_with(&self, name: &str, partition: PartitionId) -> Option<Arc<TopicMetadata>> {
        let topic = self.topic(name).await?;
        Some(self.wait_for_partition(name, partition).await.unwrap_or(topic))
    }

    async fn wait_for_partition(&self, name: &str, partition: PartitionId) -> Option<Arc<TopicMetadata>> {
        let deadline = from_now(self.topic_wait);
        let known =
            |image: &ClusterMetadata| image.topic(name).is_some_and(|topic| topic.partition(partition).is_some());
        let image = tokio::select! {
            biased;
            image = timeout_at(deadline, self.image_when(known)) => image.ok()?,
            () = self.missing_topics.wait_until_certain(self, name, partition) => return None,
        };
        image.topic(name).map(Arc::clone)
    }

    /// Returns a connection for a short call. `None` if the broker's address is not known.
    pub fn channel(&self, broker: BrokerId) -> Option<BrokerChannel> {
        let runtime = self.runtime();
        let _entered = runtime.enter();
        let mut channel = self.channels.for_call(&self.connector, &self.image(), broker)?;
        channel.on_behalf_of = self.on_behalf_of.as_ref().map(|user| user.header.clone());
        Some(channel)
    }

    /// Returns a connection for a stream that stays open. `None` if the broker's address is not known.
    pub fn channel_for_stream(&self, broker: BrokerId) -> Option<StreamChannel> {
        let runtime = self.runtime();
        let _entered = runtime.enter();
        let mut stream = self.channels.for_stream(&self.connector, &self.image(), broker)?;
        stream.channel.on_behalf_of = self.on_behalf_of.as_ref().map(|user| user.header.clone());
        Some(stream)
    }

    /// Returns the runtime of the client's background task. Starts the task in the caller's runtime if it does not run,
    /// because the client is new or the task's runtime has ended.
    fn runtime(&self) -> Handle {
        let mut metadata_task = lock(&self.metadata_task);
        if let Some(metadata_task) = &*metadata_task
            && !metadata_task.task.is_finished()
        {
            return metadata_task.runtime.clone();
        }
        let following = metadata::watch::follow_metadata(
            self.connector.clone(),
            self.bootstrap.clone(),
            self.image.clone(),
            self.unreachable.clone(),
            self.rejected.clone(),
            Arc::clone(&self.failures),
            Arc::clone(&self.stale),
        );
        // The connections ran in the old runtime too, and can't be used any more.
        self.channels.clear();
        let runtime = Handle::current();
        let task = tokio::spawn(following).abort_handle();
        *metadata_task = Some(MetadataTask { runtime: runtime.clone(), task });
        runtime
    }

    /// Reports that requests keep failing, perhaps because the metadata is stale. The client then asks another broker
    /// for it.
    pub fn suspect_metadata(&self) {
        self.stale.notify_one();
    }

    /// Applies the leader that `error` names, if it is news.
    pub fn apply_leader_hint(&self, partition: highwater_types::TopicPartition, error: &highwater_proto::v1::Error) {
        let Some(hint) = &error.leader else { return };
        self.image.send_if_modified(|image| match image.with_leader_hint(partition.topic, partition.partition, hint) {
            Some(next) => {
                *image = Arc::new(next);
                true
            }
            None => false,
        });
    }
}
