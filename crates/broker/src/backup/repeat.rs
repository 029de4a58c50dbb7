//! Checks a request to restore a topic that is restored already.

use std::collections::BTreeMap;

use highwater_metadata::{TierState, TopicOrigin, TopicRestore, TopicState};
use highwater_types::backup::{BackedUpRecords, RestoreOptions, RestoredPartition};
use highwater_types::{ErrorCode, RequestError, TopicConfig};

use super::restore_topic::Source;
use super::{BackupContext, late_metadata};

const COPY: &str = "restore a copy with `highwater restore topic --as`";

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
        if options.before.is_none() && !options.end_before_gap {
            return Ok(());
        }
        self.plan(&mut restore, source, options).await?;
        let differs = |(selected, restored): (&TierState, &RestoredPartition)| match source.topic.records() {
            BackedUpRecords::Snapshots => {
                selected.newest.as_ref().map(|newest| newest.uploaded_at) != restored.uploaded_at
            }
            // A source that still runs moves both ends of its tier forward.
            BackedUpRecords::Tiered | BackedUpRecords::None => selected.start < restored.start,
        };
        if restore.partitions.iter().zip(&origin.partitions).any(differs) {
            return Err(RequestError::invalid(format!(
                "{} is restored already, with other records than these options select; {COPY}",
                restore.name
            )));
        }
        Ok(())
    }
}

/// Fails if `topic` has other configs or another replication factor than `options` state.
fn check_options(topic: &TopicState, options: &RestoreOptions) -> Result<(), RequestError> {
    let reject = |what: String| {
        Err(RequestError::invalid(format!(
            "{} is restored already, without {what}; change it with `highwater topic alter`, or {COPY}",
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
