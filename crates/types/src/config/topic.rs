//! The table of topic configs. To add a config, add a row, and run `just references`. `row.rs` explains the rows.

use std::sync::LazyLock;

use super::kafka::ValueTranslation::LargestIsNone;
use super::row::{ConfigKeyInfo, boolean, configs, number, one_of};
use super::{ACCEPTS_DEAD_LETTERS_KEY, BATCH_BYTES_MAX, CleanupPolicy, Durability, TimestampType, UncleanElection};

const INT_MAX: u32 = i32::MAX as u32;
const LONG_MAX: u64 = i64::MAX as u64;

/// All topic configs that have an effect, under the keys that topics store.
pub static TOPIC_CONFIG_KEYS: LazyLock<Vec<ConfigKeyInfo>> =
    LazyLock::new(|| [TopicConfig::ROWS, TierConfig::ROWS].concat());

configs! {
    /// The effective configuration of a topic.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct TopicConfig {
        /// An earlier `cleanup.policy` of the topic has compacted it. No config sets this: the metadata remembers it.
        pub was_compacted: bool,
        pub tier: TierConfig,
    }

    durability: Durability {
        key: "durability", config_type: String, default: "sync",
        allowed: "sync or replicated",
        parse: one_of([("sync", Durability::Sync), ("replicated", Durability::Replicated)]),
        help: "when a replica acknowledges a record: after fsync (sync), or once it is in the page cache (replicated)",
        cluster_key: Some("durability"),
    }
    /// The number of replicas that must be in sync for `acks=all`. Its effect is capped at the replication
    /// factor; see [`TopicConfig::min_insync_effective`].
    min_insync_replicas: u32 {
        key: "min.insync.replicas", config_type: Int, default: "2",
        allowed: "a whole number from 1 to 32", parse: number(1..=32),
        help: "minimum ISR size for writes with acks=all; capped at the replication factor",
        cluster_key: Some("min.insync.replicas"),
    }
    /// The age in milliseconds from which segments are deleted. `None`: never by age.
    retention_ms: Option<u64> {
        key: "retention.ms", config_type: Long, default: "604800000",
        allowed: "-1 (forever) or a whole number of milliseconds", parse: limit_from(0),
        help: "a segment is deleted once its newest timestamp and the arrival of its last record have this age",
        remark: "[Waits for queues](../guides/queues.md#retention-waits-for-a-queue). A dead-letter topic has the \
            default `-1`",
        cluster_key: Some("log.retention.ms"), is_mirrored: true,
    }
    /// The size of a partition in bytes above which its oldest segments are deleted. `None`: no limit.
    retention_bytes: Option<u64> {
        key: "retention.bytes", config_type: Long, default: "-1",
        allowed: "-1 (no limit) or a whole number of bytes", parse: limit_from(0),
        help: "the oldest segments are deleted while a partition is larger than this",
        remark: "As in Kafka, up to one segment more stays",
        cluster_key: Some("log.retention.bytes"), is_mirrored: true,
    }
    /// The most milliseconds beyond `retention_ms` for which records stay that a queue has not finished. `None`: no
    /// limit.
    queue_wait_ms_max: Option<u64> {
        key: "retention.queue.wait.max.ms", config_type: Long, default: "-1",
        allowed: "-1 (no limit) or a whole number of milliseconds", parse: limit_from(0),
        help: "how long beyond retention.ms a segment stays while a queue has not finished its records",
        remark: "The longest time beyond `retention.ms` for which records stay that a queue has not finished. The \
            default `-1` is no limit",
    }
    cleanup_policy: CleanupPolicy {
        key: "cleanup.policy", config_type: List, default: "delete",
        allowed: "delete, compact, compact,delete or empty",
        parse: one_of([
            ("delete", CleanupPolicy::Delete),
            ("compact", CleanupPolicy::Compact),
            ("compact,delete", CleanupPolicy::CompactAndDelete),
            ("delete,compact", CleanupPolicy::CompactAndDelete),
            ("", CleanupPolicy::Keep),
        ]),
        help: "delete: segments are deleted by age and size; compact: the newest record of each key is retained; \
            empty: all records are retained",
        cluster_key: Some("log.cleanup.policy"), is_mirrored: true,
    }
    /// How long compaction keeps tombstones, in milliseconds, so that readers can see that a key was deleted.
    delete_retention_ms: u64 {
        key: "delete.retention.ms", config_type: Long, default: "86400000",
        allowed: "a whole number of milliseconds", parse: number(0..=LONG_MAX),
        help: "retention of tombstones in a compacted topic",
        cluster_key: Some("log.cleaner.delete.retention.ms"), is_mirrored: true,
    }
    /// Compaction leaves records alone that are younger than this, in milliseconds.
    compaction_lag_ms_min: u64 {
        key: "min.compaction.lag.ms", config_type: Long, default: "0",
        allowed: "a whole number of milliseconds", parse: number(0..=LONG_MAX),
        help: "minimum age of a record before it can be compacted",
        cluster_key: Some("log.cleaner.min.compaction.lag.ms"), is_mirrored: true,
    }
    /// Records older than this, in milliseconds, are compacted whatever `dirty_millionths_min` says. `None`: no
    /// limit.
    compaction_lag_ms_max: Option<u64> {
        key: "max.compaction.lag.ms", config_type: Long, default: "-1",
        allowed: "-1 (no limit) or a whole number of milliseconds from 1", parse: limit_from(1),
        help: "age at which records are compacted regardless of min.cleanable.dirty.ratio",
        cluster_key: Some("log.cleaner.max.compaction.lag.ms"), is_mirrored: true, values: LargestIsNone,
    }
    /// The dirty part of a log from which it is compacted, in millionths of its size. 500,000 is one half.
    dirty_millionths_min: u32 {
        key: "min.cleanable.dirty.ratio", config_type: Double, default: "0.5",
        allowed: "a number from 0 to 1",
        parse: |value| number(0.0..=1.0_f64)(value).map(|ratio| (ratio * 1e6).round() as u32),
        help: "a log is compacted once this fraction of it is dirty (not compacted yet)",
        remark: "Records that have waited for `delete.retention.ms` are compacted below this ratio too.",
        cluster_key: Some("log.cleaner.min.cleanable.ratio"), is_mirrored: true,
    }
    segment_bytes: u64 {
        key: "segment.bytes", config_type: Int, default: "268435456",
        allowed: "a whole number of bytes from 1024 to 2147483647", parse: number(1024..=u64::from(INT_MAX)),
        help: "size at which a new segment is rolled",
        cluster_key: Some("log.segment.bytes"), is_mirrored: true,
    }
    segment_ms: u64 {
        key: "segment.ms", config_type: Long, default: "604800000",
        allowed: "a whole number of milliseconds from 1", parse: number(1..=LONG_MAX),
        help: "age at which a new segment is rolled",
        cluster_key: Some("log.roll.ms"), is_mirrored: true,
    }
    /// The largest record batch that the leader accepts, in bytes, compressed as it was sent.
    max_message_bytes: u32 {
        key: "max.message.bytes", config_type: Int, default: "1048576",
        allowed: "a whole number of bytes from 1024 to 2147483647",
        parse: |value| number(1024..=INT_MAX)(value).map(|bytes| bytes.min(BATCH_BYTES_MAX)),
        help: "maximum size of a record batch, after compression; capped at 64 MiB",
        remark: "a value above 64 MiB counts as 64 MiB",
        cluster_key: Some("message.max.bytes"), is_mirrored: true,
    }
    index_interval_bytes: u32 {
        key: "index.interval.bytes", config_type: Int, default: "16384",
        allowed: "a whole number of bytes from 0 to 2147483647",
        parse: |value| number(0..=INT_MAX)(value).map(|bytes| bytes.clamp(1024, 16 << 20)),
        help: "log bytes between two index entries; clamped to between 1 KiB and 16 MiB",
        cluster_key: Some("log.index.interval.bytes"), is_mirrored: true,
    }
    timestamp_type: TimestampType {
        key: "message.timestamp.type", config_type: String, default: "CreateTime",
        allowed: "CreateTime or LogAppendTime",
        parse: one_of([("CreateTime", TimestampType::CreateTime), ("LogAppendTime", TimestampType::LogAppendTime)]),
        help: "CreateTime: records have the producer's time; LogAppendTime: the leader's",
        cluster_key: Some("log.message.timestamp.type"), is_mirrored: true,
    }
    /// The most milliseconds by which a record's timestamp may lie before the leader's time. `None`: no limit.
    timestamp_before_ms_max: Option<u64> {
        key: "message.timestamp.before.max.ms", config_type: Long, default: "-1",
        allowed: "-1 (no limit) or a whole number of milliseconds", parse: limit_from(0),
        help: "timestamps further in the past are rejected; ignored with LogAppendTime",
        cluster_key: Some("log.message.timestamp.before.max.ms"), is_mirrored: true, values: LargestIsNone,
    }
    /// The most milliseconds by which a record's timestamp may lie after the leader's time. `None`: no limit.
    timestamp_after_ms_max: Option<u64> {
        key: "message.timestamp.after.max.ms", config_type: Long, default: "3600000",
        allowed: "-1 (no limit) or a whole number of milliseconds", parse: limit_from(0),
        help: "timestamps further in the future are rejected; ignored with LogAppendTime",
        cluster_key: Some("log.message.timestamp.after.max.ms"), is_mirrored: true, values: LargestIsNone,
    }
    unclean_election: UncleanElection {
        key: "unclean.leader.election", config_type: String, default: "none",
        allowed: "none, balanced or proactive",
        parse: one_of([
            ("none", UncleanElection::None),
            ("balanced", UncleanElection::Balanced),
            ("proactive", UncleanElection::Proactive),
        ]),
        help: "whether a replica that was out of sync can lead if no other can: only if all in-sync logs are corrupt \
            (none), once the others had time to return (balanced), immediately (proactive)",
    }
    /// Share groups may write their dead letters to this topic.
    accepts_dead_letters: bool {
        key: ACCEPTS_DEAD_LETTERS_KEY, config_type: Boolean, default: "false",
        allowed: "true or false", parse: boolean,
        help: "whether this topic accepts dead letters from queues, and rejects records from clients; its name must \
            also begin with \"dlq.\"; makes -1 the default of retention.ms",
        remark: "`true` lets queues write their [dead letters](group-configs.md#dead-letter-topics) to the topic, and \
            rejects the records of clients",
        is_mirrored: true,
    }
}

configs! {
    /// The ways in which a topic uses the bucket (KIP-405, KIP-950).
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct TierConfig {}

    /// The topic is tiered: its records are uploaded, and old ones may be only in the bucket.
    is_enabled: bool {
        key: "remote.storage.enable", config_type: Boolean, default: "false",
        allowed: "true or false", parse: boolean,
        help: "whether records are uploaded to the bucket (tiered storage); not for compacted topics",
        remark: "[tiered storage](../guides/tiered-storage.md); needs the setting `tier.bucket`",
    }
    /// The age in milliseconds from which uploaded segments leave the disks. `None`: only `retention.ms` counts.
    local_retention_ms: Option<u64> {
        key: "local.retention.ms", config_type: Long, default: "-2",
        allowed: "-2 or -1 (as retention.ms), or a whole number of milliseconds", parse: local_limit,
        help: "with remote.storage.enable: an uploaded segment is deleted locally once it has this age, counted as for \
            retention.ms",
        remark: "`-2` and `-1`: only `retention.*` counts",
        cluster_key: Some("log.local.retention.ms"),
    }
    /// The size of a replica in bytes above which uploaded segments leave its disk. `None`: only `retention.bytes`
    /// counts.
    local_retention_bytes: Option<u64> {
        key: "local.retention.bytes", config_type: Long, default: "-2",
        allowed: "-2 or -1 (as retention.bytes), or a whole number of bytes", parse: local_limit,
        help: "with remote.storage.enable: the oldest uploaded segments are deleted locally while a replica exceeds \
            this size",
        remark: "`-2` and `-1`: only `retention.*` counts. Lowers `segment.bytes`, down to 1 MiB",
        cluster_key: Some("log.local.retention.bytes"),
    }
    /// A tiered topic uploads nothing, and ignores its local retention. Its objects are read until they expire.
    is_paused: bool {
        key: "remote.log.copy.disable", config_type: Boolean, default: "false",
        allowed: "true or false", parse: boolean,
        help: "with remote.storage.enable: pauses uploads and local retention; records in the bucket stay until they \
            expire",
        remark: "`local.retention.*` may stay set, and has no effect meanwhile",
    }
    /// Snapshots may be disabled although that deletes them from the bucket.
    deletes_on_disable: bool {
        key: "remote.log.delete.on.disable", config_type: Boolean, default: "false",
        allowed: "true or false", parse: boolean,
        help: "whether backup.enable may be set to false, which deletes the snapshots in the bucket",
        remark: "only for `backup.enable`; [tiering stops](../guides/tiered-storage.md#stop-tiering) once its records \
            are gone",
    }
    /// The topic is not tiered, and is uploaded as a whole at intervals.
    is_backed_up: bool {
        key: "backup.enable", config_type: Boolean, default: "false",
        allowed: "true or false", parse: boolean,
        help: "whether snapshots of the whole topic are uploaded to the bucket; for compacted topics",
        remark: "`true` uploads [snapshots](../guides/backup-and-restore.md) of a topic that is not tiered",
    }
}

/// Returns the parser of a limit that is at least `min`, or -1 for no limit.
fn limit_from(min: u64) -> impl Fn(&str) -> Option<Option<u64>> {
    move |value| if value == "-1" { Some(None) } else { number(min..=LONG_MAX)(value).map(Some) }
}

/// Parses a local retention. Both -2 and -1 leave only the retention of the whole topic.
fn local_limit(value: &str) -> Option<Option<u64>> {
    if value == "-2" { Some(None) } else { limit_from(0)(value) }
}
