//! Reads records of several partitions in one order, the newest or the oldest first, without reading many more records
//! than are wanted.
//!
//! Each partition is read in windows of offsets. The records are merged by their timestamps, so that the records of one
//! partition keep their order. The merge stops at a partition of which all read records are taken, because its next
//! record may come before those of the others. Then more windows are read.
//!
//! Example: the newest 10 records are wanted. Partition 0 ends at offset 1000, and partition 1 at 500.
//! 1. The first windows are 996 to 1000 and 496 to 500.
//! 2. All 4 records of partition 0 are newer than those of partition 1. The merge takes them, and stops: record 995 of
//!    partition 0 may be newer than record 499 of partition 1.
//! 3. The next windows are eight times as large: 964 to 996 and 464 to 496. Now there are enough records.

mod found;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use highwater_client::{
    Admin, AdminError, ConsumeError, Consumer, ConsumerRecord, IsolationLevel, Offset, OffsetAt, PartitionId,
    StallTimeout, StalledPartition, StartAt,
};
use tokio::time::Instant;

use crate::RecordSearch;
use crate::scan::found::FoundRecords;

/// The number of offsets in the first window of each partition. It is small, because the size of the records is not
/// known yet.
const FIRST_WINDOW: u64 = 4;
/// The factor by which the next windows are larger than the last ones, unless that would be too many bytes.
const WINDOW_GROWTH: u64 = 8;
/// Other tasks of the thread go on each time that a scan has searched for this long.
const TURN_TIME: Duration = Duration::from_millis(1);
/// A poll waits this long for records. A window can end with offsets that have no record.
const POLL_WAIT: Duration = Duration::from_millis(50);

/// The name of a topic, and the number of a partition.
pub type NamedPartition = (String, PartitionId);

/// Offsets of a partition. `end` is the offset after the last one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OffsetRange {
    pub start: Offset,
    pub end: Offset,
}

/// The order in which records are read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    NewestFirst,
    OldestFirst,
}

/// The bounds of a scan. It ends at the first one that it reaches.
#[derive(Debug, Clone, Copy)]
pub struct ScanLimits {
    /// The number of records that are wanted.
    pub records_max: usize,
    /// About the largest number of bytes that are read, including those of records that do not match. It also limits
    /// the memory of the records that are returned, unless there is only one.
    pub bytes_max: u64,
    /// The timeout. `None`: there is none.
    pub time_max: Option<Duration>,
}

/// The result of a scan.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScanResult {
    /// The records that match, in the order that was asked for.
    pub records: Vec<ConsumerRecord>,
    /// The offsets that were not read, or whose records are not in `records`. A scan of them continues this one.
    pub rest: BTreeMap<NamedPartition, OffsetRange>,
    /// The number of records that were searched, whether they match or not.
    pub read_records: u64,
    /// The timeout has ended the scan before it had the wanted records.
    pub is_timed_out: bool,
    /// The partitions that the scan was waiting for at the timeout, if the reason is known.
    pub stalled: Vec<StalledPartition>,
}

impl OffsetRange {
    pub fn is_empty(self) -> bool {
        self.start >= self.end
    }

    /// Returns the `offsets` that are read next.
    fn next_window(self, order: Order, offsets: u64) -> Self {
        match order {
            Order::NewestFirst => {
                let start = Offset::new(self.end.get().saturating_sub_unsigned(offsets));
                Self { start: self.start.max(start), ..self }
            }
            Order::OldestFirst => {
                let end = Offset::new(self.start.get().saturating_add_unsigned(offsets));
                Self { end: self.end.min(end), ..self }
            }
        }
    }
}

/// Returns the current start and end of each partition of a topic, as a reader with this isolation level sees them.
/// `partitions`: empty for all.
pub async fn offset_ranges(
    admin: &Admin,
    topic: &str,
    partitions: &[PartitionId],
    isolation: IsolationLevel,
) -> Result<BTreeMap<PartitionId, OffsetRange>, AdminError> {
    let starts = admin.list_offsets_as(topic, partitions, OffsetAt::Earliest, isolation).await?;
    let ends = admin.list_offsets_as(topic, partitions, OffsetAt::Latest, isolation).await?;
    let starts: BTreeMap<_, _> = starts.into_iter().map(|(id, start)| (id, start.offset)).collect();
    let range = |(id, end): (PartitionId, highwater_client::TimestampedOffset)| {
        let start = starts.get(&id).copied().flatten().unwrap_or(Offset::ZERO);
        Some((id, OffsetRange { start, end: end.offset? }))
    };
    Ok(ends.into_iter().filter_map(range).collect())
}

/// Reads records of `ranges` in this order, and returns those that match. Changes the consumer's assignment.
///
/// Fails if a partition can't be read any further, or after the [`StallTimeout`].
pub async fn scan(
    consumer: &mut Consumer,
    ranges: BTreeMap<NamedPartition, OffsetRange>,
    order: Order,
    limits: ScanLimits,
    search: &mut RecordSearch,
) -> Result<ScanResult, ConsumeError> {
    let deadline = limits.time_max.map(|time| Instant::now() + time);
    let mut merge = Merge::new(order, limits.records_max, ranges);
    let mut totals = ScanTotals::default();
    let mut found = FoundRecords::new(order, limits.bytes_max);
    let mut window = FIRST_WINDOW;
    let mut is_timed_out = false;
    let mut stalled = Vec::new();
    loop {
        let windows = merge.next_windows(window);
        if windows.is_empty() || totals.bytes >= limits.bytes_max || found.is_full {
            break;
        }
        read_windows(consumer, &windows, deadline, search, &mut totals, &mut found).await?;
        for (id, window) in &windows {
            found.end_at(id, consumer.position(&id.0, id.1).map_or(window.start, |position| position.offset));
            let (read, records) = found.take(id);
            merge.add(id, read, *window, records);
        }
        if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            is_timed_out = !merge.next_windows(window).is_empty();
            stalled = consumer.stalled();
            stalled.retain(|stall| {
                let window = windows.get(&(stall.topic.to_string(), stall.partition));
                is_timed_out && window.is_some_and(|window| stall.offset < window.end)
            });
            break;
        }
        let affordable = totals.records_within(limits.bytes_max.saturating_sub(totals.bytes)) / windows.len() as u64;
        window = window.saturating_mul(WINDOW_GROWTH).min(affordable).max(1);
    }
    let (records, rest) = merge.finish();
    Ok(ScanResult { records, rest, read_records: totals.searched, is_timed_out, stalled })
}

/// The amount that a scan has read.
#[derive(Debug, Default)]
struct ScanTotals {
    records: u64,
    bytes: u64,
    /// The records inside of the windows. A consumer also returns those after a window, which are not searched.
    searched: u64,
}

impl ScanTotals {
    fn add(&mut self, record: &ConsumerRecord) {
        let length = |bytes: &Option<bytes::Bytes>| bytes.as_ref().map_or(0, bytes::Bytes::len);
        let headers: usize = record.headers.iter().map(|header| header.name.len() + length(&header.value)).sum();
        self.records += 1;
        self.bytes += (length(&record.key) + length(&record.value) + headers) as u64;
    }

    /// Returns the number of records that probably fit into `bytes`, if they are as large as those before.
    fn records_within(&self, bytes: u64) -> u64 {
        let average = (self.bytes / self.records.max(1)).max(1);
        bytes / average
    }
}

/// Reads the windows to their ends, or until the deadline. That is checked for each record, because a record of a few
/// bytes can take long to decode.
async fn read_windows(
    consumer: &mut Consumer,
    windows: &BTreeMap<NamedPartition, OffsetRange>,
    deadline: Option<Instant>,
    search: &mut RecordSearch,
    totals: &mut ScanTotals,
    found: &mut FoundRecords,
) -> Result<(), ConsumeError> {
    let starts = windows.iter().map(|((topic, id), window)| (topic, *id, StartAt::Offset(window.start)));
    let starts: Vec<_> = starts.collect();
    consumer.assign(starts).await?;
    found.begin_windows(windows.clone());
    let mut turn_began = Instant::now();
    let mut unread = windows.clone();
    let mut stall_timeout = StallTimeout::default();
    while deadline.is_none_or(|deadline| Instant::now() < deadline) {
        unread
            .retain(|id, _| consumer.position(&id.0, id.1).is_none_or(|position| found.is_wanted(id, position.offset)));
        if unread.is_empty() {
            break;
        }
        stall_timeout.check(consumer, |topic, id| unread.contains_key(&(topic.to_owned(), id)))?;
        for record in consumer.poll(POLL_WAIT).await? {
            let now = Instant::now();
            if now - turn_began >= TURN_TIME {
                tokio::task::yield_now().await;
                turn_began = Instant::now();
            }
            let id = (record.topic.to_string(), record.partition);
            if deadline.is_some_and(|deadline| now >= deadline) {
                found.end_at(&id, record.offset);
                continue;
            }
            totals.add(&record);
            let is_in_window = found.is_wanted(&id, record.offset);
            totals.searched += u64::from(is_in_window);
            if is_in_window && search.matches(&record).await {
                found.add(id, record);
            }
        }
    }
    Ok(())
}

/// Merges the records of several partitions in one order. Says which offsets have to be read for that.
#[derive(Debug)]
struct Merge {
    order: Order,
    records_max: usize,
    merged: Vec<ConsumerRecord>,
    partitions: BTreeMap<NamedPartition, PartitionScan>,
}

#[derive(Debug)]
struct PartitionScan {
    /// The offsets that are not read yet.
    left: OffsetRange,
    /// The records that were read and match, without those that are merged. They have the order of their offsets.
    found: VecDeque<ConsumerRecord>,
}

impl PartitionScan {
    /// Returns whether the next record is not known yet.
    fn has_to_be_read(&self) -> bool {
        self.found.is_empty() && !self.left.is_empty()
    }
}

impl Merge {
    fn new(order: Order, records_max: usize, ranges: BTreeMap<NamedPartition, OffsetRange>) -> Self {
        let partition = |(id, left)| (id, PartitionScan { left, found: VecDeque::new() });
        Self { order, records_max, merged: Vec::new(), partitions: ranges.into_iter().map(partition).collect() }
    }

    /// Merges what can be merged. Returns the offsets that have to be read before more can be merged. Returns none if
    /// there are enough records, or no more.
    fn next_windows(&mut self, offsets: u64) -> BTreeMap<NamedPartition, OffsetRange> {
        while self.merged.len() < self.records_max && !self.partitions.values().any(PartitionScan::has_to_be_read) {
            match self.take_next() {
                Some(record) => self.merged.push(record),
                None => return BTreeMap::new(),
            }
        }
        let missing = self.records_max - self.merged.len();
        // Partitions that will soon lack records are read in the same round, too.
        let lacking = self
            .partitions
            .iter()
            .filter(|(_, partition)| partition.found.len() < missing && !partition.left.is_empty());
        lacking.map(|(id, it)| (id.clone(), it.left.next_window(self.order, offsets))).collect()
    }

    /// Adds the matching records of `window`, of which the offsets `read` were read.
    fn add(&mut self, id: &NamedPartition, read: OffsetRange, window: OffsetRange, records: VecDeque<ConsumerRecord>) {
        let Some(partition) = self.partitions.get_mut(id) else { return };
        match self.order {
            // Records are read in the order of their offsets. If the newest of the window are missing, the others can't
            // come first.
            Order::NewestFirst if read.end < window.end => {}
            Order::NewestFirst => {
                partition.left.end = read.start;
                records.into_iter().rev().for_each(|record| partition.found.push_front(record));
            }
            Order::OldestFirst => {
                partition.left.start = read.end;
                partition.found.extend(records);
            }
        }
    }

    /// Takes the next record in the order, as far as the records are known.
    fn take_next(&mut self) -> Option<ConsumerRecord> {
        let partitions = self.partitions.values_mut().filter(|partition| !partition.found.is_empty());
        match self.order {
            Order::NewestFirst => {
                partitions.max_by_key(|partition| partition.found.back().map(|last| last.timestamp))?.found.pop_back()
            }
            Order::OldestFirst => partitions
                .min_by_key(|partition| partition.found.front().map(|first| first.timestamp))?
                .found
                .pop_front(),
        }
    }

    /// Returns the merged records, and the offsets that are left. If a limit has ended the scan early, some partitions
    /// may lack records between those of the others.
    fn finish(mut self) -> (Vec<ConsumerRecord>, BTreeMap<NamedPartition, OffsetRange>) {
        while self.merged.len() < self.records_max {
            let Some(record) = self.take_next() else { break };
            self.merged.push(record);
        }
        let order = self.order;
        let rest = |(id, PartitionScan { left, found }): (NamedPartition, PartitionScan)| {
            let left = match order {
                Order::NewestFirst => {
                    OffsetRange { end: found.back().map_or(left.end, |last| last.offset.next()), ..left }
                }
                Order::OldestFirst => OffsetRange { start: found.front().map_or(left.start, |it| it.offset), ..left },
            };
            (id, left)
        };
        (self.merged, self.partitions.into_iter().map(rest).collect())
    }
}

#[cfg(test)]
mod tests {
    use highwater_client::{LeaderEpoch, TimestampMs, TopicName};

    use super::*;

    /// The timestamps of the records of each partition.
    type Logs = [&'static [i64]];

    fn id(partition: usize) -> NamedPartition {
        ("t".to_owned(), PartitionId::new(partition as u32))
    }

    fn whole(logs: &Logs) -> BTreeMap<NamedPartition, OffsetRange> {
        let range = |log: &&[i64]| OffsetRange { start: Offset::ZERO, end: Offset::new(log.len() as i64) };
        logs.iter().enumerate().map(|(partition, log)| (id(partition), range(log))).collect()
    }

    fn record(partition: PartitionId, offset: i64, timestamp: i64) -> ConsumerRecord {
        ConsumerRecord {
            topic: TopicName::new("t").unwrap(),
            topic_id: highwater_client::TopicId::NIL,
            partition,
            offset: Offset::new(offset),
            leader_epoch: LeaderEpoch::FIRST,
            timestamp: TimestampMs::new(timestamp),
            key: None,
            value: None,
            headers: Vec::new(),
        }
    }

    /// Reads `ranges` of `logs`. Returns the partition and the offset of each record, the offsets that are left, and
    /// the number of records that were read.
    fn merge(
        logs: &Logs,
        ranges: BTreeMap<NamedPartition, OffsetRange>,
        order: Order,
        records_max: usize,
    ) -> (Vec<(u32, i64)>, BTreeMap<NamedPartition, OffsetRange>, usize) {
        let mut merge = Merge::new(order, records_max, ranges);
        let mut read = 0;
        loop {
            let windows = merge.next_windows(2);
            if windows.is_empty() {
                break;
            }
            for (id, window) in windows {
                let log = logs[id.1.get() as usize];
                let offsets = window.start.get()..window.end.get();
                let records: VecDeque<_> = offsets.map(|at| record(id.1, at, log[at as usize])).collect();
                read += records.len();
                merge.add(&id, window, window, records);
            }
        }
        let (records, rest) = merge.finish();
        (records.iter().map(|record| (record.partition.get(), record.offset.get())).collect(), rest, read)
    }

    const LOGS: &Logs = &[&[1, 4, 5], &[2, 9, 3], &[]];

    #[test]
    fn the_newest_records_of_all_partitions_come_in_the_order_of_time_and_of_offsets() {
        let newest = |count| merge(LOGS, whole(LOGS), Order::NewestFirst, count).0;
        assert_eq!(newest(2), [(0, 2), (0, 1)]);
        assert_eq!(newest(4), [(0, 2), (0, 1), (1, 2), (1, 1)], "partition 1 keeps its order, although 9 is after 3");
        assert_eq!(newest(100).len(), 6);
        assert!(newest(0).is_empty());
    }

    #[test]
    fn the_oldest_records_come_first_if_that_is_wanted() {
        let oldest = merge(LOGS, whole(LOGS), Order::OldestFirst, 4).0;
        assert_eq!(oldest, [(0, 0), (1, 0), (0, 1), (0, 2)]);
    }

    #[test]
    fn the_rest_of_a_scan_has_exactly_the_records_that_it_has_not_returned() {
        for order in [Order::NewestFirst, Order::OldestFirst] {
            let all = merge(LOGS, whole(LOGS), order, 100).0;
            let mut ranges = whole(LOGS);
            let mut pages = Vec::new();
            for _ in 0..6 {
                let (records, rest, _) = merge(LOGS, ranges, order, 1);
                pages.extend(records);
                ranges = rest;
            }
            assert_eq!(pages, all, "{order:?}");
            assert!(ranges.values().all(|range| range.is_empty()), "{order:?}");
        }
    }

    #[test]
    fn not_many_more_records_are_read_than_are_wanted() {
        let long: Vec<i64> = (0..1000).collect();
        let long: &'static [i64] = long.leak();
        let (records, _, read) = merge(&[long, long], whole(&[long, long]), Order::NewestFirst, 10);
        assert_eq!(records.len(), 10);
        assert!(read <= 40, "{read}");
    }

    #[test]
    fn a_window_that_was_not_read_to_its_end_gives_no_newest_records_and_stays_to_be_read() {
        let range = OffsetRange { start: Offset::ZERO, end: Offset::new(10) };
        let part = OffsetRange { end: Offset::new(5), ..range };
        let records: VecDeque<_> = (0..5).map(|at| record(PartitionId::new(0), at, at)).collect();
        let finish = |order| {
            let mut merge = Merge::new(order, 100, BTreeMap::from([(id(0), range)]));
            merge.add(&id(0), part, range, records.clone());
            let (records, rest) = merge.finish();
            (records.len(), rest[&id(0)])
        };
        assert_eq!(finish(Order::NewestFirst), (0, range));
        assert_eq!(finish(Order::OldestFirst), (5, OffsetRange { start: Offset::new(5), ..range }));
    }
}
