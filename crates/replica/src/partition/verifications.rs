//! Transactions at a partition: which records wait until the transaction's coordinator has confirmed them (KIP-890,
//! T33).
//!
//! **Invariant**: every record of a transaction is followed by a marker that ends the transaction. So the leader takes
//! the first records of a transaction only once the coordinator has confirmed that the partition is part of it, and
//! that it is still open. The leader asks without its lock. Later records of the same producer queue up behind the
//! first ones, so that their order stays.
//!
//! ACLs protect transactional ids, and any client can state any producer id. The coordinator confirms that the two
//! belong together, so its confirmation counts only for requests with the same transactional id (a [`Writer`]). The log
//! does not store that id: a new leader asks again about a transaction that is open.
//!
//! A response may be outdated when it arrives. Example: producer 7 writes in epoch 3.
//! 1. The leader asks about epoch 3. The coordinator confirms it, and the response is slow.
//! 2. The transaction ends. Usually its marker has epoch 4, so the log rejects the records, which have epoch 3. If the
//!    marker was not written yet, it follows the records and ends them, too.
//! 3. Producers of older clients keep their epoch: the marker has epoch 3, and so has the next transaction. The log
//!    would take the records, and they would open a transaction that nobody ends. So the marker makes the response
//!    outdated ([`Verifications::outdate_response`]), and the leader asks again.
//!
//! A group coordinator asks by itself before it adds offsets to a transaction. It holds a [`TransactionGuard`]
//! meanwhile, which shows whether a transaction of the producer has ended since.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use futures::future::BoxFuture;
use highwater_coordination::ProducerIdentity;
use highwater_types::{ProducerId, RequestError, TopicPartition, TransactionalId};

/// The transaction that the records of a produce request belong to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InTransaction {
    pub id: TransactionalId,
    /// True if the first records for a partition add it to the transaction (KIP-890). False if the client has to add
    /// it before, as clients do that keep their producer epoch from one transaction to the next.
    pub joins: bool,
}

/// The question whether records of a transaction may be written to a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verification {
    pub transactional_id: TransactionalId,
    pub producer: ProducerIdentity,
    pub partition: TopicPartition,
    /// Add the partition to the transaction if it is not part of it yet.
    pub joins: bool,
}

impl Verification {
    pub(super) fn writer(&self) -> Writer {
        (self.producer, self.transactional_id.clone())
    }
}

/// The producer in a request's batches, with the transactional id for which the request was authorized.
pub(super) type Writer = (ProducerIdentity, TransactionalId);

/// Asks transaction coordinators.
pub trait Verifier: Send + Sync {
    /// Returns `Ok` if the partition is part of the producer's open transaction. An error means that the records must
    /// not be written.
    fn verify(&self, question: Verification) -> BoxFuture<'static, Result<(), RequestError>>;
}

/// The requests of one partition that wait for the response from a transaction coordinator, by producer.
#[derive(Debug)]
pub struct Verifications<Waiter> {
    waiting: BTreeMap<Writer, WaitingRequests<Waiter>>,
    /// The transactional id that the coordinator has confirmed for each producer, until its transaction ends.
    confirmed: BTreeMap<ProducerId, TransactionalId>,
    /// The guards that were given out. Some may be dropped already.
    guards: Vec<(ProducerId, Weak<AtomicBool>)>,
}

#[derive(Debug)]
struct WaitingRequests<Waiter> {
    /// In the order in which they arrived.
    waiters: Vec<Waiter>,
    /// A transaction of the producer has ended since the coordinator was asked. Its response may be about that one.
    is_outdated: bool,
}

/// Shows whether a coordinator's response about a transaction is still true when its result is written. Take the guard
/// before the question is asked, and check it right before the append.
#[derive(Debug, Clone)]
pub struct TransactionGuard(Arc<AtomicBool>);

impl TransactionGuard {
    /// Returns whether a transaction of the producer has ended since, or this broker has stopped leading the partition.
    pub fn is_outdated(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

/// The coordinator's response may be about an earlier transaction of the same producer and epoch. Try again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OutdatedResponse;

/// What to do after a request was added to [`Verifications`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NextStep {
    /// Ask the coordinator, and then call [`Verifications::take_waiters`].
    Ask,
    /// Nothing: the coordinator was asked for an earlier request of this producer.
    Wait,
}

impl<Waiter> Default for Verifications<Waiter> {
    fn default() -> Self {
        Self { waiting: BTreeMap::new(), confirmed: BTreeMap::new(), guards: Vec::new() }
    }
}

impl<Waiter> Verifications<Waiter> {
    /// Returns whether requests of `writer` wait. Then its next request has to wait behind them.
    pub fn is_waiting(&self, writer: &Writer) -> bool {
        self.waiting.contains_key(writer)
    }

    /// Returns whether the coordinator has confirmed that the producer id belongs to the transactional id.
    pub fn is_confirmed(&self, (producer, id): &Writer) -> bool {
        self.confirmed.get(&producer.id) == Some(id)
    }

    /// Adds a request that waits until the coordinator has responded about `writer`.
    pub fn add_waiter(&mut self, writer: Writer, waiter: Waiter) -> NextStep {
        match self.waiting.entry(writer) {
            Entry::Occupied(mut requests) => {
                requests.get_mut().waiters.push(waiter);
                NextStep::Wait
            }
            Entry::Vacant(first) => {
                first.insert(WaitingRequests { waiters: vec![waiter], is_outdated: false });
                NextStep::Ask
            }
        }
    }

    /// Removes and returns the requests that waited for the response about `writer`, in their order. There are none if
    /// this broker has stopped leading the partition meanwhile.
    pub fn take_waiters(&mut self, writer: &Writer, is_confirmed: bool) -> Result<Vec<Waiter>, OutdatedResponse> {
        if let Some(requests) = self.waiting.get_mut(writer)
            && std::mem::take(&mut requests.is_outdated)
            && !requests.waiters.is_empty()
        {
            return Err(OutdatedResponse);
        }
        let Some(requests) = self.waiting.remove(writer) else { return Ok(Vec::new()) };
        if is_confirmed && !requests.waiters.is_empty() {
            self.confirmed.insert(writer.0.id, writer.1.clone());
        }
        Ok(requests.waiters)
    }

    /// Call this when a transaction of `producer` ends, and the next one has the same producer epoch. A response that
    /// is on its way counts no more.
    pub fn outdate_response(&mut self, producer: ProducerIdentity) {
        for (_, requests) in self.waiting.iter_mut().filter(|((of, _), _)| *of == producer) {
            requests.is_outdated = true;
        }
    }

    /// Returns a guard for a coordinator that asks about a transaction of `producer` by itself.
    pub fn guard(&mut self, producer: ProducerIdentity) -> TransactionGuard {
        self.guards.retain(|(_, guard)| guard.strong_count() > 0);
        let guard = TransactionGuard(Arc::default());
        self.guards.push((producer.id, Arc::downgrade(&guard.0)));
        guard
    }

    /// Call this when a transaction of `producer` ends, in any producer epoch.
    pub fn on_transaction_end(&mut self, producer: ProducerId) {
        self.confirmed.remove(&producer);
        let of_producer = self.guards.extract_if(.., |(of, _)| *of == producer);
        of_producer.filter_map(|(_, guard)| guard.upgrade()).for_each(|guard| guard.store(true, Ordering::Release));
    }

    /// Removes and returns all waiting requests, and makes all guards outdated. Call this when the broker stops leading
    /// the partition.
    pub fn take_all(&mut self) -> Vec<Waiter> {
        for (_, guard) in self.guards.drain(..) {
            if let Some(guard) = guard.upgrade() {
                guard.store(true, Ordering::Release);
            }
        }
        self.confirmed.clear();
        // The questions stay open. If this broker leads again before a response arrives, it has missed markers.
        self.waiting.values_mut().for_each(|requests| requests.is_outdated = true);
        self.waiting.values_mut().flat_map(|requests| std::mem::take(&mut requests.waiters)).collect()
    }
}

#[cfg(test)]
mod tests {
    use highwater_types::ProducerEpoch;

    use super::*;

    fn producer(id: i64, epoch: i16) -> ProducerIdentity {
        ProducerIdentity { id: ProducerId::new(id), epoch: ProducerEpoch::new(epoch) }
    }

    fn writer(id: i64, epoch: i16) -> Writer {
        (producer(id, epoch), TransactionalId::new("own").unwrap())
    }

    #[test]
    fn a_confirmation_counts_only_for_the_transactional_id_that_was_asked_about() {
        let mut verifications = Verifications::default();
        let forged = (producer(1, 0), TransactionalId::new("other").unwrap());
        assert_eq!(verifications.add_waiter(writer(1, 0), 'a'), NextStep::Ask);
        assert_eq!(verifications.add_waiter(forged.clone(), 'b'), NextStep::Ask);
        assert_eq!(verifications.take_waiters(&writer(1, 0), true), Ok(vec!['a']));
        assert_eq!(verifications.take_waiters(&forged, false), Ok(vec!['b']));
        assert!(verifications.is_confirmed(&writer(1, 0)) && !verifications.is_confirmed(&forged));
        verifications.on_transaction_end(ProducerId::new(1));
        assert!(!verifications.is_confirmed(&writer(1, 0)));
    }

    #[test]
    fn the_coordinator_is_asked_once_and_later_requests_of_the_producer_keep_their_order() {
        let mut verifications = Verifications::default();
        assert!(!verifications.is_waiting(&writer(1, 0)));
        assert_eq!(verifications.add_waiter(writer(1, 0), 'a'), NextStep::Ask);
        assert_eq!(verifications.add_waiter(writer(1, 0), 'b'), NextStep::Wait);
        assert_eq!(verifications.add_waiter(writer(2, 0), 'c'), NextStep::Ask);
        assert_eq!(verifications.add_waiter(writer(1, 1), 'd'), NextStep::Ask, "epoch 1 is another transaction");
        assert!(verifications.is_waiting(&writer(1, 0)));
        assert_eq!(verifications.take_waiters(&writer(1, 0), true), Ok(vec!['a', 'b']));
        assert!(!verifications.is_waiting(&writer(1, 0)));
        let mut left = verifications.take_all();
        left.sort_unstable();
        assert_eq!(left, ['c', 'd']);
        assert_eq!(verifications.take_waiters(&writer(2, 0), true), Ok(vec![]), "the response comes too late");
    }

    #[test]
    fn a_response_from_before_the_end_of_a_transaction_does_not_count_for_the_next_one_in_the_same_epoch() {
        let mut verifications = Verifications::default();
        verifications.outdate_response(producer(1, 0));
        assert_eq!(verifications.add_waiter(writer(1, 0), 'a'), NextStep::Ask, "nobody had asked");
        verifications.outdate_response(producer(1, 0));
        assert_eq!(verifications.add_waiter(writer(1, 0), 'b'), NextStep::Wait);
        assert_eq!(verifications.take_waiters(&writer(1, 0), true), Err(OutdatedResponse));
        assert!(verifications.is_waiting(&writer(1, 0)), "the requests wait for the next response");
        assert_eq!(verifications.take_waiters(&writer(1, 0), true), Ok(vec!['a', 'b']));
    }

    #[test]
    fn a_guard_is_outdated_once_a_transaction_of_its_producer_or_the_leadership_ends() {
        let mut verifications = Verifications::<char>::default();
        let before = verifications.guard(producer(1, 0));
        let other = verifications.guard(producer(2, 0));
        verifications.on_transaction_end(producer(1, 1).id);
        let after = verifications.guard(producer(1, 0));
        assert!(before.is_outdated() && !other.is_outdated() && !after.is_outdated());
        verifications.take_all();
        assert!(other.is_outdated() && after.is_outdated());
        assert!(!verifications.guard(producer(1, 0)).is_outdated());
        assert_eq!(verifications.guards.len(), 1, "dropped guards are forgotten");
    }

    #[test]
    fn a_response_from_an_earlier_leadership_does_not_count() {
        let mut verifications = Verifications::default();
        verifications.add_waiter(writer(1, 0), 'a');
        assert_eq!(verifications.take_all(), ['a']);
        verifications.add_waiter(writer(1, 0), 'b');
        assert_eq!(verifications.take_waiters(&writer(1, 0), true), Err(OutdatedResponse));
        assert_eq!(verifications.take_waiters(&writer(1, 0), true), Ok(vec!['b']));
    }
}
