//! Converts the requests of share sessions from protobuf, and their results to it.

use std::time::Duration;

use highwater_broker::share::{PartitionAcknowledgements, ShareFetch, ShareFetchFrom};
use highwater_proto::{PartitionKey, topic_id_bytes, v1};
use highwater_settings::Limits;
use highwater_types::share::{AcknowledgeType, Acknowledgement, FailureReason};
use highwater_types::{Offset, RequestError, TopicPartition};

use crate::data::fetch_session::MAX_BYTES_DEFAULT;

/// The largest request of a share session. It has no records, only offsets.
pub(crate) const SHARE_REQUEST_BYTES_MAX: usize = 4 << 20;
/// The most held offsets in one fetch, which keeps them while it waits.
const HELD_OFFSETS_MAX: usize = 100_000;

/// A request of a share session.
pub(crate) struct ShareRequest {
    pub id: u64,
    pub open: Option<v1::OpenShareSession>,
    pub acknowledgements: Vec<PartitionAcknowledgements>,
    pub next_step: NextStep,
}

/// What a request asks for after its acknowledgements.
pub(crate) enum NextStep {
    Nothing,
    Fetch(ShareFetch),
    Close { discarded_fetch: Option<u64> },
}

/// Decodes a whole request, so that a malformed one is rejected before any part of it is applied.
pub(crate) fn share_request(request: v1::ShareRequest, limits: &Limits) -> Result<ShareRequest, RequestError> {
    let fetched = request.fetch.as_ref().map_or(0, |fetch| fetch.partitions.len());
    let count = request.acknowledgements.len().max(fetched);
    let max = limits.partitions_per_request_max;
    if count > max {
        return Err(RequestError::invalid(format!("{count} partitions in one request; at most {max} are allowed")));
    }
    let next_step = match (request.fetch, request.close) {
        (_, false) if request.discarded_fetch_id.is_some() => {
            return Err(RequestError::invalid("only a request that closes its session can discard a fetch"));
        }
        (None, false) => NextStep::Nothing,
        (None, true) => NextStep::Close { discarded_fetch: request.discarded_fetch_id },
        (Some(fetch), false) => NextStep::Fetch(share_fetch(request.request_id, fetch, limits)?),
        (Some(_), true) => return Err(RequestError::invalid("a request that closes its session can't fetch")),
    };
    let acknowledgements = request.acknowledgements.iter().map(acknowledgements).collect::<Result<_, _>>()?;
    Ok(ShareRequest { id: request.request_id, open: request.open, acknowledgements, next_step })
}

fn share_fetch(id: u64, fetch: v1::AcquireRecords, limits: &Limits) -> Result<ShareFetch, RequestError> {
    let held: usize = fetch.partitions.iter().map(|from| from.held_offsets.len()).sum();
    if held > HELD_OFFSETS_MAX {
        return Err(RequestError::invalid(format!(
            "{held} held offsets in one fetch; at most {HELD_OFFSETS_MAX} are allowed"
        )));
    }
    let decode = |from: v1::SharePartitionToFetch| {
        let partition = from.topic_partition()?;
        Ok(ShareFetchFrom { partition, held: from.held_offsets.into_iter().map(Offset::new).collect() })
    };
    Ok(ShareFetch {
        id,
        partitions: fetch.partitions.into_iter().map(decode).collect::<Result<_, RequestError>>()?,
        max_records: fetch.max_records as usize,
        max_bytes: if fetch.max_bytes == 0 { MAX_BYTES_DEFAULT } else { fetch.max_bytes as usize },
        first_record_bytes_max: if fetch.first_record_bytes_max == 0 {
            usize::MAX
        } else {
            fetch.first_record_bytes_max as usize
        },
        max_wait: Duration::from_millis(fetch.max_wait_ms.min(limits.wait_ms_max).into()),
        blocks_other_brokers: false,
        prefetches: false,
    })
}

fn acknowledgements(wire: &v1::PartitionAcknowledgements) -> Result<PartitionAcknowledgements, RequestError> {
    let ranges = wire.ranges.iter().map(acknowledgement).collect::<Result<_, _>>()?;
    Ok(PartitionAcknowledgements { partition: wire.topic_partition()?, ranges })
}

fn acknowledgement(range: &v1::AcknowledgedRange) -> Result<Acknowledgement, RequestError> {
    let kind = match (range.r#type(), range.delay_ms) {
        (v1::AcknowledgeType::Release, Some(0)) if range.refund => AcknowledgeType::Refund,
        _ if range.refund => return Err(RequestError::invalid("only a release with a delay of 0 can be a refund")),
        (v1::AcknowledgeType::Accept, None) => AcknowledgeType::Accept,
        (v1::AcknowledgeType::Release, None) => AcknowledgeType::Release,
        (v1::AcknowledgeType::Release, Some(ms)) => AcknowledgeType::ReleaseAfter(Duration::from_millis(ms.into())),
        (v1::AcknowledgeType::Reject, None) => AcknowledgeType::Reject,
        (v1::AcknowledgeType::Renew, None) => AcknowledgeType::Renew,
        (v1::AcknowledgeType::Unspecified, _) => {
            let message = format!("an acknowledgement can't have the type {}", range.r#type);
            return Err(RequestError::invalid(message));
        }
        (v1::AcknowledgeType::Accept | v1::AcknowledgeType::Reject | v1::AcknowledgeType::Renew, Some(_)) => {
            return Err(RequestError::invalid("only an acknowledgement that releases records can have a delay"));
        }
    };
    let reason = FailureReason::new(&range.reason);
    Ok(Acknowledgement { first: Offset::new(range.first_offset), last: Offset::new(range.last_offset), kind, reason })
}

pub(crate) fn partition_outcomes(
    results: Vec<(TopicPartition, Result<(), RequestError>)>,
) -> Vec<v1::PartitionOutcome> {
    let outcomes = results.into_iter().map(|(tp, result)| v1::PartitionOutcome {
        topic_id: topic_id_bytes(tp.topic),
        partition: tp.partition.get(),
        error: result.err().map(Into::into),
    });
    outcomes.collect()
}

/// Returns a response without a result.
pub(crate) fn response_head(request_id: u64, lock_duration: Duration) -> v1::ShareResponse {
    let lock_duration_ms = u32::try_from(lock_duration.as_millis()).unwrap_or(u32::MAX);
    v1::ShareResponse { request_id, lock_duration_ms, result: None }
}

#[cfg(test)]
mod tests {
    use highwater_types::TopicId;

    use super::*;

    #[test]
    fn the_held_offsets_of_all_partitions_of_a_fetch_are_limited_together() {
        let fetch = |each: usize| {
            let from = |partition| v1::SharePartitionToFetch {
                topic_id: topic_id_bytes(TopicId::NIL),
                partition,
                held_offsets: vec![0; each],
            };
            share_fetch(
                1,
                v1::AcquireRecords { partitions: vec![from(0), from(1)], ..Default::default() },
                &Limits::default(),
            )
        };
        assert!(fetch(HELD_OFFSETS_MAX / 2).is_ok());
        assert!(fetch(HELD_OFFSETS_MAX / 2 + 1).is_err_and(|error| error.message.contains("held offsets")));
    }
}
