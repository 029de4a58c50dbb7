//! The call `Read`: returns records from given positions on, without a group.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_client::{
    BoundedRead, Client, ConsumeError, Consumer, ConsumerConfig, ConsumerRecord, LeaderEpoch, Operation, PartitionId,
    Position, StartAt,
};
use highwater_proto::{topic_id_bytes, v1};
use highwater_security::QuotaKey;
use tokio::time::timeout;

use crate::GatewayLimits;
use crate::error::{IntoError as _, invalid};
use crate::stalls::StallReporter;
use crate::thin_client::ThinClient;
use crate::wire;

/// A poll waits this long for records, before the end of the read is checked.
const POLL_WAIT: Duration = Duration::from_millis(250);
const POLL_RECORDS_MAX: usize = 1024;

/// A `Read` call that is under way.
pub(crate) struct Reading {
    thin_client: ThinClient,
    consumer: Consumer,
    topic: String,
    /// `None` if the call follows the topic.
    bounds: Option<BoundedRead>,
    /// The content of the first response, if the client has asked for it.
    starts: Option<Vec<v1::PartitionStart>>,
    /// `None` unless the client has asked for reports.
    stalls: Option<StallReporter>,
    /// The number of records that may still be returned.
    left: u64,
    response_bytes: usize,
}

impl Reading {
    /// Starts the call of a client that may read the topic. Looks up all positions first, so that a wrong one is
    /// reported immediately.
    pub async fn open(
        client: &Client,
        thin_client: ThinClient,
        request: v1::ReadRequest,
        limits: &GatewayLimits,
    ) -> Result<Self, v1::Error> {
        let isolation = wire::parse_isolation(request.isolation_level)?;
        let starts = parse_starts(&request)?;
        let mut consumer = client.consumer(consumer_config(limits).isolation(isolation));
        let assigned = match &starts {
            StartPositions::All(at) => consumer.assign_topic(&request.topic, *at).await,
            StartPositions::Some(starts) => {
                let starts: Vec<_> = starts.iter().map(|(id, at)| (request.topic.clone(), *id, *at)).collect();
                consumer.assign(starts).await
            }
        };
        check_topic_ids(client, &request)?;
        assigned.map_err(|error| error.into_error())?;
        let starts = request.report_starts.then(|| describe_starts(client, &consumer, &request));
        let bounds = if request.follow {
            None
        } else {
            Some(BoundedRead::begin(&consumer).await.map_err(|error| error.into_error())?)
        };
        Ok(Self {
            thin_client,
            consumer,
            topic: request.topic,
            bounds,
            starts,
            stalls: request.report_stalls.then(StallReporter::default),
            left: if request.records_max == 0 { u64::MAX } else { request.records_max },
            response_bytes: limits.response_bytes,
        })
    }

    /// Returns the next responses in order, or `None` at the end. Fails if the client may no longer read the topic,
    /// or if a call that does not follow the topic is stalled.
    /// Dropping this future before it is ready loses no record.
    pub async fn next(&mut self) -> Result<Option<Vec<v1::ReadResponse>>, v1::Error> {
        if let Some(starts) = self.starts.take() {
            return Ok(Some(vec![v1::ReadResponse { starts, ..Default::default() }]));
        }
        loop {
            if self.is_at_end().await? {
                return Ok(None);
            }
            if let Some(report) =
                self.stalls.as_mut().and_then(|stalls| stalls.next_report(self.consumer.stalled(), None))
            {
                return Ok(Some(vec![v1::ReadResponse { stalls: Some(report), ..Default::default() }]));
            }
            let polled = self.consumer.poll(POLL_WAIT).await.map_err(|error| error.into_error())?;
            self.thin_client.check_topic(Operation::Read, &self.topic)?;
            let records = self.select(polled);
            if !records.is_empty() {
                return Ok(Some(split_into_responses(records, self.response_bytes)));
            }
        }
    }

    /// Waits until the client's quota allows a response, and charges the client for it. Fails if the client loses its
    /// permission to read the topic meanwhile.
    pub async fn wait_and_charge(&mut self, response: &v1::ReadResponse) -> Result<(), v1::Error> {
        while timeout(POLL_WAIT, self.thin_client.wait_and_charge(QuotaKey::ConsumerByteRate, response)).await.is_err()
        {
            self.thin_client.check_topic(Operation::Read, &self.topic)?;
        }
        Ok(())
    }

    async fn is_at_end(&mut self) -> Result<bool, v1::Error> {
        match &mut self.bounds {
            _ if self.left == 0 => Ok(true),
            Some(bounds) => bounds.is_finished(&self.consumer).await.map_err(|error| error.into_error()),
            None => Ok(false),
        }
    }

    /// Leaves out records beyond the partitions' ends, and beyond the number that was asked for.
    fn select(&mut self, polled: Vec<ConsumerRecord>) -> Vec<v1::ReadRecord> {
        let before_end = |record: &ConsumerRecord| self.bounds.as_ref().is_none_or(|bounds| bounds.includes(record));
        let most = usize::try_from(self.left).unwrap_or(usize::MAX);
        let records: Vec<_> = polled.into_iter().filter(before_end).take(most).map(wire::to_read_record).collect();
        self.left -= records.len() as u64;
        records
    }
}

/// The positions from which the partitions are read.
#[derive(Debug, PartialEq)]
enum StartPositions {
    All(StartAt),
    Some(BTreeMap<PartitionId, StartAt>),
}

/// Fails if the client resumes a read of an earlier topic with this name.
fn check_topic_ids(client: &Client, request: &v1::ReadRequest) -> Result<(), v1::Error> {
    let Some(current) = client.metadata().topic(&request.topic).map(|topic| topic.id) else { return Ok(()) };
    for partition in &request.partitions {
        if wire::parse_topic_id(&partition.topic_id)?.is_some_and(|stated| stated != current) {
            return Err(ConsumeError::TopicRecreated { topic: request.topic.clone() }.into_error());
        }
    }
    Ok(())
}

/// Returns the starts with which another call would read the same records.
fn describe_starts(client: &Client, consumer: &Consumer, request: &v1::ReadRequest) -> Vec<v1::PartitionStart> {
    let topic_id = client.metadata().topic(&request.topic).map(|topic| topic_id_bytes(topic.id)).unwrap_or_default();
    let describe = |(_, partition): (_, PartitionId)| {
        let position = consumer.position(&request.topic, partition);
        let found = position.map(|at| v1::ReadStart { at: Some(v1::read_start::At::Offset(at.offset.get())) });
        let asked = || request.partitions.iter().find(|asked| asked.partition == partition.get())?.start;
        v1::PartitionStart {
            partition: partition.get(),
            start: found.or_else(asked).or(request.start),
            topic_id: topic_id.clone(),
            leader_epoch: position.map(|at| at.leader_epoch.get()),
        }
    };
    consumer.assignment().into_iter().map(describe).collect()
}

fn parse_starts(request: &v1::ReadRequest) -> Result<StartPositions, v1::Error> {
    let default = wire::parse_start(request.start.as_ref())?;
    if request.partitions.is_empty() {
        return Ok(StartPositions::All(default));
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
        if starts.insert(PartitionId::new(partition.partition), at).is_some() {
            return Err(invalid(format!("partition {} is named twice", partition.partition)));
        }
    }
    Ok(StartPositions::Some(starts))
}

pub(crate) fn consumer_config(limits: &GatewayLimits) -> ConsumerConfig {
    ConsumerConfig::default()
        .poll_records_max(POLL_RECORDS_MAX)
        .partition_bytes_max(1 << 20)
        .fetch_bytes_max(2 << 20)
        .prefetch_bytes(limits.prefetch_bytes)
        .decompressed_bytes_max(64 << 20)
}

/// Splits records into responses of about `bytes_max` bytes.
pub(crate) fn split_into_responses(records: Vec<v1::ReadRecord>, bytes_max: usize) -> Vec<v1::ReadResponse> {
    let mut out: Vec<v1::ReadResponse> = Vec::new();
    let mut bytes = usize::MAX;
    for record in records {
        let more = wire::size_of_record(&record);
        match out.last_mut() {
            Some(last) if bytes + more <= bytes_max => {
                bytes += more;
                last.records.push(record);
            }
            _ => {
                bytes = more;
                out.push(v1::ReadResponse { records: vec![record], ..Default::default() });
            }
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use highwater_client::Offset;

    use super::*;

    fn record(offset: i64, length: usize) -> v1::ReadRecord {
        v1::ReadRecord { offset, value: Some(Bytes::from(vec![0; length])), ..v1::ReadRecord::default() }
    }

    #[test]
    fn responses_are_cut_by_bytes_and_a_large_record_goes_alone() {
        let records = vec![record(0, 100), record(1, 100), record(2, 5000), record(3, 100), record(4, 900)];
        let offsets =
            |response: &v1::ReadResponse| response.records.iter().map(|record| record.offset).collect::<Vec<_>>();
        let responses: Vec<_> = split_into_responses(records, 1000).iter().map(offsets).collect();
        assert_eq!(responses, [vec![0, 1], vec![2], vec![3], vec![4]]);
        assert!(split_into_responses(Vec::new(), 1000).is_empty());
    }

    #[test]
    fn a_partition_without_a_start_begins_at_that_of_the_request() {
        let at = |offset| Some(v1::ReadStart { at: Some(v1::read_start::At::Offset(offset)) });
        let partition = |partition, start| v1::PartitionStart { partition, start, ..Default::default() };
        let mut request = v1::ReadRequest { start: at(5), ..v1::ReadRequest::default() };
        assert_eq!(parse_starts(&request), Ok(StartPositions::All(Offset::new(5).into())));
        request.partitions = vec![partition(0, at(9)), partition(1, None)];
        let expected = [(0, 9), (1, 5)].map(|(id, offset)| (PartitionId::new(id), Offset::new(offset).into()));
        assert_eq!(parse_starts(&request), Ok(StartPositions::Some(expected.into())));
        request.partitions.push(partition(1, at(1)));
        assert!(parse_starts(&request).is_err_and(|error| error.message.contains("twice")));
    }
}
