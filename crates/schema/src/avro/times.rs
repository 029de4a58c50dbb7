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

/// Parses a timestamp in UTC. Returns `None` if it is more precise than its unit.
pub fn parse_timestamp(text: &str, unit: Unit) -> Option<i64> {
    let text = text.trim_end_matches('Z');
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits = 3 + unit.extra_digits() as usize;
    let fraction = Some(format!("{fraction:0<digits$}")).filter(|fraction| fraction.len() == digits)?;
    let whole = utc::parse(&format!("{seconds}Z")).ok()?.checked_mul(10_i64.pow(unit.extra_digits()))?;
    whole.checked_add(fraction.parse::<u32>().ok()?.into())
}

/// Formats days since 1970, as in `2026-01-31`.
pub fn format_date(days: i32) -> Option<String> {
    let text = format_timestamp(i64::from(days) * DAY_MS, Unit::Millis)?;
    text.split_once('T').map(|(date, _)| date.to_owned())
}

pub fn parse_date(text: &str) -> Option<i64> {
    utc::parse(&[text, "00:00:00Z"].join("T")).ok().map(|ms| ms / DAY_MS)
}
