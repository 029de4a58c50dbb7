//! `highwater queue`, as scripts and operators use it. All scenarios share one cluster.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process_group};

use crate::cli::{fails, json, succeeds};
use crate::common::{BINARY, Fixture, is_running, wait_until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queues_work_from_the_command_line() {
    let fixture = Fixture::new().await;
    let at = fixture.cluster.bootstrap();
    let directory = tempfile::tempdir().expect("a directory");
    create_can_be_repeated_and_takes_nothing_over(&at);
    input_without_an_effect_is_reported(&at);
    a_hung_command_is_ended_by_its_timeout_or_by_an_operator(&at, directory.path()).await;
    a_redrive_that_fails_half_way_reports_and_stores_its_progress(&at, directory.path()).await;
    exit_codes_decide_and_dead_letters_are_redriven_once(&at, directory.path()).await;
    a_missing_original_stops_the_redrive_until_it_is_republished(&at, directory.path()).await;
    a_long_command_keeps_its_lock_and_survives_ctrl_c(&at, directory.path()).await;
    a_command_whose_lock_expires_is_killed(&at, directory.path()).await;
    a_second_ctrl_c_names_the_record_that_it_makes_the_queue_skip(&at, directory.path()).await;
    a_redrive_that_can_not_store_its_progress_delivers_nothing(&at, directory.path()).await;
    concurrent_redrives_take_turns(&at, directory.path()).await;
    pending_dead_letters_are_not_dropped_by_accident(&at, directory.path()).await;
    a_topic_that_has_gone_does_not_count_as_empty(&at, directory.path()).await;

    let report = json(&succeeds(&at, "bench queue -p 1 --workers 8 --keys 100 --ordered --records 500 -o json", ""));
    assert_eq!([&report["records"], &report["out_of_order"]], [500, 0], "{report}");
    assert!(!succeeds(&at, "queue list", "").contains("bench-"));
}

/// A `highwater queue work` with a shell script as its command. It is killed at the end of the test.
struct Worker {
    process: Child,
    /// The file with its standard output and its standard error.
    log: PathBuf,
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Worker {
    /// Starts a worker in a process group of its own, as a shell at a terminal does.
    fn start(at: &str, directory: &Path, args: &str, script: &str) -> Self {
        let log = directory.join("worker.log");
        let file = std::fs::File::create(&log).expect("the directory is writable");
        let mut command = Command::new(BINARY);
        command.args(["queue", "work", "-b", at]).args(args.split(' ')).args(["--", "sh", "-c", script]);
        command.current_dir(directory).stdin(Stdio::null()).stdout(file.try_clone().expect("a file")).stderr(file);
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        Self { process: command.spawn().expect("the binary runs"), log }
    }

    fn output(&self) -> String {
        std::fs::read_to_string(&self.log).expect("text")
    }

    async fn wait_for_output(&self, text: &str) {
        wait_until(&format!("the output {text:?}"), || self.output().contains(text)).await;
    }

    /// Waits for the end, checks the exit code, and returns the output.
    async fn end(mut self, code: i32) -> String {
        self.wait_for_output(" accepted, ").await;
        assert_eq!(self.process.wait().expect("the process exits").code(), Some(code), "{}", self.output());
        self.output()
    }
}

fn lag(at: &str, queue: &str) -> Option<u64> {
    json(&succeeds(at, &format!("queue describe {queue} -o json"), ""))["lag"].as_u64()
}

fn create_can_be_repeated_and_takes_nothing_over(at: &str) {
    succeeds(at, "topic create jobs -p 2", "");
    succeeds(at, "produce jobs", "1\n2\n3\n");
    let create = "queue create plain --topic jobs --attempts 1 --dead-letters dlq.plain";
    assert!(fails(at, &format!("{create} --lock-duration 1ms"), "", 1).contains("share.record.lock.duration.ms"));
    succeeds(at, &format!("{create} --dry-run"), "");
    assert!(!succeeds(at, "topic list", "").contains("dlq.plain"));
    succeeds(at, create, "");
    // With one attempt, a record that is fetched for nothing would become a dead letter.
    assert!(fails(at, "queue work plain -- ./no-such-file", "", 2).contains("no-such-file"));
    assert_eq!(succeeds(at, "queue work plain --max 2", "").lines().count(), 2);
    assert!(succeeds(at, create, "").contains("already exists"));
    assert_eq!(lag(at, "plain"), Some(1));
    assert!(fails(at, "queue create plain --topic jobs --attempts 2", "", 1).contains("queue alter"));
    let groups = json(&succeeds(at, "group list -o json", ""));
    assert!(groups[0]["protocol"] == "share" && groups[0]["lag"] == 1, "{groups}");
    assert!(fails(at, "group reset-offsets plain jobs --to beginning", "", 1).contains("queue reset-offsets"));
    succeeds(at, "queue reset-offsets plain jobs --to beginning", "");
    assert_eq!(succeeds(at, "queue work plain --until-empty", "").lines().count(), 3);

    succeeds(at, "group reset-offsets readers jobs --to end", "");
    assert!(fails(at, "queue create readers --topic jobs", "", 1).contains("is a consumer group"));
    assert!(fails(at, "queue delete readers", "", 1).contains("is a consumer group"));

    succeeds(at, "queue delete plain", "");
    fails(at, "queue describe plain", "", 1);
    let created = json(&succeeds(at, "queue create plain --topic jobs -o json", ""));
    let defaults = r#"{"share.auto.offset.reset": "earliest", "errors.deadletterqueue.topic.name": "dlq.plain"}"#;
    assert_eq!(created["configs"], json(defaults));
}

fn input_without_an_effect_is_reported(at: &str) {
    for (args, code, expected) in [
        ("queue create plain -t jobs --from end", 0, "--from is ignored"),
        ("queue create late -t jobs --from offset:99 --dry-run", 0, "has no offset 99"),
        ("queue alter plain --backoff 0 --backoff-max 5s", 0, "has no effect without --backoff"),
        ("queue alter plain --ordered --unset share.ordering", 2, "both set and unset"),
        ("queue alter plain --unset share.order", 1, "unknown group config"),
    ] {
        let output = Command::new(BINARY).args(args.split(' ')).args(["-b", at]).output().expect("the binary runs");
        let messages = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(code) && messages.contains(expected), "{args}: {output:?}");
    }
}

async fn a_hung_command_is_ended_by_its_timeout_or_by_an_operator(at: &str, directory: &Path) {
    succeeds(at, "topic create calls -p 1", "");
    succeeds(at, "queue create caller -t calls --ordered --backoff 1h --lock-duration 1h", "");
    succeeds(at, "produce calls --key k", "1\n2\n");
    let worker = Worker::start(at, directory, "caller --max 1 --command-timeout 50ms", "exec sleep 600");
    assert!(worker.end(0).await.contains("killed at --command-timeout"));
    assert!(fails(at, "queue release caller calls/0@1", "", 1).contains("another record of its key"));
    succeeds(at, "queue release caller calls/0@0", "");
    let script = r#"[ "$HIGHWATER_DELIVERY_COUNT" = 2 ] && echo begun && exec sleep 600"#;
    let worker = Worker::start(at, directory, "caller --workers 2 --max 2", script);
    worker.wait_for_output("begun").await;
    succeeds(at, "queue release caller calls/0@0", "");
    assert!(worker.end(0).await.contains("the record was redelivered"), "a record has one command");
    succeeds(at, "queue reject caller calls/0@0", "");
    assert_eq!(succeeds(at, "queue work caller --until-empty", ""), "2\n");
}

async fn a_redrive_that_fails_half_way_reports_and_stores_its_progress(at: &str, directory: &Path) {
    succeeds(at, "topic create bills -p 2", "");
    succeeds(at, "queue create payer -t bills --config share.partition.max.pending.records=4", "");
    for partition in 0..2 {
        succeeds(at, &format!("produce bills --partition {partition}"), "1\n");
        Worker::start(at, directory, "payer --until-empty", "exit 65").end(0).await;
    }
    // These records fill the window of the second partition, so that its leader rejects the redrive.
    succeeds(at, "produce bills --partition 1", "1\n2\n3\n4\n");
    Worker::start(at, directory, "payer --max 1", "exit 1").end(0).await;
    let args = ["queue", "redrive", "payer", "--timeout", "2", "-o", "json", "-b", at];
    // On a busy machine, the short timeout can end the command before it has done anything.
    let mut outputs = (0..10).map(|_| Command::new(BINARY).args(args).output().expect("the binary runs").stdout);
    let report = String::from_utf8(outputs.find(|output| !output.is_empty()).expect("a report")).expect("text");
    assert_eq!(json(&report)["redriven"], 1);
    assert_eq!(json(&succeeds(at, "queue redrive payer --dry-run -o json", ""))["redriven"], 1);
}

async fn exit_codes_decide_and_dead_letters_are_redriven_once(at: &str, directory: &Path) {
    succeeds(at, "topic create orders -p 1", "");
    for queue in ["billing", "other"] {
        succeeds(
            at,
            &format!("queue create {queue} -t orders --ordered --backoff 0 --attempts 2 --dead-letters dlq.orders"),
            "",
        );
    }
    succeeds(at, "produce orders --key a", "1\n65\n0\n");
    let script = r#"code=$(cat); echo "ran $HIGHWATER_KEY@$HIGHWATER_OFFSET#$HIGHWATER_DELIVERY_COUNT"; exit $code"#;
    let output = Worker::start(at, directory, "billing --workers 4 --until-empty", script).end(0).await;
    let runs: Vec<&str> = output.lines().filter_map(|line| line.strip_prefix("ran ")).collect();
    assert_eq!(runs, ["a@0#1", "a@0#2", "a@1#1", "a@2#1"], "{output}");
    assert!(output.contains("1 accepted, 2 released, 1 rejected"), "{output}");
    let letters = succeeds(at, "consume dlq.orders --until-end --format json", "");
    assert!(letters.contains("\"exit status: 1\"") && letters.contains("\"exit status: 65\""), "{letters}");

    let redrive = |args: &str| json(&succeeds(at, &format!("queue redrive {args} -o json"), ""))["redriven"].clone();
    let counts = ["other", "billing --dry-run", "billing --max 1", "billing", "billing"].map(redrive);
    assert_eq!(counts, [0, 2, 1, 1, 0]);
    assert_eq!(succeeds(at, "queue work billing --until-empty", ""), "1\n65\n");
    assert_eq!(lag(at, "other"), Some(3));
}

async fn a_missing_original_stops_the_redrive_until_it_is_republished(at: &str, directory: &Path) {
    succeeds(at, "topic create mails -p 1", "");
    succeeds(at, "queue create mailer -t mails --ordered --dead-letters dlq.mails", "");
    succeeds(at, "produce mails --key k --header from=shop", "old\nnew\n");
    Worker::start(at, directory, "mailer --until-empty", "exit 65").end(0).await;
    succeeds(at, "topic delete-records mails --partition 0 --before 1", "");
    assert!(fails(at, "queue redrive mailer", "", 1).contains("--republish"));
    succeeds(at, "topic alter mails --config cleanup.policy=compact,delete", "");
    assert!(fails(at, "queue redrive mailer --republish", "", 1).contains("--skip-missing"), "it would replace `new`");
    succeeds(at, "topic alter mails --config cleanup.policy=delete", "");
    let report = json(&succeeds(at, "queue redrive mailer --republish -o json", ""));
    assert_eq!([&report["republished"], &report["redriven"]], [1, 1], "{report}");
    assert_eq!(succeeds(at, "queue work mailer --until-empty --format %o:%k:%v", ""), "1:k:new\n2:k:old\n");
    let copy = json(&succeeds(at, "consume mails --from offset:2 --max 1 --format json", ""));
    assert_eq!(copy["headers"], json(r#"[{"name":"from","value":"shop"}]"#));
}

async fn a_long_command_keeps_its_lock_and_survives_ctrl_c(at: &str, directory: &Path) {
    succeeds(at, "topic create videos -p 1", "");
    succeeds(at, "queue create encoder -t videos --lock-duration 3s", "");
    succeeds(at, "produce videos", "1\n2\n");
    let script = "echo begun; sleep 4; until [ -e finish ]; do sleep 0.05; done";
    let worker = Worker::start(at, directory, "encoder", script);
    worker.wait_for_output("begun").await;
    kill_process_group(Pid::from_child(&worker.process), Signal::INT).expect("the worker runs");
    worker.wait_for_output("waiting for 1 command").await;
    std::fs::write(directory.join("finish"), "").expect("the directory is writable");
    assert!(worker.end(0).await.ends_with("1 accepted, 0 released, 0 rejected\n"));
    assert_eq!(lag(at, "encoder"), Some(1));
}

async fn a_command_whose_lock_expires_is_killed(at: &str, directory: &Path) {
    succeeds(at, "queue alter encoder --lock-duration 2s --config share.renew.acknowledge.enable=false", "");
    let worker = Worker::start(at, directory, "encoder --max 1", "echo $$ > pid; exec sleep 600");
    assert!(worker.end(0).await.contains("was killed"));
    let pid = std::fs::read_to_string(directory.join("pid")).expect("the command has run");
    let pid = pid.trim().parse().expect("a number");
    wait_until("the end of the command", || !is_running(pid)).await;
    assert_eq!(lag(at, "encoder"), Some(1));
}

async fn a_second_ctrl_c_names_the_record_that_it_makes_the_queue_skip(at: &str, directory: &Path) {
    succeeds(at, "topic create scans -p 1", "");
    succeeds(
        at,
        "queue create scanner -t scans --backoff 0 --no-dead-letters --config share.delivery.count.limit=2",
        "",
    );
    succeeds(at, "produce scans", "1\n");
    Worker::start(at, directory, "scanner --max 1", "exit 1").end(0).await;
    let worker = Worker::start(at, directory, "scanner", "echo begun; exec sleep 600");
    for output in ["begun", "waiting for 1 command"] {
        worker.wait_for_output(output).await;
        kill_process_group(Pid::from_child(&worker.process), Signal::INT).expect("the worker runs");
    }
    let output = worker.end(1).await;
    assert!(output.contains("scans/0@0 (delivery 2) released: its command was killed"), "{output}");
    assert!(output.contains("SKIPPED") && output.contains("1 released"), "{output}");
}

async fn a_redrive_that_can_not_store_its_progress_delivers_nothing(at: &str, directory: &Path) {
    succeeds(at, "topic create letters -p 1", "");
    succeeds(at, "queue create post -t letters --dead-letters dlq.post", "");
    succeeds(at, "queue create post.redrive -t letters", "");
    succeeds(at, "produce letters", "1\n");
    Worker::start(at, directory, "post --until-empty", "exit 65").end(0).await;
    assert!(fails(at, "queue redrive post", "", 1).contains("post.redrive"));
    assert_eq!(lag(at, "post"), Some(0));
}

async fn concurrent_redrives_take_turns(at: &str, directory: &Path) {
    succeeds(at, "topic create parcels -p 3", "");
    succeeds(at, "topic create dlq.parcels -p 3 --config errors.deadletterqueue.group.enable=true", "");
    succeeds(at, "queue create courier -t parcels --dead-letters dlq.parcels", "");
    for partition in 0..3 {
        succeeds(at, &format!("produce parcels --partition {partition}"), "1\n2\n");
    }
    Worker::start(at, directory, "courier --until-empty", "exit 65").end(0).await;
    let redrive = || json(&succeeds(at, "queue redrive courier --timeout 60 -o json", ""))["redriven"].as_u64();
    let mut counts = std::thread::scope(|scope| {
        [(); 4].map(|()| scope.spawn(redrive)).map(|thread| thread.join().expect("the redrive succeeds"))
    });
    counts.sort_unstable();
    assert_eq!(counts, [0, 0, 0, 6].map(Some));
}

async fn pending_dead_letters_are_not_dropped_by_accident(at: &str, directory: &Path) {
    succeeds(at, "topic alter dlq.post --config errors.deadletterqueue.group.enable=false", "");
    succeeds(at, "produce letters", "2\n");
    Worker::start(at, directory, "post --max 1", "exit 65").end(0).await;
    let dead = || json(&succeeds(at, "queue describe post -o json", ""))["dead"].as_u64();
    succeeds(at, "queue alter post --unset errors.deadletterqueue.topic.name", "");
    wait_until("the record is kept", || dead() == Some(1)).await;
    succeeds(at, "queue alter post --no-dead-letters", "");
    wait_until("the record is dropped", || dead() == Some(0) && lag(at, "post") == Some(0)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_redrive_finds_each_record_on_which_a_queue_has_given_up() {
    let fixture = Fixture::new().await;
    let at = &fixture.cluster.bootstrap();
    let directory = tempfile::tempdir().expect("a directory");
    let redrive = |args: &str| json(&succeeds(at, &format!("queue redrive {args} -o json"), ""));
    succeeds(at, "topic create jobs -p 1", "");
    succeeds(at, "produce jobs", "1\n2\n3\n");

    succeeds(at, "queue create bare -t jobs", "");
    succeeds(at, "queue alter bare --unset errors.deadletterqueue.topic.name", "");
    Worker::start(at, directory.path(), "bare --until-empty", "exit 65").end(0).await;
    let counts = ["bare --dry-run", "bare --max 1", "bare", "bare"].map(|args| redrive(args)["redriven"].clone());
    assert_eq!(counts, [3, 1, 2, 0]);
    assert_eq!(succeeds(at, "queue work bare --until-empty", ""), "1\n2\n3\n");

    succeeds(at, "queue create full -t jobs", "");
    let configs = fixture.client.admin().describe_topic_configs("dlq.full").await.expect("the topic exists");
    assert!(configs.iter().any(|config| config.key == "retention.ms" && config.value == "-1"), "{configs:?}");
    Worker::start(at, directory.path(), "full --until-empty", "exit 65").end(0).await;
    succeeds(at, "topic delete-records dlq.full --partition 0 --before 2", "");
    assert!(fails(at, "queue redrive full", "", 1).contains("the offsets 0 to 1 of dlq.full/0 were deleted"));
    let report = redrive("full --skip-missing");
    assert_eq!([&report["deleted"], &report["redriven"], &redrive("full")["redriven"]], [2, 1, 0], "{report}");
}

async fn a_topic_that_has_gone_does_not_count_as_empty(at: &str, directory: &Path) {
    succeeds(at, "produce letters --deliver-in 1h", "later\n");
    succeeds(at, "produce letters", "now\n");
    let worker = Worker::start(at, directory, "post --until-empty", "echo begun");
    worker.wait_for_output("begun").await;
    succeeds(at, "topic delete letters --yes", "");
    worker.end(1).await;
}
