//! The certificate that this process presents, and the checks that it must pass before any connection sees it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use highwater_env::CertificateNames;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, Error, RootCertStore};
use time::OffsetDateTime;

use crate::certificate::{Certificate, Period};
use crate::config::{AdvertisedNames, CertificateFiles};
use crate::credentials::provider;
use crate::distinguished_name;
use crate::errors::format_time;
use crate::files::{Contents, TlsFileError, bad_certificate};
use crate::signature::is_signed_by;

/// A certificate with its key and the CAs between it and the root.
///
/// The key belongs to the first certificate, and each certificate is followed by that of its issuer.
pub(crate) struct OwnCertificate {
    pub key: Arc<CertifiedKey>,
    /// The period of the certificate in the chain that expires first.
    pub period: Period,
    names: CertificateNames,
    path: PathBuf,
}

impl OwnCertificate {
    /// Parses a certificate and its key, and fails if a certificate of the chain has expired.
    pub fn load(contents: &Contents, files: &CertificateFiles) -> Result<Self, TlsFileError> {
        let own = Self::parse(contents, files)?;
        own.check_not_expired()?;
        Ok(own)
    }

    /// Parses a certificate and its key, whatever the time is.
    pub fn parse(contents: &Contents, files: &CertificateFiles) -> Result<Self, TlsFileError> {
        let path = files.certificate.clone();
        let chain: Vec<CertificateDer<'static>> = contents.parse(&path, "certificate")?;
        let key = contents.private_key(&files.key)?;
        let (names, period) =
            check_chain(&chain).map_err(|problem| TlsFileError::BadCertificate { path: path.clone(), problem })?;
        let key = CertifiedKey::from_der(chain, key, &provider()).map_err(|error| match error {
            Error::InconsistentKeys(_) => TlsFileError::WrongKey { certificate: path.clone(), key: files.key.clone() },
            error => bad_certificate(&path, &error),
        })?;
        Ok(Self { key: Arc::new(key), period, names, path })
    }

    /// Returns the certificates of the chain, the own one first.
    fn chain(&self) -> impl Iterator<Item = Certificate<'_>> {
        self.key.cert.iter().map(|der| Certificate::parse(der).expect("the chain was parsed when it was loaded"))
    }

    fn reject<T>(&self, problem: String) -> Result<T, TlsFileError> {
        Err(TlsFileError::BadCertificate { path: self.path.clone(), problem })
    }

    fn check_not_expired(&self) -> Result<(), TlsFileError> {
        if self.period.not_after < OffsetDateTime::now_utc() {
            return self.reject(format!("expired on {}", format_time(self.period.not_after)));
        }
        Ok(())
    }

    /// Checks what every client checks, whichever CAs it trusts: the validity periods and the extended key usage.
    pub fn check_for_servers(&self) -> Result<(), TlsFileError> {
        self.check_not_expired()?;
        let now = OffsetDateTime::now_utc();
        if let Some(early) = self.chain().find(|certificate| certificate.not_before > now) {
            return self.reject(format!("is not valid before {}", format_time(early.not_before)));
        }
        if self.chain().next().is_some_and(|own| !own.is_for_servers) {
            return self.reject("is not for server authentication, according to its extended key usage".to_owned());
        }
        Ok(())
    }

    /// Checks that this certificate can replace `in_use`: it has the advertised names that `in_use` has.
    pub fn check_replaces(&self, in_use: &Self, advertised: &AdvertisedNames) -> Result<(), TlsFileError> {
        let names_node = |own: &Self, node| own.names.nodes().any(|named| named == node);
        if let Some(node) = advertised.nodes.iter().find(|&&node| names_node(in_use, node) && !names_node(self, node)) {
            return self.reject(format!("does not name this node, {node}; it names {}", self.names));
        }
        let is_dropped = |host: &&String| in_use.names.is_valid_for(host) && !self.names.is_valid_for(host);
        if let Some(host) = advertised.hosts.iter().find(is_dropped) {
            let hosts = &self.names.hosts;
            return self.reject(format!("is not valid for {host}, which this node advertises; it names {hosts:?}"));
        }
        Ok(())
    }

    /// Checks that a renewed chain leads to a root, as far as this node can tell without the CAs of its clients.
    ///
    /// If `in_use` has an intermediate CA, a leaf alone is accepted only from an issuer that is known to be a root: the
    /// one at which `in_use` ends, or a root among `cluster_cas`. Any other issuer is probably an intermediate CA.
    pub fn check_chain_is_complete(
        &self,
        in_use: &Self,
        cluster_cas: &[CertificateDer<'_>],
    ) -> Result<(), TlsFileError> {
        let name = |name| distinguished_name::to_text(name).unwrap_or_default();
        for (der, issuer) in self.key.cert.iter().zip(self.chain().skip(1)) {
            if is_signed_by(der, issuer.key_info) == Some(false) {
                let issuer = name(issuer.subject);
                return self
                    .reject(format!("is followed by a CA with the name of its issuer, {issuer}, and another key"));
            }
        }
        let Some(last) = self.chain().last().filter(|last| !last.is_self_issued()) else { return Ok(()) };
        let intermediates: Vec<_> = in_use.chain().skip(1).filter(|ca| !ca.is_self_issued()).collect();
        let Some(highest) = intermediates.last() else { return Ok(()) };
        let mut cluster_cas = cluster_cas.iter().filter_map(|der| Certificate::parse(der));
        let is_of_root =
            last.issuer == highest.issuer || cluster_cas.any(|ca| ca.is_self_issued() && ca.subject == last.issuer);
        let issuer = name(last.issuer);
        if intermediates.iter().any(|ca| ca.subject == last.issuer) {
            self.reject(format!("must be followed by that of the intermediate CA {issuer}, as the one in use is"))
        } else if self.key.cert.len() == 1 && !is_of_root {
            self.reject(format!(
                "must be followed by that of its issuer, {issuer}, as the one in use is; append it even if it is a root"
            ))
        } else {
            Ok(())
        }
    }

    /// Checks that other nodes accept the certificate, both from a server and from a client. `cas` are those in the
    /// file `cas_path`, and `clients` is the verifier that nodes build from them.
    pub fn check_for_nodes(
        &self,
        cas: &RootCertStore,
        cas_path: &Path,
        clients: &dyn ClientCertVerifier,
    ) -> Result<(), TlsFileError> {
        let verified = self.key.end_entity_cert().and_then(|certificate| {
            let intermediates = &self.key.cert[1..];
            let now = UnixTime::now();
            let parsed = ParsedCertificate::try_from(certificate)?;
            let algorithms = provider().signature_verification_algorithms.all;
            verify_server_cert_signed_by_trust_anchor(&parsed, cas, intermediates, now, algorithms)?;
            clients.verify_client_cert(certificate, intermediates, now)
        });
        match verified {
            Ok(_) => Ok(()),
            Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => self.reject(format!(
                "is not signed by a CA in {}, or the certificates of the CAs between them are missing",
                cas_path.display()
            )),
            Err(error) => Err(bad_certificate(&self.path, &error)),
        }
    }
}

/// Checks that each certificate was issued by the next one. Returns the names in the first one, and the period that
/// ends first. An error tells what is wrong, to follow the words "the certificate".
fn check_chain(chain: &[CertificateDer<'_>]) -> Result<(CertificateNames, Period), String> {
    let chain: Option<Vec<Certificate<'_>>> = chain.iter().map(|certificate| Certificate::parse(certificate)).collect();
    let chain = chain.ok_or("is malformed")?;
    for pair in chain.windows(2) {
        if pair[0].issuer != pair[1].subject {
            let issuer = distinguished_name::to_text(pair[0].issuer).unwrap_or_default();
            return Err(format!("must be followed by that of its issuer, {issuer}, and is followed by another one"));
        }
    }
    let period = chain.iter().map(Certificate::period).min().ok_or("is missing")?;
    Ok((chain[0].names().ok_or("has a malformed subject")?, period))
}
