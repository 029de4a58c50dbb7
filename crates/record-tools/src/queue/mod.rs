//! Finds, creates, configures and deletes queues. Each of these takes several requests.

mod configs;
mod create;
mod dead_letter_topic;

pub use configs::{
    BACKOFF_KEY, BACKOFF_MAX_KEY, ConfigChange, Configs, START_KEY, fetch_configs, fetch_configs_and_rules,
    unused_configs,
};
pub use create::{CreatedQueue, NewQueue};

use highwater_client::{
    Admin, AdminError, ErrorCode, GroupAlteration, GroupDescription, GroupProtocol, Offset, PartitionId, StartAt,
    TopicName,
};
use highwater_types::share::COPY_RECORD_KEY;

use crate::{PlannedReset, ResetError};

/// The reason why a queue can't be found or changed. The messages name neither commands nor calls.
#[derive(Debug, thiserror::Error)]
pub enum QueueError {
    #[error(transparent)]
    Admin(#[from] AdminError),
    #[error("{0:?} is a consumer group, and a queue can't have the same name")]
    IsConsumerGroup(String),
    #[error("queue {queue:?} already exists with different configs: {}", differences.join("; "))]
    OtherConfigs { queue: String, differences: Vec<String> },
    #[error("{0} is an internal topic, which a queue can't read")]
    InternalTopic(String),
    #[error("{START_KEY} applies only to topics that workers add later")]
    StartInConfig,
    #[error("the queue reads {0}, so that can't be its dead-letter topic")]
    ReadsDeadLetterTopic(TopicName),
    #[error("queue {0:?} drops the records on which it gives up")]
    DropsDeadRecords(String),
    /// The creation has failed in its last step, after the configs were set.
    #[error(transparent)]
    StartNotStored(ResetError),
    /// The deletion has failed in its last step, after the group was deleted.
    #[error(transparent)]
    ConfigsNotDeleted(AdminError),
}

/// Something that the user may not have intended.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QueueWarning {
    #[error("{BACKOFF_MAX_KEY} has no effect without a back-off")]
    UnusedBackoffMax,
    #[error("{COPY_RECORD_KEY} has no effect without a dead-letter topic")]
    UnusedCopies,
    #[error("the start is ignored for topics that the queue reads already; reset its offsets instead")]
    StartIgnored,
    #[error("{topic}/{partition} has no offset {wanted}, so the queue starts at {start}")]
    OtherOffset { topic: String, partition: PartitionId, wanted: Offset, start: Offset },
    #[error("{topic} has records already; a redrive also delivers the dead letters of an earlier queue {queue}")]
    OldDeadLetters { queue: String, topic: String },
}

/// Returns a queue with its members, or `None` if no group has this id. Fails if a consumer group has it.
pub async fn find_queue(admin: &Admin, queue: &str) -> Result<Option<GroupDescription>, QueueError> {
    let is_consumer_group = match admin.describe_group(queue).await {
        Ok(found) if found.group.protocol == GroupProtocol::Share => return Ok(Some(found)),
        Ok(_) => true,
        // A consumer group that never had members consists only of its offsets.
        Err(error) if error.code == ErrorCode::GroupIdNotFound => !admin.group_offsets(queue).await?.is_empty(),
        Err(error) => return Err(error.into()),
    };
    if is_consumer_group { Err(QueueError::IsConsumerGroup(queue.to_owned())) } else { Ok(None) }
}

/// Deletes a queue and then its configs, which it returns. Returns `None` if neither exists. After a failure, a second
/// call deletes what is left.
pub async fn delete_queue(admin: &Admin, queue: &str) -> Result<Option<Configs>, QueueError> {
    let exists = find_queue(admin, queue).await?.is_some();
    let configs = fetch_configs(admin, queue).await?;
    // The group goes first, because that fails while it has workers. They must not go on without their configs.
    if exists {
        admin.delete_group(queue).await?;
    }
    if !configs.is_empty() {
        let unset = configs.keys().fold(GroupAlteration::new(), GroupAlteration::unset);
        admin.alter_group_configs(queue, unset).await.map_err(QueueError::ConfigsNotDeleted)?;
    }
    Ok((exists || !configs.is_empty()).then_some(configs))
}

/// Warns of the partitions in which a queue does not begin at the offset that the user has stated.
pub fn other_offsets(topic: &str, wanted: StartAt, planned: &[PlannedReset]) -> Vec<QueueWarning> {
    let StartAt::Offset(wanted) = wanted else { return Vec::new() };
    let warning = |reset: &PlannedReset| QueueWarning::OtherOffset {
        topic: topic.to_owned(),
        partition: reset.partition,
        wanted,
        start: reset.after,
    };
    planned.iter().filter(|reset| reset.after != wanted).map(warning).collect()
}
