//! The fields of a certificate that this crate needs (RFC 5280, section 4.1).

use std::net::IpAddr;
use std::path::Path;

use highwater_env::CertificateNames;
use highwater_types::{CertificateValidity, TimestampMs};
use time::OffsetDateTime;
use x509_parser::asn1_rs::{FromBer as _, FromDer as _};
use x509_parser::certificate::X509CertificateParser;
use x509_parser::extensions::{ExtendedKeyUsage, KeyIdentifier, X509Extension};
use x509_parser::nom::Parser as _;
use x509_parser::oid_registry::{
    OID_X509_EXT_BASIC_CONSTRAINTS, OID_X509_EXT_EXTENDED_KEY_USAGE, OID_X509_EXT_SUBJECT_ALT_NAME,
    OID_X509_EXT_SUBJECT_KEY_IDENTIFIER,
};

use crate::der::{Der, SEQUENCE, sequence_at};
use crate::distinguished_name;

/// The tag of a URI among the alternative names: `[6] IMPLICIT IA5String`.
const URI: u8 = 0x86;
/// The tag of a DNS name among the alternative names: `[2] IMPLICIT IA5String`.
const DNS_NAME: u8 = 0x82;
/// The tag of an IP address among the alternative names: `[7] IMPLICIT OCTET STRING`, of 4 or 16 bytes.
const IP_ADDRESS: u8 = 0x87;

#[derive(Debug)]
pub(crate) struct Certificate<'a> {
    pub serial: &'a [u8],
    /// The issuer's distinguished name: the content of its DER sequence.
    pub issuer: &'a [u8],
    /// The subject's distinguished name: the content of its DER sequence.
    pub subject: &'a [u8],
    /// The content of the `SubjectPublicKeyInfo`.
    pub key_info: &'a [u8],
    pub not_before: OffsetDateTime,
    pub not_after: OffsetDateTime,
    /// The URIs among the subject alternative names.
    pub uris: Vec<&'a str>,
    /// The DNS names and IP addresses among the subject alternative names. Malformed ones are left out.
    pub hosts: Vec<String>,
    /// The id of the subject's key, if the certificate states it.
    pub key_id: Option<&'a [u8]>,
    /// The subject may sign other certificates.
    pub is_ca: bool,
    /// The extended key usage includes `serverAuth`, or the certificate states none.
    pub is_for_servers: bool,
}

impl<'a> Certificate<'a> {
    /// Returns `None` if the certificate is malformed. The signature is not checked.
    pub fn parse(der: &'a [u8]) -> Option<Self> {
        let (_, parsed) = X509CertificateParser::new().with_deep_parse_extensions(false).parse(der).ok()?;
        let fields = parsed.tbs_certificate;
        let mut certificate = Self {
            serial: fields.raw_serial(),
            issuer: sequence_at(der, fields.issuer.as_raw())?,
            subject: sequence_at(der, fields.subject.as_raw())?,
            key_info: sequence_at(der, fields.subject_pki.raw)?,
            not_before: fields.validity.not_before.to_datetime(),
            not_after: fields.validity.not_after.to_datetime(),
            uris: Vec::new(),
            hosts: Vec::new(),
            key_id: None,
            is_ca: false,
            is_for_servers: true,
        };
        fields.extensions().iter().try_for_each(|extension| certificate.read_extension(extension))?;
        Some(certificate)
    }

    fn read_extension(&mut self, X509Extension { oid, value, .. }: &X509Extension<'a>) -> Option<()> {
        if *oid == OID_X509_EXT_SUBJECT_KEY_IDENTIFIER {
            let (_, KeyIdentifier(id)) = KeyIdentifier::from_der(value).ok()?;
            self.key_id = Some(id);
        } else if *oid == OID_X509_EXT_BASIC_CONSTRAINTS {
            // The flag is the first field. DER leaves it out if it is false.
            self.is_ca = matches!(bool::from_ber(Der(value).expect(SEQUENCE)?), Ok((_, true)));
        } else if *oid == OID_X509_EXT_EXTENDED_KEY_USAGE {
            self.is_for_servers = ExtendedKeyUsage::from_der(value).is_ok_and(|(_, usage)| usage.server_auth);
        } else if *oid == OID_X509_EXT_SUBJECT_ALT_NAME {
            // The library's `GeneralName` would take a constructed element with a URI's tag number for a URI.
            let mut names = Der(Der(value).expect(SEQUENCE)?);
            while !names.is_empty() {
                let name = names.read()?;
                match name.tag {
                    URI => self.uris.push(str::from_utf8(name.content).ok()?),
                    DNS_NAME => self.hosts.extend(str::from_utf8(name.content).map(str::to_owned)),
                    IP_ADDRESS => self.hosts.extend(parse_address(name.content).map(|address| address.to_string())),
                    _ => {}
                }
            }
        }
        Some(())
    }

    /// Returns the names by which the certificate identifies its owner. `None` if the subject is malformed.
    pub fn names(&self) -> Option<CertificateNames> {
        let uris = self.uris.iter().map(|&uri| uri.to_owned()).collect();
        Some(CertificateNames {
            subject: distinguished_name::to_text(self.subject)?,
            common_name: distinguished_name::common_name(self.subject),
            uris,
            hosts: self.hosts.clone(),
        })
    }

    /// Returns whether the certificate names itself as its issuer, as that of a root CA does.
    pub fn is_self_issued(&self) -> bool {
        self.issuer == self.subject
    }

    pub fn period(&self) -> Period {
        Period { not_after: self.not_after, not_before: self.not_before }
    }
}

/// The validity period of a certificate. Periods are ordered by their end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Period {
    pub not_after: OffsetDateTime,
    pub not_before: OffsetDateTime,
}

impl Period {
    /// Describes the certificate in `file` that has this period, and the use `name`.
    pub fn describe(self, name: &str, file: &Path) -> CertificateValidity {
        let ms = |at: OffsetDateTime| TimestampMs::new(at.unix_timestamp() * 1000);
        let name = name.to_owned();
        let file = file.display().to_string();
        CertificateValidity { name, file, not_before: ms(self.not_before), not_after: ms(self.not_after) }
    }
}

fn parse_address(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

#[cfg(test)]
mod tests;
