//! The matching records of the windows that are being read, within a limit on their memory.
//!
//! The size of records is not known before they are read, and even the first windows of many partitions can have
//! gigabytes. Beyond the limit, the records that come last in the scan's order are dropped, and their windows shrink.
//! So a later scan reads them again.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use highwater_client::{ConsumerRecord, Offset};

use super::{NamedPartition, OffsetRange, Order};

pub(super) struct FoundRecords {
    order: Order,
    /// The records of each partition, in the order of their offsets.
    records: BTreeMap<NamedPartition, VecDeque<ConsumerRecord>>,
    /// The offsets of each partition that were not left out.
    searched: BTreeMap<NamedPartition, OffsetRange>,
    count: usize,
    /// The memory of all records that the scan has kept, also from earlier windows.
    bytes: u64,
    bytes_max: u64,
    /// True once a record was dropped.
    pub is_full: bool,
}

impl FoundRecords {
    pub fn new(order: Order, bytes_max: u64) -> Self {
        Self {
            order,
            records: BTreeMap::new(),
            searched: BTreeMap::new(),
            count: 0,
            bytes: 0,
            bytes_max,
            is_full: false,
        }
    }

    pub fn begin_windows(&mut self, windows: BTreeMap<NamedPartition, OffsetRange>) {
        self.searched = windows;
    }

    /// Returns whether the record at `offset` has to be searched.
    pub fn is_wanted(&self, id: &NamedPartition, offset: Offset) -> bool {
        self.searched.get(id).is_some_and(|searched| offset < searched.end)
    }

    /// Leaves out the records of a partition from `offset` on.
    pub fn end_at(&mut self, id: &NamedPartition, offset: Offset) {
        if let Some(searched) = self.searched.get_mut(id) {
            searched.end = searched.end.min(offset);
        }
    }

    /// Keeps a copy of a record, because the record itself keeps its whole batch in memory. At least one record stays,
    /// so that a series of scans makes progress.
    pub fn add(&mut self, id: NamedPartition, mut record: ConsumerRecord) {
        let headers = record.headers.iter_mut().flat_map(|header| [Some(&mut header.name), header.value.as_mut()]);
        for part in headers.chain([record.key.as_mut(), record.value.as_mut()]).flatten() {
            *part = Bytes::copy_from_slice(part);
        }
        self.bytes += record.memory_bytes() as u64;
        self.count += 1;
        self.records.entry(id).or_default().push_back(record);
        while self.bytes > self.bytes_max && self.count > 1 {
            let dropped = self.drop_last().expect("there are records");
            self.bytes -= dropped.memory_bytes() as u64;
            self.count -= 1;
            self.is_full = true;
        }
    }

    /// Removes the record that comes last in the scan's order.
    fn drop_last(&mut self) -> Option<ConsumerRecord> {
        let partitions = self.records.iter_mut().filter(|(_, records)| !records.is_empty());
        match self.order {
            Order::NewestFirst => {
                let (id, records) =
                    partitions.min_by_key(|(_, records)| records.front().map(|first| first.timestamp))?;
                let record = records.pop_front()?;
                self.searched.get_mut(id)?.start = record.offset.next();
                Some(record)
            }
            Order::OldestFirst => {
                let (id, records) = partitions.max_by_key(|(_, records)| records.back().map(|last| last.timestamp))?;
                let record = records.pop_back()?;
                self.searched.get_mut(id)?.end = record.offset;
                Some(record)
            }
        }
    }

    /// Removes the records of a partition. Also returns the part of its window that they are from.
    pub fn take(&mut self, id: &NamedPartition) -> (OffsetRange, VecDeque<ConsumerRecord>) {
        let records = self.records.remove(id).unwrap_or_default();
        self.count -= records.len();
        (self.searched[id], records)
    }
}
