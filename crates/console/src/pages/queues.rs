//! The list of queues, and the page of one queue.

use std::cmp::Reverse;

use axum::Extension;
use highwater_diagnostics::{QueueReport, Subject};
use highwater_security::{Operation, ResourceType};
use highwater_types::{ErrorCode, GroupId};

use super::{PageResult, findings};
use crate::changes::may_redrive;
use crate::context::{PageContext, ViewerPermissions as _};
use crate::overview::ClusterOverview;
use crate::page::{HtmlPage, Tab};
use crate::problem::Problem;
use crate::records::dead_letters::{self, DeadLetters};
use crate::views::groups::noting_missing_groups;
use crate::views::queue::{QueueRow, QueueView, Worker};
use crate::views::queues;

pub async fn list(Extension(context): Extension<PageContext>) -> PageResult {
    let overview = context.overview().await?;
    let list = queues::list(&visible(&overview, &context), &context.params);
    Ok(HtmlPage::new(Some(Tab::Queues), "Queues", noting_missing_groups(&overview.report, list)).live())
}

/// Returns the queues that the viewer may see in a list, those with the largest lag first.
pub(super) fn visible<'a>(overview: &'a ClusterOverview, context: &PageContext) -> Vec<&'a QueueReport> {
    let mut visible: Vec<_> =
        overview.report.queues.iter().filter(|queue| context.sees_group(queue.group.as_str())).collect();
    visible.sort_by_key(|queue| Reverse(queue.lag()));
    visible
}

pub async fn show(Extension(context): Extension<PageContext>) -> PageResult {
    let id = context.params.exact("id");
    let group = GroupId::new(id).map_err(|_| Problem::not_found(format!("Queue {id:?} does not exist.")))?;
    let admin = context.client().await?.admin();
    let (partitions, described) = tokio::join!(admin.describe_queue(id), admin.describe_group(id));
    let partitions = partitions?;
    let members = match described {
        // Workers have partitions of a topic that the viewer may not see.
        Err(error) if error.code == ErrorCode::TopicNotAuthorized => Vec::new(),
        described => described?.members,
    };
    let may = |operation, resource, name: &str| context.access().allows(&context.caller, operation, resource, name);
    let configs = if may(Operation::DescribeConfigs, ResourceType::Group, id) {
        Some(admin.describe_group_configs(id).await?)
    } else {
        None
    };
    let config = context.api().image().share_config(&group);
    let dead_letters = match config.dead_letter_topic {
        None if config.drops_dead_records => DeadLetters::Dropped,
        None => DeadLetters::NoTopic,
        // The future is large, so it is not a part of the page's future.
        Some(topic) => Box::pin(dead_letters::newest(&context, id, topic)).await,
    };
    let overview = context.overview().await?;
    let reads_all =
        partitions.iter().all(|partition| may(Operation::Read, ResourceType::Topic, partition.topic.as_str()));
    let view = QueueView {
        id,
        findings: findings(&overview, &context, |subject| matches!(subject, Subject::Group(other) if *other == group)),
        partitions: partitions
            .iter()
            .map(|partition| QueueRow {
                topic: partition.topic.as_str(),
                partition: partition.partition.get(),
                status: &partition.status,
                may_read: may(Operation::Read, ResourceType::Topic, partition.topic.as_str()),
            })
            .collect(),
        workers: members
            .iter()
            .map(|member| Worker { id: &member.member_id, client_id: &member.client_id, host: &member.client_host })
            .collect(),
        configs,
        dead_letters,
        may_release: context.may_change(Operation::Read, ResourceType::Group, id),
        may_redrive: reads_all && may_redrive(&context, id),
        now: context.now(),
        params: &context.params,
    };
    Ok(HtmlPage::new(Some(Tab::Queues), id, view.render()).live())
}
