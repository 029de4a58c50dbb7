//! Appends by a leader and by a follower. Each is one write to the page cache, and stores either all of its batches or
//! none.

use std::io::IoSlice;

use bytes::{Bytes, BytesMut};
use highwater_record::{Batch, BatchHeader, EndTransactionMarker, HEADER_LEN, filler, set_append_time, stamp};
use highwater_types::reach::{self, Mark};
use highwater_types::{LeaderEpoch, Offset, TimestampMs, TimestampType};

use super::Log;
use crate::disk;
use crate::epoch_file::EpochRecord;
use crate::error::AppendError;
use crate::producers::marker_of;

/// The most bytes to which a batch is decompressed in order to cut off its first records.
const DECOMPRESSED_BYTES_MAX: usize = 256 << 20;

/// If the batches of an append are smaller than this on average, they are copied into one buffer, which the cache then
/// holds. Small slices of a large network buffer would keep all of that buffer in memory.
const COPY_BELOW_BYTES: usize = 16 << 10;

/// A producer's batch of at least this size can stay in the buffer in which it arrived, and is not copied.
const IN_PLACE_BYTES_MIN: usize = 64 << 10;

/// The headers of batches, and for each batch the transaction marker in it, if it is a control batch.
type HeadersAndMarkers = (Vec<BatchHeader>, Vec<Option<EndTransactionMarker>>);

fn headers_and_markers(batches: &[Batch]) -> HeadersAndMarkers {
    batches.iter().map(|batch| (*batch.header(), marker_of(batch))).unzip()
}

/// Returns the bytes of a batch so that they can be changed. They are copied if somebody else refers to them, or if the
/// buffer behind them is much larger (by more than an eighth).
fn into_writable_bytes(batch: Batch) -> BytesMut {
    let length = batch.bytes().len();
    match batch.into_bytes().try_into_mut() {
        Ok(bytes) if bytes.capacity() <= length + length / 8 => bytes,
        Ok(bytes) => BytesMut::from(&bytes[..]),
        Err(shared) => BytesMut::from(&shared[..]),
    }
}

/// The result of an append.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Appended {
    pub base_offset: Offset,
    /// The offset after the last record that was appended.
    pub end_offset: Offset,
    pub bytes: u64,
    /// The timestamp that all these records got, if the topic uses LogAppendTime.
    pub append_time: Option<TimestampMs>,
}

impl Log {
    /// Appends a producer's batches, as the leader. Writes the base offsets and the leader epoch into a copy of them.
    /// The batches must have been validated. Appends all of them or none.
    pub fn append_leader(
        &mut self,
        batches: &[Batch],
        epoch: LeaderEpoch,
        timestamp_type: TimestampType,
        now: TimestampMs,
    ) -> Result<Appended, AppendError> {
        self.checked(|log| {
            log.check_leader_append(batches, epoch)?;
            let mut bytes = BytesMut::with_capacity(batches.iter().map(|batch| batch.bytes().len()).sum());
            batches.iter().for_each(|batch| bytes.extend_from_slice(batch.bytes()));
            log.stamp_and_write(bytes, headers_and_markers(batches), epoch, timestamp_type, now)
        })
    }

    /// Does the same as [`append_leader`](Self::append_leader). But a large batch to which nobody else refers is
    /// changed in place, and its buffer stays in memory while the cache has the batch. So little else should lie in
    /// front of the batch in that buffer.
    pub fn append_leader_owned(
        &mut self,
        batches: Vec<Batch>,
        epoch: LeaderEpoch,
        timestamp_type: TimestampType,
        now: TimestampMs,
    ) -> Result<Appended, AppendError> {
        self.checked(|log| match <[Batch; 1]>::try_from(batches) {
            Ok([batch]) if batch.bytes().len() >= IN_PLACE_BYTES_MIN => {
                log.check_leader_append(std::slice::from_ref(&batch), epoch)?;
                let headers_and_markers = headers_and_markers(std::slice::from_ref(&batch));
                log.stamp_and_write(into_writable_bytes(batch), headers_and_markers, epoch, timestamp_type, now)
            }
            Ok(small) => log.append_leader(&small, epoch, timestamp_type, now),
            Err(several) => log.append_leader(&several, epoch, timestamp_type, now),
        })
    }

    fn check_leader_append(&self, batches: &[Batch], epoch: LeaderEpoch) -> Result<(), AppendError> {
        self.check_appendable()?;
        let latest = self.epochs.latest().unwrap_or(LeaderEpoch::NONE);
        match batches {
            [] => Err(AppendError::Empty),
            _ if epoch < latest => Err(AppendError::EpochWentBack { latest, found: epoch }),
            _ => Ok(()),
        }
    }

    /// `bytes` has the batches one after the other, as the producer sent them.
    fn stamp_and_write(
        &mut self,
        mut bytes: BytesMut,
        (mut headers, markers): HeadersAndMarkers,
        epoch: LeaderEpoch,
        timestamp_type: TimestampType,
        now: TimestampMs,
    ) -> Result<Appended, AppendError> {
        let append_time = (timestamp_type == TimestampType::LogAppendTime).then_some(now);
        let mut rest = &mut bytes[..];
        let mut next = self.end_offset();
        for header in &mut headers {
            let (batch, behind) = rest.split_at_mut(header.total_len());
            stamp(batch, next, epoch);
            header.base_offset = next;
            header.leader_epoch = epoch;
            if let Some(now) = append_time {
                set_append_time(batch, now);
                *header = BatchHeader::parse(batch).expect("a stamped batch has a valid header");
            }
            rest = behind;
            next = header.next_offset();
        }
        self.roll_if_needed(bytes.len() as u64, &headers, self.is_roll_due(now))?;
        self.segments.active_mut().first_append_at.get_or_insert(now);
        let appended = self.write_batches(&headers, vec![bytes.freeze()])?;
        self.apply_to_producers(&headers, markers);
        Ok(Appended { append_time, ..appended })
    }

    /// Appends the leader's batches, as a follower, without changing their bytes. The first batch must start at the
    /// log's end, each further one where the one before it ends, and leader epochs must not decrease. Only a filler may
    /// start before the log's end: the follower takes the rest of it. Appends nothing if a batch breaks these rules.
    /// After an error of the disk, the log may have the first batches.
    ///
    /// A follower can copy days of records in seconds, and retention deletes only whole segments. So it starts a new
    /// segment where the timestamps of the records have advanced by `segment.ms`.
    pub fn append_follower(&mut self, batches: &[Batch]) -> Result<Appended, AppendError> {
        self.checked(|log| {
            log.check_appendable()?;
            let cut = log.clip_to_log_end(batches);
            let batches = cut.as_deref().unwrap_or(batches);
            let mut expected = log.end_offset();
            let mut latest = log.epochs.latest().unwrap_or(LeaderEpoch::NONE);
            for header in batches.iter().map(Batch::header) {
                if header.base_offset != expected {
                    return Err(AppendError::OffsetGap { expected, found: header.base_offset });
                }
                if header.leader_epoch < latest {
                    return Err(AppendError::EpochWentBack { latest, found: header.leader_epoch });
                }
                expected = header.next_offset();
                latest = header.leader_epoch;
            }
            let mut appended: Option<Appended> = None;
            let mut rest = batches;
            while let [first, later @ ..] = rest {
                let own = Some(first.header().max_timestamp).filter(|timestamp| timestamp.get() >= 0);
                let is_too_old = log.is_past_segment(log.segments.active().first_timestamp, first);
                let since = if is_too_old { own } else { log.segments.active().first_timestamp.or(own) };
                let count = 1 + later.iter().take_while(|batch| !log.is_past_segment(since, batch)).count();
                let part = log.write_copied(&rest[..count], is_too_old)?;
                appended = Some(appended.map_or(part, |before| Appended {
                    end_offset: part.end_offset,
                    bytes: before.bytes + part.bytes,
                    ..before
                }));
                rest = &rest[count..];
            }
            appended.ok_or(AppendError::Empty)
        })
    }

    /// Returns whether `batch` is too new for a segment whose records begin at the timestamp `since`.
    fn is_past_segment(&self, since: Option<TimestampMs>, batch: &Batch) -> bool {
        let span = since.map(|since| batch.header().max_timestamp.get().saturating_sub(since.get()));
        let span = span.and_then(|span| u64::try_from(span).ok());
        self.config.retention_ms.is_some() && span.is_some_and(|span| span >= self.config.segment_ms)
    }

    /// Writes at least one of the leader's batches into one segment: a new one if the active one `is_too_old`.
    pub(super) fn write_copied(&mut self, batches: &[Batch], is_too_old: bool) -> Result<Appended, AppendError> {
        let total: usize = batches.iter().map(|batch| batch.bytes().len()).sum();
        let headers: Vec<BatchHeader> = batches.iter().map(|batch| *batch.header()).collect();
        let pieces = if total / batches.len() < COPY_BELOW_BYTES {
            let mut bytes = BytesMut::with_capacity(total);
            batches.iter().for_each(|batch| bytes.extend_from_slice(batch.bytes()));
            vec![bytes.freeze()]
        } else {
            batches.iter().map(|batch| batch.bytes().clone()).collect()
        };
        self.roll_if_needed(total as u64, &headers, is_too_old)?;
        let appended = self.write_batches(&headers, pieces)?;
        self.apply_to_producers(&headers, batches.iter().map(marker_of));
        Ok(appended)
    }

    /// Clips the first batch if it begins before this log's end, and returns the changed batches. `None`: nothing can
    /// or must be clipped.
    ///
    /// A leader's filler can begin before this log's end, because each replica is compacted on its own. Example: the
    /// leader has one filler for offsets 0 to 8. This follower ends at offset 5, because it still has batches for
    /// offsets 0 to 4. It appends a filler for offsets 5 to 8.
    ///
    /// Any other batch of the leader begins where a batch of this log ends, if the logs are the same up to there. There
    /// is one exception: an empty log that starts where the leader's log starts, if that is inside a batch. Then the
    /// records before the start are left out.
    fn clip_to_log_end(&self, batches: &[Batch]) -> Option<Vec<Batch>> {
        let first = batches.first()?.header();
        let end = self.end_offset();
        let overlaps = first.base_offset < end && end < first.next_offset();
        if !overlaps || !(first.is_filler() || self.start.offset() == end) {
            return None;
        }
        reach::mark_if(first.is_filler(), Mark::FillerClipped);
        reach::mark_if(!first.is_filler(), Mark::StartBatchClipped);
        let mut cut = batches.to_vec();
        cut[0] = rest_of_batch(&batches[0], end)?;
        Some(cut)
    }

    /// Writes the batches to the active segment, and adds them to the indexes and the cache. `pieces` has their bytes:
    /// one buffer for all batches, or one for each.
    fn write_batches(&mut self, headers: &[BatchHeader], pieces: Vec<Bytes>) -> Result<Appended, AppendError> {
        let total: u64 = pieces.iter().map(|piece| piece.len() as u64).sum();
        self.create_files_for_append(total)?;
        let base_offset = self.end_offset();
        if self.epoch_file.is_waiting() {
            self.sync.add_epochs();
        }
        for header in headers {
            self.assign_epoch(header.leader_epoch, header.base_offset)?;
            // Recovery would truncate a batch whose epoch is not in the file.
            self.epoch_file.write_waiting(&*self.disk).map_err(|error| self.handle_failed_write(error))?;
        }
        let active = self.segments.active_mut();
        active.allocate_for(total, self.config.segment_bytes);
        let slices: Vec<IoSlice<'_>> = pieces.iter().map(|piece| IoSlice::new(piece)).collect();
        if let Err(error) = active.file.write_at(active.len, &slices) {
            self.sync.add_active_segment();
            return Err(self.handle_failed_write(error));
        }
        active.segment.unload_arrival();
        self.sync.add_batches(base_offset, &pieces, total);
        self.config.status.spend(total);
        self.bytes_since_checkpoint += total;

        let base = active.base();
        for header in headers {
            if header.max_timestamp.get() >= 0 {
                active.first_timestamp.get_or_insert(header.max_timestamp);
            }
            active.index.add(base, header, active.len, self.config.index_interval_bytes);
            active.len += header.total_len() as u64;
            active.end = header.next_offset();
        }
        self.cache_pieces(headers, pieces);
        Ok(Appended { base_offset, end_offset: self.end_offset(), bytes: total, append_time: None })
    }

    fn cache_pieces(&mut self, headers: &[BatchHeader], pieces: Vec<Bytes>) {
        let limit = self.config.cache_bytes;
        match <[Bytes; 1]>::try_from(pieces) {
            Ok([all]) => self.cache.push(headers[0].base_offset, self.segments.active().end, all, limit),
            Err(each) => headers.iter().zip(each).for_each(|(header, bytes)| {
                self.cache.push(header.base_offset, header.next_offset(), bytes, limit);
            }),
        }
    }

    /// Starts a new segment if the active one has no room for `total` more bytes, or `is_too_old`.
    fn roll_if_needed(&mut self, total: u64, headers: &[BatchHeader], is_too_old: bool) -> Result<(), AppendError> {
        let active = self.segments.active();
        let too_large = active.len > 0 && active.len + total > self.config.segment_bytes;
        let last = headers.last().map_or(active.end, BatchHeader::last_offset);
        // An index entry has 32 bits for an offset, relative to the segment's base, and 32 bits for a position.
        let too_wide = last.distance_from(active.base()) > u64::from(u32::MAX)
            || active.len + total > u64::from(u32::MAX) - HEADER_LEN as u64;
        if too_large || too_wide || (is_too_old && active.len > 0) {
            match self.roll() {
                Err(error) if disk::is_disk_full(&error) => return Err(AppendError::DiskFull),
                // No file descriptor is free for a new segment. Append to the active one, if its indexes can still
                // address the batches.
                Err(error) if disk::is_out_of_descriptors(&error) && !too_wide => {
                    reach::mark(Mark::RollWithoutDescriptors);
                }
                Err(error) => return Err(self.fail_append(error)),
                Ok(()) => {}
            }
        }
        Ok(())
    }

    /// Handles a write that failed, perhaps after a part of it was written. After a shortage that part is truncated
    /// again, and later appends can succeed (T46). Any other error ends all writing (T44).
    fn handle_failed_write(&mut self, error: std::io::Error) -> AppendError {
        if !disk::is_shortage(&error) {
            return self.fail_append(error);
        }
        reach::mark_if(disk::is_disk_full(&error), Mark::WriteFailedOnFullDisk);
        // A follower's batches may have several leader epochs. The first one stays noted, because the next append
        // starts at the same offset. Later ones must go, or the log would reject the same batches when they come again.
        let beyond = self.end_offset().next();
        if let Err(error) = self.change_epochs(|epochs| epochs.truncate_from(beyond), EpochRecord::TruncateFrom(beyond))
        {
            return self.fail_append(error);
        }
        let active = self.segments.active_mut();
        match active.truncate_file(active.len) {
            Ok(()) => self.reject_append(error),
            Err(error) => self.fail_append(error),
        }
    }
}

/// Returns the part of `batch` from the offset `from` on, which lies inside it. `None` if its records can't be decoded.
pub(super) fn rest_of_batch(batch: &Batch, from: Offset) -> Option<Batch> {
    let header = batch.header();
    let bytes = if header.is_filler() {
        filler(from, header.next_offset(), header.leader_epoch)
    } else {
        batch.unpack(DECOMPRESSED_BYTES_MAX).ok()?.from_offset(from).ok()?
    };
    Batch::from_bytes(bytes).ok()
}
