//! The faults of the bucket.

use std::fmt;
use std::time::Duration;

use highwater_tier::BucketFaults;
use serde::{Deserialize, Serialize};

/// A way in which the bucket misbehaves for all brokers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BucketFault {
    Slow,
    RejectsSome,
    LosesSomeResponses,
    /// Each write takes effect, and is reported as failed.
    LosesAllResponses,
    RejectsAll,
    TimesOut,
}

impl BucketFault {
    pub const ALL: [Self; 6] = [
        Self::Slow,
        Self::RejectsSome,
        Self::LosesSomeResponses,
        Self::LosesAllResponses,
        Self::RejectsAll,
        Self::TimesOut,
    ];

    /// Returns the behaviour of a bucket that has this fault besides `others`.
    pub fn added_to(self, others: BucketFaults) -> BucketFaults {
        let (latency_ms, rejected, lost) = match self {
            Self::Slow => (1_200, 0, 0),
            Self::RejectsSome => (0, 40, 0),
            Self::LosesSomeResponses => (0, 0, 40),
            Self::LosesAllResponses => (0, 0, 100),
            Self::RejectsAll => (0, 100, 0),
            Self::TimesOut => (5_000, 100, 0),
        };
        BucketFaults {
            latency: others.latency.max(Duration::from_millis(latency_ms)),
            rejected_percent: others.rejected_percent.max(rejected),
            lost_response_percent: others.lost_response_percent.max(lost),
        }
    }
}

impl fmt::Display for BucketFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Slow => "responds slowly",
            Self::RejectsSome => "rejects some calls",
            Self::LosesSomeResponses => "loses some responses",
            Self::LosesAllResponses => "loses all responses",
            Self::RejectsAll => "rejects all calls",
            Self::TimesOut => "lets all calls time out",
        })
    }
}
