//! The page of a topic: its partitions as lanes, with marks where the replicas and the groups are.

use std::time::Duration;

use highwater_diagnostics::{Finding, QueueReport};
use highwater_metadata::{PartitionState, TopicMirror};
use highwater_types::units::{format_bytes, format_rate, format_thousands};
use highwater_types::words::count;
use highwater_types::{BrokerId, TierStatus};
use highwater_views::ConfigEntry;
use maud::{Html, html};

use super::charts::traffic_chart;
use super::forms::{TopicActions, change_topic};
use super::mirrors::topic_note;
use super::parts::{self, crumbs, finding_list, group_table, id_list, letter, or_dash, stat};
use super::queues::queue_section;
use crate::overview::{ByteRates, GroupSummary, TopicSummary};
use crate::paging::Paging;
use crate::params::Params;

/// Marks that are closer to each other than this share their label, in percent of the width of a lane.
const MARKS_JOIN: f64 = 6.0;
/// A label stands to the left of its mark, unless there is no room, in percent of the width of a lane.
const LABEL_ROOM: f64 = 12.0;

pub struct TopicView<'a> {
    pub topic: &'a TopicSummary,
    /// `None`: the topic is not mirrored, or is promoted.
    pub mirror: Option<&'a TopicMirror>,
    pub findings: Vec<(Finding, Option<Duration>)>,
    pub traffic: Vec<Option<ByteRates>>,
    /// The partitions on this page of the list.
    pub lanes: Vec<Lane>,
    /// The groups that read the topic. Their marks have the letters A, B, C and so on.
    pub groups: Vec<&'a GroupSummary>,
    pub queues: Vec<&'a QueueReport>,
    /// `None`: the viewer may not see them.
    pub settings: Option<Vec<ConfigEntry>>,
    pub may_read_records: bool,
    pub actions: TopicActions,
    pub params: &'a Params,
}

/// The row of a partition, with a bar for its log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lane {
    pub partition: u32,
    /// The leader, the replicas and the ISR, which are known also if the partition is offline.
    pub state: PartitionState,
    /// `Err`: the reason for which the offsets are not known.
    pub offsets: Result<LaneOffsets, String>,
}

/// The offsets at which a partition begins and ends, and those that its replicas and groups have reached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LaneOffsets {
    pub start: i64,
    pub high_watermark: i64,
    pub end: i64,
    /// The leader is the first.
    pub replicas: Vec<LaneReplica>,
    /// Groups by their index in [`TopicView::groups`], each with the offset that it reads next.
    pub readers: Vec<(usize, i64)>,
    /// `None`: the topic is not tiered.
    pub tier: Option<TierStatus>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LaneReplica {
    pub broker: BrokerId,
    /// The offset up to which the replica has the log. `None`: it has not asked the leader yet.
    pub end: Option<i64>,
    pub is_in_sync: bool,
}

/// A mark on a lane, with a label for each replica or group that is there.
#[derive(Debug, Clone, PartialEq)]
struct Mark {
    /// In percent of the lane's width.
    at: f64,
    labels: Vec<Label>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Label {
    text: String,
    is_leader: bool,
    is_late: bool,
}

impl TopicView<'_> {
    pub fn render(&self) -> Html {
        let topic = self.topic;
        let name = topic.name.as_str();
        let path = format!("/topics/{name}");
        html! {
            section.intro {
                (crumbs(&[("Topics", "/topics")]))
                div.headline {
                    h1 { (name) }
                    div.actions {
                        @if self.may_read_records { a.button href={ (path) "/records" } { "Records" } }
                        @if self.actions.may_write && self.mirror.is_none() {
                            a.button href={ (path) "/produce" } { "Produce record" }
                        }
                    }
                }
                @if let Some(mirror) = self.mirror { (topic_note(mirror)) }
                dl.stats {
                    (stat("Partitions", topic.partitions))
                    (stat("Replication factor", topic.replicas))
                    (stat("Cleanup policy", topic.cleanup_policy))
                    (stat("Records", or_dash(topic.records, format_thousands)))
                    (stat("Size", format_bytes(topic.size_bytes)))
                    (stat("In", html! {
                        (format_rate(topic.traffic.bytes_in))
                        small { (format_thousands(topic.records_in.round() as u64)) " records/s" }
                    }))
                    (stat("Out", format_rate(topic.traffic.bytes_out)))
                }
                (finding_list(&self.findings))
            }
            section { h2 { "Throughput" } (traffic_chart(self.traffic.iter().copied())) }
            section {
                h2 { "Partitions" }
                (self.lane_table())
                @if self.lanes.iter().flat_map(|lane| &lane.offsets).any(|offsets| offsets.tier.is_some()) {
                    p.quiet { "Underlined: uploaded to tiered storage. Dashed: remote only." }
                }
                (Paging::new(topic.partitions, self.params.get("page")).links(&path, self.params))
            }
            section {
                h2 { "Consumer groups" }
                @if self.groups.is_empty() {
                    p.empty { "No consumer groups." }
                } @else {
                    (group_table(self.groups.iter().copied(), true))
                }
            }
            (queue_section("Queues", &self.queues))
            section { h2 { "Configuration" } (self.settings()) }
            (change_topic(name, self.actions))
        }
    }

    fn lane_table(&self) -> Html {
        let lengths = self.lanes.iter().filter_map(|lane| lane.offsets.as_ref().ok()).map(|it| it.end - it.start);
        let longest = lengths.max().unwrap_or(0).max(1);
        html! {
            table.lanes {
                thead {
                    tr {
                        th { "Partition" }
                        th { "Leader" }
                        th { "Replicas" }
                        th { "ISR" }
                        th.number.wide { "Start offset" }
                        th.number { "High watermark" }
                        th.scale.wide {
                            "Log (replicas above, groups below)"
                            div.ends { span { "0" } span { (count(longest, "offset")) } }
                        }
                        th.wide { "Status" }
                    }
                }
                tbody { @for lane in &self.lanes { (lane.row(longest)) } }
            }
        }
    }

    fn settings(&self) -> Html {
        let Some(settings) = &self.settings else {
            return html! { p.empty { "Not authorized: requires DescribeConfigs." } };
        };
        parts::settings(settings, |setting| !setting.overridden, setting_list)
    }
}

pub(super) fn setting_list(settings: &[&ConfigEntry]) -> Html {
    html! {
        table.settings {
            thead { tr { th { "Config" } th { "Value" } th.wide { "Description" } } }
            tbody {
                @for setting in settings {
                    tr { td.name { (setting.key) } td.name { (setting.value) } td.wide { small { (setting.help) } } }
                }
            }
        }
    }
}

impl Lane {
    fn row(&self, longest: i64) -> Html {
        let state = &self.state;
        html! {
            tr id={ "partition-" (self.partition) } {
                td { (self.partition) }
                td { @if let Some(leader) = state.leader() { (leader) } @else { span.outage { "none" } } }
                td.ids { (id_list(&state.replicas)) }
                td.ids.risk[state.is_under_replicated()] { (id_list(&state.isr)) }
                @match &self.offsets {
                    Ok(offsets) => {
                        td.number.wide { (offsets.start) }
                        td.number { (offsets.high_watermark) }
                        td.lane.wide { (offsets.picture(longest)) }
                        td.status.wide {
                            (offsets.replica_state())
                            @if let Some(tier) = &offsets.tier { (tier_state(tier)) }
                            @if state.is_moving() { div.quiet { "reassigning" (state.move_reason.because()) } }
                        }
                    }
                    Err(why) => { td.outage colspan="4" { (why) } }
                }
            }
        }
    }
}

impl LaneOffsets {
    /// Draws the partition as a bar. `longest` is the number of offsets of a bar that is as wide as the lane.
    fn picture(&self, longest: i64) -> Html {
        let place = |offset: i64| (offset.clamp(self.start, self.end) - self.start) as f64 / longest as f64 * 100.0;
        let replica = |(index, it): (usize, &LaneReplica)| {
            let label = Label { text: it.broker.to_string(), is_leader: index == 0, is_late: !it.is_in_sync };
            (place(it.end.unwrap_or(self.start)), label)
        };
        let reader = |(group, next): &(usize, i64)| {
            (place(*next), Label { text: letter(*group).to_string(), is_leader: false, is_late: false })
        };
        html! {
            svg role="img" aria-label={ "Offsets " (self.start) " to " (self.end) } {
                rect.log y="18" height="12" rx="3" width=(percent(place(self.end))) {}
                @if let Some(tier) = &self.tier {
                    rect.remote y="18" height="12" rx="3" width=(percent(place(tier.local_start.get()))) {
                        title { "Remote only: offsets below " (tier.local_start) }
                    }
                    rect.uploaded y="27" height="3" width=(percent(place(tier.end.get()))) {
                        title { "Uploaded: offsets below " (tier.end) }
                    }
                }
                @for mark in join_marks(self.replicas.iter().enumerate().map(replica).collect()) {
                    (mark.draw("replica", 15, 33, 11))
                }
                @for mark in join_marks(self.readers.iter().map(reader).collect()) {
                    (mark.draw("reader", 24, 36, 47))
                }
            }
        }
    }

    /// Says which replicas lack records.
    fn replica_state(&self) -> Html {
        let late: Vec<&LaneReplica> = self.replicas.iter().filter(|replica| !replica.is_in_sync).collect();
        html! {
            @if late.is_empty() { span.quiet { "in sync" } }
            @for replica in late {
                div.risk {
                    "broker " (replica.broker)
                    @match replica.end {
                        Some(end) => { ": lag " (format_thousands(u64::try_from(self.end - end).unwrap_or(0))) }
                        None => { ": not fetching" }
                    }
                }
            }
        }
    }
}

/// Says how much of a partition is in the bucket, and what is wrong with that.
fn tier_state(tier: &TierStatus) -> Html {
    html! {
        div.quiet { (format_bytes(tier.bytes)) " remote" }
        @if let Some(problem) = &tier.problem { div.risk title=(problem.message) { "bucket error" } }
    }
}

fn percent(value: f64) -> String {
    format!("{value:.2}%")
}

/// Joins marks that are so close that their labels would cover each other.
fn join_marks(mut marks: Vec<(f64, Label)>) -> Vec<Mark> {
    // The sort keeps the leader before the replicas that have the same records.
    marks.sort_by(|(one, _), (other, _)| other.total_cmp(one));
    let mut joined: Vec<Mark> = Vec::new();
    for (at, label) in marks {
        match joined.last_mut() {
            Some(last) if last.at - at < MARKS_JOIN => last.labels.push(label),
            _ => joined.push(Mark { at, labels: vec![label] }),
        }
    }
    joined
}

impl Mark {
    /// Draws a line from `top` to `bottom`, and its labels at the height `text_y`.
    fn draw(&self, class: &str, top: u32, bottom: u32, text_y: u32) -> Html {
        let anchor = if self.at > LABEL_ROOM { "end" } else { "start" };
        let is_late = self.labels.iter().all(|label| label.is_late);
        html! {
            // An `svg` element of its own, so that the style sheet can move the mark when the page is updated.
            svg.mark.(class).late[is_late] x=(percent(self.at)) {
                line y1=(top) y2=(bottom) {}
                text y=(text_y) text-anchor=(anchor) {
                    @for (index, label) in self.labels.iter().enumerate() {
                        @if index > 0 { " " }
                        tspan.leader[label.is_leader].late[label.is_late] { (label.text) }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use highwater_types::MoveReason;

    use super::*;
    use crate::overview::ClusterOverview;

    fn replica(broker: u32, end: Option<i64>, is_in_sync: bool) -> LaneReplica {
        LaneReplica { broker: BrokerId::new(broker), end, is_in_sync }
    }

    fn view<'a>(overview: &'a ClusterOverview, params: &'a Params, lanes: Vec<Lane>) -> TopicView<'a> {
        TopicView {
            topic: &overview.topics[0],
            mirror: None,
            findings: Vec::new(),
            traffic: Vec::new(),
            lanes,
            groups: overview.groups.iter().collect(),
            queues: Vec::new(),
            settings: None,
            may_read_records: false,
            actions: TopicActions::default(),
            params,
        }
    }

    #[test]
    fn a_mirrored_topic_is_marked_as_read_only() {
        let overview = ClusterOverview::new(Arc::new(crate::examples::mirrored()));
        let mirror = overview.report.image.topic_by_name("orders").unwrap().unpromoted_mirror();
        let actions = TopicActions { may_write: true, ..TopicActions::default() };
        let params = Params::default();
        let page = TopicView { mirror, actions, ..view(&overview, &params, Vec::new()) }.render().into_string();
        assert!(page.contains("Read-only: mirror <a href=\"/mirrors#mirror-old\">old</a>"), "{page}");
        assert!(!page.contains("Produce record"), "{page}");
    }

    #[test]
    fn a_replica_that_lacks_records_has_a_mark_of_its_own() {
        let replicas = vec![replica(2, Some(1000), true), replica(1, Some(990), true), replica(3, Some(400), false)];
        let offsets =
            LaneOffsets { start: 0, high_watermark: 990, end: 1000, replicas, readers: vec![(0, 500)], tier: None };
        let picture = offsets.picture(2000).into_string();
        assert!(picture.contains("width=\"50.00%\"") && picture.contains("x=\"20.00%\""), "{picture}");
        assert_eq!(picture.matches("class=\"mark replica").count(), 2, "replicas 1 and 2 share a mark: {picture}");
        assert!(offsets.replica_state().into_string().contains("broker 3: lag 600"));
    }

    #[test]
    fn empty_partitions_and_those_without_a_leader_have_lanes() {
        let empty = LaneOffsets {
            start: 12_345,
            high_watermark: 12_345,
            end: 12_345,
            replicas: vec![replica(1, None, true)],
            readers: Vec::new(),
            tier: None,
        };
        let state = PartitionState::new([1, 2, 3].map(BrokerId::new).to_vec(), [1, 2].map(BrokerId::new).to_vec());
        let moving = PartitionState { adding: vec![BrokerId::new(3)], move_reason: MoveReason::Racks, ..state.clone() };
        let lanes = vec![
            Lane { partition: 0, state: moving, offsets: Ok(empty) },
            Lane {
                partition: 1,
                state: PartitionState { leadership: None.into(), ..state },
                offsets: Err("partition 1 has <no> leader".to_owned()),
            },
        ];
        let overview = ClusterOverview::new(Arc::new(crate::examples::busy()));
        let page = view(&overview, &Params::default(), lanes).render().into_string();
        assert!(!page.contains("NaN") && page.contains("partition 1 has &lt;no&gt; leader"), "{page}");
        assert!(
            page.contains(r#"none</span></td><td class="ids">1, 2, 3</td><td class="ids risk">1, 2</td>"#),
            "{page}"
        );
        assert_eq!(page.matches(">12345</td>").count(), 2, "offsets have no separators: {page}");
        assert!(page.contains("reassigning, because two replicas shared a rack"), "{page}");
        assert!(page.contains("Not authorized: requires DescribeConfigs.") && !page.contains("/records"), "{page}");
    }
}
