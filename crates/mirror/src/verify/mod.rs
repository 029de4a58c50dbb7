//! Compares a partition with the source's, at its leader. Both sides are read as a consumer with `read_committed` reads
//! them, so the comparison includes which transactions are aborted.

mod comparison;

use std::time::Duration;

use highwater_kafka_client::Connection;
use highwater_record::Batch;
use highwater_replica::partition::{MirrorHandle, PartitionError, partition_error};
use highwater_types::{ErrorCode, IsolationLevel, Offset, OffsetAt, ProducerId, RequestError, TopicPartition};
use highwater_views::MirrorVerification;
use kafka_protocol::ResponseError;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use self::comparison::{Comparison, Side};
use crate::copy::{Failure, Probed, next_batch, probe};
use crate::local_log;
use crate::service::RunningMirror;
use crate::source::{Boundary, FetchOptions, Source, SourceError, SourcePartition};

const READ_BYTES: usize = 2 << 20;
/// A partition whose lag is below this is keeping up, so a comparison waits for its newest records.
const LAG_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The number of times that a comparison begins, if retention deletes the records that it is about to read.
const ATTEMPTS_MAX: usize = 5;

/// The result of a comparison, as brokers send it to each other. See [`MirrorVerification`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Outcome {
    pub compared: u64,
    pub bytes: u64,
    pub skipped: u64,
    pub difference: Option<String>,
}

impl From<Outcome> for MirrorVerification {
    fn from(Outcome { compared, bytes, skipped, difference }: Outcome) -> Self {
        Self { compared, bytes, skipped, difference }
    }
}

/// Why a comparison has no result.
enum Interruption {
    Source(SourceError),
    Local(PartitionError),
}

impl From<SourceError> for Interruption {
    fn from(error: SourceError) -> Self {
        Self::Source(error)
    }
}

impl From<PartitionError> for Interruption {
    fn from(error: PartitionError) -> Self {
        Self::Local(error)
    }
}

pub(crate) async fn partition(mirror: &RunningMirror, tp: TopicPartition) -> Result<Outcome, RequestError> {
    let mut attempts = 0;
    loop {
        attempts += 1;
        let (error, may_pass) = match compare(mirror, tp).await {
            Ok(outcome) => return Ok(outcome),
            Err(Interruption::Source(error)) => {
                let may_pass =
                    error.code.is_none_or(|code| code.is_retriable() || code == ResponseError::OffsetOutOfRange);
                (error.into(), may_pass)
            }
            Err(Interruption::Local(error)) => {
                (partition_error(&error, &mirror.image()), error.code() == ErrorCode::OffsetOutOfRange)
            }
        };
        if !may_pass || attempts == ATTEMPTS_MAX {
            return Err(error);
        }
        sleep(Duration::from_millis(200)).await;
    }
}

async fn compare(mirror: &RunningMirror, tp: TopicPartition) -> Result<Outcome, Interruption> {
    let source = &mirror.source;
    let image = mirror.image();
    let topic = image.topic(tp.topic).ok_or(PartitionError::UnknownTopicId(tp.topic))?;
    let local = mirror.broker.api.partitions.find(tp)?.for_mirror();
    let config = topic.config();
    let is_compacted = config.cleanup_policy.compacts() || config.was_compacted;
    let offset = async |at, isolation| {
        Ok::<_, PartitionError>(local.find_offset(at, isolation).await?.offset.unwrap_or_default())
    };
    let metadata = source.metadata(Some(&[topic.name.to_string()])).await?;
    let at = SourcePartition::of(&metadata, topic, tp.partition)?;
    let awaited = source.offset(&at, Boundary::HighWatermark).await?;
    let is_copied = topic.mirror.as_ref().is_some_and(|state| state.is_copied());
    let copied_to = wait_until_copied(mirror, &local, if is_copied { awaited } else { Offset::ZERO }).await?;
    // The local offsets come first. The source has had each of them, so it can't be behind unless it has lost records.
    let cut = crate::promoted::cut_offset(&image, &local);
    let local_start = offset(OffsetAt::Earliest, IsolationLevel::ReadCommitted).await?;
    let local_end = offset(OffsetAt::Latest, IsolationLevel::ReadCommitted).await?.min(cut.unwrap_or(Offset::MAX));
    let source_start = source.offset(&at, Boundary::LogStart).await?;
    let source_stable = source.offset(&at, Boundary::LastStable).await?;
    let source_end = source.offset(&at, Boundary::LogEnd).await?;
    let first_missing = copied_to.max(source_start);
    let missing = (first_missing < awaited && cut.is_none()).then(|| {
        format!("the source has the offsets {first_missing} to {}, which are not copied yet", awaited.plus(-1))
    });
    if is_copied && missing.is_some() {
        // A comparison would only slow the copy down.
        return Ok(Outcome {
            skipped: source_end.distance_from(source_start),
            difference: missing,
            ..Outcome::default()
        });
    }
    let start = local_start.max(source_start);
    let end = local_end.min(source_stable);
    let mut reader = SourceReader { mirror, connection: source.open(at.leader).await?, at, is_compacted, bytes: 0 };
    let mut comparison = Comparison::new(start..end, is_compacted);
    while let Some((side, from)) = comparison.next_read() {
        let (batches, aborted) = match side {
            Side::Here => read_local(&local, from).await?,
            Side::Source => reader.read(from).await?,
        };
        comparison.add(side, batches, aborted);
    }
    // A key that only one side has may have been written again beyond the compared offsets.
    let mut from = end;
    while comparison.has_unmatched_keys() && from < source_stable {
        let (batches, aborted) = reader.read(from).await?;
        from = batches.last().map_or(source_stable, |last| last.header().next_offset().max(from.next()));
        comparison.add_later(batches, aborted);
    }
    // After a promotion, only this cluster has the later records.
    let local_stable = offset(OffsetAt::Latest, IsolationLevel::ReadCommitted).await?;
    let mut from = end.max(start);
    while comparison.has_unmatched_keys() && from < local_stable {
        let (batches, aborted) = read_local(&local, from).await?;
        from = batches.last().map_or(local_stable, |last| last.header().next_offset().max(from.next()));
        comparison.add_later(batches, aborted);
    }
    let (compared, difference) = comparison.finish();
    let mut difference = difference.or(missing);
    if source_end < local_end && cut.is_none() {
        difference
            .get_or_insert(format!("the source's log ends at offset {source_end}, and this one ends at {local_end}"));
    }
    if let Some(cut) = cut.filter(|cut| *cut < source_end) {
        difference.get_or_insert(format!(
            "the source has the offsets {cut} to {}, which were not copied before the promotion",
            source_end.plus(-1)
        ));
    }
    let skipped = source_end.distance_from(source_start).saturating_sub(end.distance_from(start));
    Ok(Outcome { compared, bytes: reader.bytes, skipped, difference })
}

/// Waits until the high watermark has reached `awaited`, unless the partition lags by [`LAG_MAX`]. Returns it.
async fn wait_until_copied(
    mirror: &RunningMirror,
    local: &MirrorHandle,
    awaited: Offset,
) -> Result<Offset, PartitionError> {
    let progress = mirror.progress.lock().get(&local.tp()).cloned();
    let lag = progress.map_or(Duration::ZERO, |progress| progress.lock().lag(mirror.broker.now()));
    let deadline = Instant::now() + LAG_MAX.saturating_sub(lag);
    loop {
        let high_watermark = local.leader_positions()?.high_watermark;
        if high_watermark >= awaited || Instant::now() >= deadline {
            return Ok(high_watermark);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Batches, with the producers and first offsets of the aborted transactions among them.
type Read = (Vec<Batch>, Vec<(ProducerId, Offset)>);

async fn read_local(partition: &MirrorHandle, from: Offset) -> Result<Read, PartitionError> {
    let read = local_log::read(partition, from, READ_BYTES, IsolationLevel::ReadCommitted).await?;
    if read.batches.is_empty() { Err(PartitionError::OffsetNotAvailable) } else { Ok((read.batches, read.aborted)) }
}

struct SourceReader<'a> {
    mirror: &'a RunningMirror,
    connection: Connection,
    at: SourcePartition,
    is_compacted: bool,
    bytes: u64,
}

impl SourceReader<'_> {
    /// Reads from an offset below the last stable one. Returns no batches if compaction has removed all that follow.
    async fn read(&mut self, from: Offset) -> Result<Read, SourceError> {
        let options = FetchOptions {
            isolation: IsolationLevel::ReadCommitted,
            max_bytes: self.mirror.fetch_bytes(READ_BYTES),
            max_wait: Duration::from_secs(1),
        };
        for _ in 0..30 {
            // An operator may raise the limit during the wait.
            while Instant::now() < self.mirror.pacer.lock().ready_at() {
                sleep(POLL_INTERVAL).await;
            }
            let mut fetched = Source::fetch_one_on(&self.connection, &self.at, from, options).await?;
            self.bytes += fetched.records.len() as u64;
            self.mirror.charge(fetched.records.len() as u64);
            let mut batches = Vec::new();
            while let Some(batch) = next_batch(&mut fetched.records)
                .map_err(|(Failure::Stop(why) | Failure::Retry(why))| SourceError::new(why))?
            {
                batches.push(batch);
            }
            if batches.last().is_some_and(|last| from < last.header().next_offset()) {
                return Ok((batches, fetched.aborted));
            }
            let is_removed = |probed| match probed {
                Probed::Records(mut records) => next_batch(&mut records)
                    .is_ok_and(|next| next.is_some_and(|next| next.header().base_offset >= fetched.last_stable)),
                Probed::NothingBelow(_) => true,
            };
            if self.is_compacted && is_removed(probe(&self.mirror.source, &self.at, from).await?) {
                return Ok(Read::default());
            }
        }
        Err(SourceError::new(format!("the source does not send the records of {} from offset {from} on", self.at)))
    }
}
