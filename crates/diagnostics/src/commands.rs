//! The commands that findings suggest. A test of the command line holds that it accepts each of them.

use highwater_types::shell::quote;
use highwater_types::{BrokerId, ControllerId, GroupId, HostPort, Offset, PartitionId, TopicName};

/// The topic config that a dead-letter topic needs.
const ACCEPTS_DEAD_LETTERS: &str = "errors.deadletterqueue.group.enable";

/// Shows all nodes, and their disks.
pub const DESCRIBE_CLUSTER: &str = "highwater cluster describe";
/// Shows what has happened.
pub const EVENTS: &str = "highwater events";
/// Shows what is busy.
pub const TOP: &str = "highwater top";
/// Shows the replicas that are being moved.
pub const MOVES: &str = "highwater cluster moves";
/// Shows the moves that would balance the cluster.
pub const PLAN_BALANCE: &str = "highwater cluster balance --dry-run";
/// Lists the transactions that are open.
pub const OPEN_TRANSACTIONS: &str = "highwater transaction list --open";
/// Lists the clients, with their rates and errors.
pub const CLIENTS: &str = "highwater client list";
/// Shows the uploads of all tiered topics.
pub const TIER_STATUS: &str = "highwater tier status";
/// Lets brokers delete objects again, once a clone of the cluster is gone.
pub const RESUME_DELETION: &str = "highwater tier resume-deletion";
/// Resumes retention and compaction after a restore of the metadata.
pub const CONFIRM_CONFIGS: &str = "highwater cluster config unset log.deletion.paused";
/// Lists all quotas.
pub const QUOTAS: &str = "highwater quota list";
/// Lists all users that have a password.
pub const USERS: &str = "highwater user list";

/// Shows what is known of a broker, and what is wrong with it.
pub fn explain_broker(broker: BrokerId) -> String {
    format!("highwater explain broker {broker}")
}

/// Shows the moves by which all replicas of a broker would go to other brokers.
pub fn plan_removal(broker: BrokerId) -> String {
    format!("highwater cluster remove-broker {broker} --dry-run")
}

/// Lets other brokers lead the partitions of a broker.
pub fn drain(broker: BrokerId) -> String {
    format!("highwater cluster drain {broker}")
}

/// Removes a controller from the quorum.
pub fn remove_controller(controller: ControllerId) -> String {
    format!("highwater cluster remove-controller {controller}")
}

/// Asks one node whether it serves.
pub fn check_health(address: &HostPort) -> String {
    format!("highwater health {}", quote(&address.to_string()))
}

/// Shows the partitions, replicas and configs of a topic.
pub fn describe_topic(topic: &TopicName) -> String {
    format!("highwater topic describe {topic}")
}

/// Elects replicas that lack records, for partitions without a leader.
pub fn elect_unclean_leaders(topic: &TopicName) -> String {
    format!("highwater topic elect-leaders {topic} --unclean")
}

/// Restores the backup of a topic under another name.
pub fn restore_copy(topic: &TopicName) -> String {
    format!("highwater restore topic {topic} --as {topic}-restored")
}

/// Lets a topic go on without records of which no intact copy is left.
pub fn allow_unclean_elections(topic: &TopicName) -> String {
    format!("highwater topic alter {topic} --config unclean.leader.election=balanced")
}

/// Lets a leader discard corrupt records without waiting for possible copies.
pub fn stop_waiting_for_copies(topic: &TopicName) -> String {
    format!("highwater topic alter {topic} --config unclean.leader.election=proactive")
}

/// Deletes the oldest records of each partition that is larger than this.
pub fn keep_newest(topic: &TopicName, mebibytes: u64) -> String {
    format!("highwater topic alter {topic} --config retention.bytes={mebibytes}MiB")
}

/// Gives up the moves of a topic's replicas.
pub fn cancel_moves(topic: &TopicName) -> String {
    format!("highwater cluster moves --cancel {topic}")
}

/// Shows the members of a group and its lag.
pub fn describe_group(group: &GroupId) -> String {
    format!("highwater group describe {}", quote(group.as_str()))
}

/// Frees the partitions of a member. `member` is its instance id or its member id.
pub fn remove_member(group: &GroupId, member: &str) -> String {
    format!("highwater group remove-member {} {}", quote(group.as_str()), quote(member))
}

/// Shows the workers of a queue, and its unfinished records.
pub fn describe_queue(group: &GroupId) -> String {
    format!("highwater queue describe {}", quote(group.as_str()))
}

/// Ends the lock or the delay of one record of a queue.
pub fn release_record(group: &GroupId, topic: &TopicName, partition: PartitionId, offset: Offset) -> String {
    format!("highwater queue release {} {topic}/{partition}@{offset}", quote(group.as_str()))
}

/// Lets a queue give up on one record.
pub fn reject_record(group: &GroupId, topic: &TopicName, partition: PartitionId, offset: Offset) -> String {
    format!("highwater queue reject {} {topic}/{partition}@{offset}", quote(group.as_str()))
}

/// Uploads the records of a topic to the bucket.
pub fn enable_tiering(topic: &TopicName) -> String {
    format!("highwater topic alter {topic} --config remote.storage.enable=true")
}

/// Creates a dead-letter topic for a queue, and makes the queue use it.
pub fn add_dead_letter_topic(group: &GroupId) -> String {
    let name = highwater_types::share::dead_letter::default_topic(group.as_str());
    format!("highwater queue alter {} --dead-letters {name}", quote(group.as_str()))
}

/// Delivers the records again on which a queue has given up.
pub fn redrive(group: &GroupId) -> String {
    format!("highwater queue redrive {}", quote(group.as_str()))
}

/// Deletes a queue.
pub fn delete_queue(group: &GroupId) -> String {
    format!("highwater queue delete {}", quote(group.as_str()))
}

/// Creates a topic to which queues may write dead letters.
pub fn create_dead_letter_topic(topic: &TopicName) -> String {
    format!("{} --config {ACCEPTS_DEAD_LETTERS}=true", create_topic(topic))
}

/// Lets queues write dead letters to a topic.
pub fn accept_dead_letters(topic: &TopicName) -> String {
    set_config(topic, ACCEPTS_DEAD_LETTERS, true)
}

/// Prints one record.
pub fn show_record(topic: &TopicName, partition: PartitionId, offset: Offset) -> String {
    format!("highwater consume {topic} --partition {partition} --from offset:{offset} --max 1")
}

/// Lists the transactions in a topic that no coordinator will end.
pub fn find_hanging_transactions(topic: &TopicName) -> String {
    format!("highwater transaction find-hanging --topic {topic}")
}

/// Aborts a transaction that no coordinator will end.
pub fn abort_transaction(topic: &TopicName, partition: PartitionId, producer_id: i64) -> String {
    format!("highwater transaction abort --topic {topic} --partition {partition} --producer-id {producer_id}")
}

/// Lets a group without members go on at the oldest or the newest record of a partition. `to` is `earliest` or
/// `latest`.
pub fn reset_offset(group: &GroupId, topic: &TopicName, partition: PartitionId, to: &str) -> String {
    format!("highwater group reset-offsets {} {topic} --partition {partition} --to {to}", quote(group.as_str()))
}

/// Changes a config of a topic.
pub fn set_config(topic: &TopicName, key: &str, value: impl std::fmt::Display) -> String {
    format!("highwater topic alter {topic} --config {key}={value}")
}

/// Changes the replication factor of a topic.
pub fn set_replication_factor(topic: &TopicName, replicas: usize) -> String {
    format!("highwater topic alter {topic} --replication-factor {replicas}")
}

/// Creates a topic with the default settings.
pub fn create_topic(topic: &TopicName) -> String {
    format!("highwater topic create {topic}")
}

/// Shows which records of a topic are in the bucket.
pub fn tier_status(topic: &TopicName) -> String {
    format!("{TIER_STATUS} {topic}")
}

/// Shows the progress of a mirror's topics and groups.
pub fn mirror_status(mirror: &str) -> String {
    format!("highwater mirror status {mirror}")
}

/// Promotes a mirrored topic with the records that it has.
pub fn fail_over_topic(mirror: &str, topic: &TopicName) -> String {
    format!("highwater mirror fail-over {mirror} {topic}")
}

/// Deletes a mirrored topic, and copies it again.
pub fn restart_mirrored_topic(mirror: &str, topic: &TopicName) -> String {
    format!("highwater mirror restart {mirror} {topic}")
}

/// Changes the rate limit of a mirror. The limit is rounded up to whole MiB.
pub fn throttle_mirror(mirror: &str, bytes_per_second: u64) -> String {
    format!("highwater mirror throttle {mirror} {}MiB", bytes_per_second.div_ceil(1 << 20))
}

/// Promotes all topics of a mirror, and ends its copies of offsets.
pub fn fail_over_mirror(mirror: &str) -> String {
    format!("highwater mirror fail-over {mirror}")
}

/// Deletes a mirror whose topics are all promoted. The topics stay.
pub fn delete_mirror(mirror: &str) -> String {
    format!("highwater mirror delete {mirror}")
}
