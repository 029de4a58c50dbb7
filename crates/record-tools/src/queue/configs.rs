//! Reads and changes the configs of a queue.

use std::collections::BTreeMap;

use highwater_client::{Admin, AdminError, Client, ConfigEntry, ErrorCode, GroupAlteration, TopicName};
use highwater_types::share::{COPY_RECORD_KEY, DEAD_LETTER_TOPIC_KEY, ShareConfig};

use super::{QueueError, QueueWarning, dead_letter_topic};

pub const START_KEY: &str = "share.auto.offset.reset";
pub const BACKOFF_KEY: &str = "share.redelivery.backoff.ms";
pub const BACKOFF_MAX_KEY: &str = "share.redelivery.backoff.max.ms";

/// Configs of a group, by name.
pub type Configs = BTreeMap<String, String>;

/// A change of the configs of a queue.
pub struct ConfigChange<'a> {
    pub queue: &'a str,
    /// The topics that the queue reads.
    pub topics: &'a [TopicName],
    /// The configs that are set now.
    pub current: Configs,
    pub set: Configs,
    pub unset: &'a [String],
    /// Creates the dead-letter topic that `set` names, if it is missing. The one that the queue keeps is always created
    /// again.
    pub creates_dead_letter_topic: bool,
    pub is_dry_run: bool,
}

impl ConfigChange<'_> {
    /// Sets and unsets the configs. Returns all configs that are then set.
    pub async fn apply(self, client: &Client) -> Result<Configs, QueueError> {
        let new_topic = self.missing_dead_letter_topic(&client.admin());
        let is_kept = self.keeps_dead_letter_topic();
        let Self { queue, topics, mut current, set, unset, is_dry_run, .. } = self;
        if let Some(name) =
            topics.iter().find(|topic| set.get(DEAD_LETTER_TOPIC_KEY).is_some_and(|name| name == topic.as_str()))
        {
            return Err(QueueError::ReadsDeadLetterTopic(name.clone()));
        }
        let admin = client.admin();
        let alteration = |set: &Configs, is_check: bool| {
            let alteration = set.iter().fold(GroupAlteration::new(), |all, (name, value)| all.set(name, value));
            unset.iter().fold(alteration, GroupAlteration::unset).validate_only(is_check)
        };
        if let Some(name) = &new_topic {
            // The other configs are checked first, so that a wrong one leaves no topic behind.
            let mut others = set.clone();
            others.remove(DEAD_LETTER_TOPIC_KEY);
            admin.alter_group_configs(queue, alteration(&others, true)).await?;
            match Box::pin(dead_letter_topic::create(client, name, topics, is_dry_run)).await {
                // A topic that the user may not see is missing from the metadata too.
                Err(error) if error.code == ErrorCode::TopicNotAuthorized && is_kept => {}
                Err(error) if error.code != ErrorCode::TopicAlreadyExists => return Err(error.into()),
                _ => {}
            }
        }
        // Brokers reject a dead-letter topic that does not exist, also in a dry run.
        if !(is_dry_run && new_topic.is_some()) {
            admin.alter_group_configs(queue, alteration(&set, is_dry_run)).await?;
        }
        current.retain(|name, _| !unset.contains(name));
        current.extend(set);
        Ok(current)
    }

    fn keeps_dead_letter_topic(&self) -> bool {
        !self.set.contains_key(DEAD_LETTER_TOPIC_KEY) && !self.unset.iter().any(|name| name == DEAD_LETTER_TOPIC_KEY)
    }

    /// Returns the dead-letter topic that this change has to create.
    pub(super) fn missing_dead_letter_topic(&self, admin: &Admin) -> Option<TopicName> {
        let configs = if self.keeps_dead_letter_topic() {
            &self.current
        } else {
            self.creates_dead_letter_topic.then_some(&self.set)?
        };
        ShareConfig::parse_lenient(configs).dead_letter_topic.filter(|name| !admin.knows_topic(name.as_str()))
    }
}

/// Warns of the configs in `set` that have no effect in a queue that has `all` configs.
pub fn unused_configs(set: &Configs, all: &Configs) -> Vec<QueueWarning> {
    let config = ShareConfig::parse_lenient(all);
    let candidates = [
        (BACKOFF_MAX_KEY, config.backoff.is_zero(), QueueWarning::UnusedBackoffMax),
        (COPY_RECORD_KEY, config.dead_letter_topic.is_none(), QueueWarning::UnusedCopies),
    ];
    let unused = candidates.into_iter().filter(|(name, is_unused, _)| *is_unused && set.contains_key(*name));
    unused.map(|(.., warning)| warning).collect()
}

/// Returns the configs that are set on a group.
pub async fn fetch_configs(admin: &Admin, queue: &str) -> Result<Configs, AdminError> {
    Ok(fetch_configs_and_rules(admin, queue).await?.0)
}

/// Returns the configs that are set on a group, and those in force, which include the defaults of the cluster.
pub async fn fetch_configs_and_rules(admin: &Admin, queue: &str) -> Result<(Configs, ShareConfig), AdminError> {
    let all = admin.describe_group_configs(queue).await?;
    let pair = |config: &ConfigEntry| (config.key.clone(), config.value.clone());
    let set = all.iter().filter(|config| config.overridden).map(pair).collect();
    // An empty value can mean something else if it is set.
    let in_force = all.iter().filter(|config| config.overridden || !config.value.is_empty());
    Ok((set, ShareConfig::parse_lenient(&in_force.map(pair).collect())))
}
