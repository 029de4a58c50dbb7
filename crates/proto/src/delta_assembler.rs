//! Puts the pieces of a [`MetadataDelta`] together.

use bytes::BytesMut;

use crate::internal::MetadataDelta;

/// Collects the pieces that arrive on one stream from a controller.
#[derive(Debug, Default)]
pub struct DeltaAssembler {
    /// The pieces so far, without `unfinished`.
    whole: Option<MetadataDelta>,
    /// The beginning of a snapshot or of a record.
    unfinished: BytesMut,
}

impl DeltaAssembler {
    /// Takes the next piece. Returns the whole delta after its last one.
    pub fn add(&mut self, piece: MetadataDelta) -> Option<MetadataDelta> {
        let MetadataDelta { from_version, to_version, snapshot, records, has_more, record_part } = piece;
        let whole = self.whole.get_or_insert_with(|| MetadataDelta { from_version, ..MetadataDelta::default() });
        whole.to_version = to_version;
        whole.records.extend(records);
        self.unfinished.extend_from_slice(&snapshot);
        self.unfinished.extend_from_slice(&record_part);
        if !record_part.is_empty() && to_version > from_version {
            whole.records.push(std::mem::take(&mut self.unfinished).freeze());
        }
        if has_more {
            return None;
        }
        whole.snapshot = std::mem::take(&mut self.unfinished).freeze();
        self.whole.take()
    }
}
