//! The client's side of an authentication exchange.

use subtle::ConstantTimeEq;

use super::{
    SCRAM_ITERATIONS_MAX, SCRAM_ITERATIONS_MIN, ScramCredential, ScramMechanism, base64, from_base64, is_nonce, xor,
};

/// A client that has sent its first message, and waits for the server's challenge.
pub struct ScramClient {
    mechanism: ScramMechanism,
    password: String,
    nonce: String,
    /// The first message without `n,,`.
    bare: String,
}

/// A client that has sent its proof, and waits for the server's.
pub struct ScramClientFinal {
    server_signature: Vec<u8>,
}

/// The reason why a client gives up authenticating.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ScramClientError {
    #[error("the server's SCRAM message is malformed: {0:?}")]
    Malformed(String),
    #[error("the server's response does not belong to this authentication exchange")]
    OtherLogin,
    #[error(
        "the server asks for {0} iterations; {SCRAM_ITERATIONS_MIN} to {SCRAM_ITERATIONS_MAX} are accepted, because \
         fewer are not safe and more take too long"
    )]
    Iterations(u32),
    #[error("the server rejected the authentication: {0}")]
    Rejected(String),
    #[error("the server does not know the user's credential; it may be an impostor")]
    WrongServer,
}

impl ScramClient {
    /// Returns the client's first message, and the state that waits for the server's response. `nonce` must be random
    /// for each authentication, of printable ASCII without commas.
    pub fn start(mechanism: ScramMechanism, user: &str, password: &str, nonce: &str) -> (String, Self) {
        let user = user.replace('=', "=3D").replace(',', "=2C");
        let bare = format!("n={user},r={nonce}");
        (format!("n,,{bare}"), Self { mechanism, password: password.to_owned(), nonce: nonce.to_owned(), bare })
    }

    /// Returns the client's proof for the server's first message, and the state that waits for the server's proof.
    ///
    /// This takes milliseconds of CPU time.
    pub fn respond(self, message: &[u8]) -> Result<(String, ScramClientFinal), ScramClientError> {
        let malformed = || ScramClientError::Malformed(String::from_utf8_lossy(message).into_owned());
        let message = std::str::from_utf8(message).map_err(|_| malformed())?;
        let mut attributes = message.split(',');
        let mut attribute = |name| attributes.next().and_then(|text| text.strip_prefix(name)).ok_or_else(malformed);
        let nonce = attribute("r=")?;
        let salt = from_base64(attribute("s=")?).ok_or_else(malformed)?;
        let iterations: u32 = attribute("i=")?.parse().map_err(|_| malformed())?;
        if !nonce.strip_prefix(&self.nonce).is_some_and(is_nonce) {
            return Err(ScramClientError::OtherLogin);
        }
        if !(SCRAM_ITERATIONS_MIN..=SCRAM_ITERATIONS_MAX).contains(&iterations) {
            return Err(ScramClientError::Iterations(iterations));
        }

        let Self { mechanism, password, bare, .. } = self;
        let salted_password = mechanism.salt_password(&password, &salt, iterations);
        let credential = ScramCredential::from_salted_password(mechanism, &salted_password, &salt, iterations);
        // `biws` is base64 for `n,,`, the start of the first message.
        let unsigned = format!("c=biws,r={nonce}");
        let signed = format!("{bare},{message},{unsigned}");
        let client_signature = mechanism.hmac(&credential.stored_key, signed.as_bytes());
        let client_key = mechanism.hmac(&salted_password, b"Client Key");
        let proof = xor(&client_key, &client_signature).unwrap_or_default();
        let server_signature = mechanism.hmac(&credential.server_key, signed.as_bytes());
        Ok((format!("{unsigned},p={}", base64(&proof)), ScramClientFinal { server_signature }))
    }
}

impl ScramClientFinal {
    /// Checks the server's last message. Until then, the client can't know whom it talks to.
    pub fn verify(self, message: &[u8]) -> Result<(), ScramClientError> {
        let malformed = || ScramClientError::Malformed(String::from_utf8_lossy(message).into_owned());
        let message = std::str::from_utf8(message).map_err(|_| malformed())?;
        if let Some(reason) = message.strip_prefix("e=") {
            return Err(ScramClientError::Rejected(reason.to_owned()));
        }
        let signature = message.strip_prefix("v=").and_then(|rest| rest.split(',').next()).and_then(from_base64);
        if signature.ok_or_else(malformed)?.ct_eq(&self.server_signature).into() {
            Ok(())
        } else {
            Err(ScramClientError::WrongServer)
        }
    }
}
