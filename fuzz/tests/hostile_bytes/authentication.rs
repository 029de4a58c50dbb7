//! SASL messages, tokens and subjects of certificates.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use highwater_fuzz::authentication::{
    CLAIMS, check_plain, check_scram, check_subject, check_token, encode_token, scram_rejection,
};
use highwater_security::ScramError;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

/// Generates a part of a message of the mechanism PLAIN, which NULs separate.
fn plain_part() -> impl Strategy<Value = Vec<u8>> {
    let known = select(vec![&b"\0"[..], b"\0", b"alice", b"bob"]);
    prop_oneof![8 => known.prop_map(<[u8]>::to_vec), 1 => any::<u8>().prop_map(|byte| vec![byte])]
}

/// Generates bytes that are often valid parts of a SCRAM message.
fn scram_message() -> impl Strategy<Value = Vec<u8>> {
    let parts = ["n,", "y,", "p=", ",", "n=", "a=", "r=", "c=biws", ",p=", "=2C", "=3D", "=", "alice", "\0", "é"];
    let part = prop_oneof![
        8 => select(parts.to_vec()).prop_map(|part| part.as_bytes().to_vec()),
        1 => any::<u8>().prop_map(|byte| vec![byte]),
    ];
    vec(part, 0..12).prop_map(|parts| parts.concat())
}

fn text() -> impl Strategy<Value = String> {
    let character = prop_oneof![select(vec!['C', 'N', '=', ',', '\\', ' ', 'a', 'É', '\n']), any::<char>()];
    vec(character, 0..30).prop_map(String::from_iter)
}

/// Generates tokens, many of which are valid except for their signature.
fn forged_token() -> impl Strategy<Value = String> {
    let algorithm = select(&["ES256", "ES384", "RS256", "HS256", "EdDSA", "none", ""][..]);
    let header = prop_oneof![4 => algorithm.prop_map(|algorithm| format!(r#"{{"alg": "{algorithm}"}}"#)), 1 => ".*"];
    let claims = prop_oneof![4 => Just(CLAIMS.to_owned()), 1 => ".*"];
    let signature = prop_oneof![Just(vec![0; 64]), vec(any::<u8>(), 64), vec(any::<u8>(), 0..100)];
    (header, claims, signature).prop_map(|(header, claims, signature)| encode_token(&header, &claims, &signature))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4_000))]

    #[test]
    fn a_plain_message_names_one_user_and_nobody_else(parts in vec(plain_part(), 0..8)) {
        check_plain(&parts.concat());
    }

    #[test]
    fn no_messages_authenticate_a_client_without_the_password(first in scram_message(), last in scram_message()) {
        check_scram(&[first, vec![0xff], last].concat());
    }

    #[test]
    fn no_guessed_proof_is_the_right_one(proof in vec(any::<u8>(), 30..35)) {
        let last = |nonce: &str| format!("c=biws,{nonce},p={}", STANDARD.encode(&proof)).into_bytes();
        let expected = match proof.len() {
            32 => ScramError::WrongPassword,
            _ => ScramError::Malformed("its proof has a wrong length"),
        };
        prop_assert_eq!(scram_rejection(b"n,,n=alice,r=client", last), Some(expected));
    }

    #[test]
    fn any_subject_of_a_certificate_has_the_name_that_the_rules_give_it(subject in text()) {
        check_subject(subject.as_bytes());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    #[test]
    fn the_token_of_an_oauthbearer_message_is_a_part_of_its_only_pair_auth(
        message in "([ny],(a=[a=2C3D,é]{0,5})?,)?(\x01|auth=|auth=Bearer |[a. é]){0,8}",
    ) {
        check_token(message.as_bytes());
    }

    #[test]
    fn no_token_is_valid_without_the_private_key(token in prop_oneof![4 => forged_token(), 1 => ".*"]) {
        check_token(token.as_bytes());
    }
}
