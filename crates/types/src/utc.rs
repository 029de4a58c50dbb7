//! Converts times in UTC to milliseconds since 1970, and back.

use std::time::Duration;

use crate::TimestampMs;
use crate::units::format_duration;

const DAY_MS: i64 = 86_400_000;

/// Parses a time: milliseconds since 1970, or text such as `2026-01-31T12:00:00Z`, which may have up to three digits of
/// a second's fraction.
pub fn parse(text: &str) -> Result<i64, String> {
    if let Ok(number) = text.parse::<i64>() {
        return Ok(number);
    }
    parse_utc(text)
        .ok_or_else(|| format!("{text:?} is not a time; write milliseconds since 1970, or as in 2026-01-31T12:00:00Z"))
}

fn parse_utc(text: &str) -> Option<i64> {
    let (date, time) = text.strip_suffix('Z')?.split_once('T')?;
    let mut date = date.splitn(3, '-').map(str::parse::<i64>);
    let year = date.next()?.ok()?;
    let month = date.next()?.ok()?;
    let day = date.next()?.ok()?;
    let (time, fraction) = time.split_once('.').unwrap_or((time, "0"));
    let mut time = time.splitn(3, ':').map(str::parse::<i64>);
    let hour = time.next()?.ok()?;
    let minute = time.next()?.ok()?;
    let second = time.next()?.ok()?;
    let digits_only = fraction.len() <= 3 && fraction.bytes().all(|digit| digit.is_ascii_digit());
    let millis = format!("{fraction:0<3}").parse::<i64>().ok().filter(|_| digits_only)?;
    let valid = (1..=9999).contains(&year)
        && (1..=12).contains(&month)
        && (1..=31).contains(&day)
        && (0..24).contains(&hour)
        && (0..60).contains(&minute)
        && (0..60).contains(&second);
    if !valid {
        return None;
    }
    let days = days_from_civil(year, month, day);
    // A day that the month does not have comes back as a day of the next month.
    let exists = civil_from_days(days) == (year, month, day);
    exists.then_some(((days * 24 + hour) * 60 + minute) * 60_000 + second * 1000 + millis)
}

/// Formats milliseconds since 1970 so that [`parse`] can read them, as in `2026-01-31T12:00:00.000Z`.
pub fn format(ms: i64) -> String {
    let days = ms.div_euclid(DAY_MS);
    let of_day = ms.rem_euclid(DAY_MS);
    let (year, month, day) = civil_from_days(days);
    let seconds = of_day / 1000;
    let millis = of_day % 1000;
    let hour = seconds / 3600;
    let minute = seconds / 60 % 60;
    let second = seconds % 60;
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{millis:03}Z")
}

/// Formats a time in the past for people, as in `00:35:50 UTC, 4 min ago`. A time of more than a day ago also has its
/// date: `2026-01-31 00:35:50 UTC, 3 days ago`.
pub fn format_with_age(at: TimestampMs, now: TimestampMs) -> String {
    let age_ms = now.get().saturating_sub(at.get()).max(0);
    let seconds = at.get().rem_euclid(DAY_MS) / 1000;
    let hour = seconds / 3600;
    let minute = seconds / 60 % 60;
    let second = seconds % 60;
    let date = if age_ms < DAY_MS {
        String::new()
    } else {
        let (year, month, day) = civil_from_days(at.get().div_euclid(DAY_MS));
        format!("{year:04}-{month:02}-{day:02} ")
    };
    let age = format_duration(Duration::from_millis(age_ms.unsigned_abs()));
    format!("{date}{hour:02}:{minute:02}:{second:02} UTC, {age} ago")
}

/// Returns the days from 1970-01-01 to a date. The algorithm is from Howard Hinnant's "chrono-Compatible Low-Level Date
/// Algorithms".
fn days_from_civil(year: i64, month: i64, day: i64) -> i64 {
    let year = if month <= 2 { year - 1 } else { year };
    let era = year.div_euclid(400);
    let of_era = year.rem_euclid(400);
    let of_year = (153 * ((month + 9) % 12) + 2) / 5 + day - 1;
    era * 146_097 + of_era * 365 + of_era / 4 - of_era / 100 + of_year - 719_468
}

fn civil_from_days(days: i64) -> (i64, i64, i64) {
    let days = days + 719_468;
    let era = days.div_euclid(146_097);
    let of_era = days.rem_euclid(146_097);
    let year = (of_era - of_era / 1460 + of_era / 36_524 - of_era / 146_096) / 365;
    let of_year = of_era - (365 * year + year / 4 - year / 100);
    let from_march = (5 * of_year + 2) / 153;
    let day = of_year - (153 * from_march + 2) / 5 + 1;
    let month = if from_march < 10 { from_march + 3 } else { from_march - 9 };
    (year + era * 400 + i64::from(month <= 2), month, day)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_round_trip_and_days_that_do_not_exist_are_rejected() {
        for (text, ms) in [
            ("1970-01-01T00:00:00.000Z", 0),
            ("2000-02-29T23:59:59.999Z", 951_868_799_999),
            ("2013-01-01T10:00:00.000Z", 1_357_034_400_000),
        ] {
            assert_eq!(parse(text), Ok(ms));
            assert_eq!(format(ms), text);
        }
        assert_eq!(parse("2013-01-01T10:00:00Z"), Ok(1_357_034_400_000));
        assert_eq!(parse("1357034400000"), Ok(1_357_034_400_000));
        for bad in ["2013-02-29T00:00:00Z", "2013-13-01T00:00:00Z", "2013-01-01", "2013-01-01T24:00:00Z", "x"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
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
