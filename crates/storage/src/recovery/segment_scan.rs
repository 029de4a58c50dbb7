//! Scans one segment: indexes its batches, puts back those of the journal, and skips or truncates what is corrupt.

use std::io;
use std::sync::Arc;

use highwater_types::Offset;
use highwater_types::reach::{self, Mark};

use super::replay::Replay;
use super::{Recovery, ScannedSegment};
use crate::disk::{DiskFile, OpenMode};
use crate::indexer::Indexer;
use crate::scan::{Fault, Scanned, Scanner};
use crate::segment::Segment;

impl Recovery<'_> {
    /// Scans a segment from its last index entry at or below the recovery point on, and completes its indexes.
    /// Truncates it at the first fault above the recovery point.
    pub(super) fn scan_segment(
        &mut self,
        segment: Arc<Segment>,
        later: &[Offset],
        cut: &mut bool,
    ) -> io::Result<ScannedSegment> {
        let recovery_point = self.checkpoint.recovery_point;
        let file = self.disk.open(&segment.log_path(), OpenMode::ReadWrite)?;
        let mut len = file.len()?;
        let journaled = self.journaled.extract_if(.., |run| run.header.segment == segment.base);
        let mut replays: Vec<_> = journaled.map(|run| Replay::new(run, &self.checkpoint)).collect();
        let mut index = Indexer::load(self.disk, &segment, len)?;
        // The entry with which the segment was sealed. Unlike the headers that the scan reads, it has been verified.
        let sealed_with =
            index.times.last().filter(|last| later.first() == Some(&segment.base.plus(last.relative.into())));
        let (offset, position) = self.scan_start(&*file, &segment, &mut index, len)?;
        // A segment below the recovery point ends at the base offset of the next one, whatever its file says.
        let synced_end = later.first().copied().filter(|next| *next <= recovery_point);
        let interval = self.config.index_interval_bytes;
        // No batch reaches across the recovery point, unless that is the log's start, which can lie inside a batch.
        let boundary = Some(recovery_point).filter(|point| *point > self.checkpoint.start_offset);
        let mut scanner =
            Scanner::new(&*file, position, offset, len).with_end_offset(synced_end).with_boundary(boundary);
        if let Some(synced_end) = synced_end.filter(|_| sealed_with.is_some()) {
            // Checking the headers is enough, unless they don't add up to the whole segment.
            let mut headers =
                Scanner::new(&*file, position, offset, len).with_end_offset(Some(synced_end)).headers_only();
            while let Scanned::Batch { .. } = headers.next()? {}
            if (headers.position(), headers.expected_offset()) == (len, synced_end) {
                scanner = scanner.headers_only();
            }
        }
        let mut has_corrupt_tail = false;
        loop {
            let found = match scanner.peek()? {
                Scanned::Batch { header, .. }
                    if header.base_offset >= recovery_point && header.leader_epoch < self.latest_epoch =>
                {
                    reach::mark(Mark::TruncatedBatchReturned);
                    self.note_older_epoch()?;
                    Scanned::Bad(Fault::Epoch { latest: self.latest_epoch, found: header.leader_epoch })
                }
                Scanned::Batch { header, .. } if replays.iter().any(|replay| replay.is_foreign(&header)) => {
                    Scanned::Bad(Fault::Foreign)
                }
                Scanned::Batch { header, .. } if !self.accepts_epoch(&header, &replays) => {
                    Scanned::Bad(Fault::UnconfirmedEpoch(header.leader_epoch))
                }
                _ => scanner.next()?,
            };
            // A segment is complete where the next one begins. Journaled batches beyond that were truncated.
            let is_complete = later.first() == Some(&scanner.expected_offset());
            let replay = replays.iter_mut().find(|replay| replay.has(scanner.expected_offset()));
            if !is_complete && let (Scanned::End | Scanned::Bad(_), Some(replay)) = (&found, replay) {
                let bytes = replay.fill(&*file, scanner.position(), scanner.expected_offset(), self.latest_epoch)?;
                if bytes > 0 {
                    self.report.replayed_bytes += bytes;
                    len = len.max(scanner.position() + bytes);
                    scanner.reread(len);
                    continue;
                }
            }
            match found {
                Scanned::Batch { header, position } => {
                    self.note_epoch(&header, &replays)?;
                    replays.iter_mut().for_each(|replay| replay.on_batch(&header, position));
                    index.add(segment.base, &header, position, interval);
                    self.report.scanned_bytes += header.total_len() as u64;
                }
                Scanned::End => break,
                Scanned::Bad(fault) if scanner.expected_offset() < recovery_point => {
                    // If no intact batch follows below the recovery point, the caller notes the missing offsets.
                    if !self.skip_corruption(&segment, &mut scanner, &fault, synced_end.unwrap_or(recovery_point))? {
                        // A corrupt length looks like a shortened file. A clean shutdown would have recorded the end
                        // of the log, unless it knew of corruption.
                        has_corrupt_tail = fault != Fault::Cut || self.was_clean;
                        break;
                    }
                }
                Scanned::Bad(fault) => {
                    let position = scanner.position();
                    self.report.cut_bytes += len - position;
                    self.report.cut_because = Some(fault);
                    let good_after =
                        scanner.find_next_good_batch(Offset::MAX)?.is_some() || self.any_has_sound_batch(later)?;
                    self.prepare_cut(scanner.expected_offset(), good_after)?;
                    file.truncate(position)?;
                    *cut = true;
                    break;
                }
            }
        }
        index.max_timestamp = index.max_timestamp.max(sealed_with.map(|entry| entry.max_timestamp));
        for replay in replays {
            if replay.rewrite(&*file)? {
                self.replayed.insert(segment.log_path());
            }
        }
        Ok(ScannedSegment { segment, index, end: scanner.expected_offset(), len: scanner.position(), has_corrupt_tail })
    }

    /// Moves the scanner from a fault to the next intact batch up to the offset `limit`. Returns false if there is
    /// none.
    fn skip_corruption(
        &mut self,
        segment: &Segment,
        scanner: &mut Scanner<'_>,
        fault: &Fault,
        limit: Offset,
    ) -> io::Result<bool> {
        let from = scanner.expected_offset();
        let Some((position, to)) = scanner.find_next_good_batch(limit)? else { return Ok(false) };
        let file = segment.log_path();
        tracing::warn!(file = %file.display(), %fault, %from, %to, "found corruption below the recovery point");
        reach::mark(Mark::CorruptionFoundByRecovery);
        self.note_corruption(from, to);
        scanner.seek(position, to);
        Ok(true)
    }

    /// Returns whether any of the segments that start at these offsets has an intact batch.
    pub(super) fn any_has_sound_batch(&self, bases: &[Offset]) -> io::Result<bool> {
        for base in bases {
            let segment = Segment::new(self.dir.clone(), *base);
            let file = self.disk.open(&segment.log_path(), OpenMode::Read)?;
            let mut scanner = Scanner::new(&*file, 0, *base, file.len()?);
            match scanner.peek()? {
                Scanned::End => {}
                Scanned::Batch { .. } => return Ok(true),
                Scanned::Bad(_) if scanner.find_next_good_batch(Offset::MAX)?.is_some() => return Ok(true),
                Scanned::Bad(_) => {}
            }
        }
        Ok(false)
    }

    /// Returns where the scan starts: at the last index entry at or below the recovery point that is right, and
    /// that both indexes have. Removes later entries.
    fn scan_start(
        &self,
        file: &dyn DiskFile,
        segment: &Segment,
        index: &mut Indexer,
        len: u64,
    ) -> io::Result<(Offset, u64)> {
        loop {
            let (offset, position) = index.offsets.floor(segment.base, self.checkpoint.recovery_point);
            let holds = position == 0 || {
                let time = index.times.last_before(segment.base, offset);
                let mut scanner = Scanner::new(file, position, offset, len).headers_only();
                time.is_some_and(|entry| segment.base.plus(entry.relative.into()) == offset)
                    && matches!(scanner.peek()?, Scanned::Batch { .. })
            };
            if holds {
                index.truncate(segment.base, offset, position + 1);
                // The scan adds the timestamps of later batches. Those of earlier ones are in the time index.
                index.max_timestamp = index.times.last().map(|entry| entry.max_timestamp);
                return Ok((offset, position));
            }
            index.truncate(segment.base, offset, position);
        }
    }
}
