//! Sends a snapshot in chunks, so that no call's timeout depends on its size. No I/O.
//!
//! The JSON of these types is part of the protocol between controllers, which the previous release speaks too.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{LogId, Snapshot, SnapshotMeta, StoredMembership, Vote};

/// The size in bytes of a snapshot's part in one message. Encoded as JSON it is up to four times as large.
const CHUNK_BYTES: usize = 512 << 10;

/// The position of a snapshot, as it is sent and stored.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct SnapshotHeader {
    pub last_log_id: Option<LogId>,
    last_membership: StoredMembership,
    /// Tells snapshots apart, also two at one position whose bytes differ.
    snapshot_id: String,
}

impl SnapshotHeader {
    pub(super) fn of(snapshot: &Snapshot) -> Self {
        let SnapshotMeta { last_log_id, last_membership } = snapshot.meta.clone();
        let index = last_log_id.map_or(0, |id| id.index);
        let snapshot_id = format!("{index}-{:08x}", crc32c::crc32c(&snapshot.snapshot));
        Self { last_log_id, last_membership, snapshot_id }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct SnapshotChunk {
    pub vote: Vote,
    pub meta: SnapshotHeader,
    offset: usize,
    data: Vec<u8>,
    /// This is the last chunk.
    pub done: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ChunkResponse {
    /// The receiver's vote. If it is higher than the sender's, the chunk had no effect.
    pub vote: Vote,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum ChunkError {
    /// The receiver lacks the bytes before the chunk, and wants the snapshot from its beginning.
    SnapshotMismatch { expect: ChunkPosition, got: ChunkPosition },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct ChunkPosition {
    id: String,
    offset: usize,
}

/// The progress of a sender. It outlasts a failed call.
pub(super) struct OutgoingSnapshot {
    pub header: SnapshotHeader,
    offset: usize,
}

impl OutgoingSnapshot {
    pub(super) fn new(header: SnapshotHeader) -> Self {
        Self { header, offset: 0 }
    }

    /// Returns the first chunk of `data` that the receiver has not confirmed.
    pub(super) fn next_chunk(&self, vote: Vote, data: &[u8]) -> SnapshotChunk {
        let end = data.len().min(self.offset + CHUNK_BYTES);
        let (meta, offset) = (self.header.clone(), self.offset);
        SnapshotChunk { vote, meta, offset, data: data[offset..end].to_vec(), done: end == data.len() }
    }

    /// Notes that the receiver has a chunk that is not the last.
    pub(super) fn advance(&mut self) {
        self.offset += CHUNK_BYTES;
    }

    pub(super) fn rewind(&mut self) {
        self.offset = 0;
    }
}

/// The chunks that a controller has received so far.
#[derive(Default)]
pub(crate) struct IncomingSnapshot {
    /// The sender's vote, and the id of its snapshot.
    source: Option<(Vote, String)>,
    data: Vec<u8>,
}

impl IncomingSnapshot {
    /// Adds a chunk, and returns the snapshot after the last one. A chunk may be repeated.
    pub(super) fn add(&mut self, chunk: SnapshotChunk) -> Result<Option<Snapshot>, ChunkError> {
        let SnapshotHeader { last_log_id, last_membership, snapshot_id } = chunk.meta;
        let source = Some((chunk.vote, snapshot_id.clone()));
        let received = if self.source == source { self.data.len() } else { 0 };
        if chunk.offset > received {
            let at = |offset| ChunkPosition { id: snapshot_id.clone(), offset };
            return Err(ChunkError::SnapshotMismatch { expect: at(0), got: at(chunk.offset) });
        }
        self.source = source;
        self.data.truncate(chunk.offset);
        self.data.extend(chunk.data);
        let meta = SnapshotMeta { last_log_id, last_membership };
        Ok(chunk.done.then(|| Snapshot { meta, snapshot: Bytes::from(std::mem::take(self).data) }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a snapshot of two and a half chunks, and these chunks.
    fn split(seed: usize) -> (Bytes, Vec<SnapshotChunk>) {
        let data: Bytes = (0..CHUNK_BYTES * 5 / 2).map(|at| ((at + seed) % 251) as u8).collect();
        let snapshot = Snapshot { meta: SnapshotMeta::default(), snapshot: data.clone() };
        let mut outgoing = OutgoingSnapshot::new(SnapshotHeader::of(&snapshot));
        let next = |_| {
            let chunk = outgoing.next_chunk(Vote::new_committed(1, 1), &data);
            outgoing.advance();
            chunk
        };
        let chunks = (0..3).map(next).collect();
        (data, chunks)
    }

    #[test]
    fn a_snapshot_arrives_whole_although_chunks_are_repeated() {
        let (data, chunks) = split(0);
        let mut incoming = IncomingSnapshot::default();
        for at in [0, 1, 0, 1, 1] {
            assert!(incoming.add(chunks[at].clone()).unwrap().is_none());
        }
        assert!(incoming.add(chunks[2].clone()).unwrap().unwrap().snapshot == data);
    }

    #[test]
    fn a_chunk_continues_neither_a_gap_nor_another_snapshot() {
        let ((_, first), (data, second)) = (split(0), split(1));
        let mut incoming = IncomingSnapshot::default();
        incoming.add(first[0].clone()).unwrap();
        assert!(incoming.add(first[2].clone()).is_err());
        assert!(incoming.add(second[1].clone()).is_err());
        let received = second.into_iter().find_map(|chunk| incoming.add(chunk).unwrap());
        assert!(received.unwrap().snapshot == data);
    }

    #[test]
    fn the_messages_have_the_json_of_the_previous_release() {
        let chunk = concat!(
            r#"{"vote":{"leader_id":{"term":2,"node_id":1},"committed":true},"meta":{"last_log_id":null,"#,
            r#""last_membership":{"log_id":null,"membership":{"configs":[],"nodes":{}}},"snapshot_id":"a"},"#,
            r#""offset":7,"data":[1,2],"done":true}"#
        );
        let parsed: SnapshotChunk = serde_json::from_str(chunk).unwrap();
        assert_eq!(serde_json::to_string(&parsed).unwrap(), chunk);
        let mismatch = IncomingSnapshot::default().add(parsed).err().unwrap();
        assert_eq!(
            serde_json::to_string(&mismatch).unwrap(),
            r#"{"SnapshotMismatch":{"expect":{"id":"a","offset":0},"got":{"id":"a","offset":7}}}"#
        );
    }
}
