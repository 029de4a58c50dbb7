//! The state that all calls of a gateway share: a client of the cluster, a producer for each level of `acks`, and the
//! limits.

use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use highwater_client::{
    Acks, BatchWriter, BrokerId, Client, ErrorCode, LocalCalls, Producer, ProducerConfig, TimestampMs, TopicMetadata,
};
use highwater_env::{Entropy, Env};
use highwater_limits::{FairBytes, FairSlots, LogLimiter, Slot};
use highwater_proto::v1;
use highwater_security::{ClientIdentity, Relay, ShareOwner};
use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tonic::Request;

use crate::caller::{Caller, ClientControl};
use crate::error::{IntoError as _, ending};
use crate::publisher::Publishers;
use crate::request_budget::RequestBudget;
use crate::session_memory::{SessionCharge, SessionMemory};
use crate::{Availability, GatewayLimits};

/// The gateway's client may take this long to connect to the broker that it runs in.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest wait for an unknown topic. If it was just created through another broker, this one knows it by then.
const TOPIC_WAIT: Duration = Duration::from_secs(1);
/// The wait for a topic that did not appear within [`TOPIC_WAIT`] a short time ago ([`MISSING_FOR`]). Otherwise each
/// request to a missing topic would hold up those behind it on its stream.
const MISSING_TOPIC_WAIT: Duration = Duration::from_millis(20);
const MISSING_FOR: Duration = Duration::from_secs(10);
/// The number of missing topics that are remembered. It is bounded because clients choose the names.
const MISSING_MAX: usize = 1000;
/// A record of a gRPC client may wait this long to be stored. After this time the client is told that the outcome is
/// unknown.
pub(crate) const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// The slot of a call or a stream. Only clients that are authorized for something get one.
pub(crate) type CallSlot = Slot<ShareOwner>;

/// The slot of a stream, and its memory.
pub(crate) struct StreamSlot {
    _slot: CallSlot,
    pub memory: Arc<SessionCharge>,
}

/// A producer for the requests of all users that have no publisher id.
pub(crate) struct SharedProducer {
    pub producer: Producer,
    /// Each user's share of the producer's buffer.
    pub buffer: FairBytes<ShareOwner>,
}

pub(crate) struct GatewayState {
    pub limits: GatewayLimits,
    pub ending: CancellationToken,
    pub availability: Availability,
    bootstrap: String,
    control: ClientControl,
    env: Env,
    local_broker: OnceLock<(BrokerId, LocalCalls)>,
    client: OnceCell<Client>,
    batch_writer: OnceCell<BatchWriter>,
    unacknowledged: OnceCell<SharedProducer>,
    by_leader: OnceCell<SharedProducer>,
    by_all: OnceCell<SharedProducer>,
    /// Publishers with an id.
    pub publishers: Arc<Publishers>,
    pub sessions: SessionMemory,
    pub requests: RequestBudget,
    /// Batches that readers have fetched.
    fetch_memory: FairBytes<ShareOwner>,
    /// Decompressed records, and responses that are not sent yet.
    pub read_memory: FairBytes<ShareOwner>,
    missing: Mutex<MissingTopics>,
    calls: FairSlots<ShareOwner>,
    streams: FairSlots<ShareOwner>,
    rejections: LogLimiter,
}

impl GatewayState {
    pub fn new(
        bootstrap: String,
        control: ClientControl,
        limits: GatewayLimits,
        env: Env,
        ending: CancellationToken,
    ) -> Self {
        let publishers = Arc::new(Publishers::new(limits.publishers_max));
        Self {
            sessions: SessionMemory::new(limits.session_bytes_max, &publishers),
            publishers,
            requests: RequestBudget::new(&limits),
            fetch_memory: FairBytes::new(limits.read_bytes_max),
            read_memory: FairBytes::new(limits.read_bytes_max),
            missing: Mutex::default(),
            calls: FairSlots::new(limits.calls_max),
            streams: FairSlots::new(limits.streams_max),
            rejections: LogLimiter::default(),
            limits,
            ending,
            availability: Availability::default(),
            bootstrap,
            control,
            env,
            local_broker: OnceLock::new(),
            client: OnceCell::new(),
            batch_writer: OnceCell::new(),
            unacknowledged: OnceCell::new(),
            by_leader: OnceCell::new(),
            by_all: OnceCell::new(),
        }
    }

    /// Returns the names of the gateway's budgets in the memory ledger, each with its used bytes.
    pub fn memory_use(&self) -> Vec<(&'static str, usize)> {
        let producers = [&self.unacknowledged, &self.by_leader, &self.by_all].into_iter().filter_map(OnceCell::get);
        vec![
            ("gateway_sessions", self.sessions.used()),
            ("gateway_reads", self.fetch_memory.used() + self.read_memory.used()),
            ("gateway_requests", self.requests.used()),
            ("gateway_buffers", producers.map(|producer| producer.buffer.used()).sum()),
        ]
    }

    /// Returns the sender of a call.
    pub fn caller<T>(&self, request: &Request<T>) -> Caller {
        Caller::new(request.extensions(), self.control.clone())
    }

    /// Admits a stream that reads. Returns its slot and its client. Fails as [`Self::admit_stream`] does.
    pub async fn admit_reader(&self, caller: &Caller) -> Result<(StreamSlot, Client), v1::Error> {
        let slot = self.admit_stream(caller)?;
        let client = self.client_for(caller, Arc::clone(&slot.memory)).await?;
        Ok((slot, client))
    }

    /// Returns a client of the cluster that has the permissions of `caller`, and its shares of the memory.
    pub async fn client_for(&self, caller: &Caller, memory: Arc<SessionCharge>) -> Result<Client, v1::Error> {
        Ok(caller.cluster_client(&self.node_reader(memory).await?, Relay::Gateway))
    }

    /// Returns a client of the cluster that may do everything, within the shares of the user who has `memory`.
    pub async fn node_reader(&self, memory: Arc<SessionCharge>) -> Result<Client, v1::Error> {
        let [fetched, decoded] = [&self.fetch_memory, &self.read_memory].map(|all| all.share(memory.user().clone()));
        let admit_partitions = Arc::new(move |count| memory.cover_stream(count));
        Ok(self.node_client().await?.reading_within(fetched, decoded, admit_partitions))
    }

    /// Sets the broker that the gateway runs in. Only a call before the first request has an effect.
    pub fn set_local_broker(&self, broker: BrokerId, calls: LocalCalls) {
        self.local_broker.get_or_init(|| (broker, calls));
    }

    pub fn now(&self) -> TimestampMs {
        TimestampMs::new(self.env.clock.now_ms())
    }

    /// Returns the version of the metadata that the gateway's client has. 0 before it has connected.
    pub fn metadata_version(&self) -> u64 {
        self.client.get().map_or(0, |client| client.metadata().version().get())
    }

    pub fn entropy(&self) -> &dyn Entropy {
        &*self.env.entropy
    }

    /// Returns the writer for the requests of all users that have a publish token.
    pub async fn batch_writer(&self) -> Result<&BatchWriter, v1::Error> {
        self.batch_writer.get_or_try_init(|| async { Ok(self.node_client().await?.batch_writer()) }).await
    }

    /// Returns the client that may do everything. It connects with the first call. If that fails, the next call tries
    /// again.
    pub async fn node_client(&self) -> Result<&Client, v1::Error> {
        let connect = || {
            let client = Client::builder().bootstrap([&self.bootstrap]).env(self.env.clone());
            client
                .local_broker(self.local_broker.get().cloned())
                .connect_timeout(CONNECT_TIMEOUT)
                .topic_wait(TOPIC_WAIT)
                .build()
        };
        self.client.get_or_try_init(connect).await.map_err(|error| error.into_error())
    }

    /// Returns the topic with this name. Waits for a topic that may have been created a moment ago.
    pub async fn find_topic(&self, name: &str) -> Result<Arc<TopicMetadata>, v1::Error> {
        let client = self.node_client().await?;
        let wait = self.missing().wait_for(name, Instant::now());
        if let Ok(Some(topic)) = timeout(wait, client.topic(name)).await {
            return Ok(topic);
        }
        self.missing().note(name, Instant::now());
        Err(v1::Error::new(ErrorCode::UnknownTopic, format!("unknown topic {name:?}; create it, or check the name")))
    }

    /// Returns the topic like [`Self::find_topic`]. Unless it `is_current`, first waits a moment for newer metadata.
    pub async fn find_topic_with(
        &self,
        name: &str,
        is_current: impl Fn(&TopicMetadata) -> bool,
    ) -> Result<Arc<TopicMetadata>, v1::Error> {
        let topic = self.find_topic(name).await?;
        if is_current(&topic) {
            return Ok(topic);
        }
        let client = self.node_client().await?;
        let newer = client.metadata_when(|image| image.topic(name).is_some_and(|topic| is_current(topic)));
        Ok(timeout(TOPIC_WAIT, newer).await.ok().and_then(|image| image.topic(name).cloned()).unwrap_or(topic))
    }

    fn missing(&self) -> MutexGuard<'_, MissingTopics> {
        self.missing.lock()
    }

    /// The producer that all requests with these `acks` share.
    pub async fn producer(&self, acks: Acks) -> Result<&SharedProducer, v1::Error> {
        let cell = match acks {
            Acks::None => &self.unacknowledged,
            Acks::Leader => &self.by_leader,
            Acks::All => &self.by_all,
        };
        let make = || async {
            let buffer_bytes = self.producer_buffer_bytes();
            let config =
                ProducerConfig::default().acks(acks).buffer_bytes(buffer_bytes).delivery_timeout(DELIVERY_TIMEOUT);
            let producer = self.node_client().await?.producer(config).map_err(|error| error.into_error())?;
            Ok(SharedProducer { producer, buffer: FairBytes::new(self.limits.publish_bytes_max) })
        };
        cell.get_or_try_init(make).await
    }

    /// Returns the size of a producer's buffer, which has room for the largest record however little memory there is.
    pub fn producer_buffer_bytes(&self) -> usize {
        self.limits.publish_bytes_max.max(self.limits.message_bytes_max.saturating_mul(2).min(1 << 30))
    }

    /// Admits a unary call, which counts until the result is dropped. Fails if there are too many, in all or of this
    /// client, or if the broker shuts down.
    pub fn admit_call(&self, client: &Caller) -> Result<CallSlot, v1::Error> {
        self.admit(&self.calls, client, "calls", self.limits.calls_max)
    }

    /// Admits a stream, which counts until the result is dropped. Fails as [`Self::admit_call`] does, and if its user
    /// has no memory for it.
    pub fn admit_stream(&self, client: &Caller) -> Result<StreamSlot, v1::Error> {
        let slot = self.admit(&self.streams, client, "streams", self.limits.streams_max)?;
        let memory = Arc::new(self.sessions.empty_charge(client.share_owner()));
        memory.cover_stream(0).inspect_err(|error| self.log_rejection(client, &error.message))?;
        Ok(StreamSlot { _slot: slot, memory })
    }

    /// Logs why a call or a stream was rejected, at a limited rate.
    pub fn log_rejection(&self, client: &Caller, why: &str) {
        if let Some(held_back) = self.rejections.admit() {
            let ClientIdentity { principal, address } = client.identity();
            tracing::warn!(?principal, ?address, why, held_back, "rejected a call of a gRPC client");
        }
    }

    /// Fails if the broker shuts down or is isolated.
    pub fn check_serving(&self) -> Result<(), v1::Error> {
        if self.ending.is_cancelled() { Err(ending()) } else { self.availability.check() }
    }

    fn admit(
        &self,
        slots: &FairSlots<ShareOwner>,
        client: &Caller,
        what: &str,
        max: usize,
    ) -> Result<CallSlot, v1::Error> {
        self.check_serving()?;
        slots.try_acquire(client.share_owner()).ok_or_else(|| {
            let why = format!(
                "this client has reached its share of the {max} {what} that gRPC clients can have open \
                here"
            );
            self.log_rejection(client, &why);
            v1::Error::new(ErrorCode::Throttled, format!("{why}; try another broker, or later"))
        })
    }
}

/// Topics that did not appear while a request waited for them, each with the time of the last such wait.
#[derive(Default)]
struct MissingTopics(BTreeMap<String, Instant>);

impl MissingTopics {
    fn wait_for(&self, name: &str, now: Instant) -> Duration {
        let is_missing = self.0.get(name).is_some_and(|since| now.saturating_duration_since(*since) < MISSING_FOR);
        if is_missing { MISSING_TOPIC_WAIT } else { TOPIC_WAIT }
    }

    fn note(&mut self, name: &str, now: Instant) {
        if self.0.len() >= MISSING_MAX {
            self.0.retain(|_, since| now.saturating_duration_since(*since) < MISSING_FOR);
        }
        if self.0.len() < MISSING_MAX || self.0.contains_key(name) {
            self.0.insert(name.to_owned(), now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(ending: &CancellationToken) -> GatewayState {
        let limits = GatewayLimits { calls_max: 1, streams_max: 1, ..GatewayLimits::default() };
        GatewayState::new(
            "127.0.0.1:1".to_owned(),
            ClientControl::allowing_everything(),
            limits,
            Env::real(),
            ending.clone(),
        )
    }

    #[test]
    fn a_missing_topic_is_waited_for_only_now_and_then_and_few_missing_topics_are_remembered() {
        let mut missing = MissingTopics::default();
        let now = Instant::now();
        assert_eq!(missing.wait_for("t", now), TOPIC_WAIT);
        missing.note("t", now);
        assert_eq!(missing.wait_for("t", now), MISSING_TOPIC_WAIT);
        assert_eq!(missing.wait_for("t", now + MISSING_FOR), TOPIC_WAIT);
        for number in 0..2 * MISSING_MAX {
            missing.note(&number.to_string(), now);
        }
        assert_eq!(missing.0.len(), MISSING_MAX);
        missing.note("later", now + MISSING_FOR);
        assert_eq!(missing.0.len(), 1);
    }

    #[test]
    fn a_stream_beyond_the_limit_is_rejected_until_another_one_ends() {
        let state = state(&CancellationToken::new());
        let client = state.caller(&Request::new(()));
        let held = state.admit_stream(&client).unwrap();
        assert_eq!(
            state.admit_stream(&client).map(drop).map_err(|error| error.error_code()),
            Err(ErrorCode::Throttled)
        );
        assert!(state.admit_call(&client).is_ok());
        drop(held);
        assert!(state.admit_stream(&client).is_ok());
    }

    #[test]
    fn a_broker_that_shuts_down_rejects_calls_with_a_retriable_error() {
        let ending = CancellationToken::new();
        let state = state(&ending);
        let client = state.caller(&Request::new(()));
        ending.cancel();
        let error = state.admit_call(&client).map(drop).unwrap_err();
        assert_eq!(error.error_code(), ErrorCode::BrokerShuttingDown);
        assert!(error.retriable && !error.outcome_unknown);
    }

    #[tokio::test]
    async fn a_cluster_that_can_not_be_reached_is_reported_as_unavailable() {
        tokio::time::pause();
        let state = state(&CancellationToken::new());
        let error = state.node_client().await.map(drop).unwrap_err();
        assert_eq!(error.error_code(), ErrorCode::Unavailable);
        assert!(error.retriable && !error.outcome_unknown);
    }
}
