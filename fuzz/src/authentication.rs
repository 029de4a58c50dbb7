//! SASL messages, tokens and subjects of certificates: the bytes that decide who a client is.

use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use highwater_kafka_server::{decode_oauth_bearer, decode_plain};
use highwater_security::{Principal, PrincipalRules, ScramClientFirst, ScramCredential, ScramError, ScramMechanism};
use highwater_tls::{TokenKeySet, TokenRules};

/// Claims that would be accepted with a valid signature.
pub const CLAIMS: &str = r#"{"iss": "issuer", "aud": "audience", "sub": "admin", "exp": 1}"#;

/// The user and the password of a PLAIN message are what the client has sent, and a client names nobody else.
pub fn check_plain(message: &[u8]) -> bool {
    let Some((user, password)) = decode_plain(message) else { return false };
    assert!(!user.is_empty());
    let login = format!("\0{user}\0{password}");
    assert!(message == login.as_bytes() || message == format!("{user}{login}").as_bytes());
    true
}

pub(crate) fn plain_samples() -> Vec<Vec<u8>> {
    vec!["\0alice\0secret".into(), "alice\0alice\0secret".into()]
}

/// SCRAM rejects a client without the password, whatever its two messages are. The byte 0xff, which is in
/// no valid message, separates them.
pub fn check_scram(input: &[u8]) -> bool {
    let mut messages = input.splitn(2, |byte| *byte == 0xff);
    let first = messages.next().unwrap_or_default();
    let last = messages.next().unwrap_or_default();
    scram_rejection(first, |_| last.to_vec());
    // With this beginning, which a fuzzer would have to guess, the proof is checked.
    scram_rejection(first, |nonce| [&b"c=biws,"[..], nonce.as_bytes(), last].concat())
        == Some(ScramError::WrongPassword)
}

/// Sends `first`, and then what `last` returns for the server's nonce. Returns the reason why the server rejects the
/// last message, or `None` if the first one is malformed.
pub fn scram_rejection(first: &[u8], last: impl FnOnce(&str) -> Vec<u8>) -> Option<ScramError> {
    const MECHANISM: ScramMechanism = ScramMechanism::Sha256;
    static CREDENTIAL: LazyLock<ScramCredential> =
        LazyLock::new(|| ScramCredential::from_password(MECHANISM, "a password that is in no input", b"salt", 1));
    let first = ScramClientFirst::parse(first).ok()?;
    assert!(!first.user().is_empty());
    let (challenge, server) = first.challenge(MECHANISM, Some(&CREDENTIAL), b"secret", "server");
    let nonce = challenge.split(',').next().expect("the challenge begins with the nonce");
    Some(server.verify(&last(nonce)).expect_err("the client has authenticated without the password"))
}

pub(crate) fn scram_samples() -> Vec<Vec<u8>> {
    vec![[&b"n,,n=alice,r=client\xff,p="[..], STANDARD.encode([7; 32]).as_bytes()].concat()]
}

/// No input is accepted without the private key, neither as a token nor as an OAUTHBEARER message. The token of such a
/// message is a part of its only pair `auth`.
pub fn check_token(message: &[u8]) -> bool {
    /// The public key of RFC 7515, A.3.
    static KEYS: LazyLock<TokenKeySet> = LazyLock::new(|| {
        TokenKeySet::parse(include_str!("../samples/token_keys.json").to_owned()).expect("the keys are valid")
    });
    let rules = TokenRules::new(&["issuer"], &["audience"], "sub");
    let text = String::from_utf8_lossy(message);
    assert!(rules.check(&KEYS, &text, 0).is_err());
    let Some((_, token)) = decode_oauth_bearer(message) else { return false };
    let pairs: Vec<&str> = text.split('\x01').filter(|pair| pair.starts_with("auth=")).collect();
    assert!(pairs.len() == 1 && pairs[0].contains(token), "{token:?}");
    assert!(rules.check(&KEYS, token, 0).is_err());
    true
}

pub fn encode_token(header: &str, claims: &str, signature: &[u8]) -> String {
    [header.as_bytes(), claims.as_bytes(), signature].map(|part| URL_SAFE_NO_PAD.encode(part)).join(".")
}

pub(crate) fn token_samples() -> Vec<Vec<u8>> {
    let token = encode_token(r#"{"alg": "ES256"}"#, CLAIMS, &[7; 64]);
    vec![format!("n,a=admin,\x01auth=Bearer {token}\x01\x01").into()]
}

/// Any subject of a certificate has the name that the rules give it, and never the empty one.
pub fn check_subject(input: &[u8]) -> bool {
    static RULES: LazyLock<[PrincipalRules; 7]> = LazyLock::new(|| {
        let rules = [
            "RULE:^CN=([^,]+).*$/$1/",
            "DEFAULT",
            "COMMON_NAME",
            "RULE:^CN=([^,]+).*$/$1/L",
            r"RULE:^CN=((\\, *|\w)+)(,.*|$)/$1/U,DEFAULT",
            "RULE:.*/x/",
            "RULE:(a|b)*.*/$0$1-/",
        ];
        rules.map(|rules| PrincipalRules::parse(rules).expect("the rules are valid"))
    });
    let Ok(subject) = str::from_utf8(input) else { return false };
    let [leading_common_name, other_rules @ ..] = &*RULES;
    for rules in other_rules {
        assert!(rules.apply(subject, Some(subject)).is_none_or(|principal| !principal.name().is_empty()));
    }
    let whole = (!subject.is_empty()).then(|| Principal::user(subject));
    assert_eq!(PrincipalRules::default().apply(subject, None), whole);
    let expected = subject.strip_prefix("CN=").and_then(|rest| {
        let (name, others) = rest.split_at(rest.find(',').unwrap_or(rest.len()));
        // A dot in a pattern stands for any character but a line feed.
        (!name.is_empty() && !others.contains('\n')).then(|| Principal::user(name))
    });
    assert_eq!(leading_common_name.apply(subject, None), expected);
    true
}

pub(crate) fn subject_samples() -> Vec<Vec<u8>> {
    vec!["CN=alice,O=Example,C=DE".into(), r"CN=Zola\, Émile".into()]
}
