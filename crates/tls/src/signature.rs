//! Verifies the signature of a certificate or a revocation list, which have the same outer structure (RFC 5280).

use crate::credentials::provider;
use crate::der::{BIT_STRING, Der, SEQUENCE};

/// Returns whether `der` is signed by a key. `key_info` is the content of the key's `SubjectPublicKeyInfo`. Returns
/// `None` if either is malformed, or if the algorithm is not supported.
pub(crate) fn is_signed_by(der: &[u8], key_info: &[u8]) -> Option<bool> {
    let mut outer = Der(Der(der).expect(SEQUENCE)?);
    let signed = outer.read()?.encoded;
    let signed_with = outer.expect(SEQUENCE)?;
    let mut key_info = Der(key_info);
    let key_type = key_info.expect(SEQUENCE)?;
    // The first byte of a bit string counts its unused bits.
    let signature = outer.expect(BIT_STRING)?.get(1..)?;
    let key = key_info.expect(BIT_STRING)?.get(1..)?;
    let algorithms = provider().signature_verification_algorithms.all.iter().filter(|algorithm| {
        algorithm.signature_alg_id().as_ref() == signed_with && algorithm.public_key_alg_id().as_ref() == key_type
    });
    algorithms.map(|algorithm| algorithm.verify_signature(key, signed, signature).is_ok()).max()
}
