//! A consumer's position in one partition: when the consumer validates it (KIP-320), and when it resets it.

use super::leaders::Leader;
use crate::history::ResetCause;
use crate::kafka::Flavor;

/// `auto.offset.reset`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OffsetReset {
    Earliest,
    Latest,
}

/// The next offset to read, and the leader epoch of the record before it (-1: not known).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    pub offset: i64,
    pub epoch: i32,
}

/// The request that a partition needs next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// ListOffsets. `lost`: the offset that the consumer had, and why it gave it up.
    List {
        lost: Option<(i64, ResetCause)>,
    },
    /// OffsetForLeaderEpoch.
    Validate(Position),
    Fetch(Position),
}

/// The client has moved the position without being asked to. `lost` is `None` for the first position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Jump {
    pub lost: Option<(i64, ResetCause)>,
    pub to: i64,
}

#[derive(Debug)]
pub struct Cursor {
    flavor: Flavor,
    policy: OffsetReset,
    step: Step,
    /// The leader to which `step` is sent.
    leader: Option<Leader>,
    /// The log start offset in the last Fetch response; negative if it had none.
    log_start: i64,
}

impl Cursor {
    /// Starts at `position`, such as a committed offset. Without one, `policy` decides.
    pub fn new(flavor: Flavor, policy: OffsetReset, position: Option<Position>) -> Self {
        let step = position.map_or(Step::List { lost: None }, Step::Fetch);
        Self { flavor, policy, step, leader: None, log_start: -1 }
    }

    pub fn step(&self) -> Step {
        self.step
    }

    pub fn position(&self) -> Option<Position> {
        match self.step {
            Step::List { .. } => None,
            Step::Validate(position) | Step::Fetch(position) => Some(position),
        }
    }

    /// Notes the current leader. Returns whether it has changed, which makes responses of the former one obsolete.
    pub fn follow(&mut self, leader: Leader) -> bool {
        let former = self.leader.replace(leader);
        let must_validate = match self.flavor {
            Flavor::Librdkafka => former.is_some_and(|former| leader.epoch > former.epoch),
            Flavor::Java => former != Some(leader) && leader.epoch >= 0,
        };
        if let Step::Fetch(position) = self.step
            && must_validate
            && position.epoch >= 0
        {
            self.step = Step::Validate(position);
        }
        former != Some(leader)
    }

    /// Applies the response to ListOffsets. Only librdkafka keeps its leader epoch for validations.
    pub fn on_listed(&mut self, found: Position) -> Option<Jump> {
        let Step::List { lost } = self.step else { return None };
        let epoch = if self.flavor == Flavor::Librdkafka { found.epoch } else { -1 };
        self.step = Step::Fetch(Position { offset: found.offset, epoch });
        Some(Jump { lost, to: found.offset })
    }

    /// Applies the response to OffsetForLeaderEpoch: `end` is where the position's epoch ends in the leader's log.
    ///
    /// A position whose epoch is above the leader's is from a deleted topic of the same name. If the leader confirms
    /// it, the consumer enters the new topic in the middle. That is returned as a jump from offset 0.
    pub fn on_validated(&mut self, end: Position) -> Option<Jump> {
        let Step::Validate(position) = self.step else { return None };
        if end.offset < 0 || end.epoch < 0 {
            return self.reset(position.offset, ResetCause::UnknownEpoch);
        }
        let is_truncated = end.offset < position.offset;
        let next = if is_truncated { end } else { position };
        self.step = Step::Fetch(next);
        if self.leader.is_some_and(|leader| position.epoch > leader.epoch) {
            return Some(Jump { lost: Some((0, ResetCause::EpochOfDeletedTopic)), to: next.offset });
        }
        is_truncated.then_some(Jump { lost: Some((position.offset, ResetCause::Truncation)), to: end.offset })
    }

    /// Applies a Fetch response without an error, after which the consumer is at `next`.
    pub fn on_fetched(&mut self, next: Position, log_start: i64) {
        self.step = Step::Fetch(next);
        self.log_start = log_start;
    }

    /// Applies OFFSET_OUT_OF_RANGE.
    pub fn on_out_of_range(&mut self, log_start: i64) -> Option<Jump> {
        self.log_start = log_start;
        self.reset(self.position()?.offset, ResetCause::OutOfRange)
    }

    /// Gives up the position. librdkafka does not ask for the earliest offset if a Fetch response had it.
    fn reset(&mut self, from: i64, cause: ResetCause) -> Option<Jump> {
        self.step = Step::List { lost: Some((from, cause)) };
        let is_cached = self.flavor == Flavor::Librdkafka && self.policy == OffsetReset::Earliest;
        if is_cached && self.log_start >= 0 {
            return self.on_listed(Position { offset: self.log_start, epoch: -1 });
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(offset: i64, epoch: i32) -> Position {
        Position { offset, epoch }
    }

    const fn leader(epoch: i32) -> Leader {
        Leader { broker: Some(1), epoch }
    }

    /// A consumer that has read up to offset 20 in epoch 3, and then learns of a leader in `epoch`.
    fn after_election(flavor: Flavor, policy: OffsetReset, epoch: i32) -> Cursor {
        let mut cursor = Cursor::new(flavor, policy, None);
        cursor.follow(leader(3));
        cursor.on_fetched(at(20, 3), 5);
        assert!(cursor.follow(leader(epoch)));
        assert_eq!(cursor.step(), Step::Validate(at(20, 3)));
        cursor
    }

    #[test]
    fn a_validation_keeps_the_position_or_moves_it_to_where_the_logs_diverge() {
        let mut cursor = after_election(Flavor::Java, OffsetReset::Latest, 4);
        assert_eq!((cursor.on_validated(at(25, 3)), cursor.step()), (None, Step::Fetch(at(20, 3))));
        let mut cursor = after_election(Flavor::Librdkafka, OffsetReset::Latest, 4);
        assert_eq!(cursor.on_validated(at(17, 3)), Some(Jump { lost: Some((20, ResetCause::Truncation)), to: 17 }));
    }

    #[test]
    fn an_unknown_epoch_resets_the_position() {
        let lost = Some((20, ResetCause::UnknownEpoch));
        let mut cursor = after_election(Flavor::Java, OffsetReset::Earliest, 4);
        assert_eq!(cursor.on_validated(at(-1, -1)), None);
        assert_eq!(cursor.on_listed(at(7, 4)), Some(Jump { lost, to: 7 }));
        let mut cursor = after_election(Flavor::Librdkafka, OffsetReset::Earliest, 4);
        assert_eq!(cursor.on_validated(at(-1, -1)), Some(Jump { lost, to: 5 }), "the cached log start offset");
    }

    #[test]
    fn a_confirmed_position_of_a_deleted_topic_is_a_jump() {
        let mut cursor = after_election(Flavor::Java, OffsetReset::Earliest, 0);
        let jump = Jump { lost: Some((0, ResetCause::EpochOfDeletedTopic)), to: 20 };
        assert_eq!(cursor.on_validated(at(50, 0)), Some(jump));
    }

    #[test]
    fn the_clients_differ_in_which_first_positions_they_validate() {
        let validates = |flavor, committed| {
            let mut cursor = Cursor::new(flavor, OffsetReset::Latest, committed);
            cursor.follow(leader(3));
            cursor.on_listed(at(0, 3));
            let at_once = matches!(cursor.step(), Step::Validate(_));
            cursor.follow(leader(4));
            (at_once, matches!(cursor.step(), Step::Validate(_)))
        };
        assert_eq!(validates(Flavor::Java, None), (false, false));
        assert_eq!(validates(Flavor::Librdkafka, None), (false, true));
        assert_eq!(validates(Flavor::Java, Some(at(9, 2))), (true, true));
        assert_eq!(validates(Flavor::Librdkafka, Some(at(9, 2))), (false, true));
    }
}
