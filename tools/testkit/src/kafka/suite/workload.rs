//! The names of the workloads, and their topics.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use crate::history::Removal;

/// An application with its own topics and clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Workload {
    /// Producers and readers, some of which live only for moments.
    Appends,
    /// Transactions over all partitions, and producers that fence one another.
    Transactions,
    /// A queue whose slow consumer deletes the records that it has read, and which is often idle and empty.
    Trims,
    /// A topic with a retention of seconds, which is often idle and empty.
    Retention,
    /// A compacted topic with tombstones and transactions, on which an administrator tries delete-records.
    Table,
    /// A topic that is deleted and created again under running clients.
    Lives,
    /// A group of the classic protocol, with a static member. Members leave, die and stall.
    ClassicGroup,
    /// The same in the protocol of KIP-848, without a static member.
    ConsumerGroup,
    /// An exactly-once pipeline in a classic group, whose workers stall beyond their session and commit all the same.
    ClassicPipeline,
    /// The same in the protocol of KIP-848.
    ConsumerPipeline,
    /// Two producers that commit offsets of the same group and partitions in overlapping transactions.
    Offsets,
}

/// A topic of a workload.
pub(super) struct TopicPlan {
    pub name: Arc<str>,
    pub configs: &'static [(&'static str, &'static str)],
    pub removal: Removal,
    /// True if no transaction writes to the topic.
    pub dense: bool,
}

const RETAINED: &[(&str, &str)] = &[("retention.ms", "2000"), ("retention.bytes", "-1"), ("segment.ms", "1000")];
const COMPACTED: &[(&str, &str)] = &[
    ("cleanup.policy", "compact"),
    ("segment.ms", "1500"),
    ("min.cleanable.dirty.ratio", "0.05"),
    // Short enough for tombstones and markers to be removed during a run.
    ("delete.retention.ms", "3000"),
];
const KEPT: &[(&str, &str)] = &[("cleanup.policy", "delete"), ("retention.ms", "-1"), ("retention.bytes", "-1")];

impl Workload {
    pub const ALL: [Self; 11] = [
        Self::Appends,
        Self::Transactions,
        Self::Trims,
        Self::Retention,
        Self::Table,
        Self::Lives,
        Self::ClassicGroup,
        Self::ConsumerGroup,
        Self::ClassicPipeline,
        Self::ConsumerPipeline,
        Self::Offsets,
    ];

    /// The name for `--workloads`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Appends => "kafka-appends",
            Self::Transactions => "kafka-transactions",
            Self::Trims => "kafka-trims",
            Self::Retention => "kafka-retention",
            Self::Table => "kafka-table",
            Self::Lives => "kafka-lives",
            Self::ClassicGroup => "kafka-classic-group",
            Self::ConsumerGroup => "kafka-consumer-group",
            Self::ClassicPipeline => "kafka-classic-pipeline",
            Self::ConsumerPipeline => "kafka-consumer-pipeline",
            Self::Offsets => "kafka-offsets",
        }
    }

    /// The name of the workload's first topic, and of its group.
    pub fn topic(self, prefix: &str) -> Arc<str> {
        format!("{prefix}{}", self.name().trim_start_matches("kafka-")).into()
    }

    /// Returns whether the workload sets this topic config itself, whatever the caller asks for.
    pub fn sets_config(self, name: &str) -> bool {
        self.topics("").iter().flat_map(|topic| topic.configs).any(|(key, _)| *key == name)
    }

    pub(super) fn has_group(self) -> bool {
        use Workload::*;
        matches!(self, ClassicGroup | ConsumerGroup | ClassicPipeline | ConsumerPipeline | Offsets)
    }

    pub(super) fn topics(self, prefix: &str) -> Vec<TopicPlan> {
        let plain = TopicPlan { name: self.topic(prefix), configs: KEPT, removal: Removal::OnRequest, dense: true };
        match self {
            Self::Appends | Self::Trims | Self::Lives | Self::ClassicGroup | Self::ConsumerGroup | Self::Offsets => {
                vec![plain]
            }
            Self::Transactions => vec![TopicPlan { dense: false, ..plain }],
            Self::Retention => vec![TopicPlan { configs: RETAINED, removal: Removal::Retention, ..plain }],
            Self::Table => vec![TopicPlan { configs: COMPACTED, removal: Removal::Compaction, dense: false, ..plain }],
            Self::ClassicPipeline | Self::ConsumerPipeline => {
                vec![TopicPlan { name: output_of(&plain.name), dense: false, ..plain }, plain]
            }
        }
    }
}

/// The topic to which a pipeline copies the records of `input`.
pub(super) fn output_of(input: &str) -> Arc<str> {
    format!("{input}-out").into()
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Workload {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let unknown = || format!("there is no workload {name:?}; use {}", Self::ALL.map(Self::name).join(", "));
        Self::ALL.into_iter().find(|workload| workload.name() == name).ok_or_else(unknown)
    }
}
