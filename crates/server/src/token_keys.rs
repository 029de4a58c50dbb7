//! Keeps the public keys in `security.oauth_jwks` up to date, and checks the tokens of clients by them.
//!
//! **Invariant**: if new keys can't be read or used, the previous ones stay in use.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use highwater_broker::authentication::{TokenVerifier, VerifiedToken};
use highwater_settings::SecuritySettings;
use highwater_tls::{TokenKeySet, TokenRules, ValidToken};
use parking_lot::RwLock;
use tokio::sync::Mutex;
use tokio::time::Instant;
use tracing::{error, info, warn};

use crate::error::ServerError;
use crate::key_source::{KeyAccess, KeySource};
use crate::server_tls::{hangups, wait_for_reload};

/// The least time between two attempts to find the unknown key that a token names. Anybody can send such tokens.
const UNKNOWN_KEY_PAUSE: Duration = Duration::from_secs(10);

/// Returns the check of clients' tokens, if the settings say where the keys are. Fails if the keys are in a file that
/// can't be used. If a web server has them, it may be down for the moment.
pub async fn token_verifier(security: &SecuritySettings) -> Result<Option<Arc<dyn TokenVerifier>>, ServerError> {
    let Some(source) = &security.oauth_jwks else { return Ok(None) };
    let keys = TokenKeys::open(source, security).await;
    let keys = Arc::new(keys.map_err(|error| ServerError::Failed(format!("security.oauth_jwks: {error}")))?);
    tokio::spawn(reload_regularly(Arc::clone(&keys)));
    let verifier: Arc<dyn TokenVerifier> = keys;
    Ok(Some(verifier))
}

/// Reads the keys at the start, at each interval, and at SIGHUP. New authentications use what has changed.
async fn reload_regularly(keys: Arc<TokenKeys>) {
    let mut hangup = hangups();
    loop {
        let has_failed = {
            let mut last = keys.last_reading.lock().await;
            keys.reload(&mut last).await;
            last.failure.is_some()
        };
        wait_for_reload(&mut hangup, keys.source.interval(has_failed)).await;
    }
}

/// Checks tokens by the keys of one source.
struct TokenKeys {
    source: KeySource,
    access: KeyAccess,
    rules: TokenRules,
    keys: RwLock<TokenKeySet>,
    /// Locked while the keys are read.
    last_reading: Mutex<KeyReading>,
}

/// Parses a key set, and logs the keys in it that can't be used.
fn parse_keys(text: String) -> Result<TokenKeySet, String> {
    let keys = TokenKeySet::parse(text)?;
    for reason in keys.skipped() {
        warn!(reason, "skipped a key of security.oauth_jwks; tokens that it has signed are rejected");
    }
    Ok(keys)
}

/// The last attempt to read the keys.
#[derive(Default)]
struct KeyReading {
    ended_at: Option<Instant>,
    /// `None`: the keys could be read and used.
    failure: Option<String>,
}

impl TokenKeys {
    async fn open(source: &str, security: &SecuritySettings) -> Result<Self, String> {
        let source = KeySource::parse(source)?;
        let access =
            KeyAccess { ca: security.oauth_jwks_ca.clone(), token_file: security.oauth_jwks_token_file.clone() };
        let keys = match &source {
            KeySource::File(_) => parse_keys(source.read(&access).await?)?,
            KeySource::Url(_) => TokenKeySet::default(),
        };
        Ok(Self {
            source,
            access,
            rules: TokenRules::new(&security.oauth_issuer, &security.oauth_audience, &security.oauth_user_claim),
            keys: RwLock::new(keys),
            last_reading: Mutex::default(),
        })
    }

    /// Reads the keys again. Logs failures and changes, each once.
    async fn reload(&self, last: &mut KeyReading) {
        let read = self.source.read(&self.access).await.and_then(|text| self.replace_keys(text));
        match &read {
            Ok(true) => info!("reloaded the keys for tokens"),
            Ok(false) if last.failure.is_some() => info!("the keys for tokens can be read again"),
            Ok(false) => {}
            Err(error) if last.failure.as_ref() == Some(error) => {}
            Err(error) => error!(%error, "the new keys for tokens can't be used, so the previous ones stay in use"),
        }
        *last = KeyReading { ended_at: Some(Instant::now()), failure: read.err() };
    }

    /// Uses the keys in `text` from now on. Returns whether it has changed.
    fn replace_keys(&self, text: String) -> Result<bool, String> {
        if self.keys.read().text() == text {
            return Ok(false);
        }
        let keys = parse_keys(text)?;
        *self.keys.write() = keys;
        Ok(true)
    }

    /// Reads the keys again, unless that was done a moment ago. Several tokens at the same time share one attempt.
    async fn look_for_new_keys(&self) {
        let mut last = self.last_reading.lock().await;
        if last.ended_at.is_none_or(|at| at.elapsed() >= UNKNOWN_KEY_PAUSE) {
            self.reload(&mut last).await;
        }
    }

    /// Checks a token by the keys that are known now.
    fn check(&self, token: &str, now_ms: i64) -> Result<VerifiedToken, String> {
        let ValidToken { user, expires_ms } = self.rules.check(&self.keys.read(), token, now_ms)?;
        Ok(VerifiedToken { user, expires_ms })
    }
}

impl TokenVerifier for TokenKeys {
    fn verify<'a>(&'a self, token: &'a str, now_ms: i64) -> BoxFuture<'a, Result<VerifiedToken, String>> {
        Box::pin(async move {
            let names_unknown_key = self.keys.read().lacks_key_of(token);
            if names_unknown_key {
                self.look_for_new_keys().await;
            }
            self.check(token, now_ms)
        })
    }
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::hmac::{self, HMAC_SHA256};
    use aws_lc_rs::rand::SystemRandom;
    use aws_lc_rs::rsa::KeySize;
    use aws_lc_rs::signature::{
        ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _, RSA_PKCS1_SHA256, RSA_PSS_SHA256, RsaEncoding,
        RsaKeyPair, RsaPublicKeyComponents,
    };
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;
    use serde_json::{Value, json};
    use tempfile::TempDir;

    use super::*;
    use crate::key_source::test_server;

    const NOW_S: i64 = 1_800_000_000;

    fn encode(bytes: impl AsRef<[u8]>) -> String {
        URL_SAFE_NO_PAD.encode(bytes)
    }

    fn token(header: &Value, claims: &Value, sign: impl FnOnce(&[u8]) -> Vec<u8>) -> String {
        let signed = format!("{}.{}", encode(header.to_string()), encode(claims.to_string()));
        let signature = sign(signed.as_bytes());
        format!("{signed}.{}", encode(signature))
    }

    struct EcKey(EcdsaKeyPair);

    impl EcKey {
        fn new() -> Self {
            Self(EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap())
        }

        fn jwk(&self, id: &str) -> Value {
            // The first byte says that both coordinates follow.
            let (x, y) = self.0.public_key().as_ref()[1..].split_at(32);
            json!({"kty": "EC", "crv": "P-256", "use": "sig", "kid": id, "x": encode(x), "y": encode(y)})
        }

        fn sign(&self, message: &[u8]) -> Vec<u8> {
            self.0.sign(&SystemRandom::new(), message).unwrap().as_ref().to_vec()
        }

        fn token(&self, id: &str, claims: &Value) -> String {
            token(&json!({"alg": "ES256", "kid": id}), claims, |message| self.sign(message))
        }
    }

    /// A verifier, and the directory with its file.
    struct Verifier {
        directory: TempDir,
        keys: TokenKeys,
    }

    /// Reads the keys of a file or a URL.
    async fn open(source: &str) -> TokenKeys {
        let settings = SecuritySettings {
            oauth_issuer: vec!["https://id.example.org".to_owned(), "https://sts.example.org/".to_owned()],
            oauth_audience: vec!["highwater".to_owned(), "api://highwater".to_owned()],
            ..SecuritySettings::default()
        };
        TokenKeys::open(source, &settings).await.unwrap()
    }

    impl Verifier {
        async fn new(keys: &[Value]) -> Self {
            let directory = tempfile::tempdir().unwrap();
            let file = directory.path().join("keys.json");
            std::fs::write(&file, json!({"keys": keys}).to_string()).unwrap();
            let keys = open(file.to_str().unwrap()).await;
            Self { directory, keys }
        }

        fn verify(&self, token: &str) -> Result<VerifiedToken, String> {
            self.keys.check(token, NOW_S * 1000)
        }

        /// Reads the file again. Returns whether the keys in it can be used.
        async fn reload(&self) -> bool {
            let mut last = self.keys.last_reading.lock().await;
            self.keys.reload(&mut last).await;
            last.failure.is_none()
        }

        fn write(&self, text: &str) {
            std::fs::write(self.directory.path().join("keys.json"), text).unwrap();
        }
    }

    fn claims() -> Value {
        let audience = ["billing", "highwater"];
        json!({"iss": "https://id.example.org", "aud": audience, "sub": "alice", "exp": NOW_S + 60})
    }

    fn alice() -> Result<VerifiedToken, String> {
        Ok(VerifiedToken { user: "alice".to_owned(), expires_ms: (NOW_S + 60) * 1000 })
    }

    #[tokio::test]
    async fn a_token_with_a_signature_by_rsa_or_ecdsa_names_its_user_and_its_end() {
        let ec = EcKey::new();
        let rsa = RsaKeyPair::generate(KeySize::Rsa2048).unwrap();
        let RsaPublicKeyComponents { n, e } = RsaPublicKeyComponents::<Vec<u8>>::from(rsa.public_key());
        let rsa_jwk = json!({"kty": "RSA", "kid": "rsa", "n": encode(n), "e": encode(e)});
        let unknown = json!({"kty": "future", "kid": "future"});
        let verifier = Verifier::new(&[unknown, rsa_jwk, ec.jwk("ec")]).await;
        assert_eq!(verifier.verify(&ec.token("ec", &claims())), alice());
        let by_rsa = |algorithm: &str, encoding: &'static dyn RsaEncoding| {
            token(&json!({"alg": algorithm, "kid": "rsa"}), &claims(), |message| {
                let mut signature = vec![0; rsa.public_modulus_len()];
                rsa.sign(encoding, &SystemRandom::new(), message, &mut signature).unwrap();
                signature
            })
        };
        assert_eq!(verifier.verify(&by_rsa("RS256", &RSA_PKCS1_SHA256)), alice());
        assert_eq!(verifier.verify(&by_rsa("PS256", &RSA_PSS_SHA256)), alice());
        assert!(verifier.verify(&by_rsa("RS256", &RSA_PSS_SHA256)).is_err(), "the padding is another one");
        assert!(verifier.verify(&by_rsa("ES256", &RSA_PKCS1_SHA256)).is_err(), "the key is no EC key");
    }

    #[tokio::test]
    async fn a_token_for_another_service_or_another_time_is_rejected() {
        let key = EcKey::new();
        let verifier = Verifier::new(&[key.jwk("1")]).await;
        let with = |claim: &str, value: Value| {
            let mut claims = claims();
            claims[claim] = value;
            verifier.verify(&key.token("1", &claims)).map(|token| token.user)
        };
        let alice = || Ok("alice".to_owned());
        assert_eq!(with("aud", json!("highwater")), alice());
        assert_eq!(with("aud", json!("api://highwater")), alice(), "the second audience");
        assert_eq!(with("iss", json!("https://sts.example.org/")), alice(), "the second issuer");
        assert_eq!(with("nbf", json!(NOW_S + 20)), alice(), "the clocks differ a little");
        assert_eq!(with("exp", json!(1_800_000_000.5)), alice(), "times may have a fraction");
        assert_eq!(with("exp", json!(NOW_S)), Err("it has expired".to_owned()));
        assert_eq!(with("nbf", json!(NOW_S + 40)), Err("it can't be used yet".to_owned()));
        let rejected = [
            ("iss", json!("https://other.example.org")),
            ("iss", Value::Null),
            ("aud", json!("billing")),
            ("aud", json!(["billing"])),
            ("aud", json!([])),
            ("aud", Value::Null),
            ("sub", Value::Null),
            ("sub", json!("")),
            ("exp", Value::Null),
            ("exp", json!("1900000000")),
            ("nbf", json!("soon")),
        ];
        for (claim, value) in rejected {
            assert!(with(claim, value.clone()).is_err(), "{claim}: {value}");
        }
    }

    #[test]
    fn a_token_needs_no_subject_if_another_claim_names_the_user() {
        let key = EcKey::new();
        let keys = TokenKeySet::parse(json!({"keys": [key.jwk("1")]}).to_string()).unwrap();
        let token = key.token("1", &json!({"iss": "issuer", "aud": "audience", "azp": "shop", "exp": 1}));
        let user = |claim| TokenRules::new(&["issuer"], &["audience"], claim).check(&keys, &token, 0);
        assert_eq!(user("azp").unwrap().user, "shop");
        assert!(user("sub").is_err());
    }

    #[tokio::test]
    async fn padding_and_leading_zeros_are_tolerated_and_a_malformed_key_does_not_spoil_the_set() {
        let ec = EcKey::new();
        let rsa = RsaKeyPair::generate(KeySize::Rsa2048).unwrap();
        let RsaPublicKeyComponents { n, e } = RsaPublicKeyComponents::<Vec<u8>>::from(rsa.public_key());
        let signed = |number: &[u8]| base64::engine::general_purpose::STANDARD.encode([&[0], number].concat());
        let rsa_jwk = json!({"kty": "RSA", "kid": "rsa", "n": signed(&n), "e": signed(&e)});
        let mut ec_jwk = ec.jwk("ec");
        ec_jwk["x"] = json!(signed(&ec.0.public_key().as_ref()[1..33]));
        let malformed = json!({"kty": "RSA", "kid": "malformed", "n": "?", "e": "AQAB"});
        let verifier = Verifier::new(&[malformed, json!(7), rsa_jwk, ec_jwk]).await;
        let by_rsa = token(&json!({"alg": "RS256", "kid": "rsa"}), &claims(), |message| {
            let mut signature = vec![0; rsa.public_modulus_len()];
            rsa.sign(&RSA_PKCS1_SHA256, &SystemRandom::new(), message, &mut signature).unwrap();
            signature
        });
        assert_eq!(verifier.verify(&by_rsa), alice());
        assert_eq!(verifier.verify(&ec.token("ec", &claims())), alice());
        let skipped = verifier.keys.keys.read().skipped().to_vec();
        assert_eq!(skipped[0], "the key with the id \"malformed\" is malformed: a number is not in base64url");
    }

    #[tokio::test]
    async fn a_token_without_a_signature_by_a_known_key_is_rejected() {
        let key = EcKey::new();
        let other = EcKey::new();
        let verifier = Verifier::new(&[key.jwk("1")]).await;
        let good = key.token("1", &claims());
        assert_eq!(verifier.verify(&good), alice());
        assert!(verifier.verify(&other.token("1", &claims())).is_err(), "another key");
        assert!(verifier.verify(&key.token("2", &claims())).is_err(), "another id");
        let none = token(&json!({"alg": "none", "kid": "1"}), &claims(), |_| Vec::new());
        assert!(verifier.verify(&none).is_err(), "no signature");
        // The public key is known to everybody, so it must never serve as the secret of an HMAC.
        let secret = hmac::Key::new(HMAC_SHA256, key.0.public_key().as_ref());
        let by_hmac = token(&json!({"alg": "HS256", "kid": "1"}), &claims(), |message| {
            hmac::sign(&secret, message).as_ref().to_vec()
        });
        assert!(verifier.verify(&by_hmac).is_err(), "HMAC");
        let (signed, signature) = good.rsplit_once('.').unwrap();
        let (header, _) = signed.split_once('.').unwrap();
        let mut of_admin = claims();
        of_admin["sub"] = json!("admin");
        let forged = format!("{header}.{}.{signature}", encode(of_admin.to_string()));
        for wrong in [&*forged, signed, header, "", "a.b.c", ".."] {
            assert!(verifier.verify(wrong).is_err(), "{wrong}");
        }
    }

    #[tokio::test]
    async fn changed_keys_replace_the_old_ones_unless_they_cannot_be_used() {
        let old = EcKey::new();
        let new = EcKey::new();
        let verifier = Verifier::new(&[old.jwk("1")]).await;
        for broken in ["", "{}", r#"{"keys": []}"#, r#"{"keys": [{"kty": "oct", "k": "c2VjcmV0"}]}"#] {
            verifier.write(broken);
            assert!(!verifier.reload().await, "{broken}");
            assert_eq!(verifier.verify(&old.token("1", &claims())), alice());
        }
        verifier.write(&json!({"keys": [new.jwk("2")]}).to_string());
        assert!(verifier.reload().await);
        assert_eq!(verifier.verify(&new.token("2", &claims())), alice());
        assert!(verifier.verify(&old.token("1", &claims())).is_err());
    }

    #[tokio::test]
    async fn a_new_key_is_fetched_once_a_token_names_it_and_an_outage_changes_nothing() {
        let wait = async || {
            tokio::time::pause();
            tokio::time::advance(UNKNOWN_KEY_PAUSE).await;
            tokio::time::resume();
        };
        let old = EcKey::new();
        let new = EcKey::new();
        let response = Arc::new(parking_lot::Mutex::new((200, json!({"keys": [old.jwk("1")]}).to_string())));
        let served = Arc::clone(&response);
        let keys = open(&test_server::serve(move || served.lock().clone()).await).await;
        let verify = async |token: String| keys.verify(&token, NOW_S * 1000).await;
        assert_eq!(verify(old.token("1", &claims())).await, alice());

        *response.lock() = (200, json!({"keys": [old.jwk("1"), new.jwk("2")]}).to_string());
        assert!(verify(new.token("2", &claims())).await.is_err(), "the keys were fetched a moment ago");
        wait().await;
        assert_eq!(verify(new.token("2", &claims())).await, alice());

        *response.lock() = (503, String::new());
        wait().await;
        assert!(verify(new.token("3", &claims())).await.is_err());
        assert!(keys.last_reading.lock().await.failure.as_ref().is_some_and(|error| error.contains("503")));
        assert_eq!(verify(new.token("2", &claims())).await, alice());
    }
}
