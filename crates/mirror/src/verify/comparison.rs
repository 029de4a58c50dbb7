//! Compares two reads of the same offsets. Nothing here does I/O.
//!
//! Batches are compared byte for byte, except for the leader epoch. Where compaction or a cut has changed a batch, its
//! records are compared. Each cluster compacts by itself, so a record may be on one side only. That is no difference if
//! a later record has the same key.
//!
//! Example: both had `k=1` at offset 3 and `k=2` at offset 8, and the source has removed offset 3. The key `k` is
//! *unmatched* from offset 3 on, and offset 8 settles it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use highwater_record::{Batch, EndTransactionMarker, Record, TransactionResult};
use highwater_types::{Offset, ProducerId};
use siphasher::sip128::SipHasher13;

use crate::copy::DECOMPRESSED_BYTES_MAX;

/// The bytes of a batch before this position are its base offset, its length and its leader epoch.
const AFTER_LEADER_EPOCH: usize = 16;
/// The most keys that are remembered as unmatched. They take about 50 MiB.
const UNMATCHED_MAX: usize = 1 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Here,
    Source,
}

/// What a batch or a record is to a consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Committed,
    Aborted,
    Marker,
}

enum Item {
    Batch(Batch),
    Record(Record),
}

/// The part of one side that is read and not compared yet.
struct Pending {
    items: VecDeque<(Item, Kind)>,
    read_to: Offset,
}

/// See the [module](self).
pub(super) struct Comparison {
    offsets: Range<Offset>,
    is_compacted: bool,
    here: Pending,
    source: Pending,
    /// The newest record of each key that only one side has, by the hash of the key.
    unmatched: BTreeMap<u128, (Offset, Side)>,
    compared: u64,
    difference: Option<String>,
}

/// Says which batches belong to aborted transactions, as a consumer does.
fn with_kinds(batches: Vec<Batch>, mut aborted: Vec<(ProducerId, Offset)>) -> impl Iterator<Item = (Batch, Kind)> {
    aborted.sort_by_key(|(_, first)| std::cmp::Reverse(*first));
    let mut open = BTreeSet::new();
    batches.into_iter().map(move |batch| {
        let header = *batch.header();
        while let Some((producer, _)) = aborted.pop_if(|(_, first)| *first <= header.last_offset()) {
            open.insert(producer);
        }
        if !header.attributes.is_control() {
            let is_aborted = header.attributes.is_transactional() && open.contains(&header.producer_id);
            return (batch, if is_aborted { Kind::Aborted } else { Kind::Committed });
        }
        let marker = batch
            .records(DECOMPRESSED_BYTES_MAX)
            .ok()
            .and_then(|mut records| EndTransactionMarker::parse(&records.next()?.ok()?).ok()?);
        if marker.is_some_and(|marker| marker.result == TransactionResult::Abort) {
            open.remove(&header.producer_id);
        }
        (batch, Kind::Marker)
    })
}

fn key_hash(record: &Record) -> Option<u128> {
    record.key.as_ref().map(|key| SipHasher13::new().hash(key).as_u128())
}

fn only_on(side: Side, offset: Offset) -> String {
    match side {
        Side::Here => format!("only this cluster has the record at offset {offset}"),
        Side::Source => format!("only the source has the record at offset {offset}"),
    }
}

impl Pending {
    /// Returns the offset of the next item. `None`: there is none below `end`.
    fn next_offset(&self, end: Offset) -> Option<Offset> {
        let offset = match &self.items.front()?.0 {
            Item::Batch(batch) => batch.header().base_offset,
            Item::Record(record) => record.offset,
        };
        (offset < end).then_some(offset)
    }
}

impl Comparison {
    pub fn new(offsets: Range<Offset>, is_compacted: bool) -> Self {
        let pending = || Pending { items: VecDeque::new(), read_to: offsets.start };
        Self {
            here: pending(),
            source: pending(),
            offsets,
            is_compacted,
            unmatched: BTreeMap::new(),
            compared: 0,
            difference: None,
        }
    }

    fn side(&mut self, side: Side) -> &mut Pending {
        if side == Side::Here { &mut self.here } else { &mut self.source }
    }

    /// Compares what has been read. Returns the side and the offset to read next, or `None` at the end.
    pub fn next_read(&mut self) -> Option<(Side, Offset)> {
        let end = self.offsets.end;
        while self.difference.is_none() {
            for side in [Side::Here, Side::Source] {
                let pending = self.side(side);
                if pending.items.is_empty() && pending.read_to < end {
                    return Some((side, pending.read_to));
                }
            }
            match (self.here.next_offset(end), self.source.next_offset(end)) {
                (None, None) => break,
                (Some(here), Some(source)) if here == source => self.compare_next(),
                (Some(here), source) if source.is_none_or(|source| here < source) => self.take_single(Side::Here),
                _ => self.take_single(Side::Source),
            }
        }
        None
    }

    /// Takes the next batches of a side. Without any, the side has no more records.
    pub fn add(&mut self, side: Side, batches: Vec<Batch>, aborted: Vec<(ProducerId, Offset)>) {
        let pending = self.side(side);
        let from = pending.read_to;
        pending.read_to = batches.last().map_or(Offset::MAX, |last| last.header().next_offset());
        let batches = with_kinds(batches, aborted)
            .filter(|(batch, _)| batch.header().record_count > 0 && from < batch.header().next_offset());
        let mut batches = batches.peekable();
        // Compaction may have merged the batch at `from` with those before it, which were compared already.
        if let Some((batch, kind)) = batches.next_if(|(batch, _)| batch.header().base_offset < from) {
            self.unpack(side, &batch, kind, from);
        }
        self.side(side).items.extend(batches.map(|(batch, kind)| (Item::Batch(batch), kind)));
    }

    /// Takes batches of either side that lie beyond the compared offsets.
    pub fn add_later(&mut self, batches: Vec<Batch>, aborted: Vec<(ProducerId, Offset)>) {
        with_kinds(batches, aborted).for_each(|(batch, kind)| self.settle_keys(&batch, kind));
    }

    pub fn has_unmatched_keys(&self) -> bool {
        self.difference.is_none() && !self.unmatched.is_empty()
    }

    /// Returns the number of records that both sides have, and the first difference.
    pub fn finish(self) -> (u64, Option<String>) {
        let unmatched = self.unmatched.values().min_by_key(|(offset, _)| *offset);
        let unmatched =
            unmatched.map(|(offset, side)| format!("{}, which is the newest of its key", only_on(*side, *offset)));
        (self.compared, self.difference.or(unmatched))
    }

    /// Puts the records of a batch from the offset `from` on before all other items of its side.
    fn unpack(&mut self, side: Side, batch: &Batch, kind: Kind, from: Offset) {
        match batch.records(DECOMPRESSED_BYTES_MAX).and_then(Iterator::collect::<Result<Vec<_>, _>>) {
            Ok(records) => {
                let records = records.into_iter().rev().filter(|record| record.offset >= from);
                records.for_each(|record| self.side(side).items.push_front((Item::Record(record), kind)));
            }
            Err(error) => {
                self.difference =
                    Some(format!("the batch at offset {} can't be read: {error}", batch.header().base_offset))
            }
        }
    }

    fn settle(&mut self, record: &Record, kind: Kind) {
        if let Some(key) = key_hash(record).filter(|_| kind == Kind::Committed)
            && self.unmatched.get(&key).is_some_and(|(offset, _)| *offset < record.offset)
        {
            self.unmatched.remove(&key);
        }
    }

    fn settle_keys(&mut self, batch: &Batch, kind: Kind) {
        if !self.unmatched.is_empty() {
            batch
                .records(DECOMPRESSED_BYTES_MAX)
                .into_iter()
                .flatten()
                .map_while(Result::ok)
                .for_each(|record| self.settle(&record, kind));
        }
    }

    /// Takes the next item of a side, which begins before that of the other one.
    fn take_single(&mut self, side: Side) {
        match self.side(side).items.pop_front().expect("the side has an item") {
            (Item::Batch(batch), kind) => self.unpack(side, &batch, kind, self.offsets.start),
            (Item::Record(record), _) if !self.is_compacted => self.difference = Some(only_on(side, record.offset)),
            (Item::Record(record), kind) => {
                self.settle(&record, kind);
                // Compaction also removes tombstones, markers and aborted records that have no successor.
                let must_have_successor = kind == Kind::Committed && record.value.is_some();
                if let Some(key) =
                    key_hash(&record).filter(|_| must_have_successor && self.unmatched.len() < UNMATCHED_MAX)
                {
                    self.unmatched.insert(key, (record.offset, side));
                }
            }
        }
    }

    /// Takes the next items of both sides, which begin at the same offset.
    fn compare_next(&mut self) {
        let (here, kind) = self.here.items.pop_front().expect("both sides have an item");
        let (source, source_kind) = self.source.items.pop_front().expect("both sides have an item");
        match (here, source) {
            (Item::Batch(here), Item::Batch(source))
                if kind == source_kind
                    && here.header().next_offset() <= self.offsets.end
                    && here.bytes()[AFTER_LEADER_EPOCH..] == source.bytes()[AFTER_LEADER_EPOCH..] =>
            {
                self.compared +=
                    if kind == Kind::Marker { 0 } else { u64::try_from(here.header().record_count).unwrap_or(0) };
                self.settle_keys(&here, kind);
            }
            (Item::Record(here), Item::Record(source)) if here != source => {
                self.difference = Some(format!("the records at offset {} differ", here.offset));
            }
            (Item::Record(here), Item::Record(_)) if kind != source_kind => {
                self.difference = Some(format!(
                    "the transaction of the record at offset {} is aborted on one side only",
                    here.offset
                ));
            }
            (Item::Record(here), Item::Record(_)) => {
                self.compared += u64::from(kind != Kind::Marker);
                self.settle(&here, kind);
            }
            (here, source) => {
                for (side, item, kind) in [(Side::Here, here, kind), (Side::Source, source, source_kind)] {
                    match item {
                        Item::Batch(batch) => self.unpack(side, &batch, kind, self.offsets.start),
                        record @ Item::Record(_) => self.side(side).items.push_front((record, kind)),
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
