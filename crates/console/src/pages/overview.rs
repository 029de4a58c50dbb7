//! The first page: how the cluster is, and what is busy.

use std::cmp::Reverse;

use axum::Extension;
use highwater_broker::access::allowing_command;
use highwater_diagnostics::{Subject, missing_evidence};
use highwater_security::{CLUSTER_NAME, Operation, ResourceType};

use super::{PageResult, findings};
use crate::context::{PageContext, ViewerPermissions as _};
use crate::overview::{GroupSummary, TopicSummary};
use crate::page::{HtmlPage, Tab};
use crate::views::overview::{ClusterPart, OverviewView};

/// The number of topics and of groups on the first page.
const ROWS: usize = 5;

pub async fn show(Extension(context): Extension<PageContext>) -> PageResult {
    let overview = context.overview().await?;
    let report = &overview.report;
    let cluster = context.sees_cluster().then(|| ClusterPart {
        brokers: &overview.brokers,
        controllers: &report.controllers,
        active_controller: report.active_controller,
        partitions: overview.partitions,
        groups: &overview.groups,
        lacks_groups: report.lacks_groups(),
        missing_evidence: missing_evidence(report, &Subject::Cluster),
        traffic: &overview.traffic,
        last_event: report.image.events.back().map(|event| overview.age(event.at)),
    });
    let mut topics: Vec<&TopicSummary> =
        overview.user_topics().filter(|topic| context.sees_topic(topic.name.as_str())).collect();
    let topic_count = topics.len();
    topics.sort_by(|one, other| other.traffic.bytes_in.total_cmp(&one.traffic.bytes_in));
    topics.truncate(ROWS);
    let mut groups: Vec<&GroupSummary> =
        overview.groups.iter().filter(|group| context.sees_group(group.id.as_str())).collect();
    let group_count = groups.len();
    groups.sort_by_key(|group| Reverse(group.lag));
    groups.retain(|group| group.lag != Some(0));
    groups.truncate(ROWS);
    let principal = &context.caller.principal;
    let view = OverviewView {
        cluster,
        missing_permission: allowing_command(principal, Operation::Describe, ResourceType::Cluster, CLUSTER_NAME),
        findings: findings(&overview, &context, |_| true),
        topic_count,
        busiest: topics,
        group_count,
        lagging: groups,
    };
    Ok(HtmlPage::new(Some(Tab::Overview), "Overview", view.render()).live())
}
