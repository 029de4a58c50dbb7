//! A broker's calls to the bucket for tiered partitions. `docs/internals/tier.md` has the design.
//!
//! Each tiered partition that the broker leads has one task (`task`), which ends with the leader epoch. The decisions
//! that need the partition's lock are in `partition::tier`, behind a `TierHandle`.

mod claims;
mod deletion;
mod prepare;
mod replace;
mod retention;
mod scrub;
mod search;
mod task;
#[cfg(test)]
mod tests;
mod upload;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use highwater_env::Entropy;
use highwater_limits::{KeyedLogLimiter, Pacer};
use highwater_metadata::{TierCommit, TierObject};
use highwater_metrics::Counter;
use highwater_settings::TierSettings;
use highwater_tier::{Bucket, Footer, TierReader};
use highwater_types::{LeaderEpoch, Offset, RequestError, TopicId, TopicPartition};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc, oneshot};

pub use self::claims::claim_flag_key;
pub(crate) use self::task::run;

/// The uploads of one broker at the same time. Each has one part of 8 MiB in memory.
const UPLOADS_MAX: usize = 4;
/// The listings and deletions of one broker at the same time.
const CALLS_MAX: usize = 16;
/// A failure of the store concerns all partitions, so each kind of failure is logged once in this time.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// The bucket of a broker, with all that its partitions share.
pub struct Tiering {
    pub bucket: Arc<dyn Bucket>,
    pub reader: TierReader,
    pub settings: TierSettings,
    pub metrics: TierMetrics,
    /// Partitions get these permits in the order in which they have asked.
    uploads: Semaphore,
    calls: Semaphore,
    /// The scrubbers of all partitions read one after the other, so that they share one rate.
    scrubs: tokio::sync::Mutex<Pacer>,
    /// Numbers the attempts to upload an object.
    attempts: AtomicU64,
    entropy: Arc<dyn Entropy>,
    warnings: KeyedLogLimiter,
    /// The result of the last listing of each topic's claims.
    claims: Mutex<BTreeMap<TopicId, Option<claims::ForeignClaim>>>,
    holds_deletions: AtomicBool,
    /// The offsets up to which partitions upload without waiting for their intervals.
    flushes: Mutex<BTreeMap<TopicPartition, Offset>>,
}

/// The traffic of a broker's tiers since its start.
#[derive(Default)]
pub struct TierMetrics {
    pub uploads: Counter,
    pub uploaded_bytes: Counter,
    pub upload_failures: Counter,
    /// The bytes of records from the bucket that fetches have got.
    pub read_bytes: Counter,
    pub read_failures: Counter,
    pub deleted_objects: Counter,
    pub scrubbed_bytes: Counter,
    /// The lost objects whose records were uploaded again.
    pub replaced_objects: Counter,
    /// The lost objects that the scrubber could not replace.
    pub unrepaired_objects: Counter,
}

/// A change of a tier, for the controller.
pub struct TierProposal {
    pub commit: TierCommit,
    /// Gets whether the controller has accepted the change, once the partitions have applied the metadata with that
    /// decision. After an error, the outcome is unknown.
    pub outcome: oneshot::Sender<Result<bool, RequestError>>,
}

pub(crate) type TierProposals = mpsc::UnboundedSender<TierProposal>;

impl Tiering {
    pub fn new(bucket: Arc<dyn Bucket>, settings: TierSettings, entropy: Arc<dyn Entropy>) -> Arc<Self> {
        Arc::new(Self {
            reader: TierReader::new(Arc::clone(&bucket), settings.cache_bytes),
            bucket,
            settings,
            metrics: TierMetrics::default(),
            uploads: Semaphore::new(UPLOADS_MAX),
            calls: Semaphore::new(CALLS_MAX),
            scrubs: tokio::sync::Mutex::default(),
            attempts: AtomicU64::new(0),
            entropy,
            warnings: KeyedLogLimiter::new(WARNING_INTERVAL, 16),
            claims: Mutex::default(),
            holds_deletions: AtomicBool::new(false),
            flushes: Mutex::default(),
        })
    }

    /// Makes the upload of a tiered partition's records before `end` due.
    pub fn request_flush(&self, tp: TopicPartition, end: Offset) {
        self.flushes.lock().insert(tp, end);
    }

    /// Returns whether a flush waits for a partition that is in the bucket up to `uploaded`.
    pub(crate) fn is_flush_pending(&self, tp: TopicPartition, uploaded: Offset) -> bool {
        let mut flushes = self.flushes.lock();
        let is_pending = flushes.get(&tp).is_some_and(|end| uploaded < *end);
        if !is_pending {
            flushes.remove(&tp);
        }
        is_pending
    }
}

/// Describes the object with this footer as the newest one of a tier.
pub fn tier_object(footer: &Footer) -> TierObject {
    let object = footer.object();
    TierObject {
        key: object.key.to_string(),
        bytes: object.bytes,
        end: footer.end(),
        last_epoch: footer.epochs().latest().unwrap_or(LeaderEpoch::NONE),
        max_timestamp: footer.max_timestamp(),
        uploaded_at: footer.uploaded_at(),
    }
}
