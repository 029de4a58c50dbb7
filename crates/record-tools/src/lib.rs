//! Functions that the command line, the console and the gateway share:
//! - [`scan`] reads the newest records of a topic, or those after a position.
//! - [`RecordDecoder`] decodes keys and values that have a schema, and [`RecordSearch`] searches in them.
//! - [`RecordFormat`] prints records. [`json_record`] reads those that were printed as JSON.
//! - [`StartPosition`] is a position as users write it, such as `-1h`.
//! - [`plan_reset`] finds the offsets at which a group would continue, and [`apply_reset`] commits them.
//!   [`plan_queue_reset`] and [`apply_queue_reset`] do the same for a queue.
//! - [`DeadLetter`] says which record a queue has given up on, and [`Redrive`] delivers such records again.
//! - [`queue`] creates, configures and deletes queues.
//! - [`QueueRecord`] releases or rejects one record of a queue.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

mod dead_letter;
mod decoded_record;
mod json_fields;
mod parse_record;
pub mod queue;
mod queue_record;
mod record_format;
mod record_json;
mod redrive;
mod reset;
mod scan;
mod search;
mod start_position;

pub use dead_letter::DeadLetter;
pub use decoded_record::{DecodedRecord, RecordDecoder};
pub use json_fields::field_text;
pub use parse_record::{RecordContent, json_record, partition_in_copy, split_key_value};
pub use queue_record::{QueueRecord, QueueRecordError};
pub use record_format::RecordFormat;
pub use record_json::json_bytes;
pub use redrive::{
    MissingOriginal, MissingReason, Redrive, RedriveError, RedriveReport, dead_letters_to_redrive, redrive_group,
};
pub use reset::{PlannedReset, ResetError, ResetTo, apply_queue_reset, apply_reset, plan_queue_reset, plan_reset};
pub use scan::{NamedPartition, OffsetRange, Order, ScanLimits, ScanResult, offset_ranges, scan};
pub use search::{RecordFilter, RecordSearch};
pub use start_position::{START_POSITIONS, StartPosition};
