//! Errors that keep a broker from starting, or that end it, and the error for a response of the wrong type.

use highwater_replica::DataDirsError;
use highwater_types::{ErrorCode, RequestError};
use tokio::sync::watch;

use crate::controller_link::LinkFatal;

/// Why a broker did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("the broker's configuration is wrong: {0}")]
    Config(String),
    #[error(transparent)]
    DataDirs(#[from] DataDirsError),
    #[error("port {port} on {host} is in use by another process; stop it, or choose another port with {setting}")]
    PortInUse { host: String, port: u16, setting: &'static str },
    #[error("can't listen on {host}:{port}: {source}")]
    Listen { host: String, port: u16, source: std::io::Error },
}

/// Why a running broker must end.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Fatal {
    #[error(transparent)]
    Cluster(#[from] LinkFatal),
    #[error("all data directories of this broker are offline; the last one to fail: {0}")]
    Storage(String),
    #[error(
        "the data directory {path} failed while the broker started: {why}. If its disk is full, free some space. \
         Otherwise repair the disk, or remove it from data_dirs",
        path = path.display()
    )]
    DataDirAtStart { path: std::path::PathBuf, why: String },
    #[error("the data directories don't belong to this cluster: {0}")]
    ForeignCluster(String),
}

impl Fatal {
    /// Returns whether a new process can continue with the same data directories.
    pub fn can_restart(&self) -> bool {
        matches!(self, Self::Cluster(LinkFatal::OtherMetadata(_)))
    }
}

/// Carries the reason why a broker must end from its tasks to its owner. Clones are the same signal.
#[derive(Clone, Default)]
pub struct FatalSignal(watch::Sender<Option<Fatal>>);

impl FatalSignal {
    /// Reports that the broker can't continue. Only the first reason is kept.
    pub(crate) fn raise(&self, why: Fatal) {
        self.0.send_if_modified(|fatal| {
            let is_first = fatal.is_none();
            if is_first {
                tracing::error!(%why, "the broker can't continue, and has to stop");
                *fatal = Some(why);
            }
            is_first
        });
    }

    /// Waits until the broker can't continue, and returns the reason.
    pub async fn wait(&self) -> Fatal {
        let mut fatal = self.0.subscribe();
        let raised = fatal.wait_for(Option::is_some).await.ok().and_then(|why| why.clone());
        raised.expect("this signal holds the sender")
    }
}

/// Returns the error for a response from a coordinator or a controller that does not fit the request.
pub(crate) fn unexpected_response(response: &impl std::fmt::Debug) -> RequestError {
    RequestError::new(
        ErrorCode::Internal,
        format!("the response of a coordinator or controller does not fit the request: {response:?}"),
    )
}
