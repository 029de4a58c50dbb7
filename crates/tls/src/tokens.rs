//! Checks the tokens with which clients authenticate (JWT, RFC 7519) against the public keys of their issuer.
//!
//! **Invariants**
//! - A token is valid only if one of these keys has signed it, and if it names an issuer and an audience of the
//!   rules. Otherwise, a token for any other service of the same issuer would be accepted here.
//! - The algorithm has to fit the type of the key. `none` and HMAC fit no key.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, KeyAlgorithm, KeyOperations, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey, Header, Validation, decode, decode_header};
use serde_json::{Map, Value};

/// The tolerance for a token's start time (`nbf`), because the issuer's clock may be ahead of this machine's.
const CLOCK_SKEW_MS: i64 = 30_000;

type Claims = Map<String, Value>;

/// The claims that a token needs in order to be accepted.
pub struct TokenRules {
    /// The claim that has the name of the user.
    user_claim: String,
    validation: Validation,
}

/// The user and the expiry that a valid token states.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ValidToken {
    /// The name of the user, which is not empty.
    pub user: String,
    /// The time at which the token ends: Unix time in milliseconds.
    pub expires_ms: i64,
}

/// The public keys of an issuer, and the text from which they were parsed.
#[derive(Default)]
pub struct TokenKeySet {
    text: String,
    keys: Vec<Key>,
    skipped: Vec<String>,
}

/// The public key of an issuer.
struct Key {
    id: Option<String>,
    /// The algorithms that fit the type of the key.
    algorithms: Vec<Algorithm>,
    key: DecodingKey,
}

impl TokenRules {
    /// Accepts the tokens of any of `issuers` for any of `audiences`. `user_claim` is the claim that has the name of
    /// the user.
    pub fn new(issuers: &[impl ToString], audiences: &[impl ToString], user_claim: &str) -> Self {
        // `signed_claims` replaces the algorithm by the one of the token.
        let mut validation = Validation::new(Algorithm::RS256);
        validation.set_required_spec_claims(&["exp", "iss", "aud"]);
        validation.set_issuer(issuers);
        validation.set_audience(audiences);
        // `check` compares the times with the broker's clock.
        validation.validate_exp = false;
        Self { user_claim: user_claim.to_owned(), validation }
    }

    /// Returns the claims of a token that a known key has signed, and that is for this cluster. It may have expired.
    fn signed_claims(&self, keys: &TokenKeySet, token: &str) -> Result<Claims, String> {
        let header = decode_header(token).map_err(|_| "the token is not a JWT that is signed with RSA or ECDSA")?;
        let mut validation = self.validation.clone();
        validation.algorithms = vec![header.alg];
        let mut why = "no key in security.oauth_jwks matches the token's key id and algorithm";
        for key in keys.keys.iter().filter(|key| key.fits(&header)) {
            match decode::<Claims>(token, &key.key, &validation) {
                Ok(token) => return Ok(token.claims),
                // If the keys have no ids, each one has to be tried.
                Err(error) if matches!(error.kind(), ErrorKind::InvalidSignature) => why = "its signature is wrong",
                Err(error) => return Err(describe(error.kind())),
            }
        }
        Err(why.to_owned())
    }

    /// Checks a token at the time `now_ms` (Unix time in milliseconds). The error is the reason for the client, as in
    /// "it has expired".
    pub fn check(&self, keys: &TokenKeySet, token: &str, now_ms: i64) -> Result<ValidToken, String> {
        let claims = self.signed_claims(keys, token)?;
        let expires_ms = time_ms(&claims, "exp")?.ok_or("it never expires")?;
        if expires_ms <= now_ms {
            return Err("it has expired".to_owned());
        }
        if time_ms(&claims, "nbf")?.is_some_and(|begins_ms| begins_ms > now_ms.saturating_add(CLOCK_SKEW_MS)) {
            return Err("it can't be used yet".to_owned());
        }
        let user = claims.get(&self.user_claim).and_then(Value::as_str).filter(|user| !user.is_empty());
        let user = user.ok_or_else(|| format!("its claim {:?} has no user name", self.user_claim))?;
        Ok(ValidToken { user: user.to_owned(), expires_ms })
    }
}

impl TokenKeySet {
    /// Parses a JSON Web Key Set (RFC 7517). Leaves out keys that are not for signatures, of an unknown type, or
    /// malformed (section 5). Fails if no key is left.
    pub fn parse(text: String) -> Result<Self, String> {
        let set: Value =
            serde_json::from_str(&text).map_err(|error| format!("there is no JSON Web Key Set: {error}"))?;
        let members = set["keys"].as_array().ok_or("there is no JSON Web Key Set: the list \"keys\" is missing")?;
        let mut keys = Vec::new();
        let mut skipped = Vec::new();
        for member in members {
            match Key::parse(member) {
                Ok(key) => keys.extend(key),
                Err(error) => skipped.push(format!("the key with the id {} is malformed: {error}", member["kid"])),
            }
        }
        if keys.is_empty() {
            skipped.insert(0, "there is no public key for signatures (RSA, or EC with P-256 or P-384)".to_owned());
            return Err(skipped.join("; "));
        }
        Ok(Self { text, keys, skipped })
    }

    /// Returns a message for each key that was left out because it is malformed.
    pub fn skipped(&self) -> &[String] {
        &self.skipped
    }

    /// Returns the text from which the keys were parsed.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns whether the token is signed by a key that is not in this set. The issuer may have a new one.
    pub fn lacks_key_of(&self, token: &str) -> bool {
        decode_header(token).is_ok_and(|header| !self.keys.iter().any(|key| key.fits(&header)))
    }
}

impl Key {
    /// Parses a member of a key set. `None`: it is not a key for signatures of a supported type.
    fn parse(member: &Value) -> Result<Option<Self>, String> {
        let jwk: Jwk = serde_json::from_value(member.clone()).map_err(|error| error.to_string())?;
        let algorithms = allowed_algorithms(&jwk);
        let key = match &jwk.algorithm {
            _ if algorithms.is_empty() => return Ok(None),
            AlgorithmParameters::RSA(key) => {
                DecodingKey::from_rsa_raw_components(&decode_integer(&key.n)?, &decode_integer(&key.e)?)
            }
            AlgorithmParameters::EllipticCurve(key) => {
                let bytes = if key.curve == EllipticCurve::P256 { 32 } else { 48 };
                let x = encode_coordinate(&key.x, bytes)?;
                let y = encode_coordinate(&key.y, bytes)?;
                DecodingKey::from_ec_components(&x, &y).map_err(|error| error.to_string())?
            }
            _ => return Ok(None),
        };
        Ok(Some(Self { id: jwk.common.key_id, algorithms, key }))
    }

    /// Returns whether this key may have signed a token with this header.
    fn fits(&self, header: &Header) -> bool {
        let is_named = match (&self.id, &header.kid) {
            (Some(id), Some(named)) => id == named,
            _ => true,
        };
        is_named && self.algorithms.contains(&header.alg)
    }
}

/// Decodes a big-endian integer of a key, and removes its leading zeros.
///
/// RFC 7518 (section 6.3.1.1) asks for base64url without padding, and for no leading zero. Providers publish padding,
/// the standard alphabet, and the sign byte of Java's `BigInteger`, none of which makes the number ambiguous.
fn decode_integer(text: &str) -> Result<Vec<u8>, String> {
    let text = text.trim_end_matches('=').replace('+', "-").replace('/', "_");
    let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| "a number is not in base64url")?;
    let start = bytes.iter().position(|byte| *byte != 0).ok_or("a number is zero")?;
    Ok(bytes[start..].to_vec())
}

/// Returns a coordinate of an EC key in base64url, with exactly the length of its curve (RFC 7518, section 6.2.1.2).
fn encode_coordinate(text: &str, bytes: usize) -> Result<String, String> {
    let number = decode_integer(text)?;
    let zeros = bytes.checked_sub(number.len()).ok_or("a coordinate is too long for its curve")?;
    Ok(URL_SAFE_NO_PAD.encode([vec![0; zeros], number].concat()))
}

fn allowed_algorithms(jwk: &Jwk) -> Vec<Algorithm> {
    use Algorithm::{ES256, ES384, PS256, PS384, PS512, RS256, RS384, RS512};
    let by_type: &[Algorithm] = match &jwk.algorithm {
        AlgorithmParameters::RSA(_) => &[RS256, RS384, RS512, PS256, PS384, PS512],
        AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P256 => &[ES256],
        AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P384 => &[ES384],
        _ => &[],
    };
    let stated = &jwk.common;
    let is_for_signatures = stated.public_key_use.as_ref().is_none_or(|key_use| *key_use == PublicKeyUse::Signature)
        && stated.key_operations.as_ref().is_none_or(|operation| operation.contains(&KeyOperations::Verify));
    let is_stated = |it: Algorithm| stated.key_algorithm.is_none_or(|stated| stated == KeyAlgorithm::from(it));
    by_type.iter().copied().filter(|it| is_for_signatures && is_stated(*it)).collect()
}

/// Returns a time that a token states in seconds since 1970, in milliseconds. Returns `None` if it states none.
fn time_ms(claims: &Claims, claim: &str) -> Result<Option<i64>, String> {
    let Some(value) = claims.get(claim) else { return Ok(None) };
    let seconds = value.as_f64().ok_or_else(|| format!("its claim {claim:?} is not a time"))?;
    Ok(Some((seconds * 1000.0) as i64))
}

/// Returns why a correctly signed token is not valid.
fn describe(error: &ErrorKind) -> String {
    match error {
        ErrorKind::MissingRequiredClaim(claim) => format!("it has no valid claim {claim:?}"),
        ErrorKind::InvalidIssuer => "its issuer is not in security.oauth_issuer".to_owned(),
        ErrorKind::InvalidAudience => "its audience is not in security.oauth_audience".to_owned(),
        _ => "it is malformed".to_owned(),
    }
}
