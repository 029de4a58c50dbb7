//! The table of all kinds of findings. `docs/reference/findings.md` is generated from it.

use crate::finding::{Finding, Severity};

/// A kind of finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FindingKind {
    /// The code of all findings of this kind.
    pub code: &'static str,
    pub severity: Severity,
    /// The problem, and what it means for clients.
    pub meaning: &'static str,
    /// The remedy.
    pub advice: &'static str,
}

impl FindingKind {
    /// Returns a finding of this kind. All of its texts and lists are empty.
    pub(crate) const fn finding(self) -> Finding {
        Finding {
            code: self.code,
            severity: self.severity,
            subjects: Vec::new(),
            what: String::new(),
            since: None,
            why: String::new(),
            advice: String::new(),
            commands: Vec::new(),
            cause: None,
            checks: Vec::new(),
        }
    }
}

macro_rules! finding_kinds {
    ($($name:ident = $severity:ident, $code:literal, $meaning:literal, $advice:literal;)*) => {
        $(pub(crate) const $name: FindingKind =
            FindingKind { code: $code, severity: Severity::$severity, meaning: $meaning, advice: $advice };)*

        /// All kinds of findings, the worst first.
        pub const FINDING_KINDS: &[FindingKind] = &[$($name),*];
    };
}

finding_kinds! {
    NO_QUORUM = Outage, "no_quorum",
        "Too few controllers respond. No leader can be elected, and no topic can be changed.",
        "Start controllers until a majority responds.";
    PARTITIONS_UNAVAILABLE = Outage, "partitions_unavailable",
        "Partitions are offline. No broker that has all of their records can lead them, or they wait for a broker to \
         compare their logs after a crash.",
        "Start the brokers that the finding names.";
    REPLICAS_LOST = Outage, "replicas_lost",
        "Partitions are offline. Every remaining replica may be missing records.",
        "Mount the disk that is missing. If there is none, run an unclean election, which loses records.";
    WRITES_REJECTED = Outage, "writes_rejected",
        "Writes with `acks=all` are rejected, because a partition has fewer in-sync replicas than \
         `min.insync.replicas`, or because its leader has no usable disk. Reads continue.",
        "Start the brokers whose replicas are missing, or repair their disks.";
    GROUPS_UNAVAILABLE = Outage, "groups_unavailable",
        "Consumer groups can't start, or can't commit. The topic that stores them can't be created or used.",
        "Start more brokers.";
    TRANSACTIONS_UNAVAILABLE = Outage, "transactions_unavailable",
        "Transactions can't begin or end. The topic that stores them can't be created or used.",
        "Start more brokers.";
    TRANSACTION_HANGS = Outage, "transaction_hangs",
        "`read_committed` consumers are blocked. A transaction has been open for longer than any \
         producer may keep it open.",
        "Abort the transaction.";
    RECORDS_CORRUPT = Outage, "records_corrupt",
        "Records can't be read, because they are corrupt on the leader, and no other replica can lead. Consumers stop \
         there. After a restart, `read_committed` consumers may get nothing beyond them either. The corruption does \
         not stop writes.",
        "Start a broker that has another replica or an earlier log. If there is none, discard the corrupt records: set \
         `unclean.leader.election` to `balanced`, or to `proactive` for a partition with one replica.";
    TIER_OBJECT_MISSING = Outage, "tier_object_missing",
        "Old records can't be read, because an object in the bucket is missing or corrupt. Consumers stop there.",
        "Start all brokers with replicas of the partition, and wait ten minutes: an in-sync replica that has the \
         records takes over, and uploads them again. Otherwise restore the object from the bucket's versioning. As a \
         last resort, delete all records up to its end, with `highwater topic delete-records`.";
    TIER_BLOCKS_PARTITION = Outage, "tier_blocks_partition",
        "A partition is offline. After an unclean election or a restore, its leader has to read \
         from the bucket first, and that fails.",
        "Remove the cause that the error names. The leader retries automatically.";
    RESTORE_STALLED = Outage, "restore_stalled",
        "A restored partition is offline, because its leader can't load its snapshot.",
        "Remove the cause that the error names. If the snapshot is gone, delete the topic, and restore it again.";
    NO_ACTIVE_CONTROLLER = Risk, "no_active_controller",
        "No controller is active, although enough of them respond. Until one is, no leader can be elected.",
        "Wait a few seconds. If that does not help, check the logs of the controllers.";
    CERTIFICATE_REJECTED = Risk, "certificate_rejected",
        "A node is cut off from the cluster, because other nodes no longer accept its certificate: it is revoked, or \
         its CA was removed.",
        "Give the node a new certificate, or remove the node if it is meant to be locked out.";
    CONTROLLER_UNREACHABLE = Risk, "controller_unreachable",
        "A controller does not respond. The others still have a quorum.",
        "Start it again, or replace it.";
    BROKER_DOWN = Risk, "broker_down",
        "A broker has probably died: its connection to the controllers was closed. Other brokers lead its partitions.",
        "Start it again, or move its replicas to other brokers.";
    BROKER_SILENT = Risk, "broker_silent",
        "A broker has stopped sending heartbeats: its process, its machine or its network is stalled. Other brokers \
         lead its partitions.",
        "Check the machine and its network.";
    BROKER_STOPPED = Risk, "broker_stopped",
        "A broker was stopped cleanly. Other brokers lead its partitions.",
        "Start it again, or remove it permanently.";
    BROKER_STARTING = Risk, "broker_starting",
        "A broker has started, and is not online yet. Other brokers lead its partitions.",
        "Wait. If it takes long, the broker's log says why.";
    LOGS_BEING_CREATED = Risk, "logs_being_created",
        "A broker creates the logs of more than 100 new partitions. Until it is done, clients wait for these \
         partitions.",
        "Wait. If it takes more than a minute, check the broker's disk.";
    BROKER_UNRESPONSIVE = Risk, "broker_unresponsive",
        "The controllers consider a broker online, but it does not respond to some or all of the other brokers. \
         Clients may not reach it either.",
        "Check the broker's log, and the network between the brokers.";
    REPLICAS_BEHIND = Risk, "replicas_behind",
        "A broker is catching up. Meanwhile, its partitions are under-replicated.",
        "Wait. If the replica lag does not shrink, check the broker's disk, network and load.";
    REPLICAS_MISSING = Risk, "replicas_missing",
        "A broker is online, and its replicas of some partitions are out of sync for an unknown reason.",
        "Check the broker's log.";
    SAFETY_CHECK_FAILED = Risk, "safety_check_failed",
        "A replica is offline because a safety check has failed: its leader is missing committed records, or there is \
         a bug. Its files may have the only copy of some records.",
        "Copy the replica's directory to a safe place, and check the leader's disk. If that disk is the bad one, or if \
         several replicas report this, let this replica lead: see docs/runbooks/safety-check-failed.md. \
         Otherwise stop the broker, move the directory out of the data directory, and start the broker, which \
         fetches the partition again. Print the records with `highwater log dump DIRECTORY --records`, and write the \
         missing ones again.";
    BROKER_FLAPPING = Risk, "broker_flapping",
        "A broker repeatedly drops out of the ISR.",
        "Compare its disk, its network and its load with those of the other brokers.";
    DISK_OFFLINE = Risk, "disk_offline",
        "A broker can't use one of its disks. Other brokers have the records.",
        "Repair or replace the disk, and start the broker again.";
    DISK_FULL = Risk, "disk_full",
        "A disk is full, and its broker rejects writes there. Where enough other replicas are in sync, other brokers \
         lead.",
        "Free some space: delete topics, or lower their retention.";
    DISK_FILLING = Risk, "disk_filling",
        "A disk will be full within an hour at the current rate, or within a day if it is nearly full already.",
        "Free some space, or lower the retention of the largest topics.";
    DISK_SLOW = Risk, "disk_slow",
        "The fsync p50 of a disk is above 100 ms, and CPU starvation does not explain it. Producers wait, whichever \
         replica leads.",
        "Check the disk and what else uses it. Stop the broker if the disk can't be repaired soon.";
    TIER_UNREACHABLE = Risk, "tier_unreachable",
        "Calls to the bucket fail. Uploads, retention and reads of old records wait, so tiered topics grow on the \
         disks.",
        "Repair the store, the network or the credentials. `highwater config check` on a broker tries each call.";
    TIER_OBJECT_UNREADABLE = Risk, "tier_object_unreadable",
        "The scrubber can't read an object, although the store responds. Consumers may not get its records either.",
        "Check the permissions, the storage class and the encryption key of the object. The scrubber tries again every \
         minute.";
    TIER_BEHIND = Risk, "tier_behind",
        "Records have waited for their upload for twice `tier.upload_interval_ms`, or fill four objects. They stay on \
         the disks, and a restore would lose them.",
        "End the open transaction, if the finding names one. Otherwise check the bandwidth to the store.";
    TIER_BUCKET_MISSING = Risk, "tier_bucket_missing",
        "Topics are tiered or backed up, but a broker has no bucket. It uploads nothing, and serves no old records.",
        "Give all brokers the same section `[tier]`, and restart them.";
    TIER_BUCKETS_DIFFER = Risk, "tier_buckets_differ",
        "Brokers have different values of `tier.bucket`. A new leader does not find what the old one has uploaded.",
        "Give all brokers the same bucket and prefix, and copy the objects of the other buckets into it.";
    TIER_TAKEN_OVER = Risk, "tier_taken_over",
        "Another cluster has taken over objects of this cluster after a restore. This cluster does not delete them.",
        "If the other cluster has replaced this one, stop this one. If it is permanently gone, delete its claims.";
    TIER_CLUSTER_CLONED = Risk, "tier_cluster_cloned",
        "The bucket has a catalog with this cluster's id that this cluster has not written. One of two clusters was \
         started from copies of the other's disks. This one deletes no objects.",
        "Stop the other cluster, or restart its brokers with `tier.read_only=true`. Then resume the deletion here.";
    DELETION_PAUSED = Risk, "deletion_paused",
        "Retention and compaction are paused, as after a restore or rollback of the metadata. The disks fill up.",
        "Check the retention, cleanup policy and tiering of each topic, and repeat lost changes. Then resume deletion.";
    TIER_READ_ONLY = Risk, "tier_read_only",
        "A broker has `tier.read_only=true`. New records are not backed up, and tiered topics keep them on the disks.",
        "That is right for a rehearsal or a clone. Otherwise remove the setting, and restart the broker.";
    BACKUP_FAILING = Risk, "backup_failing",
        "The upload of the catalog or of a snapshot fails. A restore would bring back an older state.",
        "Remove the cause that the error names. The broker retries automatically.";
    MIRROR_STOPPED = Risk, "mirror_stopped",
        "A mirror can't keep a topic equal to the source's, for example because the source has lost records. The topic \
         keeps its records, and gets no more.",
        "Choose one side. A fail-over keeps the records here and accepts writes, but never gets the source's other \
         records. A restart deletes the topic here, with any records that the source has lost, and copies it again.";
    MIRROR_SOURCE_UNUSABLE = Risk, "mirror_source_unusable",
        "Brokers can't reach the source of a mirror, or it rejects them. Records and offsets are not copied.",
        "Remove the cause that the error names. Brokers retry automatically. If the source is gone permanently, run \
         `highwater mirror fail-over`, which loses the records that are not copied.";
    MIRROR_BEHIND = Risk, "mirror_behind",
        "A mirrored topic is more than 30 s behind its source. Consumers get records late, and a fail-over would lose \
         those that are not copied.",
        "Follow the finding: it names the error or the rate limit if there is one.";
    MIRROR_SYNC_FAILING = Risk, "mirror_sync_failing",
        "A mirror can't create or update a topic, or list the source's groups. Or the source is still fenced after a \
         failed cut-over.",
        "Remove the cause that the error names. The mirror retries automatically.";
    MIRROR_OFFSETS_NOT_COPIED = Risk, "mirror_offsets_not_copied",
        "A mirror can't copy the offsets of a consumer group or a queue. After a fail-over, its members would repeat \
         or skip records.",
        "Remove the cause that the error names. The coordinator retries automatically.";
    MIRROR_MISSED_RECORDS = Risk, "mirror_missed_records",
        "In the last 24 hours, the source has deleted records before the mirror had copied them.",
        "Write the records again, if their producers still have them. Keep records for longer at the source.";
    MIRROR_SOURCE_AHEAD = Risk, "mirror_source_ahead",
        "A topic is promoted, and the source has records that this cluster will never get. Producers still write \
         there, or a fail-over has lost these records.",
        "Move all producers to this cluster. Read the missing records at the source, and write them here if they are \
         needed. Deleting the mirror ends this check, which is also right if the source now mirrors this cluster.";
    ACCESS_CONTROL_MISSING = Risk, "access_control_missing",
        "A broker has no super users, although other brokers have some or the cluster has ACLs. Without ACLs, every \
         client has full access through that broker.",
        "Set `security.super_users` on that broker, and restart it.";
    ADDRESS_SHARED = Risk, "address_shared",
        "Several brokers advertise the same address. Clients reach only one of them there.",
        "Give each broker an address of its own: `broker.advertised`.";
    ADDRESS_LOCAL = Risk, "address_local",
        "A broker advertises an address that only its own machine can reach, and other brokers do not.",
        "Set `broker.advertised` to an address that clients can reach.";
    ADDRESS_UNREACHABLE = Risk, "address_unreachable",
        "A broker is online, and the machine on which `highwater explain` runs can't connect to its address. That \
         depends on the client's network, so the console can't find it, and it does not fail `cluster health`.",
        "Correct `broker.advertised`, the name's entry in DNS, or the firewall.";
    CERTIFICATE_EXPIRING = Risk, "certificate_expiring",
        "A certificate of a node, or a CA that it trusts, has expired or expires within 14 days. A short-lived one is \
         reported in the last quarter of its validity period. After the expiry, new connections fail.",
        "Renew the certificate, or remove the CA from its file if it is no longer used.";
    TLS_RELOAD_REJECTED = Risk, "tls_reload_rejected",
        "A node has rejected its changed TLS files, and uses the previous ones. New certificates, CAs and revocation \
         lists have no effect there, and a restart can fail.",
        "Correct the file that the finding names. The node tries again every 10 seconds.";
    RECORD_BLOCKS_GROUP = Risk, "record_blocks_group",
        "Members of a consumer group fetch from the same offset again and again, and commit nothing. The cause can be \
         a record, or any other failure before the commit.",
        "Check the member's log. Skip a record only if the log names it.";
    GROUP_REBALANCING = Risk, "group_rebalancing",
        "A consumer group keeps rebalancing, because a member exceeds `max.poll.interval.ms`, crashes, leaves or asks \
         for a rebalance again and again. Or a rebalance does not complete.",
        "Check the log of the member that the finding names.";
    MEMBER_SILENT = Risk, "member_silent",
        "A member of a consumer group sends no heartbeats, and keeps its partitions until its session expires.",
        "Start it again, or run `highwater group remove-member`.";
    MEMBER_STALLED = Risk, "member_stalled",
        "A consumer has stopped fetching or committing, or its requests are rejected, although records wait for it.",
        "Follow the finding: it lists the possible causes.";
    PARTITIONS_UNASSIGNED = Risk, "partitions_unassigned",
        "A consumer group reads a topic, but no member has some of its partitions, and records wait there.",
        "Wait for the members to refresh their metadata. If that does not help, check the assignor.";
    OFFSET_BEYOND_END = Risk, "offset_beyond_end",
        "A consumer group has committed an offset that the log has not reached. Its members reset the offset, fail, or \
         skip records.",
        "Stop the members, and reset the offset.";
    RECORDS_LOST_UNREAD = Risk, "records_lost_unread",
        "Records were deleted in the last 24 hours before a consumer group had read them.",
        "Write the records again, if their producers still have them. Keep records for longer.";
    RECORDS_EXPIRING = Risk, "records_expiring",
        "Records that a consumer group has not read have reached three quarters of `retention.ms` or \
         `retention.bytes`.",
        "Keep records for longer, until the group has caught up.";
    GROUP_FALLS_BEHIND = Risk, "group_falls_behind",
        "A consumer group reads more slowly than producers write, or a quota keeps it behind.",
        "Follow the finding: it names a hot key, a slow member, a commit for each record or a quota if there is one.";
    DEAD_LETTERS_REJECTED = Risk, "dead_letters_rejected",
        "A queue can't write to its dead-letter topic. The records wait, and in an ordered queue they hold back their \
         keys.",
        "Create the topic with `errors.deadletterqueue.group.enable=true`, or repair what the error names.";
    QUEUE_WINDOW_FULL = Risk, "queue_window_full",
        "A queue reads no further in a partition, because too many earlier records wait for one key or for their \
         delivery time. Later records are not delivered, although workers may be idle.",
        "Follow the finding: it names the first record of the key, or the delay.";
    QUEUE_FALLS_BEHIND = Risk, "queue_falls_behind",
        "The workers of a queue finish fewer records than producers write, or records wait and the queue has no \
         workers. Delayed records are ignored.",
        "Start more workers. Delete the queue if nobody needs it any more.";
    QUEUE_DELAY_TOO_LONG = Risk, "queue_delay_too_long",
        "A record of a queue is due after `retention.queue.wait.max.ms` lets retention delete it, or in more than ten \
         years. In an ordered queue, its key waits too.",
        "Raise that limit, or release or reject the record. Write `highwater-deliver-at` in milliseconds.";
    QUEUE_HOLDS_RETENTION = Risk, "queue_holds_retention",
        "Records are older than `retention.ms`, and stay because a queue has not finished them or an earlier one. They \
         take disk space, and are not erased.",
        "Let the queue finish its oldest records, or delete it. `retention.queue.wait.max.ms` limits the wait.";
    QUEUE_RECORDS_DELETED = Risk, "queue_records_deleted",
        "Records were deleted in the last 24 hours before a queue had finished them. Compacted topics are ignored.",
        "Write the records again, if their producers still have them. Keep records for longer.";
    LEARNER_UNREACHABLE = Risk, "learner_unreachable",
        "A learner (non-voting controller) does not respond. Nothing depends on it.",
        "Start it again, or remove it.";
    REMOVED_BROKER_RUNS = Notice, "removed_broker_runs",
        "A broker was removed from the cluster, and has started again. It gets no replicas.",
        "Stop it and remove it again, or undrain it to keep it.";
    BROKER_UNSTABLE = Notice, "broker_unstable",
        "A broker has crashed or missed its heartbeats at least 3 times in the last 10 minutes. Clean \
         shutdowns are ignored.",
        "Check its machine and its log at the times that `highwater events` lists.";
    UNCLEAN_ELECTION = Notice, "unclean_election",
        "A replica that may have been missing records became the leader in the last 24 hours, or a broker keeps a log \
         that it has quarantined after such an election. Acknowledged records may be lost.",
        "Check whether records are missing. Write those again, from their producers or from the log that was \
         quarantined.";
    NO_SPARE_REPLICA = Notice, "no_spare_replica",
        "A topic has several replicas, and `min.insync.replicas` demands all of them. Writes with `acks=all` are \
         rejected whenever one of its brokers restarts. `highwater cluster health` prints a warning, and still exits \
         with 0.",
        "Raise the replication factor, or lower `min.insync.replicas`.";
    BALANCER_PAUSED = Notice, "balancer_paused",
        "Automatic balancing is paused: moves were cancelled within the last hour, or a broker has not reported its \
         disk usage. This is not reported if `controller.auto_balance=false`.",
        "Wait, or balance the cluster manually.";
    MOVE_STUCK = Notice, "move_stuck",
        "A move of replicas needs a broker that is down, throttled or too slow, or the leader's log is corrupt. \
         Clients use the old replicas.",
        "Repair that broker, raise the throttle, or cancel the move.";
    TRANSACTION_OPEN = Notice, "transaction_open",
        "`read_committed` consumers wait for a transaction that has been open for a while \
         (`broker.progress_time_max_ms`).",
        "Restart its producer if that has crashed. Otherwise wait: the producer or the timeout ends the transaction.";
    REQUESTS_REJECTED = Notice, "requests_rejected",
        "A client's records are rejected, or it gets the same error repeatedly: for example for records that are too \
         large, or for a topic that does not exist.",
        "Change the setting that the finding names, or correct the client.";
    PRODUCE_SLOW = Notice, "produce_slow",
        "The produce latency p50 of a broker is above 100 ms and four times its usual value, or above a second.",
        "Follow the finding: it names a slow disk, a slow link between brokers, or a broker that waits for a CPU.";
    LIMIT_NEAR = Notice, "limit_near",
        "A broker has 90 % of the connections, replicas or producer states that its limits allow.",
        "Raise the limit, or correct the client that uses it up.";
    PRODUCER_CHURN = Notice, "producer_churn",
        "A client keeps creating idempotent producers instead of reusing one. Each producer uses memory on the \
         brokers.",
        "Reuse one producer in the application.";
    REQUEST_FLOOD = Notice, "request_flood",
        "A client sends more than 100 requests a second that move no records, such as Metadata, OffsetCommit or empty \
         fetches. Or it opens more than 20 connections a second.",
        "Correct the client: the finding names the API and its settings. A `request_percentage` quota limits it \
         meanwhile.";
    CONNECTION_LEAK = Notice, "connection_leak",
        "A client has more than 200 connections, most of them idle, and keeps opening new ones.",
        "Let the application close its clients, or reuse one.";
    CLOCK_SKEW = Notice, "clock_skew",
        "The clock of a broker differs from the cluster's time by more than a minute. It decides whether tokens and \
         certificates are valid.",
        "Synchronize the clock of its machine.";
    SCRUB_OVERDUE = Notice, "scrub_overdue",
        "The scrubber has not verified all records of a disk for twice `broker.scrub_interval_ms`, and for more than \
         an hour. Corruption may go unnoticed.",
        "Look for logs that it can't read, in the broker's log. Otherwise raise `broker.scrub_bytes_per_second_max`.";
    TIER_SCRUB_OVERDUE = Notice, "tier_scrub_overdue",
        "The scrubber has not verified all objects of a tiered partition for twice `tier.scrub_interval_ms`, and for \
         more than an hour. A lost object may go unnoticed.",
        "Look for failed calls to the bucket, in the leader's log. Otherwise raise `broker.scrub_bytes_per_second_max` \
         or `tier.scrub_interval_ms`.";
    GROUPS_NOT_CHECKED = Notice, "groups_not_checked",
        "A broker has not described its consumer groups in time, or has no memory to watch them all. Their problems \
         are missing among the findings.",
        "Try again. If it persists, check the load of the broker, or delete unused groups.";
    GROUP_BEHIND = Notice, "group_behind",
        "A consumer group is more than a minute behind its producers, and is catching up.",
        "Wait.";
    LAST_RECORD_UNCOMMITTED = Notice, "last_record_uncommitted",
        "A consumer group has had a lag of exactly 1 for a minute, although it has committed after that record was \
         written.",
        "Commit the offset after the last processed record, and not that record's own.";
    TOPIC_UNSUBSCRIBED = Notice, "topic_unsubscribed",
        "A consumer group has committed offsets for a topic in the last 24 hours, but none of its members subscribes \
         to it.",
        "Check the members' subscriptions, unless the change is intended.";
    GROUP_WITHOUT_MEMBERS = Notice, "group_without_members",
        "A consumer group has no members any more, and new records wait for it. A group that has run once for less \
         than 5 minutes, and whose members have left cleanly, is ignored.",
        "Start its members. Delete the group if nobody needs it any more.";
    QUEUE_LOCKS_EXPIRE = Notice, "queue_locks_expire",
        "The locks of at least 5 % of a queue's deliveries have expired in the last minutes. Workers crash or are too \
         slow, and records may be processed twice.",
        "Let workers fetch fewer records or renew their locks, or raise `share.record.lock.duration.ms`. Java workers \
         need `share.acquire.mode=record_limit`.";
    QUEUE_RECORD_HELD = Notice, "queue_record_held",
        "A record is locked by a worker that has left its queue. Or a worker has held it for \
         `broker.progress_time_max_ms`, while records of the partition wait for their keys.",
        "Check the worker. Release or reject the record, and give jobs a timeout.";
    DEAD_LETTERS_NOT_BACKED_UP = Notice, "dead_letters_not_backed_up",
        "A topic of a queue is in the bucket, and its dead-letter topic is not. A restore would lose the dead letters.",
        "Set `remote.storage.enable=true` on the dead-letter topic.";
    QUEUE_HAS_DEAD_RECORDS = Notice, "queue_has_dead_records",
        "A queue without a dead-letter topic keeps records that were rejected or have reached the delivery limit. \
         Retention by time stops at the oldest of them.",
        "Repair the cause and redrive them, or give the queue a dead-letter topic.";
    QUEUE_RECORDS_SKIPPED = Notice, "queue_records_skipped",
        "Records have reached the delivery limit in the last minutes, and their queue is set to drop them. \
         Nobody has processed them, and nothing says which they were.",
        "Give the queue a dead-letter topic.";
    QUEUE_DELAYS_IGNORED = Notice, "queue_delays_ignored",
        "Records were delivered immediately in the last minutes, because their header `highwater-deliver-at` is not a \
         time.",
        "Let the producers write the milliseconds since 1970, as decimal text.";
    MIRROR_GROUP_WAITS = Notice, "mirror_group_waits",
        "Members of a mirrored group or queue are held back, until it has no members at the source and its last \
         offsets are copied. This is normal during a rolling restart.",
        "Stop the group's members at the source, or remove the cause that the finding names. The members here then \
         start automatically. A fail-over admits them at once, but loses the records and commits that are not copied.";
    MIRROR_COPYING = Notice, "mirror_copying",
        "A mirror makes progress with the records that the source had when the copy began, or when the partition's \
         leader here changed.",
        "Wait.";
    ACCESS_CONTROL_OFF = Notice, "access_control_off",
        "The cluster has users, but no ACL and no super users. Every client that can connect has full access.",
        "Set `security.super_users` on all brokers, and create ACLs for the other users.";
    ACCESS_SETTINGS_DIFFER = Notice, "access_settings_differ",
        "Brokers differ in a setting that decides what clients may do. A client's permissions depend on the broker \
         that it asks.",
        "Give all brokers the same value, and restart those that change.";
    CLIENT_DENIED = Notice, "client_denied",
        "A client is not authorized.",
        "Grant the permission, if the client should have it.";
    AUTHENTICATION_FAILED = Notice, "authentication_failed",
        "A client can't authenticate.",
        "Correct the client's password, token or certificate.";
    CLIENT_THROTTLED = Notice, "client_throttled",
        "A client exceeds its quota, and is throttled.",
        "Raise the quota, if the client should have more.";
}
