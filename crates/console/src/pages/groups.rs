//! The list of groups, the page of one group, and resets of its offsets.

use std::cmp::Reverse;

use axum::Extension;
use axum::extract::RawForm;
use axum::response::Redirect;
use highwater_broker::AdminChange;
use highwater_client::GroupDescription;
use highwater_diagnostics::{GroupReport, Subject};
use highwater_record_tools::{ResetTo, StartPosition, apply_reset, plan_reset};
use highwater_security::{Operation, ResourceType};
use highwater_types::shell::quote;
use highwater_types::{PartitionId, RequestError};

use super::{PageResult, findings, queues};
use crate::changes::request_error;
use crate::context::{PageContext, ViewerPermissions as _};
use crate::overview::{ClusterOverview, GroupSummary};
use crate::page::{HtmlPage, Tab};
use crate::params::{Params, link, parse_offsets};
use crate::problem::Problem;
use crate::views::groups::{self, GroupPartitionRow, GroupView, ResetView, noting_missing_groups};

pub async fn list(Extension(context): Extension<PageContext>) -> PageResult {
    let overview = context.overview().await?;
    let visible = overview.groups.iter().filter(|group| context.sees_group(group.id.as_str()));
    let mut visible: Vec<&GroupSummary> = visible.collect();
    visible.sort_by_key(|group| Reverse(group.lag));
    let main = groups::list(&visible, &queues::visible(&overview, &context), &context.params);
    let main = noting_missing_groups(&overview.report, main);
    Ok(HtmlPage::new(Some(Tab::Groups), "Groups", main).live())
}

/// Shows a consumer group. A share group gets the page of a queue.
pub async fn show(Extension(context): Extension<PageContext>) -> PageResult {
    let id = context.params.exact("id");
    // The permission to describe the cluster lists all groups, as in Kafka. It does not show their members and offsets.
    context.access().check_group(&context.caller, Operation::Describe, id)?;
    let overview = context.overview().await?;
    if overview.report.queue(id).is_some() {
        return Box::pin(queues::show(Extension(context.clone()))).await;
    }
    let (report, summary) = find_group(&overview, id)?;
    let description = describe(&context, id).await.map_err(Problem::into_message);
    let may_read = |resource, name: &str| context.may_change(Operation::Read, resource, name);
    let topics = summary.topics.iter().map(|topic| topic.as_str());
    let view = GroupView {
        group: summary,
        description,
        findings: findings(
            &overview,
            &context,
            |subject| matches!(subject, Subject::Group(group) if group.as_str() == id),
        ),
        lag: context.broker.history.lock().lag(&summary.id),
        partitions: partition_rows(&overview, report, &context),
        topics_to_reset: if may_read(ResourceType::Group, id) {
            topics.filter(|topic| may_read(ResourceType::Topic, topic)).collect()
        } else {
            Vec::new()
        },
        may_delete: context.may_change(Operation::Delete, ResourceType::Group, id),
        is_reset: !context.params.get("reset").is_empty(),
    };
    Ok(HtmlPage::new(Some(Tab::Groups), id, view.render()).live())
}

/// Describes a group. Leaves the topics that the viewer may not see out of the assignments.
async fn describe(context: &PageContext, id: &str) -> Result<GroupDescription, Problem> {
    let mut described = context.client().await?.admin().describe_group(id).await?;
    for member in &mut described.members {
        member.assignment.retain(|(topic, _)| context.sees_topic(topic.as_str()));
        member.assignment.sort();
    }
    Ok(described)
}

fn find_group<'a>(overview: &'a ClusterOverview, id: &str) -> Result<(&'a GroupReport, &'a GroupSummary), Problem> {
    let mut all = overview.report.groups.iter().zip(&overview.groups);
    all.find(|(group, _)| group.group.as_str() == id).ok_or_else(|| {
        Problem::not_found(format!("Group {id:?} does not exist, or its coordinator is not responding."))
    })
}

fn partition_rows<'a>(
    overview: &'a ClusterOverview,
    group: &'a GroupReport,
    context: &PageContext,
) -> Vec<GroupPartitionRow<'a>> {
    let row = |partition: &'a highwater_diagnostics::GroupPartition| {
        let topic = overview.report.image.topic(partition.partition.topic)?.name.as_str();
        context.sees_topic(topic).then(|| GroupPartitionRow {
            topic,
            partition: partition.partition.partition.get(),
            next: partition.next,
            high_watermark: partition.end,
            lag: partition.lag(),
            committed: partition.last_commit.map(|at| overview.age(at)),
            member: partition.member.as_ref(),
            is_stalled: partition.is_stalled,
        })
    };
    group.partitions.iter().filter_map(row).collect()
}

/// Fails if the viewer may not change the offsets of the group in the topic. These are the permissions that a member
/// needs.
fn check_may_reset(context: &PageContext, group: &str, topic: &str) -> Result<(), RequestError> {
    context.access().check_group(&context.caller, Operation::Read, group)?;
    context.access().check_topic(&context.caller, Operation::Read, topic)
}

/// Shows what a reset would change.
pub async fn preview_reset(Extension(context): Extension<PageContext>) -> PageResult {
    let id = context.params.exact("id");
    let topic = context.params.get("topic");
    let to = context.params.get("to");
    context.check_writable()?;
    check_may_reset(&context, id, topic)?;
    let partition = context.params.partition()?;
    let position = to.parse::<StartPosition>();
    let position = position.map_err(|why| Problem::bad_entry(format!("Invalid position {to:?}: {why}.")))?;
    let admin = context.client().await?.admin();
    let partitions: Vec<PartitionId> = partition.into_iter().collect();
    let topic_id = admin.describe_topic(topic).await.map_err(request_error)?.id;
    let planned = plan_reset(&admin, id, topic, &partitions, ResetTo::At(position.start_at(context.now()))).await?;
    let overview = context.overview().await?;
    let mut command = format!("highwater group reset-offsets {} {topic} --to {}", quote(id), quote(to));
    if let Some(partition) = partition {
        command.push_str(&format!(" --partition {partition}"));
    }
    // A group without offsets and members is in no report, and can get its first offsets here.
    let members = find_group(&overview, id).map_or(0, |(group, _)| group.members);
    let view = ResetView { group: id, topic, topic_id, planned: &planned, members, command };
    Ok(HtmlPage::new(Some(Tab::Groups), format!("Reset {id}"), view.render()))
}

/// Changes the offsets of a group to those that the preview has shown.
pub async fn reset(Extension(context): Extension<PageContext>, RawForm(form): RawForm) -> Result<Redirect, Problem> {
    let form = Params::parse(&form);
    let id = form.exact("id");
    let topic = form.get("topic");
    // The coordinator decides. Checking first keeps the errors below from saying which topics exist.
    check_may_reset(&context, id, topic)?;
    let offsets = parse_offsets(form.get("offsets"));
    if offsets.is_empty() {
        return Err(Problem::bad_entry("No offsets specified."));
    }
    let admin = context.client().await?.admin();
    let topic_id = form.get("topic_id").parse().map_err(|_| Problem::bad_entry("Invalid topic ID."))?;
    // The audit log has the name, and the offsets are stored under the id.
    let known = admin.describe_topic(topic).await.map_err(request_error)?;
    if known.id != topic_id {
        return Err(Problem::bad_entry(format!("The topic {topic} has another ID. It may have been created again.")));
    }
    let existing = offsets.iter().filter(|(partition, _)| known.partition(**partition).is_some());
    let details: Vec<String> = existing.map(|(partition, at)| format!("{topic}-{partition} at {at}")).collect();
    let change = AdminChange::begin(&context.caller, "reset offsets", id)?.with_details(details.join(", "));
    change.end(apply_reset(&admin, id, topic, topic_id, offsets).await.map_err(request_error))?;
    Ok(Redirect::to(&link("/group", &[("id", id), ("reset", "1")])))
}
