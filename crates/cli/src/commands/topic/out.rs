//! Prints topics, as text or as JSON.

use highwater_client::{BrokerId, ConfigEntry, MoveReason, PartitionDescription, TopicMetadata};
use serde::ser::SerializeMap as _;
use serde::{Serialize, Serializer};

use crate::commands::tier::TierOut;
use crate::output::{format_bytes, format_facts, format_table, join_or_dash};

/// A topic as it is printed.
#[derive(Debug, Serialize)]
pub struct TopicOut {
    pub name: String,
    topic_id: String,
    pub replication_factor: usize,
    pub partitions: Vec<PartitionOut>,
    /// The configs that are set on the topic. For `topic describe`, all configs, also those at their default.
    pub configs: Vec<ConfigEntry>,
}

#[derive(Debug, Serialize)]
pub struct PartitionOut {
    partition: u32,
    pub leader: Option<u32>,
    leader_epoch: i32,
    replicas: Vec<u32>,
    isr: Vec<u32>,
    elr: Vec<u32>,
    under_replicated: bool,
    /// Absent unless replicas are being moved.
    #[serde(rename = "move", skip_serializing_if = "Option::is_none")]
    moving: Option<MoveOut>,
    /// The log as the leader sees it. Absent if the leader was not asked, or if there is none.
    #[serde(flatten, serialize_with = "serialize_log")]
    log: Option<PartitionDescription>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

#[derive(Debug, Serialize)]
struct MoveOut {
    /// The replicas after the move.
    replicas: Vec<u32>,
    reason: MoveReason,
}

/// Writes the fields that only the partition's leader knows.
fn serialize_log<S: Serializer>(log: &Option<PartitionDescription>, serializer: S) -> Result<S::Ok, S::Error> {
    let mut fields = serializer.serialize_map(None)?;
    if let Some(log) = log {
        fields.serialize_entry("log_start_offset", &log.log_start_offset)?;
        fields.serialize_entry("high_watermark", &log.high_watermark)?;
        fields.serialize_entry("log_end_offset", &log.log_end_offset)?;
        fields.serialize_entry("size_bytes", &log.size_bytes)?;
        if let Some(tier) = &log.tier {
            fields.serialize_entry("tier", &TierOut::from(tier.clone()))?;
        }
        fields.serialize_entry("replica_progress", &log.replicas)?;
    }
    fields.end()
}

impl TopicOut {
    pub fn from_metadata(topic: &TopicMetadata) -> Self {
        let numbers = |ids: &[BrokerId]| ids.iter().map(|id| id.get()).collect();
        let partition = |entry: &highwater_client::PartitionMetadata| PartitionOut {
            partition: entry.id.get(),
            leader: entry.leader.map(BrokerId::get),
            leader_epoch: entry.leader_epoch.get(),
            replicas: numbers(&entry.replicas),
            isr: numbers(&entry.isr),
            elr: numbers(&entry.elr),
            under_replicated: entry.is_under_replicated(),
            moving: entry
                .is_moving()
                .then(|| MoveOut { replicas: numbers(&entry.target_replicas()), reason: entry.move_reason }),
            log: None,
            error: None,
        };
        let config = |(name, value): (&String, &String)| ConfigEntry {
            key: name.clone(),
            value: value.clone(),
            overridden: !topic.defaulted_configs.contains(name),
            help: String::new(),
        };
        Self {
            name: topic.name.to_string(),
            topic_id: topic.id.to_string(),
            replication_factor: topic.replication_factor(),
            partitions: topic.partitions.iter().map(partition).collect(),
            configs: topic.configs.iter().map(config).collect(),
        }
    }

    pub fn under_replicated(&self) -> usize {
        self.partitions.iter().filter(|partition| partition.under_replicated).count()
    }

    pub fn overridden_configs(&self) -> String {
        join_or_dash(
            self.configs
                .iter()
                .filter(|config| config.overridden)
                .map(|config| format!("{}={}", config.key, config.value)),
        )
    }

    /// Adds what the leaders report about their partitions.
    pub fn add_descriptions(&mut self, described: Vec<PartitionDescription>) {
        for it in described {
            let Some(partition) = self.partitions.get_mut(it.partition.get() as usize) else { continue };
            match &it.error {
                Some((code, message)) => partition.error = Some(format!("{message} ({code})")),
                None => partition.log = Some(it),
            }
        }
    }

    /// Formats a table of the records in the bucket. Returns an empty text if the topic is not tiered.
    fn tier_text(&self) -> String {
        let tier_of = |row: &PartitionOut| Some((row.partition, TierOut::from(row.log.as_ref()?.tier.clone()?)));
        let tiers = || self.partitions.iter().filter_map(tier_of);
        if tiers().next().is_none() {
            return String::new();
        }
        let rows = tiers().map(|(id, tier)| [id.to_string()].into_iter().chain(tier.cells()).collect());
        let mut text = format!("\n\n{}", format_table(&[&["#partition"][..], &TierOut::HEADS].concat(), rows));
        text.extend(tiers().filter_map(|(id, tier)| Some(format!("\npartition {id}: {}", tier.note()?))));
        text
    }

    /// Formats the topic as text: its properties, a table of its partitions, and a table of its configs if there are
    /// any.
    pub fn to_text(&self) -> String {
        let of_log =
            |it: &PartitionOut, get: fn(&PartitionDescription) -> String| it.log.as_ref().map_or("-".to_owned(), get);
        let rows = self.partitions.iter().map(|partition| {
            vec![
                partition.partition.to_string(),
                partition.leader.map_or("none".to_owned(), |leader| leader.to_string()),
                partition.leader_epoch.to_string(),
                join_or_dash(&partition.replicas),
                join_or_dash(&partition.isr),
                join_or_dash(&partition.elr),
                of_log(partition, |log| log.log_start_offset.to_string()),
                of_log(partition, |log| log.high_watermark.to_string()),
                of_log(partition, |log| log.log_end_offset.to_string()),
                of_log(partition, |log| format_bytes(log.size_bytes)),
            ]
        });
        let heads =
            ["#partition", "#leader", "#epoch", "replicas", "isr", "elr", "#start", "#high watermark", "#end", "#size"];
        let mut text = format_facts(&[
            ("topic", self.name.clone()),
            ("topic id", self.topic_id.clone()),
            ("partitions", self.partitions.len().to_string()),
            ("replication factor", self.replication_factor.to_string()),
            ("under-replicated", self.under_replicated().to_string()),
        ]);
        text.push_str(&format!("\n\n{}", format_table(&heads, rows)));
        for it in &self.partitions {
            if let Some(MoveOut { replicas, reason }) = &it.moving {
                let replicas = join_or_dash(replicas);
                let because = reason.because();
                text.push_str(&format!("\npartition {} is moving to the replicas {replicas}{because}", it.partition));
            }
            if let Some(error) = &it.error {
                text.push_str(&format!("\npartition {}: {error}", it.partition));
            }
        }
        text.push_str(&self.tier_text());
        if !self.configs.is_empty() {
            let rows = self.configs.iter().map(|config| {
                let set = if config.overridden { "yes" } else { "" };
                vec![config.key.clone(), config.value.clone(), set.to_owned(), config.help.clone()]
            });
            text.push_str(&format!("\n\n{}", format_table(&["config", "value", "set", "description"], rows)));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use highwater_client::{LeaderEpoch, PartitionId, PartitionMetadata, TopicId};

    use super::*;

    /// Creates a topic whose only partition moves from the brokers 1, 2 and 3 to 4, 1 and 2.
    fn moving_topic(isr: &[u32]) -> TopicOut {
        let ids = |ids: &[u32]| ids.iter().copied().map(BrokerId::new).collect::<Vec<_>>();
        let partition = PartitionMetadata {
            id: PartitionId::new(0),
            leader: Some(BrokerId::new(1)),
            leader_epoch: LeaderEpoch::FIRST,
            replicas: ids(&[4, 1, 2, 3]),
            isr: ids(isr),
            elr: Vec::new(),
            adding: ids(&[4]),
            removing: ids(&[3]),
            move_reason: MoveReason::DiskSpace,
        };
        let id = TopicId::from_u128(1);
        let name = "t".parse().unwrap();
        TopicOut::from_metadata(&TopicMetadata {
            id,
            name,
            partitions: vec![partition],
            configs: Default::default(),
            defaulted_configs: Default::default(),
        })
    }

    #[test]
    fn the_json_of_a_partition_has_its_log_once_the_leader_has_described_it() {
        let json = |topic: &TopicOut| serde_json::to_string(&topic.partitions[0]).unwrap();
        let mut topic = moving_topic(&[1]);
        assert!(json(&topic).ends_with(r#""reason":"disk_space"}}"#));
        topic.add_descriptions(vec![PartitionDescription::new(PartitionId::new(0), LeaderEpoch::FIRST)]);
        let log = r#""log_start_offset":0,"high_watermark":0,"log_end_offset":0,"size_bytes":0,"replica_progress":[]}"#;
        assert!(json(&topic).ends_with(log));
    }

    #[test]
    fn a_move_is_shown_with_its_reason_and_changes_neither_replication_factor_nor_health() {
        let topic = moving_topic(&[1, 2, 3]);
        assert_eq!((topic.replication_factor, topic.under_replicated()), (3, 0));
        let text = topic.to_text();
        assert!(text.ends_with("partition 0 is moving to the replicas 4,1,2, because a disk was too full"), "{text}");
        assert_eq!(moving_topic(&[1, 2]).under_replicated(), 1);
    }
}
