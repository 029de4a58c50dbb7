//! The errors of reads from a tier.

use highwater_types::Offset;

use crate::{BucketError, BucketErrorKind, ObjectKey};

/// The reason why a part of a tier can't be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TierError {
    /// The store has failed, or has rejected the call. A retry may succeed.
    #[error(transparent)]
    Bucket(BucketError),
    /// The object may have expired since the caller learned the tier's start. Otherwise its records are lost.
    #[error(
        "the object {0} is not in the bucket; has tier.bucket changed, or has somebody or a lifecycle rule deleted it?"
    )]
    Missing(ObjectKey),
    #[error("the object {object} is corrupt: {problem}")]
    Corrupt { object: ObjectKey, problem: String },
    /// A newer version of Highwater has written the object.
    #[error("the object {object} has the format version {version}, which needs a newer version of Highwater")]
    NewerFormat { object: ObjectKey, version: u16 },
    #[error("offset {offset} is not in the tier, which has the offsets {start}..{end}")]
    OutOfRange { offset: Offset, start: Offset, end: Offset },
}

impl TierError {
    pub(crate) fn corrupt(object: &ObjectKey, problem: impl ToString) -> Self {
        Self::Corrupt { object: object.clone(), problem: problem.to_string() }
    }

    /// Interprets the failure of a read of a range that `object` is known to have had.
    pub(crate) fn of_get(object: &ObjectKey, error: BucketError) -> Self {
        match error.kind {
            BucketErrorKind::NotFound => Self::Missing(object.clone()),
            BucketErrorKind::TooShort => Self::corrupt(object, "it is truncated"),
            BucketErrorKind::Denied | BucketErrorKind::Failed => Self::Bucket(error),
        }
    }

    /// Returns whether the store has responded that an object is missing, or has returned wrong bytes.
    pub const fn is_loss(&self) -> bool {
        matches!(self, Self::Missing(_) | Self::Corrupt { .. })
    }

    /// Returns the object that can't be read, unless the store has failed.
    pub const fn object(&self) -> Option<&ObjectKey> {
        match self {
            Self::Missing(object) | Self::Corrupt { object, .. } | Self::NewerFormat { object, .. } => Some(object),
            Self::Bucket(_) | Self::OutOfRange { .. } => None,
        }
    }

    /// Returns the kind of problem as which operators see this error.
    pub const fn problem_kind(&self) -> highwater_types::TierProblemKind {
        use highwater_types::TierProblemKind as Kind;
        match self {
            Self::Bucket(_) => Kind::Unreachable,
            Self::Missing(_) | Self::Corrupt { .. } | Self::NewerFormat { .. } | Self::OutOfRange { .. } => {
                Kind::ObjectLost
            }
        }
    }
}
