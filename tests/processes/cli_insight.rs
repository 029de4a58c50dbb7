//! The commands that show what is wrong, what has happened and what is busy, as people and scripts use them.

use std::fs::File;
use std::io::Read as _;
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, channel};

use highwater_testkit::NodeId;
use rustix::fs::{Mode, OFlags};
use rustix::process::{Pid, Signal, kill_process};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{LocalModes, tcgetattr};
use serde_json::Value;
use tokio::time::Instant;

use crate::cli::{fails, highwater, json, succeeds};
use crate::common::{BINARY, Fixture, SOON, TOPIC};

/// Runs a command again and again, until it exits with this code. Returns what it has printed then.
fn until_exit_code(at: &str, args: &str, code: i32) -> String {
    let deadline = Instant::now() + SOON;
    loop {
        let output = highwater(at, args, "");
        let said = String::from_utf8(output.stdout).expect("text");
        if output.status.code() == Some(code) {
            return said;
        }
        assert!(Instant::now() < deadline, "highwater {args} never exits with {code}; it says {said}");
    }
}

/// Returns the events of broker 3, oldest first.
fn events_of_broker_3(at: &str) -> Vec<Value> {
    succeeds(at, "events --since 1h --broker 3 --output json", "").lines().map(json).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_broker_makes_the_cluster_unhealthy_and_is_explained_until_it_is_back() {
    let mut fixture = Fixture::new().await;
    let at = fixture.cluster.bootstrap();
    fixture.wait_all_in_sync().await;
    succeeds(&at, "cluster health --wait --timeout 30", "");
    assert_eq!(succeeds(&at, "cluster health", "").lines().count(), 1);
    let explained = json(&succeeds(&at, &format!("explain {TOPIC} --output json"), ""));
    assert!(explained["facts"].as_array().is_some_and(|facts| !facts.is_empty()), "{explained}");

    fixture.kill(NodeId::broker(3));
    let said = until_exit_code(&at, "cluster health", 1);
    assert!(said.contains("What to do: "), "{said}");
    let explained = json(&succeeds(&at, "explain broker 3 --output json", ""));
    let is_named = |finding: &Value| finding["subjects"].as_array().is_some_and(|all| all.contains(&"broker 3".into()));
    assert!(explained["findings"].as_array().is_some_and(|all| all.iter().any(is_named)), "{explained}");
    let gone = events_of_broker_3(&at);
    assert!(gone.iter().any(|event| event["kind"] == "broker_fenced"), "{gone:?}");
    assert!(gone.is_sorted_by_key(|event| event["at"].as_str().map(str::to_owned)), "{gone:?}");

    fixture.start(NodeId::broker(3));
    succeeds(&at, "cluster health --wait --timeout 60", "");
    assert!(events_of_broker_3(&at).len() > gone.len());

    assert!(fails(&at, "explain nowhere", "", 1).contains("nowhere"));
    for wrong in ["explain broker three", "explain two topics", "events --since yesterday", "top --sort colour"] {
        fails(&at, wrong, "", 2);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sizes_and_rates_are_printed_once_without_a_terminal_and_a_bundle_has_all_of_it() {
    let fixture = Fixture::new().await;
    let at = fixture.cluster.bootstrap();
    succeeds(&at, &format!("produce {TOPIC}"), "a\nb\nc\n");
    let top = json(&succeeds(&at, "top --output json", ""));
    assert_eq!(top["brokers"].as_array().map(Vec::len), Some(3), "{top}");
    let topics = top["topics"].as_array().expect("a list");
    let topic = topics.iter().find(|topic| topic["topic"] == TOPIC).unwrap_or_else(|| panic!("no {TOPIC} in {top}"));
    assert!(topic["size_bytes"].as_u64() > Some(0), "{topic}");
    let text = succeeds(&at, "top --sort name", "");
    assert!(text.contains("BROKER") && text.contains(TOPIC) && !text.contains('\x1b'), "{text}");
    let listed = json(&succeeds(&at, "topic list --output json", ""));
    assert_eq!(listed[0]["size_bytes"], topic["size_bytes"], "{listed}");

    let directory = tempfile::tempdir().expect("a temporary directory");
    let bundle = format!("debug bundle --output {}", directory.path().join("bundle.tar.gz").display());
    // The nodes of this cluster serve no metrics.
    let said = succeeds(&at, &format!("{bundle} --metrics 127.0.0.1:1"), "");
    for file in ["cluster", "findings", "events", "activity", "topics", "groups"] {
        assert!(said.contains(&format!("\n{file}.json ")), "{file} in {said}");
    }
    assert!(said.contains("Missing:\n  metrics/127.0.0.1_1.txt"), "{said}");
    assert!(fails(&at, &bundle, "", 1).contains("bundle.tar.gz"), "it is not overwritten");
}

/// Waits until `heard` contains `text`.
fn hear(said: &Receiver<String>, heard: &mut String, text: &str) {
    while !heard.contains(text) {
        heard.push_str(&said.recv_timeout(SOON).unwrap_or_else(|_| panic!("no {text:?} in {heard:?}")));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ctrl_c_ends_the_live_view_with_exit_code_0_and_gives_the_terminal_back() {
    let fixture = Fixture::new().await;
    let keyboard = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).expect("a pseudoterminal");
    grantpt(&keyboard).expect("the terminal is granted");
    unlockpt(&keyboard).expect("the terminal is unlocked");
    let name = ptsname(&keyboard, Vec::<u8>::new()).expect("the terminal has a name");
    let terminal = rustix::fs::open(name, OFlags::RDWR | OFlags::NOCTTY, Mode::empty()).expect("the terminal opens");
    // macOS sets PENDIN by itself when a terminal returns to canonical mode.
    let modes = || tcgetattr(&terminal).expect("the terminal has modes").local_modes - LocalModes::PENDIN;
    let before = modes();
    let mut top = Command::new(BINARY)
        .args(["top", "--bootstrap", &fixture.cluster.bootstrap()])
        .env("TERM", "xterm")
        .stdin(Stdio::from(terminal.try_clone().expect("a free descriptor")))
        .stdout(Stdio::from(terminal.try_clone().expect("a free descriptor")))
        .spawn()
        .expect("the binary runs");
    let (heard_in, said) = channel();
    let mut screen = File::from(keyboard);
    std::thread::spawn(move || {
        let mut bytes = [0; 4096];
        while let Ok(count @ 1..) = screen.read(&mut bytes) {
            let _ = heard_in.send(String::from_utf8_lossy(&bytes[..count]).into_owned());
        }
    });
    let mut heard = String::new();
    hear(&said, &mut heard, TOPIC);
    assert_ne!(modes(), before, "a key needs no line end");
    let id = Pid::from_raw(top.id().cast_signed()).expect("a process id");
    kill_process(id, Signal::INT).expect("`top` runs");
    hear(&said, &mut heard, "\x1b[?1049l");
    assert_eq!(top.wait().expect("`top` exits").code(), Some(0));
    assert_eq!(modes(), before);
}
