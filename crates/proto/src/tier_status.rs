//! Converts the state of a tiered partition to and from protobuf.

use std::time::Duration;

use highwater_types::{Offset, TierProblem, TierProblemKind, TierStatus};

use crate::v1;

impl From<TierStatus> for v1::TierStatus {
    fn from(status: TierStatus) -> Self {
        Self {
            start_offset: status.start.get(),
            end_offset: status.end.get(),
            size_bytes: status.bytes,
            local_start_offset: status.local_start.get(),
            local_bytes: status.local_bytes,
            waiting_bytes: status.waiting_bytes,
            waiting_ms: status.waiting_for.as_millis() as u64,
            is_held_by_transaction: status.is_held_by_transaction,
            is_paused: status.is_paused,
            problem: status.problem.map(Into::into),
        }
    }
}

impl From<v1::TierStatus> for TierStatus {
    fn from(wire: v1::TierStatus) -> Self {
        Self {
            start: Offset::new(wire.start_offset),
            end: Offset::new(wire.end_offset),
            bytes: wire.size_bytes,
            local_start: Offset::new(wire.local_start_offset),
            local_bytes: wire.local_bytes,
            waiting_bytes: wire.waiting_bytes,
            waiting_for: Duration::from_millis(wire.waiting_ms),
            is_held_by_transaction: wire.is_held_by_transaction,
            is_paused: wire.is_paused,
            problem: wire.problem.map(Into::into),
        }
    }
}

impl From<TierProblem> for v1::TierProblem {
    fn from(problem: TierProblem) -> Self {
        let kind = match problem.kind {
            TierProblemKind::LogCorrupt => v1::TierProblemKind::LogCorrupt,
            TierProblemKind::Unreachable => v1::TierProblemKind::Unreachable,
            TierProblemKind::ObjectLost => v1::TierProblemKind::ObjectLost,
            TierProblemKind::NoBucket => v1::TierProblemKind::NoBucket,
        };
        Self { kind: kind.into(), message: problem.message, lasted_ms: problem.lasted.as_millis() as u64 }
    }
}

impl From<v1::TierProblem> for TierProblem {
    fn from(wire: v1::TierProblem) -> Self {
        let kind = match wire.kind() {
            // A kind of a newer version counts as the most general one.
            v1::TierProblemKind::Unreachable | v1::TierProblemKind::Unspecified => TierProblemKind::Unreachable,
            v1::TierProblemKind::LogCorrupt => TierProblemKind::LogCorrupt,
            v1::TierProblemKind::ObjectLost => TierProblemKind::ObjectLost,
            v1::TierProblemKind::NoBucket => TierProblemKind::NoBucket,
        };
        Self { kind, message: wire.message, lasted: Duration::from_millis(wire.lasted_ms) }
    }
}
