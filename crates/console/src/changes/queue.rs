//! Redrives the dead letters of a queue, and releases one of its records.

use std::time::Duration;

use highwater_client::Intervention;
use highwater_record_tools::{MissingReason, QueueRecord, QueueRecordError, Redrive, RedriveReport, redrive_group};
use highwater_security::{Operation, ResourceType};
use highwater_types::share::RecordState;
use highwater_types::shell::quote;
use highwater_types::words::count;
use highwater_types::{GroupId, RequestError};
use maud::html;

use super::{Applied, Change, Done, request_error};
use crate::context::PageContext;
use crate::page::Tab;
use crate::params::Params;
use crate::problem::Problem;
use crate::views::preview::{Preview, facts};
use crate::views::queue::{REDRIVE_MAX, record_state};
use crate::views::queues::queue_link;

/// Timeout for each step of a redrive. It is shorter than that of a page, so that the viewer learns the outcome.
const REDRIVE_TIMEOUT: Duration = Duration::from_secs(8);
const MISSING_ADVICE: &str =
    "A redrive stops at a missing original. Use `highwater queue redrive` with `--republish` or `--skip-missing`.";

fn parse_queue(form: &Params) -> Result<GroupId, Problem> {
    let id = form.exact("id");
    GroupId::new(id).map_err(|_| Problem::not_found(format!("Queue {id:?} does not exist.")))
}

pub struct RedriveDeadLetters {
    queue: GroupId,
    records_max: u64,
}

impl RedriveDeadLetters {
    /// Returns the options of the redrive. Fails unless the viewer may read the dead-letter topic and the queue's
    /// visible topics, so that a preview promises no more than the brokers will allow.
    async fn authorize_topics(&self, context: &PageContext) -> Result<Redrive, Problem> {
        let queue = self.queue.as_str();
        let config = context.api().image().share_config(&self.queue);
        if let Some(topic) = &config.dead_letter_topic {
            context.access().check_topic(&context.caller, Operation::Read, topic.as_str())?;
        }
        for partition in context.client().await?.admin().describe_queue(queue).await? {
            context.access().check_topic(&context.caller, Operation::Read, partition.topic.as_str())?;
        }
        Ok(Redrive {
            group: queue.to_owned(),
            dead_letter_topic: config.dead_letter_topic.map(|topic| topic.to_string()),
            pending_max: config.pending_max,
            records_max: self.records_max,
            republishes: false,
            skips_missing: false,
            is_dry_run: false,
            timeout: REDRIVE_TIMEOUT,
            deadline: None,
        })
    }
}

/// Returns whether the page of a queue should offer a redrive, as far as the ACLs of groups decide that.
pub fn may_redrive(context: &PageContext, queue: &str) -> bool {
    redrive_permissions(queue)
        .iter()
        .all(|(operation, group)| context.may_change(*operation, ResourceType::Group, group))
}

/// Returns the permissions on groups that `highwater queue redrive` needs.
fn redrive_permissions(queue: &str) -> [(Operation, String); 3] {
    [
        (Operation::Read, queue.to_owned()),
        (Operation::DescribeConfigs, queue.to_owned()),
        (Operation::Read, redrive_group(queue)),
    ]
}

impl Change for RedriveDeadLetters {
    const PATH: &'static str = "/queue/redrive";

    fn parse(form: &Params) -> Result<Self, Problem> {
        let records_max = match form.get("max") {
            "" => REDRIVE_MAX,
            text => text.parse().ok().filter(|max| (1..=REDRIVE_MAX).contains(max)).ok_or_else(|| {
                Problem::bad_entry(format!(
                    "Invalid limit {text:?}: expected 1 to {REDRIVE_MAX}. `highwater queue redrive` has no limit."
                ))
            })?,
        };
        Ok(Self { queue: parse_queue(form)?, records_max })
    }

    fn authorize(&self, context: &PageContext) -> Result<(), RequestError> {
        let permissions = redrive_permissions(self.queue.as_str());
        permissions
            .iter()
            .try_for_each(|(operation, group)| context.access().check_group(&context.caller, *operation, group))
    }

    async fn preview(&self, context: &PageContext) -> Result<Preview, Problem> {
        let queue = self.queue.as_str();
        let dry_run = Redrive { is_dry_run: true, ..self.authorize_topics(context).await? };
        let _permit = context.wait_to_read().await?;
        let mut report = RedriveReport::default();
        Box::pin(dry_run.run(&context.client().await?, &mut report)).await.map_err(RequestError::from)?;
        check_sees_originals(&report)?;
        let missing = report
            .missing_originals
            .first()
            .map(|first| format!("{}/{}@{} is missing: {}", first.topic, first.partition, first.offset, first.reason));
        if report.redriven == 0 {
            return Err(Problem::conflict(match missing {
                Some(missing) => format!("{missing}. {MISSING_ADVICE}"),
                None => format!("Queue {queue:?} has no dead letters left to redrive."),
            }));
        }
        let examined = report.redriven + report.missing + report.waiting;
        let mut rows = Vec::from_iter(dry_run.dead_letter_topic.map(|topic| ("Dead-letter topic", topic)));
        rows.push(("To redrive", report.redriven.to_string()));
        rows.extend(missing.map(|missing| ("Blocked", format!("{} ({missing})", examined - report.redriven))));
        let question = format!("Redrive {} to {queue}?", count(report.redriven, "dead letter"));
        Ok(Preview::new(Tab::Queues, question, "Redrive", queue_link(queue))
            .body(html! {
                (facts(rows))
                p.after {
                    "The original records are redelivered to this queue only, and their delivery counts are reset."
                }
            })
            .warn_if(report.missing > 0, MISSING_ADVICE)
            .warn_if(examined == self.records_max, "The limit is reached, so more dead letters may remain.")
            .pin("max", examined.to_string())
            .command(format!("highwater queue redrive {} --max {examined}", quote(queue))))
    }

    async fn apply(self, context: &PageContext) -> Result<Applied, Problem> {
        let redrive = self.authorize_topics(context).await?;
        let client = context.client().await?;
        let permit = context.wait_to_read().await?;
        // The task outlives a request that is canceled. After an interrupted redrive, the next one would repeat
        // records.
        let task = tokio::spawn(async move {
            let _permit = permit;
            let mut report = RedriveReport::default();
            let result = Box::pin(redrive.run(&client, &mut report)).await;
            (report, result)
        });
        let (report, result) = task.await.map_err(|error| Problem::later(error.to_string()))?;
        let redriven = count(report.redriven, "dead letter");
        result.map_err(RequestError::from).map_err(|error| RequestError {
            message: format!("The redrive stopped after {redriven}: {}", error.message),
            ..error
        })?;
        check_sees_originals(&report)?;
        let done = if report.missing == 0 { Done::Redriven } else { Done::RedriveBlocked };
        Ok(Applied(done, queue_link(self.queue.as_str())))
    }
}

/// Fails if a redrive has stopped at its first dead letter, because the viewer may not see the original's topic.
fn check_sees_originals(report: &RedriveReport) -> Result<(), Problem> {
    let is_hidden =
        report.missing_originals.first().is_some_and(|first| first.reason == MissingReason::TopicNotAuthorized);
    if is_hidden && report.redriven == 0 {
        return Err(Problem::not_allowed("A redrive requires `Read` on all topics of the queue."));
    }
    Ok(())
}

/// Ends the lock, the back-off or the delay of one record.
pub struct Release {
    queue: GroupId,
    record: QueueRecord,
}

impl Change for Release {
    const PATH: &'static str = "/queue/release";

    fn parse(form: &Params) -> Result<Self, Problem> {
        let text = form.get("record");
        let record = text.parse().map_err(|why| Problem::bad_entry(format!("Invalid record {text:?}: {why}.")))?;
        Ok(Self { queue: parse_queue(form)?, record })
    }

    fn authorize(&self, context: &PageContext) -> Result<(), RequestError> {
        context.access().check_group(&context.caller, Operation::Read, self.queue.as_str())?;
        context.access().check_topic(&context.caller, Operation::Read, &self.record.topic)
    }

    async fn preview(&self, context: &PageContext) -> Result<Preview, Problem> {
        let (queue, record) = (self.queue.as_str(), &self.record);
        let admin = context.client().await?.admin();
        let status = record.partition_status(&admin, queue).await.map_err(release_error)?;
        // The status lists only the oldest records. The leader decides about the others.
        let listed = status.oldest.iter().find(|listed| listed.offset == record.offset);
        let rejected = |why: &str| Err(Problem::conflict(format!("`{record}` can't be released: {why}.")));
        let may_be_locked = match listed.map(|listed| &listed.state) {
            None if record.offset < status.start_offset => return rejected("it is finished"),
            None if record.offset >= status.read_offset => return rejected("the queue has not read it yet"),
            Some(RecordState::DeadLetterPending) => return rejected("its dead letter is pending"),
            Some(RecordState::Dead) => return rejected("it is dead, and needs a redrive"),
            Some(RecordState::Blocked) => return rejected("an earlier record of its key blocks it"),
            Some(RecordState::Ready | RecordState::Delayed { .. }) => false,
            Some(RecordState::Locked { .. }) | None => true,
        };
        Ok(Preview::new(Tab::Queues, format!("Release record {record}?"), "Release", queue_link(queue))
            .body(html! {
                dl.facts {
                    dt { "Queue" } dd { (queue) }
                    @if let Some(listed) = listed {
                        dt { "State" } dd { (record_state(&listed.state, &[], context.now())) }
                        dt { "Deliveries" } dd { (listed.delivery_count) }
                    }
                }
                p.after { "The record's lock, back-off or delay ends, so that the next worker gets it." }
            })
            .warn_if(may_be_locked, "A worker that holds the record is not stopped, so it may be processed twice.")
            .command(format!("highwater queue release {} {record}", quote(queue))))
    }

    async fn apply(self, context: &PageContext) -> Result<Applied, Problem> {
        let (queue, record) = (self.queue.as_str(), &self.record);
        let admin = context.client().await?.admin();
        record.intervene(&admin, queue, Intervention::Release).await.map_err(release_error)?;
        Ok(Applied(Done::RecordReleased, queue_link(queue)))
    }
}

fn release_error(error: QueueRecordError) -> RequestError {
    match error {
        QueueRecordError::Admin(error) => request_error(error),
        QueueRecordError::PartitionNotRead { .. } => RequestError::invalid(error.to_string()),
    }
}
