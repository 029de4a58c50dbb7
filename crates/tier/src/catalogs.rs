//! The keys of catalogs, their checksum and their expiry. This crate does not know their content.
//!
//! ```text
//! key:     catalogs.v1/CLUSTER/GENERATION/RESTORATIONS-VERSION-NUMBER-TIME
//! object:  CRC-32C of the content, in 8 hexadecimal digits | line feed | content
//! ```

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use highwater_types::{MetadataVersion, TimestampMs};

use crate::{Bucket, BucketError, Directory, PART_BYTES};

/// No cluster has this directory, because a dot there is followed by two hexadecimal digits.
const ROOT: &str = "catalogs.v1";
const HOUR_MS: i64 = 3_600_000;
const WEEK_MS: i64 = 7 * 24 * HOUR_MS;
/// The number of newest catalogs that stay whatever the clock says.
const KEPT_MIN: usize = 10;

/// Identifies the backup of one cluster, also among clusters with the same id.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct BackupName {
    /// The result of [`Directory::of_cluster`].
    cluster: String,
    generation: u32,
}

impl BackupName {
    pub fn new(cluster_id: &str, generation: u32) -> Self {
        Self { cluster: Directory::of_cluster(cluster_id), generation }
    }

    /// Returns whether `text` is this name, or the cluster's id.
    pub fn matches(&self, text: &str) -> bool {
        self.to_string() == text || self.cluster == Directory::of_cluster(text)
    }

    /// Returns `CLUSTER/GENERATION`, for keys.
    pub fn path(&self) -> String {
        format!("{}/{:08x}", self.cluster, self.generation)
    }
}

impl fmt::Display for BackupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{:08x}", self.cluster, self.generation)
    }
}

/// The key of a catalog. Keys are ordered by the metadata that they describe, so that neither a wrong clock nor a
/// broker with stale metadata hides a newer catalog.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct CatalogKey {
    pub backup: BackupName,
    /// The number of times that the metadata was restored from an older copy, which makes versions repeat.
    pub restorations: u32,
    pub version: MetadataVersion,
    /// Counts the catalogs of the backup.
    pub number: u64,
    pub written_at: TimestampMs,
}

impl fmt::Display for CatalogKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { backup, restorations, version, number, written_at } = self;
        write!(f, "{ROOT}/{}/{restorations}-{:012}-{number:08}-{}", backup.path(), version.get(), written_at.get())
    }
}

impl CatalogKey {
    /// Accepts only what `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        let mut path = text.split('/').skip(1);
        let backup =
            BackupName { cluster: path.next()?.to_owned(), generation: u32::from_str_radix(path.next()?, 16).ok()? };
        let mut fields = path.next()?.splitn(4, '-');
        let key = Self {
            backup,
            restorations: fields.next()?.parse().ok()?,
            version: MetadataVersion::new(fields.next()?.parse().ok()?),
            number: fields.next()?.parse().ok()?,
            written_at: TimestampMs::new(fields.next()?.parse().ok()?),
        };
        (key.to_string() == text).then_some(key)
    }

    /// Writes a catalog under this key.
    pub async fn write(&self, bucket: &dyn Bucket, content: Vec<u8>) -> Result<(), BucketError> {
        bucket.put(&self.to_string(), vec![checksum_line(&content).into(), content.into()]).await
    }
}

fn checksum_line(content: &[u8]) -> String {
    format!("{:08x}\n", crc32c::crc32c(content))
}

/// A catalog in the bucket.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct CatalogRef {
    pub key: CatalogKey,
    pub bytes: u64,
}

impl CatalogRef {
    /// Returns the catalog's content. `None`: its CRC does not match.
    pub async fn read(&self, bucket: &dyn Bucket) -> Result<Option<Bytes>, BucketError> {
        let mut line = Vec::new();
        for from in (0..self.bytes).step_by(PART_BYTES) {
            let range = from..self.bytes.min(from + PART_BYTES as u64);
            line.extend_from_slice(&bucket.get(&self.key.to_string(), range).await?);
        }
        let content = line.split_off(checksum_line(&[]).len().min(line.len()));
        Ok((line == checksum_line(&content).as_bytes()).then(|| content.into()))
    }
}

/// Lists the catalogs of one backup, or of all. They are sorted by backup, and then the oldest first.
pub async fn list_catalogs(bucket: &dyn Bucket, backup: Option<&BackupName>) -> Result<Vec<CatalogRef>, BucketError> {
    let directory = backup.map_or_else(|| ROOT.to_owned(), |backup| format!("{ROOT}/{}", backup.path()));
    let listed = bucket.list(&directory).await?.into_iter();
    let mut catalogs: Vec<_> = listed
        .filter_map(|listed| Some(CatalogRef { key: CatalogKey::parse(&listed.key)?, bytes: listed.bytes }))
        .collect();
    catalogs.sort();
    Ok(catalogs)
}

/// Returns the catalogs to delete, of the listing of one backup. Those of the last hour stay, and the last one of each
/// hour of a week. So does the last one before a restore of the metadata.
pub fn expired_catalogs(catalogs: &[CatalogRef], now: TimestampMs) -> Vec<&CatalogKey> {
    let mut hours = BTreeSet::new();
    let is_expired = |key: &&CatalogKey| {
        let age = now.get().saturating_sub(key.written_at.get());
        age > WEEK_MS || (age > HOUR_MS && !hours.insert((key.restorations, key.written_at.get() / HOUR_MS)))
    };
    catalogs.iter().rev().skip(KEPT_MIN).map(|catalog| &catalog.key).filter(is_expired).collect()
}
