//! Builds configurations of rustls from certificates, CAs and revocation lists.

use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;
use rustls::{CipherSuite, ClientConfig, RootCertStore, ServerConfig};

use crate::config::{CertificateFiles, ClientTls};
use crate::files::{Contents, TlsFileError};
use crate::own_certificate::OwnCertificate;
use crate::pinned::Pinned;
use crate::reload::Source;
use crate::revocation::RevocationLists;

pub(crate) const HTTP2: &[u8] = b"h2";
pub(crate) const HTTP1: &[u8] = b"http/1.1";

/// The most plaintext in a record that this side sends: 64 bytes less than TLS allows.
///
/// With 16 KiB, all records of a batch would begin at the same place within a page of memory. On AMD's Zen 3, glibc
/// 2.36 copies 25 times more slowly if the destination lies 1 to 31 bytes further behind the start of its page than the
/// source.
///
/// Example: a batch begins with a page, and follows 9 bytes of HTTP/2. A record has a header of 5 bytes. With 16 KiB,
/// the source of each record lies 9 bytes before the start of a page, and the destination 5 bytes behind one. So the
/// whole batch is copied slowly. With this length, the source of each record lies 64 bytes further back in its page
/// than that of the record before, and only the first record is copied slowly.
pub(crate) const RECORD_BYTES: usize = (16 << 10) - 64;
/// The length of a record's header, which rustls counts as a part of `max_fragment_size`.
const RECORD_HEADER_BYTES: usize = 5;

impl Source for ClientTls {
    type Configs = ClientConfig;

    fn paths(&self) -> Vec<&Path> {
        self.own.iter().flat_map(own_paths).chain(self.ca.as_deref()).collect()
    }

    fn build(&self, files: &Contents, _in_use: Option<&ClientConfig>) -> Result<ClientConfig, TlsFileError> {
        let own = self.own.as_ref().map(|own| OwnCertificate::load(files, own)).transpose()?;
        let cas = self.ca.as_ref().map_or_else(system_cas, |ca| Ok(files.cas(ca)?.roots))?;
        client_config(own.as_ref(), cas, &RevocationLists::default(), HTTP2).map(Arc::unwrap_or_clone)
    }
}

pub(crate) fn own_paths(own: &CertificateFiles) -> impl Iterator<Item = &Path> {
    [own.certificate.as_path(), &own.key].into_iter()
}

/// Returns the configuration of a client of web servers, which have certificates of the CAs in the file `ca`. `None`:
/// of the CAs that the operating system trusts.
pub(crate) fn web_client_config(ca: Option<&Path>) -> Result<Arc<ClientConfig>, TlsFileError> {
    let cas = ca.map_or_else(system_cas, |ca| Ok(Contents::read([ca])?.cas(ca)?.roots))?;
    client_config(None, cas, &RevocationLists::default(), HTTP1)
}

/// Returns the configuration of a client of servers that have one of the certificates in the file `pinned`.
pub(crate) fn pinned_client_config(
    pinned: &Path,
    own: Option<&CertificateFiles>,
) -> Result<Arc<ClientConfig>, TlsFileError> {
    let files = Contents::read(own.into_iter().flat_map(own_paths).chain([pinned]))?;
    let own = own.map(|own| OwnCertificate::load(&files, own)).transpose()?;
    Ok(client_config_with(own.as_ref(), Arc::new(Pinned::load(&files, pinned)?), HTTP2))
}

fn system_cas() -> Result<Arc<RootCertStore>, TlsFileError> {
    let mut cas = RootCertStore::empty();
    // Some of the system's certificates may be corrupt or too old. They are left out, as all programs do.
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
pub(crate) fn client_verifier(
    cas: &Arc<RootCertStore>,
    revoked: &RevocationLists,
    required: bool,
) -> Result<Arc<dyn ClientCertVerifier>, TlsFileError> {
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(cas), provider());
    let verifier = verifier.with_crls(revoked.lists.clone()).allow_unknown_revocation_status();
    let verifier = if required { verifier } else { verifier.allow_unauthenticated() };
    verifier.build().map_err(|error| revoked.rejected(&error))
}

/// Returns the configuration of a listener that speaks these protocols. It prefers the first.
pub(crate) fn server_config(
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

/// Accepts certificates of servers, by the same rules as [`client_verifier`].
pub(crate) fn server_verifier(
    cas: Arc<RootCertStore>,
    revoked: &RevocationLists,
) -> Result<Arc<WebPkiServerVerifier>, TlsFileError> {
    let verifier = WebPkiServerVerifier::builder_with_provider(cas, provider());
    let verifier = verifier.with_crls(revoked.lists.clone()).allow_unknown_revocation_status().build();
    verifier.map_err(|error| revoked.rejected(&error))
}

pub(crate) fn client_config(
    own: Option<&OwnCertificate>,
    cas: Arc<RootCertStore>,
    revoked: &RevocationLists,
    protocol: &[u8],
) -> Result<Arc<ClientConfig>, TlsFileError> {
    Ok(client_config_with(own, server_verifier(cas, revoked)?, protocol))
}

fn client_config_with(
    own: Option<&OwnCertificate>,
    verifier: Arc<dyn ServerCertVerifier>,
    protocol: &[u8],
) -> Arc<ClientConfig> {
    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let builder = builder.expect("the provider supports TLS 1.2 and 1.3");
    let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
    let mut config = match own {
        Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&own.key)))),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![protocol.to_vec()];
    config.resumption = Resumption::disabled();
    config.max_fragment_size = Some(RECORD_HEADER_BYTES + RECORD_BYTES);
    Arc::new(config)
}
