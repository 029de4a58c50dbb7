//! Conversion of the validity periods of certificates to and from messages.

use highwater_types::{CertificateValidity, TimestampMs};

use crate::internal;

impl From<CertificateValidity> for internal::CertificateValidity {
    fn from(CertificateValidity { name, file, not_before, not_after }: CertificateValidity) -> Self {
        Self { name, file, not_before_ms: not_before.get(), not_after_ms: not_after.get() }
    }
}

impl From<internal::CertificateValidity> for CertificateValidity {
    fn from(wire: internal::CertificateValidity) -> Self {
        let (not_before, not_after) = (TimestampMs::new(wire.not_before_ms), TimestampMs::new(wire.not_after_ms));
        Self { name: wire.name, file: wire.file, not_before, not_after }
    }
}
