//! Replication of one partition: the decisions of its leader ([`Leader`]) and of a follower ([`Follower`]).
//!
//! Both are pure state machines, without clock, randomness, network or files. The caller passes in the time, as a
//! `Duration` since any fixed start, and the positions of the log. It gets effects back, and carries them out under the
//! lock under which it asked. The rules are Kafka's, with later corrections (KIP-101, 279, 320, 497, 595, 841, 903,
//! 966). Numbers such as T7 refer to `docs/internals/traps.md`.
//!
//! **Invariants**
//! - The high watermark never goes back. It never goes beyond what each member of the maximal ISR has acknowledged.
//!   That is every replica that is in the ISR or may be by now ([`Leader::maximal_isr`]).
//! - A fetch is the only acknowledgement. It counts only in the leader's current epoch, from the current run of the
//!   follower's broker, and if the follower's log does not diverge from the leader's.
//! - A follower truncates its log where the leader epochs diverge, never by high watermark. It does so before it uses
//!   anything else of the same response. An unfinished copy of a compacted log may also have to begin again
//!   ([`Follower::on_compacted_response`]).
//! - A leader makes one ISR proposal at a time. Until the outcome is known, the proposed members count as in sync.

mod ack_queue;
mod error;
mod fetch;
mod follower;
mod leader;
mod view;

#[cfg(test)]
mod tests;

pub use ack_queue::{AckOutcome, AckQueue};
pub use error::FetchError;
pub use fetch::{EpochEnd, FetchOutcome, FollowerFetch, last_epoch};
pub use follower::{FetchPosition, Follower, FollowerEffect, FollowerReaction, LeaderError, LeaderResponse};
pub use leader::{
    AliveBrokers, Effects, InheritedLog, IsrMember, Leader, LeaderConfig, Proposal, ProposalOutcome, ReplicaProgress,
    isr_error_outcome,
};
pub use view::{LogOffsets, PartitionView};
