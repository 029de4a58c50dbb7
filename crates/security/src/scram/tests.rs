use super::*;

const SECRET: &[u8] = b"the same on all brokers";

/// The messages that authenticate as `user` with the password `pencil`.
struct Example {
    mechanism: ScramMechanism,
    salt: &'static str,
    server_nonce: &'static str,
    server_first: &'static str,
    client_final: &'static str,
    server_final: &'static str,
}

const CLIENT_NONCE: &str = "rOprNGfwEbeRWgbNEkqO";

/// The example of RFC 7677.
const SHA_256: Example = Example {
    mechanism: ScramMechanism::Sha256,
    salt: "W22ZaJ0SNY7soEsUEjb6gQ==",
    server_nonce: "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0",
    server_first: "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096",
    client_final: "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
                   p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=",
    server_final: "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=",
};

/// The RFCs have no example for SHA-512. This one was computed with Python's `hashlib` and `hmac`.
const SHA_512: Example = Example {
    mechanism: ScramMechanism::Sha512,
    salt: "Yin2FuHTt/M0kJWb0t9OI32n2VmOGi3m+JfjOvuDF88=",
    server_nonce: "02431b08-2f89-4bad-a4e6-80c0564ec865",
    server_first: "r=rOprNGfwEbeRWgbNEkqO02431b08-2f89-4bad-a4e6-80c0564ec865,\
                   s=Yin2FuHTt/M0kJWb0t9OI32n2VmOGi3m+JfjOvuDF88=,i=4096",
    client_final: "c=biws,r=rOprNGfwEbeRWgbNEkqO02431b08-2f89-4bad-a4e6-80c0564ec865,\
                   p=Hc5yec3NmCD7t+kFRw4/3yD6/F3SQHc7AVYschRja+Bc3sbdjlA0eH1OjJc0DD4ghn1tnXN5/Wr6qm9xmaHt4A==",
    server_final: "v=BQuhnKHqYDwQWS5jAw4sZed+C9KFUALsbrq81bB0mh+bcUUbbMPNNmBIupnS2AmyyDnG5CTBQtkjJ9kyY4kzmw==",
};

fn pencil(example: &Example) -> ScramCredential {
    ScramCredential::from_password(example.mechanism, "pencil", &from_base64(example.salt).unwrap(), 4096)
}

/// Returns the server that waits for the last message of an example.
fn challenged(example: &Example, client_first: &str) -> ScramServer {
    let first = ScramClientFirst::parse(client_first.as_bytes()).unwrap();
    first.challenge(example.mechanism, Some(&pencil(example)), SECRET, example.server_nonce).1
}

#[test]
fn the_messages_are_those_of_the_rfc() {
    for example in [SHA_256, SHA_512] {
        let (client_first, client) = ScramClient::start(example.mechanism, "user", "pencil", CLIENT_NONCE);
        assert_eq!(client_first, "n,,n=user,r=rOprNGfwEbeRWgbNEkqO");
        let first = ScramClientFirst::parse(client_first.as_bytes()).unwrap();
        assert_eq!(first.user(), "user");
        let (server_first, server) =
            first.challenge(example.mechanism, Some(&pencil(&example)), SECRET, example.server_nonce);
        assert_eq!(server_first, example.server_first);
        let (client_final, client) = client.respond(server_first.as_bytes()).unwrap();
        assert_eq!(client_final, example.client_final);
        assert_eq!(server.verify(client_final.as_bytes()).as_deref(), Ok(example.server_final));
        assert_eq!(client.verify(example.server_final.as_bytes()), Ok(()));
    }
}

#[test]
fn the_last_message_must_repeat_the_whole_nonce_and_the_header() {
    let first = "n,,n=user,r=rOprNGfwEbeRWgbNEkqO";
    let verify = |message: &str| challenged(&SHA_256, first).verify(message.as_bytes());
    let valid = SHA_256.client_final;
    assert!(verify(valid).is_ok());
    for (part, other) in [("rOprNGfwEbeRWgbNEkqO%", "%"), ("$k0,p", "$k,p"), ("r=rOpr", "r=xxrOpr"), ("biws", "eSws")] {
        assert_eq!(verify(&valid.replace(part, other)), Err(ScramError::OtherLogin), "{other}");
    }
    // The same proof for another first message is worth nothing.
    let other = challenged(&SHA_256, "n,,n=other,r=rOprNGfwEbeRWgbNEkqO");
    assert_eq!(other.verify(valid.as_bytes()), Err(ScramError::WrongPassword));
}

#[test]
fn unknown_users_get_an_ordinary_challenge_and_fail_like_a_wrong_password() {
    let mechanism = ScramMechanism::Sha256;
    let login = |user: &str, credential: Option<&ScramCredential>| {
        let (message, client) = ScramClient::start(mechanism, user, "wrong", CLIENT_NONCE);
        let first = ScramClientFirst::parse(message.as_bytes()).unwrap();
        let (challenge, server) = first.challenge(mechanism, credential, SECRET, "nonce");
        let (message, _) = client.respond(challenge.as_bytes()).unwrap_or_else(|error| panic!("{error}"));
        (challenge, server.verify(message.as_bytes()))
    };
    let salt = [7; SCRAM_SALT_BYTES];
    let known = ScramCredential::from_password(mechanism, "pencil", &salt, SCRAM_ITERATIONS_DEFAULT);
    let (known_challenge, test_vector) = login("alice", Some(&known));
    let (challenge, response) = login("mallory", None);
    assert_eq!(response, Err(ScramError::WrongPassword));
    assert_eq!(response, test_vector);
    assert_eq!(challenge.len(), known_challenge.len());
    // The salt stays the same, as that of an existing user does, and each name has its own.
    assert_eq!(login("mallory", None).0, challenge);
    assert_ne!(login("trudy", None).0, challenge);
}

#[test]
fn a_client_can_act_only_as_the_user_that_it_logs_in_as() {
    let parse = |message: &str| ScramClientFirst::parse(message.as_bytes()).map(|first| first.user().to_owned());
    assert_eq!(parse("n,a=alice,n=alice,r=x").as_deref(), Ok("alice"));
    assert_eq!(parse("n,a=admin,n=alice,r=x"), Err(ScramError::OtherUser));
    assert_eq!(parse("n,,n=alice,r=x,tokenauth=true"), Err(ScramError::DelegationToken));
    assert_eq!(parse("p=tls-unique,,n=alice,r=x"), Err(ScramError::ChannelBinding));
    // Unknown extensions are ignored.
    assert_eq!(parse("y,,n=alice,r=x,z=1").as_deref(), Ok("alice"));
}

#[test]
fn names_can_have_commas_and_equals_signs() {
    let (message, _) = ScramClient::start(ScramMechanism::Sha256, "CN=a,O=b=2C", "", "x");
    assert_eq!(message, "n,,n=CN=3Da=2CO=3Db=3D2C,r=x");
    assert_eq!(ScramClientFirst::parse(message.as_bytes()).unwrap().user(), "CN=a,O=b=2C");
}

#[test]
fn malformed_messages_are_rejected() {
    for message in [
        "",
        "n",
        "n,",
        "n,,",
        "x,,n=a,r=x",
        "n,,n=,r=x",
        "n,,n=a",
        "n,,n=a,r=",
        "n,,r=x,n=a",
        "n,,m=1,n=a,r=x",
        "n,,n=a=b,r=x",
        "n,,n=a=2c,r=x",
        "n,,n=a,r=x,",
        "n,,n=a,r=x,1=2",
        "n,b=a,n=a,r=x",
        "n,a=,n=a,r=x",
        "n,,n=a\0,r=x",
        "n,,n=a,r=x y",
    ] {
        let rejected = ScramClientFirst::parse(message.as_bytes());
        assert!(matches!(rejected, Err(ScramError::Malformed(_))), "{message:?}: {rejected:?}");
    }
    assert!(ScramClientFirst::parse(b"n,,n=\xff,r=x").is_err());
    for message in ["", "c=biws", "c=biws,r=x", "c=biws,r=x,p=?", "r=x,c=biws,p=AAAA", "c=biws,p=AAAA", ",p="] {
        let rejected = challenged(&SHA_256, "n,,n=user,r=x").verify(message.as_bytes());
        assert!(matches!(rejected, Err(ScramError::Malformed(_))), "{message:?}: {rejected:?}");
    }
    let short = SHA_256.client_final.replace("dHzb", "");
    let rejected = challenged(&SHA_256, "n,,n=user,r=rOprNGfwEbeRWgbNEkqO").verify(short.as_bytes());
    assert_eq!(rejected, Err(ScramError::Malformed("its proof has a wrong length")));
}

#[test]
fn a_client_recognises_an_impostor() {
    let respond = |message: &str| {
        let (_, client) = ScramClient::start(ScramMechanism::Sha256, "user", "pencil", CLIENT_NONCE);
        client.respond(message.as_bytes())
    };
    let error = |message: &str| respond(message).err();
    assert_eq!(error("r=other,s=AAAA,i=4096"), Some(ScramClientError::OtherLogin));
    assert_eq!(error(&format!("r={CLIENT_NONCE},s=AAAA,i=4096")), Some(ScramClientError::OtherLogin));
    assert_eq!(error(&format!("r={CLIENT_NONCE}x,s=AAAA,i=1")), Some(ScramClientError::Iterations(1)));
    assert!(matches!(error("e=other-error"), Some(ScramClientError::Malformed(_))));
    let verify = |message: &str| respond(SHA_256.server_first).map(|(_, client)| client.verify(message.as_bytes()));
    assert_eq!(verify("v=AAAA"), Ok(Err(ScramClientError::WrongServer)));
    assert_eq!(verify("e=invalid-proof"), Ok(Err(ScramClientError::Rejected("invalid-proof".to_owned()))));
}

#[test]
fn a_password_can_be_checked_directly_and_a_salted_one_stored() {
    for example in [SHA_256, SHA_512] {
        let credential = pencil(&example);
        assert!(credential.verify_password(example.mechanism, "pencil"));
        assert!(!credential.verify_password(example.mechanism, "Pencil"));
        let salted = example.mechanism.salt_password("pencil", &credential.salt, 4096);
        let stored = ScramCredential::from_salted_password(example.mechanism, &salted, &credential.salt, 4096);
        assert_eq!(stored, credential);
        assert!(
            !ScramCredential::of_unknown_user(example.mechanism, SECRET, "x").verify_password(example.mechanism, "")
        );
    }
}

#[test]
fn a_credential_is_stored_as_base64_and_never_shown() {
    let credential = pencil(&SHA_256);
    let json = serde_json::to_value(&credential).unwrap();
    assert_eq!(json["salt"], SHA_256.salt);
    assert_eq!(json["stored_key"], "WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=");
    assert_eq!(json["server_key"], "wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU=");
    assert_eq!(serde_json::from_value::<ScramCredential>(json).unwrap(), credential);
    assert_eq!(format!("{credential:?}"), "ScramCredential { iterations: 4096, .. }");
}

#[test]
fn mechanisms_have_the_names_and_numbers_of_kafka() {
    for (mechanism, name, code) in
        [(ScramMechanism::Sha256, "SCRAM-SHA-256", 1), (ScramMechanism::Sha512, "SCRAM-SHA-512", 2)]
    {
        assert_eq!((mechanism.to_string().as_str(), mechanism.code()), (name, code));
        assert_eq!((name.parse(), ScramMechanism::from_code(code)), (Ok(mechanism), Ok(mechanism)));
        assert_eq!(serde_json::to_value(mechanism).unwrap(), name);
    }
    assert!(ScramMechanism::from_code(0).is_err() && "SCRAM-SHA-1".parse::<ScramMechanism>().is_err());
}

#[test]
fn librdkafka_before_2_6_1_can_log_in_though_it_repeats_its_nonce() {
    let (client_first, client) = ScramClient::start(ScramMechanism::Sha256, "user", "pencil", CLIENT_NONCE);
    let mut server = challenged(&SHA_256, &client_first);
    let (client_final, _) = client.respond(SHA_256.server_first.as_bytes()).unwrap();
    let (unsigned, _) = client_final.rsplit_once(",p=").unwrap();
    let unsigned = unsigned.replace("r=", &format!("r={CLIENT_NONCE}"));
    let mechanism = SHA_256.mechanism;
    let salted = mechanism.salt_password("pencil", &from_base64(SHA_256.salt).unwrap(), 4096);
    let client_key = mechanism.hmac(&salted, b"Client Key");
    let signed = format!("{},{unsigned}", server.messages);
    let proof = xor(&client_key, &mechanism.hmac(&mechanism.hash(&client_key), signed.as_bytes())).unwrap();
    let message = format!("{unsigned},p={}", base64(&proof));
    assert!(server.verify(message.as_bytes()).is_ok());
    // The client's part alone would fit any authentication exchange.
    server = challenged(&SHA_256, &client_first);
    assert_eq!(server.verify(format!("c=biws,r={CLIENT_NONCE},p=AAAA").as_bytes()), Err(ScramError::OtherLogin));
}
