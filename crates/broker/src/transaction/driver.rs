//! Has the markers of a transaction written to all its partitions.
//!
//! The result of the transaction is decided and committed at this point. So the driver repeats its requests until
//! every partition has its marker, or until another broker coordinates the transaction.
//!
//! The leaders of partitions may change in the meantime. So the driver works in rounds, and looks up the leaders in
//! the newest metadata for each of them. A leader that has the marker already responds with success.
//!
//! Example: a transaction has written to partitions 0, 1 and 2.
//! 1. Broker 1 leads partitions 0 and 2, and writes both markers. Broker 2 leads partition 1 and does not respond.
//! 2. Broker 3 is elected for partition 1. In the next round, the driver asks broker 3. If broker 2 had written the
//!    marker, and broker 3 has a copy of it, the second marker ends nothing.
//!
//! A partition that the metadata lacks was deleted, and needs no marker. It can't be a partition that this broker
//! does not know yet. The coordinator adds only partitions to a transaction that its metadata has. A new coordinator
//! has at least the metadata of its own election, which is newer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use highwater_coordination::ProducerIdentity;
use highwater_env::Entropy;
use highwater_limits::Backoff;
use highwater_metadata::ClusterImage;
use highwater_proto::internal::transaction_markers_client::TransactionMarkersClient;
use highwater_proto::internal::{MarkerPartition, TransactionMarker, WriteMarkersRequest};
use highwater_proto::{request_error, topic_id_bytes};
use highwater_record::TransactionResult;
use highwater_replica::Partitions;
use highwater_transport::Peers;
use highwater_types::mutation::{self, Mutation};
use highwater_types::{BrokerId, ErrorCode, LeaderEpoch, PartitionId, RequestError, TopicId, TopicPartition};

pub(super) const RETRY_PAUSE_FIRST: Duration = Duration::from_millis(20);
pub(super) const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);
/// The time within which a leader must append and commit the markers. After that, the driver looks for a new leader.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// The markers that end one transaction, one for each partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Markers {
    /// The producer id, and the epoch that the markers have.
    pub producer: ProducerIdentity,
    pub result: TransactionResult,
    /// The leader epoch of the coordinator's partition. Leaders reject markers of an earlier coordinator.
    pub coordinator_epoch: LeaderEpoch,
    /// Grows with each transaction that this broker ends, so that leaders recognize a late retry.
    pub sequence: u64,
    pub partitions: Vec<TopicPartition>,
    /// The producer keeps its epoch for its next transaction, as
    /// [`Action::WriteMarkers`](highwater_coordination::transaction::Action::WriteMarkers) describes.
    pub keeps_epoch: bool,
}

/// The broker that a partition's marker must be sent to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MarkerTarget {
    Leader(BrokerId),
    /// The partition has no leader at the moment.
    NoLeader,
    /// The partition needs no marker.
    Deleted,
}

/// The response from a leader: a result for each partition, or the reason why there is no response.
pub type WriteResults = Result<Vec<(TopicPartition, Result<(), RequestError>)>, RequestError>;

/// The driver's access to the leaders of partitions. Tests replace it.
pub trait Leaders: Send + Sync {
    /// Looks up the leader of a partition in the newest metadata.
    fn marker_target(&self, tp: TopicPartition) -> MarkerTarget;
    /// Asks a leader to write markers to the partitions in `to`. Returns once they are committed.
    fn write<'a>(
        &'a self,
        leader: BrokerId,
        markers: &'a Markers,
        to: Vec<TopicPartition>,
    ) -> BoxFuture<'a, WriteResults>;
}

/// Has the markers written, and passes the partitions that have theirs to `report`. Returns true when all partitions
/// are reported. Returns false earlier if `report` does, because the coordinator's shard was discarded, or if a leader
/// knows a newer coordinator. The future can be dropped at any time: the next coordinator asks for all markers again.
pub async fn write_markers(
    leaders: Arc<dyn Leaders>,
    entropy: Arc<dyn Entropy>,
    markers: Markers,
    mut report: impl FnMut(Vec<TopicPartition>) -> BoxFuture<'static, bool>,
) -> bool {
    let mut left: BTreeSet<TopicPartition> = markers.partitions.iter().copied().collect();
    let mut pause = Backoff::with_half_jitter(RETRY_PAUSE_FIRST, RETRY_PAUSE_MAX);
    loop {
        let Round { done, failed } = write_round(&*leaders, &markers, &left).await;
        if let Some((tp, error)) = &failed {
            if error.code == ErrorCode::TransactionCoordinatorFenced {
                tracing::info!(
                    %tp,
                    error = error.message,
                    "a newer coordinator writes this transaction's markers; giving up"
                );
                return false;
            }
            tracing::debug!(%tp, error = error.message, "a transaction marker could not be written; trying again");
        }
        if !done.is_empty() {
            done.iter().for_each(|tp| {
                left.remove(tp);
            });
            pause.reset();
            if !report(done).await {
                return false;
            }
        }
        if left.is_empty() {
            return true;
        }
        tokio::time::sleep(pause.next(&*entropy)).await;
    }
}

/// The result of asking each leader once.
struct Round {
    /// The partitions that have their markers, or need none.
    done: Vec<TopicPartition>,
    /// One of the partitions that have no marker yet, and why. An error that shows a newer coordinator takes
    /// precedence.
    failed: Option<(TopicPartition, RequestError)>,
}

/// Asks the leaders of all partitions in `left` at the same time.
async fn write_round(leaders: &dyn Leaders, markers: &Markers, left: &BTreeSet<TopicPartition>) -> Round {
    let mut round = Round { done: Vec::new(), failed: None };
    let mut by_leader: BTreeMap<BrokerId, Vec<TopicPartition>> = BTreeMap::new();
    for tp in left {
        let is_last = markers.partitions.len() > 1 && markers.partitions.last() == Some(tp);
        match leaders.marker_target(*tp) {
            _ if is_last && mutation::is_on(Mutation::MarkerForgotten) => round.done.push(*tp),
            MarkerTarget::Leader(leader) => by_leader.entry(leader).or_default().push(*tp),
            MarkerTarget::NoLeader => {
                let error = RequestError::new(ErrorCode::LeaderNotAvailable, "the partition has no leader now");
                round.failed = Some((*tp, error));
            }
            MarkerTarget::Deleted => round.done.push(*tp),
        }
    }
    let asked = by_leader.into_iter().map(|(leader, to)| async move {
        let first = to.first().copied();
        (first, to.clone(), leaders.write(leader, markers, to).await)
    });
    for (first, to, written) in join_all(asked).await {
        let results = match written {
            Ok(results) => results,
            Err(error) => {
                round.note_failure(first, error);
                continue;
            }
        };
        for (tp, result) in results {
            match result {
                Ok(()) if to.contains(&tp) => round.done.push(tp),
                // The leader has responded for a partition that it was not asked for.
                Ok(()) => {}
                Err(error) => round.note_failure(Some(tp), error),
            }
        }
    }
    round
}

impl Round {
    /// Keeps the more important of two errors.
    fn note_failure(&mut self, tp: Option<TopicPartition>, error: RequestError) {
        let is_fenced = |error: &RequestError| error.code == ErrorCode::TransactionCoordinatorFenced;
        let keep = self.failed.as_ref().is_some_and(|(_, before)| is_fenced(before) || !is_fenced(&error));
        if let (Some(tp), false) = (tp, keep) {
            self.failed = Some((tp, error));
        }
    }
}

/// Reaches the leaders over gRPC. This broker may be one of them.
pub struct ClusterLeaders {
    partitions: Arc<Partitions>,
    peers: Peers,
}

impl ClusterLeaders {
    pub fn new(partitions: Arc<Partitions>, peers: Peers) -> Self {
        Self { partitions, peers }
    }

    async fn ask(&self, leader: BrokerId, markers: &Markers, to: &[TopicPartition]) -> WriteResults {
        let image = self.partitions.image();
        let Some(broker) = image.broker(leader) else {
            return Err(RequestError::new(ErrorCode::UnknownBroker, format!("broker {leader} is not in the metadata")));
        };
        let mut client = TransactionMarkersClient::new(self.peers.channel(&broker.internal_endpoint));
        let request = WriteMarkersRequest { markers: vec![to_wire(markers, to, &image)] };
        let call = super::until_replaced(&self.partitions, leader, to, client.write_markers(request));
        let asked = tokio::time::timeout(WRITE_TIMEOUT, call).await;
        let response = match asked {
            Ok(Ok(response)) => response.into_inner(),
            Ok(Err(status)) => return Err(request_error(&status)),
            Err(_) => {
                let message = format!("broker {leader} did not respond within {WRITE_TIMEOUT:?}");
                return Err(RequestError::new(ErrorCode::RequestTimedOut, message));
            }
        };
        let written = response.markers.into_iter().filter(|one| one.producer_id == markers.producer.id.get());
        Ok(written
            .filter_map(|one| {
                let tp = TopicPartition::new(TopicId::from_slice(&one.topic_id)?, PartitionId::new(one.partition));
                Some((tp, one.error.map_or(Ok(()), |error| Err(error.into()))))
            })
            .collect())
    }
}

impl Leaders for ClusterLeaders {
    fn marker_target(&self, tp: TopicPartition) -> MarkerTarget {
        match self.partitions.image().partition(tp) {
            None => MarkerTarget::Deleted,
            Some(state) => state.leader().map_or(MarkerTarget::NoLeader, MarkerTarget::Leader),
        }
    }

    fn write<'a>(
        &'a self,
        leader: BrokerId,
        markers: &'a Markers,
        to: Vec<TopicPartition>,
    ) -> BoxFuture<'a, WriteResults> {
        Box::pin(async move { self.ask(leader, markers, &to).await })
    }
}

fn to_wire(markers: &Markers, to: &[TopicPartition], image: &ClusterImage) -> TransactionMarker {
    let partitions = to.iter().filter_map(|tp| {
        let leader_epoch = image.partition(*tp)?.leader_epoch.get();
        Some(MarkerPartition { topic_id: topic_id_bytes(tp.topic), partition: tp.partition.get(), leader_epoch })
    });
    TransactionMarker {
        producer_id: markers.producer.id.get(),
        producer_epoch: markers.producer.epoch.get().into(),
        commit: markers.result == TransactionResult::Commit,
        coordinator_epoch: markers.coordinator_epoch.get(),
        keeps_epoch: markers.keeps_epoch,
        sequence: markers.sequence,
        partitions: partitions.collect(),
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use highwater_env::SeededEntropy;
    use highwater_types::{ProducerEpoch, ProducerId};

    use super::*;

    fn tp(n: u32) -> TopicPartition {
        TopicPartition::new(TopicId::from_u128(1), PartitionId::new(n))
    }

    fn markers() -> Markers {
        Markers {
            producer: ProducerIdentity { id: ProducerId::new(7), epoch: ProducerEpoch::new(3) },
            result: TransactionResult::Commit,
            coordinator_epoch: LeaderEpoch::new(5),
            sequence: 1,
            partitions: vec![tp(0), tp(1), tp(2)],
            keeps_epoch: false,
        }
    }

    /// Leaders that respond as the test says.
    #[derive(Default)]
    struct ScriptedLeaders {
        /// The targets of each partition, one for each round. The last one stays.
        targets: Mutex<BTreeMap<TopicPartition, Vec<MarkerTarget>>>,
        /// The responses from each broker, one for each request. After those it responds with success.
        responses: Mutex<BTreeMap<BrokerId, Vec<Result<(), ErrorCode>>>>,
        asked: Mutex<Vec<(BrokerId, Vec<TopicPartition>)>>,
    }

    impl Leaders for ScriptedLeaders {
        fn marker_target(&self, tp: TopicPartition) -> MarkerTarget {
            let mut targets = self.targets.lock();
            let rounds = targets.get_mut(&tp).expect("a partition of the transaction");
            if rounds.len() > 1 { rounds.remove(0) } else { rounds[0] }
        }

        fn write<'a>(
            &'a self,
            leader: BrokerId,
            _: &'a Markers,
            to: Vec<TopicPartition>,
        ) -> BoxFuture<'a, WriteResults> {
            self.asked.lock().push((leader, to.clone()));
            let mut responses = self.responses.lock();
            let response =
                responses.get_mut(&leader).filter(|left| !left.is_empty()).map_or(Ok(()), |left| left.remove(0));
            Box::pin(async move {
                let each = |tp| (tp, response.map_err(|code| RequestError::new(code, "scripted")));
                match response {
                    Err(ErrorCode::Unavailable) => Err(RequestError::new(ErrorCode::Unavailable, "scripted")),
                    _ => Ok(to.into_iter().map(each).collect()),
                }
            })
        }
    }

    fn scripted(targets: [&[MarkerTarget]; 3], responses: &[(u32, &[Result<(), ErrorCode>])]) -> Arc<ScriptedLeaders> {
        Arc::new(ScriptedLeaders {
            targets: Mutex::new((0..).map(tp).zip(targets.map(<[MarkerTarget]>::to_vec)).collect()),
            responses: Mutex::new(
                responses.iter().map(|(id, responses)| (BrokerId::new(*id), responses.to_vec())).collect(),
            ),
            asked: Mutex::default(),
        })
    }

    const fn led_by(id: u32) -> MarkerTarget {
        MarkerTarget::Leader(BrokerId::new(id))
    }

    /// Runs the driver, and returns its reports. The coordinator's shard is discarded after `accepted_max` of them.
    async fn reports(leaders: &Arc<ScriptedLeaders>, accepted_max: usize) -> Vec<Vec<TopicPartition>> {
        let reports = Arc::new(Mutex::new(Vec::new()));
        let received = Arc::clone(&reports);
        let report = move |done| {
            let mut reports = received.lock();
            reports.push(done);
            let goes_on = reports.len() < accepted_max;
            Box::pin(std::future::ready(goes_on)) as BoxFuture<'static, bool>
        };
        let entropy = Arc::new(SeededEntropy::new(1));
        let leaders: Arc<dyn Leaders> = leaders.clone();
        tokio::spawn(write_markers(leaders, entropy, markers(), report)).await.unwrap();
        let reports = reports.lock();
        reports.clone()
    }

    #[tokio::test(start_paused = true)]
    async fn each_leader_is_asked_once_for_all_its_partitions() {
        let leaders = scripted([&[led_by(1)], &[led_by(2)], &[led_by(1)]], &[]);
        assert_eq!(reports(&leaders, usize::MAX).await, [vec![tp(0), tp(2), tp(1)]]);
        let asked = leaders.asked.lock();
        assert_eq!(*asked, [(BrokerId::new(1), vec![tp(0), tp(2)]), (BrokerId::new(2), vec![tp(1)])]);
    }

    #[tokio::test(start_paused = true)]
    async fn markers_are_sent_to_new_leaders_until_all_are_written_and_only_once_after_success() {
        let rejected = Err(ErrorCode::NotLeader);
        let gone = Err(ErrorCode::Unavailable);
        let leaders = scripted(
            [&[led_by(1)], &[led_by(2), MarkerTarget::NoLeader, led_by(3)], &[led_by(2), led_by(3), led_by(3)]],
            &[(2, &[rejected]), (3, &[gone, Ok(())])],
        );
        assert_eq!(reports(&leaders, usize::MAX).await, [vec![tp(0)], vec![tp(1), tp(2)]]);
        let asked: Vec<_> = leaders.asked.lock().iter().map(|(broker, _)| broker.get()).collect();
        assert_eq!(asked, [1, 2, 3, 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn deleted_partitions_need_no_marker() {
        let leaders =
            scripted([&[MarkerTarget::Deleted], &[MarkerTarget::NoLeader, MarkerTarget::Deleted], &[led_by(1)]], &[]);
        assert_eq!(reports(&leaders, usize::MAX).await, [vec![tp(0), tp(2)], vec![tp(1)]]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_driver_stops_if_its_coordinator_is_fenced_or_discarded() {
        let fenced = Err(ErrorCode::TransactionCoordinatorFenced);
        let leaders = scripted([&[led_by(1)], &[MarkerTarget::NoLeader], &[led_by(2)]], &[(1, &[fenced])]);
        assert!(reports(&leaders, usize::MAX).await.is_empty());
        let leaders = scripted([&[led_by(1)], &[MarkerTarget::NoLeader], &[MarkerTarget::NoLeader]], &[]);
        assert_eq!(reports(&leaders, 1).await, [vec![tp(0)]]);
    }
}
