//! Each client's reactions to the errors of coordinators. librdkafka has the rules in the `rd_kafka_txn_handle_*`
//! functions and in `rd_kafka_idemp_check_error`, and Java in the handlers of `TransactionManager`.

use kafka_protocol::ResponseError as E;

use super::produce_rules::is_retriable_in_java;
use crate::kafka::Flavor;

/// A request to a coordinator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    InitProducerId,
    AddPartitionsToTxn,
    AddOffsetsToTxn,
    TxnOffsetCommit,
    Commit,
    Abort,
}

/// A client's reaction to an error. After a broken connection or a timeout, both clients look up the coordinator and
/// retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reaction {
    Retry,
    FindCoordinator,
    /// The application must abort. `bumps_epoch`: the producer then asks for a new epoch.
    Abortable {
        bumps_epoch: bool,
    },
    Fenced,
    Fatal,
}

const ABORTABLE: Reaction = Reaction::Abortable { bumps_epoch: false };

pub fn reaction(flavor: Flavor, step: Step, error: E) -> Reaction {
    match (error, flavor) {
        (E::NotCoordinator | E::CoordinatorNotAvailable, _) => Reaction::FindCoordinator,
        (_, Flavor::Librdkafka) => of_librdkafka(step, error),
        (_, Flavor::Java) => of_java(step, error),
    }
}

fn of_librdkafka(step: Step, error: E) -> Reaction {
    let is_for_offsets = matches!(step, Step::AddOffsetsToTxn | Step::TxnOffsetCommit);
    let is_end = matches!(step, Step::Commit | Step::Abort);
    match error {
        E::InvalidProducerEpoch => Reaction::Fenced,
        E::ProducerFenced if !is_for_offsets => Reaction::Fenced,
        E::TransactionalIdAuthorizationFailed | E::ClusterAuthorizationFailed => Reaction::Fatal,
        E::InvalidTransactionTimeout if step == Step::InitProducerId => Reaction::Fatal,
        _ if step == Step::InitProducerId => Reaction::Retry,
        E::InvalidTxnState => Reaction::Fatal,
        E::CoordinatorLoadInProgress | E::ConcurrentTransactions => Reaction::Retry,
        E::UnknownTopicOrPartition if !is_end => Reaction::Retry,
        E::RequestTimedOut if is_for_offsets => Reaction::FindCoordinator,
        E::UnsupportedForMessageFormat if is_for_offsets => Reaction::Fatal,
        E::InvalidProducerIdMapping if step == Step::TxnOffsetCommit => Reaction::Fatal,
        E::UnknownProducerId | E::InvalidProducerIdMapping => Reaction::Abortable { bumps_epoch: !is_for_offsets },
        _ => ABORTABLE,
    }
}

fn of_java(step: Step, error: E) -> Reaction {
    match (error, step) {
        (E::RequestTimedOut, Step::TxnOffsetCommit) => Reaction::FindCoordinator,
        _ if is_retriable_in_java(error) => Reaction::Retry,
        (E::InvalidProducerEpoch | E::ProducerFenced, _) => Reaction::Fenced,
        // No transaction is open that the application could abort.
        (_, Step::InitProducerId) | (E::TransactionAbortable, Step::Abort) => Reaction::Fatal,
        (E::TransactionAbortable, _)
        | (E::GroupAuthorizationFailed, Step::AddOffsetsToTxn | Step::TxnOffsetCommit)
        | (
            E::FencedInstanceId | E::UnknownMemberId | E::IllegalGeneration | E::GroupIdNotFound | E::StaleMemberEpoch,
            Step::TxnOffsetCommit,
        ) => ABORTABLE,
        (E::TransactionalIdAuthorizationFailed | E::InvalidTxnState | E::InvalidProducerIdMapping, _)
        | (_, Step::TxnOffsetCommit) => Reaction::Fatal,
        (E::UnknownProducerId, _) => Reaction::Abortable { bumps_epoch: true },
        (_, Step::AddPartitionsToTxn) => ABORTABLE,
        _ => Reaction::Fatal,
    }
}

#[cfg(test)]
mod tests {
    use Reaction::{Fatal, Fenced, FindCoordinator, Retry};

    use super::*;

    #[test]
    fn the_clients_differ_in_what_is_fatal() {
        let with_bump = Reaction::Abortable { bumps_epoch: true };
        for (step, error, expected) in [
            (Step::InitProducerId, E::UnknownServerError, [Retry, Fatal]),
            (Step::InitProducerId, E::ConcurrentTransactions, [Retry, Retry]),
            (Step::AddPartitionsToTxn, E::InvalidProducerIdMapping, [with_bump, Fatal]),
            (Step::AddPartitionsToTxn, E::UnknownServerError, [ABORTABLE, ABORTABLE]),
            (Step::AddOffsetsToTxn, E::ProducerFenced, [ABORTABLE, Fenced]),
            (Step::TxnOffsetCommit, E::UnknownMemberId, [ABORTABLE, ABORTABLE]),
            (Step::TxnOffsetCommit, E::RequestTimedOut, [FindCoordinator, FindCoordinator]),
            (Step::TxnOffsetCommit, E::RebalanceInProgress, [ABORTABLE, Fatal]),
            (Step::Commit, E::RequestTimedOut, [ABORTABLE, Retry]),
            (Step::Commit, E::InvalidTxnState, [Fatal, Fatal]),
            (Step::Abort, E::TransactionAbortable, [ABORTABLE, Fatal]),
        ] {
            let found = [Flavor::Librdkafka, Flavor::Java].map(|flavor| reaction(flavor, step, error));
            assert_eq!(found, expected, "{step:?} with {error}");
        }
    }
}
