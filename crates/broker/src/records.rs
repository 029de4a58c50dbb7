//! The requests that write and read records, for every protocol. [`produce`](crate::produce) and
//! [`fetch`](crate::fetch) have the two large ones.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use highwater_limits::{FairBytes, FairLimiter};
use highwater_replica::partition::{Partition, PartitionError};
use highwater_replica::{Partitions, Tracer};
use highwater_security::{Operation, ShareOwner};
use highwater_settings::Limits;
use highwater_transport::Budget;
use highwater_types::TopicPartition;
use tokio::sync::Semaphore;

use crate::access::{AccessControl, Caller};

/// Checks what a caller may do, and passes its requests for records to the partitions.
pub struct RecordRequests {
    /// Limits the bytes of produce requests that were received and have no response yet. The protocols take the shares.
    pub produce_budget: Budget,
    pub(crate) partitions: Arc<Partitions>,
    pub(crate) access: Arc<AccessControl>,
    /// `None`: no request is traced.
    pub(crate) tracer: Option<Arc<Tracer>>,
    /// Limits the bytes of old records that are being read from files.
    pub(crate) read_budget: Budget,
    /// `limits.large_batch_bytes_max`.
    pub(crate) large_batch_memory: FairBytes<ShareOwner>,
    pub(crate) decompressed_bytes_max: usize,
    /// Gives out the turn to check a batch that decompresses to a large size. Only one is checked at a time, whatever
    /// clients send (T47). Each user has at most one batch in the queue.
    pub(crate) large_batches: FairLimiter<ShareOwner>,
    /// Limits the partitions in the fetch sets that all connections and streams keep between requests.
    pub(crate) kept_partitions: Arc<Semaphore>,
    kept_partitions_max: usize,
    /// The number of partitions in the fetch sessions of Kafka's protocol, which have the same limit again.
    pub session_partitions: Arc<AtomicUsize>,
    /// The number of fetch streams and Kafka connections so far.
    readers: AtomicU64,
}

impl RecordRequests {
    pub(crate) fn new(
        partitions: Arc<Partitions>,
        access: Arc<AccessControl>,
        tracer: Option<Arc<Tracer>>,
        read_budget: Budget,
        limits: &Limits,
    ) -> Self {
        Self {
            produce_budget: Budget::new(limits.produce_bytes_max),
            partitions,
            access,
            tracer,
            read_budget,
            large_batch_memory: FairBytes::new(limits.large_batch_bytes_max),
            decompressed_bytes_max: limits.decompressed_bytes_max,
            large_batches: FairLimiter::new(1, 1),
            kept_partitions: Arc::new(Semaphore::new(limits.fetch_partitions_max)),
            kept_partitions_max: limits.fetch_partitions_max,
            session_partitions: Arc::default(),
            readers: AtomicU64::new(0),
        }
    }

    /// Returns the number of partitions that this broker keeps for the next fetches of consumers.
    pub(crate) fn count_kept_partitions(&self) -> usize {
        let in_sets = self.kept_partitions_max - self.kept_partitions.available_permits();
        in_sets + self.session_partitions.load(Ordering::Relaxed)
    }

    /// Returns whether slow requests are traced.
    pub fn is_traced(&self) -> bool {
        self.tracer.is_some()
    }

    /// Returns the number of a new fetch stream or Kafka connection, which spreads consumers over the replicas near
    /// them ([`Reader::spread`](crate::fetch::Reader::spread)).
    pub fn next_reader(&self) -> u64 {
        self.readers.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns a partition whose topic the caller may describe.
    pub fn find_described(&self, caller: &Caller, tp: TopicPartition) -> Result<Arc<Partition>, PartitionError> {
        self.access.topics(caller, Operation::Describe).check(tp.topic).map_err(PartitionError::NotAuthorized)?;
        self.partitions.find(tp)
    }
}
