//! Calls to the coordinator of a group or of a transactional id. Any broker can say who that is. The client remembers
//! the coordinator, and looks for it again when it has moved.

use highwater_limits::Backoff;
use parking_lot::Mutex;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use highwater_proto::v1;
use highwater_types::{BrokerId, ErrorCode, Outcome};
use tokio::time::{Instant, sleep};
use tonic::{Response, Status};
use v1::coordinator_client::CoordinatorClient;
use v1::queues_client::QueuesClient;

use crate::call::{call_any_broker, call_broker_once, coordinator_client, queues_client};
use crate::client::ClientInner;
use crate::connector::BrokerChannel;
use crate::{AdminError, ClusterMetadata};

/// The coordinator of one group or transactional id, wherever it is. `S` is the client of the gRPC service to call.
pub(crate) struct Coordinator<S = CoordinatorClient<BrokerChannel>> {
    client: Arc<ClientInner>,
    service: fn(BrokerChannel) -> S,
    kind: v1::CoordinatorKind,
    key: String,
    broker: Mutex<Option<BrokerId>>,
}

impl Coordinator {
    pub fn for_group(client: &Arc<ClientInner>, group: &str) -> Self {
        Self::new(client, v1::CoordinatorKind::Group, group, coordinator_client)
    }

    pub fn for_transactional_id(client: &Arc<ClientInner>, transactional_id: &str) -> Self {
        Self::new(client, v1::CoordinatorKind::Transaction, transactional_id, coordinator_client)
    }
}

impl Coordinator<QueuesClient<BrokerChannel>> {
    pub fn for_queue(client: &Arc<ClientInner>, group: &str) -> Self {
        Self::new(client, v1::CoordinatorKind::Group, group, queues_client)
    }
}

impl<S> Coordinator<S> {
    fn new(client: &Arc<ClientInner>, kind: v1::CoordinatorKind, key: &str, service: fn(BrokerChannel) -> S) -> Self {
        Self { client: Arc::clone(client), service, kind, key: key.to_owned(), broker: Mutex::new(None) }
    }

    /// Makes one attempt. If the coordinator may have moved, the next call looks for it again.
    pub async fn call_once<T, F, Fut>(&self, what: &str, deadline: Instant, send: F) -> Result<T, AdminError>
    where
        F: FnOnce(S) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let broker = self.find_broker(what, deadline).await?;
        let Some(channel) = self.client.channel(broker) else {
            self.forget();
            let why = format!("the address of broker {broker}, which is the coordinator, is not known yet");
            return Err(AdminError::new(what, ErrorCode::CoordinatorNotAvailable, why));
        };
        let response = tokio::select! {
            biased;
            response = call_broker_once(&self.client, what, broker, deadline, send((self.service)(channel))) =>
                response,
            error = until_fenced(&self.client, what, broker) => Err(error),
        };
        if let Err(error) = &response
            && may_have_moved(error.code)
        {
            self.forget();
        }
        response
    }

    /// Calls the coordinator until it succeeds. Gives up after an error that is not retriable or that `may_retry`
    /// rejects, and at the deadline.
    ///
    /// The returned error is that of the last attempt, but its outcome covers all attempts. Example: the response to
    /// the first attempt at a commit is lost, and the second attempt is rejected. The first one may have been carried
    /// out, so the outcome is unknown.
    pub async fn call<T, F, Fut>(
        &self,
        what: &str,
        deadline: Instant,
        may_retry: impl Fn(&AdminError) -> bool,
        send: F,
    ) -> Result<T, AdminError>
    where
        F: Fn(S) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let mut backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));
        let mut outcome = Outcome::NotApplied;
        let began = Instant::now();
        loop {
            let mut error = match self.call_once(what, deadline, &send).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            if error.outcome == Outcome::Unknown {
                outcome = Outcome::Unknown;
            }
            error.outcome = outcome;
            let mut pause = backoff.next(&*self.client.env.entropy);
            if error.code == ErrorCode::ConcurrentTransactions {
                // The previous transaction completes within milliseconds, so the pause is short.
                pause /= 5;
            }
            if !error.is_retriable() || !may_retry(&error) || Instant::now() + pause >= deadline {
                return Err(error);
            }
            self.client.rejection_log.record(began, &error);
            sleep(pause).await;
        }
    }

    /// Calls the coordinator with a request that changes nothing. It is repeated after any retriable error.
    pub async fn call_read_only<T, F, Fut>(&self, what: &str, deadline: Instant, send: F) -> Result<T, AdminError>
    where
        F: Fn(S) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        self.call(what, deadline, |_| true, send).await.map_err(AdminError::without_effect)
    }

    /// Returns the broker that is the coordinator. Asks any broker if it is not known.
    pub async fn find_broker(&self, what: &str, deadline: Instant) -> Result<BrokerId, AdminError> {
        if let Some(known) = self.lock_broker().filter(|known| !is_fenced(&self.client.image(), *known)) {
            return Ok(known);
        }
        let request = v1::FindCoordinatorRequest { kind: self.kind.into(), key: self.key.clone() };
        let send = |channel| {
            let request = request.clone();
            async move { coordinator_client(channel).find_coordinator(request).await }
        };
        let found =
            call_any_broker(&self.client, what, deadline, send, |_| true).await.map_err(AdminError::without_effect)?;
        let broker = BrokerId::new(found.broker_id);
        *self.lock_broker() = Some(broker);
        Ok(broker)
    }

    fn forget(&self) {
        *self.lock_broker() = None;
    }

    fn lock_broker(&self) -> parking_lot::MutexGuard<'_, Option<BrokerId>> {
        self.broker.lock()
    }
}

fn is_fenced(image: &ClusterMetadata, broker: BrokerId) -> bool {
    image.broker(broker).is_some_and(|known| known.fenced)
}

/// Returns the error for a call to `broker` once that is fenced. An isolated coordinator would hold the call until its
/// timeout.
async fn until_fenced(client: &ClientInner, what: &str, broker: BrokerId) -> AdminError {
    // This client may not have heard yet that the broker is back.
    client.image_when(|image| !is_fenced(image, broker)).await;
    client.image_when(|image| is_fenced(image, broker)).await;
    AdminError::new(what, ErrorCode::Unavailable, format!("broker {broker} was fenced before it responded"))
}

/// Returns whether another broker may be the coordinator, after a response with this code.
fn may_have_moved(code: ErrorCode) -> bool {
    use ErrorCode as E;
    matches!(
        code,
        E::NotCoordinator | E::CoordinatorNotAvailable | E::Unavailable | E::RequestTimedOut | E::BrokerShuttingDown
    )
}
