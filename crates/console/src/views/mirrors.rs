//! The mirrors, each with the progress of its topics and groups.

use highwater_metadata::{MirrorState, TopicMirror};
use highwater_types::units::{format_duration, format_rate, format_thousands};
use highwater_views::{MirrorGroupState, MirrorGroupStatus, MirrorStatus, MirrorTopicState, MirrorTopicStatus};
use maud::{Html, html};

use super::parts::{level, or_dash, rich_text, stat};
use crate::paging::Paging;
use crate::params::Params;

/// Renders all mirrors. The parameter `page` selects the rows of all their tables.
pub fn list(mirrors: &[MirrorStatus], params: &Params) -> Html {
    let longest = mirrors.iter().map(|mirror| mirror.topics.len().max(mirror.groups.len())).max().unwrap_or(0);
    let paging = Paging::new(longest, params.get("page"));
    html! {
        section.intro {
            h1 { "Mirrors (" (mirrors.len()) ")" }
            p { "A mirror copies topics and group offsets from another cluster, with each record at its old offset." }
        }
        @if mirrors.is_empty() { section.close { p.empty { "No mirrors." } } }
        @for mirror in mirrors { (section(mirror, &paging)) }
        (paging.links("/mirrors", params))
    }
}

/// Says on the page of a topic that it is read-only. Renders nothing for a promoted topic.
pub fn topic_note(topic: &TopicMirror) -> Html {
    let state = match topic.state {
        MirrorState::Following => "copies this topic from its source",
        MirrorState::Closing { .. } => "is cutting this topic over",
        MirrorState::Stopped { .. } => "has stopped copying this topic",
        MirrorState::Promoted { .. } => return Html::default(),
    };
    html! {
        @if let Some(name) = &topic.mirror {
            p { "Read-only: mirror " a href={ "/mirrors#mirror-" (name) } { (name) } " " (state) "." }
        }
    }
}

fn section(mirror: &MirrorStatus, paging: &Paging) -> Html {
    let rows = paging.rows();
    let topics: Vec<_> = mirror.topics.iter().skip(rows.start).take(rows.len()).collect();
    let groups: Vec<_> = mirror.groups.iter().skip(rows.start).take(rows.len()).collect();
    let addresses = mirror.source_addresses.join(", ");
    let limit = mirror.bytes_per_second_max.map(|max| format_rate(max as f64));
    html! {
        section id={ "mirror-" (mirror.name) } {
            h2 { (mirror.name) }
            dl.stats {
                (stat("State", if mirror.is_failed_over { "Failed over" } else { "Active" }))
                (stat("Source address", if addresses.is_empty() { "–" } else { &addresses }))
                (stat("Source cluster ID", &mirror.source_cluster_id))
                (stat("Topic pattern", html! { code { (mirror.topic_pattern) } }))
                (stat("Group pattern", html! { code { (mirror.group_pattern) } }))
                (stat("Throughput", format_rate(mirror.bytes_per_second as f64)))
                (stat("Rate limit per broker", limit.as_deref().unwrap_or("none")))
            }
            @for problem in &mirror.problems { p.note.risk { (rich_text(problem)) } }
        }
        @if mirror.topics.is_empty() { section.close { p.empty { "No mirrored topics." } } }
        @if !topics.is_empty() { section.close { (topic_table(&topics)) } }
        @if !groups.is_empty() { section.close { (group_table(&groups)) } }
    }
}

fn topic_table(topics: &[&MirrorTopicStatus]) -> Html {
    html! {
        table {
            thead {
                tr {
                    th { "Topic" }
                    th { "State" }
                    th { "Progress" }
                    th.number { "Lag" }
                    th.number.wide { "Time lag" }
                    th.wide { "Details" }
                }
            }
            tbody { @for topic in topics { (topic_row(topic)) } }
        }
    }
}

fn topic_row(topic: &MirrorTopicStatus) -> Html {
    let is_stopped = topic.state == MirrorTopicState::Stopped;
    // The source of a promoted topic has offsets that will never be copied, so they are neither lag nor progress.
    let (lag, lost) = match topic.state {
        MirrorTopicState::Promoted => (None, topic.offsets_behind().filter(|offsets| *offsets > 0)),
        MirrorTopicState::Following | MirrorTopicState::Closing | MirrorTopicState::Stopped => {
            (topic.offsets_behind(), None)
        }
    };
    let details = [
        topic.problem.clone(),
        topic.cut_over_failure.as_ref().map(|why| format!("Last cut-over failed: {why}")),
        topic.missed_records.as_ref().map(|records| format!("Missed records: {records}")),
        lost.map(|offsets| format!("Offsets only at the source: {}", format_thousands(offsets))),
        topic.is_fenced.then(|| "Fenced at the source".to_owned()),
    ];
    html! {
        tr {
            td.name { a href={ "/topics/" (topic.topic) } { (topic.topic) } }
            td { span.risk[is_stopped] { (topic.state.as_str()) } }
            td {
                @if let Some(lag) = lag {
                    @let percent = percent_copied(lag, topic.source_offsets());
                    (level(percent as f64, is_stopped)) (percent) "%"
                } @else {
                    "–"
                }
            }
            td.number { (or_dash(lag, format_thousands)) }
            td.number.wide { (or_dash(topic.behind(), format_duration)) }
            td.wide { @for detail in details.iter().flatten() { div { small { (rich_text(detail)) } } } }
        }
    }
}

/// Rounds down, so that only a topic without lag shows 100%.
fn percent_copied(lag: u64, source_offsets: u64) -> u128 {
    if lag == 0 {
        return 100;
    }
    u128::from(source_offsets.saturating_sub(lag)) * 100 / u128::from(source_offsets.max(lag))
}

fn group_table(groups: &[&MirrorGroupStatus]) -> Html {
    html! {
        table {
            thead { tr { th { "Group or queue" } th { "State" } th { "Members at source" } th.wide { "Details" } } }
            tbody {
                @for group in groups {
                    tr {
                        td.name { (group.group) }
                        td { span.risk[group.state == MirrorGroupState::Waiting] { (group.state.as_str()) } }
                        td { (if group.has_source_members { "yes" } else { "no" }) }
                        td.wide { @if let Some(reason) = &group.reason { small { (rich_text(reason)) } } }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::overview::{ClusterOverview, Trend};

    #[test]
    fn a_mirror_shows_the_progress_of_its_topics_and_groups() {
        let overview = ClusterOverview::new(Arc::new(crate::examples::mirrored()));
        let page = list(&overview.mirrors, &Params::default()).into_string();
        for expected in ["id=\"mirror-old\"", "width=\"25%\"", ">2,250<", ">waiting<", "members at the source"] {
            assert!(page.contains(expected), "{expected}: {page}");
        }
        assert_eq!(overview.groups[0].trend, Trend::Unknown, "the group is not inactive: it runs at the source");
    }

    #[test]
    fn a_mirror_shows_each_address_of_its_source_once() {
        let mut report = crate::examples::mirrored();
        for (id, broker) in &mut report.brokers {
            broker.mirrors.get_mut("old").unwrap().source_addresses = vec!["kafka:9092".into(), format!("k{id}:9092")];
        }
        let page = list(&report.mirrors(), &Params::default()).into_string();
        assert!(page.contains("Source address</dt><dd>k1:9092, k2:9092, kafka:9092<"), "{page}");
    }

    #[test]
    fn what_a_source_says_is_no_html() {
        let mut mirrors = crate::examples::mirrored().mirrors();
        let hostile = "<script>".to_owned();
        let mirror = &mut mirrors[0];
        (mirror.source_cluster_id, mirror.problems) = (hostile.clone(), vec![hostile.clone()]);
        (mirror.topics[0].problem, mirror.groups[0].group) = (Some(hostile.clone()), hostile);
        let page = list(&mirrors, &Params::default()).into_string();
        assert_eq!(page.matches("&lt;script&gt;").count(), 4, "{page}");
    }

    #[test]
    fn only_a_topic_without_lag_is_complete() {
        let percents =
            [(0, 0), (1, 1_000_000), (5, 0), (u64::MAX / 2, u64::MAX)].map(|(lag, all)| percent_copied(lag, all));
        assert_eq!(percents, [100, 99, 0, 50]);
    }
}
