//! Snapshots: an image as JSON, for a controller's disk and for nodes that are far behind.
//!
//! A reader ignores the fields of an image that it does not know. So a build without access control would drop all ACLs
//! of a snapshot, and allow everything. To prevent that, the image is wrapped once the feature level was raised:
//! `{"feature_level":1,"image":{...}}`. Builds without feature levels can't read that. Later builds check the level
//! before they read the image.

use highwater_types::FeatureLevel;
use serde::{Deserialize, Serialize};

use crate::features::{UnsupportedLevel, check_supported};
use crate::image::{ClusterImage, JsonError};

/// The reason why a snapshot can't be used.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error(transparent)]
    Malformed(#[from] JsonError),
    #[error(transparent)]
    Unsupported(#[from] UnsupportedLevel),
}

/// The snapshot of a cluster whose feature level was raised.
#[derive(Serialize, Deserialize)]
struct WrappedImage<I> {
    feature_level: FeatureLevel,
    image: I,
}

/// The part of a snapshot that is read first. An image that is not wrapped has no such field.
#[derive(Deserialize)]
struct SnapshotHeader {
    feature_level: Option<FeatureLevel>,
}

impl ClusterImage {
    /// Returns a snapshot of the image.
    pub fn to_json(&self) -> Vec<u8> {
        let json = match self.raised_level {
            FeatureLevel::BASE => serde_json::to_vec(self),
            feature_level => serde_json::to_vec(&WrappedImage { feature_level, image: self }),
        };
        // Serializing maps with simple keys and plain structs into memory can't fail.
        json.unwrap_or_default()
    }

    pub fn from_json(bytes: &[u8]) -> Result<Self, SnapshotError> {
        let malformed = |source| JsonError { what: "a metadata snapshot", source };
        let header: SnapshotHeader = serde_json::from_slice(bytes).map_err(malformed)?;
        let Some(raised_level) = header.feature_level else {
            return Ok(serde_json::from_slice(bytes).map_err(malformed)?);
        };
        check_supported(raised_level)?;
        let wrapped: WrappedImage<Self> = serde_json::from_slice(bytes).map_err(malformed)?;
        Ok(Self { raised_level, ..wrapped.image })
    }
}
