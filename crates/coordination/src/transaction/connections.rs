//! Recognizes a late EndTxn or TxnOffsetCommit request of a producer that keeps its epoch (KAFKA-17754).
//!
//! Such a request does not name its transaction. But a client closes a connection on which a request has timed
//! out, so a late request is the last one on a connection that the client has replaced.
//!
//! Example:
//! 1. A producer asks for an abort on connection 1, which stalls. It repeats the request on connection 2, with success.
//! 2. It adds a partition to its next transaction, on connection 2.
//! 3. The first request arrives. Connection 1 is older than 2, and is not in use in this transaction. The request gets
//!    a retriable error, which nobody reads.
//!
//! A client with a pool of connections may really use connection 1. It reads the error, and its retry is accepted.

use std::collections::BTreeSet;

/// Identifies a client's connection to this broker. Later connections have higher numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionNumber(pub u64);

/// The number of connections that are remembered for one transaction.
const CONNECTIONS_MAX: usize = 16;

/// The connections that a producer has used in its open transaction. A coordinator that has loaded the transaction from
/// its log knows none. A group coordinator does not see transactions begin, so it starts over at each newer connection.
#[derive(Debug, Clone, Default)]
pub(crate) struct ProducerConnections {
    /// The newest connection on which partitions or offsets were added.
    newest: Option<ConnectionNumber>,
    /// The connections that have had a request in this transaction.
    in_use: BTreeSet<ConnectionNumber>,
}

impl ProducerConnections {
    pub(super) fn on_partitions_added(&mut self, connection: ConnectionNumber) {
        self.newest = self.newest.max(Some(connection));
        self.insert(connection);
    }

    /// Returns whether an EndTxn request on `connection` is meant for this transaction. If not, its retry will be.
    pub(super) fn admit_end(&mut self, connection: ConnectionNumber) -> bool {
        let is_current = self.in_use.contains(&connection) || self.newest.is_some_and(|newest| newest <= connection);
        self.insert(connection);
        is_current
    }

    /// Returns whether a TxnOffsetCommit request on `connection` is accepted. If not, its retry will be.
    pub(crate) fn admit_offsets(&mut self, connection: ConnectionNumber) -> bool {
        if self.newest < Some(connection) {
            *self = Self { newest: Some(connection), in_use: BTreeSet::new() };
        }
        self.admit_end(connection)
    }

    fn insert(&mut self, connection: ConnectionNumber) {
        if self.in_use.len() == CONNECTIONS_MAX {
            self.in_use.pop_first();
        }
        self.in_use.insert(connection);
    }
}
