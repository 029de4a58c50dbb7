//! Repairs corrupt records on this broker's disks (T43). Followers fetch them from the leader, one range after the
//! other.
//!
//! The corrupt records were synced once. They are fetched again, and written to their old place. If this broker leads a
//! partition that is corrupt here, the controllers have been told, and choose another leader.
//!
//! The fetch does not stop at the leader's high watermark. A leader that has restarted may know an old one, and can't
//! advance it until a follower is repaired and has joined the ISR. This is safe because a batch is written only if it
//! has the leader epoch that this log knows for its offset, and then it is the batch that was there (KIP-101).
//!
//! A leader may have the only copy of records, and that copy may be corrupt. Its followers can't get past them. If the
//! topic's policy allows to lose records in an unclean election, the leader replaces just those offsets by empty
//! batches, and logs it ([`Partition::has_only_copy`]).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use highwater_proto::v1::data_client::DataClient;
use highwater_proto::{MESSAGE_SIZE_MAX, topic_id_bytes, v1};
use highwater_record::{Batch, split_prefix};
use highwater_storage::{CorruptRange, GiveUpError, HealError};
use highwater_types::reach::{self, Mark};
use highwater_types::{BrokerId, LeaderEpoch, Offset, TopicPartition};
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior};

use super::context::FollowerContext;
use crate::partition::Partition;

const LOOK_PERIOD: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const BYTES_AT_ONCE: u32 = 4 << 20;
/// After a failed attempt to give up a range, the next one waits this many times as long as the attempt took.
const RETRY_PAUSE_FACTOR: u32 = 10;

/// Repairs corruption until the broker stops.
pub(super) async fn run(context: Arc<FollowerContext>) {
    let (sender, receiver) = watch::channel(BTreeSet::new());
    futures::future::join(find_unusable(&context, sender), heal_unusable(&context, receiver)).await;
}

/// Publishes the unusable partitions in each period. It never waits for a repair, which can take minutes.
async fn find_unusable(context: &FollowerContext, unusable: watch::Sender<BTreeSet<TopicPartition>>) {
    let mut interval = tokio::time::interval(LOOK_PERIOD);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        interval.tick().await;
        let before = unusable.send_replace(context.partitions.unusable());
        // Some faults begin or end with the passing of time, so that nothing else announces them.
        if before != *unusable.borrow() {
            context.partitions.unusable_changed().notify_one();
        }
    }
}

async fn heal_unusable(context: &FollowerContext, mut published: watch::Receiver<BTreeSet<TopicPartition>>) {
    let mut noted = BTreeMap::new();
    while published.changed().await.is_ok() {
        let unusable = published.borrow_and_update().clone();
        noted.retain(|tp, _| unusable.contains(tp));
        for &tp in &unusable {
            let Ok(partition) = context.partitions.find(tp) else { continue };
            while let Some((range, leader, leader_epoch)) = partition.next_corruption_to_heal() {
                if let Err(why) = heal_from_leader(context, &partition, range, leader, leader_epoch).await {
                    tracing::warn!(
                        partition = %tp, %range, %leader, why,
                        "corrupt records could not be repaired yet; trying again"
                    );
                    break;
                }
            }
            if !heal_from_tier(context, &partition).await {
                give_up_lost_range(&partition, &mut noted).await;
            }
        }
    }
}

/// Repairs corrupt records with those in the bucket. Returns whether the bucket should have the first range
/// that is still corrupt, so that it must not be given up.
async fn heal_from_tier(context: &FollowerContext, partition: &Arc<Partition>) -> bool {
    while let Some((range, tier)) = partition.corruption_in_tier() {
        let Some(tiering) = context.partitions.tiering() else { return true };
        let heal = async {
            let read = tokio::time::timeout(LOOK_PERIOD, tiering.reader.read(&tier, range.start, usize::MAX)).await;
            let read = read.map_err(|_| "the bucket has not responded yet")?.map_err(|error| error.to_string())?;
            write_range(partition, range, split_prefix(read.batches).map_err(|error| error.to_string())?).await
        };
        let tp = partition.tp();
        match heal.await {
            Ok(range) => tracing::info!(partition = %tp, %range, "fetched corrupt records again from the bucket"),
            Err(why) => {
                tracing::warn!(partition = %tp, %range, why, "corrupt records are not repaired from the bucket yet");
                return true;
            }
        }
        reach::mark(Mark::HealedFromTier);
    }
    false
}

/// The first corrupt range of a partition that this broker leads.
struct NotedCorruption {
    start: Offset,
    epoch: LeaderEpoch,
    /// The time when the range was first seen. Only what followers state after that time counts.
    since: Duration,
    /// The earliest time for the next attempt, which may read the whole log.
    retry_at: Instant,
}

/// Replaces a corrupt range of a leader by empty batches, once every follower has shown that it has no copy.
async fn give_up_lost_range(partition: &Arc<Partition>, noted: &mut BTreeMap<TopicPartition, NotedCorruption>) {
    let tp = partition.tp();
    let Some((range, epoch, now)) = partition.corruption_to_give_up() else {
        noted.remove(&tp);
        return;
    };
    let began = Instant::now();
    let known = match noted.get_mut(&tp) {
        Some(known) if (known.start, known.epoch) == (range.start, epoch) => known,
        _ => {
            tracing::warn!(
                partition = %tp, %range,
                "these records are corrupt on the leader, and are given up if no other replica has them. A replica's \
                 missing data dir is waited for, and a single replica waits for a former one: if no such copy exists, \
                 set unclean.leader.election to proactive"
            );
            noted.insert(tp, NotedCorruption { start: range.start, epoch, since: now, retry_at: began });
            return;
        }
    };
    if began < known.retry_at {
        return;
    }
    let since = known.since;
    let may_give_up = || {
        let is_allowed = partition.corruption_to_give_up().is_some_and(|(first, ..)| first == range);
        is_allowed && partition.has_only_copy(range, epoch, since)
    };
    if let Err(why) = replace_lost_range(partition, range, may_give_up).await {
        known.retry_at = Instant::now() + began.elapsed() * RETRY_PAUSE_FACTOR;
        tracing::warn!(
            partition = %tp, %range, why,
            "corrupt records without another copy could not be replaced by empty batches yet; trying again"
        );
    }
}

/// Writes empty batches and transaction markers in the place of a corrupt range. Does nothing unless `may_give_up`, both
/// before and after the log is searched for the markers, which can take minutes.
async fn replace_lost_range(
    partition: &Arc<Partition>,
    range: CorruptRange,
    may_give_up: impl Fn() -> bool,
) -> Result<(), String> {
    let Some(job) = may_give_up().then(|| partition.begin_give_up(range)).flatten() else { return Ok(()) };
    let result = async { job?.run().await }.await;
    if !may_give_up() {
        return Ok(());
    }
    if let Err(GiveUpError::OtherCorruption(found)) = &result {
        tracing::warn!(
            partition = %partition.tp(), %range, ?found,
            "a second read found other corrupt offsets, or none; only those are given up"
        );
        return partition.correct_corruption(range, found).map_err(|error| error.to_string());
    }
    let replacement = result.map_err(|error| error.to_string())?;
    reach::mark(Mark::CorruptRecordsGivenUp);
    let range = write_range(partition, range, replacement.batches).await?;
    tracing::error!(
        partition = %partition.tp(), %range,
        "these records are corrupt, and no replica has another copy: they are lost, and replaced by empty batches"
    );
    for producer in replacement.without_marker {
        tracing::error!(
            partition = %partition.tp(), %range, %producer,
            "no offset is left for a commit marker of this producer: unless a later corrupt range gets one, replicas \
             may disagree on the outcome of its transaction"
        );
    }
    for (producer, first_offset) in replacement.aborted_in_doubt {
        tracing::error!(
            partition = %partition.tp(), %range, %producer, %first_offset,
            "the outcome of this transaction is lost with the corrupt records: its records before them count as aborted"
        );
    }
    Ok(())
}

/// Repairs a corrupt range, or the first part of it, with records from the leader.
async fn heal_from_leader(
    context: &FollowerContext,
    partition: &Arc<Partition>,
    range: CorruptRange,
    leader: BrokerId,
    leader_epoch: LeaderEpoch,
) -> Result<(), String> {
    let batches = fetch_range(context, partition, range, leader, leader_epoch).await?;
    let range = write_range(partition, range, batches).await?;
    tracing::info!(partition = %partition.tp(), %range, %leader, "fetched corrupt records again from the leader");
    Ok(())
}

/// Writes `batches` in the place of a corrupt range. Returns the part of the range that they have replaced.
async fn write_range(
    partition: &Arc<Partition>,
    range: CorruptRange,
    batches: Vec<Batch>,
) -> Result<CorruptRange, String> {
    let _files = partition.lock_files().await;
    let job = partition.begin_heal(range).map_err(|error| error.to_string())?;
    match job.run(batches).await {
        Ok(healed) => {
            let replaced = healed.range();
            if partition.finish_heal(healed) { Ok(replaced) } else { Err("the log was truncated meanwhile".to_owned()) }
        }
        Err(error) => {
            partition.abandon_heal();
            if let HealError::BeginsEarlier { range, at } = error {
                partition.note_corruption(CorruptRange { start: at, end: range.start });
            }
            Err(error.to_string())
        }
    }
}

/// Fetches the records of a corrupt range from the leader. May return only the first of them.
async fn fetch_range(
    context: &FollowerContext,
    partition: &Partition,
    range: CorruptRange,
    leader: BrokerId,
    leader_epoch: LeaderEpoch,
) -> Result<Vec<Batch>, String> {
    let image = context.partitions.image();
    let broker = image.broker(leader).ok_or("the metadata does not say where the leader listens")?;
    let channel = context.peers.channel(&broker.internal_endpoint);
    let mut client = DataClient::new(channel).max_decoding_message_size(MESSAGE_SIZE_MAX);
    let tp = partition.tp();
    let request = v1::FetchRequest {
        request_id: 1,
        max_wait_ms: 0,
        max_bytes: BYTES_AT_ONCE,
        partitions: vec![v1::FetchPartition {
            topic_id: topic_id_bytes(tp.topic),
            partition: tp.partition.get(),
            fetch_offset: range.start.get(),
            leader_epoch: leader_epoch.get(),
            last_fetched_epoch: LeaderEpoch::NONE.get(),
            max_bytes: BYTES_AT_ONCE,
            no_redirect: true,
        }],
        to_log_end: true,
        ..v1::FetchRequest::default()
    };
    let response = async {
        let mut responses = client.fetch(tokio_stream::once(request)).await?.into_inner();
        responses.message().await
    };
    let response = tokio::time::timeout(CALL_TIMEOUT, response).await.map_err(|_| "the leader does not respond")?;
    let response = response.map_err(|status| status.to_string())?.ok_or("the leader ended the stream")?;
    let result = response.partitions.into_iter().next();
    if let Some(error) = response.error.or_else(|| result.as_ref().and_then(|result| result.error.clone())) {
        return Err(error.message);
    }
    let records = result.map(|result| result.records).unwrap_or_default();
    let batches = split_prefix(records).map_err(|error| error.to_string())?;
    if batches.is_empty() { Err("the leader has none of these records".to_owned()) } else { Ok(batches) }
}
