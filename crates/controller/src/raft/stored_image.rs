//! The image in a Raft snapshot: JSON, compressed with zstd.
//!
//! Raft and sled copy a snapshot several times while they store it. With 200,000 partitions, the JSON has about 25 MiB,
//! and its copies would take more memory than everything else in a controller.

use std::io::{self, BufWriter};

use bytes::Bytes;
use highwater_metadata::{ClusterImage, SnapshotError};

use super::StoreError;

const COMPRESSION_LEVEL: i32 = 1;

/// Encodes `image`. Its JSON is never in memory as a whole.
pub(super) fn encode(image: &ClusterImage) -> io::Result<Bytes> {
    compress(|writer| Ok(serde_json::to_writer(writer, image)?))
}

/// Compresses the JSON that `write` writes.
pub(crate) fn compress(write: impl FnOnce(&mut BufWriter<Encoder>) -> io::Result<()>) -> io::Result<Bytes> {
    let mut writer = BufWriter::new(Encoder::new(Vec::new(), COMPRESSION_LEVEL)?);
    write(&mut writer)?;
    Ok(writer.into_inner()?.finish()?.into())
}

type Encoder = zstd::Encoder<'static, Vec<u8>>;

pub(super) fn decode(bytes: &[u8]) -> Result<ClusterImage, StoreError> {
    let json = zstd::decode_all(bytes)
        .map_err(|error| StoreError::Corrupt(format!("a metadata snapshot can't be decompressed: {error}")))?;
    ClusterImage::from_json(&json).map_err(|error| match error {
        SnapshotError::Malformed(error) => StoreError::Corrupt(error.to_string()),
        SnapshotError::Unsupported(error) => StoreError::Unsupported(error),
    })
}
