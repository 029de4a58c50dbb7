//! SCRAM (RFC 5802 and RFC 7677): a client proves that it knows a password without sending it.
//!
//! The server stores a [`ScramCredential`] for each user, from which the password can't be computed. The exchange has
//! four messages. Alice's looks like this, with base64 shortened:
//!
//! | from | message | meaning |
//! |---|---|---|
//! | client | `n,,n=alice,r=fyko` | "I am alice", and a random text, the client's nonce |
//! | server | `r=fyko3rfc,s=QSXC,i=4096` | both nonces, alice's salt and her number of iterations |
//! | client | `c=biws,r=fyko3rfc,p=v0X8` | the proof that it knows the password |
//! | server | `v=rmF9` | the proof that the server knows alice's credential |
//!
//! [`ScramClientFirst`] and [`ScramServer`] are the server's two steps, [`ScramClient`] and [`ScramClientFinal`] those
//! of a client. Each step consumes its state, so that none can be repeated or left out.
//!
//! An unauthenticated client must not learn which users exist. So an attempt to authenticate as an unknown user gets
//! the same messages as any other, and fails at the end. As in Kafka, passwords and user names are used as they are,
//! without SASLprep.

mod client;
mod credential;
mod server;

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit, Mac};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256, Sha512};

pub use client::{ScramClient, ScramClientError, ScramClientFinal};
pub use credential::{
    SCRAM_ITERATIONS_DEFAULT, SCRAM_ITERATIONS_MAX, SCRAM_ITERATIONS_MIN, SCRAM_SALT_BYTES, ScramCredential,
};
pub use server::{ScramClientFirst, ScramError, ScramServer};

/// A SCRAM mechanism, named by its hash function.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ScramMechanism {
    #[serde(rename = "SCRAM-SHA-256")]
    Sha256,
    #[serde(rename = "SCRAM-SHA-512")]
    Sha512,
}

/// The reason why a text is not a SCRAM mechanism.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a SCRAM mechanism; use SCRAM-SHA-256 or SCRAM-SHA-512")]
pub struct ScramMechanismError(String);

impl ScramMechanism {
    pub const VALUES: &[Self] = &[Self::Sha256, Self::Sha512];

    /// Returns the name of the mechanism in SASL.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }

    /// Returns the number of the mechanism in `AlterUserScramCredentials` of Kafka's protocol.
    pub fn code(self) -> i8 {
        match self {
            Self::Sha256 => 1,
            Self::Sha512 => 2,
        }
    }

    pub fn from_code(code: i8) -> Result<Self, ScramMechanismError> {
        let found = Self::VALUES.iter().find(|mechanism| mechanism.code() == code);
        found.copied().ok_or_else(|| ScramMechanismError(code.to_string()))
    }

    fn hash(self, text: &[u8]) -> Vec<u8> {
        match self {
            Self::Sha256 => Sha256::digest(text).to_vec(),
            Self::Sha512 => Sha512::digest(text).to_vec(),
        }
    }

    fn hmac(self, key: &[u8], text: &[u8]) -> Vec<u8> {
        fn hmac<M: Mac + KeyInit>(key: &[u8], text: &[u8]) -> Vec<u8> {
            let mut mac = <M as KeyInit>::new_from_slice(key).expect("HMAC takes keys of any length");
            mac.update(text);
            mac.finalize().into_bytes().to_vec()
        }
        match self {
            Self::Sha256 => hmac::<Hmac<Sha256>>(key, text),
            Self::Sha512 => hmac::<Hmac<Sha512>>(key, text),
        }
    }

    /// Returns the salted password, which is `Hi(password, salt, iterations)` in the RFC.
    fn salt_password(self, password: &str, salt: &[u8], iterations: u32) -> Vec<u8> {
        match self {
            Self::Sha256 => pbkdf2::pbkdf2_hmac_array::<Sha256, 32>(password.as_bytes(), salt, iterations).to_vec(),
            Self::Sha512 => pbkdf2::pbkdf2_hmac_array::<Sha512, 64>(password.as_bytes(), salt, iterations).to_vec(),
        }
    }
}

impl FromStr for ScramMechanism {
    type Err = ScramMechanismError;
    fn from_str(name: &str) -> Result<Self, ScramMechanismError> {
        let found = Self::VALUES.iter().find(|mechanism| mechanism.as_str() == name);
        found.copied().ok_or_else(|| ScramMechanismError(name.to_owned()))
    }
}
impl fmt::Display for ScramMechanism {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

fn base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

fn from_base64(text: &str) -> Option<Vec<u8>> {
    STANDARD.decode(text).ok()
}

/// Returns `left XOR right`, or `None` if their lengths differ.
fn xor(left: &[u8], right: &[u8]) -> Option<Vec<u8>> {
    (left.len() == right.len()).then(|| left.iter().zip(right).map(|(left, right)| left ^ right).collect())
}

/// Returns whether a text can be a nonce: printable ASCII without commas.
fn is_nonce(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b',')
}

#[cfg(test)]
mod tests;
