//! The delivery state of one share group in one partition (KIP-932), which the partition's leader has in memory.
//!
//! The state is an end offset and the *window*: the unfinished records below that offset. The group's coordinator
//! stores it as a [`StoredWindow`]. The leader sends one [`Save`] at a time, which has all changes since the one
//! before, and never rolls a change back. If the coordinator rejects a save, the leader discards the whole state.
//!
//! **Invariants**
//! - A record has at most one lock (Q3), and its delivery count never exceeds the group's limit (Q7).
//! - In an ordered group, only the oldest record of a key can be acquired, and only while no other one is (Q4).
//! - Records are handed out only after the save of their lock is committed, so the lock outlasts the leader. In an
//!   ordered group, that save or an earlier one has finished their predecessors, so no later leader delivers those
//!   again.
//! - A dead letter is written only after the save that gives up on its record is committed, and the record is finished
//!   only after that (Q6). Without a dead-letter topic, the record stays in the window.
//!
//! Example: in an ordered group, the offsets 10, 11 and 12 have the keys A, B and A.
//! 1. Member X acquires 10, and member Y acquires 11. They get their records once save 1 is committed.
//! 2. X accepts 10, and acquires 12 in the same request. Save 2 has both changes.
//! 3. If save 2 is committed, X gets the confirmation and record 12. If another leader has taken over, the coordinator
//!    rejects it, and X gets neither. The new leader knows that X has a lock on 10.

mod acknowledge;
mod admin;
mod dead;
mod failure_reasons;
mod limits;
mod locks;
mod partition;
mod save;
mod status;
mod stored;
#[cfg(test)]
mod tests;
mod window;

pub use acknowledge::AcknowledgeError;
pub use admin::{InterventionError, RedriveError};
pub use dead::DeadLetter;
pub use limits::{FetchLimit, RECORD_STATE_BYTES, WindowUsage};
pub use locks::LockId;
pub use partition::{LogRecord, SessionEnd, SharePartition};
pub use save::{Save, SaveNumber};
pub use stored::{DeadReason, KeyHash, StoredRecord, StoredStatus, StoredWindow, WindowChange};
