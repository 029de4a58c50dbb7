//! Keeps batches without records from Kafka's consumers.
//!
//! Compaction leaves fillers where Kafka leaves gaps between offsets. The protocol allows them, but clients are tested
//! against Kafka. At a response with only a filler, KafkaJS stops for good, kafka-go rewinds, and librdkafka doubles
//! its fetch size until it reports `MSG_SIZE_TOO_LARGE`. At two adjacent ones, kafka-go panics.
//!
//! So a fetch reads on to the next batch with records. The only empty batch that it gets is one filler at the end of
//! the log, because a consumer's position has to reach the end offset. Kafka keeps such a batch too. If the response
//! has nothing else, the fetch first waits for new records.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use highwater_broker::fetch::{FetchRequest, Fetched, FetchedPartition};
use highwater_record::{BatchHeader, filler};
use highwater_replica::partition::FetchFrom;
use highwater_types::{IsolationLevel, LeaderEpoch};

use super::Call;
use super::reader::{SetReader, respond};

/// The size of each read in the search for records, whatever the consumer's limits are. It holds 1,000 fillers.
const SEARCH_BYTES: usize = 64 << 10;
/// kafka-go accepts a response without records only after its own deadline, and rounds `max_wait_ms` down from that.
const EXTRA_WAIT: Duration = Duration::from_millis(2);

/// Carries out `request`; see the module. Returns the results of the partitions that are not idle.
pub(super) async fn fetch_records(
    call: &Call,
    reader: &mut SetReader,
    request: FetchRequest,
    isolation: IsolationLevel,
) -> Vec<FetchedPartition> {
    reader.set.begin_request(request.token);
    let mut fetched = reader.read(call, &request).await;
    let without_records =
        fetched.iter_mut().filter_map(|found| Some((found.partition, remove_empty(found, isolation)?)));
    let mut skipped: BTreeMap<_, _> = without_records.collect();
    if skipped.is_empty() {
        return fetched;
    }
    drop(fetched);
    let mut requested = Vec::new();
    for (partition, last) in &mut skipped {
        let Some(from) = reader.set.position(*partition) else { continue };
        *last = find_last_empty(call, &request, from, *last).await;
        reader.set.insert(after(from, last));
        requested.push(from);
    }
    // The whole request is repeated, so that the response keeps to its limits.
    let mut fetched = reader.read(call, &FetchRequest { max_wait: request.max_wait + EXTRA_WAIT, ..request }).await;
    requested.into_iter().for_each(|from| reader.set.insert(from));
    for found in &mut fetched {
        remove_empty(found, isolation);
        if let (Ok(read), Some(last)) = (&mut found.result, skipped.get(&found.partition))
            && read.records.is_empty()
        {
            add_if_at_end(read, last, isolation);
        }
    }
    fetched
}

/// Returns the read that continues `from` behind a batch. The first read has checked the consumer's last fetched epoch.
fn after(from: FetchFrom, batch: &BatchHeader) -> FetchFrom {
    FetchFrom { offset: batch.next_offset(), last_fetched_epoch: LeaderEpoch::NONE, no_redirect: true, ..from }
}

/// Returns the last of the empty batches that follow each other from `last` on, as far as they can be read without
/// waiting.
async fn find_last_empty(call: &Call, request: &FetchRequest, from: FetchFrom, mut last: BatchHeader) -> BatchHeader {
    loop {
        let search = FetchRequest { max_bytes: SEARCH_BYTES, ..request.clone() };
        let from = FetchFrom { max_bytes: SEARCH_BYTES, ..after(from, &last) };
        let found = respond(call, &search, call.listener.api.records.fetch(&search, &[from])).await.pop();
        let Some(FetchedPartition { result: Ok(read), .. }) = found else { return last };
        match headers(&read.records).take_while(is_empty).last() {
            Some(later) => last = later,
            None => return last,
        }
    }
}

/// Removes the empty batches, except a last one of the log behind others. If there were no others, returns the last
/// one.
fn remove_empty(found: &mut FetchedPartition, isolation: IsolationLevel) -> Option<BatchHeader> {
    let read = found.result.as_mut().ok()?;
    let pieces = &mut read.records;
    let last = headers(pieces).filter(is_empty).last()?;
    // Thousands of small slices would cost more than this copy.
    let mut kept = BytesMut::with_capacity(pieces.iter().map(Bytes::len).sum());
    for piece in pieces.drain(..) {
        let mut position = 0;
        for header in BatchHeader::parse_all(&piece) {
            if !is_empty(&header) {
                kept.extend_from_slice(&piece[position..position + header.total_len()]);
            }
            position += header.total_len();
        }
    }
    if kept.is_empty() {
        return Some(last);
    }
    pieces.push(kept.freeze());
    add_if_at_end(read, &last, isolation);
    None
}

fn headers(pieces: &[Bytes]) -> impl Iterator<Item = BatchHeader> {
    pieces.iter().flat_map(|piece| BatchHeader::parse_all(piece))
}

/// A producer's last batches stay in a compacted log without their records, and break the same clients as fillers do.
fn is_empty(header: &BatchHeader) -> bool {
    header.record_count == 0
}

/// Adds a filler for the `empty` batch, if the consumer can read nothing after it.
fn add_if_at_end(read: &mut Fetched, empty: &BatchHeader, isolation: IsolationLevel) {
    let end = match isolation {
        IsolationLevel::ReadCommitted => read.last_stable,
        IsolationLevel::ReadUncommitted => read.high_watermark,
    };
    if empty.next_offset() == end {
        read.records.push(filler(empty.base_offset, end, empty.leader_epoch));
    }
}
