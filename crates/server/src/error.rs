//! The error of a server that does not start, or that has to end.

/// Why a server does not run. The text says what to do.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The configuration is wrong, and nothing was tried.
    #[error("{0}")]
    Config(String),
    #[error("{0}")]
    Failed(String),
}
