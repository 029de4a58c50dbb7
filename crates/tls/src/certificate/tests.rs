//! Certificates that rustls accepts, although they are unusual or violate RFC 5280. A stricter parser would lock their
//! owners out, or give them another principal.

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::*;
use crate::Authority;
use crate::der::tests::element;
use crate::der::{BIT_STRING, OBJECT_IDENTIFIER, SET};
use crate::distinguished_name::{PRINTABLE_STRING, UTF8_STRING};
use crate::revocation::List;

const INTEGER: u8 = 0x02;
const OCTET_STRING: u8 = 0x04;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
const CN: &[u8] = &[0x55, 4, 3];
const O: &[u8] = &[0x55, 4, 10];

fn sequence(fields: &[&[u8]]) -> Vec<u8> {
    element(SEQUENCE, &fields.concat())
}

fn attribute(kind: &[u8], tag: u8, value: &[u8]) -> Vec<u8> {
    sequence(&[&element(OBJECT_IDENTIFIER, kind), &element(tag, value)])
}

fn extension(id: &[u8], value: &[u8]) -> Vec<u8> {
    sequence(&[&element(OBJECT_IDENTIFIER, id), &element(OCTET_STRING, value)])
}

fn ed25519() -> Vec<u8> {
    sequence(&[&element(OBJECT_IDENTIFIER, &[0x2b, 101, 112])])
}

/// Wraps the fields of a certificate or a revocation list, with a signature that is not valid.
fn signed(fields: &[&[u8]]) -> Vec<u8> {
    sequence(&[&sequence(fields), &ed25519(), &element(BIT_STRING, &[0; 65])])
}

/// The fields of a self-issued certificate.
struct Sample {
    serial: Vec<u8>,
    /// The content of each level of the name.
    name: Vec<Vec<u8>>,
    not_before: Vec<u8>,
    /// `None`: the certificate has version 1.
    extensions: Option<Vec<u8>>,
}

impl Sample {
    fn new() -> Self {
        Self {
            serial: vec![1],
            name: vec![attribute(CN, UTF8_STRING, b"a")],
            not_before: element(UTC_TIME, b"261222102651Z"),
            extensions: Some(Vec::new()),
        }
    }

    fn encode_name(&self) -> Vec<u8> {
        element(SEQUENCE, &self.name.iter().flat_map(|level| element(SET, level)).collect::<Vec<_>>())
    }

    /// Encodes the certificate, and checks that rustls accepts it as a CA.
    fn encode(&self) -> Vec<u8> {
        let version = self.extensions.as_ref().map(|_| element(0xa0, &element(INTEGER, &[2])));
        let extensions = self.extensions.as_ref().map(|all| element(0xa3, &element(SEQUENCE, all)));
        let der = signed(&[
            &version.unwrap_or_default(),
            &element(INTEGER, &self.serial),
            &ed25519(),
            &self.encode_name(),
            &sequence(&[&self.not_before, &element(GENERALIZED_TIME, b"99991231235959Z")]),
            &self.encode_name(),
            &sequence(&[&ed25519(), &element(BIT_STRING, &[0; 33])]),
            &extensions.unwrap_or_default(),
        ]);
        RootCertStore::empty().add(der.as_slice().into()).unwrap();
        der
    }
}

fn subject(der: &[u8]) -> Option<String> {
    Some(Certificate::parse(der)?.names()?.subject)
}

#[test]
fn negative_long_and_padded_serial_numbers_are_accepted_and_can_be_revoked() {
    let serials = [vec![0], vec![0xff, 0x21], vec![0x7f; 33], vec![0, 0, 1], vec![1]];
    for revoked in &serials {
        let sample = Sample::new();
        let entries = sequence(&[&sequence(&[&element(INTEGER, revoked), &sample.not_before])]);
        let list = signed(&[&element(INTEGER, &[1]), &ed25519(), &sample.encode_name(), &sample.not_before, &entries]);
        for serial in &serials {
            let der = Sample { serial: serial.clone(), ..Sample::new() }.encode();
            let certificate = Certificate::parse(&der).unwrap();
            assert_eq!(certificate.serial, serial);
            assert_eq!(List::parse(&list).unwrap().revokes(&certificate), serial == revoked, "{serial:?} {revoked:?}");
        }
    }
}

#[test]
fn a_principal_has_every_attribute_in_the_order_of_the_certificate() {
    let alice = attribute(CN, UTF8_STRING, b"alice");
    let acme = attribute(O, UTF8_STRING, b"Acme");
    let cases = [
        // DER demands the other order within a level.
        ([&alice[..], &acme].concat(), "CN=alice+O=Acme"),
        ([&alice[..], &alice].concat(), "CN=alice+CN=alice"),
        (Vec::new(), ""),
        (attribute(O, PRINTABLE_STRING, b"a_b@c"), "O=a_b@c"),
        (attribute(O, UTF8_STRING, b"\xff"), "O=#0c01ff"),
        // A TeletexString in Latin-1, a BMPString, and a UniversalString.
        (attribute(O, 20, b"M\xfc"), "O=#14024dfc"),
        (attribute(O, 30, b"\0a"), "O=\\00a"),
        (attribute(O, 28, b"\0\0\0M"), "O=#1c040000004d"),
        (attribute(&[0x88, 0x37, 0x90, 0x80, 0x80, 0x80, 0], UTF8_STRING, b"a"), "2.999.4294967296=#0c0161"),
    ];
    for (level, text) in cases {
        let der = Sample { name: vec![acme.clone(), level, alice.clone()], ..Sample::new() }.encode();
        assert_eq!(subject(&der), Some(format!("CN=alice,{text},O=Acme")));
    }
    let malformed = Sample { name: vec![alice, vec![SEQUENCE, 0], acme], ..Sample::new() };
    assert_eq!(subject(&malformed.encode()), None, "the start of a name must not become the principal");
}

#[test]
fn times_from_1950_to_9999_are_parsed() {
    let period = |tag, text: &str| {
        let der = Sample { not_before: element(tag, text.as_bytes()), ..Sample::new() }.encode();
        Certificate::parse(&der).map(|parsed| (parsed.not_before.unix_timestamp(), parsed.not_after.unix_timestamp()))
    };
    for (tag, text, seconds) in [
        (UTC_TIME, "500101000000Z", -631_152_000),
        (UTC_TIME, "700101000000Z", 0),
        (UTC_TIME, "261222102651Z", 1_797_935_211),
        (UTC_TIME, "491231235959Z", 2_524_607_999),
        (GENERALIZED_TIME, "19700101000000Z", 0),
        (GENERALIZED_TIME, "20500101000000Z", 2_524_608_000),
    ] {
        assert_eq!(period(tag, text), Some((seconds, 253_402_300_799)), "{text}");
    }
    for text in ["", "Z", "261322102651Z", "aaaaaaaaaaaaZ", "21474836471222102651Z"] {
        assert_eq!(period(UTC_TIME, text), None, "{text}");
    }
}

#[test]
fn version_1_and_unknown_extensions_are_accepted() {
    // The last number of this identifier has 128 bits, as that of an identifier that is derived from a UUID.
    let by_uuid = [&[0x69, 0x83][..], &[0xff; 17], &[0x7f]].concat();
    let malformed_policies = extension(&[0x55, 0x1d, 32], b"?");
    for extensions in [None, Some(extension(&by_uuid, b"?")), Some(malformed_policies)] {
        assert_eq!(subject(&Sample { extensions, ..Sample::new() }.encode()).as_deref(), Some("CN=a"));
    }
}

#[test]
fn unknown_and_malformed_alternative_names_do_not_hide_the_others() {
    let names = sequence(&[
        &element(0xa3, b""),
        &element(0xa6, b"highwater://broker/2"),
        &element(UTF8_STRING, b"no tag of a name"),
        &element(0x82, b"\xff"),
        &element(0x87, &[1, 2, 3]),
        &element(0x82, "bücher.example".as_bytes()),
        &element(0x87, &[10, 0, 0, 1]),
        &element(0x86, b"highwater://broker/1"),
    ]);
    let der = Sample { extensions: Some(extension(&[0x55, 0x1d, 17], &names)), ..Sample::new() }.encode();
    let certificate = Certificate::parse(&der).unwrap();
    assert_eq!(certificate.hosts, ["bücher.example", "10.0.0.1"]);
    assert_eq!(certificate.uris, ["highwater://broker/1"]);
}

#[test]
fn a_certificate_is_that_of_a_ca_only_if_its_flag_is_true() {
    for (flag, is_ca) in [(&[][..], false), (&[1, 1, 0], false), (&[1, 1, 0xff], true), (&[1, 1, 1], true)] {
        let der =
            Sample { extensions: Some(extension(&[0x55, 0x1d, 19], &sequence(&[flag]))), ..Sample::new() }.encode();
        assert_eq!(Certificate::parse(&der).unwrap().is_ca, is_ca, "{flag:?}");
    }
}

#[test]
fn a_corrupt_certificate_is_parsed_without_a_panic() {
    let (authority, _) = Authority::create("authority", 1).unwrap();
    let issued = authority.client_certificate("alice", 1).unwrap();
    let der = CertificateDer::from_pem_slice(issued.certificate.as_bytes()).unwrap();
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
