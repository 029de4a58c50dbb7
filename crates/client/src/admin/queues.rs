//! Queues: their progress, their start offsets and redrive. Also the configs of groups, which only queues have so far.

use std::collections::BTreeMap;

use highwater_proto::queue::queue_status;
use highwater_proto::{topic_id_bytes, v1};
use highwater_types::share::{Intervention, QueueStatus};
use highwater_types::{Offset, PartitionId, TopicId, TopicName};
use highwater_views::ConfigEntry;
use v1::queues_client::QueuesClient;

use crate::AdminError;
use crate::admin::{Admin, is_not_applied, unknown_topic};
use crate::call::{call_leader, queues_client};
use crate::coordinator::Coordinator;

/// The progress of a queue in one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueuePartition {
    /// The topic.
    pub topic: TopicName,
    /// The partition.
    pub partition: PartitionId,
    /// The offsets, and the numbers of records in each state.
    pub status: QueueStatus,
    /// The topics from whose backups the partition was restored, each with the end of the restored offsets.
    pub restored_from: BTreeMap<TopicId, Offset>,
}

/// A config of a group.
pub type GroupConfigEntry = ConfigEntry;

/// Changes of a group's configs.
#[derive(Debug, Clone, Default)]
pub struct GroupAlteration(v1::AlterGroupConfigsRequest);

impl GroupAlteration {
    /// Creates an empty change.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets a config to this value.
    #[must_use]
    pub fn set(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.0.set.insert(key.into(), value.into());
        self
    }

    /// Sets a config back to its default.
    #[must_use]
    pub fn unset(mut self, key: impl Into<String>) -> Self {
        self.0.unset.push(key.into());
        self
    }

    /// With `true`, the changes are only checked.
    #[must_use]
    pub fn validate_only(mut self, validate_only: bool) -> Self {
        self.0.validate_only = validate_only;
        self
    }
}

impl Admin {
    /// Returns a queue's progress in each partition in which it has a start offset, by topic and partition. Fails with
    /// [`ErrorCode::GroupIdNotFound`](crate::ErrorCode::GroupIdNotFound) if there is no such queue.
    pub async fn describe_queue(&self, group: &str) -> Result<Vec<QueuePartition>, AdminError> {
        let what = format!("describe queue {group:?}");
        let send = |mut client: QueuesClient<_>| async move {
            client.describe_queue(v1::DescribeQueueRequest { group_id: group.to_owned() }).await
        };
        let found = Coordinator::for_queue(&self.client, group).call_read_only(&what, self.deadline(), send).await?;
        let names: BTreeMap<_, _> = self.client.image().topics().map(|topic| (topic.id, topic.name.clone())).collect();
        let one = |wire: v1::QueuePartition| {
            let topic = names.get(&TopicId::from_slice(&wire.topic_id)?)?.clone();
            let source =
                |of: &v1::RestoreSource| Some((TopicId::from_slice(&of.topic_id)?, Offset::new(of.end_offset)));
            let restored_from = wire.restored_from.iter().filter_map(source).collect();
            Some(QueuePartition {
                topic,
                partition: PartitionId::new(wire.partition),
                status: queue_status(wire),
                restored_from,
            })
        };
        let mut all: Vec<_> = found.partitions.into_iter().filter_map(one).collect();
        all.sort_by(|one, other| (&one.topic, one.partition).cmp(&(&other.topic, other.partition)));
        Ok(all)
    }

    /// Lets a queue begin again at these offsets, and discards its delivery counts. Creates the group if it does not
    /// exist. Fails while it has members. If one partition fails, others may be reset all the same.
    ///
    /// Each offset has the id of the topic in which it was found, so it can't reach a later topic of that name.
    pub async fn reset_queue_offsets(
        &self,
        group: &str,
        offsets: &[(TopicId, PartitionId, Offset)],
    ) -> Result<(), AdminError> {
        let what = format!("reset the offsets of queue {group:?}");
        let mut request = v1::ResetQueueOffsetsRequest { group_id: group.to_owned(), offsets: Vec::new() };
        for (topic, partition, start) in offsets {
            let topic_id = topic_id_bytes(*topic);
            request.offsets.push(v1::QueueOffset { topic_id, partition: partition.get(), start_offset: start.get() });
        }
        let send = |mut client: QueuesClient<_>| {
            let request = request.clone();
            async move { client.reset_queue_offsets(request).await }
        };
        let coordinator = Coordinator::for_queue(&self.client, group);
        // The request is not repeated after a lost response: workers may have joined and finished records meanwhile.
        let response = coordinator.call(&what, self.deadline(), is_not_applied, send).await?;
        let rejection = response.partitions.iter().find_map(|partition| partition.error.as_ref());
        rejection.map_or(Ok(()), |error| Err(AdminError::from_wire(what, error)))
    }

    /// Deletes the state of a queue in these topics. It then begins where `share.auto.offset.reset` says. Fails while
    /// the group has members.
    pub async fn delete_queue_offsets(&self, group: &str, topics: &[&str]) -> Result<(), AdminError> {
        let what = format!("delete offsets of queue {group:?}");
        let mut request = v1::DeleteQueueOffsetsRequest { group_id: group.to_owned(), topic_ids: Vec::new() };
        for topic in topics {
            request.topic_ids.push(self.wire_topic_id(&what, topic).await?);
        }
        let send = |mut client: QueuesClient<_>| {
            let request = request.clone();
            async move { client.delete_queue_offsets(request).await }
        };
        Coordinator::for_queue(&self.client, group).call(&what, self.deadline(), is_not_applied, send).await.map(drop)
    }

    /// Delivers finished or dead records of one partition again, to this queue only. Takes at most 1,000 offsets, and
    /// returns those at which the log has no record any more. Other records stay as they are. With
    /// `stop_at_missing`, only the offsets that are listed before the first missing one are delivered.
    ///
    /// While the records do not fit into the queue's window, the request is retried. It is also repeated after a lost
    /// response, so a record may be delivered again twice.
    pub async fn redrive(
        &self,
        group: &str,
        topic: &str,
        topic_id: TopicId,
        partition: PartitionId,
        offsets: &[Offset],
        stop_at_missing: bool,
    ) -> Result<Vec<Offset>, AdminError> {
        let what = format!("redrive records of {topic}-{partition} to queue {group:?}");
        let request = v1::RedriveRequest {
            group_id: group.to_owned(),
            topic_id: topic_id_bytes(topic_id),
            partition: partition.get(),
            offsets: offsets.iter().map(|offset| offset.get()).collect(),
            stop_at_missing,
            ..Default::default()
        };
        let send = |channel| {
            let request = request.clone();
            async move { queues_client(channel).redrive(request).await }
        };
        let response = call_leader(&self.client, &what, topic, partition, send).await?;
        Ok(response.missing_offsets.into_iter().map(Offset::new).collect())
    }

    /// Delivers the oldest dead records of one partition again, from the offset `from` on. A queue has dead records if
    /// it has no dead-letter topic. One call takes at most `records_max` of them, and at most 1,000. Returns their
    /// offsets in ascending order, each with whether the log still has the record.
    ///
    /// The request is repeated after a lost response, so further records may have been delivered again.
    pub async fn redrive_dead_records(
        &self,
        group: &str,
        topic: &str,
        partition: PartitionId,
        from: Offset,
        records_max: u32,
    ) -> Result<Vec<(Offset, bool)>, AdminError> {
        let what = format!("redrive the dead records of {topic}-{partition} to queue {group:?}");
        let request = &v1::RedriveRequest {
            group_id: group.to_owned(),
            topic_id: self.wire_topic_id(&what, topic).await?,
            partition: partition.get(),
            dead_records_max: records_max,
            dead_from_offset: from.get(),
            ..Default::default()
        };
        let send = |channel| async move { queues_client(channel).redrive(request.clone()).await };
        let response = call_leader(&self.client, &what, topic, partition, send).await?;
        let with_outcome = |offset: &i64| (Offset::new(*offset), !response.missing_offsets.contains(offset));
        Ok(response.dead_offsets.iter().map(with_outcome).collect())
    }

    /// Releases or rejects one unfinished record of a queue, whichever worker holds it. That worker is not stopped, but
    /// its acknowledgements fail. The request is repeated after a lost response, and may then find the record finished.
    pub async fn intervene_in_queue(
        &self,
        group: &str,
        topic: &str,
        partition: PartitionId,
        offset: Offset,
        intervention: Intervention,
    ) -> Result<(), AdminError> {
        let (verb, kind) = match intervention {
            Intervention::Release => ("release", v1::AcknowledgeType::Release),
            Intervention::Reject => ("reject", v1::AcknowledgeType::Reject),
        };
        let what = format!("{verb} {topic}/{partition}@{offset} in queue {group:?}");
        let request = &v1::InterveneRequest {
            group_id: group.to_owned(),
            topic_id: self.wire_topic_id(&what, topic).await?,
            partition: partition.get(),
            offset: offset.get(),
            r#type: kind.into(),
        };
        let send = |channel| async move { queues_client(channel).intervene(request.clone()).await };
        call_leader(&self.client, &what, topic, partition, send).await.map(drop)
    }

    /// Returns every config of a group, with its value and whether it was set on the group. The group need not exist.
    pub async fn describe_group_configs(&self, group: &str) -> Result<Vec<GroupConfigEntry>, AdminError> {
        let send = |channel| async move {
            let request = v1::DescribeGroupConfigsRequest { group_id: group.to_owned() };
            queues_client(channel).describe_group_configs(request).await
        };
        let response = self.call_read_only(&format!("describe the configs of group {group:?}"), send).await?;
        Ok(response.configs.into_iter().map(ConfigEntry::from).collect())
    }

    /// Changes the configs of a group. Either all of the changes are made or none. The group need not exist.
    pub async fn alter_group_configs(&self, group: &str, change: GroupAlteration) -> Result<(), AdminError> {
        let request = v1::AlterGroupConfigsRequest { group_id: group.to_owned(), ..change.0 };
        let send = |channel| {
            let request = request.clone();
            async move { queues_client(channel).alter_group_configs(request).await }
        };
        self.call_repeatable(&format!("alter the configs of group {group:?}"), send).await.map(drop)
    }

    /// Returns the id of a topic in the form that messages have. Fails if there is no such topic.
    async fn wire_topic_id(&self, what: &str, name: &str) -> Result<bytes::Bytes, AdminError> {
        let topic = self.client.topic(name).await.ok_or_else(|| unknown_topic(&self.client, what, name))?;
        Ok(topic_id_bytes(topic.id))
    }
}
