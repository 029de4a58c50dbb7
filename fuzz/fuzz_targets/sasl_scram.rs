//! Nobody authenticates by SCRAM without the password, whatever the client's two messages are. The byte 0xff, which is
//! in no valid message, separates them.
#![no_main]

use std::sync::LazyLock;

use highwater_security::{ScramClientFirst, ScramCredential, ScramMechanism};
use libfuzzer_sys::fuzz_target;

const MECHANISM: ScramMechanism = ScramMechanism::Sha256;

static CREDENTIAL: LazyLock<ScramCredential> =
    LazyLock::new(|| ScramCredential::from_password(MECHANISM, "a password that is in no input", b"salt", 1));

/// Sends `first`, and then what `last` makes of the server's nonce.
fn log_in(first: &[u8], last: impl FnOnce(&str) -> Vec<u8>) {
    let Ok(first) = ScramClientFirst::parse(first) else { return };
    let (challenge, server) = first.challenge(MECHANISM, Some(&CREDENTIAL), b"secret", "server");
    let nonce = challenge.split(',').next().expect("the challenge begins with the nonce");
    assert!(server.verify(&last(nonce)).is_err(), "the client has authenticated without the password");
}

fuzz_target!(|data: &[u8]| {
    let mut messages = data.splitn(2, |byte| *byte == 0xff);
    let (first, last) = (messages.next().unwrap_or_default(), messages.next().unwrap_or_default());
    log_in(first, |_| last.to_vec());
    // With this beginning, which a fuzzer would have to guess, the proof is checked.
    log_in(first, |nonce| [&b"c=biws,"[..], nonce.as_bytes(), last].concat());
});
