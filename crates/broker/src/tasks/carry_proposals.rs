//! Carries ISR proposals from the partitions to the controller, and the controller's responses back.

use std::sync::Arc;

use futures::stream::{FuturesUnordered, StreamExt};
use highwater_metadata::{AlterPartition, AlteredPartition, IsrMember};
use highwater_replica::Partitions;
use highwater_replica::partition::IsrProposal;
use highwater_replication_core::{ProposalOutcome, isr_error_outcome};
use highwater_types::RequestError;
use tokio::sync::mpsc;

use crate::controller_link::ClusterLink;

/// Number of proposals that may wait for a response. The link sends them together.
const UNDER_WAY_MAX: usize = 10_000;

pub(crate) async fn run(
    partitions: Arc<Partitions>,
    link: ClusterLink,
    mut proposals: mpsc::UnboundedReceiver<IsrProposal>,
) {
    let mut under_way = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some((proposal, result)) = under_way.next(), if !under_way.is_empty() => {
                return_outcome(&partitions, &proposal, result);
            }
            Some(proposal) = proposals.recv(), if under_way.len() < UNDER_WAY_MAX => {
                let asked = link.alter_partition(to_metadata(&proposal));
                under_way.push(async move { (proposal, asked.await) });
            }
            else => return,
        }
    }
}

fn return_outcome(partitions: &Partitions, proposal: &IsrProposal, result: Result<AlteredPartition, RequestError>) {
    let outcome = match result {
        Ok(AlteredPartition { partition_epoch, .. }) => ProposalOutcome::Accepted { partition_epoch },
        Err(error) => {
            let code = error.code;
            tracing::debug!(
                partition = %proposal.partition, %code, reason = error.message,
                "the controller did not accept an ISR proposal"
            );
            isr_error_outcome(code)
        }
    };
    if let Ok(partition) = partitions.find(proposal.partition) {
        partition.on_proposal_result(&proposal.proposal, outcome);
    }
}

fn to_metadata(IsrProposal { partition, proposal }: &IsrProposal) -> AlterPartition {
    let members = proposal.new_isr.iter();
    AlterPartition {
        partition: *partition,
        leader_epoch: proposal.leader_epoch,
        partition_epoch: proposal.partition_epoch,
        new_isr: members.map(|m| IsrMember { broker: m.broker, broker_epoch: m.broker_epoch }).collect(),
        recovered: proposal.recovered,
        inherited_epoch: proposal.inherited_epoch,
    }
}
