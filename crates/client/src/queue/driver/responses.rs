//! Handles the responses of leaders, and the ends of their sessions.

use std::collections::BTreeSet;
use std::time::Duration;

use highwater_proto::{PartitionKey as _, v1};
use highwater_types::{BrokerId, ErrorCode, LeaderEpoch, Offset, TopicPartition};
use tokio::time::Instant;
use v1::share_response::Result as Response;

use crate::error::is_access_denial;
use crate::queue::acquired::{self, Lock};
use crate::queue::driver::{Driver, FETCH_WAIT_MAX, FETCH_WAIT_MIN};
use crate::queue::partition::Arrival;
use crate::queue::session::{SentAcks, SentFetch};
use crate::queue::turns::IDLE_PAUSE;
use crate::{AdminError, ConsumeError};

impl Driver {
    pub(super) fn on_response(&mut self, broker: BrokerId, response: Result<v1::ShareResponse, v1::Error>) {
        let now = Instant::now();
        let response = match response {
            Ok(response) => response,
            Err(error) => return self.end_session(broker, error, now),
        };
        let Some(leader) = self.leaders.get_mut(&broker) else { return };
        let Some(session) = &mut leader.session else { return };
        let id = response.request_id;
        match response.result {
            Some(Response::Acknowledged(outcomes)) => {
                if let Some(sent) = session.acks.remove(&id) {
                    self.on_acknowledged(id, sent, &outcomes.partitions, now);
                }
            }
            Some(Response::Fetched(fetched)) => {
                let Some(sent) = session.fetch.take_if(|fetch| fetch.id == id) else { return };
                leader.is_busy = fetched.withheld_bytes > 0
                    || fetched.partitions.iter().any(|partition| !partition.acquired.is_empty());
                leader.paused_until = (!leader.is_busy && sent.turn.wait.is_zero()).then(|| now + IDLE_PAUSE);
                let number = session.number;
                let lock_duration = Duration::from_millis(response.lock_duration_ms.into());
                self.on_fetched(&sent, number, lock_duration, fetched, now);
            }
            Some(Response::Error(error)) => {
                // A fetch can fail after the acknowledgements of its request were applied.
                if session.acks.get(&id).is_some_and(|sent| sent.is_whole_request)
                    && let Some(sent) = session.acks.remove(&id)
                {
                    self.reject_acks(sent, &v1::Error { retriable: !is_fatal(&error), ..error.clone() });
                }
                self.end_session(broker, error, now);
            }
            None => {}
        }
    }

    fn on_acknowledged(&mut self, request: u64, sent: SentAcks, outcomes: &[v1::PartitionOutcome], now: Instant) {
        for (index, (key, entry)) in sent.entries.into_iter().enumerate() {
            let Some(partition) = self.partitions.get_mut(&key) else { continue };
            let outcome = outcomes.get(index).filter(|outcome| outcome.topic_partition().is_ok_and(|of| of == key));
            match outcome.map(|outcome| &outcome.error) {
                Some(None) => {
                    partition.on_success();
                    partition.on_confirmed(entry, request, sent.sent_at, now);
                }
                Some(Some(error)) => {
                    partition.on_rejected(entry, error);
                    if error.retriable {
                        self.back_off(key, error, now);
                    }
                }
                None => {
                    let message = "the leader's response does not have the partition";
                    partition.on_rejected(entry, &v1::Error::new(ErrorCode::Internal, message));
                }
            }
        }
    }

    fn on_fetched(
        &mut self,
        sent: &SentFetch,
        session: u64,
        duration: Duration,
        fetched: v1::ShareFetched,
        now: Instant,
    ) {
        self.fetch_wait = (duration / 10).clamp(FETCH_WAIT_MIN, FETCH_WAIT_MAX);
        let mut failed = BTreeSet::new();
        for mut response in fetched.partitions {
            let Ok(key) = response.topic_partition() else { continue };
            if let Some(error) = response.error.take() {
                failed.insert(key);
                self.on_fetch_rejected(key, &error, now);
            } else if let Some(first) = response.acquired.first() {
                let common = Lock {
                    partition: key,
                    offset: Offset::new(first.first_offset),
                    fetch: sent.id,
                    session,
                    leader_epoch: LeaderEpoch::new(response.leader_epoch),
                    delivery_count: 0,
                    requested_at: sent.sent_at,
                    duration,
                };
                self.add_records(response, common, now);
            }
        }
        for key in &sent.partitions {
            let Some(partition) = self.partitions.get_mut(key) else { continue };
            partition.end_fetch();
            if !failed.contains(key) {
                partition.on_success();
            }
        }
    }

    /// Passes the records of one partition to the application. `common` has the offset of the first one.
    fn add_records(&mut self, response: v1::AcquiredPartition, common: Lock, now: Instant) {
        let Some(partition) = self.partitions.get_mut(&common.partition) else { return };
        let (memory, limit_bytes) = (&self.client.read_memory, self.config.decompressed_bytes_max);
        let mut records = match acquired::decode(response, &partition.topic, common, memory, limit_bytes) {
            Ok(records) => records,
            Err(source) => {
                let topic = partition.topic.to_string();
                let partition = common.partition.partition;
                return self.exchange.fail(ConsumeError::CorruptBatch {
                    topic,
                    partition,
                    position: common.offset,
                    source,
                });
            }
        };
        let mut replaced = BTreeSet::new();
        records.retain(|acquired| {
            let arrival = partition.add_lock(&acquired.lock, now);
            if arrival == Arrival::Replaces {
                replaced.insert(acquired.lock.offset);
            }
            arrival != Arrival::Discarded
        });
        if !replaced.is_empty() {
            let removed = self.exchange.remove_records(common.partition, &replaced);
            self.on_records_withdrawn(removed);
        }
        self.undecided += records.len();
        self.credit = self.credit.map(|credit| credit.saturating_sub(records.len() as u64));
        self.exchange.add_records(records);
    }

    fn on_fetch_rejected(&mut self, key: TopicPartition, error: &v1::Error, now: Instant) {
        self.back_off(key, error, now);
        if let Some(partition) = self.partitions.get(&key).filter(|_| is_fatal(error)) {
            let topic = partition.topic.to_string();
            let code = error.error_code();
            let message = error.message.clone();
            self.exchange.fail(ConsumeError::Rejected { topic, partition: key.partition, code, message });
        }
    }

    /// Drops the stream to a broker. The acknowledgements in flight are sent again in the next session, unless the
    /// error is fatal.
    pub(super) fn end_session(&mut self, broker: BrokerId, error: v1::Error, now: Instant) {
        tracing::debug!(%broker, error = error.message, "a share session has ended");
        let error = v1::Error { retriable: !is_fatal(&error), outcome_unknown: true, ..error };
        if !error.retriable {
            let group = self.config.group_id.clone();
            let code = error.error_code();
            let message = error.message.clone();
            self.exchange.fail(ConsumeError::Group { group, code, message });
        }
        let leader = self.leaders.entry(broker).or_default();
        leader.is_busy = false;
        if let Some(session) = leader.session.take() {
            for key in session.fetch.iter().flat_map(|fetch| &fetch.partitions) {
                if let Some(partition) = self.partitions.get_mut(key) {
                    partition.end_fetch();
                }
            }
            session.acks.into_values().for_each(|sent| self.reject_acks(sent, &error));
        }
        let led = self.partitions.iter().filter(|(_, partition)| partition.leader() == Some(broker));
        for key in led.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.back_off(key, &error, now);
        }
    }

    fn reject_acks(&mut self, sent: SentAcks, error: &v1::Error) {
        for (key, entry) in sent.entries {
            if let Some(partition) = self.partitions.get_mut(&key) {
                partition.on_rejected(entry, error);
            }
        }
    }

    /// Pauses a partition after an error, looks for its leader, and logs a warning if the errors last.
    fn back_off(&mut self, key: TopicPartition, error: &v1::Error, now: Instant) {
        let Some(partition) = self.partitions.get_mut(&key) else { return };
        let (failing_since, is_metadata_suspect) = partition.back_off(error, now, &*self.client.env.entropy);
        let what = format!("work on {}-{} for queue {:?}", partition.topic, key.partition, self.config.group_id);
        let rejection = AdminError::from_wire(what, error);
        // A broker reports a failed download once. Fetches succeed without records while it tries again.
        if matches!(rejection.code, ErrorCode::StorageOffline | ErrorCode::CorruptData) {
            self.client.rejection_log.warn(&rejection);
        } else {
            self.client.rejection_log.record(failing_since, &rejection);
        }
        self.client.apply_leader_hint(key, error);
        if is_metadata_suspect {
            self.client.suspect_metadata();
        }
    }
}

/// Returns whether a fetch would fail in the same way in any session and at any leader.
fn is_fatal(error: &v1::Error) -> bool {
    let code = error.error_code();
    is_access_denial(code)
        || matches!(code, ErrorCode::InvalidRequest | ErrorCode::InvalidGroupId | ErrorCode::Unsupported)
}
