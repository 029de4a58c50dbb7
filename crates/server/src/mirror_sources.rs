//! Reads the files in `mirror.sources_dir`, which have the addresses and credentials of the sources of mirrors.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::BoxFuture;
use highwater_env::{Net, TcpNet, for_secrets};
use highwater_kafka_client::{Sasl, SaslMechanism};
use highwater_mirror::{SourceDirectory, SourceSettings};
use highwater_tls::{CertificateFiles, ClientTls, TlsNet};
use parking_lot::Mutex;
use serde::Deserialize;

/// The file `NAME.toml`. Relative paths in it begin at its directory.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SourceFile {
    bootstrap: Vec<String>,
    tls: Option<TlsSection>,
    sasl: Option<SaslSection>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TlsSection {
    ca: Option<PathBuf>,
    /// The certificates of all brokers, instead of a CA.
    pinned: Option<PathBuf>,
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SaslSection {
    mechanism: String,
    user: String,
    password: Option<String>,
    password_file: Option<PathBuf>,
    /// Allows PLAIN without TLS to another machine.
    #[serde(default)]
    allow_plaintext: bool,
}

/// The settings of a source, with the contents of all files from which they were made.
type Loaded = (Vec<Vec<u8>>, Arc<SourceSettings>);

/// The files of a process. They are read again for each request to any broker, so a new password needs no restart.
#[derive(Default)]
pub(crate) struct SourceFiles {
    /// `None`: the setting is not set.
    directory: Option<PathBuf>,
    loaded: Mutex<BTreeMap<String, Loaded>>,
}

impl SourceFiles {
    pub fn new(directory: Option<PathBuf>) -> Self {
        Self { directory, loaded: Mutex::default() }
    }
}

impl SourceDirectory for SourceFiles {
    fn settings<'a>(&'a self, mirror: &'a str) -> BoxFuture<'a, Result<Arc<SourceSettings>, String>> {
        Box::pin(async move {
            let not_set = || {
                format!("mirror.sources_dir is not set: set it on all brokers, and put the file {mirror}.toml there")
            };
            let path = self.directory.as_ref().ok_or_else(not_set)?.join(format!("{mirror}.toml"));
            let known = self.loaded.lock().get(mirror).cloned();
            let load = move || load(&path, known).map_err(|why| format!("{}: {why}", path.display()));
            let loaded = tokio::task::spawn_blocking(load).await.map_err(|error| error.to_string())??;
            let settings = Arc::clone(&loaded.1);
            self.loaded.lock().insert(mirror.to_owned(), loaded);
            Ok(settings)
        })
    }
}

/// Returns `known` if no file has changed.
fn load(path: &Path, known: Option<Loaded>) -> Result<Loaded, String> {
    let text = highwater_text_file::read(path)
        .map_err(|error| format!("the file of the mirror's source can't be read: {error}"))?;
    // The whole error would quote the line, which may have the password.
    let SourceFile { bootstrap, tls, sasl } = toml::from_str(&text).map_err(|error: toml::de::Error| {
        let line = error.span().map_or(1, |span| text[..span.start].matches('\n').count() + 1);
        let is_about_value = error.message().starts_with("invalid");
        format!(
            "line {line}: {}",
            if is_about_value { "the value has the wrong type or form" } else { error.message() }
        )
    })?;
    let mut contents = vec![text.into_bytes()];
    let mut resolve = |file: Option<PathBuf>| {
        let Some(file) = file.map(|file| path.with_file_name("").join(file)) else { return Ok(None) };
        let content = std::fs::read(&file).map_err(|error| format!("{} can't be read: {error}", file.display()))?;
        contents.push(content.clone());
        Ok::<_, String>(Some((file, content)))
    };
    let allows_plaintext = sasl.as_ref().is_some_and(|sasl| sasl.allow_plaintext);
    let sasl = sasl.map(|SaslSection { mechanism, user, password, password_file, .. }| {
        let password = match (password, resolve(password_file)?) {
            (Some(password), None) => password,
            (None, Some((_, content))) => {
                highwater_text_file::first_line(&content[..]).map_err(|error| format!("password_file: {error}"))?
            }
            _ => return Err("[sasl] needs either password or password_file".to_owned()),
        };
        Ok(Sasl { mechanism: mechanism.parse::<SaslMechanism>()?, user, password })
    });
    let sasl = sasl.transpose()?;
    let tls = tls.map(|TlsSection { ca, pinned, certificate, key }| {
        let own = match (resolve(certificate)?, resolve(key)?) {
            (Some((certificate, _)), Some((key, _))) => Some(CertificateFiles { certificate, key }),
            (None, None) => None,
            _ => return Err("[tls] needs both certificate and key, or neither".to_owned()),
        };
        if ca.is_some() && pinned.is_some() {
            return Err("[tls] can have ca or pinned, but not both".to_owned());
        }
        Ok((ClientTls { ca: resolve(ca)?.map(|(ca, _)| ca), own }, resolve(pinned)?))
    });
    let tls = tls.transpose()?;
    if let Some(known) = known.filter(|(before, _)| *before == contents) {
        return Ok(known);
    }
    let addresses = bootstrap.iter().flat_map(|addresses| addresses.split(','));
    let bootstrap = addresses.map(|address| address.trim().parse().map_err(|error| format!("bootstrap: {error}")));
    let bootstrap: Vec<_> = bootstrap.collect::<Result<_, String>>()?;
    if bootstrap.is_empty() {
        return Err("bootstrap needs at least one address, such as \"kafka-1:9092\"".to_owned());
    }
    let mut net: Arc<dyn Net> = match tls {
        Some((tls, pinned)) => {
            let net = match pinned {
                Some((pinned, _)) => TlsNet::pinned_client(Arc::new(TcpNet), &pinned, tls.own.as_ref()),
                None => TlsNet::client(Arc::new(TcpNet), tls),
            };
            Arc::new(net.map_err(|error| error.to_string())?)
        }
        None => Arc::new(TcpNet),
    };
    if !allows_plaintext && sasl.as_ref().is_some_and(|sasl| sasl.mechanism == SaslMechanism::Plain) {
        net = for_secrets(net, "add the section [tls], use SCRAM, or set allow_plaintext = true in [sasl]");
    }
    Ok((contents, Arc::new(SourceSettings { bootstrap, sasl, net })))
}

#[cfg(test)]
mod tests {
    use super::*;

    const WITH_SASL: &str = "bootstrap = ['a:1, b:2']\n[sasl]\nmechanism = 'PLAIN'\nuser = 'mirror'\n";

    #[tokio::test]
    async fn the_settings_change_exactly_when_a_file_does() {
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| std::fs::write(directory.path().join(name), text).unwrap();
        write("old.toml", &format!("{WITH_SASL}password_file = 'password'"));
        write("password", "one\n");
        let files = SourceFiles::new(Some(directory.path().to_owned()));
        let first = files.settings("old").await.unwrap();
        assert_eq!((first.bootstrap.len(), first.sasl.as_ref().unwrap().password.as_str()), (2, "one"));
        assert!(Arc::ptr_eq(&first, &files.settings("old").await.unwrap()));
        write("password", "two");
        assert_eq!(files.settings("old").await.unwrap().sasl.as_ref().unwrap().password, "two");
    }

    #[tokio::test]
    async fn plain_without_tls_stays_on_this_machine_unless_the_file_allows_more() {
        // A connection to the unspecified address reaches this machine, although that is not a loopback address.
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let directory = tempfile::tempdir().unwrap();
        let files = SourceFiles::new(Some(directory.path().to_owned()));
        for (text, host, connects) in [
            (WITH_SASL.to_owned(), "localhost", true),
            (WITH_SASL.to_owned(), "0.0.0.0", false),
            (format!("{WITH_SASL}allow_plaintext = true\n"), "0.0.0.0", true),
            (WITH_SASL.replace("PLAIN", "SCRAM-SHA-512"), "0.0.0.0", true),
        ] {
            std::fs::write(directory.path().join("old.toml"), format!("{text}password = 'one'")).unwrap();
            let error = files.settings("old").await.unwrap().net.connect(host, port).await.err();
            assert_eq!(error.is_none(), connects, "{text} {host}: {error:?}");
        }
    }

    #[tokio::test]
    async fn an_error_names_the_file_and_never_the_password() {
        let directory = tempfile::tempdir().unwrap();
        let files = SourceFiles::new(Some(directory.path().to_owned()));
        for (rest, expected) in [
            ("password = 987654", "line 5"),
            ("password = '987654", "line 5"),
            ("pasword = '987654'", "unknown field `pasword`"),
            ("", "either password or password_file"),
        ] {
            std::fs::write(directory.path().join("old.toml"), format!("{WITH_SASL}{rest}")).unwrap();
            let error = files.settings("old").await.err().unwrap();
            assert!(error.contains("old.toml") && error.contains(expected) && !error.contains("987654"), "{error}");
        }
        assert!(SourceFiles::default().settings("old").await.err().unwrap().contains("mirror.sources_dir"));
    }
}
