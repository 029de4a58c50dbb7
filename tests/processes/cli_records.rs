//! The command line with records and offsets: copies, tombstones, the newest records, and commands that are
//! interrupted.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use highwater_client::{ProducerRecord, TransactionalConfig};
use serde_json::Value;

use crate::cli::{fails, json, succeeds};
use crate::common::{BINARY, Fixture, SOON};

/// Parses the output of `group reset-offsets`: partition, offset before, offset after.
fn offsets(text: &str) -> Vec<(i64, Option<i64>, i64)> {
    let number = |row: &Value, name: &str| row[name].as_i64();
    let known = |row: &Value, name| number(row, name).expect("a number");
    let row = |row: &Value| (known(row, "partition"), number(row, "before"), known(row, "after"));
    json(text).as_array().expect("a list").iter().map(row).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consume_prints_aborted_records_only_on_request() {
    let fixture = Fixture::new().await;
    let at = fixture.cluster.bootstrap();
    succeeds(&at, "topic create ledger -p 1", "");
    let producer = fixture.client.transactional_producer(TransactionalConfig::new("ledger")).await;
    let mut producer = producer.expect("a coordinator is there");
    let transaction = producer.begin().await.expect("no other is open");
    let sent = transaction.send(ProducerRecord::new("ledger").value("aborted")).await;
    sent.expect("the record is accepted").await.expect("the record is stored");
    transaction.abort().await.expect("the transaction aborts");
    succeeds(&at, "produce ledger", "plain\n");
    assert_eq!(succeeds(&at, "consume ledger --until-end --format %v", ""), "plain\n");
    assert_eq!(succeeds(&at, "consume ledger --until-end --format %v --uncommitted", ""), "aborted\nplain\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_with_another_number_of_partitions_splits_no_key() {
    let fixture = Fixture::new().await;
    let at = fixture.cluster.bootstrap();
    let lines = |value: &str| (0..20).map(|key| format!("{key}:{value}\n")).collect::<Vec<_>>().concat();
    succeeds(&at, "topic create original -p 3", "");
    succeeds(&at, "produce original -k :", &lines("old"));
    let export = succeeds(&at, "consume original --until-end --format json", "");
    for (topic, count) in [("wider", 5), ("narrower", 2)] {
        succeeds(&at, &format!("topic create {topic} -p {count}"), "");
        succeeds(&at, &format!("produce {topic} --format json"), &export);
        succeeds(&at, &format!("produce {topic} -k :"), &lines("new"));
        let places = succeeds(&at, &format!("consume {topic} --until-end --format %k/%p"), "");
        let distinct: std::collections::BTreeSet<&str> = places.lines().collect();
        assert_eq!((places.lines().count(), distinct.len()), (40, 20), "{topic}: {places}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_are_copied_between_topics_and_read_from_the_end() {
    let fixture = Fixture::new().await;
    let at = fixture.cluster.bootstrap();

    // Several topics in one command. Each has a line of its own in the output, and an error with one does not affect
    // the others.
    let made = succeeds(&at, "topic create from to -p 2 --config retention.ms=7d --set segment.bytes=1MiB", "");
    assert_eq!(made.lines().count(), 2, "{made}");
    let configs = succeeds(&at, "topic ls", "");
    assert!(configs.contains("retention.ms=604800000") && configs.contains("segment.bytes=1048576"), "{configs}");
    assert!(fails(&at, "topic create from third -p 1", "", 1).contains("from"));
    assert!(fails(&at, "topic rm nowhere third", "", 1).contains("nowhere"));
    assert!(!succeeds(&at, "topic ls", "").contains("third"));
    succeeds(&at, "topic alter from --set retention.ms=1d --config segment.ms=2h", "");

    // A copy of a topic has all parts of the records: keys, headers, times and tombstones.
    let lines = [
        concat!(
            r#"{"key":"a","value":"1","headers":[{"name":"h","value":{"hex":"ff"}}],"#,
            r#""partition":1,"timestamp_ms":1000000000000}"#
        ),
        r#"{"key":"a","value":null,"partition":1}"#,
        r#"{"value":"","partition":0}"#,
    ];
    succeeds(&at, "produce from --format json", &lines.join("\n"));
    let printed = succeeds(&at, "consume from --until-end --format json", "");
    succeeds(&at, "produce to --format json", &printed);
    let without_topic = |text: &str| -> Vec<String> {
        let mut records: Vec<Value> = text.lines().map(json).collect();
        records.iter_mut().for_each(|record| record["topic"] = Value::Null);
        let mut records: Vec<String> = records.iter().map(Value::to_string).collect();
        records.sort();
        records
    };
    let copied = succeeds(&at, "consume to --until-end --format json", "");
    assert_eq!(without_topic(&copied), without_topic(&printed));
    assert!(copied.contains(r#""value":null"#) && copied.contains("1000000000000"), "{copied}");
    assert_eq!(succeeds(&at, "consume from to --until-end", "").lines().count(), 6);

    // Writes a single record from the arguments, and reads the newest ones with `--tail`.
    succeeds(&at, "produce to --key k --value last --partition 0", "");
    assert_eq!(succeeds(&at, "consume to --tail 1 --until-end --format key-value", ""), "k\tlast\n");
    assert_eq!(succeeds(&at, "consume to --tail 100 --until-end", "").lines().count(), 4);

    // A search counts only the records that it finds.
    assert_eq!(succeeds(&at, "consume to --key a --until-end --format %k", ""), "a\na\n");
    assert_eq!(succeeds(&at, "consume to --key a --tail 1 --until-end --format %o", ""), "1\n");
    assert_eq!(succeeds(&at, "consume to --search LAS --max 1", ""), "last\n");
    assert_eq!(succeeds(&at, "consume to --search last --key a --until-end", ""), "");
    fails(&at, "consume to --search last --group billing", "", 2);

    // The marker at the end of a transaction takes an offset, and is not a record.
    let producer = fixture.client.transactional_producer(TransactionalConfig::new("one")).await;
    let mut producer = producer.expect("a coordinator is there");
    let transaction = producer.begin().await.expect("no other is open");
    drop(transaction.send(ProducerRecord::new("to").value("in a transaction")).await.expect("the record is accepted"));
    transaction.commit().await.expect("the transaction commits");
    let measured = json(&succeeds(&at, "bench consume --topic to --repeat 1 -o json", ""));
    assert_eq!(measured["records"], 5, "{measured}");

    let elsewhere = "127.0.0.1:1";
    let last = succeeds(elsewhere, &format!("-b {at} consume to --tail 1 --until-end"), "");
    assert_eq!(last, "in a transaction\n");
}

/// Reads `count` lines from the command's output.
fn lines_of(child: &mut Child, count: usize) -> Vec<String> {
    let out = BufReader::new(child.stdout.take().expect("stdout is piped"));
    out.lines().take(count).map(|line| line.expect("text")).collect()
}

/// Sends Ctrl-C. Returns the exit code and the standard error.
fn interrupt(mut child: Child) -> (Option<i32>, String) {
    let id = rustix::process::Pid::from_raw(child.id().cast_signed()).expect("a process id");
    rustix::process::kill_process(id, rustix::process::Signal::INT).expect("the process runs");
    let mut said = String::new();
    child.stderr.take().expect("stderr is piped").read_to_string(&mut said).expect("text");
    (child.wait().expect("the process exits").code(), said)
}

fn start(bootstrap: &str, args: &str) -> Child {
    let mut command = Command::new(BINARY);
    command.args(args.split_whitespace()).env("HIGHWATER_BOOTSTRAP", bootstrap);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the binary runs")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_command_says_what_is_done() {
    let fixture = Fixture::new().await;
    let at = fixture.cluster.bootstrap();
    succeeds(&at, "topic create orders -p 1", "");

    // A command that ends at an invalid line or at Ctrl-C says which lines are written.
    let input = "a:1\nb:2\nnothing\nc:3\n";
    let said = fails(&at, "produce orders -k :", input, 1);
    assert!(said.contains("line 3") && said.contains("2 record(s) written: lines 1 to 2"), "{said}");
    assert!(said.contains("--from-line 3"), "{said}");
    succeeds(&at, "produce orders -k : --from-line 4", input);
    assert_eq!(succeeds(&at, "consume orders --until-end", ""), "1\n2\n3\n");
    let mut producer = start(&at, "produce orders --report");
    let mut typed = producer.stdin.take().expect("stdin is piped");
    typed.write_all(b"4\n5\n").expect("the producer reads stdin");
    assert_eq!(lines_of(&mut producer, 2), ["0\t3", "0\t4"]);
    let (code, said) = interrupt(producer);
    assert_eq!(code, Some(1));
    assert!(said.contains("lines 1 to 2") && said.contains("--from-line 3"), "{said}");
    drop(typed);

    // `reset-offsets` prints the offsets before and after. If the group did not exist, it says so.
    let reset = "group reset-offsets billing orders -o json";
    let new = crate::cli::highwater(&at, &format!("{reset} --to offset:2"), "");
    assert!(String::from_utf8_lossy(&new.stderr).contains("group billing did not exist"), "{new:?}");
    assert_eq!(offsets(&String::from_utf8_lossy(&new.stdout)), [(0, None, 2)]);
    assert_eq!(offsets(&succeeds(&at, &format!("{reset} --by +1"), "")), [(0, Some(2), 3)]);
    assert_eq!(offsets(&succeeds(&at, &format!("{reset} --by -9 --dry-run"), "")), [(0, Some(3), 0)]);
    assert_eq!(succeeds(&at, "consume orders --group billing --max 1", ""), "4\n");
    assert_eq!(offsets(&succeeds(&at, &format!("{reset} --to -1h"), "")), [(0, Some(4), 0)]);
    assert!(fails(&at, "group reset-offsets nobody orders --by 1", "", 1).contains("nobody"));
    assert!(fails(&at, &format!("{reset} --to end --partition 7"), "", 1).contains("no partition 7"));

    // An interrupted benchmark deletes its topic.
    let has_topic = |name: &str| succeeds(&at, "topic list", "").contains(name);
    let bench = start(&at, "bench produce --duration 600 -p 1");
    let deadline = Instant::now() + SOON;
    while !has_topic("bench-") {
        assert!(Instant::now() < deadline, "the benchmark made no topic");
    }
    let (code, said) = interrupt(bench);
    assert_eq!(code, Some(1), "{said}");
    assert!(!has_topic("bench-"), "{said}");

    // `log dump` finds the files of a topic by its name.
    let dumped = succeeds(&at, "log dump orders --partition 0 --records", "");
    assert!(dumped.contains("offsets 0 to"), "{dumped}");
}
