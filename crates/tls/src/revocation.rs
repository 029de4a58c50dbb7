//! Certificate revocation lists (RFC 5280, section 5).
//!
//! rustls consults only the first list that covers a certificate. So of the lists of one CA and scope, only the newest
//! is kept, wherever it stands in the file.

use std::path::PathBuf;

use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use rustls::server::VerifierBuilderError;
use time::OffsetDateTime;
use x509_parser::asn1_rs::FromDer as _;
use x509_parser::num_bigint::BigUint;
use x509_parser::oid_registry::OID_X509_EXT_ISSUER_DISTRIBUTION_POINT;
use x509_parser::revocation_list::CertificateRevocationList;

use crate::certificate::Certificate;
use crate::der::sequence_at;
use crate::distinguished_name;
use crate::files::{Contents, TlsFileError};
use crate::signature::is_signed_by;

/// The lists that count, the newest first.
#[derive(Default)]
pub(crate) struct RevocationLists {
    pub lists: Vec<CertificateRevocationListDer<'static>>,
    path: PathBuf,
}

impl RevocationLists {
    /// Parses the lists in a file. Without a file there are none. Fails if it is ambiguous which list of a CA is the
    /// newest, or if one of `cas` has the name of a list's issuer and has not signed the list. rustls finds a list by
    /// that name alone, and would reject every certificate of that CA.
    pub fn load(contents: &Contents, path: Option<&PathBuf>, cas: &RootCertStore) -> Result<Self, TlsFileError> {
        let Some(path) = path else { return Ok(Self::default()) };
        let all = contents.parse(path, "certificate revocation list")?;
        let lists = newest_lists(&all, cas)
            .map_err(|problem| TlsFileError::BadRevocationList { path: path.clone(), problem })?;
        Ok(Self { lists, path: path.clone() })
    }

    /// Returns `cas` without the intermediate CAs that are revoked, and without those that descend only from these.
    /// rustls treats each CA of a file as a trust anchor, and does not look anchors up in the lists.
    ///
    /// Example: a file has the CAs Root, Sales and Shop, each signed by the one before it. A list of Root revokes
    /// Sales. Only Root is left.
    pub fn without_revoked<'a>(&self, cas: &[CertificateDer<'a>]) -> Vec<CertificateDer<'a>> {
        let lists: Vec<List<'_>> = self.lists.iter().filter_map(|der| List::parse(der)).collect();
        let all: Vec<_> = cas.iter().filter_map(|der| Some((der, Certificate::parse(der)?))).collect();
        let mut kept: Vec<_> = all.iter().collect();
        loop {
            let is_revoked = |ca: &Certificate<'_>| {
                let has_lost_issuer = all.iter().any(|(_, other)| other.subject == ca.issuer)
                    && !kept.iter().any(|(_, other)| other.subject == ca.issuer);
                !ca.is_self_issued() && (has_lost_issuer || lists.iter().any(|list| list.revokes(ca)))
            };
            let Some(revoked) = kept.iter().position(|(_, ca)| is_revoked(ca)) else {
                return kept.into_iter().map(|(der, _)| (*der).clone()).collect();
            };
            kept.remove(revoked);
        }
    }

    /// Returns the error for lists that rustls does not accept.
    pub fn rejected(&self, error: &VerifierBuilderError) -> TlsFileError {
        TlsFileError::BadRevocationList { path: self.path.clone(), problem: error.to_string() }
    }
}

/// A parsed revocation list.
pub(crate) struct List<'a> {
    der: &'a [u8],
    /// The issuer's distinguished name: the content of its DER sequence.
    issuer: &'a [u8],
    fields: CertificateRevocationList<'a>,
}

impl<'a> List<'a> {
    /// Returns `None` if the list is malformed. The signature is not checked.
    pub fn parse(der: &'a [u8]) -> Option<Self> {
        let (_, fields) = CertificateRevocationList::from_der(der).ok()?;
        Some(Self { der, issuer: sequence_at(der, fields.issuer().as_raw())?, fields })
    }

    /// Returns whether the list has this certificate.
    pub fn revokes(&self, certificate: &Certificate<'_>) -> bool {
        let mut entries = self.fields.iter_revoked_certificates();
        self.issuer == certificate.issuer && entries.any(|entry| entry.raw_serial() == certificate.serial)
    }

    /// Returns the issuing distribution point, by which a CA splits its list. `None`: the list covers all certificates.
    fn scope(&self) -> Option<&[u8]> {
        Some(self.fields.tbs_cert_list.find_extension(&OID_X509_EXT_ISSUER_DISTRIBUTION_POINT)?.value)
    }

    fn number(&self) -> Option<&BigUint> {
        self.fields.crl_number()
    }

    fn version(&self) -> (OffsetDateTime, Option<&BigUint>) {
        (self.fields.last_update().to_datetime(), self.number())
    }

    fn issuer_name(&self) -> String {
        distinguished_name::to_text(self.issuer).unwrap_or_default()
    }
}

/// Returns the newest list of each CA and scope, the newest first.
fn newest_lists(
    all: &[CertificateRevocationListDer<'_>],
    cas: &RootCertStore,
) -> Result<Vec<CertificateRevocationListDer<'static>>, String> {
    let lists: Option<Vec<List<'_>>> = all.iter().map(|der| List::parse(der)).collect();
    let mut lists = lists.ok_or("a list is malformed")?;
    for list in &lists {
        if cas
            .roots
            .iter()
            .any(|ca| *ca.subject == *list.issuer && is_signed_by(list.der, &ca.subject_public_key_info) != Some(true))
        {
            return Err(format!(
                "a list of {} is not signed by the key of each trusted CA with that name; remove the list if another \
                 CA has signed it, and give a new CA another name than the one that it replaces",
                list.issuer_name()
            ));
        }
    }
    lists.sort_by(|a, b| b.version().cmp(&a.version()));
    let mut newest: Vec<List<'_>> = Vec::new();
    for list in lists {
        match newest.iter().find(|newer| (newer.issuer, newer.scope()) == (list.issuer, list.scope())) {
            // rustls requires version 2 and extensions.
            None if !list.fields.extensions().is_empty() => newest.push(list),
            None => {
                return Err(format!(
                    "the list of {} has no CRL number, which RFC 5280 requires; for `openssl ca -gencrl`, set \
                     crlnumber in the configuration of the CA, and create the list again",
                    list.issuer_name()
                ));
            }
            Some(newer)
                if list.der != newer.der && (list.version() == newer.version() || list.number() > newer.number()) =>
            {
                return Err(format!(
                    "the dates and CRL numbers of the lists of {} do not tell which is the newest; keep only that one",
                    list.issuer_name()
                ));
            }
            Some(_) => {}
        }
    }
    Ok(newest.iter().map(|list| list.der.to_vec().into()).collect())
}
