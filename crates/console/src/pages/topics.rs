//! The list of topics, and the page of one topic.

use std::collections::{BTreeMap, BTreeSet};

use axum::Extension;
use axum::extract::Path;
use highwater_broker::requests::{PartitionDescription, topic_config_entries};
use highwater_diagnostics::{GroupReport, Subject};
use highwater_security::{CLUSTER_NAME, Operation, ResourceType};
use highwater_types::{Offset, PartitionId, RequestError, TopicPartition, is_internal_topic};

use super::{PageResult, findings, queues};
use crate::context::{PageContext, ViewerPermissions as _};
use crate::overview::GroupSummary;
use crate::page::{HtmlPage, Tab};
use crate::paging::Paging;
use crate::problem::Problem;
use crate::views::forms::{self, TopicActions};
use crate::views::topic::{Lane, LaneOffsets, LaneReplica, TopicView};
use crate::views::topics::{self, TopicOrder};

pub async fn list(Extension(context): Extension<PageContext>) -> PageResult {
    let overview = context.overview().await?;
    let params = &context.params;
    let found = topics::select(&overview, &context, params.get("filter"), TopicOrder::parse(params.get("sort")));
    Ok(HtmlPage::new(Some(Tab::Topics), "Topics", topics::list(&found, params, may_create(&context))))
}

fn may_create(context: &PageContext) -> bool {
    context.may_change(Operation::Create, ResourceType::Cluster, CLUSTER_NAME)
        || context.may_change_any_topic(Operation::Create)
}

/// Shows the form for a new topic.
pub async fn new(Extension(context): Extension<PageContext>) -> PageResult {
    context.check_writable()?;
    if !may_create(&context) {
        context.access().check_cluster(&context.caller, Operation::Create)?;
    }
    Ok(HtmlPage::new(Some(Tab::Topics), "Create topic", forms::create_topic()))
}

fn actions(context: &PageContext, topic: &str) -> TopicActions {
    let may = |operation| !is_internal_topic(topic) && context.may_change(operation, ResourceType::Topic, topic);
    TopicActions {
        may_write: may(Operation::Write),
        may_alter_configs: may(Operation::AlterConfigs),
        may_add_partitions: may(Operation::Alter),
        may_delete: may(Operation::Delete),
    }
}

pub async fn show(Extension(context): Extension<PageContext>, Path(name): Path<String>) -> PageResult {
    context.access().check_topic(&context.caller, Operation::Describe, &name)?;
    let overview = context.overview().await?;
    // The report may be a second older than the newest metadata.
    let known = overview.topic(&name).zip(overview.report.image.topic_by_name(&name));
    let (summary, topic) = known.ok_or_else(|| Problem::not_found(format!("Topic `{name}` does not exist.")))?;
    let shown = Paging::new(topic.partitions.len(), context.params.get("page")).rows();
    let partitions: BTreeSet<PartitionId> =
        shown.filter_map(|index| u32::try_from(index).ok()).map(PartitionId::new).collect();
    let described = if partitions.is_empty() {
        // An empty list would stand for all partitions.
        Vec::new()
    } else {
        context.api().admin.describe_partitions(&context.caller, topic.id, partitions).await?
    };
    let readers: Vec<(&GroupReport, &GroupSummary)> = overview
        .report
        .groups
        .iter()
        .zip(&overview.groups)
        .filter(|(group, _)| group.partitions.iter().any(|partition| partition.partition.topic == topic.id))
        .filter(|(group, _)| context.sees_group(group.group.as_str()))
        .collect();
    let next_offsets = next_offsets(readers.iter().map(|(group, _)| *group));
    let lane = |(partition, state): (PartitionId, Result<PartitionDescription, RequestError>)| {
        let readers = next_offsets.get(&TopicPartition::new(topic.id, partition)).cloned().unwrap_or_default();
        Some(Lane {
            partition: partition.get(),
            state: topic.partition(partition)?.clone(),
            offsets: state.map(|state| lane_offsets(&state, readers)).map_err(|error| error.message),
        })
    };
    let may = |operation| context.access().allows(&context.caller, operation, ResourceType::Topic, &name);
    let view = TopicView {
        topic: summary,
        mirror: topic.unpromoted_mirror(),
        findings: findings(&overview, &context, |subject| match subject {
            Subject::Topic(topic) | Subject::Partition(topic, _) => topic.as_str() == name,
            _ => false,
        }),
        traffic: context.broker.history.lock().traffic(&summary.name),
        lanes: described.into_iter().filter_map(lane).collect(),
        groups: readers.iter().map(|(_, summary)| *summary).collect(),
        queues: queues::visible(&overview, &context)
            .into_iter()
            .filter(|queue| queue.topics().contains(&topic.id))
            .collect(),
        settings: may(Operation::DescribeConfigs).then(|| topic_config_entries(topic)),
        may_read_records: may(Operation::Read),
        actions: actions(&context, &name),
        params: &context.params,
    };
    Ok(HtmlPage::new(Some(Tab::Topics), &*name, view.render()).live())
}

/// Returns for each partition the groups that read it, by their place in `groups`, and their next offsets.
fn next_offsets<'a>(groups: impl Iterator<Item = &'a GroupReport>) -> BTreeMap<TopicPartition, Vec<(usize, i64)>> {
    let mut next: BTreeMap<TopicPartition, Vec<(usize, i64)>> = BTreeMap::new();
    for (index, group) in groups.enumerate() {
        for partition in &group.partitions {
            if let Some(offset) = partition.next {
                next.entry(partition.partition).or_default().push((index, offset.get()));
            }
        }
    }
    next
}

fn lane_offsets(state: &PartitionDescription, readers: Vec<(usize, i64)>) -> LaneOffsets {
    let leader =
        state.leader.map(|broker| LaneReplica { broker, end: Some(state.log_end_offset.get()), is_in_sync: true });
    let followers = state.replicas.iter().filter(|replica| Some(replica.broker) != state.leader);
    let followers = followers.map(|replica| LaneReplica {
        broker: replica.broker,
        end: replica.acknowledged_offset.map(Offset::get),
        is_in_sync: replica.in_sync,
    });
    LaneOffsets {
        start: state.log_start_offset.get(),
        high_watermark: state.high_watermark.get(),
        end: state.log_end_offset.get(),
        replicas: leader.into_iter().chain(followers).collect(),
        readers,
        tier: state.tier.clone(),
    }
}
