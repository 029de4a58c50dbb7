//! `highwater queue work`: runs a command for each record of a queue, or prints the records.
//!
//! A fetched record is locked, so no other worker can help with it. This worker therefore gives the client credit
//! only for records on which it can begin immediately.

mod command;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::Write as _;
use std::time::Duration;

use clap::Args;
use futures::StreamExt as _;
use futures::future::{FutureExt as _, LocalBoxFuture};
use futures::stream::FuturesUnordered;
use highwater_client::{
    AcknowledgeError, Admin, AdminError, Client, Confirmation, Offset, QueueConfig, QueueDelivery, QueueWorker,
};
use highwater_record_tools::queue::fetch_configs_and_rules;
use highwater_record_tools::{DecodedRecord, RecordFormat};
use highwater_server::EndSignal;
use highwater_types::TopicPartition;
use highwater_types::share::ShareConfig;
use highwater_types::shell::quote;
use rustix::fs::FileType;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use self::command::{CommandError, RunningCommand, check_program};
use super::list::QueueTotals;
use super::require_queue;
use crate::args::{ConnectArgs, parse_seconds, report_connection_loss, run_until_signal};
use crate::completion;
use crate::failure::{Failure, Outcome};
use crate::output::{format_thousands, print_message};
use crate::terminal_text::guard_stdout;

/// The exit code that rejects a record: EX_DATAERR of sysexits.h.
const EXIT_REJECT: i32 = 65;
/// The exit codes with which a shell says that a command is not executable, or was not found.
const EXIT_NOT_STARTED: [i32; 2] = [126, 127];
/// The most records that are held while records are printed.
const PRINT_PREFETCH: u32 = 100;
/// With --until-empty, the time between two looks at the queue.
const EMPTY_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Run a command for each record of a queue. Without a command, print the records and accept them.
///
/// Exit code 0 accepts the record, and 65 rejects it. Any other exit status releases it for another attempt. The exit
/// codes 126 and 127 mean that a command was not found or can't be run, so they also stop this worker.
///
/// The command gets the value on its standard input, and the variables HIGHWATER_QUEUE, HIGHWATER_TOPIC,
/// HIGHWATER_PARTITION, HIGHWATER_OFFSET, HIGHWATER_DELIVERY_COUNT and HIGHWATER_KEY. The last one is not set without a
/// key, or if the key has a NUL byte or more than 32 KiB.
///
/// The record's lock is renewed while the command runs. If the lock is lost anyway, the command is killed. Ctrl-C or
/// SIGTERM lets running commands finish, and a second signal kills them.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  highwater queue work billing --workers 64 -- ./charge.sh
  highwater queue work billing --until-empty -- curl --fail --data-binary @- http://billing/charge
  highwater queue work billing --max 10 --format json     # prints ten records, and accepts them")]
pub struct Work {
    /// Queue name.
    #[arg(add = completion::queues())]
    queue: String,
    /// Topic to process (repeatable). [default: all topics of the queue]
    #[arg(long = "topic", short = 't', value_name = "TOPIC", add = completion::topics())]
    topics: Vec<String>,
    /// Number of concurrent commands.
    #[arg(
        long,
        short = 'w',
        default_value = "1",
        value_parser = clap::value_parser!(u32).range(1..=10_000),
        value_name = "COUNT",
        requires = "command"
    )]
    workers: u32,
    /// Per-record timeout, such as 10m, after which the command is killed and its record released. --timeout applies
    /// only to cluster requests. [default: none]
    #[arg(long, value_parser = parse_seconds, value_name = "TIME", requires = "command")]
    command_timeout: Option<Duration>,
    /// Exit after this many deliveries.
    #[arg(
        long,
        short = 'n',
        alias = "max-messages",
        value_parser = clap::value_parser!(u64).range(1..),
        value_name = "COUNT"
    )]
    max: Option<u64>,
    /// Exit once all records are finished, including those that are delayed or locked by other workers.
    #[arg(long)]
    until_empty: bool,
    /// Output format without a command: value, key-value (tab-separated), json (JSON Lines), or a template with %t %p
    /// %o %T %k %v.
    #[arg(long, default_value = "value", conflicts_with = "command")]
    format: RecordFormat,
    #[command(flatten)]
    connect: ConnectArgs,
    /// After `--`: the program to run for each record, and its arguments. No shell is used.
    #[arg(last = true, value_name = "COMMAND", help_heading = "Arguments")]
    command: Vec<OsString>,
}

impl Work {
    pub async fn run(self) -> Outcome {
        if let Some(program) = self.command.first() {
            check_program(program).map_err(Failure::usage)?;
        }
        let (client, topics) = run_until_signal(Box::pin(self.connect_to_queue())).await?;
        report_connection_loss(&client);
        let mut end = EndSignal::new()?;
        let slots = if self.command.is_empty() && !prints_to_pipe() { PRINT_PREFETCH } else { self.workers };
        // The configs only improve messages, so the worker needs no permission to see them.
        let configs =
            run_until_signal(async { Ok(fetch_configs_and_rules(&client.admin(), &self.queue).await.ok()) }).await?;
        let config = QueueConfig::new(&self.queue, &topics).prefetch(slots as usize).credit(Some(0));
        let worker =
            client.queue_worker(config.client_id("highwater queue work".to_owned())).map_err(Failure::usage)?;
        let mut run = WorkRun::new(&self, &worker, u64::from(slots), configs.map(|(_, rules)| rules));
        let emptied = async {
            if self.until_empty {
                wait_until_empty(&client, &self.queue, &topics).await
            } else {
                std::future::pending().await
            }
        };
        run.work(&mut end, emptied).await;
        let WorkRun { mut confirmations, mut counts, failure, .. } = run;
        let close = async {
            worker.close().await;
            while let Some(confirmed) = confirmations.next().await {
                counts.add(confirmed);
            }
        };
        tokio::select! {
            biased;
            () = close => print_message(counts.summary()),
            () = end.wait() => return Err(Failure::failed("interrupted before all acknowledgements were confirmed")),
        }
        failure.map_or(Ok(()), Err)
    }

    /// Connects, and returns the topics to work on. Fails if the queue or one of the topics does not exist.
    async fn connect_to_queue(&self) -> Outcome<(Client, Vec<String>)> {
        let client = self.connect.connect().await?;
        let admin = client.admin();
        require_queue(&admin, &self.queue).await?;
        for topic in &self.topics {
            admin.describe_topic(topic).await?;
        }
        let mut topics = self.topics.clone();
        if topics.is_empty() {
            topics = QueueTotals::of(&admin.describe_queue(&self.queue).await?).topics;
        }
        if topics.is_empty() {
            return Err(Failure::failed(format!(
                "queue {:?} has no topic that you are authorized to describe; `highwater queue create {} --topic \
                 TOPIC` adds one",
                self.queue,
                quote(&self.queue)
            )));
        }
        Ok((client, topics))
    }
}

/// Returns whether the standard output is a pipe. Its reader can pause, as `less` does, and the locks of prefetched
/// records would then expire.
fn prints_to_pipe() -> bool {
    rustix::fs::fstat(std::io::stdout()).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::Fifo)
}

/// Returns once the queue has no unfinished record in any partition of the topics. Fails if one of them was deleted, or
/// the user may not see it any more.
async fn wait_until_empty(client: &Client, queue: &str, topics: &[String]) -> Outcome {
    loop {
        match is_empty(&client.admin(), queue, topics).await {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(error) if error.is_retriable() => {}
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(EMPTY_CHECK_INTERVAL).await;
    }
}

async fn is_empty(admin: &Admin, queue: &str, topics: &[String]) -> Result<bool, AdminError> {
    let partitions = admin.describe_queue(queue).await?;
    for name in topics {
        let described = partitions.iter().filter(|of| of.topic.as_str() == name);
        // A new partition is not described until a worker has fetched it.
        if described.clone().any(|of| of.status.lag() != Some(0))
            || described.count() < admin.describe_topic(name).await?.partitions.len()
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The decision about a delivery.
#[derive(Debug, Clone, Copy)]
enum Verdict {
    Accepted,
    Released,
    Rejected,
}

/// The name of a delivery for messages, the decision about it, and whether that was confirmed.
type Confirmed = (String, Verdict, Result<(), AcknowledgeError>);

/// The numbers of deliveries, by their outcome.
#[derive(Debug, Default)]
struct Counts {
    accepted: u64,
    released: u64,
    rejected: u64,
    /// The lock has expired, or the decision was not confirmed.
    unconfirmed: u64,
}

impl Counts {
    fn add(&mut self, (name, verdict, result): Confirmed) {
        match (result, verdict) {
            (Ok(()), Verdict::Accepted) => self.accepted += 1,
            (Ok(()), Verdict::Released) => self.released += 1,
            (Ok(()), Verdict::Rejected) => self.rejected += 1,
            (Err(error), _) => {
                self.unconfirmed += 1;
                print_message(format!("warning: {name} may be redelivered: {error}"));
            }
        }
    }

    fn summary(&self) -> String {
        let [accepted, released, rejected] = [self.accepted, self.released, self.rejected].map(format_thousands);
        let text = format!("{accepted} accepted, {released} released, {rejected} rejected");
        match self.unconfirmed {
            0 => text,
            count => format!("{text}, {} not confirmed", format_thousands(count)),
        }
    }
}

/// The state of a worker between its first fetch and its end.
struct WorkRun<'a> {
    args: &'a Work,
    worker: &'a QueueWorker,
    /// The queue's configs at the start. `None`: the user may not see them.
    config: Option<ShareConfig>,
    /// The most records on which work can go on concurrently.
    slots: u64,
    /// The records for which the client has got credit, those that it has returned, and those whose work has ended.
    granted: u64,
    received: u64,
    ended: u64,
    commands: JoinSet<(QueueDelivery, Result<std::process::ExitStatus, CommandError>)>,
    /// Kills the newest command of each record, for the reason that is sent.
    kills: BTreeMap<(TopicPartition, Offset), oneshot::Sender<CommandError>>,
    confirmations: FuturesUnordered<LocalBoxFuture<'static, Confirmed>>,
    counts: Counts,
    /// No more records are fetched.
    is_stopping: bool,
    /// The first reason to stop that is a failure.
    failure: Option<Failure>,
}

impl<'a> WorkRun<'a> {
    fn new(args: &'a Work, worker: &'a QueueWorker, slots: u64, config: Option<ShareConfig>) -> Self {
        Self {
            args,
            worker,
            config,
            slots,
            granted: 0,
            received: 0,
            ended: 0,
            commands: JoinSet::new(),
            kills: BTreeMap::new(),
            confirmations: FuturesUnordered::new(),
            counts: Counts::default(),
            is_stopping: false,
            failure: None,
        }
    }

    /// Works until there is a reason to stop, and no command runs any more. `emptied` is such a reason.
    async fn work(&mut self, end: &mut EndSignal, emptied: impl Future<Output = Outcome>) {
        let mut emptied = Box::pin(emptied);
        let mut was_signalled = false;
        while !(self.is_stopping && self.commands.is_empty()) {
            self.grant_credit();
            tokio::select! {
                biased;
                () = end.wait() => {
                    if std::mem::replace(&mut was_signalled, true) {
                        return self.kill_commands().await;
                    }
                    self.stop(Ok(()));
                    if !self.commands.is_empty() {
                        print_message(
                            format!("waiting for {} command(s); Ctrl-C again kills them", self.commands.len())
                        );
                    }
                }
                Some(ended) = self.commands.join_next() => match ended {
                    Ok((delivery, result)) => self.on_command_end(delivery, result),
                    Err(error) => self.stop(Err(Failure::failed(error))),
                },
                Some(confirmed) = self.confirmations.next() => self.counts.add(confirmed),
                // A record that arrives while the worker stops is worked on too, because its lock could expire
                // meanwhile.
                delivery = self.worker.recv(), if self.failure.is_none() => match delivery {
                    Ok(delivery) => self.begin(delivery),
                    Err(error) => self.stop(Err(error.into())),
                },
                result = &mut emptied, if !self.is_stopping => self.stop(result),
            }
        }
    }

    /// Lets the client fetch a record for each free slot. Until the first command has started, it fetches only one.
    fn grant_credit(&mut self) {
        let slots = if self.received == 0 { 1 } else { self.slots };
        let wanted = (self.ended + slots).min(self.args.max.unwrap_or(u64::MAX));
        if !self.is_stopping && wanted > self.granted {
            self.worker.add_credit(wanted - self.granted);
            self.granted = wanted;
        }
    }

    fn stop(&mut self, reason: Outcome) {
        self.is_stopping = true;
        self.worker.stop_fetching();
        self.failure = self.failure.take().or(reason.err());
    }

    /// Starts the command for a record, or prints and accepts the record.
    fn begin(&mut self, delivery: QueueDelivery) {
        self.received += 1;
        self.is_stopping |= Some(self.received) == self.args.max;
        // A record comes again if a lost connection has ended its lock. It must not have two commands.
        if let Some(kill) = self.kills.remove(&record_id(&delivery)) {
            let _ = kill.send(CommandError::LockLost("the record was redelivered".to_owned()));
        }
        let begun = match self.args.command.first() {
            None => self.print(&delivery).map(|()| None),
            Some(program) => RunningCommand::start(&self.args.command, &self.args.queue, &delivery)
                .map(Some)
                .map_err(|error| Failure::failed(format!("can't start {}: {error}", program.display()))),
        };
        match begun {
            Ok(None) => self.acknowledge(delivery, Verdict::Accepted),
            Ok(Some(command)) => {
                let ((kill, killed), timeout) = (oneshot::channel(), self.args.command_timeout);
                self.kills.insert(record_id(&delivery), kill);
                self.commands.spawn(async move {
                    let result = tokio::select! {
                        biased;
                        result = command.finish(&delivery, timeout) => result,
                        Ok(reason) = killed => Err(reason),
                    };
                    (delivery, result)
                });
            }
            Err(failure) => {
                self.release(delivery, "this worker can't process it");
                self.stop(Err(failure));
            }
        }
    }

    /// Prints a record. It leaves this process before it is accepted, so that `kill -9` loses nothing.
    fn print(&self, delivery: &QueueDelivery) -> Outcome {
        let mut out = guard_stdout(std::io::stdout().lock());
        self.args.format.write(&mut out, &DecodedRecord::plain(delivery.record()))?;
        Ok(out.flush()?)
    }

    fn on_command_end(&mut self, delivery: QueueDelivery, result: Result<std::process::ExitStatus, CommandError>) {
        let name = delivery_name(&delivery);
        let id = record_id(&delivery);
        if self.kills.get(&id).is_some_and(oneshot::Sender::is_closed) {
            self.kills.remove(&id);
        }
        match result {
            Ok(status) if status.success() => self.acknowledge(delivery, Verdict::Accepted),
            Ok(status) if status.code() == Some(EXIT_REJECT) => {
                print_message(format!("{name} rejected: {status}"));
                self.acknowledge(delivery.with_reason(&status.to_string()), Verdict::Rejected);
            }
            Ok(status) => {
                self.release(delivery, status);
                if let Some(code) = status.code().filter(|code| EXIT_NOT_STARTED.contains(code)) {
                    self.stop(Err(Failure::failed(format!(
                        "exit code {code} means that a command was not found or can't be run; the worker has stopped, \
                         so that no further record loses an attempt"
                    ))));
                }
            }
            Err(CommandError::LockLost(why)) => {
                print_message(format!("warning: the command for {name} was killed, because its lock was lost: {why}"));
                self.ended += 1;
                self.counts.unconfirmed += 1;
            }
            Err(CommandError::TimedOut) => self.release(delivery, "its command was killed at --command-timeout"),
            Err(CommandError::Killed) => self.release(delivery, "its command was killed"),
            Err(CommandError::Wait(error)) => {
                self.release(delivery, "the exit status of its command is unknown");
                self.stop(Err(Failure::failed(format!("can't wait for the command for {name}: {error}"))));
            }
        }
    }

    /// Releases a record, and says what becomes of it.
    fn release(&mut self, delivery: QueueDelivery, why: impl std::fmt::Display) {
        let at_limit = self.config.as_ref().filter(|config| delivery.delivery_count() >= config.delivery_count_limit);
        let note = match at_limit {
            None => "",
            Some(ShareConfig { dead_letter_topic: Some(_), .. }) => {
                "; it is out of attempts, and becomes a dead letter"
            }
            Some(ShareConfig { drops_dead_records: false, .. }) => "; it is out of attempts, and waits for a redrive",
            Some(_) => "; it is out of attempts, and is SKIPPED because the queue has --no-dead-letters",
        };
        print_message(format!("{} released: {why}{note}", delivery_name(&delivery)));
        self.acknowledge(delivery.with_reason(&why.to_string()), Verdict::Released);
    }

    fn acknowledge(&mut self, delivery: QueueDelivery, verdict: Verdict) {
        let name = delivery_name(&delivery);
        let confirmation: Confirmation = match verdict {
            Verdict::Accepted => delivery.accept(),
            Verdict::Released => delivery.release(),
            Verdict::Rejected => delivery.reject(),
        };
        self.ended += 1;
        self.confirmations.push(confirmation.map(move |result| (name, verdict, result)).boxed_local());
    }

    /// Kills the running commands, and releases their records.
    async fn kill_commands(&mut self) {
        std::mem::take(&mut self.kills).into_values().for_each(|kill| _ = kill.send(CommandError::Killed));
        self.stop(Err(Failure::failed(format!("{} command(s) were killed", self.commands.len()))));
        while let Some(ended) = self.commands.join_next().await {
            if let Ok((delivery, result)) = ended {
                self.on_command_end(delivery, result);
            }
        }
    }
}

fn record_id(delivery: &QueueDelivery) -> (TopicPartition, Offset) {
    let record = delivery.record();
    (TopicPartition::new(record.topic_id, record.partition), record.offset)
}

/// Names a delivery in messages, as in `orders/3@17 (delivery 2)`.
fn delivery_name(delivery: &QueueDelivery) -> String {
    let record = delivery.record();
    format!("{}/{}@{} (delivery {})", record.topic, record.partition, record.offset, delivery.delivery_count())
}
