//! Serializes a [`Duration`] as a number of seconds, such as `1.25`. For `#[serde(with = "crate::seconds")]`.

use std::time::Duration;

use serde::de::Error as _;
use serde::{Deserialize as _, Deserializer, Serializer};

pub fn serialize<S: Serializer>(time: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    // `as_secs_f64` rounds twice, which prints 1.118 s as 1.1179999999999999.
    serializer.serialize_f64(time.as_nanos() as f64 / 1e9)
}

pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    Duration::try_from_secs_f64(f64::deserialize(deserializer)?).map_err(D::Error::custom)
}
