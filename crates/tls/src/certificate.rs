//! The fields of a certificate that this crate needs (RFC 5280, section 4.1).

use std::net::IpAddr;
use std::path::Path;

use highwater_env::CertificateNames;
use highwater_types::{CertificateValidity, TimestampMs};
use time::{Date, Month, OffsetDateTime, Time};

use crate::der::{BOOLEAN, Der, Element, INTEGER, OBJECT_IDENTIFIER, OCTET_STRING, SEQUENCE, UTC_TIME};
use crate::distinguished_name;

/// The tag of the extensions: `[3] EXPLICIT`.
const EXTENSIONS: u8 = 0xa3;
/// The tag of a URI among the alternative names: `[6] IMPLICIT IA5String`.
const URI: u8 = 0x86;
/// The tag of a DNS name among the alternative names: `[2] IMPLICIT IA5String`.
const DNS_NAME: u8 = 0x82;
/// The tag of an IP address among the alternative names: `[7] IMPLICIT OCTET STRING`, of 4 or 16 bytes.
const IP_ADDRESS: u8 = 0x87;
const SUBJECT_KEY_IDENTIFIER: [u8; 3] = [0x55, 0x1d, 14];
const SUBJECT_ALT_NAME: [u8; 3] = [0x55, 0x1d, 17];
const BASIC_CONSTRAINTS: [u8; 3] = [0x55, 0x1d, 19];
const EXTENDED_KEY_USAGE: [u8; 3] = [0x55, 0x1d, 37];
/// The extended key usage `serverAuth`: 1.3.6.1.5.5.7.3.1.
const SERVER_AUTH: [u8; 8] = [0x2b, 6, 1, 5, 5, 7, 3, 1];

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
        let mut fields = Der(Der(Der(der).expect(SEQUENCE)?).expect(SEQUENCE)?);
        // The version is missing in certificates of version 1.
        fields.read_if(0xa0);
        let serial = fields.expect(INTEGER)?;
        let _signature_algorithm = fields.expect(SEQUENCE)?;
        let issuer = fields.expect(SEQUENCE)?;
        let mut validity = Der(fields.expect(SEQUENCE)?);
        let not_before = parse_time(validity.read()?)?;
        let not_after = parse_time(validity.read()?)?;
        let subject = fields.expect(SEQUENCE)?;
        let mut certificate = Self {
            serial,
            issuer,
            subject,
            key_info: fields.expect(SEQUENCE)?,
            not_before,
            not_after,
            uris: Vec::new(),
            hosts: Vec::new(),
            key_id: None,
            is_ca: false,
            is_for_servers: true,
        };
        while !fields.is_empty() {
            let field = fields.read()?;
            if field.tag == EXTENSIONS {
                certificate.read_extensions(Der(Der(field.content).expect(SEQUENCE)?))?;
            }
        }
        Some(certificate)
    }

    fn read_extensions(&mut self, mut extensions: Der<'a>) -> Option<()> {
        while !extensions.is_empty() {
            let mut extension = Der(extensions.expect(SEQUENCE)?);
            let id = extension.expect(OBJECT_IDENTIFIER)?;
            let _critical = extension.read_if(BOOLEAN);
            let mut value = Der(extension.expect(OCTET_STRING)?);
            if id == SUBJECT_KEY_IDENTIFIER {
                self.key_id = Some(value.expect(OCTET_STRING)?);
            } else if id == BASIC_CONSTRAINTS {
                // "False" is the default, which DER leaves out.
                self.is_ca = Der(value.expect(SEQUENCE)?).read_if(BOOLEAN).is_some();
            } else if id == EXTENDED_KEY_USAGE {
                let mut usages = Der(value.expect(SEQUENCE)?);
                self.is_for_servers = std::iter::from_fn(|| usages.read()).any(|usage| usage.content == SERVER_AUTH);
            } else if id == SUBJECT_ALT_NAME {
                let mut names = Der(value.expect(SEQUENCE)?);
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

/// Parses `YYMMDDhhmmssZ` or `YYYYMMDDhhmmssZ` (RFC 5280, section 4.1.2.5).
pub(crate) fn parse_time(element: Element<'_>) -> Option<OffsetDateTime> {
    let digits = str::from_utf8(element.content).ok()?.strip_suffix('Z')?;
    let (year, rest) = digits.split_at_checked(digits.len().checked_sub(10)?)?;
    let mut year: i32 = year.parse().ok()?;
    if element.tag == UTC_TIME {
        year = year.checked_add(if year < 50 { 2000 } else { 1900 })?;
    }
    let two = |at: usize| rest.get(at..at + 2)?.parse::<u8>().ok();
    let date = Date::from_calendar_date(year, Month::try_from(two(0)?).ok()?, two(2)?).ok()?;
    Some(date.with_time(Time::from_hms(two(4)?, two(6)?, two(8)?).ok()?).assume_utc())
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject as _;

    use super::*;
    use crate::Authority;

    #[test]
    fn times_before_and_after_2050_are_parsed() {
        let seconds = |tag, text: &str| {
            let element = Element { tag, content: text.as_bytes(), encoded: &[] };
            parse_time(element).map(OffsetDateTime::unix_timestamp)
        };
        assert_eq!(seconds(UTC_TIME, "261222102651Z"), Some(1_797_935_211));
        assert_eq!(seconds(UTC_TIME, "700101000000Z"), Some(0));
        assert_eq!(seconds(0x18, "20500101000000Z"), Some(2_524_608_000));
        assert_eq!(
            ["", "Z", "2612221026Z", "261322102651Z", "aaaaaaaaaaaaZ", "21474836471222102651Z"]
                .map(|text| seconds(UTC_TIME, text)),
            [None; 6]
        );
    }

    #[test]
    fn a_corrupt_certificate_is_parsed_without_a_panic() {
        let (authority, _) = Authority::create("authority", 1).unwrap();
        let issued = authority.client_certificate("alice", 1).unwrap();
        let der = CertificateDer::from_pem_slice(issued.certificate.as_bytes()).unwrap();
        let subject = |der: &[u8]| Some(Certificate::parse(der)?.names()?.subject);
        assert_eq!(subject(&der).as_deref(), Some("CN=alice"));
        for at in 0..der.len() {
            assert_eq!(subject(&der[..at]), None, "the first {at} bytes are no certificate");
            for flipped in [0x01, 0x02, 0x20, 0x80, 0xff] {
                let mut corrupt = der.to_vec();
                corrupt[at] ^= flipped;
                // Some of these are valid, with another name.
                let _ = subject(&corrupt);
            }
        }
    }
}
