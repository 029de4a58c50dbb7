//! Converts keys and values that have a schema to JSON, and back. The console and the command line both use it.
//!
//! Serializers for a Confluent-compatible registry write a zero byte, the id of the schema in four bytes, and then
//! Avro, Protobuf or JSON. [`Schemas::decode`] fetches that schema and returns JSON. [`Schemas::encoder`] does the
//! reverse. Protobuf needs no registry: it is also read with `.proto` files, or with field numbers in place of names.
//!
//! **Invariants**
//! - No record can exhaust memory or stack, because the console decodes inside of a broker. The input, the library's
//!   allocations, the nesting and the output each have a limit.
//! - A registry that is down or slow delays one record, and not each of them.
//! - The cache of schemas has a limit.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

mod avro;
mod encoder;
mod format;
mod json_text;
mod protobuf;
mod registry;
mod schemas;
#[cfg(test)]
mod tests;

pub use encoder::{Encoder, Typing};
pub use format::{DATA_FORMATS, DataFormat};
pub use registry::{RegistryConfig, RegistryUrl};
pub use schemas::{Decoding, SchemaSources, Schemas};
