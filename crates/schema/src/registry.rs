//! The client of a Confluent-compatible schema registry, with its cache. It only reads.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use highwater_env::Net;
use highwater_tls::TlsNet;
use highwater_transport::{HttpError, http_get};
use highwater_types::HostPort;
use hyper::header::{ACCEPT, AUTHORIZATION, HOST};
use hyper::{Request, StatusCode, Uri};
use parking_lot::Mutex;
use prost_reflect::FileDescriptor;
use serde::Deserialize;
use tokio::time::{Instant, timeout};

use crate::avro::AvroSchema;
use crate::protobuf::compile_registered;

/// Timeout for a schema with all of its references.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The time for which a failure is remembered, so that not each record asks again.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The most bytes of a schema with all of its references.
const SCHEMA_BYTES_MAX: usize = 2 << 20;
/// The most references of a schema, including the indirect ones.
const REFERENCES_MAX: usize = 100;
/// The limits of the cache: its ids, and the bytes of their schemas' texts.
const CACHED_IDS_MAX: usize = 1_000;
const CACHED_BYTES_MAX: usize = 8 << 20;

/// The address of a registry, and what is needed to connect to it.
#[derive(Debug, Clone)]
pub struct RegistryConfig {
    pub url: RegistryUrl,
    /// A file with `NAME:PASSWORD` in its first line, for basic authentication. It is read for each request.
    pub credentials_file: Option<PathBuf>,
    /// The CA of the registry's certificate. `None`: the CAs that the operating system trusts.
    pub ca: Option<PathBuf>,
}

/// The address of a registry. It may have a path, as in `http://registry:8080/apis/ccompat/v7`.
#[derive(Debug, Clone)]
pub struct RegistryUrl {
    url: Uri,
    server: HostPort,
    is_encrypted: bool,
}

impl FromStr for RegistryUrl {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        // The address is shown in messages and among the settings.
        if text.contains('@') {
            return Err("must be an address without a name and a password; put those into a file".to_owned());
        }
        let wrong = || format!("must be an address such as http://registry:8081, not {text:?}");
        let url: Uri = text.parse().map_err(|_| wrong())?;
        let (Some(scheme @ ("http" | "https")), Some(host)) = (url.scheme_str(), url.host()) else {
            return Err(wrong());
        };
        let is_encrypted = scheme == "https";
        let port = url.port_u16().unwrap_or(if is_encrypted { 443 } else { 80 });
        let server = HostPort::new(host.trim_matches(['[', ']']), port);
        Ok(Self { url, server, is_encrypted })
    }
}

impl fmt::Display for RegistryUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.url.to_string().trim_end_matches('/'))
    }
}

/// A schema of the registry, ready for use.
pub enum Schema {
    Avro(Box<AvroSchema>),
    Protobuf(FileDescriptor),
    /// JSON needs no schema to be read, so the schema is not kept.
    Json,
}

/// A schema, as the registry returns it.
#[derive(Deserialize)]
struct Registered {
    /// Only the response for a subject has the id.
    id: Option<u32>,
    schema: String,
    /// `None`: Avro.
    #[serde(rename = "schemaType")]
    kind: Option<String>,
    references: Option<Vec<Reference>>,
}

#[derive(Deserialize)]
struct Reference {
    /// The name of an Avro type, or of a `.proto` file.
    name: String,
    subject: String,
    version: i32,
}

/// The reason why a schema can't be used.
enum FetchError {
    /// Other schemas would fail in the same way.
    Registry(String),
    /// The registry works, but lacks this schema, or has one that can't be used.
    Schema(String),
}

pub struct Registry {
    config: RegistryConfig,
    net: Arc<dyn Net>,
    cache: Mutex<Cache>,
}

#[derive(Default)]
struct Cache {
    entries: BTreeMap<u32, Cached>,
    /// The ids of `entries`, the oldest first.
    order: VecDeque<u32>,
    /// The last failure of the registry as a whole.
    outage: Option<(Instant, String)>,
}

struct Cached {
    /// The schema of an id never changes, so only an error gets stale.
    schema: Result<Arc<Schema>, (Instant, String)>,
    bytes: usize,
}

impl Cache {
    /// Returns `None` if the registry has to be asked.
    fn get(&self, id: u32) -> Option<Result<Arc<Schema>, String>> {
        let recent = |(at, why): &(Instant, String)| (at.elapsed() < RETRY_INTERVAL).then(|| Err(why.clone()));
        match self.entries.get(&id).map(|cached| &cached.schema) {
            Some(Ok(schema)) => Some(Ok(Arc::clone(schema))),
            Some(Err(failure)) => recent(failure).or_else(|| self.outage.as_ref().and_then(recent)),
            None => self.outage.as_ref().and_then(recent),
        }
    }

    fn insert(&mut self, id: u32, cached: Cached) {
        if self.entries.insert(id, cached).is_none() {
            self.order.push_back(id);
        }
        while self.order.len() > CACHED_IDS_MAX
            || self.entries.values().map(|cached| cached.bytes).sum::<usize>() > CACHED_BYTES_MAX
        {
            let oldest = self.order.pop_front().expect("a cache above its limits has entries");
            self.entries.remove(&oldest);
        }
    }
}

impl Registry {
    /// Reads the CAs if the address begins with `https`, so call it where a thread may block.
    pub fn new(config: RegistryConfig, net: Arc<dyn Net>) -> Result<Self, String> {
        let url = &config.url;
        if config.credentials_file.is_some() && !url.is_encrypted && !url.server.is_loopback() {
            return Err(format!("a password must not be sent to {url} without encryption; use https://"));
        }
        let net: Arc<dyn Net> = if url.is_encrypted {
            Arc::new(TlsNet::web_client(net, config.ca.as_deref()).map_err(|error| error.to_string())?)
        } else {
            net
        };
        Ok(Self { config, net, cache: Mutex::default() })
    }

    /// Returns the schema with this id, from the cache if it is there.
    pub async fn by_id(&self, id: u32) -> Result<Arc<Schema>, String> {
        if let Some(known) = self.cache.lock().get(id) {
            return known;
        }
        match self.fetch(&format!("/schemas/ids/{id}"), &format!("schema {id}")).await {
            Ok(Fetched { schema, bytes, .. }) => {
                self.cache.lock().insert(id, Cached { schema: Ok(Arc::clone(&schema)), bytes });
                Ok(schema)
            }
            Err(FetchError::Schema(why)) => {
                self.cache.lock().insert(id, Cached { bytes: why.len(), schema: Err((Instant::now(), why.clone())) });
                Err(why)
            }
            Err(FetchError::Registry(why)) => {
                self.cache.lock().outage = Some((Instant::now(), why.clone()));
                Err(why)
            }
        }
    }

    /// Returns the newest schema of a subject, with its id.
    pub async fn latest(&self, subject: &str) -> Result<(u32, Arc<Schema>), String> {
        let fetched = self.fetch(&version_path(subject, -1), &format!("subject {subject:?}")).await;
        let fetched = fetched.map_err(|(FetchError::Registry(why) | FetchError::Schema(why))| why)?;
        Ok((fetched.id.ok_or("the schema registry's response has no id")?, fetched.schema))
    }

    /// Fetches a schema with its references, and compiles it. `what` names it in errors.
    async fn fetch(&self, path: &str, what: &str) -> Result<Fetched, FetchError> {
        let mut bytes = 0;
        let download = async {
            let root = self.get(path, what, &mut bytes).await?;
            self.with_references(root, &mut bytes).await
        };
        let downloaded = timeout(FETCH_TIMEOUT, Box::pin(download)).await;
        let (root, references) =
            downloaded.map_err(|_| self.failed(format!("no response within {FETCH_TIMEOUT:?}")))??;
        let id = root.id;
        let compiled = tokio::task::spawn_blocking(move || compile(&root, references)).await;
        let schema = compiled.map_err(|error| error.to_string()).flatten();
        let schema = schema.map_err(|why| FetchError::Schema(format!("{what} can't be used: {why}")))?;
        Ok(Fetched { id, schema: Arc::new(schema), bytes })
    }

    /// Returns `root`, and the name and the text of all that it refers to. Each comes after those that it refers to.
    async fn with_references(
        &self,
        root: Registered,
        bytes: &mut usize,
    ) -> Result<(Registered, Vec<(String, String)>), FetchError> {
        let mut seen = BTreeSet::new();
        let mut complete = Vec::new();
        let mut waiting = Vec::new();
        let mut current = (String::new(), root);
        loop {
            if let Some(Reference { name, subject, version }) = current.1.references.as_mut().and_then(Vec::pop) {
                if !seen.insert(name.clone()) {
                    continue;
                }
                if seen.len() > REFERENCES_MAX {
                    return Err(FetchError::Schema(format!("the schema has more than {REFERENCES_MAX} references")));
                }
                let what = format!("version {version} of subject {subject:?}");
                let referenced = self.get(&version_path(&subject, version), &what, bytes).await?;
                waiting.push(std::mem::replace(&mut current, (name, referenced)));
            } else if let Some(referrer) = waiting.pop() {
                let (name, referenced) = std::mem::replace(&mut current, referrer);
                complete.push((name, referenced.schema));
            } else {
                return Ok((current.1, complete));
            }
        }
    }

    /// Sends one request. Adds the length of the response to `bytes`.
    async fn get(&self, path: &str, what: &str, bytes: &mut usize) -> Result<Registered, FetchError> {
        let RegistryUrl { url, server, .. } = &self.config.url;
        let mut request = Request::get(format!("{}{path}", url.path().trim_end_matches('/')))
            .header(HOST, url.authority().map_or("", |authority| authority.as_str()))
            .header(ACCEPT, "application/vnd.schemaregistry.v1+json, application/json");
        if let Some(file) = &self.config.credentials_file {
            let line = tokio::fs::read(file).await.and_then(|bytes| highwater_text_file::first_line(&bytes[..]));
            let line = line.map_err(|error| self.failed(format!("can't read {}: {error}", file.display())))?;
            let credentials = STANDARD.encode(line);
            request = request.header(AUTHORIZATION, format!("Basic {credentials}"));
        }
        let connection = self.net.connect(&server.host, server.port).await.map_err(|error| self.failed(error))?;
        let body = http_get(connection, request, SCHEMA_BYTES_MAX - *bytes).await.map_err(|error| match error {
            HttpError::Status(StatusCode::NOT_FOUND) => {
                FetchError::Schema(format!("the schema registry has no {what}"))
            }
            HttpError::Status(StatusCode::FORBIDDEN) => {
                FetchError::Schema(format!("the schema registry does not allow reading {what}"))
            }
            HttpError::Status(StatusCode::UNAUTHORIZED) => self.failed("it needs a name and a password that it knows"),
            HttpError::TooLarge(_) => FetchError::Schema(format!("{what} has more than {SCHEMA_BYTES_MAX} bytes")),
            other => self.failed(other),
        })?;
        *bytes += body.len();
        serde_json::from_slice(&body).map_err(|error| self.failed(format!("its response is not a schema: {error}")))
    }

    fn failed(&self, why: impl fmt::Display) -> FetchError {
        FetchError::Registry(format!("the schema registry at {} can't be used: {why}", self.config.url))
    }
}

struct Fetched {
    id: Option<u32>,
    schema: Arc<Schema>,
    /// The length of the responses.
    bytes: usize,
}

/// Returns the path of a version of a subject. The version -1 is the latest one.
fn version_path(subject: &str, version: i32) -> String {
    // A form has `+` for a space, and a path has `%20`.
    let subject = form_urlencoded::byte_serialize(subject.as_bytes()).collect::<String>().replace('+', "%20");
    let version = if version < 0 { "latest".to_owned() } else { version.to_string() };
    format!("/subjects/{subject}/versions/{version}")
}

fn compile(root: &Registered, references: Vec<(String, String)>) -> Result<Schema, String> {
    match root.kind.as_deref().unwrap_or("AVRO") {
        "AVRO" => {
            let schema = AvroSchema::parse(&root.schema, references.iter().map(|(_, text)| text.as_str()))?;
            Ok(Schema::Avro(Box::new(schema)))
        }
        "PROTOBUF" => compile_registered(&root.schema, references.into_iter().collect()).map(Schema::Protobuf),
        "JSON" => Ok(Schema::Json),
        other => Err(format!("its type is {other:?}, and not AVRO, PROTOBUF or JSON")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_evicts_its_oldest_schemas_at_either_limit() {
        for (count, bytes, kept) in [(CACHED_IDS_MAX + 5, 1, CACHED_IDS_MAX), (5, CACHED_BYTES_MAX / 2, 2)] {
            let mut cache = Cache::default();
            for id in 0..count as u32 {
                cache.insert(id, Cached { schema: Ok(Arc::new(Schema::Json)), bytes });
            }
            assert_eq!(cache.entries.len(), kept);
            assert!(cache.get(0).is_none() && cache.get(count as u32 - 1).is_some());
        }
    }

    #[test]
    fn an_address_with_a_password_is_rejected_without_showing_it() {
        let error = "https://alice:secret@registry".parse::<RegistryUrl>().unwrap_err();
        assert!(!error.contains("secret"), "{error}");
        assert!("registry:8081".parse::<RegistryUrl>().is_err());
        assert_eq!("https://[::1]/v7/".parse::<RegistryUrl>().unwrap().server, HostPort::new("::1", 443));
    }
}
