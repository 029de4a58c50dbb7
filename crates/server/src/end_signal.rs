//! The signals that ask a process to end.

use crate::error::ServerError;

/// Waits for SIGINT and SIGTERM.
pub struct EndSignal {
    interrupt: tokio::signal::unix::Signal,
    terminate: tokio::signal::unix::Signal,
}

impl EndSignal {
    /// Installs handlers for both signals. From then on, they no longer end the process by themselves.
    pub fn new() -> Result<Self, ServerError> {
        use tokio::signal::unix::{SignalKind, signal};
        let failed = |error| ServerError::Failed(format!("can't watch for signals: {error}"));
        Ok(Self {
            interrupt: signal(SignalKind::interrupt()).map_err(failed)?,
            terminate: signal(SignalKind::terminate()).map_err(failed)?,
        })
    }

    pub async fn wait(&mut self) {
        tokio::select! {
            biased;
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}
