//! The metadata that a broker has yet to be sent, in pieces. No I/O.
//!
//! A broker takes a long wait for one message for silence. So no message has more than a fixed size, however large an
//! entry, a record or a snapshot is.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use highwater_proto::internal::MetadataDelta;
use highwater_types::MetadataVersion;

use crate::raft::{AppliedEntry, EncodedImage};

pub(super) struct Outbox {
    piece_bytes: usize,
    /// The version that the broker has once it has got the pieces so far.
    sent: MetadataVersion,
    /// Is sent before `entries`.
    snapshot: Option<Arc<EncodedImage>>,
    entries: VecDeque<Arc<AppliedEntry>>,
    /// The size of `entries`.
    entry_bytes: usize,
    /// The number of bytes of the snapshot, or of the next record, that were sent.
    position: usize,
}

impl Outbox {
    /// Creates the outbox of a broker that has `version`.
    pub(super) fn new(version: MetadataVersion, piece_bytes: usize) -> Self {
        Self { piece_bytes, sent: version, snapshot: None, entries: VecDeque::new(), entry_bytes: 0, position: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.snapshot.is_none() && self.entries.is_empty()
    }

    pub(super) fn entry_bytes(&self) -> usize {
        self.entry_bytes
    }

    /// Returns the version that the broker has once it has got all pieces.
    pub(super) fn version(&self) -> MetadataVersion {
        let of_snapshot = self.snapshot.as_ref().map(|snapshot| snapshot.version);
        self.entries.back().map(|entry| entry.to()).or(of_snapshot).unwrap_or(self.sent)
    }

    /// Adds entries that continue from [`Self::version`].
    pub(super) fn add_entries(&mut self, entries: Vec<Arc<AppliedEntry>>) {
        self.entry_bytes += entries.iter().map(|entry| entry.bytes).sum::<usize>();
        self.entries.extend(entries);
    }

    /// Adds a snapshot. The outbox must be empty.
    pub(super) fn add_snapshot(&mut self, snapshot: Arc<EncodedImage>) {
        self.snapshot = Some(snapshot);
    }

    /// Returns the next piece. The outbox must not be empty.
    pub(super) fn next_piece(&mut self) -> MetadataDelta {
        if let Some(image) = self.snapshot.clone() {
            let snapshot = self.next_part(&image.json);
            let has_more = self.position > 0;
            if !has_more {
                (self.snapshot, self.sent) = (None, image.version);
            }
            return MetadataDelta { to_version: image.version.get(), snapshot, has_more, ..MetadataDelta::default() };
        }
        let mut piece = MetadataDelta { from_version: self.sent.get(), ..MetadataDelta::default() };
        let mut room = self.piece_bytes;
        while let Some(entry) = self.entries.front().cloned() {
            let is_first = room == self.piece_bytes;
            // A broker applies whole entries only. So a piece that ends one does not begin another, unless that fits.
            if !is_first && !piece.has_more && entry.bytes > room {
                break;
            }
            let record = &entry.records[(self.sent.get() - entry.from.get()) as usize];
            if record.len() <= room {
                room -= record.len();
                piece.records.push(record.clone());
            } else if is_first {
                room = 0;
                piece.record_part = self.next_part(record);
            } else {
                break;
            }
            self.sent = self.sent.plus((self.position == 0).into());
            piece.has_more = self.sent < entry.to();
            if !piece.has_more {
                self.entry_bytes -= entry.bytes;
                self.entries.pop_front();
            }
        }
        MetadataDelta { to_version: self.sent.get(), ..piece }
    }

    /// Returns the next part of `whole`. After the last one, the position is 0 again.
    fn next_part(&mut self, whole: &Bytes) -> Bytes {
        let end = whole.len().min(self.position + self.piece_bytes);
        let part = whole.slice(self.position..end);
        self.position = if end == whole.len() { 0 } else { end };
        part
    }
}

#[cfg(test)]
mod tests {
    use highwater_proto::DeltaAssembler;

    use super::*;

    fn entry(from: u64, sizes: &[usize]) -> Arc<AppliedEntry> {
        let records = (from as u8..).zip(sizes).map(|(byte, size)| Bytes::from(vec![byte; *size])).collect();
        Arc::new(AppliedEntry { from: MetadataVersion::new(from), records, bytes: sizes.iter().sum() })
    }

    /// Returns the deltas that a broker makes of all pieces.
    fn receive(outbox: &mut Outbox) -> Vec<MetadataDelta> {
        let mut assembler = DeltaAssembler::default();
        let mut whole = Vec::new();
        while !outbox.is_empty() {
            let piece = outbox.next_piece();
            let bytes: usize = piece.records.iter().chain([&piece.snapshot, &piece.record_part]).map(Bytes::len).sum();
            assert!((1..=10).contains(&bytes), "{piece:?}");
            whole.extend(assembler.add(piece));
        }
        whole
    }

    #[test]
    fn entries_of_any_size_arrive_whole_in_small_pieces() {
        let entries =
            vec![entry(3, &[4, 4]), entry(5, &[3]), entry(6, &[2, 25, 10, 7]), entry(10, &[20]), entry(11, &[1])];
        let mut outbox = Outbox::new(MetadataVersion::new(4), 10);
        outbox.add_entries(entries.clone());
        let whole = receive(&mut outbox);
        let versions: Vec<_> = whole.iter().map(|delta| (delta.from_version, delta.to_version)).collect();
        assert_eq!(versions, [(4, 6), (6, 10), (10, 11), (11, 12)]);
        let sent = entries.iter().flat_map(|entry| &entry.records).skip(1);
        assert!(whole.iter().flat_map(|delta| &delta.records).eq(sent));
        assert_eq!((outbox.version().get(), outbox.entry_bytes()), (12, 0));
    }

    #[test]
    fn a_snapshot_arrives_before_the_entries_that_follow_it() {
        let json = Bytes::from_iter(0..30);
        let mut outbox = Outbox::new(MetadataVersion::new(2), 10);
        outbox.add_snapshot(Arc::new(EncodedImage { version: MetadataVersion::new(7), json: json.clone() }));
        outbox.add_entries(vec![entry(7, &[5])]);
        let found: Vec<_> = receive(&mut outbox)
            .into_iter()
            .map(|delta| (delta.from_version, delta.to_version, delta.snapshot))
            .collect();
        assert_eq!(found, [(0, 7, json), (7, 8, Bytes::new())]);
    }
}
