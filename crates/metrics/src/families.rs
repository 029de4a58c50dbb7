//! The names of all metrics. `docs/reference/metrics.md` has the same list with explanations, and a test compares the
//! two.

/// The type of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A number that only grows, from the start of the process.
    Counter,
    /// The current value of something.
    Gauge,
    /// Durations, counted in buckets.
    Histogram,
}

impl Kind {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram => "histogram",
        }
    }
}

/// A metric: its name, type and labels. Each combination of label values has a sample.
#[derive(Debug, PartialEq, Eq)]
pub struct Family {
    pub name: &'static str,
    pub kind: Kind,
    /// The names of the labels that each sample has.
    pub labels: &'static [&'static str],
    pub help: &'static str,
}

macro_rules! families {
    ($($konst:ident: $kind:ident $name:literal [$($label:literal),*] $help:literal;)*) => {
        $(pub static $konst: Family =
            Family { name: $name, kind: Kind::$kind, labels: &[$($label),*], help: $help };)*

        /// All metrics.
        pub static ALL: &[&Family] = &[$(&$konst),*];
    };
}

families! {
    // The data path of a broker.
    TOPIC_BYTES_IN: Counter "highwater_topic_bytes_in_total" ["topic"]
        "Bytes of record batches appended by producers, counted at the leader.";
    TOPIC_RECORDS_IN: Counter "highwater_topic_records_in_total" ["topic"]
        "Records appended by producers, counted at the leader.";
    TOPIC_BYTES_OUT: Counter "highwater_topic_bytes_out_total" ["topic"]
        "Bytes of record batches sent to consumers.";
    TOPIC_RECORDS_OUT: Counter "highwater_topic_records_out_total" ["topic"]
        "Records in the batches sent to consumers.";
    TOPIC_COMMITTED: Counter "highwater_topic_committed_offsets_total" ["topic"]
        "How far high watermarks have advanced, at the leader, in offsets.";
    TOPIC_LOG_BYTES: Gauge "highwater_topic_log_bytes" ["topic"]
        "Size of the logs of this broker's replicas.";
    PRODUCE_SECONDS: Histogram "highwater_produce_request_seconds" []
        "Produce request latency, from arrival to response.";
    FETCH_SECONDS: Histogram "highwater_fetch_request_seconds" []
        "Consumer fetch latency, including the time that the request waited for records.";
    FETCH_PARTITION_READS: Counter "highwater_fetch_partition_reads_total" []
        "Times that consumers' fetches locked a partition to read it.";
    REQUESTS_REJECTED: Counter "highwater_requests_rejected_total" ["api", "reason"]
        "Partitions of produce and fetch requests, or whole requests, that got an error.";
    PRODUCE_THROTTLED: Counter "highwater_produce_throttled_total" []
        "Produce requests that had to wait because limits.produce_bytes_max was reached.";
    PRODUCE_PENDING_BYTES: Gauge "highwater_produce_pending_bytes" []
        "Produce requests received and still waiting for a response.";
    TRACES: Counter "highwater_traces_total" ["result"]
        "Traces of slow or sampled requests, if tracing.otlp_endpoint is set.";
    CONNECTIONS: Gauge "highwater_connections" [] "Open connections of clients and other nodes to the broker.";
    CONNECTIONS_ACCEPTED: Counter "highwater_connections_accepted_total" [] "Connections accepted by the broker.";
    CONNECTIONS_REJECTED: Counter "highwater_connections_rejected_total" []
        "Connections closed immediately because limits.connections_max or connections_per_address_max was reached.";
    CONNECTIONS_TOO_SLOW: Counter "highwater_connections_too_slow_total" ["reason"]
        "Connections that the broker closed because the peer was too slow: handshake, reading or sending.";
    KAFKA_REQUESTS: Counter "highwater_kafka_requests_total" ["api"] "Requests of Kafka clients, by API.";
    KAFKA_ERRORS: Counter "highwater_kafka_errors_total" ["api", "error"]
        "Errors returned to Kafka clients, by API. Each failed partition of a response is one error.";
    KAFKA_CONNECTIONS: Gauge "highwater_kafka_connections" ["listener"]
        "Open connections of Kafka clients; highwater_connections includes them.";
    KAFKA_CLOSED: Counter "highwater_kafka_connections_closed_total" ["reason"]
        "Connections of Kafka clients that the broker closed.";

    // Tiered storage.
    TIER_BYTES: Gauge "highwater_tier_bytes" [] "Size in the bucket of the partitions that this broker leads.";
    TIER_WAITING_BYTES: Gauge "highwater_tier_waiting_bytes" []
        "Records of tiered partitions led here that are not uploaded yet.";
    TIER_WAITING_SECONDS: Gauge "highwater_tier_waiting_seconds" []
        "The longest time for which a partition led here has had records that are not uploaded.";
    TIER_UPLOADS: Counter "highwater_tier_uploads_total" ["result"] "Uploads of objects: done or failed.";
    TIER_UPLOADED_BYTES: Counter "highwater_tier_uploaded_bytes_total" [] "Bytes uploaded to the bucket.";
    TIER_READ_BYTES: Counter "highwater_tier_read_bytes_total" [] "Bytes of records served from the bucket or its \
        cache.";
    TIER_READ_FAILURES: Counter "highwater_tier_read_failures_total" [] "Reads from the bucket that have failed.";
    TIER_DELETED_OBJECTS: Counter "highwater_tier_deleted_objects_total" [] "Objects deleted from the bucket.";
    TIER_CACHE_BYTES: Gauge "highwater_tier_cache_bytes" [] "Memory in use of tier.cache_bytes.";
    TIER_SCRUB_AGE: Gauge "highwater_tier_scrub_age_seconds" []
        "The longest time since the scrubber has completed a pass over the objects of a partition led here.";
    TIER_SCRUB_BYTES: Counter "highwater_tier_scrub_read_bytes_total" [] "Bytes of objects that the scrubber has \
        verified.";
    TIER_LOST_OBJECTS: Counter "highwater_tier_lost_objects_total" ["result"]
        "Missing or corrupt objects that were found: replaced or unrepaired.";
    BACKUP_FAILURES: Counter "highwater_backup_failures_total" []
        "Uploads of catalogs and snapshots, and downloads of snapshots, that have failed.";
    BACKUP_CATALOG_AGE: Gauge "highwater_backup_catalog_age_seconds" []
        "Time since the last catalog, on the broker that writes catalogs; 0 on the others.";

    // Replication.
    PARTITIONS: Gauge "highwater_partitions" [] "Partitions with a replica on this broker.";
    PARTITIONS_LED: Gauge "highwater_partitions_led" [] "Partitions that this broker leads.";
    UNDER_REPLICATED: Gauge "highwater_partitions_under_replicated" []
        "Partitions led here with fewer in-sync replicas than replicas.";
    UNDER_MIN_ISR: Gauge "highwater_partitions_under_min_isr" []
        "Partitions led here with fewer in-sync replicas than min.insync.replicas: acks=all is rejected.";
    UNUSABLE: Gauge "highwater_partitions_unusable" []
        "Replicas here that can't be served or lead: their disk failed, is full or does not respond, or their log is \
         corrupt.";
    ISR_SHRINKS: Counter "highwater_isr_shrinks_total" []
        "How often a partition led here lost in-sync replicas.";
    ISR_EXPANSIONS: Counter "highwater_isr_expansions_total" []
        "How often a partition led here gained in-sync replicas.";
    LEADERSHIPS: Counter "highwater_leaderships_acquired_total" [] "How often this broker began to lead a partition.";
    LAG_RECORDS: Gauge "highwater_follower_lag_records_max" []
        "Maximum follower lag of the partitions led here, in offsets. A follower that has not fetched yet \
         lags by the whole log.";
    LAG_SECONDS: Gauge "highwater_follower_lag_seconds_max" []
        "Maximum time since a follower of a partition led here was last caught up.";
    REPLICA_BYTES_IN: Counter "highwater_replica_bytes_in_total" []
        "Bytes of record batches that this broker appended as follower.";
    REPLICA_BYTES_OUT: Counter "highwater_replica_bytes_out_total" []
        "Bytes of record batches that this broker sent to followers.";
    COPY_RATE: Gauge "highwater_replication_throttle_bytes_per_second" []
        "Current replication throttle: the maximum rate at which this broker sends records to out-of-sync replicas.";

    // Disks.
    FSYNC_SECONDS: Histogram "highwater_fsync_seconds" ["dir"]
        "Duration of an fsync, either of a journal group commit or of the files of one log.";
    JOURNAL_GROUPS: Counter "highwater_journal_groups_total" ["dir"]
        "Group commits of the journal. Each costs one fsync.";
    JOURNAL_ENTRIES: Counter "highwater_journal_entries_total" ["dir"]
        "Entries written to the journal. Each holds the appends to one log.";
    JOURNAL_WRITTEN_BYTES: Counter "highwater_journal_written_bytes_total" ["dir"]
        "Bytes written to the journal, including padding.";
    JOURNAL_OVERFLOWS: Counter "highwater_journal_overflows_total" ["dir"]
        "Small appends that were fsynced in their segments, because the journal had no room.";
    JOURNAL_PINNED_BYTES: Gauge "highwater_journal_pinned_bytes" ["dir"]
        "The part of the journal that is kept for logs whose segments are not fsynced yet. Absent without a journal.";
    DISK_FREE_BYTES: Gauge "highwater_disk_free_bytes" ["dir"]
        "Free space of a data directory's disk, looked up every second.";
    DISK_FULL: Gauge "highwater_disk_full" ["dir"]
        "1 while less than broker.disk_reserve_bytes is free: appends are rejected.";
    DISK_OFFLINE: Gauge "highwater_disk_offline" ["dir"]
        "1 once an I/O error took the data directory offline, until the process restarts.";
    SCRUB_AGE: Gauge "highwater_scrub_age_seconds" ["dir"]
        "Time since the scrubber has completed a full pass, or else since its first pass began.";
    SCRUB_BYTES: Counter "highwater_scrub_read_bytes_total" [] "Log bytes that the scrubber has verified.";
    SCRUB_CORRUPTIONS: Counter "highwater_scrub_corruptions_total" [] "Corrupt ranges that the scrubber has found.";
    SCRUB_READ_ERRORS: Counter "highwater_scrub_read_errors_total" [] "Segments that the scrubber could not read.";
    COMPACTIONS: Counter "highwater_compactions_total" ["result"] "Passes of log compaction.";
    COMPACTION_READ_BYTES: Counter "highwater_compaction_read_bytes_total" [] "Log bytes that compaction replaced.";
    COMPACTION_WRITTEN_BYTES: Counter "highwater_compaction_written_bytes_total" []
        "Log bytes that compaction wrote.";

    // Coordinators.
    COORDINATORS: Gauge "highwater_coordinator_partitions" ["topic"]
        "Partitions of an internal topic whose coordinator is here and loaded.";
    GROUPS: Gauge "highwater_groups" ["state"] "Consumer groups and queues coordinated here.";
    GROUP_MEMBERS: Gauge "highwater_group_members" [] "Members of the groups coordinated here.";
    GROUP_EPOCHS: Gauge "highwater_group_epochs" []
        "Epochs or generations of the groups coordinated here, added up: each rebalance adds 1.";
    GROUP_LAG: Gauge "highwater_group_lag" ["group", "topic"]
        "Offsets of a topic that a group coordinated here has yet to read: from its position to the high \
         watermarks.";
    GROUP_LAG_SECONDS: Gauge "highwater_group_lag_seconds" ["group", "topic"]
        "Age of the oldest record of a topic that a group coordinated here has not committed.";
    GROUP_PARTITION_LAG: Gauge "highwater_group_partition_lag" ["group", "topic", "partition"]
        "Lag of a group in one partition, in offsets. Needs broker.partition_lag_metrics.";
    GROUP_PARTITION_LAG_SECONDS: Gauge "highwater_group_partition_lag_seconds" ["group", "topic", "partition"]
        "Age of the oldest record of a partition that a group has not committed. Needs broker.partition_lag_metrics.";
    GROUP_COMMITTED: Gauge "highwater_group_committed_offsets" ["group", "topic"]
        "Committed offsets of a group coordinated here, added up over the partitions of a topic.";
    TRANSACTIONS: Gauge "highwater_transactions" ["state"] "Transactional ids coordinated here.";
    TRANSACTIONS_ENDED: Counter "highwater_transactions_ended_total" ["result"]
        "Transactions completed by the coordinators here, including their markers.";

    // Queues. Coordinators have the gauges, and the leaders of partitions have the sessions and the counters.
    QUEUE_LAG: Gauge "highwater_queue_lag" ["group", "topic"]
        "Unfinished records of a queue coordinated here, including delayed ones and offsets that are not read yet.";
    QUEUE_RECORDS: Gauge "highwater_queue_records" ["group", "topic", "state"]
        "Unfinished records of a queue coordinated here, by state.";
    QUEUE_FULL_WINDOWS: Gauge "highwater_queue_full_windows" ["group", "topic"]
        "Partitions in which a queue coordinated here reads no further, because its window is full.";
    QUEUE_WORKERS: Gauge "highwater_queue_workers" ["group"] "Members of a queue coordinated here.";
    QUEUE_SESSIONS: Gauge "highwater_queue_sessions" [] "Open share sessions of workers at this broker.";
    QUEUE_DELIVERIES: Counter "highwater_queue_deliveries_total" ["group", "topic"]
        "Records delivered to workers, including redeliveries, at the leader.";
    QUEUE_DELIVERIES_ENDED: Counter "highwater_queue_deliveries_ended_total" ["group", "topic", "result"]
        "Deliveries that were accepted, released or rejected, or whose lock expired, at the leader.";
    QUEUE_EXHAUSTED: Counter "highwater_queue_exhausted_records_total" ["group", "topic"]
        "Records that have reached the delivery limit, at the leader.";
    QUEUE_DEAD_LETTERS: Counter "highwater_queue_dead_letters_total" ["group", "topic"]
        "Dead letters written for records of a topic, at the leader.";
    QUEUE_DELETED: Counter "highwater_queue_deleted_records_total" ["group", "topic"]
        "Records that left the log before the queue had finished them, at the leader.";
    QUEUE_INVALID_DELIVERY_TIMES: Counter "highwater_queue_invalid_delivery_times_total" ["group", "topic"]
        "Records whose header highwater-deliver-at was ignored because it is not a time, at the leader.";

    // Mirrors. A cluster without mirrors has none of these.
    MIRROR_COPIED_BYTES: Counter "highwater_mirror_copied_bytes_total" ["mirror"]
        "Bytes of record batches copied from the source, at the leader.";
    MIRROR_LAG: Gauge "highwater_mirror_lag" ["mirror"]
        "Offsets of the source that are not copied yet, in the partitions led here.";
    MIRROR_LAG_SECONDS: Gauge "highwater_mirror_lag_seconds" ["mirror"]
        "The longest time since a partition led here had all records of the source.";
    MIRROR_SOURCE_USABLE: Gauge "highwater_mirror_source_usable" ["mirror"]
        "0 if this broker's last request for the source's metadata has failed, and otherwise 1.";
    MIRROR_TOPICS: Gauge "highwater_mirror_topics" ["mirror", "state"]
        "Topics of a mirror, by state. Each broker counts those of the whole cluster.";
    MIRROR_WAITING_GROUPS: Gauge "highwater_mirror_waiting_groups" ["mirror"]
        "Groups and queues coordinated here whose members wait until they have moved from the source.";
    MIRROR_OFFSETS_AFTER_PROMOTION: Gauge "highwater_mirror_offsets_after_promotion" ["mirror"]
        "Offsets that the source has beyond the cut offsets of the promoted partitions led here.";

    // A broker in its cluster.
    BROKER_REGISTERED: Gauge "highwater_broker_registered" [] "1 once this broker is registered with the controllers.";
    BROKER_FENCED: Gauge "highwater_broker_fenced" []
        "1 while this broker's metadata says that it is fenced: starting, unresponsive or shutting down.";
    METADATA_VERSION: Gauge "highwater_metadata_version" []
        "Metadata version that the broker has applied to its partitions.";

    // The whole cluster, as one broker sees it.
    FINDINGS: Gauge "highwater_findings" ["code", "severity"]
        "What is wrong with the cluster, by kind. Only the online broker with the lowest id has this metric.";

    // Controllers.
    CONTROLLER_ACTIVE: Gauge "highwater_controller_active" []
        "1 on the active controller. The sum over all controllers must be 1.";
    RAFT_TERM: Gauge "highwater_raft_term" [] "Raft term of this controller; each election is a new one.";
    RAFT_LOG_INDEX: Gauge "highwater_raft_log_index" [] "Last index of this controller's Raft log.";
    RAFT_APPLIED_INDEX: Gauge "highwater_raft_applied_index" []
        "Last committed index that this controller has applied.";
    CONTROLLER_METADATA_VERSION: Gauge "highwater_controller_metadata_version" []
        "Version of the metadata that this controller has applied.";
    CLUSTER_BROKERS: Gauge "highwater_cluster_brokers" ["state"] "Registered brokers, as this controller knows them.";
    CLUSTER_TOPICS: Gauge "highwater_cluster_topics" [] "Topics, as this controller knows them.";
    CLUSTER_PARTITIONS: Gauge "highwater_cluster_partitions" [] "Partitions, as this controller knows them.";
    CLUSTER_OFFLINE: Gauge "highwater_cluster_partitions_offline" []
        "Partitions without a leader, as this controller knows them.";
    CLUSTER_UNDER_REPLICATED: Gauge "highwater_cluster_partitions_under_replicated" []
        "Partitions with fewer in-sync replicas than replicas, as this controller knows them.";

    // The process.
    BUILD_INFO: Gauge "highwater_build_info" ["version"] "Always 1; the version is in the label.";
    CERTIFICATE_EXPIRY: Gauge "highwater_certificate_expiry_timestamp_seconds" ["certificate"]
        "When a certificate of this node, or a CA that it trusts, expires, in seconds since 1970.";
    TLS_RELOAD_REJECTED: Gauge "highwater_tls_reload_rejected" []
        "1 while this node rejects its changed TLS files, and uses the previous ones.";
    PROCESS_CPU: Counter "process_cpu_seconds_total" [] "CPU time, user and system.";
    PROCESS_MEMORY: Gauge "process_resident_memory_bytes" [] "Resident memory.";
    PROCESS_FDS: Gauge "process_open_fds" [] "Open file descriptors.";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_end_with_the_suffix_of_their_kind() {
        let mut seen = std::collections::BTreeSet::new();
        for family in ALL {
            let name = family.name;
            assert!(seen.insert(name), "{name} is there twice");
            assert!(name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_'), "{name}");
            assert!(!family.help.is_empty() && !family.help.contains(['\n', '\\']), "{name}");
            assert_eq!(name.ends_with("_total"), family.kind == Kind::Counter, "{name}");
            assert!(family.kind != Kind::Histogram || name.ends_with("_seconds"), "{name}");
        }
    }
}
