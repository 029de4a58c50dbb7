//! Decides changes of cluster configs, and passes new defaults on to the topics.

use highwater_types::TimestampMs;
use highwater_types::cluster_config::{self, LOG_LEVEL_KEY};
use highwater_types::words::count;

use super::Decision;
use super::topics::{configure, invalid_config};
use crate::cluster_configs::{AffectedTopic, ClusterConfigChange};
use crate::command::CommandResponse;
use crate::error::CommandError;
use crate::image::{ClusterImage, TopicState};
use crate::record::Record;

/// The most topics that a rejection names.
const NAMED_TOPICS_MAX: usize = 20;

pub(super) fn alter(
    image: &ClusterImage,
    change: &ClusterConfigChange,
    log_level_until: TimestampMs,
) -> Result<Decision, CommandError> {
    let mut configs = image.cluster_configs.clone();
    for (key, value) in &change.values {
        cluster_config::check_key(key).map_err(invalid_config)?;
        match value {
            Some(value) => {
                configs.values.insert(key.clone(), cluster_config::normalize(key, value).map_err(invalid_config)?)
            }
            None => configs.values.remove(key),
        };
        if key == LOG_LEVEL_KEY {
            configs.log_level_until = value.as_ref().map(|_| log_level_until);
        }
    }
    let defaults = configs.topic_defaults();
    let mut records = Vec::new();
    let mut topics = Vec::new();
    if configs != image.cluster_configs {
        records.push(Record::ClusterConfigured { configs });
    }
    for old in image.topics.values() {
        let mut new = TopicState::clone(old);
        new.set_configs(old.own_configs(), &defaults);
        if new.configs != old.configs {
            records.extend(configure(image, old, &mut new)?);
            topics
                .push(AffectedTopic { may_lose_records: new.config().keeps_less_than(&old.config()), name: new.name });
        }
    }
    topics.sort_by(|one, other| one.name.cmp(&other.name));
    let losing: Vec<_> =
        topics.iter().filter(|topic| topic.may_lose_records).map(|topic| topic.name.as_str()).collect();
    if !losing.is_empty() && !change.accept_deletion {
        return Err(invalid_config(format!(
            "this change can delete records of {} ({}); confirm it with `highwater cluster config`, or set the config \
             on these topics first",
            count(losing.len(), "topic"),
            losing[..losing.len().min(NAMED_TOPICS_MAX)].join(", ")
        )));
    }
    Ok(Decision::new(records, CommandResponse::ClusterConfigured { topics }))
}
