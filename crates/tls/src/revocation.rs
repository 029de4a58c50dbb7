//! Certificate revocation lists (RFC 5280, section 5).
//!
//! rustls consults only the first list that covers a certificate. So of the lists of one CA and scope, only the newest
//! is kept, wherever it stands in the file.

use std::cmp::Reverse;
use std::path::PathBuf;

use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use rustls::server::VerifierBuilderError;
use time::OffsetDateTime;

use crate::certificate::{Certificate, parse_time};
use crate::der::{BOOLEAN, Der, GENERALIZED_TIME, INTEGER, OBJECT_IDENTIFIER, OCTET_STRING, SEQUENCE, UTC_TIME};
use crate::distinguished_name;
use crate::files::{Contents, TlsFileError};
use crate::signature::is_signed_by;

/// The tag of a list's extensions: `[0] EXPLICIT`.
const EXTENSIONS: u8 = 0xa0;
const CRL_NUMBER: [u8; 3] = [0x55, 0x1d, 20];
const ISSUING_DISTRIBUTION_POINT: [u8; 3] = [0x55, 0x1d, 28];

/// The lists that count, the newest first.
#[derive(Default)]
pub(crate) struct RevocationLists {
    pub lists: Vec<CertificateRevocationListDer<'static>>,
    path: PathBuf,
}

impl RevocationLists {
    /// Parses the lists in a file. Without a file there are none. Fails if it is ambiguous which list of a CA is the
    /// newest, or if one of `cas` has the name of a list's issuer and has not signed the list. rustls finds a list by that
    /// name alone, and would reject every certificate of that CA.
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

/// The fields of a list that tell which other lists it supersedes.
pub(crate) struct List<'a> {
    der: &'a [u8],
    issuer: &'a [u8],
    /// The issuing distribution point, by which a CA splits its list. `None`: the list covers all certificates.
    scope: Option<&'a [u8]>,
    this_update: OffsetDateTime,
    /// The CRL number as its length and its big-endian bytes, which order as the number does.
    number: Option<(usize, &'a [u8])>,
    /// The list has version 2 and extensions, as rustls requires.
    has_extensions: bool,
    /// The content of the sequence of revoked certificates.
    entries: &'a [u8],
}

impl<'a> List<'a> {
    /// Returns `None` if the list is malformed. The signature is not checked.
    pub fn parse(der: &'a [u8]) -> Option<Self> {
        let mut fields = Der(Der(Der(der).expect(SEQUENCE)?).expect(SEQUENCE)?);
        let _version = fields.read_if(INTEGER);
        let _signature_algorithm = fields.expect(SEQUENCE)?;
        let issuer = fields.expect(SEQUENCE)?;
        let this_update = parse_time(fields.read()?)?;
        let _next_update = fields.read_if(UTC_TIME).or_else(|| fields.read_if(GENERALIZED_TIME));
        let entries = fields.read_if(SEQUENCE).map_or(&[][..], |entries| entries.content);
        let mut list = Self { der, issuer, scope: None, this_update, number: None, has_extensions: false, entries };
        let Some(field) = std::iter::from_fn(|| fields.read()).find(|field| field.tag == EXTENSIONS) else {
            return Some(list);
        };
        list.has_extensions = true;
        let mut extensions = Der(Der(field.content).expect(SEQUENCE)?);
        while !extensions.is_empty() {
            let mut extension = Der(extensions.expect(SEQUENCE)?);
            let id = extension.expect(OBJECT_IDENTIFIER)?;
            let _critical = extension.read_if(BOOLEAN);
            let value = extension.expect(OCTET_STRING)?;
            if id == CRL_NUMBER {
                let number = Der(value).expect(INTEGER)?;
                list.number = Some((number.len(), number));
            } else if id == ISSUING_DISTRIBUTION_POINT {
                list.scope = Some(value);
            }
        }
        Some(list)
    }

    /// Returns whether the list has this certificate.
    pub fn revokes(&self, certificate: &Certificate<'_>) -> bool {
        let mut entries = Der(self.entries);
        let mut serials = std::iter::from_fn(|| Der(entries.expect(SEQUENCE)?).expect(INTEGER));
        self.issuer == certificate.issuer && serials.any(|serial| serial == certificate.serial)
    }

    fn version(&self) -> (OffsetDateTime, Option<(usize, &'a [u8])>) {
        (self.this_update, self.number)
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
    lists.sort_by_key(|list| Reverse(list.version()));
    let mut newest: Vec<List<'_>> = Vec::new();
    for list in lists {
        match newest.iter().find(|newer| (newer.issuer, newer.scope) == (list.issuer, list.scope)) {
            None if list.has_extensions => newest.push(list),
            None => {
                return Err(format!(
                    "the list of {} has no CRL number, which RFC 5280 requires; for `openssl ca -gencrl`, set \
                     crlnumber in the configuration of the CA, and create the list again",
                    list.issuer_name()
                ));
            }
            Some(newer)
                if list.der != newer.der && (list.version() == newer.version() || list.number > newer.number) =>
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
