//! Conversion of the reasons of moves to and from messages.

use highwater_types::MoveReason;

use crate::v1;

impl From<MoveReason> for v1::MoveReason {
    fn from(reason: MoveReason) -> Self {
        match reason {
            MoveReason::Removal => Self::Removal,
            MoveReason::ClusterGrowth => Self::ClusterGrowth,
            MoveReason::Racks => Self::Racks,
            MoveReason::DiskSpace => Self::DiskSpace,
            MoveReason::Load => Self::Load,
            MoveReason::Leaders => Self::Leaders,
            MoveReason::Traffic => Self::Traffic,
            MoveReason::Requested => Self::Requested,
            MoveReason::Unknown => Self::Unspecified,
        }
    }
}

impl From<v1::MoveReason> for MoveReason {
    fn from(reason: v1::MoveReason) -> Self {
        match reason {
            v1::MoveReason::Removal => Self::Removal,
            v1::MoveReason::ClusterGrowth => Self::ClusterGrowth,
            v1::MoveReason::Racks => Self::Racks,
            v1::MoveReason::DiskSpace => Self::DiskSpace,
            v1::MoveReason::Load => Self::Load,
            v1::MoveReason::Leaders => Self::Leaders,
            v1::MoveReason::Traffic => Self::Traffic,
            v1::MoveReason::Requested => Self::Requested,
            v1::MoveReason::Unspecified => Self::Unknown,
        }
    }
}
