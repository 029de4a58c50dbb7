//! Gets sessions (producer ids) for an idempotent producer: when the first batch is to be sent, and when a leader does
//! not accept the sequence numbers of a session any more.

use std::sync::Arc;
use std::time::Duration;

use highwater_limits::Backoff;
use highwater_proto::v1;
use highwater_types::{ProducerEpoch, ProducerId};
use tokio::time::{Instant, sleep};

use crate::AdminError;
use crate::call::{call_any_broker, coordinator_client};
use crate::client::ClientInner;
use crate::producer::sequences::ProducerSession;
use crate::producer::shared::ProducerShared;

/// The timeout of one search for a broker that gives a producer id. The search is then repeated, and the records
/// that wait remember the last failure.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs until the producer is closed and everything is settled.
pub(crate) async fn provide_sessions(shared: Arc<ProducerShared>) {
    let mut done = shared.done.subscribe();
    let keep = async {
        loop {
            shared.session_wanted.notified().await;
            let mut backoff = Backoff::new(shared.config.retry_backoff, shared.config.retry_backoff_max);
            while shared.lock().waits_for_session() {
                match new_session(&shared.client).await {
                    Ok(session) => {
                        tracing::debug!(id = %session.id, epoch = %session.epoch, "got a new producer id");
                        shared.lock().set_session(session);
                    }
                    Err(error) => {
                        let message = error.to_string().into();
                        let settled = shared.lock().on_session_failure(error.code, &message, !error.is_retriable());
                        shared.settle(settled);
                        sleep(backoff.next(&*shared.client.env.entropy)).await;
                    }
                }
            }
        }
    };
    tokio::select! {
        biased;
        _ = done.wait_for(|done| *done) => {}
        () = keep => {}
    }
}

pub(crate) async fn new_session(client: &Arc<ClientInner>) -> Result<ProducerSession, AdminError> {
    let request = v1::InitProducerIdRequest {
        transactional_id: String::new(),
        transaction_timeout_ms: 0,
        producer_id: ProducerId::NONE.get(),
        producer_epoch: ProducerEpoch::NONE.get().into(),
    };
    let send = |channel| {
        let request = request.clone();
        async move { coordinator_client(channel).init_producer_id(request).await }
    };
    // Asking twice is harmless: a producer id that nobody uses costs nothing.
    let response =
        call_any_broker(client, "get a producer id", Instant::now() + SEARCH_TIMEOUT, send, |_| true).await?;
    ProducerSession::from_wire(response.producer_id, response.producer_epoch).ok_or_else(|| {
        AdminError::new("get a producer id", crate::ErrorCode::Internal, "the broker's response has no producer id")
    })
}
