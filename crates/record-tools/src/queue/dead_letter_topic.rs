//! Creates the dead-letter topic of a queue.

use highwater_client::{AdminError, Client, ErrorCode, NewTopic, TopicMetadata, TopicName};
use highwater_types::{ACCEPTS_DEAD_LETTERS_KEY, BATCH_BYTES_MAX, DEFAULT_REPLICATION_FACTOR};

/// The room in a dead letter for the headers that the broker adds.
const ADDED_HEADERS_BYTES: u64 = 4 << 10;

/// Creates a dead-letter topic with as many replicas as the `topics` that the queue reads. If they are on all brokers
/// of a small cluster, it gets the default factor where that fits, and so follows the cluster's growth.
pub(super) async fn create(
    client: &Client,
    name: &TopicName,
    topics: &[TopicName],
    is_dry_run: bool,
) -> Result<(), AdminError> {
    let admin = client.admin();
    let mut sources = Vec::new();
    for topic in topics {
        // The metadata of a broker's own client also has the configs that the user may not see.
        sources.push(admin.describe_topic(topic.as_str()).await?);
    }
    let request = |replicas| {
        let topic = describe(name, &sources, replicas);
        if is_dry_run { topic.validate_only() } else { topic }
    };
    let replicas = sources.iter().map(TopicMetadata::replication_factor).max().unwrap_or(0);
    if replicas == client.metadata().brokers().count() && replicas < DEFAULT_REPLICATION_FACTOR as usize {
        match admin.create_topic(request(0)).await {
            Err(error) if error.code == ErrorCode::InvalidReplicationFactor => {}
            created => return created.map(drop),
        }
    }
    admin.create_topic(request(u32::try_from(replicas).unwrap_or(0))).await.map(drop)
}

/// Describes a dead-letter topic with one partition. It takes as large records as `sources`, keeps them forever, and is
/// in the bucket if one of them is.
fn describe(name: &TopicName, sources: &[TopicMetadata], replicas: u32) -> NewTopic {
    let topic = NewTopic::new(name.as_str(), 1, replicas).config(ACCEPTS_DEAD_LETTERS_KEY, "true");
    let largest = sources.iter().map(|topic| topic.batch_bytes_max() as u64).max().unwrap_or(0);
    let bytes_max = (largest + ADDED_HEADERS_BYTES).min(BATCH_BYTES_MAX.into());
    let mut topic = topic.config("max.message.bytes", bytes_max.to_string());
    let is_enabled =
        |key: &&str| sources.iter().any(|topic| topic.configs.get(*key).is_some_and(|value| value == "true"));
    if let Some(key) = ["remote.storage.enable", "backup.enable"].into_iter().find(is_enabled) {
        topic = topic.config(key, "true");
    }
    // All three are set, so that no default of the cluster deletes dead letters.
    topic.config("retention.ms", "-1").config("retention.bytes", "-1").config("cleanup.policy", "delete")
}
