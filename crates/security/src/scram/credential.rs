//! The credential that a server stores instead of a user's password.

use std::fmt;

use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;

use super::ScramMechanism;

/// The fewest iterations that a new credential may have (RFC 7677).
pub const SCRAM_ITERATIONS_MIN: u32 = 4_096;
/// The most iterations that a new credential may have. It is Kafka's limit, and caps what authentication by PLAIN
/// costs.
pub const SCRAM_ITERATIONS_MAX: u32 = 16_384;
/// The iterations of credentials that Highwater's own tools make. Unknown users who try to authenticate get the same
/// number.
pub const SCRAM_ITERATIONS_DEFAULT: u32 = SCRAM_ITERATIONS_MIN;
/// The length of salts that Highwater's own tools make. Unknown users who try to authenticate get salts of this length.
pub const SCRAM_SALT_BYTES: usize = 32;

/// The credential that a server stores instead of a user's password, for one mechanism.
///
/// The password can't be computed from it, but weak passwords can be guessed, and `server_key` lets its owner pose as
/// the server. So a credential is a secret, and `Debug` does not show the keys.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScramCredential {
    #[serde(with = "as_base64")]
    pub salt: Vec<u8>,
    pub iterations: u32,
    #[serde(with = "as_base64")]
    pub stored_key: Vec<u8>,
    #[serde(with = "as_base64")]
    pub server_key: Vec<u8>,
}

impl ScramCredential {
    /// Creates the credential of a password. The salt must be random, and of [`SCRAM_SALT_BYTES`] bytes.
    ///
    /// This takes milliseconds of CPU time, in proportion to `iterations`.
    pub fn from_password(mechanism: ScramMechanism, password: &str, salt: &[u8], iterations: u32) -> Self {
        let salted_password = mechanism.salt_password(password, salt, iterations);
        Self::from_salted_password(mechanism, &salted_password, salt, iterations)
    }

    /// Creates the credential of a password that the client has salted already, as `AlterUserScramCredentials` sends
    /// it.
    pub fn from_salted_password(
        mechanism: ScramMechanism,
        salted_password: &[u8],
        salt: &[u8],
        iterations: u32,
    ) -> Self {
        let client_key = mechanism.hmac(salted_password, b"Client Key");
        Self {
            salt: salt.to_vec(),
            iterations,
            stored_key: mechanism.hash(&client_key),
            server_key: mechanism.hmac(salted_password, b"Server Key"),
        }
    }

    /// Creates a credential that no password fits, for a user who does not exist.
    ///
    /// The same name always gets the same salt, as an existing user does. So `secret` must be random, must not change,
    /// and must be the same on all brokers.
    pub fn of_unknown_user(mechanism: ScramMechanism, secret: &[u8], user: &str) -> Self {
        let derive = |purpose: &str| mechanism.hmac(secret, format!("{purpose} {user}").as_bytes());
        let mut salt = derive("salt");
        salt.truncate(SCRAM_SALT_BYTES);
        Self {
            salt,
            iterations: SCRAM_ITERATIONS_DEFAULT,
            stored_key: derive("stored key"),
            server_key: derive("server key"),
        }
    }

    /// Returns whether this is the credential of `password`. Authentication by the mechanism PLAIN sends the password
    /// itself.
    ///
    /// This takes milliseconds of CPU time. If the user does not exist, call it on the credential of
    /// [`Self::of_unknown_user`], so that the response takes as long.
    pub fn verify_password(&self, mechanism: ScramMechanism, password: &str) -> bool {
        self.has_stored_key(&Self::from_password(mechanism, password, &self.salt, self.iterations).stored_key)
    }

    /// Compares the stored key in constant time.
    pub fn has_stored_key(&self, stored_key: &[u8]) -> bool {
        self.stored_key.ct_eq(stored_key).into()
    }
}

impl fmt::Debug for ScramCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScramCredential").field("iterations", &self.iterations).finish_non_exhaustive()
    }
}

mod as_base64 {
    use serde::{Deserialize, Deserializer, Serializer, de};

    pub fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&super::super::base64(bytes))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        let text = String::deserialize(deserializer)?;
        super::super::from_base64(&text).ok_or_else(|| de::Error::custom("a key or salt is not valid base64"))
    }
}
