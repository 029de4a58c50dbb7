//! Offsets in transactions, and the workload in which two producers commit those of the same partitions.

use std::sync::Arc;
use std::time::Duration;

use highwater_types::Offset;
use tokio::time::{Instant, sleep};

use super::App;
use crate::history::{CommitId, Event, PartitionName, ProgressSignal, ReportedResult};
use crate::kafka::consumer::Position;
use crate::kafka::consumer::reactions::Api;
use crate::kafka::group::{Coordinator, Failure, Identity, Offsets};
use crate::kafka::producer::{GroupMetadata, OffsetToCommit, Producer};
use crate::workloads::Fallible;

/// The backoff of the producers. A call that takes less has not sent a request again after losing its response.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// The committed numbers lie beyond the end of the log. Without a leader epoch, a topic that was created again would
/// reject them as positions in its predecessor.
const NEWEST_EPOCH: i32 = i32::MAX;

/// Offsets that were sent to an open transaction.
pub(super) struct SentOffsets {
    commit: CommitId,
    is_accepted: bool,
    /// When the call returned; `None` if one of its requests may still arrive.
    written: Option<Duration>,
}

/// One of the two applications that commit offsets.
struct Committer {
    id: String,
    producer: Option<Producer>,
}

impl App {
    pub(super) async fn send_offsets(
        &self,
        producer: &Producer,
        commit: CommitId,
        offsets: &Offsets,
        by: Identity,
    ) -> SentOffsets {
        let offsets = offsets.iter().map(|(partition, at)| OffsetToCommit {
            partition: PartitionName::new(&self.name, partition.unsigned_abs()),
            offset: Offset::new(at.offset),
            leader_epoch: at.epoch,
        });
        let Identity { member_id, generation, instance_id } = by;
        let group = GroupMetadata { group: self.name.to_string(), generation, member_id, instance_id };
        let began = Instant::now();
        let is_accepted = producer.send_offsets_to_transaction(&offsets.collect::<Vec<_>>(), &group).await.is_ok();
        SentOffsets { commit, is_accepted, written: (began.elapsed() < RETRY_BACKOFF).then(|| self.history().now()) }
    }

    /// Ends the transaction, and records what became of its offsets. Returns whether it was committed.
    pub(super) async fn end_with_offsets(&self, producer: &Producer, sent: SentOffsets, commit: bool) -> bool {
        let result = match producer.end(commit && sent.is_accepted).await.0 {
            // A request that arrives late can become a part of the producer's next transaction (KIP-890).
            ReportedResult::Aborted if sent.written.is_none() => ReportedResult::Unknown,
            result => result,
        };
        self.history().record(Event::CommitEnded { commit: sent.commit, result, written: sent.written });
        result == ReportedResult::Committed
    }

    /// Lets the transactions of two producers overlap, and then watches the offsets for up to eight seconds, in which
    /// the coordinator may compact its log and restart.
    pub(super) async fn offsets(&self) -> Fallible<()> {
        let observer = self.observer();
        let [mut first, mut second] =
            [1, 2].map(|slot| Committer { id: format!("{}-{slot}", self.name), producer: None });
        let load = async {
            while !self.is_stopping() {
                tokio::join!(biased; self.commit_once(&observer, &mut first), self.commit_once(&observer, &mut second));
                let until = Instant::now() + if self.one_in(5) { self.millis(0..8_000) } else { Duration::ZERO };
                while self.pause(self.pace()).await {
                    self.watch(&observer).await;
                    if Instant::now() >= until {
                        break;
                    }
                }
            }
        };
        let probe = async {
            self.stopped().await;
            let mut last = Committer { id: format!("{}-probe", self.name), producer: None };
            let committed = async {
                while !self.commit_once(&observer, &mut last).await {}
                while self.watch(&observer).await.is_none() {
                    sleep(self.pace()).await;
                }
                Ok(())
            };
            self.show(ProgressSignal::Consumed { group: Arc::clone(&self.name) }, committed).await
        };
        tokio::join!(biased; load, probe).1
    }

    /// Commits an offset that no other commit has, for all partitions but the last. Returns whether that succeeded.
    async fn commit_once(&self, observer: &Coordinator, committer: &mut Committer) -> bool {
        if committer.producer.is_none() {
            committer.producer = self.transactional_producer(self.flavor(), &committer.id).await;
        }
        let Some(producer) = &committer.producer else { return false };
        sleep(self.millis(0..100)).await;
        let mut is_committed = false;
        if producer.begin().is_ok() {
            let number = self.number();
            let at = Position { offset: number.into(), epoch: NEWEST_EPOCH };
            let offsets = (0..(self.partitions().end - 1).max(1)).map(|partition| (partition, at)).collect();
            let commit = observer.record_commit(number.into(), false, &offsets);
            let sent = self.send_offsets(producer, commit, &offsets, Identity::nobody()).await;
            sleep(self.millis(0..300)).await;
            is_committed = self.end_with_offsets(producer, sent, !self.one_in(5)).await;
        }
        if producer.error().is_some() {
            producer.record_fatal_error(self.history(), &committer.id, &self.name);
            committer.producer = None;
        }
        is_committed
    }

    /// Fetches the offsets. A coordinator that was replaced may still respond with old ones. So the observer first
    /// commits an offset of the last partition, which only the current coordinator can store.
    async fn watch(&self, observer: &Coordinator) -> Option<Offsets> {
        let since = self.history().now();
        let number = self.number();
        let barrier = [(self.partitions().end - 1, Position { offset: number.into(), epoch: NEWEST_EPOCH })].into();
        match observer.commit(number.into(), &Identity::nobody(), &barrier).await {
            Ok(()) => return self.fetch_offsets(observer, since).await,
            Err(Failure::Error(error)) => _ = observer.react(Api::OffsetCommit, error),
            Err(Failure::NoResponse) => {}
        }
        None
    }
}
