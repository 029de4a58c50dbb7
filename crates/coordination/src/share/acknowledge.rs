//! Checks and applies the acknowledgements of a member.

use highwater_types::share::{AcknowledgeType, Acknowledgement, RELEASE_DELAY_MAX, RENEWAL_KEY};
use highwater_types::{ErrorCode, MemberId, Offset};

use super::window::{Entry, Status};
use super::{DeadReason, SaveNumber, SharePartition};
use crate::Now;

/// The reason why the acknowledgements of a partition are rejected. None of them is applied then.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AcknowledgeError {
    #[error("the acknowledged offsets {first} to {last} are negative, reversed, or not above the range before them")]
    Unordered { first: Offset, last: Offset },
    #[error("offset {offset} is acknowledged, and the partition has only offsets below {end}")]
    BeyondLog { offset: Offset, end: Offset },
    #[error("the delay of a released record can be a day at most")]
    DelayTooLong,
    #[error("the group has {RENEWAL_KEY}=false, so locks can't be renewed")]
    RenewalDisabled,
    #[error(
        "this member has no lock on offset {0}: the lock has ended, or the record was acknowledged before; none of \
         the partition's acknowledgements was applied"
    )]
    NotLocked(Offset),
    #[error("an operator has released or rejected offset {0}; the acknowledgements of other offsets were applied")]
    Revoked(Offset),
}

impl AcknowledgeError {
    pub const fn code(&self) -> ErrorCode {
        match self {
            Self::Unordered { .. } | Self::BeyondLog { .. } | Self::DelayTooLong => ErrorCode::InvalidRequest,
            Self::RenewalDisabled | Self::NotLocked(_) | Self::Revoked(_) => ErrorCode::InvalidRecordState,
        }
    }
}

impl SharePartition {
    /// Applies all acknowledgements or none. Returns the save after which they may be confirmed.
    ///
    /// The member must hold the lock of each record. Kafka also confirms offsets below the start offset, but such a
    /// record may have become a dead letter, and the member would believe that it is accepted.
    ///
    /// A lock that an operator has ended is an error that does not stop the others. Kafka's clients acknowledge a whole
    /// poll in one request, and never again.
    pub fn acknowledge(
        &mut self,
        member: &MemberId,
        ranges: &[Acknowledgement],
        high_watermark: Offset,
        now: Now,
    ) -> Result<SaveNumber, AcknowledgeError> {
        self.on_time(now);
        check_ranges(ranges, self.end.max(high_watermark))?;
        let is_named = |offset: &Offset| ranges.iter().any(|range| (range.first..=range.last).contains(offset));
        let revoked = self.revoked.iter().filter(|(holder, offset)| holder == member && is_named(offset));
        let revoked: Vec<Offset> = revoked.map(|(_, offset)| *offset).collect();
        ranges.iter().try_for_each(|range| self.check_locks(member, range, &revoked))?;
        let mut renewed = Vec::new();
        for range in ranges {
            for offset in offsets(range.first, range.last) {
                match range.kind {
                    AcknowledgeType::Renew if revoked.contains(&offset) => {}
                    _ if revoked.contains(&offset) => _ = self.revoked.remove(&(member.clone(), offset)),
                    AcknowledgeType::Gap | AcknowledgeType::Accept => {
                        self.counters.accepted += 1;
                        self.finish(offset);
                    }
                    AcknowledgeType::Release => {
                        self.counters.released += 1;
                        self.release(offset, self.due_after(now, self.backoff(offset)));
                    }
                    AcknowledgeType::ReleaseAfter(delay) => {
                        self.counters.released += 1;
                        self.release(offset, self.due_after(now, delay));
                    }
                    AcknowledgeType::Refund => self.refund(offset),
                    AcknowledgeType::Reject => {
                        self.counters.rejected += 1;
                        self.give_up(offset, DeadReason::Rejected);
                    }
                    AcknowledgeType::Renew => renewed.push(offset),
                }
                if let Some(reason) = range.reason.as_ref().filter(|_| !revoked.contains(&offset)) {
                    self.note_failure_reason(offset, reason);
                }
            }
        }
        self.renew(member, renewed, now);
        revoked.first().map_or(Ok(self.save_of_changes()), |offset| Err(AcknowledgeError::Revoked(*offset)))
    }

    fn check_locks(
        &self,
        member: &MemberId,
        range: &Acknowledgement,
        revoked: &[Offset],
    ) -> Result<(), AcknowledgeError> {
        if range.kind == AcknowledgeType::Renew && !self.config.allows_renewal {
            return Err(AcknowledgeError::RenewalDisabled);
        }
        let mut entries = self.window.entries().range(range.first..).filter(|(offset, _)| !revoked.contains(offset));
        let mut known = None;
        for offset in offsets(range.first, range.last).filter(|offset| !revoked.contains(offset)) {
            let is_held = match entries.next() {
                Some((found, &Entry { status: Status::Locked(id), .. })) if *found == offset => {
                    let is_of_member =
                        || self.locks.get(id).is_some_and(|lock| lock.member == *member && lock.expires.is_some());
                    known.replace(id) == Some(id) || is_of_member()
                }
                _ => false,
            };
            if !is_held {
                return Err(AcknowledgeError::NotLocked(offset));
            }
        }
        Ok(())
    }

    /// Gives the records a new lock. It is saved although the stored state stays the same: a leader that
    /// was replaced must not confirm a renewal of which its successor knows nothing.
    fn renew(&mut self, member: &MemberId, offsets: Vec<Offset>, now: Now) {
        if offsets.is_empty() {
            return;
        }
        let lock = self.locks.create(member.clone(), offsets.clone(), self.config.lock_duration);
        // The member renews by the duration that it was told, also if the config is lower by now.
        let mut duration = self.config.lock_duration;
        for offset in offsets {
            let entry = self.entry(offset);
            if let Status::Locked(old) = entry.status {
                duration = duration.max(self.locks.get(old).map_or(duration, |old| old.duration));
                self.locks.uncover(old);
            }
            self.put(offset, Entry { status: Status::Locked(lock), ..entry });
        }
        self.locks.start(lock, now.elapsed, duration);
    }
}

fn offsets(first: Offset, last: Offset) -> impl Iterator<Item = Offset> {
    (first.get()..=last.get()).map(Offset::new)
}

fn check_ranges(ranges: &[Acknowledgement], end: Offset) -> Result<(), AcknowledgeError> {
    let mut lowest = Offset::ZERO;
    for &Acknowledgement { first, last, kind, .. } in ranges {
        if first < lowest || last < first {
            return Err(AcknowledgeError::Unordered { first, last });
        }
        if last >= end {
            return Err(AcknowledgeError::BeyondLog { offset: last, end });
        }
        if matches!(kind, AcknowledgeType::ReleaseAfter(delay) if delay > RELEASE_DELAY_MAX) {
            return Err(AcknowledgeError::DelayTooLong);
        }
        lowest = last.next();
    }
    Ok(())
}
