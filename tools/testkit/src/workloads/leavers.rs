//! Members that leave their group, and then commit an offset as if they were still in it.

use std::sync::Arc;
use std::time::Duration;

use highwater_client::{
    Client, GroupConfig, GroupMetadata, LeaderEpoch, Offset, OffsetToCommit, PartitionId, Position, TransactionError,
};
use highwater_types::MemberEpoch;
use tokio::sync::watch;
use tokio::time::Instant;

use super::sleep_unless_stopped;
use super::transactors::config;
use crate::history::{Event, History, PartitionName};

/// A member may take this long to join the group.
const JOIN_MAX: Duration = Duration::from_secs(5);

/// Runs one such member after the other until told to stop. Their numbers begin with `first`, and no other member has
/// them. The history never assigns them a partition, so the oracle reports every commit of theirs that is accepted.
pub async fn commit_after_leaving(
    client: Client,
    history: History,
    group: String,
    topic: Arc<str>,
    first: u32,
    mut stopping: watch::Receiver<bool>,
) {
    for member in first.. {
        if !sleep_unless_stopped(&mut stopping, Duration::from_millis(100)).await {
            return;
        }
        let Some(was) = join_and_leave(&client, &group, &topic).await else { continue };
        let began = history.now();
        let offset = Offset::new(i64::from(member - first));
        if commit_as(&client, &was, &topic, offset).await.is_ok() {
            let group = group.as_str().into();
            let partition = PartitionName::new(&topic, 0);
            history.record(Event::Committed { group, member, partition, offset, began });
        }
    }
}

/// Joins the group and leaves it. Returns who the member was; `None` if it could not join or leave.
async fn join_and_leave(client: &Client, group: &str, topic: &str) -> Option<GroupMetadata> {
    let config = GroupConfig::new(group).auto_commit(false);
    let mut consumer = client.group_consumer(config).ok()?;
    consumer.subscribe(topic);
    let until = Instant::now() + JOIN_MAX;
    while consumer.group_metadata().member_epoch <= MemberEpoch::new(0) && Instant::now() < until {
        // The records do not matter.
        let _ = consumer.poll(Duration::from_millis(50)).await;
    }
    let was = Some(consumer.group_metadata()).filter(|was| was.member_epoch > MemberEpoch::new(0));
    consumer.close().await.ok()?;
    // `close` succeeds also if the coordinator can't be reached. The member then stays until its session ends.
    let members = client.admin().describe_group(group).await.ok()?.members;
    was.filter(|was| members.iter().all(|member| member.member_id != was.member_id))
}

async fn commit_as(client: &Client, who: &GroupMetadata, topic: &str, offset: Offset) -> Result<(), TransactionError> {
    let mut producer = client.transactional_producer(config(&format!("leaver-of-{}", who.group_id))).await?;
    let transaction = producer.begin().await?;
    let position = Position { offset, leader_epoch: LeaderEpoch::NONE };
    // The coordinator rejects the nil id, as it does that of a deleted topic.
    let topic_id = client.metadata().topic(topic).map(|topic| topic.id).unwrap_or_default();
    let to = OffsetToCommit {
        topic: topic.to_owned(),
        topic_id,
        partition: PartitionId::new(0),
        position,
        metadata: String::new(),
    };
    match transaction.send_offsets(&[to], who).await {
        Ok(()) => transaction.commit().await,
        Err(error) => transaction.abort().await.and(Err(error)),
    }
}
