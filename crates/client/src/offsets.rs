//! Offsets by timestamp, earliest and latest. The leader of each partition is asked, again after leadership has moved.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use highwater_limits::Backoff;
use highwater_proto::{PartitionKey as _, error_from_status, topic_id_bytes, v1};
use highwater_types::{
    BrokerId, ErrorCode, IsolationLevel, LeaderEpoch, Offset, OffsetAt, PartitionId, TimestampMs, TopicPartition,
};
use tokio::time::{Instant, sleep, timeout_at};
use v1::data_client::DataClient;

use crate::client::ClientInner;
use crate::deadline::from_now;
use crate::metadata::TopicMetadata;
use crate::{AdminError, Position};

/// The result of an offset look-up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct TimestampedOffset {
    /// The offset. `None` if the partition has no record with such a timestamp.
    pub offset: Option<Offset>,
    /// The record's timestamp. Only set after a look-up by timestamp.
    pub timestamp: Option<TimestampMs>,
    /// The epoch of the leader that has responded.
    pub leader_epoch: LeaderEpoch,
    preceding_leader_epoch: LeaderEpoch,
}

impl TimestampedOffset {
    /// Returns the offset as a consumer's position, with which a later truncation below it is noticed (KIP-320).
    pub fn position(&self) -> Option<Position> {
        self.offset.map(|offset| Position { offset, leader_epoch: self.preceding_leader_epoch })
    }
}

/// A request for one offset of one partition.
#[derive(Debug, Clone)]
pub(crate) struct OffsetLookup {
    pub topic: Arc<TopicMetadata>,
    pub partition: PartitionId,
    pub at: OffsetAt,
}

type Response = Result<TimestampedOffset, AdminError>;

/// The timeout of one attempt. A broker gives up a search in its bucket sooner, and says so.
const ATTEMPT_WAIT: Duration = Duration::from_secs(5);

/// Looks up all of these offsets, within the client's request timeout. The responses have the order of `lookups`.
pub(crate) async fn look_up_offsets(
    client: &Arc<ClientInner>,
    lookups: Vec<OffsetLookup>,
    isolation: IsolationLevel,
) -> Vec<(OffsetLookup, Response)> {
    look_up_with(client, lookups, isolation, Retries::UntilTimeout).await
}

/// The retry policy for look-ups that fail with a retriable error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Retries {
    UntilTimeout,
    /// The caller repeats them, so that one partition does not delay the results of the others.
    ByCaller,
}

/// Looks up offsets like [`look_up_offsets`], with or without retries.
pub(crate) async fn look_up_with(
    client: &Arc<ClientInner>,
    lookups: Vec<OffsetLookup>,
    isolation: IsolationLevel,
    retries: Retries,
) -> Vec<(OffsetLookup, Response)> {
    let deadline = from_now(client.request_timeout);
    let mut backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(250));
    let mut responses: Vec<Option<Response>> = vec![None; lookups.len()];
    loop {
        let mut by_leader: BTreeMap<BrokerId, Vec<usize>> = BTreeMap::new();
        let image = client.image();
        for (index, lookup) in lookups.iter().enumerate() {
            if !responses[index].as_ref().is_none_or(may_retry) {
                continue;
            }
            let topic = image.topic(lookup.topic.name.as_str()).filter(|topic| topic.id == lookup.topic.id);
            match topic.and_then(|topic| topic.partition(lookup.partition)) {
                None => {
                    responses[index] = Some(Err(lookup_error(
                        lookup,
                        ErrorCode::UnknownTopic,
                        "the partition does not exist any more",
                    )))
                }
                Some(partition) => match partition.leader {
                    Some(leader) => by_leader.entry(leader).or_default().push(index),
                    None => {
                        responses[index] = Some(Err(lookup_error(
                            lookup,
                            ErrorCode::LeaderNotAvailable,
                            "the partition has no leader now",
                        )))
                    }
                },
            }
        }
        let requests = by_leader
            .into_iter()
            .map(|(leader, indexes)| look_up_at_leader(client, leader, &lookups, indexes, isolation, deadline));
        for (index, response) in join_all(requests).await.into_iter().flatten() {
            // An attempt that the deadline has interrupted says less than the error before it.
            let is_interrupted = Instant::now() >= deadline
                && response.as_ref().is_err_and(|error| error.code == ErrorCode::RequestTimedOut);
            if !is_interrupted || responses[index].is_none() {
                responses[index] = Some(response);
            }
        }
        let done = responses.iter().all(|response| response.as_ref().is_some_and(|response| !may_retry(response)));
        let pause = backoff.next(&*client.env.entropy);
        if done || retries == Retries::ByCaller || Instant::now() + pause >= deadline {
            break;
        }
        sleep(pause).await;
    }
    let pending = |lookup: &OffsetLookup| Err(lookup_error(lookup, ErrorCode::RequestTimedOut, "no response in time"));
    lookups
        .into_iter()
        .zip(responses)
        .map(|(lookup, response)| {
            let response = response.unwrap_or_else(|| pending(&lookup));
            (lookup, response.map_err(AdminError::without_effect))
        })
        .collect()
}

pub(crate) fn isolation_to_wire(isolation: IsolationLevel) -> i32 {
    match isolation {
        IsolationLevel::ReadUncommitted => v1::IsolationLevel::ReadUncommitted.into(),
        IsolationLevel::ReadCommitted => v1::IsolationLevel::ReadCommitted.into(),
    }
}

/// Returns whether asking again may give a better response.
fn may_retry(response: &Response) -> bool {
    matches!(response, Err(error) if error.is_retriable())
}

fn lookup_error(lookup: &OffsetLookup, code: ErrorCode, message: &str) -> AdminError {
    AdminError::new(format!("list the offset of {}-{}", lookup.topic.name, lookup.partition), code, message)
}

/// Asks one leader for the look-ups at `indexes`. Returns a result for each index.
async fn look_up_at_leader(
    client: &Arc<ClientInner>,
    leader: BrokerId,
    lookups: &[OffsetLookup],
    indexes: Vec<usize>,
    isolation: IsolationLevel,
    deadline: Instant,
) -> Vec<(usize, Response)> {
    let all = |code: ErrorCode, message: &str| {
        indexes.iter().map(|&index| (index, Err(lookup_error(&lookups[index], code, message)))).collect()
    };
    let Some(channel) = client.channel(leader) else {
        return all(ErrorCode::LeaderNotAvailable, "the leader's address is not known yet");
    };
    let partitions = indexes.iter().map(|&index| {
        let lookup = &lookups[index];
        v1::ListOffsetsPartition {
            topic_id: topic_id_bytes(lookup.topic.id),
            partition: lookup.partition.get(),
            leader_epoch: -1,
            at: Some(match lookup.at {
                OffsetAt::Earliest => v1::list_offsets_partition::At::Earliest(true),
                OffsetAt::Latest => v1::list_offsets_partition::At::Latest(true),
                OffsetAt::Timestamp(at) => v1::list_offsets_partition::At::TimestampMs(at.get()),
                OffsetAt::MaxTimestamp => v1::list_offsets_partition::At::MaxTimestamp(true),
            }),
        }
    });
    let request =
        v1::ListOffsetsRequest { isolation_level: isolation_to_wire(isolation), partitions: partitions.collect() };
    let mut data = DataClient::new(channel);
    let until = deadline.min(Instant::now() + ATTEMPT_WAIT);
    let results = match timeout_at(until, data.list_offsets(request)).await {
        Ok(Ok(response)) => response.into_inner().partitions,
        Ok(Err(status)) => {
            let error = error_from_status(&status);
            return all(error.error_code(), &error.message);
        }
        Err(_) => return all(ErrorCode::RequestTimedOut, "the leader did not respond in time"),
    };
    let by_partition: BTreeMap<TopicPartition, v1::ListOffsetsPartitionResult> =
        results.into_iter().filter_map(|result| Some((result.topic_partition().ok()?, result))).collect();
    let response = |index: usize| {
        let lookup = &lookups[index];
        let id = TopicPartition::new(lookup.topic.id, lookup.partition);
        let Some(result) = by_partition.get(&id) else {
            return Err(lookup_error(lookup, ErrorCode::Internal, "the leader's response does not have the partition"));
        };
        if let Some(error) = &result.error {
            client.apply_leader_hint(id, error);
            let what = format!("list the offset of {}-{}", lookup.topic.name, lookup.partition);
            return Err(AdminError::from_wire(what, error));
        }
        Ok(TimestampedOffset {
            offset: Some(result.offset).filter(|offset| *offset >= 0).map(Offset::new),
            timestamp: matches!(lookup.at, OffsetAt::Timestamp(_) | OffsetAt::MaxTimestamp)
                .then(|| TimestampMs::new(result.timestamp_ms)),
            leader_epoch: LeaderEpoch::new(result.leader_epoch),
            preceding_leader_epoch: result.preceding_leader_epoch.map_or(LeaderEpoch::NONE, LeaderEpoch::new),
        })
    };
    indexes.iter().map(|&index| (index, response(index))).collect()
}
