//! Settings of a member of a consumer group.

use std::time::Duration;

use highwater_proto::v1;

use crate::InvalidSetting;
use crate::consumer::{ConsumerConfig, OffsetReset};
use crate::setters::setters;

/// The way in which the coordinator divides the partitions among the members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum Assignor {
    /// The assignor that the group has already. For a new group, the brokers' configured default.
    #[default]
    Group,
    /// Gives each member the same number of partitions, and moves as few as possible.
    Uniform,
    /// Gives partitions with the same number in different topics to the same member.
    Range,
}

impl Assignor {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Group => "",
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }
}

/// The topics that a member reads: by name, by a pattern, or both. Topics that are created later are included.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Subscription {
    topics: Vec<String>,
    pattern: String,
}

impl Subscription {
    /// Subscribes to these topics. A topic that does not exist yet is read once it does.
    pub fn topics<T: Into<String>>(topics: impl IntoIterator<Item = T>) -> Self {
        Self { topics: topics.into_iter().map(Into::into).collect(), pattern: String::new() }
    }

    /// Subscribes to every topic whose whole name matches this regular expression, in RE2 syntax. The coordinator
    /// evaluates it.
    pub fn pattern(pattern: impl Into<String>) -> Self {
        Self { topics: Vec::new(), pattern: pattern.into() }
    }

    /// Adds a pattern to topics that are subscribed to by name.
    #[must_use]
    pub fn and_pattern(self, pattern: impl Into<String>) -> Self {
        Self { pattern: pattern.into(), ..self }
    }

    pub(crate) fn into_wire(self) -> v1::GroupSubscription {
        v1::GroupSubscription { topics: self.topics, topic_pattern: self.pattern }
    }
}

impl From<&str> for Subscription {
    fn from(topic: &str) -> Self {
        Self::topics([topic])
    }
}
impl<T: Into<String>, const N: usize> From<[T; N]> for Subscription {
    fn from(topics: [T; N]) -> Self {
        Self::topics(topics)
    }
}
impl<T: Into<String>> From<Vec<T>> for Subscription {
    fn from(topics: Vec<T>) -> Self {
        Self::topics(topics)
    }
}

/// Settings of a member of a consumer group.
///
/// Two settings are the coordinator's: the session timeout, which is how long a silent member stays in the group, and
/// the interval of the heartbeats.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct GroupConfig {
    /// The group's id.
    pub group_id: String,
    /// Makes this a static member (KIP-345), whose name stays the same over restarts. If it comes back within the
    /// session timeout, it gets its partitions back, and no partition of other members moves. After a crash, it
    /// has to wait until the session of its predecessor has timed out.
    pub instance_id: Option<String>,
    /// Commits the processed records automatically. Records count as processed once the application polls again.
    ///
    /// Commits are made every `auto_commit_interval`, before a partition is given up, and on
    /// [`close`](crate::GroupConsumer::close). If the member dies, the next owner of a partition reads the records
    /// again that were not committed. So each record is processed at least once.
    pub auto_commit: bool,
    /// The time between two automatic commits.
    pub auto_commit_interval: Duration,
    /// The start in a partition for which the group has no committed offset, or one that is not in the log any more.
    ///
    /// With [`Latest`](OffsetReset::Latest) there is an exception: a partition that was added to its topic after the
    /// group had subscribed is read from its beginning, so that no record is missed.
    ///
    /// With `Latest` and [`ByDuration`](OffsetReset::ByDuration), the member commits the start before it reads the
    /// partition, also without auto commit. Otherwise the next owner would choose a later start.
    pub offset_reset: OffsetReset,
    /// The way in which the coordinator divides the partitions among the members.
    pub assignor: Assignor,
    /// The longest time between two polls. If the application does not poll for so long, the member leaves the group,
    /// and others take its partitions. Also how long the coordinator waits for the member to give up a partition.
    pub max_poll_interval: Duration,
    /// A name for the application, which `highwater group describe` shows.
    pub client_id: String,
    /// The id of an earlier member of this application, which must have stopped processing records. It is removed from
    /// the group before this one joins, so its partitions need not wait for its session timeout.
    pub replaces_member: Option<String>,
    /// Settings for fetching records. Their `offset_reset` is not used.
    pub consumer: ConsumerConfig,
}

setters!(GroupConfig {
    group_id: String,
    instance_id: Option<String>,
    auto_commit: bool,
    auto_commit_interval: Duration,
    offset_reset: OffsetReset,
    assignor: Assignor,
    max_poll_interval: Duration,
    client_id: String,
    replaces_member: Option<String>,
    consumer: ConsumerConfig,
});

impl GroupConfig {
    /// Creates the default settings: auto commit every 5 s, a new group begins at the first record, and at most 5
    /// minutes between polls.
    pub fn new(group_id: impl Into<String>) -> Self {
        Self {
            group_id: group_id.into(),
            instance_id: None,
            auto_commit: true,
            auto_commit_interval: Duration::from_secs(5),
            offset_reset: OffsetReset::Earliest,
            assignor: Assignor::Group,
            max_poll_interval: Duration::from_secs(300),
            client_id: String::new(),
            replaces_member: None,
            consumer: ConsumerConfig::default(),
        }
    }

    pub(crate) fn check(&self) -> Result<(), InvalidSetting> {
        if let Err(error) = highwater_types::GroupId::for_members(&self.group_id) {
            let value = format!("{:?} ({error})", self.group_id);
            return Err(InvalidSetting { setting: "group_id", value, allowed: "1 to 1024 bytes" });
        }
        if let Some(instance) = &self.instance_id
            && let Err(error) = highwater_types::InstanceId::new(instance)
        {
            let value = format!("{instance:?} ({error})");
            return Err(InvalidSetting { setting: "instance_id", value, allowed: "1 to 1024 bytes" });
        }
        if self.max_poll_interval < Duration::from_millis(1) {
            let value = format!("{:?}", self.max_poll_interval);
            return Err(InvalidSetting { setting: "max_poll_interval", value, allowed: "at least 1 ms" });
        }
        Ok(())
    }
}
