//! The result of one seed, as `highwater-sim --json` prints it.

use highwater_testkit::oracle::Violation;
use serde::{Deserialize, Serialize};

/// The result of one seed.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Summary {
    pub seed: u64,
    /// The arguments of `highwater-sim` that repeat the run. For a regression, they have the number of its attempt.
    pub arguments: String,
    /// `small` or `large`.
    pub size: String,
    /// Why the run has failed, as text for people. `None` if it has passed.
    pub failure: Option<String>,
    /// The broken guarantees, the gravest first. A run that ends with a panic or hangs may have failed without any.
    pub violations: Vec<ViolationSummary>,
    /// The names of the [marks](highwater_types::reach) that the run has reached.
    pub marks: Vec<String>,
}

/// A [`Violation`] of a guarantee.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ViolationSummary {
    /// `P1` to `P7`, `Q1` to `Q7`, `M1` to `M4`, `liveness` or `metadata`.
    pub guarantee: String,
    /// The name of the oracle's anomaly, such as `Lost`.
    pub anomaly: String,
    /// The earliest simulated time at which the violation could be seen.
    pub at_seconds: f64,
    /// A description of the violation, for people.
    pub what: String,
}

impl From<Violation> for ViolationSummary {
    fn from(violation: Violation) -> Self {
        Self {
            guarantee: violation.promise.name().to_owned(),
            anomaly: format!("{:?}", violation.anomaly),
            at_seconds: violation.at.as_secs_f64(),
            what: violation.what,
        }
    }
}
