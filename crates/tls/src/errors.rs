//! Says in plain words why a TLS connection failed, and whose certificate is the cause.

use std::fmt;
use std::io;
use std::net::IpAddr;

use highwater_env::TlsRejection;
use rustls::pki_types::UnixTime;
use rustls::{AlertDescription, CertificateError, Error};
use time::OffsetDateTime;

/// The other side of a connection, as errors name it.
#[derive(Debug, Clone)]
pub(crate) enum OtherSide {
    Server { host: String, port: u16 },
    Client(Option<IpAddr>),
}

impl fmt::Display for OtherSide {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Server { host, port } => write!(f, "{host}:{port}"),
            Self::Client(Some(address)) => write!(f, "the client at {address}"),
            Self::Client(None) => f.write_str("the client"),
        }
    }
}

impl OtherSide {
    /// Replaces an error of rustls by one whose text a user understands. The new error has a [`TlsRejection`] if trying
    /// again does not help. Returns other errors unchanged.
    pub fn explain(&self, error: io::Error) -> io::Error {
        let Some(cause) = error.get_ref().and_then(|cause| cause.downcast_ref::<Error>()) else { return error };
        let text = match cause {
            Error::InvalidCertificate(problem) => format!("the certificate of {self} {}", describe(problem)),
            Error::NoCertificatesPresented => format!("{self} presented no certificate, but one is required"),
            Error::AlertReceived(alert) => self.explain_alert(*alert),
            Error::PeerIncompatible(reason) => {
                format!("{self} and this side have no TLS version or cipher suite in common: {reason:?}")
            }
            Error::NoApplicationProtocol => format!("{self} speaks neither HTTP/2 nor HTTP/1.1, according to its ALPN"),
            other => format!("the TLS connection with {self} failed: {other}"),
        };
        if is_rejection(cause) {
            return io::Error::new(error.kind(), TlsRejection(text));
        }
        io::Error::new(error.kind(), text)
    }

    /// Explains why a handshake failed.
    pub fn explain_handshake(&self, error: io::Error) -> io::Error {
        if error.get_ref().is_some_and(|cause| cause.is::<Error>()) {
            return self.explain(error);
        }
        let text = match error.kind() {
            io::ErrorKind::UnexpectedEof => format!("{self} closed the connection during the TLS handshake"),
            _ => format!("the TLS handshake with {self} failed: {error}"),
        };
        io::Error::new(error.kind(), text)
    }

    /// Explains the reason that the other side gives for closing the connection.
    fn explain_alert(&self, alert: AlertDescription) -> String {
        let own = "the certificate that it was shown";
        match alert {
            AlertDescription::CertificateRequired => {
                format!("{self} requires a client certificate, but none was presented")
            }
            AlertDescription::UnknownCA => format!("{self} does not know the CA of {own}"),
            AlertDescription::CertificateExpired => format!("{self} says that {own} has expired, or is not valid yet"),
            AlertDescription::CertificateRevoked => format!("{self} says that {own} is revoked"),
            AlertDescription::BadCertificate
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::CertificateUnknown
            | AlertDescription::DecryptError
            | AlertDescription::AccessDenied => format!("{self} rejects {own}: {alert:?}"),
            AlertDescription::ProtocolVersion => format!("{self} supports neither TLS 1.2 nor TLS 1.3"),
            // Some servers respond in this way if a client has no certificate.
            AlertDescription::HandshakeFailure => {
                format!(
                    "{self} rejects the TLS handshake; it may ask for a certificate, or support no common cipher suite"
                )
            }
            other => format!("{self} ended the TLS connection: {other:?}"),
        }
    }
}

/// Returns whether the connection failed because of a certificate or a configuration. It then fails again until
/// somebody changes them.
fn is_rejection(error: &Error) -> bool {
    match error {
        Error::InvalidCertificate(_)
        | Error::NoCertificatesPresented
        | Error::PeerIncompatible(_)
        | Error::NoApplicationProtocol => true,
        Error::AlertReceived(alert) => matches!(
            alert,
            AlertDescription::CertificateRequired
                | AlertDescription::UnknownCA
                | AlertDescription::CertificateExpired
                | AlertDescription::CertificateRevoked
                | AlertDescription::BadCertificate
                | AlertDescription::UnsupportedCertificate
                | AlertDescription::CertificateUnknown
                | AlertDescription::AccessDenied
                | AlertDescription::ProtocolVersion
                | AlertDescription::HandshakeFailure
        ),
        _ => false,
    }
}

/// Returns what is wrong with a certificate, to follow the words "the certificate".
pub(crate) fn describe(problem: &CertificateError) -> String {
    match problem {
        CertificateError::UnknownIssuer => "is signed by an unknown CA".to_owned(),
        CertificateError::BadSignature => {
            "is not signed by the CA that it names; another CA may have the same name".to_owned()
        }
        CertificateError::ExpiredContext { not_after, .. } => format!("expired on {}", date(*not_after)),
        CertificateError::NotValidYetContext { not_before, .. } => format!("is not valid before {}", date(*not_before)),
        CertificateError::NotValidForNameContext { expected, presented } => {
            let expected = expected.to_str();
            let hosts: Vec<&str> = presented.iter().filter_map(|name| host(name)).collect();
            if hosts.is_empty() {
                return format!("is not valid for {expected}; it names no host");
            }
            format!("is not valid for {expected}; it names {}", hosts.join(", "))
        }
        CertificateError::Revoked => "is revoked".to_owned(),
        CertificateError::InvalidPurposeContext { required, .. } => {
            format!("is not for {required}, according to its extended key usage")
        }
        // rustls has no variants for these errors of its verifier, and does not export their type.
        CertificateError::Other(cause) if cause.to_string() == "UnsupportedCertVersion" => {
            "has X.509 version 1, and version 3 is required; issue it again with an extension such as \
             extendedKeyUsage (openssl x509 -req -extfile FILE)"
                .to_owned()
        }
        CertificateError::Other(cause) if cause.to_string() == "CaUsedAsEndEntity" => {
            "is that of a CA, which can't identify a server or a client; issue one with basicConstraints=CA:FALSE"
                .to_owned()
        }
        CertificateError::ApplicationVerificationFailure => "is not among the pinned certificates".to_owned(),
        other => format!("can't be used: {other}"),
    }
}

/// Returns `localhost` for `DnsName("localhost")`, as rustls writes it. `None`: the name is not that of a host.
fn host(name: &str) -> Option<&str> {
    let name = name.strip_prefix("DnsName(").or_else(|| name.strip_prefix("IpAddress("))?;
    Some(name.strip_suffix(')')?.trim_matches('"'))
}

fn date(at: UnixTime) -> String {
    let at = i64::try_from(at.as_secs()).ok().and_then(|at| OffsetDateTime::from_unix_timestamp(at).ok());
    at.map_or_else(|| "an unknown date".to_owned(), format_time)
}

/// Returns a time such as `2026-12-22 10:26:51 UTC`.
pub(crate) fn format_time(at: OffsetDateTime) -> String {
    let (hour, minute, second) = at.to_hms();
    format!("{} {hour:02}:{minute:02}:{second:02} UTC", at.date())
}
