//! Converts Avro's dates and timestamps to text, and back.

use highwater_types::utc;

const DAY_MS: i64 = 86_400_000;

/// The unit of a timestamp.
#[derive(Clone, Copy)]
pub enum Unit {
    Millis,
    Micros,
    Nanos,
}

impl Unit {
    /// Returns the number of digits that follow those of the milliseconds.
    fn extra_digits(self) -> u32 {
        match self {
            Self::Millis => 0,
            Self::Micros => 3,
            Self::Nanos => 6,
        }
    }
}

/// Formats a timestamp, without a time zone. Returns `None` for a year that has more than four digits.
pub fn format_timestamp(time: i64, unit: Unit) -> Option<String> {
    let digits = unit.extra_digits();
    let ms = time.div_euclid(10_i64.pow(digits));
    let rest = time.rem_euclid(10_i64.pow(digits));
    let text = Some(utc::format(ms)).filter(|text| text.ends_with('Z'))?;
    let rest = if digits == 0 { String::new() } else { format!("{rest:0width$}", width = digits as usize) };
    Some(format!("{}{rest}", text.trim_end_matches('Z')))
}

/// Parses a timestamp, which is in UTC unless it has a zone. Returns `None` if it is more precise than its unit.
pub fn parse_timestamp(text: &str, unit: Unit) -> Option<i64> {
    let ns = utc::parse_ns(text).or_else(|| utc::parse_ns(&format!("{text}Z")))?;
    let unit_ns = 10_i128.pow(6 - unit.extra_digits());
    i64::try_from(ns / unit_ns).ok().filter(|_| ns % unit_ns == 0)
}

/// Formats days since 1970, as in `2026-01-31`.
pub fn format_date(days: i32) -> Option<String> {
    let text = format_timestamp(i64::from(days) * DAY_MS, Unit::Millis)?;
    text.split_once('T').map(|(date, _)| date.to_owned())
}

pub fn parse_date(text: &str) -> Option<i64> {
    utc::parse(&[text, "00:00:00Z"].join("T")).ok().map(|ms| ms / DAY_MS)
}
