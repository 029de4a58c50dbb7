//! Reloads the TLS files of a process as one unit.
//!
//! A reload reads all files, builds and validates all configurations, and then replaces one pointer. So all listeners
//! and outgoing connections use the same generation of files, and a file that fails a check for one use changes no
//! other.

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::files::{Contents, TlsFileError};

/// The outcome of reading files again.
#[derive(Debug)]
pub enum ReloadOutcome {
    Unchanged,
    /// New connections use the new files. Open ones are closed if the new files reject the certificate of their peer.
    Replaced,
    /// A new file can't be used. New connections use the previous contents of all files.
    Rejected {
        error: TlsFileError,
        /// The previous call has returned the same error for the same files, so it needs no new line in the log.
        repeated: bool,
    },
}

/// The TLS files of a process, from which configurations of rustls are built.
pub(crate) trait Source {
    type Configs;
    fn paths(&self) -> Vec<&Path>;
    /// Checks everything that can be checked before a connection comes. `in_use` is `None` when the process starts.
    fn build(&self, files: &Contents, in_use: Option<&Self::Configs>) -> Result<Self::Configs, TlsFileError>;
}

/// The configurations that new connections use.
pub(crate) struct Credentials<S: Source> {
    pub source: S,
    current: watch::Sender<Arc<S::Configs>>,
    /// Locked for a whole reload, so that a slow one can't overwrite the result of a later one.
    last_reload: Mutex<LastReload>,
    /// The error of the last reload. It has its own lock, so that reading it never waits for the disk.
    reload_error: Mutex<Option<String>>,
}

struct LastReload {
    /// The files from which the current configurations were built.
    contents: Contents,
    /// The text of the error that the last reload returned, and the files if they could be read.
    rejected: Option<(String, Option<Contents>)>,
}

impl<S: Source> Credentials<S> {
    pub fn load(source: S) -> Result<Self, TlsFileError> {
        let contents = Contents::read(source.paths())?;
        let current = watch::Sender::new(Arc::new(source.build(&contents, None)?));
        let last_reload = Mutex::new(LastReload { contents, rejected: None });
        Ok(Self { source, current, last_reload, reload_error: Mutex::default() })
    }

    pub fn current(&self) -> Arc<S::Configs> {
        Arc::clone(&self.current.borrow())
    }

    /// Returns a receiver of the current configurations, and of those of each later reload.
    pub fn subscribe(&self) -> watch::Receiver<Arc<S::Configs>> {
        self.current.subscribe()
    }

    /// Returns why the last reload has rejected the files. `None`: they are in use.
    pub fn reload_error(&self) -> Option<String> {
        self.reload_error.lock().clone()
    }

    pub fn reload(&self) -> ReloadOutcome {
        let mut last = self.last_reload.lock();
        let outcome = self.apply_files(&mut last);
        *self.reload_error.lock() = last.rejected.as_ref().map(|(error, _)| error.clone());
        outcome
    }

    fn apply_files(&self, last: &mut LastReload) -> ReloadOutcome {
        let previous = last.rejected.take();
        let (error, contents) = match Contents::read(self.source.paths()) {
            Ok(contents) if contents == last.contents => return ReloadOutcome::Unchanged,
            Ok(contents) => match self.source.build(&contents, Some(&self.current())) {
                Ok(configs) => {
                    self.current.send_replace(Arc::new(configs));
                    last.contents = contents;
                    return ReloadOutcome::Replaced;
                }
                Err(error) => (error, Some(contents)),
            },
            Err(error) => (error, None),
        };
        last.rejected = Some((error.to_string(), contents));
        ReloadOutcome::Rejected { error, repeated: last.rejected == previous }
    }
}
