//! Carries changes of tiers from the partitions to the controller, many in one command.

use std::sync::Arc;
use std::time::Duration;

use highwater_metadata::{CommandResponse, NodeCommand, TierCommit};
use highwater_replica::{Partitions, TierProposal};
use highwater_types::{ErrorCode, RequestError};
use tokio::sync::mpsc;

use crate::controller_link::ClusterLink;

const COMMITS_PER_COMMAND_MAX: usize = 1_000;
/// The time between two commands. Each one costs an fsync at the controllers, and a new image at every broker.
const PAUSE: Duration = Duration::from_millis(100);

pub(crate) async fn run(
    partitions: Arc<Partitions>,
    link: ClusterLink,
    mut proposals: mpsc::UnboundedReceiver<TierProposal>,
) {
    let mut batch = Vec::new();
    while proposals.recv_many(&mut batch, COMMITS_PER_COMMAND_MAX).await > 0 {
        let awaited = batch.drain(..).filter(|proposal| !proposal.outcome.is_closed());
        let (commits, outcomes): (Vec<_>, Vec<_>) = awaited.map(|proposal| (proposal.commit, proposal.outcome)).unzip();
        let result = commit(&partitions, &link, commits).await;
        for (index, outcome) in outcomes.into_iter().enumerate() {
            // Sending fails if the partition's leader epoch has ended.
            let _ =
                outcome.send(result.as_ref().map(|accepted| accepted.get(index) == Some(&true)).map_err(Clone::clone));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn commit(
    partitions: &Partitions,
    link: &ClusterLink,
    commits: Vec<TierCommit>,
) -> Result<Vec<bool>, RequestError> {
    let command = NodeCommand::CommitTiers { broker: link.broker(), broker_epoch: link.broker_epoch(), commits };
    let (CommandResponse::TiersCommitted { accepted }, version) = link.execute(command).await? else {
        return Err(RequestError::new(ErrorCode::Internal, "the controller's response is for another command"));
    };
    let _ = partitions.images().wait_for(|image| image.version >= version).await;
    Ok(accepted)
}
