//! The readers of DER, for the fuzz targets. All other ways to them need files or a handshake.

use highwater_env::CertificateNames;

use crate::certificate::Certificate;
use crate::revocation::List;
use crate::signature;

/// Returns the names in a certificate, or `None` if it is malformed.
pub fn certificate_names(certificate: &[u8]) -> Option<CertificateNames> {
    Certificate::parse(certificate)?.names()
}

/// Returns whether the key in the certificate `ca` has signed a certificate or a revocation list.
pub fn is_signed_by_ca(signed: &[u8], ca: &[u8]) -> bool {
    Certificate::parse(ca).and_then(|ca| signature::is_signed_by(signed, ca.key_info)) == Some(true)
}

/// Returns whether a revocation list has a certificate, or `None` if either is malformed.
pub fn list_revokes(list: &[u8], certificate: &[u8]) -> Option<bool> {
    Some(List::parse(list)?.revokes(&Certificate::parse(certificate)?))
}
