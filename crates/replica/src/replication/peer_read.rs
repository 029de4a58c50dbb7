//! Reads the log of another replica for a repair or a read-back.

use std::time::Duration;

use highwater_proto::v1::data_client::DataClient;
use highwater_proto::{MESSAGE_SIZE_MAX, topic_id_bytes, v1};
use highwater_record::{Batch, split_prefix};
use highwater_types::{BrokerId, ErrorCode, LeaderEpoch, Offset, TopicPartition};

use super::context::FollowerContext;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const BYTES_AT_ONCE: u32 = 4 << 20;

/// The result of reading a peer's log at an offset.
pub(super) enum PeerRead {
    /// At least one batch. The first one has the offset, and the others follow without a gap.
    Batches(Vec<Batch>),
    /// The peer's log is corrupt from the offset up to `end`.
    Corrupt { end: Offset },
    /// The peer's log begins at `start`, after the offset.
    Deleted { start: Offset },
    /// The peer's log ends at or before the offset.
    End,
}

/// Reads the log of `peer` at `offset`, also above its high watermark. Fails unless the peer is in `leader_epoch`.
/// The peer waits up to `max_wait_ms` for records, such as those that it has to download from the bucket.
///
/// The read that first finds corruption fails, because the peer does not know yet where the corrupt range ends.
pub(super) async fn read_peer(
    context: &FollowerContext,
    tp: TopicPartition,
    (peer, leader_epoch): (BrokerId, LeaderEpoch),
    offset: Offset,
    max_wait_ms: u32,
) -> Result<PeerRead, String> {
    let image = context.partitions.image();
    let broker = image.broker(peer).ok_or("the metadata does not say where the broker listens")?;
    let channel = context.peers.channel(&broker.internal_endpoint);
    let mut client = DataClient::new(channel).max_decoding_message_size(MESSAGE_SIZE_MAX);
    let request = v1::FetchRequest {
        request_id: 1,
        max_wait_ms,
        max_bytes: BYTES_AT_ONCE,
        partitions: vec![v1::FetchPartition {
            topic_id: topic_id_bytes(tp.topic),
            partition: tp.partition.get(),
            fetch_offset: offset.get(),
            leader_epoch: leader_epoch.get(),
            last_fetched_epoch: LeaderEpoch::NONE.get(),
            max_bytes: BYTES_AT_ONCE,
            no_redirect: true,
        }],
        to_log_end: true,
        ..v1::FetchRequest::default()
    };
    let response = async {
        let mut responses = client.fetch(tokio_stream::once(request)).await?.into_inner();
        responses.message().await
    };
    let response = tokio::time::timeout(CALL_TIMEOUT, response).await.map_err(|_| "the broker does not respond")?;
    let response = response.map_err(|status| status.to_string())?.ok_or("the broker ended the stream")?;
    let result = response.partitions.into_iter().next().unwrap_or_default();
    if let Some(error) = response.error.or(result.error) {
        let next = error.valid_offsets.as_ref().map(|valid| Offset::new(valid.start));
        return match (error.error_code(), next) {
            (ErrorCode::CorruptData, Some(end)) => Ok(PeerRead::Corrupt { end }),
            (ErrorCode::OffsetOutOfRange, Some(start)) if offset < start => Ok(PeerRead::Deleted { start }),
            (ErrorCode::OffsetOutOfRange, Some(_)) => Ok(PeerRead::End),
            _ => Err(error.message),
        };
    }
    let batches = split_prefix(result.records).map_err(|error| error.to_string())?;
    Ok(if batches.is_empty() { PeerRead::End } else { PeerRead::Batches(batches) })
}
