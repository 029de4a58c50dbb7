//! The vocabulary of Highwater: ids, log positions, epochs, names, error codes and configuration keys.
//!
//! This crate is pure: it has no clock, no randomness and no I/O. Every id and position is a type of its own,
//! so that an offset can't be passed where an epoch is meant.

pub mod backup;
mod certificate;
mod config;
mod copy_on_write;
mod epoch;
mod error;
mod feature_level;
mod format_version;
mod group;
mod host_port;
mod id;
pub mod invariant;
mod member_change;
mod move_reason;
pub mod mutation;
mod name;
mod node_name;
mod offset;
mod persistent;
pub mod reach;
mod request_error;
pub mod share;
pub mod shell;
mod tier_status;
mod trace_parent;
pub mod units;
pub mod utc;
pub mod words;

pub use certificate::{CertificateValidity, PeerCertificate, TlsStatus};
pub use config::cluster as cluster_config;
pub use config::kafka::{
    ConfigSupport, ConfigType, DescribedConfig, KAFKA_TOPIC_CONFIGS, KafkaConfigError, ValueTranslation, changed_list,
    describe_topic_configs, kafka_topic_config, listed_topic_configs, mirrored_topic_configs, topic_config_is_list,
    topic_config_is_mirrored, topic_config_is_noted, topic_configs_from_kafka,
};
pub use config::{
    ACCEPTS_DEAD_LETTERS_KEY, BATCH_BYTES_MAX, CleanupPolicy, ConfigError, ConfigKeyInfo, Durability,
    TOPIC_CONFIG_KEYS, TierConfig, TimestampType, TopicConfig, UncleanElection, check_config_length,
};
pub use copy_on_write::CopyOnWrite;
pub use epoch::{
    BrokerEpoch, Generation, GroupEpoch, LeaderEpoch, MemberEpoch, MetadataVersion, PartitionEpoch, ProducerEpoch,
    Sequence,
};
pub use error::{ErrorCode, Outcome};
pub use feature_level::FeatureLevel;
pub use format_version::{FormatHeader, FormatVersion, UnsupportedFormat};
pub use group::{
    GroupId, InstanceId, IsolationLevel, MemberId, PUBLISHER_PREFIX, TEXT_ID_BYTES_MAX, TextIdError, TransactionalId,
};
pub use host_port::HostPort;
pub use id::{BrokerId, ControllerId, DataDirId, IncarnationId, PartitionId, ProducerId, TopicId, TopicPartition};
pub use member_change::{MemberChange, MemberChangeKind, MemberStatus};
pub use move_reason::MoveReason;
pub use name::{GROUPS_TOPIC, NameError, SCHEMAS_TOPIC, TRANSACTIONS_TOPIC, TopicName, is_internal_topic};
pub use node_name::{NodeName, NodeNameError};
pub use offset::{Offset, OffsetAt, TimestampMs};
pub use persistent::{PersistentMap, PersistentSet};
pub use request_error::{CurrentLeader, RequestError, innermost_cause};
pub use tier_status::{TierProblem, TierProblemKind, TierStatus};
pub use trace_parent::TraceParent;

/// The number of replicas of a topic, if the cluster has enough brokers and no setting says otherwise.
pub const DEFAULT_REPLICATION_FACTOR: u32 = 3;
