//! Certificates and revocation lists, in DER.

use highwater_tls::fuzzing::{certificate_names, is_signed_by_ca, list_revokes};

use crate::memory::with_memory_limit;

/// A self-signed certificate with each extension that `highwater-tls` reads. Its private key was discarded.
const CERTIFICATE: &[u8] = include_bytes!("../samples/certificate.der");
/// A list that revokes that certificate, signed by the same key.
const REVOCATION_LIST: &[u8] = include_bytes!("../samples/revocation_list.der");

/// Returns the memory that reading `input` bytes may use. An empty name of two bytes is a `String` in a growing list.
fn memory_max(input: usize) -> usize {
    64 * input + (64 << 10)
}

/// A common name is never empty, and the names of a certificate can't be changed without breaking its signature.
pub fn check_certificate(der: &[u8]) -> bool {
    with_memory_limit(memory_max(der.len()), || {
        let Some(names) = certificate_names(der) else { return false };
        assert_ne!(names.common_name.as_deref(), Some(""));
        // This call reads the public key of the input.
        is_signed_by_ca(REVOCATION_LIST, der);
        let is_signed = is_signed_by_ca(der, CERTIFICATE);
        assert!(!is_signed || Some(names) == certificate_names(CERTIFICATE));
        is_signed
    })
}

pub fn certificate_samples() -> Vec<Vec<u8>> {
    vec![CERTIFICATE.to_vec()]
}

/// A certificate can't be removed from a list without breaking the list's signature.
pub fn check_revocation_list(der: &[u8]) -> bool {
    with_memory_limit(memory_max(der.len()), || {
        let revokes = list_revokes(der, CERTIFICATE);
        let is_signed = is_signed_by_ca(der, CERTIFICATE);
        assert!(!is_signed || revokes != Some(false));
        is_signed && revokes.is_some()
    })
}

pub fn revocation_list_samples() -> Vec<Vec<u8>> {
    vec![REVOCATION_LIST.to_vec()]
}
