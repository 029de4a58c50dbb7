//! Sequence numbers of batches, by which a partition's leader stores each batch once and in order (KIP-98, KIP-360).
//!
//! A *session* is a producer id with one of its epochs. Within a session, each record of a partition has the next
//! sequence number, from 0. A batch carries the number of its first record.
//!
//! Invariants:
//! - A batch that may be in the log keeps its session and sequence number. So the leader recognises it if it is sent
//!   again.
//! - The numbers of a batch that is certainly not in the log are used again. So the leader sees no gap.
//! - If a batch that may be in the log is given up, nobody knows which number the leader expects next. The partition
//!   then goes on in a new session.
//!
//! Example, with three batches of a partition in session 1:
//! 1. Batch A has 3 records and gets the number 0. The leader stores it, but the response is lost. The producer sends A
//!    again with number 0. The leader recognises it, and responds with the offset of the first time.
//! 2. Batch B has 2 records and gets the number 3. The leader rejects it as too large. B fails, and is certainly not in
//!    the log.
//! 3. Batch C gets the number 3 again. No response comes until the delivery timeout, so C fails with an unknown
//!    outcome.
//! 4. The leader now expects either 3 or the number after C. The next batch is sent in session 2, with number 0.

use highwater_types::{ProducerEpoch, ProducerId, Sequence};

/// A producer id with one of its epochs. Sequence numbers count within a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ProducerSession {
    pub id: ProducerId,
    pub epoch: ProducerEpoch,
}

impl ProducerSession {
    /// No session: the batch has no sequence number.
    pub const NONE: Self = Self { id: ProducerId::NONE, epoch: ProducerEpoch::NONE };

    /// Parses a session. `None` if the id or the epoch is missing.
    pub fn from_wire(id: i64, epoch: i32) -> Option<Self> {
        let epoch = i16::try_from(epoch).ok().filter(|epoch| *epoch >= 0)?;
        (id >= 0).then(|| Self { id: ProducerId::new(id), epoch: ProducerEpoch::new(epoch) })
    }
}

/// The session and sequence number of a batch, by which a leader recognises it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BatchSequence {
    pub session: ProducerSession,
    /// The sequence number of the batch's first record.
    pub first: Sequence,
}

/// Assigns the sequence numbers of one partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct SequenceNumbers {
    /// The session, and the next sequence number in it. `None` until the partition has a session.
    current: Option<(ProducerSession, i32)>,
}

/// Whether a producer's batches have sequence numbers, and what happens when a leader does not accept them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProducerMode {
    /// Batches have no sequence numbers.
    Plain,
    /// The partition goes on in a new session.
    Idempotent,
    /// The transaction can only be aborted: a transaction has one session.
    Transactional,
}

impl SequenceNumbers {
    pub fn session(&self) -> Option<ProducerSession> {
        self.current.map(|(session, _)| session)
    }

    /// Starts to number from 0 in `session`, unless the partition has a session.
    pub fn start_session(&mut self, session: ProducerSession) {
        self.current.get_or_insert((session, 0));
    }

    /// Returns the sequence number for a batch of so many records. `None` without a session.
    pub fn assign(&mut self, records: u32) -> Option<BatchSequence> {
        let (session, next) = self.current.as_mut()?;
        let first = Sequence::new(*next);
        *next = (*next).wrapping_add_unsigned(records) & i32::MAX;
        Some(BatchSequence { session: *session, first })
    }

    /// Assigns `number` and all numbers after it again. The batches that had them must certainly not be in the log.
    pub fn take_back(&mut self, sequence: BatchSequence) {
        if let Some((session, next)) = &mut self.current
            && *session == sequence.session
            // Sequence numbers wrap to 0 after `i32::MAX`. A number is older if it is less than half the range behind.
            && next.wrapping_sub(sequence.first.get()) & i32::MAX < i32::MAX / 2
        {
            *next = sequence.first.get();
        }
    }

    /// Ends the numbering in `session`, if the partition is in it.
    pub fn leave_session(&mut self, session: ProducerSession) {
        if self.session() == Some(session) {
            self.current = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session(id: i64) -> ProducerSession {
        ProducerSession { id: ProducerId::new(id), epoch: ProducerEpoch::FIRST }
    }

    fn first(sequences: &mut SequenceNumbers, records: u32) -> i32 {
        sequences.assign(records).unwrap().first.get()
    }

    #[test]
    fn sequence_numbers_follow_each_other_and_wrap_to_zero() {
        let mut sequences = SequenceNumbers::default();
        assert!(sequences.assign(1).is_none());
        sequences.start_session(session(1));
        assert_eq!([first(&mut sequences, 3), first(&mut sequences, 2), first(&mut sequences, 1)], [0, 3, 5]);
        let mut late = SequenceNumbers { current: Some((session(1), i32::MAX - 1)) };
        assert_eq!([first(&mut late, 2), first(&mut late, 5), first(&mut late, 1)], [i32::MAX - 1, 0, 5]);
    }

    #[test]
    fn sequence_numbers_are_taken_back_only_within_their_own_session() {
        let mut sequences = SequenceNumbers::default();
        sequences.start_session(session(1));
        let one = sequences.assign(3).unwrap();
        let two = sequences.assign(3).unwrap();
        sequences.take_back(one);
        // The number of the second batch is ahead of the next one now, so it is not given out again.
        sequences.take_back(two);
        assert_eq!(first(&mut sequences, 1), 0);
        sequences.leave_session(session(2));
        sequences.start_session(session(2));
        assert_eq!(sequences.session(), Some(session(1)));
        sequences.leave_session(session(1));
        sequences.start_session(session(2));
        sequences.assign(7);
        sequences.take_back(one);
        assert_eq!(first(&mut sequences, 1), 7);
    }
}
