//! The table of all metrics. To add a metric, add a row, and run `just references`, which writes the tables of
//! `docs/reference/metrics.md`.
//!
//! A row has the metric's static, type, name and labels, its unit after `in`, and its help. The unit is left out for a
//! count. `meaning` and `alert` are optional Markdown for the page. The rows are grouped by the page's headings.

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
    /// The description that a scrape returns.
    pub help: &'static str,
    /// `None`: the metric is a count.
    pub unit: Option<&'static str>,
    /// A fuller description, which replaces `help` in the documentation.
    pub meaning: Option<&'static str>,
    /// The values that need an operator's attention.
    pub alert: Option<&'static str>,
}

macro_rules! optional {
    () => {
        None
    };
    ($text:literal) => {
        Some($text)
    };
}

macro_rules! families {
    ($(
        [$heading:literal]
        $(
            $konst:ident: $kind:ident $name:literal [$($label:literal),*] $(in $unit:literal)? $help:literal
            $(, meaning: $meaning:literal)? $(, alert: $alert:literal)?;
        )+
    )+) => {
        $($(pub static $konst: Family = Family {
            name: $name,
            kind: Kind::$kind,
            labels: &[$($label),*],
            help: $help,
            unit: optional!($($unit)?),
            meaning: optional!($($meaning)?),
            alert: optional!($($alert)?),
        };)+)+

        /// All metrics.
        pub static ALL: &[&Family] = &[$($(&$konst,)+)+];

        /// The headings of the documentation, each with its metrics.
        pub static SECTIONS: &[(&str, &[&Family])] = &[$(($heading, &[$(&$konst),+]),)+];
    };
}

families! {
    ["The data path of a broker"]
    TOPIC_BYTES_IN: Counter "highwater_topic_bytes_in_total" ["topic"] in "bytes"
        "Bytes of record batches appended by producers, counted at the leader.",
        alert: "A fall to 0 for a topic that always has writes: its producers have a problem.";
    TOPIC_RECORDS_IN: Counter "highwater_topic_records_in_total" ["topic"] in "records"
        "Records appended by producers, counted at the leader.";
    TOPIC_BYTES_OUT: Counter "highwater_topic_bytes_out_total" ["topic"] in "bytes"
        "Bytes of record batches sent to consumers.";
    TOPIC_RECORDS_OUT: Counter "highwater_topic_records_out_total" ["topic"] in "records"
        "Records in the batches sent to consumers.";
    TOPIC_COMMITTED: Counter "highwater_topic_committed_offsets_total" ["topic"] in "offsets"
        "How far high watermarks have advanced, at the leader, in offsets.",
        alert: "Much slower than the records that come in, for minutes: followers lag.";
    TOPIC_LOG_BYTES: Gauge "highwater_topic_log_bytes" ["topic"] in "bytes"
        "Size of the logs of this broker's replicas.",
        alert: "More than retention should leave.";
    PRODUCE_SECONDS: Histogram "highwater_produce_request_seconds" [] in "seconds"
        "Produce request latency, from arrival to response.",
        alert: "A p99 that is too long for your producers. Look at the fsync times first, then at the lag of \
            followers.";
    FETCH_SECONDS: Histogram "highwater_fetch_request_seconds" [] in "seconds"
        "Consumer fetch latency, including the time that the request waited for records.",
        alert: "None: it includes the time for which the consumer asked to wait for records.";
    FETCH_PARTITION_READS: Counter "highwater_fetch_partition_reads_total" []
        "Times that consumers' fetches locked a partition to read it.",
        meaning: "Times that consumers' fetches locked a partition to read it. A fetch skips the partitions that have \
            not changed since the consumer's last one.",
        alert: "Close to the number of partitions for each fetch, while few of them get records: consumers reconnect \
            for each fetch, or their partitions have errors.";
    REQUESTS_REJECTED: Counter "highwater_requests_rejected_total" ["api", "reason"]
        "Partitions of produce and fetch requests, or whole requests, that got an error.",
        meaning: "Errors in responses to produce and fetch requests. Each partition is counted separately.",
        alert: "`NotEnoughReplicas`, `DiskFull`, `StorageOffline` or `Internal` at any rate. `NotLeader` and \
            `UnknownLeaderEpoch` are normal when leaders change.";
    PRODUCE_THROTTLED: Counter "highwater_produce_throttled_total" []
        "Produce requests that had to wait because limits.produce_bytes_max was reached.",
        alert: "Any rate for 10 minutes: add brokers, or memory and a higher `limits.produce_bytes_max`.";
    PRODUCE_PENDING_BYTES: Gauge "highwater_produce_pending_bytes" [] in "bytes"
        "Produce requests received and still waiting for a response.",
        alert: "Close to `limits.produce_bytes_max`.";
    TRACES: Counter "highwater_traces_total" ["result"]
        "Traces of slow or sampled requests, if tracing.otlp_endpoint is set.",
        meaning: "[Traces](../guides/tracing.md#why-is-a-request-slow) that were sent to the collector, or dropped.",
        alert: "`dropped` for minutes: the collector does not respond, or most requests are slow.";
    CONNECTIONS: Gauge "highwater_connections" [] "Open connections of clients and other nodes to the broker.",
        alert: "Close to `limits.connections_max`.";
    CONNECTIONS_ACCEPTED: Counter "highwater_connections_accepted_total" [] "Connections accepted by the broker.";
    CONNECTIONS_REJECTED: Counter "highwater_connections_rejected_total" []
        "Connections closed immediately because limits.connections_max or connections_per_address_max was reached.",
        alert: "Any.";
    CONNECTIONS_TOO_SLOW: Counter "highwater_connections_too_slow_total" ["reason"]
        "Connections that the broker closed because the peer was too slow: handshake, reading or sending.",
        meaning: "Connections of both protocols that the broker closed as [too \
            slow](../guides/untrusted-clients.md#slow-clients). `handshake`: no first request or no authentication \
            within `limits.handshake_ms`, or before newer connections evicted it. `reading`, `sending`: the client \
            held memory that others needed.",
        alert: "Any `reading` or `sending`: the log names the address.";
    KAFKA_REQUESTS: Counter "highwater_kafka_requests_total" ["api"] "Requests of Kafka clients, by API.";
    KAFKA_ERRORS: Counter "highwater_kafka_errors_total" ["api", "error"]
        "Errors returned to Kafka clients, by API. Each failed partition of a response is one error.",
        alert: "`CoordinatorNotAvailable`, `NotEnoughReplicas`, `RequestTimedOut` or `UnknownServerError` for more \
            than some seconds.";
    KAFKA_CONNECTIONS: Gauge "highwater_kafka_connections" ["listener"]
        "Open connections of Kafka clients; highwater_connections includes them.";
    KAFKA_CLOSED: Counter "highwater_kafka_connections_closed_total" ["reason"]
        "Connections of Kafka clients that the broker closed.",
        alert: "`malformed` or `unknown` at any rate: a client that is not a Kafka client, or one with a version that \
            is not supported.";

    ["Replication"]
    PARTITIONS: Gauge "highwater_partitions" [] in "partitions" "Partitions with a replica on this broker.";
    PARTITIONS_LED: Gauge "highwater_partitions_led" [] in "partitions" "Partitions that this broker leads.",
        alert: "Different between brokers for longer than `controller.preferred_leader_interval_ms`.";
    UNDER_REPLICATED: Gauge "highwater_partitions_under_replicated" [] in "partitions"
        "Partitions led here with fewer in-sync replicas than replicas.",
        alert: "Above 0 for 5 minutes: a broker is down, slow, or cut off.";
    UNDER_MIN_ISR: Gauge "highwater_partitions_under_min_isr" [] in "partitions"
        "Partitions led here with fewer in-sync replicas than min.insync.replicas: acks=all is rejected.",
        alert: "Above 0 for a minute: **page**. Writes with `acks=all` are rejected.";
    UNUSABLE: Gauge "highwater_partitions_unusable" [] in "partitions"
        "Replicas here that can't be served or lead: their disk failed, is full or does not respond, or their log is \
            corrupt.",
        meaning: "Replicas on this broker that can't be read or lead.",
        alert: "Above 0: a disk has failed, is full or does not respond, or a log is corrupt. The broker's log says \
            which.";
    ISR_SHRINKS: Counter "highwater_isr_shrinks_total" [] "How often a partition led here lost in-sync replicas.",
        alert: "Again and again, together with expansions: a broker or its disk is overloaded.";
    ISR_EXPANSIONS: Counter "highwater_isr_expansions_total" []
        "How often a partition led here gained in-sync replicas.";
    LEADERSHIPS: Counter "highwater_leaderships_acquired_total" [] "How often this broker began to lead a partition.",
        alert: "Often, without restarts: brokers are fenced again and again.";
    LAG_RECORDS: Gauge "highwater_follower_lag_records_max" [] in "records"
        "Maximum follower lag of the partitions led here, in offsets. A follower that has not fetched yet lags by the \
            whole log.",
        alert: "Keeps growing.";
    LAG_SECONDS: Gauge "highwater_follower_lag_seconds_max" [] in "seconds"
        "Maximum time since a follower of a partition led here was last caught up.",
        alert: "Close to `broker.replica_lag_time_max_ms`.";
    REPLICA_BYTES_IN: Counter "highwater_replica_bytes_in_total" [] in "bytes"
        "Bytes of record batches that this broker appended as follower.";
    REPLICA_BYTES_OUT: Counter "highwater_replica_bytes_out_total" [] in "bytes"
        "Bytes of record batches that this broker sent to followers.";
    COPY_RATE: Gauge "highwater_replication_throttle_bytes_per_second" [] in "bytes per second"
        "Current replication throttle: the maximum rate at which this broker sends records to out-of-sync replicas.",
        meaning: "The maximum rate at which this broker sends old records to all out-of-sync replicas together. It \
            falls while produce requests are slower than usual.",
        alert: "None. Close to 1 MiB/s for hours, while replicas are moved: the cluster has no room for moves.";

    ["Disks"]
    FSYNC_SECONDS: Histogram "highwater_fsync_seconds" ["dir"] in "seconds"
        "Duration of an fsync, either of a journal group commit or of the files of one log.",
        alert: "A p99 above 0.25 s for 10 minutes.";
    JOURNAL_GROUPS: Counter "highwater_journal_groups_total" ["dir"] in "groups"
        "Group commits of the journal. Each costs one fsync.",
        meaning: "Group commits of the [journal](../internals/formats-on-disk.md#the-journal). Each costs one fsync.";
    JOURNAL_ENTRIES: Counter "highwater_journal_entries_total" ["dir"] in "entries"
        "Entries written to the journal. Each holds the appends to one log.",
        meaning: "Entries in these groups. Each has the appends to one log, and would have cost an fsync without the \
            journal.";
    JOURNAL_WRITTEN_BYTES: Counter "highwater_journal_written_bytes_total" ["dir"] in "bytes"
        "Bytes written to the journal, including padding.",
        meaning: "The size of these groups, with their padding to 4 KiB.";
    JOURNAL_OVERFLOWS: Counter "highwater_journal_overflows_total" ["dir"] in "appends"
        "Small appends that were fsynced in their segments, because the journal had no room.",
        alert: "Keeps growing: see [sizing](../guides/sizing.md#disk-speed).";
    JOURNAL_PINNED_BYTES: Gauge "highwater_journal_pinned_bytes" ["dir"] in "bytes"
        "The part of the journal that is kept for logs whose segments are not fsynced yet. Absent without a journal.";
    DISK_FREE_BYTES: Gauge "highwater_disk_free_bytes" ["dir"] in "bytes"
        "Free space of a data directory's disk, looked up every second.",
        alert: "Will be 0 within hours (`predict_linear`).";
    DISK_FULL: Gauge "highwater_disk_full" ["dir"] in "0 or 1"
        "1 while less than broker.disk_reserve_bytes is free: appends are rejected.",
        alert: "1: **page**. Writes are rejected until there is space.";
    DISK_OFFLINE: Gauge "highwater_disk_offline" ["dir"] in "0 or 1"
        "1 once an I/O error took the data directory offline, until the process restarts.",
        alert: "1: **page**. Replace the disk. The other replicas have the data.";
    SCRUB_AGE: Gauge "highwater_scrub_age_seconds" ["dir"] in "seconds"
        "Time since the scrubber has completed a full pass, or else since its first pass began.",
        meaning: "Time since the [scrubber](../internals/recovery.md#the-scrubber) has completed a full pass, or else \
            since its first pass began.",
        alert: "More than twice `broker.scrub_interval_ms`.";
    SCRUB_BYTES: Counter "highwater_scrub_read_bytes_total" [] in "bytes" "Log bytes that the scrubber has verified.";
    SCRUB_CORRUPTIONS: Counter "highwater_scrub_corruptions_total" [] "Corrupt ranges that the scrubber has found.",
        meaning: "Corrupt ranges that the scrubber has found. They are fetched again from another replica.",
        alert: "Any: check the disk.";
    SCRUB_READ_ERRORS: Counter "highwater_scrub_read_errors_total" [] "Segments that the scrubber could not read.",
        meaning: "Segments that the scrubber could not read, as after an I/O error. They are not repaired.",
        alert: "Any: check the disk, and replace it if the error repeats.";
    COMPACTIONS: Counter "highwater_compactions_total" ["result"] "Passes of log compaction.",
        alert: "`failed` at any rate.";
    COMPACTION_READ_BYTES: Counter "highwater_compaction_read_bytes_total" [] in "bytes"
        "Log bytes that compaction replaced.";
    COMPACTION_WRITTEN_BYTES: Counter "highwater_compaction_written_bytes_total" [] in "bytes"
        "Log bytes that compaction wrote.";

    ["Tiered storage and backups"]
    TIER_BYTES: Gauge "highwater_tier_bytes" [] in "bytes"
        "Size in the bucket of the partitions that this broker leads.";
    TIER_WAITING_BYTES: Gauge "highwater_tier_waiting_bytes" [] in "bytes"
        "Records of tiered partitions led here that are not uploaded yet.",
        alert: "Steady growth: the disks fill.";
    TIER_WAITING_SECONDS: Gauge "highwater_tier_waiting_seconds" [] in "seconds"
        "The longest time for which a partition led here has had records that are not uploaded.",
        alert: "More than twice `tier.upload_interval_ms`.";
    TIER_UPLOADS: Counter "highwater_tier_uploads_total" ["result"] in "objects" "Uploads of objects: done or failed.",
        alert: "Failures for 10 minutes.";
    TIER_UPLOADED_BYTES: Counter "highwater_tier_uploaded_bytes_total" [] in "bytes" "Bytes uploaded to the bucket.";
    TIER_READ_BYTES: Counter "highwater_tier_read_bytes_total" [] in "bytes"
        "Bytes of records served from the bucket or its cache.";
    TIER_READ_FAILURES: Counter "highwater_tier_read_failures_total" [] "Reads from the bucket that have failed.",
        alert: "An increase for 10 minutes.";
    TIER_DELETED_OBJECTS: Counter "highwater_tier_deleted_objects_total" [] in "objects"
        "Objects deleted from the bucket.";
    TIER_CACHE_BYTES: Gauge "highwater_tier_cache_bytes" [] in "bytes" "Memory in use of tier.cache_bytes.";
    TIER_SCRUB_AGE: Gauge "highwater_tier_scrub_age_seconds" [] in "seconds"
        "The longest time since the scrubber has completed a pass over the objects of a partition led here.",
        meaning: "The longest time since the [scrubber](../guides/tiered-storage.md#the-scrubber) has completed a pass \
            over a partition that this broker leads, or else since its first pass began.",
        alert: "More than twice `tier.scrub_interval_ms`.";
    TIER_SCRUB_BYTES: Counter "highwater_tier_scrub_read_bytes_total" [] in "bytes"
        "Bytes of objects that the scrubber has verified.",
        meaning: "Bytes of objects that the scrubber has downloaded and verified, without their footers.";
    TIER_LOST_OBJECTS: Counter "highwater_tier_lost_objects_total" ["result"] in "objects"
        "Missing or corrupt objects that were found: replaced or unrepaired.",
        meaning: "Missing or corrupt objects: `replaced` from the leader's log, or left `unrepaired` by the scrubber. \
            Each pass and each leader can count one of those again.",
        alert: "Any: find out what has deleted or changed them.";
    BACKUP_FAILURES: Counter "highwater_backup_failures_total" []
        "Uploads of catalogs and snapshots, and downloads of snapshots, that have failed.",
        alert: "An increase for 15 minutes.";
    BACKUP_CATALOG_AGE: Gauge "highwater_backup_catalog_age_seconds" [] in "seconds"
        "Time since the last catalog, on the broker that writes catalogs; 0 on the others.",
        alert: "More than three times `tier.catalog_interval_ms`.";

    ["Groups and transactions"]
    COORDINATORS: Gauge "highwater_coordinator_partitions" ["topic"] in "partitions"
        "Partitions of an internal topic whose coordinator is here and loaded.";
    GROUPS: Gauge "highwater_groups" ["state"] "Consumer groups and queues coordinated here.",
        alert: "`PreparingRebalance` or `Reconciling` that does not end.";
    GROUP_MEMBERS: Gauge "highwater_group_members" [] "Members of the groups coordinated here.",
        meaning: "Members of consumer groups and queues.";
    GROUP_EPOCHS: Gauge "highwater_group_epochs" []
        "Epochs or generations of the groups coordinated here, added up: each rebalance adds 1.",
        alert: "Grows all the time: members come and go.";
    GROUP_LAG: Gauge "highwater_group_lag" ["group", "topic"] in "offsets"
        "Offsets of a topic that a group coordinated here has yet to read: from its position to the high watermarks.",
        meaning: "Offsets that the group has yet to read. Where nothing is committed, it counts from the first record. \
            Missing while a partition's leader does not respond, or a committed offset is beyond the end of its log.",
        alert: "Grows for longer than the users of the group can wait.";
    GROUP_LAG_SECONDS: Gauge "highwater_group_lag_seconds" ["group", "topic"] in "seconds"
        "Age of the oldest record of a topic that a group coordinated here has not committed.",
        meaning: "Age of the oldest record that the group has not committed, over all partitions. 0 without lag. \
            Missing while `highwater_group_lag` is.",
        alert: "Above the delay that the group's users accept, plus its commit interval.";
    GROUP_PARTITION_LAG: Gauge "highwater_group_partition_lag" ["group", "topic", "partition"] in "offsets"
        "Lag of a group in one partition, in offsets. Needs broker.partition_lag_metrics.";
    GROUP_PARTITION_LAG_SECONDS: Gauge "highwater_group_partition_lag_seconds" ["group", "topic", "partition"]
        in "seconds"
        "Age of the oldest record of a partition that a group has not committed. Needs broker.partition_lag_metrics.";
    GROUP_COMMITTED: Gauge "highwater_group_committed_offsets" ["group", "topic"] in "offsets"
        "Committed offsets of a group coordinated here, added up over the partitions of a topic.",
        alert: "Nothing, because a healthy group may commit rarely. Use `highwater_findings`, which takes each group's \
            commit interval into account.";
    TRANSACTIONS: Gauge "highwater_transactions" ["state"] "Transactional ids coordinated here.",
        alert: "`Ongoing` that only grows: producers hang.";
    TRANSACTIONS_ENDED: Counter "highwater_transactions_ended_total" ["result"]
        "Transactions completed by the coordinators here, including their markers.",
        alert: "More aborts than usual.";

    ["Queues"]
    QUEUE_LAG: Gauge "highwater_queue_lag" ["group", "topic"] in "records"
        "Unfinished records of a queue coordinated here, including delayed ones and offsets that are not read yet.",
        meaning: "Records that the queue has not finished, in all states but `dead`. Missing while a partition's \
            leader does not respond.",
        alert: "Nothing, because delayed records count too. Use the finding `queue_falls_behind`.";
    QUEUE_RECORDS: Gauge "highwater_queue_records" ["group", "topic", "state"] in "records"
        "Unfinished records of a queue coordinated here, by state.",
        meaning: "The parts of the lag, and the dead records. `ready`: the next fetch can get them. `locked`: a worker \
            has them. `delayed`: they wait for their delivery time or back-off. `blocked`: they wait for an earlier \
            record of their key. `dead_letter_pending`: their dead letter is not written yet. `unread`: offsets that \
            the leader has not looked at. `dead`: a queue without a dead-letter topic keeps them for a redrive.",
        alert: "`dead_letter_pending` above 0 for minutes. Scale workers by the sum of `ready` and `unread`.";
    QUEUE_FULL_WINDOWS: Gauge "highwater_queue_full_windows" ["group", "topic"] in "partitions"
        "Partitions in which a queue coordinated here reads no further, because its window is full.",
        meaning: "Partitions in which the queue reads no further, because of `share.partition.max.pending.records` or \
            `limits.share_state_bytes_max`.",
        alert: "Above 0 for minutes. `highwater explain` names the key or the delay.";
    QUEUE_WORKERS: Gauge "highwater_queue_workers" ["group"] "Members of a queue coordinated here.",
        meaning: "Members of the queue. A queue that has not begun to read is reported under `(others)`.",
        alert: "0 for a queue that should always have workers.";
    QUEUE_SESSIONS: Gauge "highwater_queue_sessions" [] "Open share sessions of workers at this broker.",
        meaning: "Open share sessions. A worker has one at each broker from which it fetches.",
        alert: "Close to `limits.share_sessions_max`.";
    QUEUE_DELIVERIES: Counter "highwater_queue_deliveries_total" ["group", "topic"] in "records"
        "Records delivered to workers, including redeliveries, at the leader.";
    QUEUE_DELIVERIES_ENDED: Counter "highwater_queue_deliveries_ended_total" ["group", "topic", "result"] in "records"
        "Deliveries that were accepted, released or rejected, or whose lock expired, at the leader.",
        meaning: "Deliveries that were `accepted`, `released` or `rejected`, or whose lock has `expired`.",
        alert: "`expired` at a steady rate: workers crash or are too slow.";
    QUEUE_EXHAUSTED: Counter "highwater_queue_exhausted_records_total" ["group", "topic"] in "records"
        "Records that have reached the delivery limit, at the leader.",
        meaning: "Records that have reached `share.delivery.count.limit`.",
        alert: "Any, if the queue has `--no-dead-letters`: these records are skipped.";
    QUEUE_DEAD_LETTERS: Counter "highwater_queue_dead_letters_total" ["group", "topic"] in "records"
        "Dead letters written for records of a topic, at the leader.",
        meaning: "Dead letters that were written. `topic` is that of the original records.",
        alert: "More than usual.";
    QUEUE_DELETED: Counter "highwater_queue_deleted_records_total" ["group", "topic"] in "records"
        "Records that left the log before the queue had finished them, at the leader.",
        meaning: "Records that retention, compaction or an administrator has removed before the queue had finished \
            them.",
        alert: "Any, unless the topic is compacted.";
    QUEUE_INVALID_DELIVERY_TIMES: Counter "highwater_queue_invalid_delivery_times_total" ["group", "topic"] in "records"
        "Records whose header highwater-deliver-at was ignored because it is not a time, at the leader.",
        meaning: "Records whose header `highwater-deliver-at` is not a time. They are delivered without a delay.",
        alert: "Any: correct the producer.";

    ["Mirrors"]
    MIRROR_COPIED_BYTES: Counter "highwater_mirror_copied_bytes_total" ["mirror"] in "bytes"
        "Bytes of record batches copied from the source, at the leader.";
    MIRROR_LAG: Gauge "highwater_mirror_lag" ["mirror"] in "offsets"
        "Offsets of the source that are not copied yet, in the partitions led here.",
        meaning: "Offsets of the source that are not committed here yet. Stopped and promoted topics are excluded. It \
            does not grow while the source is unreachable.",
        alert: "Nothing. Use the lag in seconds.";
    MIRROR_LAG_SECONDS: Gauge "highwater_mirror_lag_seconds" ["mirror"] in "seconds"
        "The longest time since a partition led here had all records of the source.",
        meaning: "The longest time since a partition had all records of the source. A fail-over loses the records of \
            about this time. A new leader counts from its election.",
        alert: "Above your recovery point objective, after the first copy. The finding `mirror_behind` leaves the \
            first copy out.";
    MIRROR_SOURCE_USABLE: Gauge "highwater_mirror_source_usable" ["mirror"] in "0 or 1"
        "0 if this broker's last request for the source's metadata has failed, and otherwise 1.",
        alert: "0 for minutes, unless the mirror has failed over.";
    MIRROR_TOPICS: Gauge "highwater_mirror_topics" ["mirror", "state"]
        "Topics of a mirror, by state. Each broker counts those of the whole cluster.",
        meaning: "Topics that are `following`, `closing`, `stopped` or `promoted`. Each broker counts those of the \
            whole cluster, so take the `max`.",
        alert: "`stopped` above 0. `highwater explain` says why, and what to do.";
    MIRROR_WAITING_GROUPS: Gauge "highwater_mirror_waiting_groups" ["mirror"]
        "Groups and queues coordinated here whose members wait until they have moved from the source.",
        alert: "Above 0 for longer than a rolling restart takes.";
    MIRROR_OFFSETS_AFTER_PROMOTION: Gauge "highwater_mirror_offsets_after_promotion" ["mirror"] in "offsets"
        "Offsets that the source has beyond the cut offsets of the promoted partitions led here.",
        meaning: "Offsets that the source has beyond those of promoted topics. This cluster never gets them. After a \
            fail-over, they include the lost records.",
        alert: "Above 0 after a cut-over, or growing after a fail-over: producers still write to the source.";

    ["A broker in its cluster"]
    BROKER_REGISTERED: Gauge "highwater_broker_registered" [] in "0 or 1"
        "1 once this broker is registered with the controllers.",
        alert: "0 for a minute.";
    BROKER_FENCED: Gauge "highwater_broker_fenced" [] in "0 or 1"
        "1 while this broker's metadata says that it is fenced: starting, unresponsive or shutting down.",
        meaning: "1 while this broker may not lead: it is starting or stopping, or the controllers do not hear from \
            it.",
        alert: "1 for a minute, without a restart.";
    METADATA_VERSION: Gauge "highwater_metadata_version" []
        "Metadata version that the broker has applied to its partitions.",
        alert: "Behind the controllers' version for a minute.";

    ["The whole cluster"]
    FINDINGS: Gauge "highwater_findings" ["code", "severity"]
        "What is wrong with the cluster, by kind. Only the online broker with the lowest id has this metric.",
        meaning: "What `highwater explain` finds, by kind and severity. A severity without findings has one sample, \
            with the code `none` and the value 0.",
        alert: "`severity=\"outage\"` above 0 for a minute: **page**. Clients are rejected, or records can't be read. \
            `highwater explain` says why, and what to do.";

    ["Controllers"]
    CONTROLLER_ACTIVE: Gauge "highwater_controller_active" [] in "0 or 1"
        "1 on the active controller. The sum over all controllers must be 1.",
        alert: "A sum over all controllers other than 1 for 30 s: **page**. No topic can be created, and no leader \
            elected.";
    RAFT_TERM: Gauge "highwater_raft_term" [] "Raft term of this controller; each election is a new one.",
        alert: "More than 5 elections in 15 minutes.";
    RAFT_LOG_INDEX: Gauge "highwater_raft_log_index" [] "Last index of this controller's Raft log.";
    RAFT_APPLIED_INDEX: Gauge "highwater_raft_applied_index" []
        "Last committed index that this controller has applied.",
        alert: "Stays further and further behind `highwater_raft_log_index`.";
    CONTROLLER_METADATA_VERSION: Gauge "highwater_controller_metadata_version" []
        "Version of the metadata that this controller has applied.";
    CLUSTER_BROKERS: Gauge "highwater_cluster_brokers" ["state"] "Registered brokers, as this controller knows them.",
        alert: "`fenced` above 0, without a restart.";
    CLUSTER_TOPICS: Gauge "highwater_cluster_topics" [] "Topics, as this controller knows them.";
    CLUSTER_PARTITIONS: Gauge "highwater_cluster_partitions" [] in "partitions"
        "Partitions, as this controller knows them.";
    CLUSTER_OFFLINE: Gauge "highwater_cluster_partitions_offline" [] in "partitions"
        "Partitions without a leader, or whose leader can't open its log, as this controller knows them.",
        alert: "Above 0 for 30 s: **page**. They can be neither written nor read.";
    CLUSTER_UNDER_REPLICATED: Gauge "highwater_cluster_partitions_under_replicated" [] in "partitions"
        "Partitions with fewer in-sync replicas than replicas, as this controller knows them.",
        alert: "As `highwater_partitions_under_replicated`, also for partitions whose leader returns no metrics.";

    ["The process"]
    BUILD_INFO: Gauge "highwater_build_info" ["version"] "Always 1; the version is in the label.";
    CERTIFICATE_EXPIRY: Gauge "highwater_certificate_expiry_timestamp_seconds" ["certificate"] in "seconds"
        "When a certificate of this node, or a CA that it trusts, expires, in seconds since 1970.",
        alert: "Less than 14 days after now. After the expiry nobody can connect. The CAs have the labels `cluster_ca` \
            and `client_ca:LISTENER`.";
    TLS_RELOAD_REJECTED: Gauge "highwater_tls_reload_rejected" [] in "0 or 1"
        "1 while this node rejects its changed TLS files, and uses the previous ones.",
        alert: "1 for longer than a minute. New certificates and revocation lists have no effect. `highwater explain` \
            names the file.";
    PROCESS_CPU: Counter "process_cpu_seconds_total" [] in "seconds" "CPU time, user and system.";
    PROCESS_MEMORY: Gauge "process_resident_memory_bytes" [] in "bytes" "Resident memory.",
        alert: "Close to the memory limit of the container.";
    MEMORY_BUDGET: Gauge "highwater_memory_budget_bytes" ["budget"] in "bytes"
        "The most memory that a budget of the node can take.",
        meaning: "The most memory that a [budget](../guides/sizing.md#memory) of the node can take.";
    MEMORY_USED: Gauge "highwater_memory_used_bytes" ["budget"] in "bytes"
        "The memory that counts against a budget now.",
        alert: "`groups` or `transactions` above half of `highwater_memory_budget_bytes`: delete unused groups, or add \
            memory. The other budgets fill under load, and their clients wait.";
    PROCESS_FDS: Gauge "process_open_fds" [] "Open file descriptors.",
        alert: "Close to the limit of open files.";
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
