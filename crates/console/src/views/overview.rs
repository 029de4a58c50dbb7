//! The first page: a fixed row of facts about the cluster, its findings, and what is busy.

use std::time::Duration;

use highwater_diagnostics::{ControllerReport, Finding, Severity, Subject};
use highwater_metadata::BrokerStatus;
use highwater_types::ControllerId;
use highwater_types::units::{format_bytes, format_duration, format_rate, format_thousands};
use highwater_types::words::count;
use maud::{Html, html};

use super::brokers::broker_table;
use super::charts::traffic_chart;
use super::parts::{command, finding_list, group_table, id_list, or_dash, stat};
use super::topics::topic_link;
use crate::overview::{BrokerSummary, ByteRates, GroupSummary, PartitionCounts, TopicSummary};

pub struct OverviewView<'a> {
    /// `None`: the viewer may not see the cluster as a whole.
    pub cluster: Option<ClusterPart<'a>>,
    /// The command that gives the viewer the permission to see the cluster.
    pub missing_permission: String,
    /// The findings, the worst first, each with the time since it began.
    pub findings: Vec<(Finding, Option<Duration>)>,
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
    pub partitions: PartitionCounts,
    pub groups: &'a [GroupSummary],
    /// A coordinator has not responded, so `groups` may be incomplete.
    pub lacks_groups: bool,
    /// Says which facts are missing to call the cluster healthy.
    pub missing_evidence: Option<String>,
    pub traffic: &'a [ByteRates],
    /// The time since the last event.
    pub last_event: Option<Duration>,
}

impl OverviewView<'_> {
    pub fn render(&self) -> Html {
        html! {
            section.intro {
                h1 { "Overview" }
                @if let Some(cluster) = &self.cluster { (self.stats(cluster)) }
            }
            @if self.cluster.is_some() || !self.findings.is_empty() { (self.finding_section()) }
            @if let Some(cluster) = &self.cluster {
                @if self.topic_count == 0 { section { h2 { "Get started" } (first_steps()) } }
                section { h2 { "Throughput" } (traffic_chart(cluster.traffic.iter().copied().map(Some))) }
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
                    h2 { "Limited access" }
                    p { "You are not authorized to describe the cluster. An administrator can grant that:" }
                    (command(&self.missing_permission))
                }
            }
        }
    }

    /// Returns the health of the cluster, and its class. As in `highwater cluster health`, neither notices nor the
    /// problems of consumer groups and mirrors count.
    fn health(&self) -> (&'static str, &'static str) {
        let worst = self.findings.iter().find(|(found, _)| {
            !matches!(found.subjects.first(), Some(Subject::Group(_))) && !found.code.starts_with("mirror_")
        });
        match worst.map(|(found, _)| found.severity) {
            Some(Severity::Outage) => ("Outage", "outage"),
            Some(Severity::Risk) => ("At risk", "risk"),
            None if self.missing_evidence().is_some() => ("Unknown", "quiet"),
            Some(Severity::Notice) | None => ("Healthy", "healthy"),
        }
    }

    fn missing_evidence(&self) -> Option<&str> {
        self.cluster.as_ref()?.missing_evidence.as_deref()
    }

    fn stats(&self, cluster: &ClusterPart<'_>) -> Html {
        let (health, class) = self.health();
        let brokers = cluster.brokers.len();
        let online = cluster.brokers.iter().filter(|broker| broker.status == BrokerStatus::Online).count();
        let PartitionCounts { total, under_replicated, offline } = cluster.partitions;
        let of_total = html! { small { "of " (count(total, "partition")) } };
        let traffic = cluster.traffic.last().copied().unwrap_or_default();
        let lag: u64 = cluster.groups.iter().filter_map(|group| group.lag).sum();
        let is_complete = !cluster.lacks_groups && cluster.groups.iter().all(|group| group.lag.is_some());
        html! {
            dl.stats.fixed {
                (stat("Health", html! { span.(class) { (health) } small { (count(self.findings.len(), "finding")) } }))
                (stat(
                    "Brokers",
                    html! { a.risk[online < brokers] href="/brokers" { (online) " / " (brokers) } small { "online" } }
                ))
                (stat(
                    "Under-replicated",
                    html! { span.risk[under_replicated > 0] { (format_thousands(under_replicated)) } (of_total) }
                ))
                (stat("Offline", html! { span.outage[offline > 0] { (format_thousands(offline)) } (of_total) }))
                (stat(
                    "Throughput in",
                    html! { (format_rate(traffic.bytes_in)) small { (format_rate(traffic.bytes_out)) " out" } }
                ))
                (stat("Consumer lag", html! {
                    a href="/groups" { (or_dash((is_complete || lag > 0).then_some(lag), format_thousands)) }
                    small { @if is_complete { "in " (count(cluster.groups.len(), "group")) } @else { "incomplete" } }
                }))
            }
        }
    }

    fn finding_section(&self) -> Html {
        html! {
            section {
                div.headline {
                    h2 { "Findings" }
                    @if let Some(ago) = self.cluster.as_ref().and_then(|cluster| cluster.last_event) {
                        a href="/events" { "Last event " (format_duration(ago)) " ago" }
                    }
                }
                @if self.findings.is_empty() { p.empty { (self.missing_evidence().unwrap_or("No findings.")) } }
                (finding_list(&self.findings))
            }
        }
    }

    fn topics(&self) -> Html {
        html! {
            section {
                div.headline { h2 { "Top topics" } a href="/topics" { "View all (" (self.topic_count) ")" } }
                table {
                    thead {
                        tr { th { "Topic" } th.number { "In" } th.number.wide { "Out" } th.number { "Size" } }
                    }
                    tbody {
                        @for topic in &self.busiest {
                            tr {
                                td.name { (topic_link(topic)) }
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

    fn groups(&self) -> Html {
        html! {
            section.brief {
                div.headline { h2 { "Top groups by lag" } a href="/groups" { "View all (" (self.group_count) ")" } }
                @if self.lagging.is_empty() {
                    p.empty { "No lagging groups." }
                } @else {
                    (group_table(self.lagging.iter().copied(), false))
                }
            }
        }
    }
}

/// The commands that create the first topic, and write the first record.
fn first_steps() -> Html {
    html! {
        (command("highwater topic create orders --partitions 6"))
        (command(r#"highwater produce orders --key customer-7 --value '{"total":12}'"#))
    }
}

/// Says which controllers are up, and which is active.
pub fn controllers(controllers: &[ControllerReport], active: Option<ControllerId>) -> Html {
    let (lost, up): (Vec<_>, Vec<_>) = controllers.iter().partition(|controller| controller.is_unreachable);
    html! {
        p.small.quiet.after {
            "Controllers online: " (id_list(up.iter().map(|controller| controller.id))) " · "
            @if !lost.is_empty() {
                span.outage { "Unreachable: " (id_list(lost.iter().map(|controller| controller.id))) } " · "
            }
            @match active {
                Some(active) => { "Active controller: " (active) }
                None => { span.outage { "No active controller" } }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::overview::ClusterOverview;

    fn view<'a>(overview: &'a ClusterOverview, findings: &'a [Finding]) -> OverviewView<'a> {
        OverviewView {
            cluster: Some(ClusterPart {
                brokers: &overview.brokers,
                controllers: &overview.report.controllers,
                active_controller: overview.report.active_controller,
                partitions: overview.partitions,
                groups: &overview.groups,
                lacks_groups: false,
                missing_evidence: None,
                traffic: &overview.traffic,
                last_event: None,
            }),
            missing_permission: "highwater acl create".to_owned(),
            findings: findings.iter().map(|found| (found.clone(), None)).collect(),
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
            checks: Vec::new(),
            cause: None,
        }
    }

    #[test]
    fn an_empty_cluster_is_healthy_and_says_how_to_begin() {
        let page = view(&ClusterOverview::new(Arc::new(crate::examples::empty())), &[]).render().into_string();
        assert!(page.contains("Healthy") && page.contains("highwater topic create"), "{page}");
        assert!(page.contains("No active controller"), "{page}");
    }

    #[test]
    fn a_cluster_is_not_called_healthy_while_evidence_is_missing() {
        let overview = ClusterOverview::new(Arc::new(crate::examples::busy()));
        let mut view = view(&overview, &[]);
        view.cluster.as_mut().unwrap().missing_evidence = Some("Not enough evidence.".to_owned());
        let page = view.render().into_string();
        assert!(page.contains("Not enough evidence.") && !page.contains("No findings") && !page.contains("Healthy"));
    }

    #[test]
    fn health_follows_the_worst_finding_that_is_not_about_a_group_or_a_mirror() {
        let overview = ClusterOverview::new(Arc::new(crate::examples::busy()));
        let health = |findings: &[Finding]| view(&overview, findings).health().0;
        let of_group =
            Finding { subjects: vec![Subject::Group(overview.groups[0].id.clone())], ..found(Severity::Outage) };
        assert_eq!(health(&[found(Severity::Outage), found(Severity::Risk)]), "Outage");
        assert_eq!(health(&[of_group, found(Severity::Risk)]), "At risk");
        assert_eq!(health(&[found(Severity::Notice)]), "Healthy");
        assert_eq!(health(&[Finding { code: "mirror_stopped", ..found(Severity::Risk) }]), "Healthy");
    }

    #[test]
    fn findings_follow_the_fixed_row_with_links_and_commands() {
        let overview = ClusterOverview::new(Arc::new(crate::examples::busy()));
        let partition = Subject::Partition(overview.topics[0].name.clone(), highwater_types::PartitionId::new(100));
        let findings = [Finding { subjects: vec![partition], ..found(Severity::Notice) }];
        let page = view(&overview, &findings).render().into_string();
        let expected = [
            "<h1>Overview</h1>",
            ">2 / 2<",
            "of 3 partitions",
            ">150<",
            "writes are rejected",
            "/topics/orders?page=2#partition-100",
            "<code>highwater explain orders</code>",
        ];
        assert!(expected.map(|text| page.find(text).expect(text)).is_sorted(), "{page}");
    }

    #[test]
    fn a_viewer_without_the_permission_to_see_the_cluster_is_told_what_is_missing() {
        let overview = ClusterOverview::new(Arc::new(crate::examples::busy()));
        let page = OverviewView { cluster: None, ..view(&overview, &[]) }.render().into_string();
        assert!(page.contains("orders") && page.contains("highwater acl create"), "{page}");
        assert!(!page.contains("Broker 1") && !page.contains("Healthy"), "{page}");
    }

    #[test]
    fn controllers_are_listed_by_state() {
        let controller = |id| ControllerReport {
            balancer_pause: None,
            id: ControllerId::new(id),
            is_voter: true,
            is_unreachable: id == 3,
            unreachable_for: None,
            certificates: Vec::new(),
            tls: highwater_types::TlsStatus::default(),
        };
        let text = controllers(&[1, 2, 3].map(controller), Some(ControllerId::new(2))).into_string();
        assert!(text.contains("Controllers online: 1, 2 ·") && text.contains("Unreachable: 3<"), "{text}");
    }
}
