//! The forms of times and durations in the JSON of views, for `#[serde(serialize_with)]`. `None` is written as `null`.

use highwater_types::{TimestampMs, utc};
use serde::{Serialize as _, Serializer};

/// Writes a time as text in UTC, as in `"2026-01-31T12:00:00.000Z"`.
pub fn time<S: Serializer>(at: &TimestampMs, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&utc::format(at.get()))
}

/// Writes a time as [`time`] does.
pub fn optional_time<S: Serializer>(at: &Option<TimestampMs>, serializer: S) -> Result<S::Ok, S::Error> {
    at.map(|at| utc::format(at.get())).serialize(serializer)
}
