//! Conversion of the reports about TLS to and from messages.

use highwater_types::{CertificateValidity, PeerCertificate, TimestampMs, TlsStatus};

use crate::{convert, internal};

convert! {
    CertificateValidity = internal::CertificateValidity {
        name, file, not_before: not_before_ms, not_after: not_after_ms,
    }
}

impl From<TlsStatus> for internal::TlsStatus {
    fn from(TlsStatus { reload_error, peers }: TlsStatus) -> Self {
        let peer = |PeerCertificate { node, seen_at, problem }| internal::PeerCertificate {
            node: node.to_string(),
            seen_at_ms: seen_at.get(),
            problem,
        };
        Self { reload_error, peers: peers.into_iter().map(peer).collect() }
    }
}

/// Leaves out the peers whose names this version does not know.
impl From<internal::TlsStatus> for TlsStatus {
    fn from(wire: internal::TlsStatus) -> Self {
        let peer = |internal::PeerCertificate { node, seen_at_ms, problem }| {
            Some(PeerCertificate { node: node.parse().ok()?, seen_at: TimestampMs::new(seen_at_ms), problem })
        };
        Self { reload_error: wire.reload_error, peers: wire.peers.into_iter().filter_map(peer).collect() }
    }
}
