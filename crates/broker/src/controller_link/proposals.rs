//! Sends ISR proposals to the active controller. All proposals that wait share one call.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use highwater_metadata::ClusterImage;
use highwater_proto::PartitionKey;
use highwater_proto::internal::AlterPartitionsRequest;
use highwater_replication_core::{ProposalOutcome, isr_error_outcome};
use highwater_types::{BrokerId, ErrorCode, Outcome, RequestError};
use tokio::sync::mpsc;

use super::{LinkContext, LinkMetrics, QueuedProposal, calls, convert};

/// Number of proposals in one call.
const BATCH_MAX: usize = 2000;
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Sends the proposals in `queue` until the link is closed.
pub(super) async fn run(shared: Arc<LinkContext>, mut queue: mpsc::UnboundedReceiver<QueuedProposal>) {
    let cancel = shared.cancel.clone();
    let mut batch: Vec<QueuedProposal> = Vec::new();
    loop {
        tokio::select! {
            biased;
            () = cancel.cancelled() => return,
            received = queue.recv_many(&mut batch, BATCH_MAX), if batch.is_empty() => {
                if received == 0 {
                    return;
                }
            }
            () = std::future::ready(()), if !batch.is_empty() => {}
        }
        // Adds the proposals that have arrived meanwhile, to new ones as well as to those that are repeated.
        while batch.len() < BATCH_MAX {
            let Ok(more) = queue.try_recv() else { break };
            batch.push(more);
        }
        tokio::select! {
            biased;
            () = cancel.cancelled() => return,
            () = send_batch(&shared, &mut batch) => {}
        }
    }
}

/// Sends all proposals in one call, and responds to them. Those that have to be repeated stay in `batch`.
async fn send_batch(shared: &LinkContext, batch: &mut Vec<QueuedProposal>) {
    reject_outdated(&shared.image(), shared.config.broker, batch);
    let Some(broker_epoch) = shared.status.borrow().broker_epoch else {
        return tokio::time::sleep(RETRY_PAUSE).await;
    };
    if batch.is_empty() {
        return;
    }
    let request = AlterPartitionsRequest {
        broker_id: shared.config.broker.get(),
        broker_epoch: broker_epoch.get(),
        partitions: batch.iter().map(|waiting| convert::proposal_to_wire(&waiting.proposal)).collect(),
    };
    let ask = |mut client: calls::Client| {
        let request = request.clone();
        async move { client.alter_partitions(request).await }
    };
    let result = shared.call(CALL_TIMEOUT, ask).await;
    LinkMetrics::add(&shared.metrics.proposal_calls, 1);
    match result {
        Ok(response) => {
            LinkMetrics::add(&shared.metrics.proposals, batch.len());
            let mut results = BTreeMap::new();
            for result in response.partitions {
                if let Some(tp) = result.partition.as_ref().and_then(|tp| tp.topic_partition().ok()) {
                    results.insert(tp, convert::altered_from_wire(result));
                }
            }
            for waiting in batch.drain(..) {
                let missing = || {
                    let message = "the controller's response to an ISR proposal does not have the partition";
                    Err(RequestError::new(ErrorCode::Internal, message))
                };
                let result = results.get(&waiting.proposal.partition).cloned().unwrap_or_else(missing);
                let result = result.map_err(|error| unknown_if_in_flight(waiting.may_be_in_flight, error));
                // Sending fails if the caller does not wait any more.
                let _ = waiting.reply.send(result);
            }
        }
        // The controller compares the partition epoch, so repeating a proposal does no harm. But from now on a
        // rejection does not prove that nothing has changed.
        Err(error) if is_transient(&error) => {
            if error.outcome == Outcome::Unknown {
                batch.iter_mut().for_each(|waiting| waiting.may_be_in_flight = true);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        Err(error) => {
            tracing::warn!(
                code = %error.code, reason = error.message,
                "the controller rejected all ISR proposals of a call"
            );
            for waiting in batch.drain(..) {
                let _ = waiting.reply.send(Err(unknown_if_in_flight(waiting.may_be_in_flight, error.clone())));
            }
        }
    }
}

/// Turns a rejection into "unknown" if an earlier attempt of the same proposal may still take effect. The leader
/// must then go on counting the proposed members as in sync (T11).
///
/// Example: the ISR is 1 and 2. At partition epoch 5, the leader proposes to add broker 3, and the call gets no
/// response.
/// 1. Broker 3 is fenced for a moment. The repeated call is rejected for that reason, and the partition epoch is still
///    5.
/// 2. Broker 3 is unfenced. Now the first call arrives, late, and succeeds: the ISR is 1, 2 and 3.
/// 3. Had the leader taken the rejection as certain, it would have committed records without broker 3, which may be
///    elected next.
///
/// Errors that name a newer partition epoch are certain, because no attempt on the old epoch can succeed then.
fn unknown_if_in_flight(may_be_in_flight: bool, error: RequestError) -> RequestError {
    if may_be_in_flight && isr_error_outcome(error.code) == ProposalOutcome::Rejected {
        let message = format!(
            "an earlier attempt got no response and may still take effect; a later one was rejected: {}",
            error.message
        );
        return RequestError::new(ErrorCode::RequestTimedOut, message);
    }
    error
}

/// Returns whether the call may succeed later.
fn is_transient(error: &RequestError) -> bool {
    matches!(
        error.code,
        ErrorCode::NotController
            | ErrorCode::ControllerNotAvailable
            | ErrorCode::Unavailable
            | ErrorCode::RequestTimedOut
            | ErrorCode::Throttled
    )
}

/// Responds to the proposals whose partition has changed since, as the newest metadata shows.
fn reject_outdated(image: &ClusterImage, me: BrokerId, batch: &mut Vec<QueuedProposal>) {
    let holds = |waiting: &QueuedProposal| {
        let proposal = &waiting.proposal;
        image.partition(proposal.partition).is_some_and(|state| {
            state.leader() == Some(me)
                && state.leader_epoch <= proposal.leader_epoch
                && state.partition_epoch <= proposal.partition_epoch
        })
    };
    for waiting in batch.extract_if(.., |waiting| !holds(waiting) || waiting.reply.is_closed()) {
        let message = "the partition has changed since the proposal was made";
        let _ = waiting.reply.send(Err(RequestError::new(ErrorCode::InvalidUpdateVersion, message)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejection_is_reported_as_unknown_while_an_earlier_attempt_may_be_in_flight() {
        let rejection = || RequestError::new(ErrorCode::IneligibleReplica, "broker 2 is fenced");
        assert_eq!(unknown_if_in_flight(false, rejection()).code, ErrorCode::IneligibleReplica);
        let doubted = unknown_if_in_flight(true, rejection());
        assert!(doubted.outcome == Outcome::Unknown && doubted.message.contains("broker 2 is fenced"));
        // A newer partition epoch is certain: no attempt on the old one can succeed any more.
        let stale = RequestError::new(ErrorCode::InvalidUpdateVersion, "newer");
        assert_eq!(unknown_if_in_flight(true, stale).code, ErrorCode::InvalidUpdateVersion);
    }
}
