//! Converts times in UTC to milliseconds since 1970, and back.

use std::time::Duration;

use time::OffsetDateTime;
use time::format_description::well_known::{Iso8601, Rfc3339};

use crate::TimestampMs;
use crate::units::format_duration;

const DAY_MS: i64 = 86_400_000;

/// Parses a time: milliseconds since 1970, or text that [`parse_ns`] reads. It is rounded down to a millisecond.
pub fn parse(text: &str) -> Result<i64, String> {
    if let Ok(number) = text.parse::<i64>() {
        return Ok(number);
    }
    parse_ns(text).map(|ns| ns.div_euclid(1_000_000) as i64).ok_or_else(|| {
        if lacks_time_zone(text) {
            return format!("{text:?} has no time zone; add Z for UTC, or an offset such as +02:00");
        }
        format!("{text:?} is not a time; write milliseconds since 1970, a date, or as in 2026-01-31T12:00:00Z")
    })
}

/// Returns the nanoseconds since 1970 of a time of ISO 8601 with its zone, such as `2026-01-31T14:00:00+02:00`. A space
/// can take the place of `T`. A date alone means its beginning in UTC.
pub fn parse_ns(text: &str) -> Option<i128> {
    let parse =
        |text: &str| OffsetDateTime::parse(text, &Rfc3339).or_else(|_| OffsetDateTime::parse(text, &Iso8601::PARSING));
    let at = parse(text).or_else(|_| match text.split_once(' ') {
        Some((date, of_day)) => parse(&format!("{date}T{}", of_day.replace(" UTC", "Z").replace(' ', ""))),
        None => parse(&format!("{text} 00:00:00Z")),
    });
    at.ok().map(OffsetDateTime::unix_timestamp_nanos)
}

/// Returns whether `text` would be a time if it had a time zone.
pub fn lacks_time_zone(text: &str) -> bool {
    parse_ns(&format!("{text}Z")).is_some()
}

/// Returns the date and the time of day, to the second. Returns `None` outside of the years 1 to 9999.
fn date_and_time(ms: i64) -> Option<(String, String)> {
    let at = OffsetDateTime::from_unix_timestamp(ms.div_euclid(1000)).ok().filter(|at| at.year() >= 1)?;
    let (hour, minute, second) = at.to_hms();
    Some((at.date().to_string(), format!("{hour:02}:{minute:02}:{second:02}")))
}

/// Formats milliseconds since 1970 so that [`parse`] can read them, as in `2026-01-31T12:00:00.000Z`. A time outside of
/// the years 1 to 9999 stays a number.
pub fn format(ms: i64) -> String {
    let Some((date, of_day)) = date_and_time(ms) else { return ms.to_string() };
    format!("{date}T{of_day}.{:03}Z", ms.rem_euclid(1000))
}

/// Formats a time in the past for people, as in `00:35:50 UTC, 4 min ago`. A time of more than a day ago also has its
/// date: `2026-01-31 00:35:50 UTC, 3 days ago`.
pub fn format_with_age(at: TimestampMs, now: TimestampMs) -> String {
    let age_ms = now.get().saturating_sub(at.get()).max(0);
    let age = format_duration(Duration::from_millis(age_ms.unsigned_abs()));
    match date_and_time(at.get()) {
        Some((_, of_day)) if age_ms < DAY_MS => format!("{of_day} UTC, {age} ago"),
        Some((date, of_day)) => format!("{date} {of_day} UTC, {age} ago"),
        None => format!("{}, {age} ago", at.get()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_round_trip_and_days_that_do_not_exist_are_rejected() {
        for (text, ms) in [
            ("-9223372036854775808", i64::MIN),
            ("0001-01-01T00:00:00.000Z", -62_135_596_800_000),
            ("9999-12-31T23:59:59.999Z", 253_402_300_799_999),
            ("253402300800000", 253_402_300_800_000),
            ("1969-12-31T23:59:59.999Z", -1),
            ("1970-01-01T00:00:00.000Z", 0),
            ("2000-02-29T23:59:59.999Z", 951_868_799_999),
            ("2013-01-01T10:00:00.000Z", 1_357_034_400_000),
        ] {
            assert_eq!(parse(text), Ok(ms));
            assert_eq!(format(ms), text);
        }
        assert_eq!(parse("2013-01-01T10:00:00Z"), Ok(1_357_034_400_000));
        assert_eq!(parse("1357034400000"), Ok(1_357_034_400_000));
        for bad in ["2013-02-29T00:00:00Z", "2013-13-01T00:00:00Z", "01/02/2013", "2013-01-01T24:00:00Z", "x"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
        for text in [
            "2013-01-01T12:00:00+02:00",
            "2013-01-01T10:00:00.000999Z",
            "2013-01-01 12:00:00+02",
            "2013-01-01 05:00:00 -0500",
            "2013-01-01 10:00:00 UTC",
            "2013-01-01T10:00Z",
        ] {
            assert_eq!(parse(text), Ok(1_357_034_400_000), "{text}");
        }
        assert_eq!(parse("1970-01-02"), Ok(DAY_MS));
        assert!(parse("2013-01-01 10:00:00").unwrap_err().contains("no time zone"));
        let largest = i64::MAX;
        for bad in [format!("{largest}-01-01T00:00:00Z"), format!("2013-01-01T{largest}:00:00Z")] {
            assert!(parse(&bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_time_in_the_past_has_its_age_and_after_a_day_its_date() {
        let [at, next_day] = [1_357_034_400_000, 1_357_034_400_000 + DAY_MS].map(TimestampMs::new);
        let soon = TimestampMs::new(at.get() + 240_000);
        assert_eq!(format_with_age(at, soon), "10:00:00 UTC, 4 min ago");
        assert_eq!(format_with_age(at, next_day), "2013-01-01 10:00:00 UTC, 24 h ago");
        assert_eq!(format_with_age(soon, at), "10:04:00 UTC, 0 s ago", "clocks differ");
    }
}
