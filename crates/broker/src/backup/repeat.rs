//! Checks a request to restore a topic that is restored already.

use std::collections::BTreeMap;

use highwater_metadata::{TierState, TopicOrigin, TopicRestore, TopicState};
use highwater_tier::{InvalidKey, ObjectRef, Tier};
use highwater_types::backup::{BackedUpRecords, RestoreOptions};
use highwater_types::{ErrorCode, Offset, PartitionId, RequestError, TimestampMs, TopicConfig, TopicPartition};

use super::restore_topic::Source;
use super::{BackupContext, late_metadata, tier_error};

const START_OVER: &str = "delete the topic and restore it again";

impl BackupContext {
    /// Fails if `options` ask for something that the existing topic does not have.
    pub(super) async fn check_repeat(
        &self,
        mut restore: TopicRestore,
        source: &Source,
        origin: &TopicOrigin,
        options: &RestoreOptions,
    ) -> Result<(), RequestError> {
        check_options(self.link.image().topic_by_name(&restore.name).ok_or_else(late_metadata)?, options)?;
        if options.before.is_none() || source.topic.records() != BackedUpRecords::Snapshots {
            return Ok(());
        }
        self.plan(&mut restore, source, options).await?;
        let selected = restore.partitions.iter().map(|state| state.newest.as_ref().map(|newest| newest.uploaded_at));
        if selected.ne(origin.partitions.iter().map(|partition| partition.uploaded_at)) {
            return Err(RequestError::invalid(format!(
                "{} was restored from other snapshots than --before selects; {START_OVER}, or restore a copy with --as",
                restore.name
            )));
        }
        Ok(())
    }

    /// Checks a later `--own` like a first one, and returns the warnings. Also fails if the source has records that the
    /// topic lacks, because an owner would delete them.
    pub(super) async fn check_takeover(
        &self,
        mut restore: TopicRestore,
        source: &Source,
        origin: &TopicOrigin,
        options: &RestoreOptions,
    ) -> Result<Vec<String>, RequestError> {
        let image = self.link.image();
        let topic = image.topic_by_name(&restore.name).ok_or_else(late_metadata)?;
        let retention_ms = topic.config().retention_ms;
        let retention = retention_ms.map_or_else(|| "-1".to_owned(), |ms| ms.to_string());
        restore.configs.insert("retention.ms".to_owned(), retention);
        restore.configs.remove("local.retention.ms");
        let replication_factor = Some(topic.replication_factor() as u32);
        let newest = RestoreOptions { before: None, replication_factor, ..options.clone() };
        let warnings = self.plan(&mut restore, source, &newest).await?;
        if options.accept_loss {
            return Ok(warnings);
        }
        let reject = |what: String| {
            Err(RequestError::invalid(format!("{what}; {START_OVER}, or give them up with --accept-loss")))
        };
        let name = &topic.name;
        for (index, in_bucket) in restore.partitions.iter().enumerate() {
            let restored = origin.partitions.get(index).map_or(Offset::ZERO, |partition| partition.end);
            let end = in_bucket.end();
            if end > restored {
                return reject(format!(
                    "{name}-{index} was restored without the offsets {restored}..{end}, which the bucket has now"
                ));
            }
            let tier = image.tier(TopicPartition::new(topic.id, PartitionId::new(index as u32)));
            let start = tier.map_or(end, |tier| tier.start.min(end));
            if source.topic.records() == BackedUpRecords::Tiered && in_bucket.start < start {
                // The plan has checked the records that are past the retention.
                let kept = self.first_unexpired(in_bucket, retention_ms).await?;
                if kept < start {
                    return reject(format!(
                        "{name}-{index} has dropped the offsets {kept}..{start}, which --own would delete for good"
                    ));
                }
            }
        }
        Ok(warnings)
    }

    async fn first_unexpired(&self, state: &TierState, retention_ms: Option<u64>) -> Result<Offset, RequestError> {
        let Some((newest, retention_ms)) = state.newest.as_ref().zip(retention_ms) else { return Ok(state.start) };
        let key = newest.key.parse().map_err(|error: InvalidKey| RequestError::invalid(error.to_string()))?;
        let tier = Tier { start: state.start, newest: ObjectRef { key, bytes: newest.bytes } };
        let cutoff = TimestampMs::new(self.clock.expiry_time().get().saturating_sub_unsigned(retention_ms));
        self.tiering.reader.start_by_time(&tier, cutoff).await.map_err(tier_error)
    }
}

/// Fails if `topic` has other configs or another replication factor than `options` state.
fn check_options(topic: &TopicState, options: &RestoreOptions) -> Result<(), RequestError> {
    let reject = |what: String| {
        Err(RequestError::invalid(format!(
            "{} is restored already, without {what}; {START_OVER}, or change it with `highwater topic alter`",
            topic.name
        )))
    };
    let parse = |configs: &BTreeMap<String, String>| {
        TopicConfig::from_overrides(configs)
            .map_err(|error| RequestError::new(ErrorCode::InvalidConfig, error.to_string()))
    };
    let mut configs = topic.configs.clone();
    configs.extend(options.configs.clone());
    if parse(&configs)? != parse(&topic.configs)? {
        let changed = options.configs.iter().filter(|(key, value)| topic.configs.get(*key) != Some(*value));
        return reject(changed.map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(", "));
    }
    match options.replication_factor {
        Some(factor) if factor as usize != topic.replication_factor() => reject(format!("replication factor {factor}")),
        _ => Ok(()),
    }
}
