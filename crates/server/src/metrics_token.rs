//! The token that scrapers of the metrics have to show (`node.metrics_token_file`).
//!
//! **Invariants**
//! - If the changed file can't be read or used, the previous token stays in use. So an empty file opens nothing.
//! - No error or log line has the content of the file.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use highwater_settings::NodeSettings;
use parking_lot::RwLock;
use subtle::ConstantTimeEq as _;
use tracing::{error, info};

use crate::error::ServerError;
use crate::server_tls::{RELOAD_INTERVAL, hangups, wait_for_reload};

/// The least length of a token. Nothing limits how often an unauthenticated client may guess.
const TOKEN_CHARACTERS_MIN: usize = 16;

/// The reason why a file gives no token.
#[derive(Debug)]
pub enum TokenFileError {
    Read(PathBuf, std::io::Error),
    Content(PathBuf),
}

impl std::fmt::Display for TokenFileError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Read(path, error) => write!(f, "can't read {}: {error}", path.display()),
            Self::Content(path) => write!(
                f,
                "{} must have one token of at least {TOKEN_CHARACTERS_MIN} ASCII characters, without spaces; \
                 `highwater certificates --metrics-token` creates one",
                path.display()
            ),
        }
    }
}

/// Returns the token in a file. Ignores white space around it, as Prometheus does.
pub fn read_token(path: &Path) -> Result<String, TokenFileError> {
    let text = highwater_text_file::read(path).map_err(|error| TokenFileError::Read(path.to_owned(), error))?;
    let token = text.trim();
    if token.len() < TOKEN_CHARACTERS_MIN || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(TokenFileError::Content(path.to_owned()));
    }
    Ok(token.to_owned())
}

fn describe(error: &TokenFileError) -> String {
    format!("node.metrics_token_file: {error}")
}

/// Checks the file that the settings name. Fails if a server could not start with it. Returns a note if the file can't
/// be read here, because the configuration may be for another machine.
pub fn check_token_file(node: &NodeSettings) -> Result<Option<String>, ServerError> {
    match node.metrics_token_file.as_deref().map(read_token) {
        None | Some(Ok(_)) => Ok(None),
        Some(Err(error @ TokenFileError::Read(..))) => Ok(Some(describe(&error))),
        Some(Err(error)) => Err(ServerError::Config(describe(&error))),
    }
}

/// Returns the token for metrics, if the settings ask for one, and keeps it up to date. Fails if its file can't be
/// used.
pub fn watch_token_file(node: &NodeSettings) -> Result<Option<Arc<MetricsToken>>, ServerError> {
    let Some(path) = &node.metrics_token_file else { return Ok(None) };
    let token = Arc::new(MetricsToken::open(path).map_err(|error| ServerError::Failed(describe(&error)))?);
    tokio::spawn(reload_changed_token(Arc::clone(&token)));
    Ok(Some(token))
}

/// Reads the file again at each interval and at SIGHUP. Logs failures and changes, each once.
async fn reload_changed_token(token: Arc<MetricsToken>) {
    let mut hangup = hangups();
    let mut has_failed = false;
    loop {
        wait_for_reload(&mut hangup, RELOAD_INTERVAL).await;
        let reloading = Arc::clone(&token);
        let Ok(result) = tokio::task::spawn_blocking(move || reloading.reload()).await else { continue };
        match &result {
            Ok(true) => info!("reloaded the metrics token; scrapers must use the new one"),
            Err(error) if !has_failed => error!("{}; the previous token stays in use", describe(error)),
            Ok(false) | Err(_) => {}
        }
        has_failed = result.is_err();
    }
}

/// The token of a file, as it was read last.
pub struct MetricsToken {
    path: PathBuf,
    token: RwLock<String>,
}

impl MetricsToken {
    pub fn open(path: &Path) -> Result<Self, TokenFileError> {
        Ok(Self { path: path.to_owned(), token: RwLock::new(read_token(path)?) })
    }

    /// Reads the file again. Returns whether the token has changed.
    fn reload(&self) -> Result<bool, TokenFileError> {
        let new = read_token(&self.path)?;
        Ok(std::mem::replace(&mut *self.token.write(), new.clone()) != new)
    }

    /// Returns whether the value of an `Authorization` header has the token. The time of the comparison does not depend
    /// on how many characters are right.
    pub fn is_in(&self, authorization: &[u8]) -> bool {
        const SCHEME: &[u8] = b"Bearer ";
        let Some((scheme, shown)) = authorization.split_at_checked(SCHEME.len()) else { return false };
        scheme.eq_ignore_ascii_case(SCHEME) && bool::from(shown.trim_ascii().ct_eq(self.token.read().as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_token_replaces_the_old_one_and_a_broken_file_changes_nothing() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let write = |text| std::fs::write(file.path(), text).unwrap();
        write("the-first-of-the-tokens\n");
        let token = MetricsToken::open(file.path()).unwrap();
        for broken in ["", "\n", "secret-short", "secret with some spaces", "secret-first-line\nsecret-second-line"] {
            write(broken);
            let error = token.reload().unwrap_err().to_string();
            assert!(!error.contains("secret"), "{error}");
            assert!(token.is_in(b"Bearer the-first-of-the-tokens") && !token.is_in(b"Bearer "));
        }
        write("the-second-of-the-tokens");
        assert!(token.reload().unwrap());
        assert!(token.is_in(b"bearer the-second-of-the-tokens") && !token.is_in(b"Bearer the-first-of-the-tokens"));
    }
}
