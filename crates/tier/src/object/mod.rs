//! The format of an object. Numbers outside of the footer are big-endian.
//!
//! ```text
//! block ... block | producer states | footer (JSON) | trailer
//!
//! block:   record batches as they are in the log | aborted transactions, each with three numbers of 8 bytes
//! trailer: length of the footer (4) | CRC-32C of the footer and the version (4) | version (2) | "HWTO"
//! ```
//!
//! The footer has a CRC of each block. That of a batch would not do, because it covers neither the batch's offset nor
//! its leader epoch.

mod block;
mod footer;
mod key;
mod list;
mod writer;

pub use block::Aborted;
pub use footer::{Footer, FooterError};
pub use key::{Directory, InvalidKey, ObjectKey, ObjectRef};
pub use writer::{EndState, ObjectPlan, ObjectWriter, PART_BYTES, UploadError};

pub(crate) use block::{Block, BlockEntry};
pub(crate) use footer::TAIL_BYTES;
pub(crate) use list::{Run, Wanted};
