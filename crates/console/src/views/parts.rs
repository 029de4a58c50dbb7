//! HTML that several pages share: findings, and tables of groups.

use std::time::Duration;

use highwater_diagnostics::{Finding, GroupState, Severity, Subject};
use highwater_types::units::{format_bytes, format_duration, format_thousands};
use maud::{Html, ToHtml, html};

use crate::overview::{BrokerReportSummary, GroupSummary, Trend};
use crate::paging::ROWS;
use crate::params::link;

/// Writes a text in which names are between backticks.
pub fn rich_text(text: &str) -> Html {
    html! {
        @for (index, piece) in text.split('`').enumerate() {
            @if index % 2 == 1 { code { (piece) } } @else { (piece) }
        }
    }
}

/// Formats a short time, as in `1.8 ms` or `12 s`.
pub fn latency(time: Duration) -> String {
    match time.as_secs_f64() * 1000.0 {
        ms if ms < 10.0 => format!("{ms:.1} ms"),
        ms if ms < 10_000.0 => format!("{ms:.0} ms"),
        _ => format_duration(time),
    }
}

/// Formats a value, or a dash if it is not known.
pub fn or_dash<T>(value: Option<T>, format: impl Fn(T) -> String) -> String {
    value.map_or_else(|| "–".to_owned(), format)
}

/// Renders one fact in the row at the top of a page, which is a `dl.stats`.
pub fn stat(label: &str, value: impl ToHtml) -> Html {
    html! { div { dt { (label) } dd { (value) } } }
}

/// Lists ids, as in `1, 2, 3`, or returns a dash if there are none.
pub fn id_list(ids: impl IntoIterator<Item = impl ToString>) -> String {
    let ids: Vec<String> = ids.into_iter().map(|id| id.to_string()).collect();
    if ids.is_empty() { "–".to_owned() } else { ids.join(", ") }
}

/// A command for a terminal. The script adds a button that copies it.
pub fn command(text: &str) -> Html {
    html! { div.command { code { (text) } } }
}

/// Links to the pages above this one, as in `Topics / orders`.
pub fn crumbs(steps: &[(&str, &str)]) -> Html {
    html! {
        p.crumb {
            @for (index, (name, address)) in steps.iter().enumerate() {
                @if index > 0 { " / " }
                a href=(address) { (name) }
            }
        }
    }
}

pub fn group_link(id: &str) -> String {
    link("/group", &[("id", id)])
}

/// Returns the word for a severity, and the class that gives it its colour.
fn severity(severity: Severity) -> (&'static str, &'static str) {
    match severity {
        Severity::Outage => ("Outage", "outage"),
        Severity::Risk => ("Risk", "risk"),
        Severity::Notice => ("Notice", "quiet"),
    }
}

/// Links to the pages of the first subjects of a finding.
fn subject_links(subjects: &[Subject]) -> Html {
    const SHOWN_MAX: usize = 3;
    let address = |subject: &Subject| match subject {
        Subject::Cluster | Subject::Controller(_) => "/brokers".to_owned(),
        Subject::Broker(id) => format!("/brokers/{id}"),
        Subject::Topic(topic) => format!("/topics/{topic}"),
        Subject::Partition(topic, id) => {
            format!("/topics/{topic}?page={}#partition-{id}", id.get() as usize / ROWS + 1)
        }
        Subject::Group(id) => group_link(id.as_str()),
    };
    html! {
        @for subject in subjects.iter().take(SHOWN_MAX) { a href=(address(subject)) { (subject) } }
        @if subjects.len() > SHOWN_MAX { span { "+" (subjects.len() - SHOWN_MAX) " more" } }
    }
}

/// The cause of a finding, and what to do.
fn finding_details(finding: &Finding) -> Html {
    html! {
        div.finding {
            p { (rich_text(&finding.why)) }
            p { (rich_text(&finding.advice)) }
            @for text in &finding.commands { (command(text)) }
            @if !finding.checks.is_empty() {
                table {
                    thead { tr { th { "Partition" } th { "Check" } th { "Result" } th { "Detail" } } }
                    tbody {
                        @for check in &finding.checks {
                            tr {
                                td { (check.partition) }
                                td { (check.name) }
                                td { span.risk[check.passed == Some(false)] { (check.result()) } }
                                td { (rich_text(&check.detail)) }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Findings in one line each, which expand when they are clicked. Each comes with the time since it began.
pub fn finding_list(findings: &[(Finding, Option<Duration>)]) -> Html {
    const SHOWN_MAX: usize = 50;
    let left_out = findings.len().saturating_sub(SHOWN_MAX);
    html! {
        ul.findings.plain {
            @for (found, age) in findings.iter().take(SHOWN_MAX) {
                li {
                    details {
                        summary {
                            @let (word, class) = severity(found.severity);
                            span.severity.(class) { (word) }
                            span.what { (rich_text(&found.what)) }
                            span.subjects {
                                (subject_links(&found.subjects))
                                @if let Some(age) = *age { span { "for " (format_duration(age)) } }
                            }
                        }
                        (finding_details(found))
                    }
                }
            }
            @if left_out > 0 { li.quiet { "and " (left_out) " more, on the pages of their topics and groups" } }
        }
    }
}

/// Shows settings, first those that were changed. The others open when they are clicked.
pub fn settings<T>(all: &[T], is_default: impl Fn(&T) -> bool, list: impl Fn(&[&T]) -> Html) -> Html {
    let (default, changed): (Vec<&T>, Vec<&T>) = all.iter().partition(|setting| is_default(setting));
    html! {
        @if !changed.is_empty() { (list(&changed)) }
        details {
            summary.quiet { "Defaults (" (default.len()) ")" }
            (list(&default))
        }
    }
}

/// A bar that shows how full the disks of a broker are.
pub fn disk_level(free_bytes: u64, total_bytes: u64, is_bad: bool) -> Html {
    let used = total_bytes.saturating_sub(free_bytes) as f64 / total_bytes.max(1) as f64 * 100.0;
    level(used, is_bad)
}

/// A bar that is filled up to `percent`.
pub fn level(percent: f64, is_bad: bool) -> Html {
    html! {
        svg.level.wide.bad[is_bad] aria-hidden="true" {
            rect width="100%" height="100%" rx="2" {}
            rect width=(format!("{percent:.0}%")) height="100%" rx="2" {}
        }
    }
}

pub fn free_space(own: &BrokerReportSummary) -> Html {
    html! {
        (disk_level(own.free_bytes, own.total_bytes, own.has_disk_problem))
        (format_bytes(own.free_bytes)) " " small { "free" }
    }
}

/// Says whether a group keeps up, and gives it a colour if it does not.
pub fn trend(trend: Trend) -> Html {
    let (class, text) = match trend {
        Trend::KeepsUp => ("quiet", "stable".to_owned()),
        Trend::CatchesUp(after) => ("", format!("shrinking, ETA {}", format_duration(after))),
        Trend::FallsBehind(records) if records < 0.5 => ("risk", "not shrinking".to_owned()),
        Trend::FallsBehind(records) => ("risk", format!("growing, +{}/s", format_thousands(records.round() as u64))),
        Trend::Stalled => ("risk", "stalled".to_owned()),
        Trend::NobodyReads => ("risk", "inactive".to_owned()),
        Trend::Unknown => ("quiet", "unknown".to_owned()),
    };
    html! { span.(class) { (text) } }
}

pub fn group_state(state: GroupState) -> &'static str {
    match state {
        GroupState::Empty => "Empty",
        GroupState::Stable => "Stable",
        GroupState::Rebalancing => "Rebalancing",
    }
}

/// A table of groups. `letters`: show the letter that marks each group in the lanes of a topic.
pub fn group_table<'a>(groups: impl Iterator<Item = &'a GroupSummary>, letters: bool) -> Html {
    html! {
        table {
            thead {
                tr {
                    th { "Group" }
                    th.wide { "State" }
                    th.number.wide { "Members" }
                    th.number { "Lag" }
                    th.number.wide { "Time lag" }
                    th { "Trend" }
                    th.wide { "Last commit" }
                }
            }
            tbody {
                @for (index, group) in groups.enumerate() {
                    tr id={ "group-" (group.id.as_str()) } {
                        td.name {
                            @if letters { span.letter { (letter(index)) } }
                            a href=(group_link(group.id.as_str())) { (group.id.as_str()) }
                        }
                        td.wide { (group_state(group.state)) }
                        td.number.wide { (group.members) }
                        td.number { (or_dash(group.lag, format_thousands)) }
                        td.number.wide { (or_dash(group.lag_time, format_duration)) }
                        td { (trend(group.trend)) }
                        td.wide.quiet { (or_dash(group.committed, |ago| format!("{} ago", format_duration(ago)))) }
                    }
                }
            }
        }
    }
}

/// Returns the letter that marks a group in the lanes of a topic: A to Z, then `+`.
pub fn letter(index: usize) -> char {
    u8::try_from(index).ok().filter(|index| *index < 26).map_or('+', |index| char::from(b'A' + index))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_between_backticks_are_code_and_nothing_is_html() {
        let text = rich_text("`a<b`: writes & reads").into_string();
        assert_eq!(text, "<code>a&lt;b</code>: writes &amp; reads");
    }

    #[test]
    fn a_group_can_have_any_name() {
        let overview = crate::overview::ClusterOverview::new(std::sync::Arc::new(crate::examples::busy()));
        let id = "<script>\"'&/..";
        let hostile = GroupSummary { id: highwater_types::GroupId::new(id).unwrap(), ..overview.groups[0].clone() };
        let table = group_table([&hostile].into_iter(), true).into_string();
        assert!(!table.contains("<script") && table.contains("&lt;script&gt;&quot;"), "{table}");
        assert!(table.contains("href=\"/group?id=%3Cscript%3E%22%27%26%2F..\""), "{table}");
    }

    #[test]
    fn short_times_have_a_unit_that_fits() {
        let times = [1_800, 9_990, 250_000, 12_000_000].map(|micros| latency(Duration::from_micros(micros)));
        assert_eq!(times, ["1.8 ms", "10.0 ms", "250 ms", "12 s"]);
    }
}
