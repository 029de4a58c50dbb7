//! The call `Read`: returns records from given positions on, without a group.

mod token;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use highwater_client::{
    BoundedRead, Client, ConsumeError, Consumer, ConsumerConfig, ConsumerRecord, LeaderEpoch, OffsetToCommit,
    Operation, PartitionId, PollLimit, Position, StartAt, TopicId,
};
use highwater_proto::v1;
use highwater_security::QuotaKey;
use tokio::time::{Instant, timeout};

use crate::GatewayLimits;
use crate::caller::Caller;
use crate::error::{IntoError as _, invalid};
use crate::read::token::ReadPosition;
use crate::responses::HEARTBEAT_INTERVAL;
use crate::session_memory::SessionCharge;
use crate::stalls::StallReporter;
use crate::wire;

/// A poll waits this long for records, before the end of the read is checked.
pub(crate) const POLL_WAIT: Duration = Duration::from_millis(250);

/// A `Read` call that is under way.
pub(crate) struct Reading {
    caller: Caller,
    consumer: Consumer,
    memory: Arc<SessionCharge>,
    topic: String,
    /// `None` if the call follows the topic.
    bounds: Option<BoundedRead>,
    /// The position after the records that were returned.
    position: ReadPosition,
    /// The partitions in which the consumer has passed records beyond the bounds.
    overrun: BTreeSet<PartitionId>,
    heartbeat_at: Instant,
    /// `None` unless the client has asked for reports.
    stalls: Option<StallReporter>,
    /// The number of records that may still be returned.
    left: usize,
    response_bytes: usize,
    has_responded: bool,
}

impl Reading {
    /// Starts the call of a client that may read the topic. Looks up all positions first, so that a wrong one is
    /// reported immediately.
    pub async fn open(
        client: &Client,
        caller: Caller,
        memory: Arc<SessionCharge>,
        request: v1::ReadRequest,
        limits: &GatewayLimits,
    ) -> Result<Self, v1::Error> {
        let isolation = wire::parse_isolation(request.isolation_level)?;
        let resumed = ReadPosition::from_token(&request.resume_token)?;
        let starts = parse_starts(&request, resumed.as_ref())?;
        memory.cover_stream(match &starts {
            StartPositions::Some(starts) => starts.len(),
            StartPositions::All(_) | StartPositions::Resumed(_) => {
                client.metadata().topic(&request.topic).map_or(0, |topic| topic.partitions.len())
            }
        })?;
        let mut consumer = client.consumer(consumer_config(limits).isolation(isolation));
        let assigned = match &starts {
            StartPositions::All(at) => consumer.assign_topic(&request.topic, *at).await,
            StartPositions::Resumed(starts) => consumer.resume_topic(&request.topic, starts).await,
            StartPositions::Some(starts) => {
                let starts: Vec<_> = starts.iter().map(|(id, at)| (request.topic.clone(), *id, *at)).collect();
                consumer.assign(starts).await
            }
        };
        // The assignment may have failed because the topic is another one. That error says more.
        let topic_id = client.metadata().topic(&request.topic).map(|topic| topic.id);
        topic_id.map_or(Ok(()), |topic_id| check_topic_id(topic_id, &request, resumed.as_ref()))?;
        assigned.map_err(|error| error.into_error())?;
        let partitions: Vec<_> = consumer.assignment().into_iter().map(|(_, partition)| partition).collect();
        let mut bounds = None;
        if !request.follow {
            bounds = Some(BoundedRead::begin(&consumer).await.map_err(|error| error.into_error())?);
        }
        // If the topic was deleted just now, the first poll reports that.
        let topic_id = topic_id.unwrap_or(TopicId::NIL);
        Ok(Self {
            caller,
            consumer,
            memory,
            topic: request.topic,
            bounds,
            position: ReadPosition {
                topic_id,
                positions: BTreeMap::new(),
                unresolved: BTreeSet::from_iter(partitions),
            },
            overrun: BTreeSet::new(),
            // A client that follows needs a token before the first record.
            heartbeat_at: Instant::now() + if request.follow { Duration::ZERO } else { HEARTBEAT_INTERVAL },
            stalls: request.report_stalls.then(StallReporter::default),
            left: usize::try_from(request.records_max).ok().filter(|max| *max > 0).unwrap_or(usize::MAX),
            response_bytes: limits.response_bytes,
            has_responded: false,
        })
    }

    /// Returns the next response, or `None` at the end. There is at least one. Fails if the client may no longer read
    /// the topic, or if a call that does not follow the topic is stalled.
    pub async fn next(&mut self) -> Result<Option<v1::ReadResponse>, v1::Error> {
        // The topic may have got further partitions.
        self.memory.cover_stream(self.position.positions.len() + self.position.unresolved.len())?;
        loop {
            if self.is_at_end().await? {
                return Ok((!self.has_responded).then(|| self.respond(Vec::new(), None)));
            }
            let stalls = self.stalls.as_mut().and_then(|stalls| stalls.next_report(self.consumer.stalled(), None));
            if stalls.is_some() || self.heartbeat_at <= Instant::now() {
                return Ok(Some(self.respond(Vec::new(), stalls)));
            }
            let limit = PollLimit { records: self.left, bytes: self.response_bytes };
            let polled = self.consumer.poll_at_most(POLL_WAIT, limit).await.map_err(|error| error.into_error())?;
            self.caller.check_topic(Operation::Read, &self.topic)?;
            let records = self.select(polled);
            if !records.is_empty() {
                return Ok(Some(self.respond(records, None)));
            }
        }
    }

    /// Returns the token for the position after the last response.
    pub fn resume_token(&mut self) -> Bytes {
        for progress in self.consumer.progress() {
            if !self.overrun.contains(&progress.id.partition) {
                self.position.set(progress.id.partition, progress.position);
            }
        }
        self.position.to_token()
    }

    fn respond(&mut self, records: Vec<v1::ReadRecord>, stalls: Option<v1::StallReport>) -> v1::ReadResponse {
        self.has_responded = true;
        self.heartbeat_at = Instant::now() + HEARTBEAT_INTERVAL;
        v1::ReadResponse { records, stalls, resume_token: self.resume_token() }
    }

    /// Waits until the client's quota allows a response, and charges the client for it. Returns false if a heartbeat is
    /// due first. Fails if the client loses its permission to read the topic meanwhile.
    pub async fn wait_and_charge(&mut self, response: &v1::ReadResponse) -> Result<bool, v1::Error> {
        let heartbeat_at = Instant::now() + HEARTBEAT_INTERVAL;
        let charge = || self.caller.wait_and_charge(QuotaKey::ConsumerByteRate, response);
        while !response.records.is_empty() && timeout(POLL_WAIT, charge()).await.is_err() {
            self.caller.check_topic(Operation::Read, &self.topic)?;
            if heartbeat_at <= Instant::now() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn is_at_end(&mut self) -> Result<bool, v1::Error> {
        match &mut self.bounds {
            _ if self.left == 0 => Ok(true),
            Some(bounds) => bounds.is_finished(&self.consumer).await.map_err(|error| error.into_error()),
            None => Ok(false),
        }
    }

    /// Leaves out records beyond the partitions' ends. The position stays before the first of them.
    fn select(&mut self, mut records: Vec<ConsumerRecord>) -> Vec<v1::ReadRecord> {
        let is_beyond = |record: &mut ConsumerRecord| self.bounds.as_ref().is_some_and(|ends| !ends.includes(record));
        let mut overrun: BTreeSet<_> = records.extract_if(.., is_beyond).map(|record| record.partition).collect();
        overrun.retain(|partition| self.overrun.insert(*partition));
        if !overrun.is_empty() {
            for progress in self.consumer.progress().iter().filter(|progress| overrun.contains(&progress.id.partition))
            {
                let last = records.iter().rfind(|record| record.partition == progress.id.partition);
                let position = last.map_or(progress.before_poll, |last| OffsetToCommit::after(last).position);
                self.position.set(progress.id.partition, position);
            }
        }
        self.left = self.left.saturating_sub(records.len());
        records.into_iter().map(wire::to_read_record).collect()
    }
}

/// The positions from which the partitions are read.
#[derive(Debug, PartialEq)]
enum StartPositions {
    All(StartAt),
    /// All partitions. Those without a start were added since the read began.
    Resumed(BTreeMap<PartitionId, StartAt>),
    Some(BTreeMap<PartitionId, StartAt>),
}

/// Fails if the client resumes a read of an earlier topic with this name.
fn check_topic_id(
    current: TopicId,
    request: &v1::ReadRequest,
    resumed: Option<&ReadPosition>,
) -> Result<(), v1::Error> {
    let stated = request.partitions.iter().map(|partition| wire::parse_topic_id(&partition.topic_id));
    for stated in stated.chain([Ok(resumed.map(|resumed| resumed.topic_id))]) {
        if stated?.is_some_and(|stated| stated != current) {
            return Err(ConsumeError::TopicRecreated { topic: request.topic.clone() }.into_error());
        }
    }
    Ok(())
}

fn parse_starts(request: &v1::ReadRequest, resumed: Option<&ReadPosition>) -> Result<StartPositions, v1::Error> {
    let default = wire::parse_start(request.start.as_ref())?;
    if request.partitions.is_empty() {
        let Some(resumed) = resumed else { return Ok(StartPositions::All(default)) };
        let known = resumed.positions.iter().map(|(partition, position)| (*partition, StartAt::from(*position)));
        let unresolved = resumed.unresolved.iter().map(|partition| (*partition, default));
        return Ok(StartPositions::Resumed(known.chain(unresolved).collect()));
    }
    let mut starts = BTreeMap::new();
    for partition in &request.partitions {
        let at = if partition.start.is_some() { wire::parse_start(partition.start.as_ref())? } else { default };
        // Without a topic id, the leader epoch may be that of another topic with the same name.
        let at = match (at, partition.leader_epoch.filter(|_| !partition.topic_id.is_empty())) {
            (at, None) => at,
            (StartAt::Offset(offset), Some(epoch)) => Position { offset, leader_epoch: LeaderEpoch::new(epoch) }.into(),
            (_, Some(_)) => return Err(invalid("a leader_epoch needs a start at an offset")),
        };
        let id = PartitionId::new(partition.partition);
        let at = resumed.and_then(|resumed| resumed.positions.get(&id)).map_or(at, |position| (*position).into());
        if starts.insert(id, at).is_some() {
            return Err(invalid(format!("partition {} is named twice", partition.partition)));
        }
    }
    Ok(StartPositions::Some(starts))
}

pub(crate) fn consumer_config(limits: &GatewayLimits) -> ConsumerConfig {
    ConsumerConfig::default()
        .partition_bytes_max(1 << 20)
        .fetch_bytes_max(2 << 20)
        .prefetch_bytes(limits.prefetch_bytes)
        .decompressed_bytes_max(64 << 20)
}

#[cfg(test)]
mod tests {
    use highwater_client::Offset;

    use super::*;

    #[test]
    fn a_partition_without_a_start_begins_at_that_of_the_request() {
        let at = |offset| Some(v1::ReadStart { at: Some(v1::read_start::At::Offset(offset)) });
        let partition = |partition, start| v1::PartitionStart { partition, start, ..Default::default() };
        let mut request = v1::ReadRequest { start: at(5), ..v1::ReadRequest::default() };
        assert_eq!(parse_starts(&request, None), Ok(StartPositions::All(Offset::new(5).into())));
        request.partitions = vec![partition(0, at(9)), partition(1, None)];
        let expected = [(0, 9), (1, 5)].map(|(id, offset)| (PartitionId::new(id), Offset::new(offset).into()));
        assert_eq!(parse_starts(&request, None), Ok(StartPositions::Some(expected.into())));
        request.partitions.push(partition(1, at(1)));
        assert!(parse_starts(&request, None).is_err_and(|error| error.message.contains("twice")));
    }
}
