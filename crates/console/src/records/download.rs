//! Reads all records of a download, a part at a time.
//!
//! **Invariant**: a download has all matching records that its partitions had when it began, or it fails. Each
//! partition's records have the order of their offsets, so that `highwater produce` restores the order of each key.

use std::collections::{BTreeSet, VecDeque};
use std::io::{self, BufWriter, Write};
use std::time::Duration;

use highwater_client::ConsumerRecord;
use highwater_record_tools::{DecodedRecord, RecordFormat, RecordSearch, StartPosition};
use highwater_types::{Offset, PartitionId, TopicId};
use tokio::sync::mpsc;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use super::quota::ViewerQuota;
use super::read::{DOWNLOAD_LIMITS, RecordRequest, RecordsRead, decoder};
use crate::context::PageContext;
use crate::params::{Params, parse_offsets};
use crate::problem::Problem;

/// A download fails if it does not advance for this long. That exceeds the default timeout of a transaction.
const STALL_MAX: Duration = Duration::from_secs(90);
const STALL_PAUSE: Duration = Duration::from_millis(200);
/// The line of a larger record is sent in pieces. JSON can take six times the bytes of a record.
const LARGE_RECORD_BYTES: usize = 2 << 20;
const PIECE_BYTES: usize = 256 << 10;

/// The records of a partition that are not read yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Unread {
    partition: PartitionId,
    from: StartPosition,
    end: Offset,
}

impl Unread {
    /// Returns what is left after `read`. That is `self` after a timeout, or in front of an open transaction.
    fn after(self, read: &RecordsRead) -> Option<Self> {
        let next = read.next_place.as_deref().and_then(|place| parse_offsets(place).remove(&self.partition));
        let open = read.held_back.iter().find(|(partition, _)| *partition == self.partition).map(|(_, at)| *at);
        let at = next.or(open).filter(|at| *at < self.end)?;
        let from = match self.from {
            StartPosition::Offset(from) => StartPosition::Offset(at.max(from)),
            // The first record of that time may lie behind the open transaction.
            from if next.is_none() && read.read_records == 0 => from,
            _ => StartPosition::Offset(at),
        };
        Some(Self { from, ..self })
    }
}

pub struct Download {
    context: PageContext,
    topic: String,
    topic_id: TopicId,
    partition_count: usize,
    request: RecordRequest,
    search: RecordSearch,
    unread: VecDeque<Unread>,
    /// Since when the reads have not advanced.
    stalled_since: Option<Instant>,
    /// The records that were read and not returned yet.
    records: std::vec::IntoIter<ConsumerRecord>,
    /// The rest of the last large record.
    large_line: Option<mpsc::Receiver<Vec<u8>>>,
}

/// Writes the line of a record on another thread, which waits while its last piece is not taken.
fn write_in_pieces(decoded: DecodedRecord<'_>, partition_count: usize) -> mpsc::Receiver<Vec<u8>> {
    let DecodedRecord { record, key, value, matched } = decoded;
    let record = record.clone();
    let (sender, pieces) = mpsc::channel(1);
    tokio::task::spawn_blocking(move || {
        let mut out = BufWriter::with_capacity(PIECE_BYTES, PieceWriter(sender));
        let decoded = DecodedRecord { record: &record, key, value, matched };
        // An error means that the download has ended.
        let written = RecordFormat::Json.export(&mut out, &decoded, Some(partition_count));
        let _ = written.and_then(|()| out.flush());
    });
    pieces
}

struct PieceWriter(mpsc::Sender<Vec<u8>>);

impl Write for PieceWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = &bytes[..bytes.len().min(PIECE_BYTES)];
        self.0.blocking_send(piece.to_vec()).map_err(io::Error::other)?;
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Download {
    /// Finds the ends of the partitions, and reads the first part, while a failure can still become a status code.
    pub async fn begin(context: PageContext, topic: String) -> Result<Self, Problem> {
        let asked = RecordRequest::parse(&context.params)?;
        let state = context.topic(&topic)?;
        let wanted: BTreeSet<PartitionId> = asked.partition.into_iter().collect();
        let mut unread = VecDeque::new();
        for (partition, described) in context.api().admin.describe_partitions(&context.caller, state.id, wanted).await?
        {
            let unavailable = |why| Problem::later(format!("Partition {partition} is unavailable: {why}"));
            let described = described.map_err(|error| unavailable(error.message))?;
            if described.log_start_offset < described.high_watermark {
                let from = asked.from.unwrap_or(StartPosition::Offset(described.log_start_offset));
                unread.push_back(Unread { partition, from, end: described.high_watermark });
            }
        }
        // The download does not depend on the page of results that has linked to it.
        let mut request = RecordRequest::parse(&Params::default())?;
        request.filter = asked.filter;
        let mut download = Self {
            search: request.search(&context)?,
            topic_id: state.id,
            partition_count: state.partitions.len(),
            stalled_since: None,
            records: Vec::new().into_iter(),
            large_line: None,
            context,
            topic,
            request,
            unread,
        };
        download.read_part().await?;
        Ok(download)
    }

    /// Returns the next record as a line of JSON, or a piece of it, once the viewer's quota allows it. `None`: that was
    /// all.
    pub async fn next_piece(&mut self) -> Result<Option<Vec<u8>>, Problem> {
        if let Some(pieces) = &mut self.large_line
            && let Some(piece) = pieces.recv().await
        {
            return Ok(Some(piece));
        }
        let record = loop {
            match self.records.next() {
                Some(record) => break record,
                None if self.unread.is_empty() => return Ok(None),
                None => self.read_part().await?,
            }
        };
        ViewerQuota::throttle(&self.context, &record).await;
        // Decoding can take some milliseconds. Other tasks of this thread go on in between.
        yield_now().await;
        let (mut line, decoded) = (Vec::new(), decoder(&self.context)?.decode(&record).await);
        if record.key.iter().chain(&record.value).map(|bytes| bytes.len()).sum::<usize>() > LARGE_RECORD_BYTES {
            let pieces = self.large_line.insert(write_in_pieces(decoded, self.partition_count));
            return Ok(pieces.recv().await);
        }
        RecordFormat::Json.export(&mut line, &decoded, Some(self.partition_count)).expect("a vector takes all bytes");
        Ok(Some(line))
    }

    async fn read_part(&mut self) -> Result<(), Problem> {
        let Some(unread) = self.unread.pop_front() else { return Ok(()) };
        (self.request.partition, self.request.from) = (Some(unread.partition), Some(unread.from));
        let mut read = self.request.read(&self.context, &self.topic, &mut self.search, DOWNLOAD_LIMITS).await?;
        if self.context.topic(&self.topic)?.id != self.topic_id {
            return Err(Problem::conflict(format!("Topic `{}` was deleted during the download.", self.topic)));
        }
        if !read.unreadable.is_empty() {
            read.check_readable()?;
        }
        let rest = unread.after(&read);
        if rest != Some(unread) {
            self.stalled_since = None;
        } else if self.stalled_since.get_or_insert_with(Instant::now).elapsed() < STALL_MAX {
            sleep(STALL_PAUSE).await;
        } else {
            return Err(Problem::later(format!("The read of partition {} timed out.", unread.partition)));
        }
        if let Some(rest) = rest {
            self.unread.push_front(rest);
        }
        read.records.retain(|record| record.offset < unread.end);
        self.records = read.records.into_iter();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_is_read_up_to_its_first_end_also_behind_an_open_transaction() {
        let from = |offset| StartPosition::Offset(Offset::new(offset));
        let unread = Unread { partition: PartitionId::new(2), from: from(5), end: Offset::new(20_000) };
        let next = |place: Option<&str>, open: Option<i64>| {
            let held_back = open.into_iter().map(|at| (unread.partition, Offset::new(at))).collect();
            let read = RecordsRead { next_place: place.map(str::to_owned), held_back, ..RecordsRead::default() };
            unread.after(&read).map(|rest| rest.from)
        };
        assert_eq!(next(Some("2:10005"), Some(15_000)), Some(from(10_005)));
        assert_eq!([next(None, Some(7)), next(None, Some(3))], [Some(from(7)), Some(from(5))]);
        assert_eq!([next(None, None), next(Some("2:20000"), None), next(None, Some(20_000))], [None; 3]);
    }
}
