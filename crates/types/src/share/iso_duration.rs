//! Parses the durations of ISO 8601 that Kafka accepts in `by_duration:` (KIP-1106).

use std::time::Duration;

/// Parses days, hours, minutes and seconds, such as `P1DT12H` or `PT0.5S`. Upper and lower case are the same. Returns
/// `None` for anything else, such as months or a negative duration, and for more milliseconds than a timestamp holds.
pub(super) fn parse_iso_duration(text: &str) -> Option<Duration> {
    let text = text.to_ascii_uppercase();
    if text == "P" || text.ends_with('T') {
        return None;
    }
    let parts = text.strip_prefix('P')?;
    let (mut date, mut time) = parts.split_once('T').unwrap_or((parts, ""));
    let days = parse_digits(take_part(&mut date, 'D'))?;
    let hours = parse_digits(take_part(&mut time, 'H'))?;
    let minutes = parse_digits(take_part(&mut time, 'M'))?;
    let seconds = take_part(&mut time, 'S');
    let (seconds, fraction) = seconds.split_once(['.', ',']).unwrap_or((seconds, ""));
    if !date.is_empty() || !time.is_empty() || fraction.len() > 9 {
        return None;
    }
    let nanos = parse_digits(&format!("{fraction:0<9}"))?;
    let millis = (((days * 24 + hours) * 60 + minutes) * 60 + parse_digits(seconds)?) * 1000 + nanos / 1_000_000;
    i64::try_from(millis).ok().map(|millis| Duration::from_millis(millis.unsigned_abs()))
}

/// Removes everything up to `unit` from `text`, and returns what precedes the unit. Returns "0" if there is no `unit`.
fn take_part<'a>(text: &mut &'a str, unit: char) -> &'a str {
    let Some((part, rest)) = text.split_once(unit) else { return "0" };
    *text = rest;
    part
}

/// Parses a number without a sign. The result is wide, so that no sum of such numbers overflows.
fn parse_digits(text: &str) -> Option<u128> {
    text.parse::<u64>().ok().filter(|_| !text.starts_with('+')).map(u128::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn days_hours_minutes_and_seconds_add_up() {
        for (text, millis) in
            [("PT1H", 3_600_000), ("P2D", 172_800_000), ("p1dt1h1m1.5s", 90_061_500), ("PT0S", 0), ("PT0,0259S", 25)]
        {
            assert_eq!(parse_iso_duration(text), Some(Duration::from_millis(millis)), "{text}");
        }
    }

    #[test]
    fn other_texts_are_rejected() {
        let wrong = ["", "P", "PT", "P1DT", "1H", "P1H", "P1M", "PT1", "PTH", "PT1M1H", "PT-1H", "-PT1H", "PT1.5H"];
        for text in wrong.into_iter().chain(["PT1.0000000001S", "PT1.+5S", "P18446744073709551615D"]) {
            assert_eq!(parse_iso_duration(text), None, "{text}");
        }
    }
}
