//! The gRPC API: code that `just generate` creates from `/proto`, and conversions between its messages and the types of
//! [`highwater_types`], [`highwater_security`] and [`highwater_views`].
//!
//! Clients use [`v1`]. Brokers and controllers call each other by [`internal`]. Error codes are mapped to gRPC
//! statuses here and nowhere else.

mod access;
mod backup;
mod certificate;
mod delta_assembler;
mod error;
mod ids;
mod inbound;
mod metadata_update;
pub mod queue;
pub mod relay;
mod request_limits;
mod unary;
pub mod vectored;
mod views;
mod wire;

// The modules are nested as the proto packages are, because the generated code refers to itself by such paths.
#[allow(clippy::all, clippy::unwrap_used, missing_docs)]
mod generated {
    pub mod v1 {
        include!("generated/highwater.v1.rs");
    }
    pub mod internal {
        pub mod v1 {
            include!("generated/highwater.internal.v1.rs");
        }
    }
    pub mod otlp {
        include!("generated/opentelemetry.proto.collector.trace.v1.rs");
    }
    mod request_fields {
        use crate::request_limits::Field::{List, Message, Numbers, String};
        use crate::request_limits::{Fields, RequestMessage};
        use crate::{internal, v1};

        include!("generated/request_fields.rs");
    }
}

/// The messages and services with which brokers and controllers call each other.
pub use generated::internal::v1 as internal;
/// The messages and the service by which brokers send traces to an OpenTelemetry collector.
pub use generated::otlp;
/// The messages and services for clients.
pub use generated::v1;

pub use access::{scram_credential, scram_mechanism};
pub use delta_assembler::DeltaAssembler;
pub use error::{ProtocolError, error_from_status, request_error, status_from_error};
pub use ids::{PartitionKey, topic_id_bytes};
pub use inbound::Inbound;
pub use request_limits::{REQUEST_ELEMENTS_MAX, REQUEST_NUMBERS_MAX, RequestCodec, RequestMessage};
pub use wire::Wire;

/// The descriptors of the services for clients, which gRPC reflection serves.
pub const CLIENT_DESCRIPTORS: &[u8] = include_bytes!("generated/highwater_descriptors.bin");

/// The sorted names of the methods of all services for clients, as in `ListOffsets`.
pub const CLIENT_METHODS: &[&str] = include!("generated/client_methods.rs");

/// The largest gRPC message that is accepted, in bytes: the largest `max.message.bytes` (64 MiB), and 1 MiB for
/// the rest of the message.
pub const MESSAGE_SIZE_MAX: usize = (64 << 20) + (1 << 20);

/// The header in which a gRPC client may state its client id, for the list of clients and for findings.
pub const CLIENT_ID_HEADER: &str = "highwater-client-id";
