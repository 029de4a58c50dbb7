//! Consumers' fetch requests for several partitions, whichever protocol they arrive by.
//!
//! The partitions of a request are a [`FetchSet`], which the protocol keeps for the consumer's next request. So a
//! request reads only the partitions that have changed. [`RecordRequests::poll`] decides whether it has to wait.
//!
//! Records in the cache are passed on without a copy. Records in files are read after the attempt, without any lock
//! ([`RecordRequests::respond`]). A response takes a share of `limits.unsent_bytes_max` until it is sent.

mod fetch_set;
mod long_poll;
mod respond;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use highwater_replica::partition::{CaughtUp, FetchFrom, NearbyBrokers, PartitionError, PartitionRead, ReadBounds};
use highwater_security::Operation;
use highwater_storage::{AbortedTransaction, ReadPlan};
use highwater_transport::{ConnectionMemory, ResponseShare};
use highwater_types::{BrokerId, IsolationLevel, LeaderEpoch, Offset, TopicPartition};

use crate::access::Caller;
use crate::records::RecordRequests;
pub use fetch_set::{FetchSet, UNWATCHED_WAIT_MAX};

/// A fetch request, without its partitions.
#[derive(Debug, Clone)]
pub struct FetchRequest {
    /// Identifies the request to its caller. It also selects the partition that is read first.
    pub token: u64,
    pub caller: Caller,
    /// The longest time for which the caller may wait for `min_bytes`.
    pub max_wait: Duration,
    /// The number of bytes that are enough to respond to the request before `max_wait` has passed.
    pub min_bytes: usize,
    /// The largest size of all records in the response. The first batch is returned even if it is larger.
    pub max_bytes: usize,
    /// A first batch that is larger than this and than `max_bytes` is [withheld](FetchReply::withheld_bytes).
    pub first_batch_bytes_max: usize,
    /// The location of the consumer. `None`: only the leaders of the partitions serve it.
    pub reader: Option<Reader>,
    /// The response also has the high watermark and log start of partitions without new records, unless they are idle.
    pub with_empty: bool,
    /// See [`ReadBounds::to_log_end`].
    pub to_log_end: bool,
}

/// A consumer that may read from followers in its rack (KIP-392).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reader {
    pub rack: String,
    /// Any number that the consumer keeps. [`NearbyBrokers::spread`] describes its use.
    pub spread: u64,
}

/// The result of looking at partitions once.
#[derive(Default)]
pub struct Attempt {
    /// Partitions with records, with an error, with a pending download, or with another replica that the consumer
    /// should read from. With [`FetchRequest::with_empty`], partitions without records too.
    pub found: Vec<(FetchFrom, Result<PartitionRead, PartitionError>)>,
    /// The response can be sent now. Otherwise the request may wait for more records.
    is_enough: bool,
    /// Some of the records are in files. [`RecordRequests::respond`] reads them.
    pub needs_read: bool,
    /// The most bytes that are read from files, as far as batches fit into the limits of the request. Records in the
    /// cache do not count.
    pub file_bytes_max: usize,
    /// The part of them that is [replayed](ReadPlan::is_replay). Only that part waits for the read budget.
    replayed_bytes_max: Option<usize>,
    /// The size of the records that were found in the cache.
    cached_bytes: usize,
    /// The most bytes that the consumer takes, also as one batch.
    accepted_bytes: usize,
}

/// The response to a fetch request.
#[derive(Debug)]
pub struct FetchReply {
    pub partitions: Vec<FetchedPartition>,
    /// The memory of the records. The protocol keeps this, or a share of its own, until they are sent.
    pub share: ResponseShare,
    /// The size of a batch that was left out because of [`FetchRequest::first_batch_bytes_max`], or 0.
    pub withheld_bytes: usize,
}

/// The response for one partition.
#[derive(Debug)]
pub struct FetchedPartition {
    pub partition: TopicPartition,
    /// The offset that the request has asked for.
    pub offset: Offset,
    pub result: Result<Fetched, PartitionError>,
}

/// The records of one partition, and its positions at the time of the attempt.
#[derive(Debug)]
pub struct Fetched {
    pub high_watermark: Offset,
    pub last_stable: Offset,
    /// The aborted transactions among the records, as in [`PartitionRead::aborted`].
    pub aborted: Vec<AbortedTransaction>,
    pub log_start: Offset,
    pub leader_epoch: LeaderEpoch,
    /// Whole batches. The first one may begin with records before the requested offset, which the consumer skips.
    pub records: Vec<Bytes>,
    /// Another replica that the consumer should read from, as in [`PartitionRead::preferred`].
    pub preferred: Option<BrokerId>,
}

impl RecordRequests {
    /// Looks at each of `partitions` once, in their order, and keeps no state.
    pub fn fetch(&self, request: &FetchRequest, partitions: &[FetchFrom]) -> Attempt {
        self.attempt(request, self.nearby_brokers(request).as_ref(), partitions, |index, bounds| {
            let from = &partitions[index];
            self.partitions.find(from.partition)?.fetch(from, bounds, None)
        })
    }

    /// Does the work of [`fetch`](Self::fetch). `read` gets an index in `partitions`, and the limits of that read.
    fn attempt(
        &self,
        request: &FetchRequest,
        nearby: Option<&NearbyBrokers>,
        partitions: &[FetchFrom],
        mut read: impl FnMut(usize, ReadBounds<'_>) -> Result<PartitionRead, PartitionError>,
    ) -> Attempt {
        let found = Vec::with_capacity(if request.with_empty { partitions.len() } else { 0 });
        let mut attempt = Attempt { found, accepted_bytes: request.accepted_bytes(), ..Attempt::default() };
        let mut available = 0;
        let mut bytes_left = request.max_bytes;
        let mut permissions = self.access.topics(&request.caller, Operation::Read);
        for (index, from) in partitions.iter().enumerate() {
            let nothing_yet = attempt.cached_bytes == 0 && !attempt.needs_read;
            if bytes_left == 0 && !nothing_yet && !request.with_empty {
                break;
            }
            let max_bytes = from.max_bytes.min(bytes_left);
            let bounds = ReadBounds { max_bytes, at_least_one: nothing_yet, nearby, to_log_end: request.to_log_end };
            let allowed = permissions.check(from.partition.topic).map_err(PartitionError::NotAuthorized);
            let read = allowed.and_then(|()| read(index, bounds));
            let read = read.map(|read| if bytes_left == 0 && !nothing_yet { read.without_records() } else { read });
            match &read {
                Err(_) | Ok(PartitionRead { preferred: Some(_), .. }) => attempt.is_enough = true,
                Ok(read) => {
                    available = available_bytes(from, bounds, read).saturating_add(available);
                    attempt.is_enough |= available >= request.min_bytes.max(1);
                    match read.records.cached_bytes() {
                        // The positions tell a consumer that waits for the bucket that it is not at the end.
                        Some(0) if !request.with_empty && !read.awaits_download() => continue,
                        Some(found) => {
                            attempt.cached_bytes += found;
                            bytes_left = bytes_left.saturating_sub(found);
                        }
                        None => {
                            attempt.needs_read = true;
                            attempt.file_bytes_max += max_bytes;
                            if read.records.is_replay() {
                                *attempt.replayed_bytes_max.get_or_insert(0) += max_bytes;
                            }
                            bytes_left = bytes_left.saturating_sub(max_bytes);
                        }
                    }
                }
            }
            attempt.found.push((*from, read));
        }
        attempt
    }

    /// Returns the brokers in the consumer's rack, if it has stated one.
    fn nearby_brokers(&self, request: &FetchRequest) -> Option<NearbyBrokers> {
        let reader = request.reader.as_ref()?;
        let image = self.partitions.image();
        let brokers = image.brokers.values().filter(|broker| broker.rack.as_deref() == Some(&*reader.rack));
        Some(NearbyBrokers { brokers: brokers.map(|broker| broker.id).collect(), spread: reader.spread })
    }
}

/// Returns the bytes that a read counts toward [`FetchRequest::min_bytes`].
///
/// A partition with more records than fit counts with its whole limit, as in Kafka: whole batches seldom add up to it,
/// and waiting would add nothing. Records in files are always enough, because their size is known only after the read.
fn available_bytes(from: &FetchFrom, bounds: ReadBounds<'_>, read: &PartitionRead) -> usize {
    let Some(found) = read.records.cached_bytes() else { return usize::MAX };
    if read.is_from_tier {
        // A fetch gets one block from the bucket, so waiting would add nothing.
        return if found > 0 { usize::MAX } else { 0 };
    }
    let readable_below = match from.isolation {
        IsolationLevel::ReadUncommitted => read.high_watermark,
        IsolationLevel::ReadCommitted => read.last_stable,
    };
    let has_more = (found > 0 || !bounds.at_least_one) && read.records.records_end().max(from.offset) < readable_below;
    if has_more { found.max(bounds.max_bytes) } else { found }
}

impl FetchRequest {
    fn accepted_bytes(&self) -> usize {
        self.first_batch_bytes_max.max(self.max_bytes)
    }
}

impl From<CaughtUp> for Fetched {
    fn from(CaughtUp { high_watermark, last_stable, log_start, leader_epoch }: CaughtUp) -> Self {
        let aborted = Vec::new();
        let records = Vec::new();
        Self { high_watermark, last_stable, aborted, log_start, leader_epoch, records, preferred: None }
    }
}

impl FetchReply {
    fn new(partitions: Vec<FetchedPartition>, mut share: ResponseShare) -> Self {
        let fetched = partitions.iter().filter_map(|partition| partition.result.as_ref().ok());
        share.set_bytes(fetched.flat_map(|fetched| &fetched.records).map(Bytes::len).sum());
        Self { partitions, share, withheld_bytes: 0 }
    }
}

impl Attempt {
    /// Returns the response, if no records are in files and `memory` has room. Otherwise returns the attempt, for
    /// [`RecordRequests::respond`].
    pub fn try_into_response(self, memory: &Arc<ConnectionMemory>) -> Result<FetchReply, Self> {
        let is_complete = !self.needs_read && self.cached_bytes <= self.accepted_bytes;
        let share = if is_complete { memory.try_reserve(self.cached_bytes) } else { None };
        match share {
            Some(share) => Ok(self.into_response(share)),
            None => Err(self),
        }
    }

    fn partitions(&self) -> Vec<FetchFrom> {
        self.found.iter().map(|(from, _)| *from).collect()
    }

    /// Returns the response of an attempt that found no records in files ([`needs_read`](Self::needs_read) is false).
    fn into_response(self, share: ResponseShare) -> FetchReply {
        let fetched = |read: PartitionRead| Fetched {
            high_watermark: read.high_watermark,
            last_stable: read.last_stable,
            aborted: read.aborted,
            log_start: read.log_start,
            leader_epoch: read.leader_epoch,
            preferred: read.preferred,
            records: match read.records {
                ReadPlan::Cached(pieces) => pieces,
                _ => Vec::new(),
            },
        };
        let response = |(from, read): (FetchFrom, Result<PartitionRead, PartitionError>)| FetchedPartition {
            partition: from.partition,
            offset: from.offset,
            result: read.map(fetched),
        };
        FetchReply::new(self.found.into_iter().map(response).collect(), share)
    }
}
