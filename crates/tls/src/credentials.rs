//! Configurations of rustls that are made from files, and made again when the files change.

use std::path::Path;
use std::sync::Arc;

use parking_lot::RwLock;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CipherSuite, ClientConfig, RootCertStore, ServerConfig};
use time::OffsetDateTime;

use crate::config::{CertificateFiles, ClientAuth, ClientTls, ClusterTls, ListenerTls};
use crate::files::{Contents, OwnCertificate, RevocationLists, TlsFileError, bad_certificate, check_issuer};

const HTTP2: &[u8] = b"h2";
const HTTP1: &[u8] = b"http/1.1";

/// The most plaintext in a record that this side sends: 64 bytes less than TLS allows.
///
/// With 16 KiB, all records of a batch would begin at the same place within a page of memory. On AMD's Zen 3, glibc 2.36
/// copies 25 times more slowly if the destination lies 1 to 31 bytes further behind the start of its page than the source.
///
/// Example: a batch begins with a page, and follows 9 bytes of HTTP/2. A record has a header of 5 bytes. With 16 KiB, the
/// source of each record lies 9 bytes before the start of a page, and the destination 5 bytes behind one. So the whole
/// batch is copied slowly. With this length, the source of each record lies 64 bytes further back in its page than that of
/// the record before, and only the first record is copied slowly.
pub(crate) const RECORD_BYTES: usize = (16 << 10) - 64;
/// The length of a record's header, which rustls counts as a part of `max_fragment_size`.
const RECORD_HEADER_BYTES: usize = 5;

/// The outcome of reading files again.
#[derive(Debug)]
pub struct ReloadResult {
    /// The connections that use the files: `nodes`, `monitoring`, `servers` in a client, or the name of a listener.
    pub name: String,
    pub outcome: ReloadOutcome,
}

#[derive(Debug)]
pub enum ReloadOutcome {
    Unchanged,
    /// New connections use the new files.
    Replaced,
    /// The new files can't be used, and new connections use what the files had in them before.
    Refused {
        error: TlsFileError,
        /// The previous call has returned the same error, so it needs no new line in the log.
        repeated: bool,
    },
}

/// Files from which configurations of rustls are made.
pub(crate) trait Source: Send + Sync + 'static {
    type Configs: Clone + Send + Sync;
    fn paths(&self) -> Vec<&Path>;
    /// Checks everything that can be checked before a connection comes.
    fn build(&self, files: &Contents) -> Result<Built<Self::Configs>, TlsFileError>;
}

pub(crate) struct Built<C> {
    configs: C,
    /// When the certificate expires, if there is one.
    expires_at: Option<OffsetDateTime>,
}

/// The configurations that new connections use.
pub(crate) struct Credentials<S: Source> {
    name: String,
    source: S,
    state: RwLock<State<S::Configs>>,
}

struct State<C> {
    /// The files from which `built` was made.
    contents: Contents,
    built: Built<C>,
    /// The text of the error that the last reload returned.
    refused: Option<String>,
}

impl<S: Source> Credentials<S> {
    pub fn load(name: &str, source: S) -> Result<Arc<Self>, TlsFileError> {
        let contents = Contents::read(source.paths())?;
        let built = source.build(&contents)?;
        let state = RwLock::new(State { contents, built, refused: None });
        Ok(Arc::new(Self { name: name.to_owned(), source, state }))
    }

    pub fn current(&self) -> S::Configs {
        self.state.read().built.configs.clone()
    }
}

/// Credentials of any source.
pub(crate) trait Reload: Send + Sync {
    fn name(&self) -> &str;
    fn expires_at(&self) -> Option<OffsetDateTime>;
    fn reload(&self) -> ReloadOutcome;
}

impl<S: Source> Reload for Credentials<S> {
    fn name(&self) -> &str {
        &self.name
    }

    fn expires_at(&self) -> Option<OffsetDateTime> {
        self.state.read().built.expires_at
    }

    fn reload(&self) -> ReloadOutcome {
        let read = Contents::read(self.source.paths());
        if read.as_ref().is_ok_and(|contents| *contents == self.state.read().contents) {
            self.state.write().refused = None;
            return ReloadOutcome::Unchanged;
        }
        let built = read.and_then(|contents| Ok((self.source.build(&contents)?, contents)));
        let mut state = self.state.write();
        match built {
            Ok((built, contents)) => {
                *state = State { contents, built, refused: None };
                ReloadOutcome::Replaced
            }
            Err(error) => {
                let text = Some(error.to_string());
                let repeated = state.refused == text;
                state.refused = text;
                ReloadOutcome::Refused { error, repeated }
            }
        }
    }
}

/// The configurations for connections from other nodes, and to them.
#[derive(Clone)]
pub(crate) struct NodeConfigs {
    pub server: Arc<ServerConfig>,
    pub client: Arc<ClientConfig>,
}

impl Source for ClusterTls {
    type Configs = NodeConfigs;

    fn paths(&self) -> Vec<&Path> {
        let own = [&self.own.certificate, &self.own.key, &self.ca];
        own.into_iter().chain(&self.revocation_lists).map(AsRef::as_ref).collect()
    }

    fn build(&self, files: &Contents) -> Result<Built<NodeConfigs>, TlsFileError> {
        let provider = provider();
        let own = files.own(&self.own, &provider)?;
        let cas = files.cas(&self.ca)?;
        let revoked = files.revocation_lists(self.revocation_lists.as_ref())?;
        let clients = client_verifier(&cas, &revoked, true)?;
        check_issuer(&own.key, &self.own.certificate, &cas, &self.ca, &provider)?;
        check_for_clients(&own.key, &self.own.certificate, &*clients)?;
        let server = server_config(&own, Some(clients), &[HTTP2, HTTP1]);
        let client = client_config(Some(&own), cas, &revoked, HTTP2)?;
        Ok(Built { configs: NodeConfigs { server, client }, expires_at: Some(own.expires_at) })
    }
}

impl Source for ListenerTls {
    type Configs = Arc<ServerConfig>;

    fn paths(&self) -> Vec<&Path> {
        let own = own_paths(&self.own);
        match &self.client_auth {
            ClientAuth::None => own.collect(),
            ClientAuth::Requested { ca, revocation_lists } | ClientAuth::Required { ca, revocation_lists } => {
                own.chain([ca.as_path()]).chain(revocation_lists.as_deref()).collect()
            }
        }
    }

    fn build(&self, files: &Contents) -> Result<Built<Arc<ServerConfig>>, TlsFileError> {
        let own = files.own(&self.own, &provider())?;
        let required = matches!(self.client_auth, ClientAuth::Required { .. });
        let clients = match &self.client_auth {
            ClientAuth::None => None,
            ClientAuth::Requested { ca, revocation_lists } | ClientAuth::Required { ca, revocation_lists } => {
                let revoked = files.revocation_lists(revocation_lists.as_ref())?;
                Some(client_verifier(&files.cas(ca)?, &revoked, required)?)
            }
        };
        Ok(Built { configs: server_config(&own, clients, &[HTTP2, HTTP1]), expires_at: Some(own.expires_at) })
    }
}

/// The certificate of the listener for Prometheus and health checks, which speaks HTTP/1.1 only.
pub(crate) struct MonitoringTls(pub CertificateFiles);

impl Source for MonitoringTls {
    type Configs = Arc<ServerConfig>;

    fn paths(&self) -> Vec<&Path> {
        own_paths(&self.0).collect()
    }

    fn build(&self, files: &Contents) -> Result<Built<Arc<ServerConfig>>, TlsFileError> {
        let own = files.own(&self.0, &provider())?;
        Ok(Built { configs: server_config(&own, None, &[HTTP1]), expires_at: Some(own.expires_at) })
    }
}

impl Source for ClientTls {
    type Configs = Arc<ClientConfig>;

    fn paths(&self) -> Vec<&Path> {
        self.own.iter().flat_map(own_paths).chain(self.ca.as_deref()).collect()
    }

    fn build(&self, files: &Contents) -> Result<Built<Arc<ClientConfig>>, TlsFileError> {
        let own = self.own.as_ref().map(|own| files.own(own, &provider())).transpose()?;
        let cas = self.ca.as_ref().map_or_else(system_cas, |ca| files.cas(ca))?;
        let configs = client_config(own.as_ref(), cas, &RevocationLists::default(), HTTP2)?;
        Ok(Built { configs, expires_at: own.map(|own| own.expires_at) })
    }
}

fn own_paths(own: &CertificateFiles) -> impl Iterator<Item = &Path> {
    [own.certificate.as_path(), &own.key].into_iter()
}

/// Returns the configuration of a client of web servers, which have certificates of the CAs in the file `ca`. `None`:
/// of the CAs that the operating system trusts.
pub(crate) fn web_client_config(ca: Option<&Path>) -> Result<Arc<ClientConfig>, TlsFileError> {
    let cas = ca.map_or_else(system_cas, |ca| Contents::read([ca])?.cas(ca))?;
    client_config(None, cas, &RevocationLists::default(), HTTP1)
}

fn system_cas() -> Result<Arc<RootCertStore>, TlsFileError> {
    let mut cas = RootCertStore::empty();
    // Some of the system's certificates may be damaged or too old. They are left out, as all programs do.
    let (added, _left_out) = cas.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if added == 0 { Err(TlsFileError::NoSystemCas) } else { Ok(Arc::new(cas)) }
}

/// Returns the cryptography of AWS-LC. AES-128-GCM comes first, because AES-256 needs 14 rounds for each block, not 10.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    let mut provider = aws_lc_rs::default_provider();
    provider.cipher_suites.sort_by_key(|suite| {
        !matches!(
            suite.suite(),
            CipherSuite::TLS13_AES_128_GCM_SHA256
                | CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256
                | CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256
        )
    });
    Arc::new(provider)
}

/// Accepts certificates of clients that one of `cas` has signed and not revoked. A certificate counts as valid if there
/// is no revocation list of its CA, so that the list need not change at the same moment as the CA.
fn client_verifier(
    cas: &Arc<RootCertStore>,
    revoked: &RevocationLists,
    required: bool,
) -> Result<Arc<dyn ClientCertVerifier>, TlsFileError> {
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(cas), provider());
    let verifier = verifier.with_crls(revoked.lists.clone()).allow_unknown_revocation_status();
    let verifier = if required { verifier } else { verifier.allow_unauthenticated() };
    verifier.build().map_err(|error| revoked.refused(&error))
}

/// Checks that other nodes will accept the certificate of this one when it connects to them.
fn check_for_clients(own: &CertifiedKey, path: &Path, clients: &dyn ClientCertVerifier) -> Result<(), TlsFileError> {
    let [certificate, intermediates @ ..]: &[CertificateDer<'_>] = &own.cert else { return Ok(()) };
    let verified = clients.verify_client_cert(certificate, intermediates, UnixTime::now());
    verified.map(drop).map_err(|error| bad_certificate(path, &error))
}

/// Returns the configuration of a listener that speaks these protocols. It prefers the first.
fn server_config(
    own: &OwnCertificate,
    clients: Option<Arc<dyn ClientCertVerifier>>,
    protocols: &[&[u8]],
) -> Arc<ServerConfig> {
    let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let builder = builder.expect("the provider supports TLS 1.2 and 1.3");
    let certificates_count = clients.is_some();
    let builder = match clients {
        Some(clients) => builder.with_client_cert_verifier(clients),
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&own.key))));
    // Kafka clients state no protocol, which is always accepted.
    config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
    config.ignore_client_order = true;
    config.max_fragment_size = Some(RECORD_HEADER_BYTES + RECORD_BYTES);
    if certificates_count {
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
    }
    Arc::new(config)
}

fn client_config(
    own: Option<&OwnCertificate>,
    cas: Arc<RootCertStore>,
    revoked: &RevocationLists,
    protocol: &[u8],
) -> Result<Arc<ClientConfig>, TlsFileError> {
    let verifier = WebPkiServerVerifier::builder_with_provider(cas, provider());
    let verifier = verifier.with_crls(revoked.lists.clone()).allow_unknown_revocation_status().build();
    let verifier = verifier.map_err(|error| revoked.refused(&error))?;
    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let builder = builder.expect("the provider supports TLS 1.2 and 1.3").with_webpki_verifier(verifier);
    let mut config = match own {
        Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&own.key)))),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![protocol.to_vec()];
    config.resumption = Resumption::disabled();
    config.max_fragment_size = Some(RECORD_HEADER_BYTES + RECORD_BYTES);
    Ok(Arc::new(config))
}
