//! The list of consumer groups, the page of one group with its partitions, and the preview of a reset.

use std::time::Duration;

use highwater_client::{GroupDescription, MemberDescription};
use highwater_diagnostics::{Finding, QueueReport};
use highwater_record_tools::PlannedReset;
use highwater_types::Offset;
use highwater_types::units::{format_duration, format_thousands};
use highwater_types::words::count;
use maud::{Html, html};

use super::charts::lag_chart;
use super::parts::{
    command, crumbs, finding_list, group_link, group_state, group_table, id_list, or_dash, stat, trend,
};
use super::queues::queue_section;
use crate::overview::GroupSummary;
use crate::paging::{Paging, ROWS};
use crate::params::{Params, link};

pub struct GroupView<'a> {
    pub group: &'a GroupSummary,
    /// The assignments have only the topics that the viewer may see. `Err`: the reason why there is no description.
    pub description: Result<GroupDescription, String>,
    pub findings: Vec<(Finding, Option<Duration>)>,
    pub lag: Vec<Option<u64>>,
    pub partitions: Vec<GroupPartitionRow<'a>>,
    /// The viewer may change the group's offsets in these topics.
    pub topics_to_reset: Vec<&'a str>,
    pub may_delete: bool,
    /// The offsets were changed a moment ago.
    pub is_reset: bool,
}

pub struct GroupPartitionRow<'a> {
    pub topic: &'a str,
    pub partition: u32,
    pub next: Option<Offset>,
    pub high_watermark: Option<Offset>,
    pub lag: Option<u64>,
    /// The time since the last commit.
    pub committed: Option<Duration>,
    pub member: Option<&'a (String, String)>,
    pub is_stalled: bool,
}

/// The preview of a reset: the offsets of a group before and after it.
pub struct ResetView<'a> {
    pub group: &'a str,
    pub topic: &'a str,
    pub topic_id: highwater_types::TopicId,
    pub planned: &'a [PlannedReset],
    /// The number of the group's members. Offsets can be changed only if there are none.
    pub members: u32,
    /// The command that does the same.
    pub command: String,
}

/// Adds a note to a list of groups or queues if `report` may lack some.
pub fn noting_missing_groups(report: &highwater_diagnostics::ClusterReport, list: Html) -> Html {
    html! {
        (list)
        @if report.lacks_groups() {
            p.empty { "This list may be incomplete: a coordinator is not responding." }
        }
    }
}

/// The page with all groups that the viewer may see, those with the largest lag first. Share groups follow as queues.
pub fn list(groups: &[&GroupSummary], queues: &[&QueueReport], params: &Params) -> Html {
    let paging = Paging::new(groups.len(), params.get("page"));
    html! {
        section.intro { h1 { "Consumer groups (" (groups.len()) ")" } }
        section.close {
            @if groups.is_empty() {
                p.empty { "No consumer groups found. To start a consumer:" }
                (command("highwater consume orders --group billing"))
            } @else {
                (group_table(groups[paging.rows()].iter().copied(), false))
                (paging.links("/groups", params))
            }
        }
        (queue_section("Queues (share groups)", queues))
    }
}

impl GroupView<'_> {
    pub fn render(&self) -> Html {
        let group = self.group;
        let described = self.description.as_ref().ok();
        let assignor = described.map(|described| described.assignor.as_str()).filter(|name| !name.is_empty());
        html! {
            section.intro {
                (crumbs(&[("Groups", "/groups")]))
                h1 { (group.id.as_str()) }
                dl.stats {
                    (stat(
                        "State", described.map_or(group_state(group.state), |described| described.group.state.as_str())
                    ))
                    (stat("Protocol", described.map_or("–", |described| described.group.protocol.name())))
                    (stat("Assignor", assignor.unwrap_or("–")))
                    (stat("Members", described.map_or(group.members as usize, |described| described.members.len())))
                    (stat("Lag", or_dash(group.lag, format_thousands)))
                    (stat("Time lag", or_dash(group.lag_time, format_duration)))
                    (stat("Trend", trend(group.trend)))
                }
                @if self.is_reset { p.notice role="status" { "Offsets reset." } }
                (finding_list(&self.findings))
            }
            section { h2 { "Lag" } (lag_chart(&self.lag)) }
            section {
                h2 { "Members" }
                @match &self.description {
                    Ok(described) => { (member_table(&described.members)) }
                    Err(why) => { p.empty { (why) } }
                }
            }
            section { h2 { "Partitions" } (self.partition_table()) }
            @if !self.topics_to_reset.is_empty() {
                section { h2 { "Reset offsets" } (self.reset_form()) }
            }
            @if self.may_delete {
                section { a.button href=(link("/group/delete", &[("id", group.id.as_str())])) { "Delete group…" } }
            }
        }
    }

    fn partition_table(&self) -> Html {
        html! {
            @if self.partitions.is_empty() {
                p.empty { "No committed offsets found." }
            } @else {
                table {
                    thead {
                        tr {
                            th { "Partition" }
                            th.number.wide { "Current offset" }
                            th.number.wide { "High watermark" }
                            th.number { "Lag" }
                            th.wide { "Last commit" }
                            th { "Member" }
                        }
                    }
                    tbody {
                        @for row in &self.partitions {
                            tr id={ "partition-" (row.topic) "-" (row.partition) } {
                                td.name {
                                    a href={ "/topics/" (row.topic) } { (row.topic) } " "
                                    span.quiet { (row.partition) }
                                }
                                td.number.wide { (or_dash(row.next, |next| next.to_string())) }
                                td.number.wide { (or_dash(row.high_watermark, |end| end.to_string())) }
                                td.number { (or_dash(row.lag, format_thousands)) }
                                td.wide {
                                    (or_dash(row.committed, |ago| format!("{} ago", format_duration(ago))))
                                    @if row.is_stalled { " " span.risk { "stalled" } }
                                }
                                td {
                                    @match row.member {
                                        Some((client, host)) => { (client) " " small { (host) } }
                                        None => { span.quiet { "none" } }
                                    }
                                }
                            }
                        }
                    }
                }
            }
        }
    }

    fn reset_form(&self) -> Html {
        html! {
            form.line action="/group/reset" {
                input type="hidden" name="id" value=(self.group.id.as_str());
                label {
                    "Topic"
                    select name="topic" { @for topic in &self.topics_to_reset { option { (topic) } } }
                }
                label { "Partition" input name="partition" placeholder="all" size="4" inputmode="numeric"; }
                label {
                    "Reset to"
                    input name="to" placeholder="beginning, -1h, offset:17" size="26" required autocomplete="off";
                }
                button { "Preview" }
            }
        }
    }
}

fn member_table(members: &[MemberDescription]) -> Html {
    html! {
        @if members.is_empty() {
            p.empty { "No members." }
        } @else {
            table {
                thead {
                    tr {
                        th { "Client ID" }
                        th { "Host" }
                        th.wide { "Member ID" }
                        th.wide { "Instance ID" }
                        th { "Assignment" }
                    }
                }
                tbody {
                    @for member in members.iter().take(ROWS) {
                        tr {
                            td.name { (member.client_id) }
                            td.name { (member.client_host) }
                            td.wide.mono.quiet { (member.member_id) }
                            td.wide.name { (member.instance_id.as_deref().unwrap_or("–")) }
                            td.name {
                                @if member.assignment.is_empty() { "–" }
                                @for of_topic in member.assignment.chunk_by(|one, next| one.0 == next.0) {
                                    @let topic = &of_topic[0].0;
                                    div {
                                        a href={ "/topics/" (topic) } { (topic) } " "
                                        span.quiet { (id_list(of_topic.iter().map(|(_, partition)| partition))) }
                                    }
                                }
                            }
                        }
                    }
                }
            }
            @if members.len() > ROWS { p.after.quiet { "and " (count(members.len() - ROWS, "more member")) } }
        }
    }
}

impl ResetView<'_> {
    pub fn render(&self) -> Html {
        let offsets: Vec<String> =
            self.planned.iter().map(|reset| format!("{}:{}", reset.partition, reset.after)).collect();
        html! {
            section.intro {
                (crumbs(&[("Groups", "/groups"), (self.group, &group_link(self.group))]))
                h1 { "Reset offsets in " (self.topic) "?" }
                p { "Preview: no changes applied yet." }
            }
            section.close {
                table {
                    thead {
                        tr {
                            th { "Partition" } th.number { "Current offset" } th.number { "New offset" } th { "Effect" }
                        }
                    }
                    tbody {
                        @for it in self.planned {
                            tr {
                                td { (it.partition) }
                                td.number { (or_dash(it.before, |before| before.to_string())) }
                                td.number { (it.after) }
                                td { (effect(it)) }
                            }
                        }
                    }
                }
                @if self.members == 0 {
                    form.actions method="post" action="/group/reset" {
                        input type="hidden" name="id" value=(self.group);
                        input type="hidden" name="topic" value=(self.topic);
                        input type="hidden" name="topic_id" value=(self.topic_id.to_string());
                        input type="hidden" name="offsets" value=(offsets.join(","));
                        button.main { "Reset offsets" }
                        a.button href=(group_link(self.group)) { "Cancel" }
                    }
                } @else {
                    p.notice {
                        "The group has " (count(self.members, "member"))
                        ". Stop its consumers first, then reload this page."
                    }
                }
            }
            section { h2 { "CLI equivalent" } (command(&self.command)) }
        }
    }
}

/// Says what a reset does to a partition.
fn effect(planned: &PlannedReset) -> String {
    match planned.before {
        None => "initial offset".to_owned(),
        Some(before) if before < planned.after => {
            format!("skips {}", count(planned.after.distance_from(before), "record"))
        }
        Some(before) if before > planned.after => {
            format!("replays {}", count(before.distance_from(planned.after), "record"))
        }
        Some(_) => "unchanged".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use highwater_types::PartitionId;

    use super::*;
    use crate::overview::ClusterOverview;

    fn planned(before: Option<i64>, after: i64) -> PlannedReset {
        PlannedReset { partition: PartitionId::new(3), before: before.map(Offset::new), after: Offset::new(after) }
    }

    fn preview(members: u32) -> String {
        let planned = [planned(Some(10), 7), planned(Some(10), 11), planned(None, 0)];
        let command = "highwater group reset-offsets".to_owned();
        ResetView {
            group: "a\"<b>",
            topic: "orders",
            topic_id: highwater_types::TopicId::NIL,
            planned: &planned,
            members,
            command,
        }
        .render()
        .into_string()
    }

    #[test]
    fn a_reset_is_shown_before_it_is_done_and_the_form_has_exactly_these_offsets() {
        let page = preview(0);
        for text in
            ["replays 3 records", "skips 1 record<", "initial offset", "value=\"3:7,3:11,3:0\"", "method=\"post\""]
        {
            assert!(page.contains(text), "{text}: {page}");
        }
        assert!(!page.contains("<b>") && page.contains("value=\"a&quot;&lt;b&gt;\""), "{page}");
    }

    #[test]
    fn the_offsets_of_a_group_with_members_can_not_be_changed() {
        let page = preview(2);
        assert!(!page.contains("<form") && page.contains("has 2 members"), "{page}");
    }

    #[test]
    fn a_group_has_a_page_even_if_its_description_fails() {
        let overview = ClusterOverview::new(Arc::new(crate::examples::busy()));
        let next = Some(Offset::new(12_345));
        let row = GroupPartitionRow {
            topic: "orders",
            partition: 0,
            next,
            high_watermark: Some(Offset::new(14_345)),
            lag: Some(2_000),
            committed: None,
            member: None,
            is_stalled: false,
        };
        let view = GroupView {
            group: &overview.groups[0],
            description: Err("timed out".to_owned()),
            findings: Vec::new(),
            lag: Vec::new(),
            partitions: vec![row],
            topics_to_reset: Vec::new(),
            may_delete: false,
            is_reset: false,
        };
        let page = view.render().into_string();
        for text in [
            "State</dt><dd>Stable<",
            "Members</dt><dd>1<",
            "Assignor</dt><dd>–<",
            "timed out",
            ">12345<",
            ">14345<",
            ">2,000<",
        ] {
            assert!(page.contains(text), "{text}: {page}");
        }
    }

    #[test]
    fn without_groups_the_page_says_how_to_make_one() {
        let page = list(&[], &[], &Params::default()).into_string();
        assert!(page.contains("Consumer groups (0)") && page.contains("--group billing"), "{page}");
    }
}
