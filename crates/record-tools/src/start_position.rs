//! Parses the position from which a partition is read, such as `beginning`, `offset:17` or `-1h`.

use std::str::FromStr;

use highwater_client::{Offset, StartAt, TimestampMs};
use highwater_types::{units, utc};

/// The possible positions, for messages.
pub const START_POSITIONS: &str = "beginning (or earliest), end (or latest), offset:N, a relative time such as -1h, or \
 a timestamp such as 2026-01-31T12:00:00Z";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartPosition {
    Beginning,
    End,
    Offset(Offset),
    Timestamp(TimestampMs),
    /// Milliseconds before now.
    Ago(u64),
}

impl StartPosition {
    /// Converts the position for the client library. One such as `-1h` counts from `now`.
    pub fn start_at(self, now: TimestampMs) -> StartAt {
        match self {
            Self::Beginning => StartAt::Beginning,
            Self::End => StartAt::End,
            Self::Offset(offset) => StartAt::Offset(offset),
            Self::Timestamp(at) => StartAt::Timestamp(at),
            Self::Ago(ms) => StartAt::Timestamp(TimestampMs::new(now.get().saturating_sub_unsigned(ms))),
        }
    }
}

impl FromStr for StartPosition {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let timestamp = |text: &str| utc::parse(text).map(|ms| Self::Timestamp(TimestampMs::new(ms)));
        match text {
            "beginning" | "earliest" => return Ok(Self::Beginning),
            "end" | "latest" => return Ok(Self::End),
            _ => {}
        }
        if let Some(number) = text.strip_prefix("offset:") {
            return match number.parse::<i64>() {
                Ok(number) if number >= 0 => Ok(Self::Offset(Offset::new(number))),
                _ => Err(format!("{number:?} is not an offset; offsets are non-negative integers")),
            };
        }
        if let Some(text) = text.strip_prefix("timestamp:") {
            return timestamp(text);
        }
        if let Some(ago) = text.strip_prefix('-') {
            let wrong = || {
                format!("{text:?} is not a relative time; expected a number and ms, s, m, h, d or w, as in -90s or -1h")
            };
            return units::milliseconds(ago).map(Self::Ago).ok_or_else(wrong);
        }
        if text.parse::<i64>().is_ok() {
            return Err(format!("{text} may be an offset or a time: write offset:{text} or timestamp:{text}"));
        }
        timestamp(text)
            .map_err(|why| if utc::lacks_time_zone(text) { why } else { format!("must be {START_POSITIONS}") })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_positions_are_parsed_as_documented() {
        let now = TimestampMs::new(10_000_000);
        let start = |text: &str| text.parse::<StartPosition>().map(|place| place.start_at(now));
        for (text, expected) in [
            ("beginning", StartAt::Beginning),
            ("earliest", StartAt::Beginning),
            ("end", StartAt::End),
            ("latest", StartAt::End),
            ("offset:17", StartAt::Offset(Offset::new(17))),
            ("timestamp:5", StartAt::Timestamp(TimestampMs::new(5))),
            ("timestamp:1970-01-02T00:00:00Z", StartAt::Timestamp(TimestampMs::new(86_400_000))),
            ("1970-01-02T00:00:00Z", StartAt::Timestamp(TimestampMs::new(86_400_000))),
            ("-1h", StartAt::Timestamp(TimestampMs::new(6_400_000))),
            ("-10s", StartAt::Timestamp(TimestampMs::new(9_990_000))),
        ] {
            assert_eq!(start(text), Ok(expected), "{text}");
        }
        for bad in ["", "start", "offset:", "offset:-1", "offset:x", "timestamp:", "yesterday", "-1", "-", "-1x"] {
            assert!(start(bad).is_err(), "{bad:?}");
        }
        assert!(start("17").unwrap_err().contains("offset:17"));
    }
}
