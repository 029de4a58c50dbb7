//! Snapshots: an image as JSON, for a controller's disk and for nodes that are far behind.
//!
//! A reader ignores the fields of an image that it does not know. It checks the feature level first, because an image
//! of a higher level may have fields that must not be ignored.

use highwater_types::FeatureLevel;
use serde::Deserialize;

use crate::features::UnsupportedLevel;
use crate::image::{ClusterImage, JsonError};

/// The reason why a snapshot can't be used.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error(transparent)]
    Malformed(#[from] JsonError),
    #[error(transparent)]
    Unsupported(#[from] UnsupportedLevel),
}

/// The only field that a snapshot has at every feature level.
#[derive(Deserialize)]
struct SnapshotHeader {
    feature_level: FeatureLevel,
}

impl ClusterImage {
    /// Returns a snapshot of the image.
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("an image serializes")
    }

    pub fn from_json(bytes: &[u8]) -> Result<Self, SnapshotError> {
        let malformed = |source| JsonError { what: "a metadata snapshot", source };
        let header: SnapshotHeader = serde_json::from_slice(bytes).map_err(malformed)?;
        UnsupportedLevel::check(header.feature_level)?;
        let mut image: Self = serde_json::from_slice(bytes).map_err(malformed)?;
        // A node that replays the log from its start begins at the initial level, and must get the same image.
        image.feature_level = image.feature_level.max(FeatureLevel::INITIAL);
        image.names = image.topics.values().map(|topic| (topic.name.clone(), topic.id)).collect();
        image.estimated_bytes.0 = image.estimate_bytes();
        Ok(image)
    }
}
