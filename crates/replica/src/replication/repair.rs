//! Repairs corrupt records on this broker's disks (T43). It fetches them from another replica, one range after the
//! other.
//!
//! The corrupt records were synced once. They are fetched again, and written to their old place. If this broker leads a
//! partition that is corrupt here, the controllers have been told, and choose another leader. If they can't, all
//! replicas repair each other, and a range that none of them has does not hold up the later ones.
//!
//! The fetch does not stop at the leader's high watermark. A leader that has restarted may know an old one, and can't
//! advance it until a follower is repaired and has joined the ISR. This is safe because a batch is written only if it
//! has the leader epoch that this log knows for its offset, and then it is the batch that was there (KIP-101).
//!
//! A compacted log takes only the very bytes that it has lost. If a peer has others, the replica is reported as
//! [unrepairable](highwater_metadata::Availability::Unrepairable), and the controllers let it fetch a new log.
//!
//! A leader's corrupt records may be missing or corrupt on all other replicas too. Nobody can read past them. If the
//! topic's policy allows to lose records in an unclean election, the leader replaces just those offsets by empty
//! batches, and logs it ([`RepairHandle::has_only_copy`]).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use highwater_limits::LogLimiter;
use highwater_record::{Batch, split_prefix};
use highwater_storage::{CorruptRange, DiscardError};
use highwater_types::reach::{self, Mark};
use highwater_types::{BrokerId, LeaderEpoch, Offset, TopicPartition};
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior};

use super::context::FollowerContext;
use super::peer_read::{PeerRead, read_peer};
use crate::partition::{RepairHandle, RepairPlan};

const LOOK_PERIOD: Duration = Duration::from_secs(1);
/// After a failed attempt to discard a range or to salvage a segment, the next one waits this many times as long as the
/// attempt took.
const RETRY_PAUSE_FACTOR: u32 = 10;

/// Repairs corruption until the broker stops.
pub(super) async fn run(context: Arc<FollowerContext>) {
    let (sender, receiver) = watch::channel(BTreeSet::new());
    futures::future::join(find_unusable(&context, sender), repair_unusable(&context, receiver)).await;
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

async fn repair_unusable(context: &FollowerContext, mut published: watch::Receiver<BTreeSet<TopicPartition>>) {
    let mut noted = BTreeMap::new();
    let mut salvage_at = BTreeMap::new();
    let salvage_warnings = LogLimiter::every(Duration::from_secs(60));
    while published.changed().await.is_ok() {
        let unusable = published.borrow_and_update().clone();
        noted.retain(|tp, _| unusable.contains(tp));
        salvage_at.retain(|_, at| *at > Instant::now());
        for &tp in &unusable {
            let Ok(partition) = context.partitions.find(tp) else { continue };
            let partition = partition.repair_handle();
            let began = Instant::now();
            if !salvage_at.contains_key(&tp)
                && let Err(error) = partition.salvage().await
            {
                salvage_at.insert(tp, Instant::now() + began.elapsed() * RETRY_PAUSE_FACTOR);
                if let Some(suppressed) = salvage_warnings.admit() {
                    tracing::warn!(
                        partition = %tp, %error, suppressed, "an unreadable segment is not repaired yet; retrying"
                    );
                }
            }
            let unrepaired = repair_from_peers(context, &partition).await;
            if !repair_from_tier(context, &partition).await {
                discard_lost_range(&partition, unrepaired, &mut noted).await;
            }
        }
    }
}

/// Repairs corrupt records with those in the bucket. Returns whether the bucket should have the first range
/// that is still corrupt, so that it must not be discarded.
async fn repair_from_tier(context: &FollowerContext, partition: &RepairHandle) -> bool {
    while let Some((range, tier)) = partition.corruption_in_tier() {
        let Some(tiering) = context.partitions.tiering() else { return true };
        let repair = async {
            let read = tokio::time::timeout(LOOK_PERIOD, tiering.reader.read(&tier, range.start, usize::MAX)).await;
            let read = read.map_err(|_| "the bucket has not responded yet")?.map_err(|error| error.to_string())?;
            let batches = split_prefix(read.batches).map_err(|error| error.to_string())?;
            write_fetched(context, partition, range, batches).await
        };
        let tp = partition.tp();
        match repair.await {
            Ok(range) => tracing::info!(partition = %tp, %range, "fetched corrupt records again from the bucket"),
            Err(why) => {
                tracing::warn!(partition = %tp, %range, why, "corrupt records are not repaired from the bucket yet");
                return true;
            }
        }
        reach::mark(Mark::RepairedFromTier);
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

/// Replaces a corrupt range of a leader by empty batches, once every follower has shown that it has no intact copy.
async fn discard_lost_range(
    partition: &RepairHandle,
    unrepaired: Option<Unrepaired>,
    noted: &mut BTreeMap<TopicPartition, NotedCorruption>,
) {
    let tp = partition.tp();
    let Some((range, epoch, now)) = partition.corruption_to_discard() else {
        noted.remove(&tp);
        return;
    };
    let began = Instant::now();
    let known = match noted.get_mut(&tp) {
        Some(known) if (known.start, known.epoch) == (range.start, epoch) => known,
        _ => {
            tracing::warn!(
                partition = %tp, %range,
                "these records are corrupt on the leader, and are discarded if no other replica has them. The leader \
                 waits while another replica's data directory is missing, and a single replica waits for brokers that \
                 held the partition earlier. If no such copy exists, set unclean.leader.election to proactive, and \
                 remove brokers that are permanently gone"
            );
            noted.insert(tp, NotedCorruption { start: range.start, epoch, since: now, retry_at: began });
            return;
        }
    };
    if began < known.retry_at {
        return;
    }
    let since = known.since;
    let unrepaired = unrepaired.filter(|unrepaired| (unrepaired.range, unrepaired.leader_epoch) == (range, epoch));
    let (lacking, end) =
        unrepaired.map_or((Vec::new(), range.end), |unrepaired| (unrepaired.lacking, unrepaired.lacking_to));
    let may_discard = || {
        let is_allowed = partition.corruption_to_discard().is_some_and(|(first, ..)| first == range);
        is_allowed && partition.has_only_copy(range, epoch, since, &lacking)
    };
    if let Err(why) = replace_lost_range(partition, range, end, may_discard).await {
        known.retry_at = Instant::now() + began.elapsed() * RETRY_PAUSE_FACTOR;
        tracing::warn!(
            partition = %tp, %range, why,
            "corrupt records without another copy could not be replaced by empty batches yet; trying again"
        );
    }
}

/// Writes empty batches and transaction markers in the place of a corrupt range, up to `end`. Does nothing unless
/// `may_discard`, both before and after the log is searched for the markers, which can take minutes.
async fn replace_lost_range(
    partition: &RepairHandle,
    range: CorruptRange,
    end: Offset,
    may_discard: impl Fn() -> bool,
) -> Result<(), String> {
    let Some(job) = may_discard().then(|| partition.begin_discard(range)).flatten() else { return Ok(()) };
    let result = async { job?.run().await }.await;
    if !may_discard() {
        return Ok(());
    }
    if let Err(DiscardError::OtherCorruption(found)) = &result {
        tracing::warn!(
            partition = %partition.tp(), %range, ?found,
            "a second read found other corrupt offsets, or none; only those are discarded"
        );
        return partition.correct_corruption(range, found).map_err(|error| error.to_string());
    }
    let replacement = result.map_err(|error| error.to_string())?;
    reach::mark(Mark::CorruptRecordsDiscarded);
    let batches = replacement.batches_before(end);
    let range = partition.write_range(range, |job| job.run(batches)).await?;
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
            "the outcome of this transaction is lost with the corrupt records: its earlier records are treated as \
             aborted"
        );
    }
    Ok(())
}

/// A corrupt range that no peer could repair.
struct Unrepaired {
    range: CorruptRange,
    leader_epoch: LeaderEpoch,
    /// The peers that have responded that the offsets from the range's start to `lacking_to` are corrupt or deleted.
    lacking: Vec<BrokerId>,
    lacking_to: Offset,
    /// The reason for each peer.
    reasons: Vec<String>,
}

/// Repairs all corrupt ranges that other replicas have. Returns the first one that is left.
async fn repair_from_peers(context: &FollowerContext, partition: &RepairHandle) -> Option<Unrepaired> {
    let mut first = None;
    let mut after = Offset::ZERO;
    let mut failed = BTreeSet::new();
    while let Some(plan) = partition.next_corruption_to_repair(after) {
        let Err(unrepaired) = repair_range(context, partition, &plan, &mut failed).await else { continue };
        after = plan.range.end;
        first.get_or_insert(unrepaired);
        if !plan.is_last_resort {
            break;
        }
    }
    if let Some(Unrepaired { range, reasons, .. }) = first.as_ref().filter(|first| !first.reasons.is_empty()) {
        tracing::warn!(
            partition = %partition.tp(), %range, why = reasons.join("; "),
            "corrupt records could not be repaired yet; trying again"
        );
    }
    first
}

/// Repairs a corrupt range, or the first part of it, from the first peer that can. Skips the peers that have `failed`
/// to respond, and adds to them, so that a dead one costs one timeout and not one for each range.
async fn repair_range(
    context: &FollowerContext,
    partition: &RepairHandle,
    plan: &RepairPlan,
    failed: &mut BTreeSet<BrokerId>,
) -> Result<(), Unrepaired> {
    let RepairPlan { range, leader_epoch, .. } = *plan;
    let tp = partition.tp();
    let mut unrepaired =
        Unrepaired { range, leader_epoch, lacking: Vec::new(), lacking_to: range.end, reasons: Vec::new() };
    for &peer in &plan.peers {
        if failed.contains(&peer) || !context.partitions.image().is_unfenced(peer) {
            continue;
        }
        let why = match read_peer(context, tp, (peer, leader_epoch), range.start, 0).await {
            Ok(PeerRead::Batches(batches)) => match write_fetched(context, partition, range, batches).await {
                Ok(range) => {
                    tracing::info!(
                        partition = %tp, %range, %peer,
                        "fetched corrupt records again from another replica"
                    );
                    return Ok(());
                }
                Err(why) => why,
            },
            Ok(PeerRead::Corrupt { end } | PeerRead::Deleted { start: end }) => {
                unrepaired.lacking.push(peer);
                unrepaired.lacking_to = unrepaired.lacking_to.min(end);
                format!("its records up to offset {end} are corrupt or deleted")
            }
            Ok(PeerRead::End) => "it has none of these records".to_owned(),
            Err(why) => {
                failed.insert(peer);
                why
            }
        };
        unrepaired.reasons.push(format!("broker {peer}: {why}"));
    }
    Err(unrepaired)
}

/// Replaces a corrupt range by batches from a peer or the bucket. Returns the part of the range that they replace.
async fn write_fetched(
    context: &FollowerContext,
    partition: &RepairHandle,
    range: CorruptRange,
    batches: Vec<Batch>,
) -> Result<CorruptRange, String> {
    // The topic may have become a compacted one since this broker's metadata.
    if batches.iter().any(|batch| batch.header().lacks_records()) && !context.partitions.confirm_metadata().await {
        return Err("the controllers can't confirm the topic's cleanup.policy".to_owned());
    }
    partition.write_range(range, |job| job.run_from_peer(batches)).await
}
