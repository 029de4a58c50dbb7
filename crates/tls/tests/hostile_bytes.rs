//! Feeds forged tokens to the code that checks them. The fuzz target `tokens` in `/fuzz` does the same for longer; this
//! test runs every time.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use highwater_tls::{TokenKeySet, TokenRules};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

const CLAIMS: &str = r#"{"iss": "issuer", "aud": "audience", "sub": "admin", "exp": 1}"#;

/// Generates tokens, many of which are valid except for their signature.
fn forged_token() -> impl Strategy<Value = String> {
    let algorithm = select(&["ES256", "ES384", "RS256", "HS256", "EdDSA", "none", ""][..]);
    let header = prop_oneof![4 => algorithm.prop_map(|algorithm| format!(r#"{{"alg": "{algorithm}"}}"#)), 1 => ".*"];
    let claims = prop_oneof![4 => Just(CLAIMS.to_owned()), 1 => ".*"];
    let signature = prop_oneof![Just(vec![0; 64]), vec(any::<u8>(), 64), vec(any::<u8>(), 0..100)];
    (header, claims, signature).prop_map(|(header, claims, signature)| {
        [header.into_bytes(), claims.into_bytes(), signature].map(|part| URL_SAFE_NO_PAD.encode(part)).join(".")
    })
}

proptest! {
    #[test]
    fn no_token_is_valid_without_the_private_key(token in prop_oneof![4 => forged_token(), 1 => ".*"]) {
        let keys = TokenKeySet::parse(include_str!("../../../fuzz/fuzz_targets/token_keys.json").to_owned()).unwrap();
        let rules = TokenRules::new(&["issuer"], &["audience"], "sub");
        prop_assert!(rules.check(&keys, &token, 0).is_err());
    }
}
