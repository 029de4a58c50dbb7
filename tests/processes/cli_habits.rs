//! The command line, as people use it who know Kafka's tools: their flags, keys from fields, Protobuf, and the errors
//! of a first attempt at a secured cluster.

use std::process::Command;
use std::time::{Duration, Instant};

use highwater_testkit::NodeId;

use crate::cli::{fails, highwater, succeeds};
use crate::common::{BINARY, Fixture, TOPIC, wait_until};
use crate::security::{SUPER_USER, SecureCluster};

fn notes(bootstrap: &str, args: &str, input: &str) -> String {
    String::from_utf8(highwater(bootstrap, args, input).stderr).expect("text")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kafkas_flags_keys_from_fields_and_protobuf_work() {
    let fixture = Fixture::new().await;
    let at = fixture.cluster.bootstrap();
    succeeds("", &format!("topic create --bootstrap-server {at} --topic orders --partitions 3 -r 1"), "");

    let directory = tempfile::tempdir().expect("a directory");
    let schema = r#"syntax = "proto3"; message Order { string customer = 1; int32 total = 2; }"#;
    std::fs::write(directory.path().join("shop.proto"), schema).expect("the directory is writable");
    let proto = format!("--proto {}", directory.path().display());
    let lines = "{\"customer\":\"a\",\"total\":5}\n{\"customer\":\"b\",\"total\":50}\n";
    let produce = format!("produce --topic orders --key-field customer {proto} --value-schema protobuf:Order");
    succeeds(&at, &produce, lines);
    assert!(fails(&at, &produce, "{\"totl\":5}\n", 1).contains("totl"));
    let consume =
        |flags: &str| succeeds(&at, &format!("consume --topic orders --from-beginning --until-end {flags}"), "");
    let named = format!("{proto} --value-format protobuf:Order --search total>9 --format %k/%v/%m");
    assert_eq!(consume(&named), "b/{\"customer\":\"b\",\"total\":50}/total: 50\n");
    assert_eq!(consume("--value-format protobuf --key a"), "{\"1\":\"a\",\"2\":5}\n");

    succeeds(&at, "produce orders --format json", r#"{"value":{"hex":"00000000070e"}}"#);
    let said = notes(&at, "consume orders --until-end --search total=>9", "");
    assert!(said.contains("`total=>9` is searched for as plain text"), "{said}");
    assert!(said.contains("1 record could not be decoded") && said.contains("schema 7"), "{said}");
    assert!(notes(&at, "produce orders --key customer", lines).contains("--key-field customer"));

    assert!(fails(&at, "topic alter orders --replication-factor 4", "", 1).contains("3 broker(s)"));
    for factor in [3, 2] {
        succeeds(&at, &format!("topic alter --topic orders --replication-factor {factor}"), "");
        wait_until("the new number of replicas", || {
            let metadata = fixture.client.metadata();
            let partitions = &metadata.topic("orders").expect("the topic").partitions;
            partitions.iter().all(|it| !it.is_moving() && it.replicas.len() == factor && it.isr.len() == factor)
        })
        .await;
    }
    assert_eq!(consume("--format %o").lines().count(), 5);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_error_names_the_missing_tls_and_one_names_all_missing_permissions() {
    let secure = SecureCluster::start().await;
    let at = format!("127.0.0.1:{}", secure.port(NodeId::broker(1)));
    let began = Instant::now();
    assert!(fails(&at, "topic list --timeout 60", "", 3).contains("requires TLS"));
    assert!(began.elapsed() < Duration::from_secs(30), "the command has waited for its timeout");

    let run_as = |user: &str, args: &str| {
        let own = secure.certificates.of_user(user);
        let mut command = Command::new(BINARY);
        command.args(args.split_whitespace()).args(["--bootstrap", &at, "--tls-ca"]).arg(secure.certificates.ca());
        command.arg("--tls-certificate").arg(own.certificate).arg("--tls-key").arg(own.key);
        let output = command.output().expect("the binary runs");
        if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
    };
    run_as(SUPER_USER, &format!("produce {TOPIC} --value v")).unwrap();
    run_as(SUPER_USER, &format!("acl create --allow User:dave --operation describe --topic {TOPIC} --group dave"))
        .unwrap();
    // Carol may not even describe the topic and the group.
    for user in ["carol", "dave"] {
        let consume = format!("consume {TOPIC} --group {user} --max 1");
        let said = run_as(user, &consume).unwrap_err();
        assert!(said.contains(&format!("needs Read on group {user:?} and Read on topic {TOPIC:?}")), "{said}");
        run_as(SUPER_USER, said.rsplit("highwater ").next().expect("a command")).unwrap();
        run_as(user, &consume).unwrap();
    }
}
