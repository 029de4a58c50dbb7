//! Kafka's record batch format, version 2. Producers, log files, replication and consumers all use the same
//! bytes.
//!
//! The producer builds a batch once ([`BatchBuilder`]). The leader checks all of it ([`validate_produce`]) and
//! writes base offset and leader epoch into it ([`stamp`]). After that, batches are cut apart ([`split`]),
//! stored and sent, but not encoded again. KIP-98 and `DefaultRecordBatch` in Apache Kafka describe the layout.
//!
//! This crate is pure, and safe with hostile input: no function panics whatever the bytes are. No size, count
//! or length in a message is believed before the bytes that it stands for are there (T47).

mod batch;
mod builder;
mod checked_records;
mod compact;
mod compression;
mod control;
mod epochs;
mod error;
mod header;
mod header_search;
mod indexed;
mod large_record;
mod murmur;
mod record;
mod sliding;
mod validate;
mod varint;

pub use batch::{Batch, remove_producer, set_append_time, set_producer, split, split_prefix, stamp};
pub use builder::BatchBuilder;
pub use compact::{FILLER_OFFSETS_MAX, Unpacked, filler};
pub use compression::{Compression, UnknownCompression};
pub use control::{EndTransactionMarker, TransactionResult, control_batch};
pub use epochs::{EpochHistory, EpochOrderError};
pub use error::{BatchError, RecordProblem, RejectedRecords};
pub use header::{Attributes, BatchHeader, HEADER_LEN, LENGTH_PREFIX, MAGIC};
pub use indexed::{IndexedBatch, IndexedRecord};
pub use murmur::{murmur2, partition_for_key};
pub use record::{HEADERS_MAX, Header, Record, Records};
pub use validate::{ProduceLimits, Step, Validation, validate_produce};
