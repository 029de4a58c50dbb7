//! Checks that no input is accepted as a credential, neither as a token nor as an OAUTHBEARER message. The key is the
//! public one of RFC 7515, A.3.
#![no_main]

use highwater_kafka::decode_oauth_bearer;
use highwater_tls::{TokenKeySet, TokenRules};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|message: &[u8]| {
    let keys = TokenKeySet::parse(include_str!("token_keys.json").to_owned()).unwrap();
    let rules = TokenRules::new(&["issuer"], &["audience"], "sub");
    if let Some((_, token)) = decode_oauth_bearer(message) {
        assert!(rules.check(&keys, token, 0).is_err());
    }
    assert!(rules.check(&keys, &String::from_utf8_lossy(message), 0).is_err());
});
