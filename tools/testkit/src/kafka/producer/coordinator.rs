//! Sends a request to a coordinator until the client's rules end the retries.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_kafka_client::{Connection, CoordinatorType, Error, ErrorKind, text};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{InitProducerIdRequest, TransactionalId};
use kafka_protocol::protocol::Request;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::accumulator::BACKOFF;
use super::coordinator_rules::{Reaction, Step, reaction};
use super::partition::Identity;
use super::{ProducerError, Shared};
use crate::kafka::Flavor;

/// The pause of both clients while the previous transaction is being completed.
const CONCURRENT_TRANSACTIONS_BACKOFF: Duration = Duration::from_millis(20);

/// The connections to the coordinators that a producer has found: those of groups by name, and its own under `None`.
#[derive(Default)]
pub struct Coordinators(Mutex<BTreeMap<Option<String>, Connection>>);

/// A request to a coordinator.
pub struct Call<'a, R: Request> {
    pub step: Step,
    /// `None`: the request is for the transaction coordinator, or for any broker if the producer has none.
    pub group: Option<&'a str>,
    pub version_max: i16,
    pub request: R,
    /// Returns the error code of a response that decides about the whole request.
    pub error_code: fn(&R::Response) -> i16,
}

impl Shared {
    pub(super) async fn coordinator(&self, group: Option<&str>) -> Result<Connection, Error> {
        let (coordinator_type, key) = match (group, &self.config.transactional_id) {
            (Some(group), _) => (CoordinatorType::Group, group),
            (None, Some(id)) => (CoordinatorType::Transaction, &**id),
            (None, None) => return self.cluster.any().await,
        };
        let group = group.map(str::to_owned);
        let known = self.coordinators.0.lock().get(&group).cloned();
        if let Some(connection) = known.filter(Connection::is_usable) {
            return Ok(connection);
        }
        let address = self.cluster.coordinator(coordinator_type, key).await?.address;
        // librdkafka has a connection of its own for transactions, so their requests can overtake Produce.
        let connection = if self.config.flavor == Flavor::Librdkafka && group.is_none() {
            self.cluster.open(&address).await?
        } else {
            self.cluster.connection(&address).await?
        };
        self.coordinators.0.lock().insert(group, connection.clone());
        Ok(connection)
    }

    /// Returns the first response without an error. Any error that it returns is also the producer's error now.
    pub(super) async fn call<R: Request + 'static>(&self, call: Call<'_, R>) -> Result<R::Response, ProducerError> {
        let Call { step, group, version_max, request, error_code } = call;
        loop {
            let attempt = match self.coordinator(group).await {
                Ok(connection) => connection.version_up_to::<R>(version_max).map(|version| (connection, version)),
                Err(error) => Err(error),
            };
            let response = match attempt.map(|(connection, version)| connection.send(&request, version)) {
                Ok(pending) => pending.await.inspect_err(|error| self.note_lost_response(step, error)),
                Err(error) => Err(error),
            };
            if matches!(response, Err(Error { kind: ErrorKind::Timeout(_), .. })) {
                self.state.lock().has_lost_broker = true;
            }
            let (reaction, why, pause) = match response {
                Ok(response) => match ResponseError::try_from_code(error_code(&response)) {
                    None => return Ok(response),
                    Some(error) => (reaction(self.config.flavor, step, error), error.to_string(), pause_after(error)),
                },
                Err(error) if error.is_retriable() => (Reaction::FindCoordinator, error.to_string(), BACKOFF),
                Err(error) => (Reaction::Fatal, error.to_string(), BACKOFF),
            };
            self.react(step, group, reaction, format!("{step:?}: {why}"))?;
            sleep(pause).await;
        }
    }

    fn note_lost_response(&self, step: Step, error: &Error) {
        self.state.lock().transaction.has_unconfirmed_init |= step == Step::InitProducerId && error.may_have_been_sent;
    }

    /// Returns `Ok` if the request is to be sent again.
    fn react(&self, step: Step, group: Option<&str>, reaction: Reaction, why: String) -> Result<(), ProducerError> {
        if reaction == Reaction::FindCoordinator {
            self.coordinators.0.lock().remove(&group.map(str::to_owned));
        }
        self.update_and_wake(|state| {
            let accumulator = &mut state.accumulator;
            let is_unwanted = step == Step::AddPartitionsToTxn
                && self.config.flavor == Flavor::Librdkafka
                && accumulator.is_aborting();
            match reaction {
                Reaction::Retry | Reaction::FindCoordinator if is_unwanted => accumulator.fail_transaction(why, false),
                Reaction::Retry | Reaction::FindCoordinator => {
                    let error = accumulator.error().filter(|error| !error.is_abortable());
                    return error.cloned().map_or(Ok(()), Err);
                }
                Reaction::Abortable { bumps_epoch } => accumulator.fail_transaction(why, bumps_epoch),
                Reaction::Fenced => accumulator.fail(ProducerError::Fenced(why)),
                Reaction::Fatal => accumulator.fail(ProducerError::Fatal(why)),
            }
            Err(accumulator.error().expect("an error was just set").clone())
        })
    }

    /// # Panics
    /// If the producer is not transactional.
    pub(super) fn transactional_id(&self) -> TransactionalId {
        text(self.config.transactional_id.as_deref().expect("the producer is transactional")).into()
    }

    /// Asks for a producer id, or for the next epoch of the current one (KIP-360).
    pub(super) async fn init_producer_id(&self) -> Result<(), ProducerError> {
        let present = self.state.lock().accumulator.identity().unwrap_or(Identity { id: -1, epoch: -1 });
        let timeout_ms = match (&self.config.transactional_id, self.config.flavor) {
            (Some(_), _) => self.config.transaction_timeout.as_millis() as i32,
            (None, Flavor::Librdkafka) => -1,
            (None, Flavor::Java) => i32::MAX,
        };
        let request = InitProducerIdRequest::default()
            .with_transactional_id(self.config.transactional_id.is_some().then(|| self.transactional_id()))
            .with_transaction_timeout_ms(timeout_ms)
            .with_producer_id(present.id.into())
            .with_producer_epoch(present.epoch);
        let step = Step::InitProducerId;
        let call = Call { step, group: None, version_max: i16::MAX, request, error_code: |found| found.error_code };
        let response = self.call(call).await?;
        let identity = Identity { id: response.producer_id.0, epoch: response.producer_epoch };
        self.update_and_wake(|state| state.accumulator.set_identity(identity));
        Ok(())
    }
}

fn pause_after(error: ResponseError) -> Duration {
    if error == ResponseError::ConcurrentTransactions { CONCURRENT_TRANSACTIONS_BACKOFF } else { BACKOFF }
}
