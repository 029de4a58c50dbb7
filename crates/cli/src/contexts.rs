//! Contexts: clusters that have a name, with their addresses and how to authenticate. They are in a file of the user's
//! config directory. `highwater context` changes them, and `highwater use` chooses one.
//!
//! **Invariant**: the file contains no passwords. It has the names of files or environment variables that contain them.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use clap_complete::engine::{ArgValueCandidates, CompletionCandidate};
use serde::{Deserialize, Serialize};

use crate::failure::{Failure, Outcome};

/// The errors that count as a missing file. The home of a service can be `/dev/null`, and after `sudo` it can be that
/// of another user.
const ABSENT: [ErrorKind; 3] = [ErrorKind::NotFound, ErrorKind::NotADirectory, ErrorKind::PermissionDenied];

/// A cluster, and how to authenticate to it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Context {
    /// The addresses of some brokers, separated by commas. Empty: not given.
    pub bootstrap: String,
    /// Commands that delete something ask first.
    pub production: bool,
    pub user: Option<String>,
    /// A file with the user's password.
    pub password_file: Option<PathBuf>,
    /// An environment variable with the user's password. `None`: `HIGHWATER_PASSWORD`.
    pub password_env: Option<String>,
    /// A file with a token, which takes the place of a user.
    pub token_file: Option<PathBuf>,
    /// Connect by TLS, also if none of the following files is given.
    pub tls: bool,
    pub tls_ca: Option<PathBuf>,
    pub tls_certificate: Option<PathBuf>,
    pub tls_key: Option<PathBuf>,
}

impl Context {
    /// Returns these settings, with those of `saved` for what is not given here.
    ///
    /// A user goes together with the password, and a certificate with its key. So none of them is mixed with one of
    /// `saved`.
    pub fn filled_from(self, saved: Self) -> Self {
        let has_login = self.user.is_some() || self.token_file.is_some();
        let login = if has_login { self.clone() } else { saved.clone() };
        let own = if self.tls_certificate.is_some() { self.clone() } else { saved.clone() };
        Self {
            bootstrap: if self.bootstrap.is_empty() { saved.bootstrap } else { self.bootstrap },
            production: self.production || saved.production,
            user: login.user,
            password_file: login.password_file,
            password_env: login.password_env,
            token_file: login.token_file,
            tls: self.tls || saved.tls,
            tls_ca: self.tls_ca.or(saved.tls_ca),
            tls_certificate: own.tls_certificate,
            tls_key: own.tls_key,
        }
    }

    /// Returns the addresses of the brokers.
    pub fn addresses(&self) -> impl Iterator<Item = &str> {
        self.bootstrap.split(',').map(str::trim)
    }
}

/// The addresses and the context by which the command line or the environment names a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterNames {
    pub bootstrap: Option<String>,
    pub context: Option<String>,
}

impl ClusterNames {
    /// Returns these names or, if nothing is named here, those of `HIGHWATER_BOOTSTRAP` and `HIGHWATER_CONTEXT`.
    pub fn or_environment(self, variable: impl Fn(&str) -> Option<String>) -> Self {
        if self.bootstrap.is_some() || self.context.is_some() {
            return self;
        }
        let value = |name| variable(name).filter(|value| !value.is_empty());
        Self { bootstrap: value("HIGHWATER_BOOTSTRAP"), context: value("HIGHWATER_CONTEXT") }
    }
}

/// All contexts of a user.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Contexts {
    /// The context that `highwater use` has chosen.
    pub current: Option<String>,
    /// The contexts by their names.
    pub contexts: BTreeMap<String, Context>,
}

impl Contexts {
    /// Reads the contexts of this user. There are none if the user has no such file.
    pub fn load() -> Outcome<Self> {
        let Some(path) = file_path() else { return Ok(Self::default()) };
        let text = match highwater_text_file::read(&path) {
            Ok(text) => text,
            Err(error) if ABSENT.contains(&error.kind()) => return Ok(Self::default()),
            Err(error) => return Err(Failure::usage(format!("can't read {}: {error}", path.display()))),
        };
        toml::from_str(&text).map_err(|error| Failure::usage(format!("{}: {error}", path.display())))
    }

    pub fn save(&self) -> Outcome {
        let Some(path) = file_path() else {
            return Err(Failure::failed(
                "there is no directory for the contexts: HOME and XDG_CONFIG_HOME are not set",
            ));
        };
        // The file may be a link to one in another directory, which then is the one to replace.
        let path = path.canonicalize().unwrap_or(path);
        let failed =
            |error: &dyn std::fmt::Display| Failure::failed(format!("can't write {}: {error}", path.display()));
        let text = toml::to_string(self).map_err(|error| failed(&error))?;
        replace_private_file(&path, &text).map_err(|error| failed(&error))
    }

    /// Returns the context with this name or, without one, the context that was chosen. It is empty if none was.
    pub fn find(&self, name: Option<&str>) -> Outcome<Context> {
        let Some(name) = name.or(self.current.as_deref()) else { return Ok(Context::default()) };
        self.contexts.get(name).cloned().ok_or_else(|| self.unknown(name))
    }

    /// Returns the error for a context that does not exist.
    pub fn unknown(&self, name: &str) -> Failure {
        let known = self.contexts.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
        let known = if known.is_empty() { "no contexts are defined".to_owned() } else { format!("available: {known}") };
        Failure::usage(format!("context {name:?} does not exist; {known}; `highwater context add` creates one"))
    }

    /// Returns whether a cluster is one for production: because its context says so, or because one of its addresses is
    /// in a context that does.
    pub fn is_production(&self, cluster: &Context) -> bool {
        let mut marked = self.contexts.values().filter(|context| context.production).flat_map(Context::addresses);
        cluster.production || marked.any(|address| cluster.addresses().any(|other| other == address))
    }
}

/// Returns the path of the file with the contexts. `None` if this user has no config directory.
fn file_path() -> Option<PathBuf> {
    let named = std::env::var_os("XDG_CONFIG_HOME").map(PathBuf::from);
    let home = || std::env::home_dir().map(|home| home.join(".config"));
    let directory = named.filter(|directory| directory.is_absolute()).or_else(home)?;
    directory.is_absolute().then(|| directory.join("highwater").join("contexts.toml"))
}

/// Replaces a file by one that only this user can read. A program that reads it at the same time gets either the old
/// text or the new one.
fn replace_private_file(path: &Path, text: &str) -> io::Result<()> {
    if let Some(directory) = path.parent() {
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    }
    let new = path.with_extension("new");
    // An interrupted command may have left this file.
    match fs::remove_file(&new) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new)?;
    file.write_all(text.as_bytes())?;
    fs::rename(&new, path)
}

/// Completes the name of a context, for the shell.
pub fn complete_name() -> ArgValueCandidates {
    ArgValueCandidates::new(|| {
        Contexts::load().unwrap_or_default().contexts.into_keys().map(CompletionCandidate::new).collect::<Vec<_>>()
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn text(text: &str) -> Option<String> {
        Some(text.to_owned())
    }

    fn production() -> Context {
        Context {
            bootstrap: "a:9092, b:9092".to_owned(),
            production: true,
            user: text("alice"),
            password_file: Some("/secret".into()),
            tls_ca: Some("/ca".into()),
            tls_certificate: Some("/own.pem".into()),
            tls_key: Some("/own.key".into()),
            ..Context::default()
        }
    }

    #[test]
    fn flags_count_before_the_environment_and_that_before_the_chosen_context() {
        let names = |bootstrap: &str, context: &str| ClusterNames {
            bootstrap: text(bootstrap).filter(|text| !text.is_empty()),
            context: text(context).filter(|text| !text.is_empty()),
        };
        let environment = |name: &str| text(if name == "HIGHWATER_CONTEXT" { "" } else { "local:9092" });
        assert_eq!(names("", "prod").or_environment(environment), names("", "prod"));
        assert_eq!(names("a:1", "").or_environment(environment), names("a:1", ""));
        assert_eq!(names("", "").or_environment(environment), names("local:9092", ""));
        assert_eq!(names("", "").or_environment(|_| None), names("", ""));
    }

    #[test]
    fn a_password_is_never_taken_for_another_user_and_a_key_never_for_another_certificate() {
        let given = Context { user: text("bob"), tls_certificate: Some("/bob.pem".into()), ..Context::default() };
        let filled = given.filled_from(production());
        assert_eq!((filled.user, filled.password_file), (text("bob"), None));
        assert_eq!((filled.tls_certificate, filled.tls_key), (Some("/bob.pem".into()), None));
        assert_eq!((filled.bootstrap.as_str(), filled.tls_ca), ("a:9092, b:9092", Some("/ca".into())));
        assert_eq!(Context::default().filled_from(production()), production());
    }

    #[test]
    fn a_cluster_is_for_production_whichever_way_it_was_named() {
        let contexts = Contexts { current: None, contexts: [("prod".to_owned(), production())].into() };
        let at = |bootstrap: &str| Context { bootstrap: bootstrap.to_owned(), ..Context::default() };
        assert!(contexts.is_production(&at("x:9092,b:9092")) && contexts.is_production(&production()));
        assert!(!contexts.is_production(&at("b:9093")));
    }

    #[test]
    fn a_context_that_does_not_exist_gets_a_list_of_those_that_do() {
        let mut contexts = Contexts { current: None, contexts: [("prod".to_owned(), production())].into() };
        assert_eq!(contexts.find(None).unwrap(), Context::default());
        assert_eq!(contexts.find(Some("prod")).unwrap(), production());
        assert!(contexts.find(Some("pord")).unwrap_err().to_string().contains("available: prod"));
        contexts.current = text("gone");
        assert!(contexts.find(None).is_err());
    }

    #[test]
    fn only_the_user_can_read_the_file_and_what_is_written_is_read_again() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("highwater/contexts.toml");
        let contexts = Contexts { current: text("prod"), contexts: [("prod".to_owned(), production())].into() };
        for _ in 0..2 {
            replace_private_file(&path, &toml::to_string(&contexts).unwrap()).unwrap();
            assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
            assert_eq!(toml::from_str::<Contexts>(&fs::read_to_string(&path).unwrap()).unwrap(), contexts);
        }
        let mistyped = "[contexts.prod]\nbootstrap = \"a:1\"\nproductoin = true\n";
        assert!(toml::from_str::<Contexts>(mistyped).unwrap_err().to_string().contains("productoin"));
    }
}
