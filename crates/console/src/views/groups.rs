//! The list of consumer groups, the page of one group with its partitions, and the preview of a reset.

use std::time::Duration;

use highwater_diagnostics::{Finding, GroupState, QueueReport};
use highwater_record_tools::PlannedReset;
use highwater_types::Offset;
use highwater_types::units::{format_duration, format_thousands};
use highwater_types::words::count;
use maud::{Markup, html};

use super::parts::{command, crumbs, group_link, group_table, more_findings, or_dash, outlook};
use super::queues::queue_section;
use crate::overview::{GroupSummary, Outlook};
use crate::paging::Paging;
use crate::params::{Params, link};

pub struct GroupView<'a> {
    pub group: &'a GroupSummary,
    pub findings: Vec<(&'a Finding, Option<Duration>)>,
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
pub fn noting_missing_groups(report: &highwater_diagnostics::ClusterReport, list: Markup) -> Markup {
    html! {
        (list)
        @if report.lacks_groups() {
            p.empty { "This list may be incomplete, because a coordinator does not respond." }
        }
    }
}

/// The page with all groups that the viewer may see, those with the largest lag first. Share groups follow as queues.
pub fn list(groups: &[&GroupSummary], queues: &[&QueueReport], params: &Params) -> Markup {
    let paging = Paging::new(groups.len(), params.get("page"));
    html! {
        section.intro { h1 { (count(groups.len(), "group")) } }
        section.close {
            @if groups.is_empty() {
                p.empty { "There is no group that you may see. This command reads as a member of one:" }
                (command("highwater consume orders --group billing"))
            } @else {
                (group_table(groups[paging.rows()].iter().copied(), false))
                (paging.links("/groups", params))
            }
        }
        (queue_section("Share groups, which are queues", queues))
    }
}

impl GroupView<'_> {
    pub fn render(&self) -> Markup {
        let group = self.group;
        html! {
            section.intro {
                (crumbs(&[("Groups", "/groups")]))
                h1 { (group.id.as_str()) }
                p {
                    @if group.outlook == Outlook::NobodyReads {
                        "The group " (outlook(group.outlook))
                    } @else {
                        "Outlook: " (outlook(group.outlook)) ". The group has "
                        @if group.members == 0 { "no members" } @else { (count(group.members, "member")) }
                    }
                    @match group.lag {
                        Some(0) => { ", and has read all records." }
                        Some(lag) => { ", and has yet to read " (count(lag, "record")) "." }
                        None => { ". Its lag is not known." }
                    }
                    @if group.state == GroupState::Rebalancing { " The members are agreeing on who reads what." }
                    @if let Some(time) = group.lag_time.filter(|time| !time.is_zero()) {
                        " The oldest unread record is " (format_duration(time)) " old."
                    }
                }
                @if self.is_reset { p.notice role="status" { "The offsets were changed." } }
                (more_findings(self.findings.iter().copied()))
            }
            section { h2 { "Partitions" } (self.partition_table()) }
            @if !self.topics_to_reset.is_empty() {
                section { h2 { "Reset offsets" } (self.reset_form()) }
            }
            @if self.may_delete {
                section { a.button href=(link("/group/delete", &[("id", group.id.as_str())])) { "Delete the group…" } }
            }
        }
    }

    fn partition_table(&self) -> Markup {
        html! {
            @if self.partitions.is_empty() {
                p.empty { "The group has committed nothing that you may see." }
            } @else {
                table {
                    thead {
                        tr {
                            th { "Partition" }
                            th.number.wide { "Next offset" }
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
                                td.number.wide {
                                    (or_dash(row.next, |next| format_thousands(next.distance_from(Offset::ZERO))))
                                }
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

    fn reset_form(&self) -> Markup {
        html! {
            p.quiet { "The next page shows what would change, and changes nothing yet." }
            form.line action="/group/reset" {
                input type="hidden" name="id" value=(self.group.id.as_str());
                label {
                    "Topic"
                    select name="topic" { @for topic in &self.topics_to_reset { option { (topic) } } }
                }
                label { "Partition" input name="partition" placeholder="all" size="4" inputmode="numeric"; }
                label {
                    "Continue at"
                    input name="to" placeholder="beginning, -1h, offset:17" size="26" required autocomplete="off";
                }
                button { "Preview" }
            }
        }
    }
}

impl ResetView<'_> {
    pub fn render(&self) -> Markup {
        let offsets: Vec<String> =
            self.planned.iter().map(|reset| format!("{}:{}", reset.partition, reset.after)).collect();
        html! {
            section.intro {
                (crumbs(&[("Groups", "/groups"), (self.group, &group_link(self.group))]))
                h1 { "Reset the offsets in " (self.topic) "?" }
                p { "Nothing was changed yet." }
            }
            section.close {
                table {
                    thead { tr { th { "Partition" } th.number { "Now" } th.number { "Then" } th { "Effect" } } }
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
                        button.main { "Reset the offsets" }
                        a.button href=(group_link(self.group)) { "Cancel" }
                    }
                } @else {
                    p.notice {
                        "The group has " (count(self.members, "member"))
                        ". Stop its consumers first, and load this page again."
                    }
                }
            }
            section { h2 { "The same in a terminal" } (command(&self.command)) }
        }
    }
}

/// Says what a reset does to a partition.
fn effect(planned: &PlannedReset) -> String {
    match planned.before {
        None => "begins here".to_owned(),
        Some(before) if before < planned.after => {
            format!("skips {}", count(planned.after.distance_from(before), "record"))
        }
        Some(before) if before > planned.after => {
            format!("reads {} again", count(before.distance_from(planned.after), "record"))
        }
        Some(_) => "stays".to_owned(),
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
            ["reads 3 records again", "skips 1 record<", "begins here", "value=\"3:7,3:11,3:0\"", "method=\"post\""]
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
    fn the_page_of_a_group_says_once_that_it_has_no_members() {
        let overview = ClusterOverview::new(Arc::new(crate::examples::busy()));
        let busy = overview.groups[0].clone();
        for (lag, outlook, expected) in
            [(6, Outlook::NobodyReads, "has yet to read 6 records."), (0, Outlook::KeepsUp, "has read all records.")]
        {
            let group = GroupSummary { members: 0, lag: Some(lag), outlook, ..busy.clone() };
            let view = GroupView {
                group: &group,
                findings: Vec::new(),
                partitions: Vec::new(),
                topics_to_reset: Vec::new(),
                may_delete: false,
                is_reset: false,
            };
            let page = view.render().into_string();
            assert!(page.matches(" members").count() == 1 && page.contains(expected), "{page}");
        }
    }

    #[test]
    fn without_groups_the_page_says_how_to_make_one() {
        let page = list(&[], &[], &Params::default()).into_string();
        assert!(page.contains("0 groups") && page.contains("--group billing"), "{page}");
    }
}
