//! Drives a shard as the broker does: with one log, a high watermark, and effects that wait until their records are
//! committed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use highwater_record::TransactionResult;
use highwater_types::{
    LeaderEpoch, Offset, PartitionId, ProducerEpoch, ProducerId, TimestampMs, TopicId, TopicPartition, TransactionalId,
};

use super::super::state::Transaction;
use super::super::{Action, Error, Request, Response, TransactionConfig, TransactionShard};
use crate::compacted_log::InMemoryLog;
use crate::{CoordinatorRecord, Effects, Now, ProducerIdentity, RequestId, Shard, Topics};

pub type Reply = Result<Response, Error>;

type Outgoing = (Vec<(RequestId, Reply)>, Vec<Action>);

/// A succession of coordinators on the same log.
pub struct Coordinator {
    pub shard: TransactionShard,
    pub epoch: LeaderEpoch,
    pub log: Vec<CoordinatorRecord>,
    committed: usize,
    /// Effects, with the log end offset that must be committed before they are released.
    held_effects: VecDeque<(usize, Outgoing)>,
    pub now: Now,
    /// The settings of the next coordinator: see [`Self::crash`].
    pub config: TransactionConfig,
    requests_sent: u64,
    fresh: i64,
    /// Responses that clients have received. They survive a crash; a request that a crash left pending has none.
    pub replies: BTreeMap<RequestId, Reply>,
    /// Requests to which the shard has not responded yet.
    pub waiting: BTreeSet<RequestId>,
    /// Actions that the current coordinator has asked for.
    pub actions: Vec<Action>,
}

impl Coordinator {
    pub fn new() -> Self {
        Self::with_log(Vec::new())
    }

    pub fn with_log(log: Vec<CoordinatorRecord>) -> Self {
        let config = TransactionConfig::default();
        let mut this = Self {
            shard: TransactionShard::new(config.clone()),
            epoch: LeaderEpoch::new(4),
            committed: log.len(),
            log,
            held_effects: VecDeque::new(),
            now: Now::new(Duration::from_secs(10), TimestampMs::new(1_000_000)),
            config,
            requests_sent: 0,
            fresh: 1000,
            replies: BTreeMap::new(),
            waiting: BTreeSet::new(),
            actions: Vec::new(),
        };
        this.load();
        this
    }

    pub fn fresh_producer_id(&mut self) -> ProducerId {
        self.fresh += 1;
        ProducerId::new(self.fresh)
    }

    /// Has the shard handle the request, and appends its records. They are committed by [`Self::commit`].
    pub fn request(&mut self, request: Request) -> RequestId {
        self.requests_sent += 1;
        let request_id = RequestId(self.requests_sent);
        let effects = self.shard.handle(self.now, request_id, request);
        let others: Vec<_> =
            effects.replies.iter().map(|(request_id, _)| *request_id).filter(|&it| it != request_id).collect();
        assert!(effects.replies.len() <= others.len() + 1, "{request_id:?} has two responses");
        if effects.replies.len() == others.len() {
            self.waiting.insert(request_id);
        }
        self.apply(effects);
        request_id
    }

    /// Sends the request, commits its records, and returns the response.
    pub fn ask(&mut self, request: Request) -> Reply {
        let request_id = self.request(request);
        self.commit();
        self.replies[&request_id].clone()
    }

    pub fn commit(&mut self) {
        self.committed = self.log.len();
        while self.held_effects.front().is_some_and(|(end, _)| *end <= self.committed) {
            let (_, (replies, actions)) = self.held_effects.pop_front().unwrap();
            for (request_id, reply) in replies {
                assert!(self.replies.insert(request_id, reply).is_none(), "{request_id:?} gets two responses");
            }
            self.actions.extend(actions);
        }
    }

    /// Replaces the coordinator. Of the records that were not committed, the first `survive` are in the log of the new
    /// one.
    pub fn crash(&mut self, survive: usize) {
        self.log.truncate(self.committed.saturating_add(survive).min(self.log.len()));
        self.committed = self.log.len();
        self.held_effects.clear();
        self.actions.clear();
        self.waiting.clear();
        self.epoch = self.epoch.next();
        self.load();
        self.commit();
    }

    pub fn advance(&mut self, by: Duration) {
        self.now.elapsed += by;
        self.now.wall = TimestampMs::new(self.now.wall.get() + by.as_millis() as i64);
        while self.shard.next_timer().is_some_and(|at| at <= self.now.elapsed) {
            let effects = self.shard.on_time(self.now);
            self.apply(effects);
        }
    }

    fn load(&mut self) {
        self.shard = self.replayed();
        let effects = self.shard.loaded(self.now, self.epoch, &Topics::default());
        self.apply(effects);
    }

    fn replayed(&self) -> TransactionShard {
        let mut shard = TransactionShard::new(self.config.clone());
        for (offset, record) in self.log.iter().enumerate() {
            shard.replay(Offset::new(offset as i64), None, record).unwrap();
        }
        shard
    }

    fn apply(&mut self, effects: Effects<Response, Error, Action>) {
        for (request_id, _) in &effects.replies {
            self.waiting.remove(request_id);
        }
        for record in effects.write.into_iter().flat_map(|write| write.records) {
            self.shard.replay(Offset::new(self.log.len() as i64), None, &record).unwrap();
            self.log.push(record);
        }
        assert_eq!(
            self.shard.transactions(),
            self.replayed().transactions(),
            "the live state differs from the replayed state"
        );
        let log = InMemoryLog::from_records(&self.log);
        let mut compacted = TransactionShard::new(self.config.clone());
        log.compacted(log.end()).replay(&mut compacted);
        assert_eq!(
            self.shard.transactions(),
            compacted.transactions(),
            "the live state differs from that of the compacted log"
        );
        self.held_effects.push_back((self.log.len(), (effects.replies, effects.actions)));
    }

    pub fn transaction(&self, id: &TransactionalId) -> &Transaction {
        &self.shard.transactions()[id]
    }

    // Each of the following methods sends one kind of request and commits its records.

    pub fn init(&mut self, id: &TransactionalId, current: Option<ProducerIdentity>) -> Reply {
        let request = self.init_request(id, current);
        self.ask(request)
    }

    pub fn producer(&mut self, id: &TransactionalId, current: Option<ProducerIdentity>) -> ProducerIdentity {
        match self.init(id, current) {
            Ok(Response::Producer(producer)) => producer,
            other => panic!("{other:?}"),
        }
    }

    pub fn init_request(&mut self, id: &TransactionalId, current: Option<ProducerIdentity>) -> Request {
        Request::InitProducerId {
            transactional_id: id.clone(),
            timeout_ms: 60_000,
            current,
            fresh: self.fresh_producer_id(),
        }
    }

    pub fn add(&mut self, id: &TransactionalId, producer: ProducerIdentity, partitions: &[TopicPartition]) -> Reply {
        self.ask(add_request(id, producer, partitions))
    }

    pub fn end(&mut self, id: &TransactionalId, producer: ProducerIdentity, result: TransactionResult) -> Reply {
        let request = self.end_request(id, producer, result);
        self.ask(request)
    }

    pub fn ended(
        &mut self,
        id: &TransactionalId,
        producer: ProducerIdentity,
        result: TransactionResult,
    ) -> ProducerIdentity {
        match self.end(id, producer, result) {
            Ok(Response::Ended { next }) => next,
            other => panic!("{other:?}"),
        }
    }

    pub fn end_request(
        &mut self,
        id: &TransactionalId,
        producer: ProducerIdentity,
        result: TransactionResult,
    ) -> Request {
        let fresh = self.fresh_producer_id();
        Request::EndTransaction {
            transactional_id: id.clone(),
            producer,
            result,
            fresh,
            keeps_epoch: false,
            connection: None,
        }
    }

    /// Reports all markers that the current coordinator has asked for, and clears the actions.
    pub fn complete(&mut self) {
        for action in std::mem::take(&mut self.actions) {
            let Action::WriteMarkers { transactional_id, producer, partitions, .. } = action;
            assert_eq!(
                self.ask(Request::MarkersWritten { transactional_id, producer, partitions }),
                Ok(Response::MarkersRecorded)
            );
        }
    }
}

pub fn add_request(id: &TransactionalId, producer: ProducerIdentity, partitions: &[TopicPartition]) -> Request {
    Request::AddPartitions {
        transactional_id: id.clone(),
        producer,
        partitions: partitions.to_vec(),
        verify_only: false,
        connection: None,
    }
}

pub fn id(name: &str) -> TransactionalId {
    TransactionalId::new(name).unwrap()
}

pub fn partition(n: u32) -> TopicPartition {
    TopicPartition::new(TopicId::from_u128(u128::from(n / 2) + 1), PartitionId::new(n % 2))
}

pub fn identity(id: i64, epoch: i16) -> ProducerIdentity {
    ProducerIdentity { id: ProducerId::new(id), epoch: ProducerEpoch::new(epoch) }
}
