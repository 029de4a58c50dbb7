//! The call `Read`: returns records from given positions on, without a group.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_client::{
    Client, ConsumeError, Consumer, ConsumerConfig, ConsumerRecord, Offset, OffsetAt, Operation, PartitionId,
    StallTimeout, StartAt,
};
use highwater_protocol::v1;
use highwater_security::QuotaKey;
use tokio::time::timeout;

use crate::GatewayLimits;
use crate::error::{IntoError as _, invalid};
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
    /// The partitions that are not read to their ends yet, with these ends. `None` if the call follows the topic.
    ends: Option<BTreeMap<PartitionId, Offset>>,
    stall_timeout: StallTimeout,
    /// The number of records that may still be returned.
    left: u64,
    response_bytes: usize,
}

impl Reading {
    /// Starts the call of a client that may read the topic. Looks up all positions first, so that a wrong one is
    /// reported at once.
    pub async fn open(
        client: &Client,
        thin_client: ThinClient,
        request: v1::ReadRequest,
        limits: &GatewayLimits,
    ) -> Result<Self, v1::Error> {
        let isolation = wire::parse_isolation(request.isolation_level)?;
        let starts = parse_starts(&request)?;
        let mut ends = BTreeMap::new();
        if !request.follow {
            let all = client.admin().list_offsets_as(&request.topic, OffsetAt::Latest, isolation).await;
            let all = all.map_err(|error| error.into_error())?;
            ends.extend(all.into_iter().filter_map(|(id, end)| Some((id, end.offset?))));
            if let StartPositions::Some(starts) = &starts {
                ends.retain(|id, _| starts.contains_key(id));
            }
        }
        let mut consumer = client.consumer(consumer_config(limits).isolation(isolation));
        let assigned = match &starts {
            StartPositions::All(at) => consumer.assign_topic(&request.topic, *at).await,
            StartPositions::Some(starts) => {
                let starts: Vec<_> = starts.iter().map(|(id, at)| (request.topic.clone(), *id, *at)).collect();
                consumer.assign(starts).await
            }
        };
        assigned.map_err(|error| error.into_error())?;
        let reading = Self {
            thin_client,
            consumer,
            topic: request.topic,
            ends: (!request.follow).then_some(ends),
            stall_timeout: StallTimeout::default(),
            left: if request.records_max == 0 { u64::MAX } else { request.records_max },
            response_bytes: limits.response_bytes,
        };
        reading.reject_starts_beyond_the_ends(client, &starts).await?;
        Ok(reading)
    }

    /// Rejects a start beyond the end of a partition. If the call follows the topic, the leader rejects it. Otherwise
    /// no request would be sent for such a partition, and the client would be given no records and no error.
    async fn reject_starts_beyond_the_ends(&self, client: &Client, starts: &StartPositions) -> Result<(), v1::Error> {
        for (id, end) in self.ends.iter().flatten() {
            if let StartAt::Offset(from) = starts.for_partition(*id)
                && from > *end
            {
                let topic = &self.topic;
                let earliest = client.admin().list_offsets(topic, OffsetAt::Earliest).await;
                let earliest = earliest.map_err(|error| error.into_error())?;
                let start = earliest.iter().find(|(found, _)| found == id).and_then(|(_, found)| found.offset);
                let message = format!("{topic}-{id} ends at {end}, and offset {from} is beyond that");
                let error = v1::Error::new(highwater_client::ErrorCode::OffsetOutOfRange, message);
                return Err(error.with_valid_offsets(start.unwrap_or(Offset::ZERO).get(), end.get()));
            }
        }
        Ok(())
    }

    /// Returns the next responses in order, or `None` at the end. Fails if the client may no longer read the topic,
    /// or if a call that does not follow the topic is stalled.
    /// Dropping this future before it is ready loses no record.
    pub async fn next(&mut self) -> Result<Option<Vec<v1::ReadResponse>>, v1::Error> {
        loop {
            if self.is_at_end() {
                return Ok(None);
            }
            if let Some(ends) = &self.ends {
                self.stall_timeout
                    .check(&self.consumer, |_, id| ends.contains_key(&id))
                    .map_err(|error| error.into_error())?;
            }
            let polled = match self.consumer.poll(POLL_WAIT).await {
                Ok(polled) => polled,
                // A leader is being elected. The consumer continues by itself.
                Err(ConsumeError::Unavailable { .. }) if self.ends.is_none() => continue,
                Err(error) => return Err(error.into_error()),
            };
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

    fn is_at_end(&mut self) -> bool {
        if let Some(ends) = &mut self.ends {
            ends.retain(|id, end| self.consumer.position(&self.topic, *id).is_none_or(|at| at.offset < *end));
        }
        self.left == 0 || self.ends.as_ref().is_some_and(BTreeMap::is_empty)
    }

    /// Leaves out records beyond the partitions' ends, and beyond the number that was asked for.
    fn select(&mut self, polled: Vec<ConsumerRecord>) -> Vec<v1::ReadRecord> {
        let before_end = |record: &ConsumerRecord| {
            self.ends.as_ref().is_none_or(|ends| ends.get(&record.partition).is_some_and(|end| record.offset < *end))
        };
        let most = usize::try_from(self.left).unwrap_or(usize::MAX);
        let records: Vec<_> = polled.into_iter().filter(before_end).take(most).map(wire::to_read_record).collect();
        self.left -= records.len() as u64;
        records
    }
}

/// The positions from which the partitions are read.
enum StartPositions {
    All(StartAt),
    Some(BTreeMap<PartitionId, StartAt>),
}

impl StartPositions {
    fn for_partition(&self, id: PartitionId) -> StartAt {
        match self {
            Self::All(at) => *at,
            Self::Some(starts) => starts.get(&id).copied().unwrap_or(StartAt::Beginning),
        }
    }
}

fn parse_starts(request: &v1::ReadRequest) -> Result<StartPositions, v1::Error> {
    let default = wire::parse_start(request.start.as_ref())?;
    if request.partitions.is_empty() {
        return Ok(StartPositions::All(default));
    }
    let mut starts = BTreeMap::new();
    for partition in &request.partitions {
        let at = if partition.start.is_some() { wire::parse_start(partition.start.as_ref())? } else { default };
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
                out.push(v1::ReadResponse { records: vec![record] });
            }
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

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
        let partition = |partition, start| v1::PartitionStart { partition, start };
        let mut request = v1::ReadRequest { start: at(5), ..v1::ReadRequest::default() };
        assert_eq!(parse_starts(&request).unwrap().for_partition(PartitionId::new(3)), StartAt::Offset(Offset::new(5)));
        request.partitions = vec![partition(0, at(9)), partition(1, None)];
        let found = parse_starts(&request).unwrap();
        assert_eq!(found.for_partition(PartitionId::new(0)), StartAt::Offset(Offset::new(9)));
        assert_eq!(found.for_partition(PartitionId::new(1)), StartAt::Offset(Offset::new(5)));
        request.partitions.push(partition(1, at(1)));
        assert!(parse_starts(&request).is_err_and(|error| error.message.contains("twice")));
    }
}
