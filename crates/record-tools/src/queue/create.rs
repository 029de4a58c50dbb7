//! Creates a queue: creates the dead-letter topic, sets the configs, and stores the start offsets.
//!
//! The last step creates the group. So a queue that exists has its configs, and the creation can be repeated after any
//! failure. It stores start offsets only in topics in which the queue has none, and so never resets a queue.

use highwater_client::{Admin, Client, ErrorCode, StartAt, TopicName};
use highwater_types::is_internal_topic;
use highwater_types::share::dead_letter::default_topic;
use highwater_types::share::{DEAD_LETTER_TOPIC_KEY, normalize_group_config};

use super::{
    ConfigChange, Configs, QueueError, QueueWarning, START_KEY, fetch_configs, find_queue, other_offsets,
    unused_configs,
};
use crate::{ResetError, apply_queue_reset, dead_letters_to_redrive, plan_queue_reset};

/// A queue that should exist.
#[derive(Debug, Clone)]
pub struct NewQueue {
    pub queue: String,
    pub topics: Vec<String>,
    /// The start in topics that the queue does not read yet. `None`: the beginning.
    pub start: Option<StartAt>,
    pub configs: Configs,
    /// Creates the dead-letter topic that `configs` name, if it is missing. The default one is always created.
    pub creates_dead_letter_topic: bool,
    pub is_dry_run: bool,
}

/// The result of [`NewQueue::create`].
#[derive(Debug, Clone)]
pub struct CreatedQueue {
    pub existed: bool,
    /// The topics that were asked for, sorted by name.
    pub topics: Vec<TopicName>,
    /// The topics that the queue did not read before.
    pub new_topics: Vec<TopicName>,
    /// The configs that are set.
    pub configs: Configs,
    pub warnings: Vec<QueueWarning>,
}

impl NewQueue {
    /// Fails if the request is invalid in any cluster.
    pub fn check(&self) -> Result<(), QueueError> {
        if self.start.is_none() && self.configs.get(START_KEY).is_some_and(|start| start != "earliest") {
            return Err(QueueError::StartInConfig);
        }
        let internal = self.topics.iter().find(|name| is_internal_topic(name));
        internal.map_or(Ok(()), |name| Err(QueueError::InternalTopic(name.clone())))
    }

    /// Creates the queue. One that exists with these configs keeps its progress, and only gets the further topics.
    pub async fn create(&self, client: &Client) -> Result<CreatedQueue, QueueError> {
        self.check()?;
        let admin = client.admin();
        let existed = find_queue(&admin, &self.queue).await?.is_some();
        let mut topics = Vec::new();
        for name in &self.topics {
            topics.push(admin.describe_topic(name).await?.name.clone());
        }
        topics.sort();
        topics.dedup();
        let configs = Box::pin(self.configure(client, &topics, existed)).await?;
        let mut warnings = unused_configs(&self.configs, &configs);
        let mut new_topics = topics.clone();
        if existed {
            let partitions = admin.describe_queue(&self.queue).await?;
            new_topics.retain(|topic| partitions.iter().all(|partition| partition.topic != *topic));
            if self.start.is_some() && new_topics.len() < topics.len() {
                warnings.push(QueueWarning::StartIgnored);
            }
        } else {
            warnings.extend(Box::pin(self.find_old_dead_letters(&admin, &configs)).await);
        }
        for topic in &new_topics {
            let stored = Box::pin(self.store_start_offsets(&admin, topic)).await;
            warnings.extend(stored.map_err(|error| match error {
                ResetError::Admin(error) if self.is_dry_run => QueueError::Admin(error),
                error => QueueError::StartNotStored(error),
            })?);
        }
        Ok(CreatedQueue { existed, topics, new_topics, configs, warnings })
    }

    /// Sets the configs, and returns all that are set.
    async fn configure(&self, client: &Client, topics: &[TopicName], exists: bool) -> Result<Configs, QueueError> {
        let admin = client.admin();
        let queue = self.queue.as_str();
        let current =
            if exists { self.check_same_configs(&admin).await? } else { fetch_configs(&admin, queue).await? };
        let mut change = ConfigChange {
            queue,
            topics,
            current,
            set: self.configs.clone(),
            unset: &[],
            creates_dead_letter_topic: self.creates_dead_letter_topic,
            is_dry_run: self.is_dry_run,
        };
        let is_decided = |key| self.configs.contains_key(key) || change.current.contains_key(key);
        if exists {
            // Applications create their queue at each start, and need not have the permission to alter it.
            let is_complete = self.configs.keys().all(|name| change.current.contains_key(name));
            let is_read = |name: &String| topics.iter().any(|topic| topic.as_str() == name);
            if is_complete
                && change.missing_dead_letter_topic(&admin).is_none()
                && !self.configs.get(DEAD_LETTER_TOPIC_KEY).is_some_and(is_read)
            {
                return Ok(change.current);
            }
        } else {
            if !is_decided(START_KEY) {
                // A worker may subscribe to a further topic. It must not skip what is there.
                change.set.insert(START_KEY.to_owned(), "earliest".to_owned());
            }
            if !is_decided(DEAD_LETTER_TOPIC_KEY) {
                change.set.insert(DEAD_LETTER_TOPIC_KEY.to_owned(), default_topic(queue));
                change.creates_dead_letter_topic = true;
            }
        }
        change.apply(client).await
    }

    /// Returns the configs that are set on the existing queue. Fails if one of those in force is not the wanted one.
    async fn check_same_configs(&self, admin: &Admin) -> Result<Configs, QueueError> {
        let all = admin.describe_group_configs(&self.queue).await?;
        let difference = |(name, wanted): (&String, &String)| {
            let wanted = normalize_group_config(name, wanted).unwrap_or_else(|_| wanted.clone());
            let current = all.iter().find(|config| config.key == *name).map_or("", |config| config.value.as_str());
            (current != wanted).then(|| format!("{name} is {current:?}, not {wanted:?}"))
        };
        let differences: Vec<String> = self.configs.iter().filter_map(difference).collect();
        if !differences.is_empty() {
            return Err(QueueError::OtherConfigs { queue: self.queue.clone(), differences });
        }
        Ok(all.into_iter().filter(|config| config.overridden).map(|config| (config.key, config.value)).collect())
    }

    /// Dead letters name their queue, so those of a deleted queue belong to the next one of that name.
    async fn find_old_dead_letters(&self, admin: &Admin, configs: &Configs) -> Option<QueueWarning> {
        let topic = configs.get(DEAD_LETTER_TOPIC_KEY)?;
        admin.describe_topic_configs(topic).await.ok()?;
        let ranges = dead_letters_to_redrive(admin, &self.queue, topic).await.ok()?;
        let warning = || QueueWarning::OldDeadLetters { queue: self.queue.clone(), topic: topic.clone() };
        ranges.values().any(|range| !range.is_empty()).then(warning)
    }

    async fn store_start_offsets(&self, admin: &Admin, topic: &TopicName) -> Result<Vec<QueueWarning>, ResetError> {
        let start = self.start.unwrap_or(StartAt::Beginning);
        let topic_id = admin.describe_topic(topic.as_str()).await?.id;
        let planned = plan_queue_reset(admin, &self.queue, topic.as_str(), &[], &[], start).await?;
        if !self.is_dry_run
            && let Err(error) = apply_queue_reset(admin, &self.queue, topic_id, &planned).await
        {
            // Several processes may create the queue at the same time, and the workers of the first have joined.
            let is_created_by_another = error.code == ErrorCode::NonEmptyGroup
                && admin.describe_queue(&self.queue).await?.iter().any(|partition| partition.topic == *topic);
            if !is_created_by_another {
                return Err(error.into());
            }
        }
        Ok(other_offsets(topic.as_str(), start, &planned))
    }
}
