//! Makes each situation that `highwater explain` recognises, and checks what it says. The tests run the commands that
//! findings suggest, and check that they help.

mod brokers;
mod groups;
mod rejections;
mod settings;

use std::time::Duration;

use highwater_client::{Client, ProducerConfig, ProducerRecord};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::cli::{highwater, json, succeeds};
use crate::common::SOON;

/// The time between two looks at the cluster.
const PAUSE: Duration = Duration::from_millis(50);

/// Waits until `highwater explain` prints findings for which `is_so` holds. Returns them.
async fn until(at: &str, what: &str, is_so: impl Fn(&[Value]) -> bool) -> Vec<Value> {
    let deadline = Instant::now() + SOON;
    loop {
        let output = highwater(at, "explain --output json", "");
        // A broker that has just started may not know the cluster yet.
        let mut findings = Vec::new();
        if output.status.success() {
            let explained = json(&String::from_utf8(output.stdout).expect("text"));
            findings = explained["findings"].as_array().expect("a list").clone();
            if is_so(&findings) {
                return findings;
            }
        }
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(Instant::now() < deadline, "{what} did not come about within {SOON:?}: {findings:#?} {said}");
        sleep(PAUSE).await;
    }
}

/// Waits for a finding that has this code and contains each of the texts, and returns it. A cluster passes through
/// several states after a fault, so the first finding with the code may describe an earlier one.
async fn until_found(at: &str, code: &str, texts: &[&str]) -> Value {
    let is_it = |value: &Value| value["code"] == code && texts.iter().all(|text| value.to_string().contains(text));
    let findings = until(at, &format!("{code} with {texts:?}"), |all| all.iter().any(is_it)).await;
    findings.into_iter().find(is_it).expect("the finding exists")
}

/// Waits until there is no finding with this code.
async fn until_over(at: &str, code: &str) {
    until(at, &format!("the end of {code}"), |all| all.iter().all(|finding| finding["code"] != code)).await;
}

/// Waits until the cluster is healthy, as scripts do.
fn until_healthy(at: &str) {
    succeeds(at, "cluster health --wait --timeout 30", "");
}

/// Fails if the finding does not contain each of these texts.
fn assert_says(finding: &Value, texts: &[&str]) {
    let all = finding.to_string();
    for text in texts {
        assert!(all.contains(text), "no {text:?} in {all}");
    }
}

/// Runs one of the commands that a finding suggests. Returns what it prints.
fn follow(at: &str, finding: &Value, command: usize) -> String {
    let command = finding["commands"][command].as_str().unwrap_or_else(|| panic!("no such command in {finding}"));
    succeeds(at, command.strip_prefix("highwater ").expect("a command of this program"), "")
}

/// Writes records of this size to a topic, and waits until they are committed.
async fn write(client: &Client, topic: &str, records: usize, bytes: usize) {
    let producer = client.producer(ProducerConfig::default()).expect("the defaults are valid");
    for _ in 0..records {
        let delivery = producer.send(ProducerRecord::new(topic).value(vec![b'x'; bytes])).await;
        // The flush reports failures.
        drop(delivery.unwrap_or_else(|error| panic!("{error}")));
    }
    producer.flush().await.unwrap_or_else(|error| panic!("{error}"));
}
