//! Converts the store of a controller of 0.6.0. No other module of this crate knows that format.
//!
//! Raft's log stays as it is, and its snapshot is compressed. It does not matter how the controller was stopped.
//!
//! **Invariant**: the last step is one atomic write of the snapshot and the new format version. After a crash before
//! it, the next start converts the store again. After it, 0.6.0 rejects the store.

use std::io::Write as _;
use std::path::Path;

use highwater_types::{FormatHeader, FormatVersion, UnsupportedFormat};
use serde_json::{Map, Value, json};

use crate::config::ControllerConfig;
use crate::error::StartError;
use crate::raft::{decode, stored_image};
use crate::store::{MetaKey, MetaOp, MetaStore, SledStore, StoreError, Stored};

/// The feature level that a broker of 0.6.0 states when it registers. Only this tells a store of 0.6.0 from an older
/// one: both have the same format version, and the cluster's own level depends on the features that it has used.
const PREVIOUS_BROKER_LEVEL: u64 = 5;

/// Adds the guard against rollbacks to a sled database that has none. Call it before the database is opened.
pub(crate) fn add_guard(config: &ControllerConfig, directory: &Path) -> Result<(), StartError> {
    SledStore::add_guard(directory, |stored| needs_conversion(config, stored).map(drop))
}

/// Gives the store the current format, unless it has that or is new.
pub(crate) async fn convert(config: &ControllerConfig, store: &dyn MetaStore) -> Result<(), StartError> {
    let path = &config.settings.data_dir;
    let stored = store.load().await?;
    let (true, Some(identity)) = (needs_conversion(config, &stored)?, &stored.identity) else { return Ok(()) };
    let mut identity: Map<String, Value> = decode("the identity", identity)?;
    identity.insert("format_version".to_owned(), json!(FormatVersion::CURRENT));
    let identity = Value::Object(identity).to_string();
    let mut ops = vec![MetaOp::Put(MetaKey::Identity, identity.into())];
    if let Some((first_line, image)) = split_snapshot(&stored) {
        let image = stored_image::compress(|writer| writer.write_all(image));
        let image = image.map_err(|error| StoreError::Failed(error.to_string()))?;
        ops.push(MetaOp::Put(MetaKey::Snapshot, [first_line, &image].concat().into()));
    }
    store.write(ops).await?;
    tracing::info!(path = %path.display(), "converted the controller's data directory from the format of 0.6.0");
    Ok(())
}

/// Fails if the store is older than 0.6.0, or newer than this build.
fn needs_conversion(config: &ControllerConfig, stored: &Stored) -> Result<bool, StartError> {
    let unsupported = |format| StartError::Format { path: config.settings.data_dir.clone(), format };
    let Some(identity) = &stored.identity else { return Ok(false) };
    let header: FormatHeader = decode("the identity", identity)?;
    if header.version().map_err(unsupported)? == FormatVersion::CURRENT {
        return Ok(false);
    }
    if highest_broker_level(stored)?.is_some_and(|level| level < PREVIOUS_BROKER_LEVEL) {
        return Err(unsupported(UnsupportedFormat::Older));
    }
    Ok(true)
}

/// Returns the first line of the snapshot, and the image after it, which 0.6.0 did not compress.
fn split_snapshot(stored: &Stored) -> Option<(&[u8], &[u8])> {
    let snapshot = stored.snapshot.as_ref()?;
    Some(snapshot.split_at(snapshot.iter().position(|byte| *byte == b'\n')? + 1))
}

/// Returns the highest feature level with which a broker has registered. `None` if the store knows no broker.
fn highest_broker_level(stored: &Stored) -> Result<Option<u64>, StoreError> {
    let mut highest: Option<u64> = None;
    if let Some((_, image)) = split_snapshot(stored) {
        let image: Value = decode("a metadata snapshot", image)?;
        for broker in image["brokers"].as_object().into_iter().flat_map(|brokers| brokers.values()) {
            highest = highest.max(broker["feature_level"].as_u64());
        }
    }
    for entry in stored.log.values() {
        let entry: Value = decode("a Raft log entry", entry)?;
        let records = entry["payload"]["Normal"]["records"].as_array().into_iter().flatten();
        for record in records.filter(|record| record["type"] == "broker_registered") {
            highest = highest.max(record["broker"]["feature_level"].as_u64());
        }
    }
    Ok(highest)
}
