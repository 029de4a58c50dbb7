//! An object of a tier as the bucket has it. The layout is that of `docs/internals/tier.md`. The product's reader is
//! not used, because it is under test.

use highwater_storage::sim::Files;
use highwater_types::Offset;
use serde_json::Value;

use super::LogImage;

const TRAILER_BYTES: usize = 14;

/// The batches of an object, and its place in the tier.
#[derive(Debug)]
pub struct ObjectImage {
    /// Starts at the object's first offset.
    pub log: LogImage,
    /// The key of the object that this one continues.
    pub previous: Option<String>,
}

impl ObjectImage {
    /// Returns `None` if the bytes are not an object of a tier.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let (body, trailer) = bytes.split_last_chunk::<TRAILER_BYTES>()?;
        let footer_bytes = u32::from_be_bytes(*trailer.first_chunk()?) as usize;
        let footer: Value = serde_json::from_slice(&body[body.len().checked_sub(footer_bytes)?..]).ok()?;
        let mut batches = Vec::new();
        for block in footer["blocks"].as_array()? {
            let position = block["section"]["position"].as_u64()? as usize;
            batches.extend_from_slice(body.get(position..position + block["batch_bytes"].as_u64()? as usize)?);
        }
        let previous = footer["earlier"].as_array()?.last().and_then(|run| run["last"]["key"].as_str());
        let log = LogImage::parse(Files::from([("object.log".to_owned(), batches)]));
        Some(Self {
            log: log.starting_at(Offset::new(footer["start"].as_i64()?)),
            previous: previous.map(str::to_owned),
        })
    }
}
