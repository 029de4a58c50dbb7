//! The calls that only queues have. `highwater_record_tools` has their steps.

use std::time::Duration;

use bytes::Bytes;
use highwater_client::{Admin, AdminError, Client, ErrorCode, GroupDescription, QueuePartition, TopicId};
use highwater_proto::queue::queue_partition;
use highwater_proto::v1;
use highwater_record_tools::queue::{NewQueue, QueueError, delete_queue, fetch_configs_and_rules, find_queue};
use highwater_record_tools::{Redrive, RedriveReport, dead_letters_to_redrive};
use highwater_types::{RequestError, TopicPartition};
use tokio::time::Instant;

use super::consumer_groups::{listing_to_wire, member_to_wire};
use crate::error::{IntoError, invalid};
use crate::wire::parse_start;

/// A redrive begins no further batch after this time.
const REDRIVE_DURATION: Duration = Duration::from_secs(15);
/// The longest wait of a redrive for one step. With the duration, that leaves time to respond within the call.
const REDRIVE_STEP_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn create(
    client: Client,
    request: v1::CreateQueueRequest,
) -> Result<v1::CreateQueueResponse, v1::Error> {
    let start = request.start.filter(|start| start.at.is_some());
    let new = NewQueue {
        queue: request.group_id,
        topics: request.topics,
        start: start.map(|start| parse_start(Some(&start))).transpose()?,
        configs: request.configs.into_iter().collect(),
        creates_dead_letter_topic: true,
        is_dry_run: request.dry_run,
    };
    let queue = new.create(&client).await.map_err(QueueError::into_error)?;
    Ok(v1::CreateQueueResponse {
        created: !queue.existed,
        configs: queue.configs.into_iter().collect(),
        warnings: queue.warnings.iter().map(ToString::to_string).collect(),
    })
}

pub(super) async fn describe(client: Client, queue: &str) -> Result<v1::GetQueueResponse, v1::Error> {
    let admin = client.admin();
    let found = require_queue(&admin, queue).await?;
    let partitions = admin.describe_queue(queue).await.map_err(AdminError::into_error)?;
    let dead_records: u64 = partitions.iter().map(|partition| partition.status.dead).sum();
    let mut response = v1::GetQueueResponse {
        group: Some(listing_to_wire(found.group)),
        members: found.members.into_iter().map(member_to_wire).collect(),
        lag: partitions.iter().map(|partition| partition.status.lag()).sum(),
        partitions: partitions.into_iter().map(progress_to_wire).collect(),
        ..Default::default()
    };
    let (configs, rules) = match fetch_configs_and_rules(&admin, queue).await {
        Err(error) if error.code == ErrorCode::GroupNotAuthorized => return Ok(response),
        fetched => fetched.map_err(AdminError::into_error)?,
    };
    response.configs = configs.into_iter().collect();
    response.dead_letters = Some(dead_records);
    if let Some(topic) = rules.dead_letter_topic {
        let ranges = dead_letters_to_redrive(&admin, queue, topic.as_str()).await.ok();
        let written = ranges.map(|all| all.values().map(|range| range.end.distance_from(range.start)).sum::<u64>());
        response.dead_letters = written.map(|written| written + dead_records);
        response.dead_letter_topic = topic.to_string();
    }
    Ok(response)
}

pub(super) async fn redrive(
    client: Client,
    request: &v1::RedriveQueueRequest,
) -> Result<v1::RedriveQueueResponse, v1::Error> {
    let deadline = Instant::now() + REDRIVE_DURATION;
    let queue = &request.group_id;
    require_queue(&client.admin(), queue).await?;
    let redrive = Redrive {
        records_max: if request.records_max == 0 { u64::MAX } else { request.records_max },
        republishes: request.republish,
        skips_missing: request.skip_missing,
        is_dry_run: request.dry_run,
        deadline: Some(deadline),
        ..Redrive::of_queue(&client, queue, REDRIVE_STEP_TIMEOUT).await.map_err(QueueError::into_error)?
    };
    let mut report = RedriveReport::default();
    let error = redrive.run(&client, &mut report).await.err().map(|error| RequestError::from(error).into());
    match error {
        Some(error) if report == RedriveReport::default() => Err(error),
        error => {
            let RedriveReport { redriven, republished, skipped, missing, waiting, .. } = report;
            Ok(v1::RedriveQueueResponse { redriven, republished, skipped, missing, waiting, error })
        }
    }
}

pub(super) async fn delete(client: Client, queue: &str) -> Result<v1::DeleteQueueResponse, v1::Error> {
    let deleted = delete_queue(&client.admin(), queue).await.map_err(QueueError::into_error)?;
    deleted.map(|_| v1::DeleteQueueResponse {}).ok_or_else(|| unknown_queue(queue))
}

async fn require_queue(admin: &Admin, queue: &str) -> Result<GroupDescription, v1::Error> {
    find_queue(admin, queue).await.map_err(QueueError::into_error)?.ok_or_else(|| unknown_queue(queue))
}

fn unknown_queue(queue: &str) -> v1::Error {
    v1::Error::new(ErrorCode::GroupIdNotFound, format!("queue {queue:?} does not exist; create it, or check the name"))
}

fn progress_to_wire(of: QueuePartition) -> v1::QueueProgress {
    let lag = of.status.lag();
    let status = queue_partition(TopicPartition::new(TopicId::NIL, of.partition), of.status);
    let status = Some(v1::QueuePartition { topic_id: Bytes::new(), ..status });
    v1::QueueProgress { topic: of.topic.to_string(), partition: of.partition.get(), lag, status }
}

impl IntoError for QueueError {
    fn into_error(self) -> v1::Error {
        // No retry resolves a conflict with an existing queue or group.
        let conflict =
            |remedy| v1::Error { retriable: false, ..v1::Error::new(ErrorCode::Conflict, format!("{self}; {remedy}")) };
        // An earlier step has taken effect.
        let unfinished = |error: v1::Error, state| v1::Error {
            outcome_unknown: true,
            message: format!("{}; {state}", error.message),
            ..error
        };
        match self {
            Self::Admin(error) => error.into_error(),
            Self::IsConsumerGroup(_) => conflict("check the name"),
            Self::OtherConfigs { .. } => conflict("alter the queue to change them"),
            Self::DropsDeadRecords(_) => conflict("give it a dead-letter topic, or reset its offsets"),
            Self::InternalTopic(_) | Self::ReadsDeadLetterTopic(_) => invalid(self.to_string()),
            Self::StartInConfig => invalid(format!("{self}; set `start` too")),
            Self::StartNotStored(error) => unfinished(error.into_error(), "the queue does not read all its topics yet"),
            Self::ConfigsNotDeleted(error) => unfinished(error.into_error(), "the queue's configs are not deleted yet"),
        }
    }
}
