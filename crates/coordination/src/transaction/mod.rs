//! The transaction coordinator: keeps the state of each transactional id, and ends transactions in two phases.
//!
//! Every transaction has a producer epoch of its own (KIP-890). Its end bumps the epoch, whether it commits, aborts or
//! times out. The markers carry the new epoch, and the producer continues in it. So a delayed message of an old
//! transaction (a write, a verification or a request to end it) has an outdated epoch and can't affect the next
//! transaction (T33, T34). The next transaction can't begin before all markers are written.
//!
//! Example: producer 7 has epoch 3 and writes to partition orders/0.
//! 1. `AddPartitions` in epoch 3 begins the transaction. Its state is `Ongoing`.
//! 2. `EndTransaction` in epoch 3 asks for a commit. The coordinator writes the state `Prepare(Commit)` with epoch 4.
//!    Once that record is committed, the result is final, and the producer is told to continue in epoch 4.
//! 3. The leader of orders/0 gets a commit marker of epoch 4. From then on it rejects writes of epoch 3.
//! 4. All markers are written: the state is `Complete(Commit)`. `AddPartitions` in epoch 4 begins the next transaction.
//!    Before this step it was rejected with `StillCompleting`.
//! 5. The request of step 2 arrives a second time. It is rejected, because epoch 3 is over.
//!
//! Older Kafka clients can't be told a new epoch. Their transactions all have the same one: see
//! [`Request::EndTransaction`].
//!
//! **Invariants**
//! - The result of a prepared transaction is final. It applies to exactly the partitions that had been added by then.
//! - The epochs of a producer id only grow.
//! - Everything that decisions depend on is in the log (T36). The state that is only in memory (timers, which markers
//!   have been reported) can be lost at any time. The coordinator then repeats some work.

mod connections;
mod error;
mod invariants;
mod record;
mod request;
mod shard;
mod state;
mod timers;

pub use connections::ConnectionNumber;
pub(crate) use connections::ProducerConnections;
pub use error::Error;
pub use request::{Action, Request, Response, TransactionDescription};
pub use shard::{TransactionConfig, TransactionShard};
pub use state::TransactionState;

#[cfg(test)]
mod tests;
