//! The forms of times and durations in the JSON of views, for `#[serde(serialize_with)]`. `None` is written as `null`.

use std::time::Duration;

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

/// Writes a duration as whole seconds, rounded down.
pub fn optional_seconds<S: Serializer>(duration: &Option<Duration>, serializer: S) -> Result<S::Ok, S::Error> {
    duration.map(|duration| duration.as_secs()).serialize(serializer)
}

/// Writes a duration as whole milliseconds, rounded down.
pub fn milliseconds<S: Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u128(duration.as_millis())
}

/// Writes a duration as [`milliseconds`] does.
pub fn optional_milliseconds<S: Serializer>(duration: &Option<Duration>, serializer: S) -> Result<S::Ok, S::Error> {
    duration.map(|duration| duration.as_millis()).serialize(serializer)
}

/// Writes a duration as milliseconds with a fraction, as in `1.5`.
pub fn optional_fractional_milliseconds<S: Serializer>(
    duration: &Option<Duration>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    duration.map(|duration| duration.as_secs_f64() * 1000.0).serialize(serializer)
}
