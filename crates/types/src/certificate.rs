//! A node's report on its TLS: its certificates, its last reload, and the certificates of others.

use serde::{Deserialize, Serialize};

use crate::{NodeName, TimestampMs};

/// The longest notice of an expiry: 14 days.
const NOTICE_MAX_MS: i64 = 14 * 24 * 3600 * 1000;

/// The validity period of a node's own certificate, or of a CA that it trusts (RFC 5280, section 4.1.2.5). If a file
/// has several certificates, this is the period of the one that expires first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateValidity {
    /// The use of the certificate. An own certificate: `nodes`, `monitoring`, or the name of a listener. A CA:
    /// `cluster_ca`, or `client_ca:` and the name of a listener.
    pub name: String,
    /// The path of the file on the node's machine.
    pub file: String,
    pub not_before: TimestampMs,
    pub not_after: TimestampMs,
}

impl CertificateValidity {
    /// Returns whether the certificate has expired, or is in its last 14 days.
    ///
    /// A short-lived certificate is due only in the last quarter of its period, because tools such as cert-manager
    /// renew it after two thirds. Example: a certificate for 24 hours is due in its last 6 hours.
    pub fn is_due_for_renewal(&self, now: TimestampMs) -> bool {
        let period_ms = self.not_after.get().saturating_sub(self.not_before.get());
        self.not_after.get().saturating_sub(now.get()) < NOTICE_MAX_MS.min(period_ms / 4)
    }
}

/// The state of a node's TLS. Empty without TLS.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TlsStatus {
    /// The reason for which the node has rejected the current contents of its TLS files. `None`: it uses them.
    pub reload_error: Option<String>,
    /// The last certificate of each node with which this node has completed a handshake since its start.
    pub peers: Vec<PeerCertificate>,
}

/// A certificate that another node has presented.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerCertificate {
    pub node: NodeName,
    /// The time of the last handshake, by the clock of the reporting node.
    pub seen_at: TimestampMs,
    /// Why the current CAs and revocation lists reject the certificate, as in "is revoked". `None`: they accept it.
    pub problem: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_due_in_its_last_14_days_or_the_last_quarter_of_a_short_period() {
        let hours = |hours: i64| TimestampMs::new(hours * 3_600_000);
        let is_due = |period, now| {
            let name = String::new();
            let file = String::new();
            CertificateValidity { name, file, not_before: hours(0), not_after: hours(period) }
                .is_due_for_renewal(hours(now))
        };
        assert_eq!([350, 352, 400].map(|day| is_due(365 * 24, day * 24)), [false, true, true]);
        assert_eq!([17, 19, 25].map(|hour| is_due(24, hour)), [false, true, true]);
    }
}
