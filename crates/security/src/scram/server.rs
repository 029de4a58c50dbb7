//! The server's side of an authentication exchange.

use subtle::ConstantTimeEq;

use super::{ScramCredential, ScramMechanism, base64, from_base64, is_nonce, xor};

/// A client's first message. The server must now look up the credential of [`Self::user`].
///
/// ```
/// use highwater_security::{ScramClient, ScramClientFirst, ScramCredential, ScramMechanism};
///
/// let mechanism = ScramMechanism::Sha256;
/// let stored = ScramCredential::from_password(mechanism, "pencil", b"a random salt", 4096);
///
/// let (message, client) = ScramClient::start(mechanism, "alice", "pencil", "a-random-text"); let first =
/// ScramClientFirst::parse(message.as_bytes())?; assert_eq!(first.user(), "alice"); let (message, server) =
/// first.challenge(mechanism, Some(&stored), b"a secret of the cluster", "another-random-text"); let (message, client)
/// = client.respond(message.as_bytes())?; let message = server.verify(message.as_bytes())?;
/// client.verify(message.as_bytes())?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct ScramClientFirst {
    user: String,
    nonce: String,
    /// The part before the user name, such as `n,,`. The client repeats it in its last message.
    gs2_header: String,
    /// The message without `gs2_header`.
    bare: String,
}

/// A server that has sent its challenge, and waits for the client's proof.
pub struct ScramServer {
    mechanism: ScramMechanism,
    credential: ScramCredential,
    gs2_header: String,
    nonce: String,
    /// The wrong nonce of librdkafka before 2.6.1: it has the client's part twice (confluentinc/librdkafka#4895). It is
    /// accepted, because it belongs to this authentication as well, and the client's proof covers it.
    repeated_nonce: String,
    /// The first two messages, as both sides sign them.
    pub(super) messages: String,
}

/// The reason why authentication failed. It is for the server's log: a client must not learn it, and gets the same
/// response for all reasons.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ScramError {
    #[error("the SCRAM message is malformed: {0}")]
    Malformed(&'static str),
    #[error("the client asked for channel binding, which is not supported")]
    ChannelBinding,
    #[error("the client asked to act as a different user from the one that it authenticates as")]
    OtherUser,
    #[error("the client asked to authenticate with a delegation token; these are not supported")]
    DelegationToken,
    #[error("the client's last message does not belong to this authentication exchange")]
    OtherLogin,
    #[error("the user does not exist, or the password is wrong")]
    WrongPassword,
}

use ScramError::Malformed;

impl ScramClientFirst {
    /// Parses a message such as `n,,n=alice,r=fyko`.
    pub fn parse(message: &[u8]) -> Result<Self, ScramError> {
        let message = std::str::from_utf8(message).map_err(|_| Malformed("it is not UTF-8"))?;
        let mut header = message.splitn(3, ',');
        let (Some(binding), Some(other_user), Some(bare)) = (header.next(), header.next(), header.next()) else {
            return Err(Malformed("it has fewer than three parts"));
        };
        match binding {
            // `y`: the client could bind the authentication to its TLS connection, and saw that the server can't.
            "n" | "y" => (),
            _ if binding.starts_with("p=") => return Err(ScramError::ChannelBinding),
            _ => return Err(Malformed("it does not start with n, y or p")),
        }
        let mut attributes = bare.split(',');
        let user = attributes.next().and_then(|name| name.strip_prefix("n="));
        let user = user.and_then(decode_name).ok_or(Malformed("it has no valid user name"))?;
        let nonce = attributes.next().and_then(|nonce| nonce.strip_prefix("r="));
        let nonce = nonce.filter(|nonce| is_nonce(nonce)).ok_or(Malformed("it has no valid nonce"))?;
        check_extensions(attributes)?;
        if !other_user.is_empty() {
            let name = other_user.strip_prefix("a=").and_then(decode_name);
            if name.ok_or(Malformed("the user to act as is not valid"))? != user {
                return Err(ScramError::OtherUser);
            }
        }
        let gs2_header = format!("{binding},{other_user},");
        Ok(Self { user, nonce: nonce.to_owned(), gs2_header, bare: bare.to_owned() })
    }

    /// Returns the name under which the client authenticates. It is not proved yet.
    pub fn user(&self) -> &str {
        &self.user
    }

    /// Returns the server's first message, and the state that waits for the client's response.
    ///
    /// `credential` is `None` if the user does not exist. `unknown_user_secret` is explained at
    /// [`ScramCredential::of_unknown_user`]. `nonce` must be random for each authentication, of printable ASCII without
    /// commas.
    pub fn challenge(
        self,
        mechanism: ScramMechanism,
        credential: Option<&ScramCredential>,
        unknown_user_secret: &[u8],
        nonce: &str,
    ) -> (String, ScramServer) {
        // The credential of an unknown user is computed for existing users too, so that both responses take equally
        // long.
        let of_unknown_user = ScramCredential::of_unknown_user(mechanism, unknown_user_secret, &self.user);
        let credential = credential.cloned().unwrap_or(of_unknown_user);
        let nonce = format!("{}{nonce}", self.nonce);
        let repeated_nonce = format!("{}{nonce}", self.nonce);
        let message = format!("r={nonce},s={},i={}", base64(&credential.salt), credential.iterations);
        let messages = format!("{},{message}", self.bare);
        (message, ScramServer { mechanism, credential, gs2_header: self.gs2_header, nonce, repeated_nonce, messages })
    }
}

impl ScramServer {
    /// Checks the client's last message, such as `c=biws,r=fyko3rfc,p=v0X8`, and returns the server's. The client is
    /// authenticated only if this returns `Ok`.
    pub fn verify(self, message: &[u8]) -> Result<String, ScramError> {
        let message = std::str::from_utf8(message).map_err(|_| Malformed("it is not UTF-8"))?;
        let (unsigned, proof) = message.rsplit_once(",p=").ok_or(Malformed("it has no proof"))?;
        let proof = from_base64(proof).ok_or(Malformed("its proof is not base64"))?;
        let mut attributes = unsigned.split(',');
        let header = attributes.next().and_then(|header| header.strip_prefix("c=")).and_then(from_base64);
        let header = header.ok_or(Malformed("it has no valid channel binding"))?;
        let nonce = attributes.next().and_then(|nonce| nonce.strip_prefix("r=")).ok_or(Malformed("it has no nonce"))?;
        check_extensions(attributes)?;
        if header != self.gs2_header.as_bytes() || (nonce != self.nonce && nonce != self.repeated_nonce) {
            return Err(ScramError::OtherLogin);
        }

        let Self { mechanism, credential, messages, .. } = self;
        let signed = format!("{messages},{unsigned}");
        let client_signature = mechanism.hmac(&credential.stored_key, signed.as_bytes());
        let client_key = xor(&proof, &client_signature).ok_or(Malformed("its proof has a wrong length"))?;
        if !bool::from(mechanism.hash(&client_key).ct_eq(&credential.stored_key)) {
            return Err(ScramError::WrongPassword);
        }
        Ok(format!("v={}", base64(&mechanism.hmac(&credential.server_key, signed.as_bytes()))))
    }
}

/// Decodes a user name, in which a comma is written `=2C` and an equals sign `=3D`.
fn decode_name(name: &str) -> Option<String> {
    let mut parts = name.split('=');
    let mut decoded = parts.next()?.to_owned();
    for part in parts {
        let (character, rest) =
            if let Some(rest) = part.strip_prefix("2C") { (',', rest) } else { ('=', part.strip_prefix("3D")?) };
        decoded.push(character);
        decoded.push_str(rest);
    }
    (!decoded.is_empty() && !decoded.contains('\0')).then_some(decoded)
}

/// Checks what follows the nonce. Unknown extensions are ignored, as the RFC demands.
fn check_extensions<'a>(extensions: impl Iterator<Item = &'a str>) -> Result<(), ScramError> {
    for extension in extensions {
        match extension.split_once('=') {
            Some(("tokenauth", _)) => return Err(ScramError::DelegationToken),
            Some((name, value))
                if name.bytes().all(|b| b.is_ascii_alphabetic()) && !name.is_empty() && !value.is_empty() => {}
            _ => return Err(Malformed("it has an invalid extension")),
        }
    }
    Ok(())
}
