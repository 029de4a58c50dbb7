//! The command line, as scripts use it.

use std::io::{BufRead as _, BufReader, Read, Write as _};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use highwater_client::ControllerId;
use highwater_testkit::NodeId;
use serde_json::Value;

use crate::common::{BINARY, Fixture, SOON, TOPIC, is_running, wait_until};

/// Runs `highwater` with the words of `args` as its arguments, and `input` as its standard input.
pub fn highwater(bootstrap: &str, args: &str, input: &str) -> Output {
    let mut child = Command::new(BINARY)
        .args(args.split_whitespace())
        .env("HIGHWATER_BOOTSTRAP", bootstrap)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary runs");
    // The command may end without reading its input. Its exit code shows whether that was right.
    let _ = child.stdin.take().expect("stdin is piped").write_all(input.as_bytes());
    child.wait_with_output().expect("the binary ends")
}

pub fn succeeds(bootstrap: &str, args: &str, input: &str) -> String {
    let output = highwater(bootstrap, args, input);
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(0), "highwater {args}: {said}");
    String::from_utf8(output.stdout).expect("text")
}

pub fn fails(bootstrap: &str, args: &str, input: &str, code: i32) -> String {
    let output = highwater(bootstrap, args, input);
    let said = String::from_utf8(output.stderr).expect("text");
    assert_eq!(output.status.code(), Some(code), "highwater {args}: {said}");
    assert!(said.lines().any(|line| line.starts_with("error: ")), "highwater {args}: {said}");
    said
}

pub fn json(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error} in {text}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_command_does_what_it_says_and_exits_as_documented() {
    let fixture = Fixture::new().await;
    let at = fixture.cluster.bootstrap();

    // Topics.
    succeeds(&at, "topic create orders -p 4 -r 3 --config retention.ms=3600000", "");
    assert!(fails(&at, "topic create orders -p 4 -r 3", "", 1).contains("orders"));
    succeeds(&at, "topic create orders -p 4 -r 3 --if-not-exists", "");
    assert!(fails(&at, "topic create many -p 1 -r 9", "", 1).contains('9'));
    assert!(fails(&at, "topic create bad/name -p 1 -r 3", "", 1).contains("bad/name"));
    assert!(fails(&at, "topic create x -p 1 -r 3 --config nonsense=1", "", 1).contains("nonsense"));
    fails(&at, "topic create x -p 0", "", 2);
    let topics = json(&succeeds(&at, "topic list -o json", ""));
    assert!(topics.as_array().is_some_and(|all| all.iter().any(|it| it["name"] == "orders")), "{topics}");
    assert!(succeeds(&at, "topic list", "").contains("retention.ms=3600000"));

    // Passwords cross the network only with encryption. Nobody has this address (RFC 5737).
    assert!(fails("192.0.2.1:9092", "topic list --user alice", "", 2).contains("--tls-ca"));

    // Records are written and read.
    let lines: String = (0..100).map(|n| format!("k{}:v{n}\n", n % 10)).collect();
    assert!(succeeds(&at, "produce orders -k : -H source=test -z lz4", &lines).contains("100 record(s)"));
    let all = succeeds(&at, "consume orders --until-end --format json", "");
    let all: Vec<Value> = all.lines().map(json).collect();
    assert_eq!(all.len(), 100);
    assert!(all.iter().all(|it| it["headers"][0] == serde_json::json!({"name": "source", "value": "test"})));
    let report = succeeds(&at, "produce orders --partition 2 --report", "a\nb\n");
    let offsets: Vec<i64> =
        report.lines().map(|line| line.split('\t').nth(1).expect("an offset").parse().unwrap()).collect();
    assert!(report.lines().all(|line| line.starts_with("2\t")) && offsets[1] == offsets[0] + 1, "{report}");
    let from = format!("consume orders --partition 2 --from offset:{} --max 2", offsets[0]);
    assert_eq!(succeeds(&at, &from, ""), "a\nb\n");
    assert!(succeeds(&at, "consume orders --from timestamp:2013-01-01T00:00:00Z --max 1", "").starts_with(['a', 'v']));
    assert!(fails(&at, "produce orders --partition 99", "x\n", 1).contains("99"));
    assert!(fails(&at, "produce nowhere", "x\n", 1).contains("topic list"));
    assert!(fails(&at, "consume nowhere --max 1", "", 1).contains("nowhere"));
    assert!(fails(&at, "produce orders -k :", "no key here\n", 1).contains("line 1"));
    assert!(fails(&at, "consume orders --partition 2 --from offset:99999 --max 1", "", 1).contains("99999"));

    // Topics and the cluster are described, and topics are changed.
    let described = json(&succeeds(&at, "topic describe orders -o json", ""));
    let ends: i64 =
        described["partitions"].as_array().unwrap().iter().map(|it| it["high_watermark"].as_i64().unwrap()).sum();
    assert_eq!(ends, 102, "{described}");
    assert!(succeeds(&at, "topic describe orders", "").contains("min.insync.replicas"));
    succeeds(&at, "topic alter orders --set retention.ms=60000 --partitions 5", "");
    let described = json(&succeeds(&at, "topic describe orders -o json", ""));
    assert_eq!(described["partitions"].as_array().map(Vec::len), Some(5));
    succeeds(&at, "topic alter orders --unset retention.ms", "");
    let start = succeeds(&at, &format!("topic delete-records orders --partition 2 --before {}", offsets[1]), "");
    assert!(start.contains(&offsets[1].to_string()), "{start}");
    assert_eq!(succeeds(&at, "consume orders --partition 2 --until-end", "").lines().next(), Some("b"));
    let cluster = json(&succeeds(&at, "cluster describe -o json", ""));
    assert_eq!(cluster["brokers"].as_array().map(Vec::len), Some(3), "{cluster}");
    assert_eq!(cluster["controllers"].as_array().map(Vec::len), Some(3), "{cluster}");
    let described = succeeds(&at, "cluster describe", "");
    assert!(described.contains("online") && described.contains("iB of "), "{described}");
    assert_eq!((&cluster["problems"], &cluster["brokers"][0]["state"]), (&serde_json::json!([]), &"online".into()));

    // A group that has committed nothing beyond the first record, and a group that does not exist.
    succeeds(&at, "group reset-offsets billing orders --to beginning --partition 2", "");
    let groups = json(&succeeds(&at, "group list -o json", ""));
    assert_eq!((&groups[0]["group"], groups[0]["lag"].as_u64() > Some(0)), (&"billing".into(), true), "{groups}");
    let group = json(&succeeds(&at, "group describe billing -o json", ""));
    assert_eq!((&group["lag"], &group["partitions"][0]["lag"]), (&groups[0]["lag"], &groups[0]["lag"]), "{group}");
    assert!(succeeds(&at, "group describe billing", "").contains(" s ago"));
    assert!(fails(&at, "group describe nobody", "", 1).contains("nobody"));

    // The files of a broker.
    let leader = fixture.leader(0);
    let writers = fixture.start_writers();
    fixture.wait_acknowledged(50).await;
    writers.stop().await;
    let node = fixture.cluster.node(crate::common::broker(leader)).expect("the node exists");
    let data = node.data_dir().display().to_string();
    let dumped = succeeds(&at, &format!("log dump {data} -o json --records"), "");
    let kinds: Vec<String> =
        dumped.lines().map(|line| json(line)["kind"].as_str().unwrap_or_default().to_owned()).collect();
    for kind in ["partition", "segment", "batch", "record"] {
        assert!(kinds.iter().any(|other| other == kind), "no {kind} in {dumped}");
    }
    assert!(succeeds(&at, &format!("log dump {data}"), "").contains("offsets 0 to"));
    assert!(succeeds(&at, &format!("log dump {data}/journal"), "").contains("has records of"));
    assert!(fails(&at, "log dump /nowhere", "", 1).contains("/nowhere"));

    succeeds(&at, "topic delete orders", "");
    assert!(fails(&at, "topic delete orders", "", 1).contains("orders"));
    succeeds(&at, "topic delete orders --if-exists", "");
    assert!(!succeeds(&at, "topic list", "").contains("orders"));
    assert!(succeeds(&at, "topic list", "").contains(TOPIC));
}

/// Describes the cluster until the description is as expected.
async fn described_until(at: &str, what: &str, is_expected: impl Fn(&Value) -> bool) {
    let deadline = tokio::time::Instant::now() + SOON;
    loop {
        let cluster = json(&succeeds(at, "cluster describe -o json", ""));
        if is_expected(&cluster) {
            return;
        }
        assert!(tokio::time::Instant::now() < deadline, "{what} is not told: {cluster}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_describe_shows_which_nodes_are_gone_and_a_lost_quorum() {
    let mut fixture = Fixture::new().await;
    let at = fixture.cluster.bootstrap();
    fixture.wait_all_in_sync().await;
    fixture.cluster.stop(NodeId::broker(3), SOON).await.unwrap_or_else(|error| panic!("{error}"));
    fixture.kill(NodeId::broker(2));
    described_until(&at, "who is gone", |cluster| {
        let state = |index: usize| cluster["brokers"][index]["state"].as_str().unwrap_or_default();
        [state(0), state(1), state(2)] == ["online", "unreachable", "stopped cleanly"]
            && cluster["brokers"][2]["state_seconds"].is_u64()
    })
    .await;
    [1, 2].into_iter().for_each(|id| fixture.kill(NodeId::Controller(ControllerId::new(id))));
    described_until(&at, "the lost quorum", |cluster| {
        let first = cluster["problems"][0].as_str().unwrap_or_default();
        first.contains("controller")
            && cluster["controllers"][0]["state"] == "unreachable"
            && cluster["controllers"][2]["state"] == "running"
    })
    .await;
    let said = fails(&at, "topic create late -p 1 -r 1 --timeout 8", "", 1);
    assert!(said.contains("no quorum of controllers"), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_consume_says_when_no_broker_can_be_reached_and_when_one_is_reached_again() {
    let mut fixture = Fixture::new().await;
    let at = fixture.cluster.bootstrap();
    let nodes: Vec<_> = fixture.cluster.nodes().map(|(id, _)| id).collect();
    let (heard, said) = std::sync::mpsc::channel();
    let mut readers = Vec::new();
    for args in [vec!["--group", "g"], vec![]] {
        let mut command = Command::new(BINARY);
        command.args(["consume", TOPIC]).args(args).env("HIGHWATER_BOOTSTRAP", &at);
        let mut reader = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the binary runs");
        let out = reader.stdout.take().expect("the output is piped");
        let err = reader.stderr.take().expect("the output is piped");
        for from in [Box::new(out) as Box<dyn Read + Send>, Box::new(err)] {
            let heard = heard.clone();
            std::thread::spawn(move || {
                BufReader::new(from).lines().map_while(Result::ok).for_each(|line| _ = heard.send(line));
            });
        }
        readers.push(reader);
    }
    // Both readers must print the line, each once.
    let both_say = |what: &str| {
        let mut both = 0;
        while both < 2 {
            let line = said.recv_timeout(SOON).unwrap_or_else(|_| panic!("nobody said {what:?} any more"));
            both += u32::from(line.starts_with(what));
            // A reader warns if its requests fail for seconds, which depends on how fast the cluster restarts.
            let allowed = [what, "assigned", "lost", "revoked", " WARN still failing"];
            assert!(allowed.iter().any(|start| line.starts_with(start)), "{line}");
        }
    };
    succeeds(&at, &format!("produce {TOPIC}"), "before\n");
    both_say("before");
    nodes.iter().for_each(|node| fixture.kill(*node));
    both_say("no broker can be reached, retrying: 127.0.0.1:");
    nodes.iter().for_each(|node| fixture.start(*node));
    both_say("reconnected to a broker");
    succeeds(&at, &format!("produce {TOPIC} --timeout 30"), "after\n");
    both_say("after");
    for mut reader in readers {
        reader.kill().expect("the reader runs");
        reader.wait().expect("the reader exits");
    }
}

#[test]
fn without_a_cluster_commands_print_one_line_and_exit_with_3() {
    for args in ["topic list", "cluster describe", "produce x", "consume x", "bench produce"] {
        let said = fails("127.0.0.1:1", &format!("{args} --timeout 0.3"), "", 3);
        assert!(said.contains("127.0.0.1:1") && said.lines().count() == 1, "{said}");
    }
    let said = fails("nonsense:port", "topic list", "", 2);
    assert!(said.contains("nonsense") && said.contains("host:port"), "{said}");
}

#[test]
fn an_address_is_accepted_in_each_usual_place() {
    let commands = ["health 127.0.0.1:2", "health -b 127.0.0.1:2", "topic list --brokers 127.0.0.1:2"];
    for args in commands {
        let said = fails("127.0.0.1:1", &format!("{args} --timeout 0.3"), "", 3);
        assert!(said.contains("127.0.0.1:2"), "{said}");
    }
    assert!(fails("", "health a -b b", "", 2).contains("one address"));
}

#[test]
fn version_is_a_command_and_a_flag() {
    assert_eq!(succeeds("", "version", ""), succeeds("", "--version", ""));
}

#[test]
fn a_command_whose_errors_nobody_reads_has_the_same_exit_code() {
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    let status = Command::new(BINARY).args(["explain", "one", "two"]).stderr(writer).status().expect("the binary runs");
    assert_eq!(status.code(), Some(2));
}

#[test]
fn a_configuration_is_checked_with_line_numbers_and_the_default_is_good() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = dir.path().join("h.toml");
    let path = file.display().to_string();
    std::fs::write(&file, succeeds("", "config print-default", "")).expect("the file is writable");
    succeeds("", &format!("config check --config {path}"), "");
    std::fs::write(&file, "[broker]\nid = 1\nlisten = \"nowhere\"\n").expect("the file is writable");
    let said = fails("", &format!("config check --config {path}"), "", 2);
    assert!(said.contains("h.toml:3: broker.listen must be HOST:PORT"), "{said}");
    let said = fails("", &format!("server --config {path}"), "", 2);
    assert!(said.contains("h.toml:3"), "{said}");
}

#[test]
fn a_configuration_is_checked_together_with_its_certificates_if_they_are_there() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().display();
    succeeds("", &format!("certificates --dir {path} --node 1@localhost"), "");
    let file = dir.path().join("h.toml");
    let write = |key: &str| {
        let own = format!("certificate = \"{path}/node-1.pem\"\ncertificate_key = \"{path}/{key}\"");
        std::fs::write(&file, format!("[security]\n{own}\ncluster_ca = \"{path}/cluster-ca.pem\"\n"))
            .expect("the file is writable");
    };
    let check = format!("config check --config {}", file.display());
    write("node-1.key");
    succeeds("", &check, "");
    write("cluster-ca.key");
    assert!(fails("", &check, "", 2).contains("does not belong to"));
    write("elsewhere.key");
    let output = highwater("", &check, "");
    assert_eq!(output.status.code(), Some(0));
    assert!(String::from_utf8_lossy(&output.stderr).contains("elsewhere.key"));
    assert!(String::from_utf8_lossy(&output.stdout).contains("no server starts without that file"));
}

#[test]
fn a_port_in_use_is_named_before_anything_is_written() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let taken = listener.local_addr().expect("the listener has an address").port();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().display();
    for (role, other) in [("controller", "broker"), ("broker", "controller")] {
        let free = highwater_testkit::local_cluster::free_port(&[taken].into()).expect("a free port");
        let ports = format!("--{role}-listen 127.0.0.1:{taken} --{other}-listen 127.0.0.1:{free}");
        let args = format!("server {ports} --controller-data-dir {data}/c --broker-data-dirs {data}/b");
        let output = highwater("", &args, "");
        assert_eq!(output.status.code(), Some(1));
        let said = String::from_utf8_lossy(&output.stderr);
        let last = said.lines().last().unwrap_or_default();
        assert!(last.starts_with("error: ") && last.contains(&taken.to_string()), "{said}");
        assert_eq!(std::fs::read_dir(&dir).expect("the directory exists").count(), 0, "the {role} has left files");
    }
}

/// If the process that runs a local cluster is killed with `kill -9`, its nodes must end too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_nodes_of_a_local_cluster_end_with_the_process_that_runs_them() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().join("cluster");
    let mut up = Command::new(BINARY)
        .args(["cluster", "up", "--controllers", "1", "--brokers", "1", "--port", "21000", "--data-dir"])
        .arg(&data)
        .stdout(Stdio::piped())
        .spawn()
        .expect("the binary runs");
    let lines = std::io::BufRead::lines(std::io::BufReader::new(up.stdout.take().expect("stdout is piped")));
    let mut pids = Vec::new();
    for line in lines {
        let line = line.expect("text");
        let words: Vec<&str> = line.split_whitespace().collect();
        if let [node, _, pid, ..] = words[..]
            && ["controller-1", "broker-1"].contains(&node)
        {
            pids.push(pid.parse::<u32>().expect("a process id"));
        }
        if line.contains("Ctrl-C") {
            break;
        }
    }
    assert_eq!(pids.len(), 2);
    assert!(pids.iter().copied().all(is_running));
    up.kill().expect("`cluster up` runs");
    up.wait().expect("`cluster up` exits");
    wait_until("the end of the nodes", || !pids.iter().copied().any(is_running)).await;

    // The cluster can be started again with its old data and ports. A signal shuts it down cleanly.
    let mut up = Command::new(BINARY)
        .args(["cluster", "up", "--controllers", "1", "--brokers", "1", "--data-dir"])
        .arg(&data)
        .stdout(Stdio::piped())
        .spawn()
        .expect("the binary runs");
    let lines = std::io::BufRead::lines(std::io::BufReader::new(up.stdout.take().expect("stdout is piped")));
    assert!(lines.map(|line| line.expect("text")).any(|line| line.contains("Ctrl-C")), "it did not come up again");
    let id = rustix::process::Pid::from_raw(up.id().cast_signed()).expect("a process id");
    rustix::process::kill_process(id, rustix::process::Signal::INT).expect("`cluster up` runs");
    let ended = tokio::time::timeout(Duration::from_secs(30), tokio::task::spawn_blocking(move || up.wait())).await;
    let status = ended.expect("`cluster up` exits soon").expect("no panic").expect("the process was not reaped");
    assert_eq!(status.code(), Some(0));
}
