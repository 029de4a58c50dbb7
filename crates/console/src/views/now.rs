//! The first page: one sentence that says how the cluster is, and what is busy.

use std::time::Duration;

use highwater_diagnostics::{ControllerReport, Finding};
use highwater_types::ControllerId;
use highwater_types::units::{format_bytes, format_duration, format_rate};
use highwater_types::words::{count, join};
use maud::{Markup, html};

use super::brokers::broker_table;
use super::parts::{command, finding, group_table, more_findings, traffic_plot};
use crate::overview::{BrokerSummary, ByteRates, GroupSummary, TopicSummary};

pub struct NowView<'a> {
    /// `None`: the viewer may not see the cluster as a whole.
    pub cluster: Option<ClusterPart<'a>>,
    /// The command that gives the viewer the permission to see the cluster.
    pub missing_permission: String,
    /// The findings, the worst first, each with the time since it began.
    pub findings: Vec<(&'a Finding, Option<Duration>)>,
    pub topic_count: usize,
    pub busiest: Vec<&'a TopicSummary>,
    pub group_count: usize,
    /// The groups that are furthest behind.
    pub lagging: Vec<&'a GroupSummary>,
}

/// The part of the page for viewers who may describe the cluster.
pub struct ClusterPart<'a> {
    pub brokers: &'a [BrokerSummary],
    pub controllers: &'a [ControllerReport],
    pub active_controller: Option<ControllerId>,
    pub traffic: &'a [ByteRates],
    /// The time since the last event.
    pub last_event: Option<Duration>,
}

impl NowView<'_> {
    pub fn render(&self) -> Markup {
        html! {
            section.intro { (self.headline()) }
            @if let Some(cluster) = &self.cluster {
                section { (traffic_plot(cluster.traffic)) }
                section {
                    h2 { "Brokers" }
                    (broker_table(cluster.brokers))
                    (controllers(cluster.controllers, cluster.active_controller))
                }
            }
            @if self.topic_count > 0 {
                div.columns { (self.topics()) (self.groups()) }
            }
            @if self.cluster.is_none() {
                section {
                    h2 { "What is missing here" }
                    p {
                        "You may not see brokers, traffic, events and what is wrong. This command of an administrator "
                        "allows it:"
                    }
                    (command(&self.missing_permission))
                }
            }
        }
    }

    fn headline(&self) -> Markup {
        let worst = self.findings.first();
        let others = self.findings.iter().skip(usize::from(worst.is_some())).copied();
        html! {
            @if let Some((worst, age)) = worst {
                (finding(worst, *age, true))
            } @else if let Some(cluster) = &self.cluster {
                h1 { "All is well." }
                p {
                    (self.summary(cluster.brokers.len()))
                    @if let Some(ago) = cluster.last_event {
                        " The " a href="/events" { "last event" } " was " (format_duration(ago)) " ago."
                    }
                }
                @if self.topic_count == 0 { (first_steps()) }
            } @else {
                h1 { "Your topics and groups" }
            }
            (more_findings(others))
        }
    }

    fn summary(&self, brokers: usize) -> String {
        let brokers = count(brokers, "broker");
        match self.topic_count {
            0 => format!("{brokers}, and no topic yet."),
            topics => format!("{brokers} and {}.", count(topics, "topic")),
        }
    }

    fn topics(&self) -> Markup {
        html! {
            section {
                div.headline { h2 { "Busiest topics" } a href="/topics" { "All " (self.topic_count) } }
                table {
                    thead {
                        tr { th { "Topic" } th.number { "Written" } th.number.wide { "Read" } th.number { "Size" } }
                    }
                    tbody {
                        @for topic in &self.busiest {
                            tr {
                                td.name { a href={ "/topics/" (topic.name) } { (topic.name) } }
                                td.number { (format_rate(topic.traffic.bytes_in)) }
                                td.number.wide { (format_rate(topic.traffic.bytes_out)) }
                                td.number { (format_bytes(topic.size_bytes)) }
                            }
                        }
                    }
                }
            }
        }
    }

    fn groups(&self) -> Markup {
        html! {
            section.brief {
                div.headline { h2 { "Groups that lag" } a href="/groups" { "All " (self.group_count) } }
                @if self.lagging.is_empty() {
                    p.empty { "None. All groups have read everything." }
                } @else {
                    (group_table(self.lagging.iter().copied(), false))
                }
            }
        }
    }
}

/// The commands that create the first topic, and write the first record.
fn first_steps() -> Markup {
    html! {
        (command("highwater topic create orders --partitions 6"))
        (command(r#"highwater produce orders --key customer-7 --value '{"total":12}'"#))
    }
}

/// Says which controllers are up, and which is active.
pub fn controllers(controllers: &[ControllerReport], active: Option<ControllerId>) -> Markup {
    let (lost, up): (Vec<_>, Vec<_>) = controllers.iter().partition(|controller| controller.is_unreachable);
    html! {
        p.small.quiet.after {
            @if !up.is_empty() { (name_controllers(&up)) " up. " }
            @if !lost.is_empty() { span.outage { (name_controllers(&lost)) " unreachable." } " " }
            @match active {
                Some(active) => { "Controller " (active) " is the active one." }
                None => { span.outage { "No controller is active." } }
            }
        }
    }
}

/// Returns `Controller 1 is` or `Controllers 1, 2 and 3 are`.
fn name_controllers(controllers: &[&ControllerReport]) -> String {
    let ids = join(controllers.iter().map(|controller| controller.id));
    if controllers.len() == 1 { format!("Controller {ids} is") } else { format!("Controllers {ids} are") }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::overview::ClusterOverview;
    use highwater_diagnostics::Severity;

    fn view<'a>(overview: &'a ClusterOverview, findings: &'a [Finding]) -> NowView<'a> {
        NowView {
            cluster: Some(ClusterPart {
                brokers: &overview.brokers,
                controllers: &overview.report.controllers,
                active_controller: overview.report.active_controller,
                traffic: &overview.traffic,
                last_event: None,
            }),
            missing_permission: "highwater acl create".to_owned(),
            findings: findings.iter().map(|found| (found, None)).collect(),
            topic_count: overview.topics.len(),
            busiest: overview.topics.iter().collect(),
            group_count: overview.groups.len(),
            lagging: overview.groups.iter().collect(),
        }
    }

    fn found(severity: Severity) -> Finding {
        Finding {
            code: "writes_rejected",
            severity,
            subjects: Vec::new(),
            what: "`orders`: writes are rejected.".to_owned(),
            since: None,
            why: "Broker 2 is down.".to_owned(),
            advice: "Start it.".to_owned(),
            commands: vec!["highwater explain orders".to_owned()],
        }
    }

    #[test]
    fn an_empty_cluster_is_well_and_says_how_to_begin() {
        let page = view(&ClusterOverview::new(Arc::new(crate::examples::empty())), &[]).render().into_string();
        assert!(page.contains("All is well.") && page.contains("highwater topic create"), "{page}");
        assert!(page.contains("No controller is active."), "{page}");
    }

    #[test]
    fn the_worst_finding_takes_the_place_of_all_is_well_and_has_its_command() {
        let overview = ClusterOverview::new(Arc::new(crate::examples::busy()));
        let page = view(&overview, &[found(Severity::Outage), found(Severity::Risk)]).render().into_string();
        assert!(!page.contains("All is well"), "{page}");
        assert!(page.contains("<h1><code>orders</code>: writes are rejected.</h1>"), "{page}");
        assert!(page.contains("<code>highwater explain orders</code>"), "{page}");
        let notice = view(&overview, &[found(Severity::Notice)]).render().into_string();
        assert!(!notice.contains("All is well") && notice.contains("writes are rejected"), "{notice}");
    }

    #[test]
    fn a_viewer_without_the_permission_to_see_the_cluster_is_told_what_is_missing() {
        let overview = ClusterOverview::new(Arc::new(crate::examples::busy()));
        let page = NowView { cluster: None, ..view(&overview, &[]) }.render().into_string();
        assert!(page.contains("orders") && page.contains("highwater acl create"), "{page}");
        assert!(!page.contains("Broker 1") && !page.contains("All is well"), "{page}");
    }

    #[test]
    fn controllers_are_named_in_a_sentence() {
        let controller = |id| ControllerReport {
            id: ControllerId::new(id),
            is_voter: true,
            is_unreachable: id == 3,
            unreachable_for: None,
            certificates: Vec::new(),
            tls: highwater_types::TlsStatus::default(),
        };
        let text = controllers(&[1, 2, 3].map(controller), Some(ControllerId::new(2))).into_string();
        assert!(
            text.contains("Controllers 1 and 2 are up.") && text.contains("Controller 3 is unreachable."),
            "{text}"
        );
    }
}
