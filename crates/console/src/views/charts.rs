//! Charts of the last 15 minutes. Their points are evenly spaced, the oldest first. One that is `None` leaves a gap.

use highwater_types::units::{format_rate, format_thousands};
use maud::{Html, html};

use crate::overview::ByteRates;

/// The size of a chart, in the units of its coordinates.
const HEIGHT: f64 = 100.0;
const WIDTH: f64 = 900.0;

/// A line of a chart.
struct Line<'a> {
    /// The CSS class.
    class: &'a str,
    caption: &'a str,
    values: Vec<Option<f64>>,
}

/// A chart of the bytes that are written and read in a second.
pub fn traffic_chart(points: impl IntoIterator<Item = Option<ByteRates>>) -> Html {
    let (written, read) =
        points.into_iter().map(|point| point.map(|rates| (rates.bytes_in, rates.bytes_out)).unzip()).unzip();
    let lines = [
        Line { class: "in", caption: "In (produced)", values: written },
        Line { class: "out", caption: "Out (consumed)", values: read },
    ];
    // With a power of two at the top, the labels of the scale are round numbers of KiB or MiB.
    chart("Throughput", &lines, highest(&lines, 1024.0).log2().ceil().exp2(), format_rate)
}

/// A chart of the records that a group has not read yet.
pub fn lag_chart(points: &[Option<u64>]) -> Html {
    let values = points.iter().map(|lag| lag.map(|lag| lag as f64)).collect();
    let lines = [Line { class: "in", caption: "Unread records", values }];
    let highest = highest(&lines, 10.0);
    let step = 2.0 * 10_f64.powf(highest.log10().ceil() - 1.0);
    chart("Lag", &lines, (highest / step).ceil() * step, |lag| format_thousands(lag as u64))
}

fn highest(lines: &[Line<'_>], least: f64) -> f64 {
    lines.iter().flat_map(|line| line.values.iter().flatten().copied()).fold(least, f64::max)
}

/// Returns the SVG paths of a line and of the area below it.
fn paths(values: &[Option<f64>], top: f64) -> (String, String) {
    let step = WIDTH / values.len().saturating_sub(1).max(1) as f64;
    let place = |(index, value): (usize, &Option<f64>)| Some((index as f64 * step, HEIGHT * (1.0 - (*value)? / top)));
    let places: Vec<_> = values.iter().enumerate().map(place).collect();
    let (mut line, mut area) = (String::new(), String::new());
    for run in places.split(Option::is_none) {
        let (Some(Some((first, _))), Some(Some((last, _)))) = (run.first(), run.last()) else { continue };
        let points = Vec::from_iter(run.iter().flatten().map(|(x, y)| format!("{x:.1} {y:.1}"))).join("L");
        line += &format!("M{points}");
        area += &format!("M{points}L{last:.1} {HEIGHT}L{first:.1} {HEIGHT}Z");
    }
    (line, area)
}

fn chart(title: &str, lines: &[Line<'_>], top: f64, label: fn(f64) -> String) -> Html {
    html! {
        figure.traffic {
            figcaption.small.quiet {
                @for line in lines { span { i.key.(line.class) {} (line.caption) } }
                @if lines[0].values.first() == Some(&None) { span { "Sampled while this console is in use" } }
            }
            div.plot {
                div.axis { @for share in [1.0, 0.5, 0.0] { span { (label(top * share)) } } }
                svg viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } preserveAspectRatio="none" role="img"
                    aria-label={ (title) ", last 15 minutes" } {
                    path.area d=(paths(&lines[0].values, top).1) {}
                    @for y in [0.0, HEIGHT / 2.0, HEIGHT] { line.grid x1="0" x2=(WIDTH) y1=(y) y2=(y) {} }
                    @for line in lines { path.(line.class) d=(paths(&line.values, top).0) {} }
                }
                div.ends { @for time in ["15 min ago", "10 min", "5 min", "now"] { span { (time) } } }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_picture_of_no_traffic_is_a_flat_line() {
        let chart = traffic_chart([Some(ByteRates::default()); 3]).into_string();
        assert!(chart.contains("M0.0 100.0L450.0 100.0L900.0 100.0") && !chart.contains("NaN"), "{chart}");
        assert!(!traffic_chart([]).into_string().contains("NaN"));
    }

    #[test]
    fn the_scale_of_the_chart_has_round_numbers_above_the_highest_rate() {
        let chart = traffic_chart([Some(ByteRates { bytes_in: 3_145_728.0, bytes_out: 0.0 })]).into_string();
        assert!(chart.contains("<span>4.0 MiB/s</span><span>2.0 MiB/s</span><span>0 B/s</span>"), "{chart}");
        assert!(chart.contains("M0.0 25.0"), "{chart}");
    }

    #[test]
    fn an_unknown_lag_is_a_gap_and_not_zero() {
        let chart = lag_chart(&[Some(0), Some(3000), None, Some(1000)]).into_string();
        assert!(chart.contains("<span>4,000</span><span>2,000</span><span>0</span>"), "{chart}");
        assert!(chart.contains(r#"d="M0.0 100.0L300.0 25.0M900.0 75.0""#), "{chart}");
    }
}
