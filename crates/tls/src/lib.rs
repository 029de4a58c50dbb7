//! TLS for the connections of nodes and clients. [`TlsNet`] is a [`Net`](highwater_env::Net) around another one, so the
//! code that binds ports and opens connections does not know whether they are encrypted.
//!
//! [`TokenRules`] check the signed tokens of clients, with the same library for cryptography.
//!
//! **Invariants**
//! - Only this crate and the binary know of rustls.
//! - `accept` never waits for a handshake. The first read or write runs it, so a slow client delays only itself.
//! - The names in the other side's certificate are known before its first byte can be read, and only a certificate that
//!   a trusted CA has signed gives such names.
//! - Files are read again while the process runs. All files of a process are validated together and replaced
//!   atomically: if one of them can't be used, nothing changes.
//! - Listeners that verify client certificates do not resume TLS sessions, because resumption skips that verification.

mod certificate;
mod certificates;
mod config;
mod connection;
mod credentials;
mod der;
mod distinguished_name;
mod errors;
mod failed_addresses;
mod files;
pub mod fuzzing;
mod handshake;
mod net;
mod own_certificate;
mod pinned;
mod reload;
mod revocation;
mod seen_nodes;
mod server;
mod signature;
mod tokens;
mod trust;
mod wire;

pub use certificates::{Authority, IssueError, IssuedCertificate, WriteError, new_token, write_new_token};
pub use config::{
    AdvertisedNames, CertificateFiles, ClientAuth, ClientListener, ClientTls, ClusterTls, ClusterTlsMode, ListenerTls,
    ServerTls,
};
pub use files::TlsFileError;
pub use net::TlsNet;
pub use reload::ReloadOutcome;
pub use tokens::{TokenKeySet, TokenRules, ValidToken};
