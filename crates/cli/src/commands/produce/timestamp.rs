//! Takes the timestamp of a record from a field of its value. A time that could mean two things is rejected.

use std::ops::Range;

use clap::{Args, ValueEnum};
use highwater_client::TimestampMs;
use highwater_types::utc;

use super::parser::field_in;

/// The numbers that are taken as milliseconds without a flag: the years 2001 to 2286. Seconds since 1970 and times such
/// as 202601311200 are below them, and microseconds above.
const PLAUSIBLE_MS: Range<i64> = 1_000_000_000_000..10_000_000_000_000;

#[derive(Debug, Clone, Default, Args)]
pub struct TimestampArgs {
    /// Take the timestamp of each record from this field or column: milliseconds since 1970, a date, or a time such as
    /// 2026-01-31T14:00:00+02:00. [default: the time of sending]
    #[arg(long, value_name = "FIELD")]
    timestamp_field: Option<String>,
    /// The unit of a number in --timestamp-field.
    #[arg(long, value_enum, requires = "timestamp_field", value_name = "UNIT")]
    timestamp_unit: Option<Unit>,
    /// The time zone of a time in --timestamp-field that has none: UTC, or an offset such as -05:00.
    #[arg(long, value_parser = parse_zone, allow_hyphen_values = true, requires = "timestamp_field")]
    #[arg(value_name = "ZONE")]
    timestamp_zone: Option<String>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Unit {
    S,
    Ms,
    Us,
    Ns,
}

fn parse_zone(text: &str) -> Result<String, String> {
    let zone = if text.eq_ignore_ascii_case("utc") { "Z" } else { text };
    let is_zone = zone.starts_with(['Z', '+', '-']) && utc::parse_ns(&format!("2026-01-31T12:00:00{zone}")).is_some();
    is_zone.then(|| zone.to_owned()).ok_or_else(|| "must be UTC, or an offset such as -05:00".to_owned())
}

impl TimestampArgs {
    pub fn is_set(&self) -> bool {
        self.timestamp_field.is_some()
    }

    /// Returns the timestamp in a JSON value. `None`: no flag asks for one.
    pub fn find_in(&self, value: &[u8]) -> Result<Option<TimestampMs>, String> {
        let Some(field) = &self.timestamp_field else { return Ok(None) };
        let text = field_in(value, field, "--timestamp-field")?.filter(|text| !text.is_empty());
        let text = text.ok_or_else(|| format!("the field {field:?} of --timestamp-field is missing or empty"))?;
        match self.parse(text.trim()) {
            Ok(ms) if ms >= 0 => Ok(Some(TimestampMs::new(ms))),
            Ok(_) => Err(format!("{field}: {text} is before 1970, which no timestamp can be")),
            Err(why) => Err(format!("{field}: {why}")),
        }
    }

    fn parse(&self, text: &str) -> Result<i64, String> {
        if let Ok(number) = text.parse::<f64>() {
            // A float has too few digits for nanoseconds.
            let divide =
                |by: i64| text.parse::<i64>().map_or((number / by as f64) as i64, |whole| whole.div_euclid(by));
            return match self.timestamp_unit {
                _ if !number.is_finite() => Err(format!("{text:?} is not a time")),
                None if !PLAUSIBLE_MS.contains(&divide(1)) => Err(format!(
                    "{text} does not look like milliseconds since 1970; pass --timestamp-unit s, ms, us or ns"
                )),
                Some(Unit::S) => Ok((number * 1e6).round() as i64 / 1000),
                None | Some(Unit::Ms) => Ok(divide(1)),
                Some(Unit::Us) => Ok(divide(1000)),
                Some(Unit::Ns) => Ok(divide(1_000_000)),
            };
        }
        let of_day = if text.contains(':') { "" } else { " 00:00:00" };
        match self.timestamp_zone.as_ref().and_then(|zone| utc::parse(&format!("{text}{of_day}{zone}")).ok()) {
            Some(ms) => Ok(ms),
            None if utc::lacks_time_zone(text) => {
                Err(format!("{text:?} has no time zone; pass --timestamp-zone UTC, or an offset such as -05:00"))
            }
            None => utc::parse(text),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_taken_only_if_it_has_one_meaning() {
        let find = |json: &str, timestamp_unit, zone: Option<&str>| {
            let timestamp_zone = zone.map(|zone| parse_zone(zone).unwrap());
            let args = TimestampArgs { timestamp_field: Some("at".into()), timestamp_unit, timestamp_zone };
            args.find_in(format!(r#"{{"at":{json}}}"#).as_bytes()).map(|at| at.unwrap().get())
        };
        for (json, unit, zone) in [
            ("1357034400123", None, None),
            (r#""1357034400123""#, None, None),
            ("1357034400.123", Some(Unit::S), None),
            ("1357034400123999999", Some(Unit::Ns), None),
            (r#""2013-01-01T12:00:00.123456+02:00""#, None, Some("UTC")),
            (r#""2013-01-01 05:00:00.123""#, None, Some("-05:00")),
        ] {
            assert_eq!(find(json, unit, zone), Ok(1_357_034_400_123), "{json}");
        }
        assert_eq!(find(r#""1970-01-02""#, None, Some("+01:00")), Ok(23 * 3_600_000));
        for (json, why) in [
            ("1357034400", "--timestamp-unit"),
            ("202601311200", "--timestamp-unit"),
            (r#""2013-01-01 05:00:00""#, "--timestamp-zone"),
            (r#""01/02/2013""#, "is not a time"),
            (r#""1969-01-01""#, "before 1970"),
            ("null", "missing"),
        ] {
            assert!(find(json, None, None).unwrap_err().contains(why), "{json}");
        }
    }
}
