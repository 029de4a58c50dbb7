//! Records whose keys and values were decoded.

use std::sync::Arc;

use highwater_client::ConsumerRecord;
use highwater_schema::{DataFormat, Decoding, Schemas};

/// Decodes keys and values, each in its format. Cloning is cheap.
#[derive(Clone)]
pub struct RecordDecoder {
    schemas: Arc<Schemas>,
    key_format: DataFormat,
    value_format: DataFormat,
}

/// A record, and what its key and its value mean.
#[derive(Debug, Clone)]
pub struct DecodedRecord<'a> {
    pub record: &'a ConsumerRecord,
    pub key: Decoding,
    pub value: Decoding,
    /// For each word of a search, the place where it was found, as in `order.total: 12`.
    pub matched: Vec<String>,
}

impl RecordDecoder {
    /// Fails if a format names a message that `schemas` does not have.
    pub fn new(schemas: Arc<Schemas>, key_format: DataFormat, value_format: DataFormat) -> Result<Self, String> {
        schemas.check_format(&key_format)?;
        schemas.check_format(&value_format)?;
        Ok(Self { schemas, key_format, value_format })
    }

    pub async fn decode<'a>(&self, record: &'a ConsumerRecord) -> DecodedRecord<'a> {
        let key = self.schemas.decode(record.key.as_deref(), &self.key_format).await;
        let value = self.schemas.decode(record.value.as_deref(), &self.value_format).await;
        DecodedRecord { record, key, value, matched: Vec::new() }
    }
}

impl<'a> DecodedRecord<'a> {
    /// Returns a record whose key and value are meant as they are.
    pub fn plain(record: &'a ConsumerRecord) -> Self {
        Self { record, key: Decoding::Plain, value: Decoding::Plain, matched: Vec::new() }
    }

    /// Returns the key as JSON if it was decoded, and otherwise its bytes. Empty if it is null.
    pub fn key_text(&self) -> &[u8] {
        self.key.json().map(str::as_bytes).or(self.record.key.as_deref()).unwrap_or_default()
    }

    /// Returns the value as JSON if it was decoded, and otherwise its bytes. Empty if it is null.
    pub fn value_text(&self) -> &[u8] {
        self.value.json().map(str::as_bytes).or(self.record.value.as_deref()).unwrap_or_default()
    }

    /// Returns why the value, or else the key, could not be decoded.
    pub fn failure(&self) -> Option<String> {
        let of_value = self.value.failure().map(|why| format!("{why} (in the value)"));
        of_value.or_else(|| self.key.failure().map(|why| format!("{why} (in the key)")))
    }
}
