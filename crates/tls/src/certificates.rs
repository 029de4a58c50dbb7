//! Creates certificates: a CA, and the certificates of nodes and clients that it signs. All keys are for ECDSA with
//! P-256, because a handshake with RSA costs ten times as much.
//!
//! The CA of a cluster must sign certificates of its nodes only, because whoever has one can connect as a node. So
//! clients need a CA of their own.

use std::fmt;
use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use highwater_types::NodeName;
use rcgen::string::{Ia5String, PrintableString};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName, DnType, DnValue,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
    RevocationReason, RevokedCertParams, SanType, SerialNumber,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use time::{Duration, OffsetDateTime};

use crate::certificate::Certificate;
use crate::config::CertificateFiles;
use crate::credentials::provider;
use crate::distinguished_name::{self, IA5_STRING, PRINTABLE_STRING, UTF8_STRING};
use crate::files::{Contents, TlsFileError};
use crate::own_certificate::OwnCertificate;

/// New certificates are valid since an hour ago, for machines whose clocks are late.
const CLOCK_TOLERANCE: Duration = Duration::hours(1);

/// Why a certificate can't be created.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    #[error(transparent)]
    Authority(#[from] TlsFileError),
    #[error("the certificate in {0} is not that of a CA")]
    NotAuthority(PathBuf),
    #[error(
        "can't sign with the CA {0:?}, because its name has a part twice, or an unusual one; use the tools of that CA"
    )]
    AuthorityName(String),
    #[error("the certificate of a node needs the id of its broker, of its controller, or both")]
    NoNode,
    #[error("the certificate to revoke is not in PEM format")]
    NotPem,
    #[error("a certificate can't be valid for {0} days")]
    Days(u32),
    #[error("can't create the certificate: {0}")]
    Encoding(#[from] rcgen::Error),
}

/// Why a certificate was not written.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    #[error("{0} exists already, and is not overwritten; move it away, or create the new files in another directory")]
    Exists(PathBuf),
    #[error("can't write {path}: {source}")]
    Io { path: PathBuf, source: io::Error },
}

/// A new certificate and its private key, both in PEM format.
#[derive(Clone, PartialEq, Eq)]
pub struct IssuedCertificate {
    pub certificate: String,
    pub key: String,
}

/// Leaves out the key.
impl fmt::Debug for IssuedCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IssuedCertificate").field("certificate", &self.certificate).finish_non_exhaustive()
    }
}

impl IssuedCertificate {
    /// Writes the certificate and the key to new files. Only the owner can read the key. If one of the files exists, it
    /// stays as it is, and nothing is written.
    pub fn write(&self, to: &CertificateFiles) -> Result<(), WriteError> {
        write_new(&to.key, &self.key, 0o600)?;
        write_new(&to.certificate, &self.certificate, 0o644).inspect_err(|_| {
            // The key is worth nothing without its certificate. An error here changes nothing for the caller.
            let _ = std::fs::remove_file(&to.key);
        })
    }
}

/// Returns a random token of 256 bits, as hexadecimal digits.
pub fn new_token() -> io::Result<String> {
    let mut bytes = [0; 32];
    provider()
        .secure_random
        .fill(&mut bytes)
        .map_err(|_| io::Error::other("the system's random number generator has failed"))?;
    Ok(bytes.map(|byte| format!("{byte:02x}")).concat())
}

/// Writes a [`new_token`] to a new file. The owner and the file's group can read it, because the program that shows the
/// token runs as another user than the node that checks it.
pub fn write_new_token(path: &Path) -> Result<(), WriteError> {
    let token = new_token().map_err(|source| WriteError::Io { path: path.to_owned(), source })?;
    write_new(path, &(token + "\n"), 0o640)
}

fn write_new(path: &Path, content: &str, mode: u32) -> Result<(), WriteError> {
    let opened = OpenOptions::new().write(true).create_new(true).mode(mode).open(path);
    opened.and_then(|mut file| file.write_all(content.as_bytes())).map_err(|source| match source.kind() {
        io::ErrorKind::AlreadyExists => WriteError::Exists(path.to_owned()),
        _ => WriteError::Io { path: path.to_owned(), source },
    })
}

/// A CA: signs certificates.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    key_id: KeyIdMethod,
    /// The certificates that follow each one that this CA signs, in PEM format. Empty if the CA is a root.
    chain: String,
}

impl Authority {
    /// Creates a CA with a new key. Returns it together with its certificate and key, which [`load`](Self::load) reads.
    pub fn create(name: &str, days: u32) -> Result<(Self, IssuedCertificate), IssueError> {
        let mut params = params(name, days)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let issued = IssuedCertificate { certificate: params.self_signed(&key)?.pem(), key: key.serialize_pem() };
        Ok((Self { issuer: Issuer::new(params, key), key_id: KeyIdMethod::Sha256, chain: String::new() }, issued))
    }

    /// Reads the files of a CA.
    pub fn load(files: &CertificateFiles) -> Result<Self, IssueError> {
        Self::from_contents(&Contents::read([files.certificate.as_path(), &files.key])?, files)
    }

    /// Parses a CA that is not stored in files. Errors call its two parts by the names in `names`.
    pub fn parse(ca: &IssuedCertificate, names: &CertificateFiles) -> Result<Self, IssueError> {
        let texts = [(names.certificate.as_path(), ca.certificate.as_str()), (names.key.as_path(), ca.key.as_str())];
        Self::from_contents(&Contents::from_texts(texts), names)
    }

    fn from_contents(contents: &Contents, files: &CertificateFiles) -> Result<Self, IssueError> {
        let own = OwnCertificate::load(contents, files)?;
        let certificate = own.key.cert.first().and_then(|certificate| Certificate::parse(certificate));
        let certificate = certificate.filter(|certificate| certificate.is_ca);
        let certificate = certificate.ok_or_else(|| IssueError::NotAuthority(files.certificate.clone()))?;
        let unsupported = || {
            let name = distinguished_name::to_text(certificate.subject).unwrap_or_default();
            IssueError::AuthorityName(name)
        };
        let mut params = CertificateParams::default();
        params.distinguished_name = copy_name(certificate.subject).ok_or_else(unsupported)?;
        if let Some(id) = certificate.key_id {
            params.key_identifier_method = KeyIdMethod::PreSpecified(id.to_owned());
        }
        let key = KeyPair::from_pem(contents.text(&files.key))?;
        let is_root = certificate.issuer == certificate.subject;
        let chain = if is_root { "" } else { contents.text(&files.certificate) }.to_owned();
        let key_id = params.key_identifier_method.clone();
        Ok(Self { issuer: Issuer::new(params, key), key_id, chain })
    }

    /// Creates the certificate of a node, with which it accepts connections and opens them.
    ///
    /// `names` is the node's broker, its controller or both. `hosts` are the host names and IP addresses by which
    /// others connect to the node.
    pub fn node_certificate(
        &self,
        names: &[NodeName],
        hosts: &[&str],
        days: u32,
    ) -> Result<IssuedCertificate, IssueError> {
        if names.is_empty() {
            return Err(IssueError::NoNode);
        }
        let subject = names.iter().map(|name| match name {
            NodeName::Broker(id) => format!("broker-{id}"),
            NodeName::Controller(id) => format!("controller-{id}"),
        });
        let mut params = params(&subject.collect::<Vec<_>>().join(" "), days)?;
        let hosts: Vec<String> = hosts.iter().map(|&host| host.to_owned()).collect();
        params.subject_alt_names = CertificateParams::new(hosts)?.subject_alt_names;
        for name in names {
            params.subject_alt_names.push(SanType::URI(Ia5String::try_from(name.to_string())?));
        }
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.issue(params)
    }

    /// Creates the certificate of a client. The subject is `CN=` and the user's name.
    pub fn client_certificate(&self, user: &str, days: u32) -> Result<IssuedCertificate, IssueError> {
        let mut params = params(user, days)?;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.issue(params)
    }

    /// Creates a list of revoked certificates, in PEM format. It replaces all earlier lists of this CA, so it needs all
    /// certificates that are revoked and have not expired.
    pub fn revocation_list(&self, revoked: &[&str], days: u32) -> Result<String, IssueError> {
        let now = OffsetDateTime::now_utc();
        let revoke = |pem: &&str| {
            let der = CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|_| IssueError::NotPem)?;
            let serial = Certificate::parse(&der).ok_or(IssueError::NotPem)?.serial;
            Ok(RevokedCertParams {
                serial_number: SerialNumber::from_slice(serial),
                revocation_time: now,
                reason_code: Some(RevocationReason::Unspecified),
                invalidity_date: None,
            })
        };
        let list = CertificateRevocationListParams {
            this_update: now - CLOCK_TOLERANCE,
            next_update: after(now, days)?,
            crl_number: SerialNumber::from(now.unix_timestamp().unsigned_abs()),
            issuing_distribution_point: None,
            revoked_certs: revoked.iter().map(revoke).collect::<Result<_, IssueError>>()?,
            key_identifier_method: self.key_id.clone(),
        };
        Ok(list.signed_by(&self.issuer)?.pem()?)
    }

    fn issue(&self, mut params: CertificateParams) -> Result<IssuedCertificate, IssueError> {
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let certificate = params.signed_by(&key, &self.issuer)?.pem();
        Ok(IssuedCertificate { certificate: certificate + &self.chain, key: key.serialize_pem() })
    }
}

/// Returns what all certificates have in common: a subject with only a common name, and the time for which they are
/// valid.
fn params(common_name: &str, days: u32) -> Result<CertificateParams, IssueError> {
    let now = OffsetDateTime::now_utc();
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.not_before = now - CLOCK_TOLERANCE;
    params.not_after = after(now, days)?;
    Ok(params)
}

fn after(now: OffsetDateTime, days: u32) -> Result<OffsetDateTime, IssueError> {
    now.checked_add(Duration::days(days.into())).filter(|_| days > 0).ok_or(IssueError::Days(days))
}

/// Copies the name of a CA, so that its encoding in new certificates is the same byte for byte. `None`: the library
/// that makes certificates can't encode it, because a type of attribute occurs twice, or a value has an unusual type.
fn copy_name(name: &[u8]) -> Option<DistinguishedName> {
    let mut copy = DistinguishedName::new();
    for level in distinguished_name::parse(name)? {
        let [attribute] = &level[..] else { return None };
        let kind = DnType::CustomDnType(attribute.kind.clone());
        let text = str::from_utf8(attribute.value.content).ok()?;
        let value = match attribute.value.tag {
            UTF8_STRING => DnValue::Utf8String(text.to_owned()),
            PRINTABLE_STRING => DnValue::PrintableString(PrintableString::try_from(text).ok()?),
            IA5_STRING => DnValue::Ia5String(Ia5String::try_from(text).ok()?),
            _ => return None,
        };
        if copy.get(&kind).is_some() {
            return None;
        }
        copy.push(kind, value);
    }
    Some(copy)
}
