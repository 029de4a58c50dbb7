//! Feeds arbitrary authentication messages and certificate subjects to the code that decides who a client is. The fuzz
//! targets in `/fuzz` do the same for longer; these tests run every time.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use highwater_security::{
    Principal, PrincipalRules, ScramClientFirst, ScramCredential, ScramError, ScramMechanism, ScramServer,
};
use proptest::prelude::*;
use proptest::sample::select;

const MECHANISM: ScramMechanism = ScramMechanism::Sha256;

/// Takes the common name of a subject that begins with it.
static COMMON_NAME: LazyLock<PrincipalRules> =
    LazyLock::new(|| PrincipalRules::parse("RULE:^CN=([^,]+).*$/$1/").unwrap());

/// Returns the server's nonce, and the server that waits for the client's last message.
fn challenge(first: ScramClientFirst) -> (String, ScramServer) {
    let credential = ScramCredential::from_password(MECHANISM, "a password that is in no input", b"salt", 1);
    let (challenge, server) = first.challenge(MECHANISM, Some(&credential), b"secret", "server");
    (challenge.split(',').next().unwrap().to_owned(), server)
}

/// Generates bytes that are often valid parts of a SCRAM message.
fn message() -> impl Strategy<Value = Vec<u8>> {
    let parts = ["n,", "y,", "p=", ",", "n=", "a=", "r=", "c=biws", ",p=", "=2C", "=3D", "=", "alice", "\0", "é"];
    let part = prop_oneof![
        8 => select(parts.to_vec()).prop_map(|part| part.as_bytes().to_vec()),
        1 => any::<u8>().prop_map(|byte| vec![byte]),
    ];
    proptest::collection::vec(part, 0..12).prop_map(|parts| parts.concat())
}

fn text() -> impl Strategy<Value = String> {
    let character = prop_oneof![select(vec!['C', 'N', '=', ',', '\\', ' ', 'a', 'É', '\n']), any::<char>()];
    proptest::collection::vec(character, 0..30).prop_map(String::from_iter)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4_000))]

    #[test]
    fn no_messages_log_a_client_in_without_the_password(first in message(), last in message()) {
        if let Ok(first) = ScramClientFirst::parse(&first) {
            prop_assert!(!first.user().is_empty());
            prop_assert!(challenge(first).1.verify(&last).is_err());
        }
    }

    #[test]
    fn no_guessed_proof_is_the_right_one(proof in proptest::collection::vec(any::<u8>(), 30..35)) {
        let (nonce, server) = challenge(ScramClientFirst::parse(b"n,,n=alice,r=client").unwrap());
        let last = format!("c=biws,{nonce},p={}", STANDARD.encode(&proof));
        let expected = match proof.len() {
            32 => ScramError::WrongPassword,
            _ => ScramError::Malformed("its proof has a wrong length"),
        };
        prop_assert_eq!(server.verify(last.as_bytes()), Err(expected));
    }

    #[test]
    fn any_subject_of_a_certificate_has_the_name_that_the_rules_give_it(subject in text()) {
        let whole = Some(Principal::user(&subject)).filter(|_| !subject.is_empty());
        prop_assert_eq!(PrincipalRules::default().apply(&subject, None), whole);
        let expected = subject.strip_prefix("CN=").and_then(|rest| {
            let (name, others) = rest.split_at(rest.find(',').unwrap_or(rest.len()));
            // A dot in a pattern stands for any character but a line feed.
            (!name.is_empty() && !others.contains('\n')).then(|| Principal::user(name))
        });
        prop_assert_eq!(COMMON_NAME.apply(&subject, None), expected);
    }
}
