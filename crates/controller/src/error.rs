//! Why a controller does not start.

use std::path::PathBuf;

use highwater_types::{ControllerId, UnsupportedFormat};

use crate::store::StoreError;

/// The reason why a controller does not start. Each message is a single line.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("{0}")]
    Config(String),
    #[error(
        "port {port} on {host} is in use by another process; stop it, or choose another port with controller.listen"
    )]
    PortInUse { host: String, port: u16 },
    #[error("can't listen on {host}:{port}: {reason}")]
    Listen { host: String, port: u16, reason: String },
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the controller's data directory {path} {format}", path = path.display())]
    Format { path: PathBuf, format: UnsupportedFormat },
    #[error(
        "the data directory belongs to cluster {found}, and the configuration asks for cluster {asked}: set the right \
         one, or start with an empty data directory"
    )]
    WrongCluster { asked: String, found: String },
    #[error(
        "the data directory belongs to controller {found}, and this is configured as controller {asked}: set \
         controller.id to {found}, or start with an empty data directory"
    )]
    WrongController { asked: ControllerId, found: ControllerId },
    #[error("Raft does not start: {0}")]
    Raft(String),
}
