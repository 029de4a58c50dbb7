//! Finds and reads the catalogs that a request names.

use highwater_metadata::Catalog;
use highwater_tier::{BucketUrl, CatalogKey, CatalogRef, list_catalogs};
use highwater_types::{ErrorCode, RequestError, TimestampMs, utc};

use super::{BackupContext, bucket_error};

/// The catalog that a request selects of one backup.
pub(super) struct FoundCatalog {
    pub object: CatalogRef,
    /// The time of the backup's newest catalog, which may be another one.
    pub last_written_at: TimestampMs,
}

impl BackupContext {
    /// Returns the newest catalog of each backup that `from` names. See [`highwater_types::backup::RestoreOptions`].
    pub(super) async fn find_catalogs(
        &self,
        from: &str,
        before: Option<TimestampMs>,
    ) -> Result<Vec<FoundCatalog>, RequestError> {
        let is_url = from.contains("://");
        let own_url = self.tiering.settings.bucket.as_deref().unwrap_or_default();
        if is_url && from.parse::<BucketUrl>() != own_url.parse() {
            return Err(RequestError::invalid(format!(
                "brokers restore only from their own bucket, which is {own_url}; to restore from {from}, start a \
                 cluster with that tier.bucket"
            )));
        }
        let is_any = is_url || from.is_empty();
        let exact = CatalogKey::parse(from);
        let all = list_catalogs(self.bucket(), exact.as_ref().map(|key| &key.backup)).await.map_err(bucket_error)?;
        let is_named =
            |key: &CatalogKey| exact.as_ref().map_or(is_any || key.backup.matches(from), |exact| key == exact);
        let fits = |key: &CatalogKey| is_named(key) && before.is_none_or(|before| key.written_at < before);
        let found = all.chunk_by(|one, other| one.key.backup == other.key.backup).filter_map(|of_backup| {
            // The newest catalog has the highest number. Keys sort by metadata version, which can be higher in a clone.
            let number = |catalog: &&CatalogRef| catalog.key.number;
            let object = of_backup.iter().filter(|catalog| fits(&catalog.key)).max_by_key(number)?.clone();
            Some(FoundCatalog { object, last_written_at: of_backup.iter().max_by_key(number)?.key.written_at })
        });
        let found: Vec<_> = found.collect();
        if found.is_empty() && !is_any {
            let when = before.map_or_else(String::new, |before| format!(" from before {}", utc::format(before.get())));
            return Err(RequestError::invalid(format!(
                "the bucket has no backup {from:?}{when}; `highwater restore list` shows its backups"
            )));
        }
        Ok(found)
    }

    /// Reads the last of `catalogs` that is not corrupt.
    pub(super) async fn read_newest_intact(&self, catalogs: &[CatalogRef]) -> Result<Option<Catalog>, RequestError> {
        for object in catalogs.iter().rev() {
            match self.read_catalog(object).await {
                Ok(catalog) => return Ok(Some(catalog)),
                Err(error) if error.code != ErrorCode::InvalidRequest => return Err(error),
                Err(error) => tracing::warn!(error = error.message, "using an older catalog"),
            }
        }
        Ok(None)
    }

    /// Reads a catalog. The error for a corrupt one is not retriable.
    pub(super) async fn read_catalog(&self, object: &CatalogRef) -> Result<Catalog, RequestError> {
        let problem = match object.read(self.bucket()).await.map_err(bucket_error)?.as_deref().map(Catalog::from_json) {
            Some(Ok(catalog)) => return Ok(catalog),
            Some(Err(error)) => error.to_string(),
            None => "its CRC does not match".to_owned(),
        };
        let key = &object.key;
        let time = utc::format(object.key.written_at.get());
        Err(RequestError::invalid(format!(
            "the catalog {key} is corrupt: {problem}; --before {time} selects an older one"
        )))
    }
}
