//! Authentication by SASL: PLAIN (RFC 4616) and SCRAM (RFC 5802), in SaslAuthenticate requests (KIP-152).

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use highwater_env::Entropy;
use highwater_security::{ScramClient, ScramClientError, ScramMechanism};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{ApiKey, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest};

use crate::{Connection, ErrorKind, text};

/// A way to prove a password.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SaslMechanism {
    /// Sends the password itself, so it needs TLS.
    Plain,
    /// Sends a proof of the password, and checks that the broker knows the user's credential.
    Scram(ScramMechanism),
}

impl SaslMechanism {
    /// Returns the name of the mechanism in SASL.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::Scram(mechanism) => mechanism.as_str(),
        }
    }
}

impl FromStr for SaslMechanism {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let mut all = ScramMechanism::VALUES.iter().copied().map(Self::Scram).chain([Self::Plain]);
        all.find(|mechanism| mechanism.as_str().eq_ignore_ascii_case(name))
            .ok_or_else(|| format!("{name:?} is not a supported mechanism; use PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512"))
    }
}

/// The credentials of a client. `Debug` leaves the password out.
#[derive(Clone)]
pub struct Sasl {
    /// How the password is proved.
    pub mechanism: SaslMechanism,
    /// The user's name.
    pub user: String,
    /// The user's password.
    pub password: String,
}

impl fmt::Debug for Sasl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sasl").field("mechanism", &self.mechanism).field("user", &self.user).finish_non_exhaustive()
    }
}

/// Authenticates a new connection. Returns the lifetime of the session, if the broker limits it.
pub(crate) async fn authenticate(
    connection: &Connection,
    sasl: &Sasl,
    entropy: &dyn Entropy,
) -> Result<Option<Duration>, ErrorKind> {
    choose_mechanism(connection, sasl.mechanism).await?;
    let last = match sasl.mechanism {
        SaslMechanism::Plain => exchange(connection, format!("\0{}\0{}", sasl.user, sasl.password)).await?,
        SaslMechanism::Scram(mechanism) => {
            let failed = |error: ScramClientError| ErrorKind::Authentication(error.to_string());
            let nonce = format!("{:032x}", entropy.next_u128());
            let (first, client) = ScramClient::start(mechanism, &sasl.user, &sasl.password, &nonce);
            let challenge = exchange(connection, first).await?;
            let (proof, client) = client.respond(&challenge.auth_bytes).map_err(failed)?;
            let last = exchange(connection, proof).await?;
            client.verify(&last.auth_bytes).map_err(failed)?;
            last
        }
    };
    Ok(u64::try_from(last.session_lifetime_ms).ok().filter(|ms| *ms > 0).map(Duration::from_millis))
}

async fn choose_mechanism(connection: &Connection, mechanism: SaslMechanism) -> Result<(), ErrorKind> {
    // After version 0, the messages of SASL would follow without the frames of Kafka's protocol.
    if connection.version::<SaslHandshakeRequest>() != Ok(1) {
        return Err(ErrorKind::Unsupported(ApiKey::SaslHandshake));
    }
    let request = SaslHandshakeRequest::default().with_mechanism(text(mechanism.as_str()));
    let response = connection.send(&request, 1).await.map_err(|error| error.kind)?;
    let why = match ResponseError::try_from_code(response.error_code) {
        None => return Ok(()),
        Some(_) if response.mechanisms.is_empty() => "the listener does not use SASL".to_owned(),
        Some(error) => format!("{error}: the listener offers {:?}, not {}", response.mechanisms, mechanism.as_str()),
    };
    Err(ErrorKind::Authentication(why))
}

async fn exchange(connection: &Connection, message: String) -> Result<SaslAuthenticateResponse, ErrorKind> {
    let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
    let response = connection.call(|_| request).await.map_err(|error| error.kind)?;
    match ResponseError::try_from_code(response.error_code) {
        None => Ok(response),
        Some(error) => {
            let why = response.error_message.map_or_else(|| error.to_string(), |message| message.to_string());
            Err(ErrorKind::Authentication(why))
        }
    }
}
