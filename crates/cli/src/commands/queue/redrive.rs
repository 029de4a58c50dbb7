//! `highwater queue redrive`: delivers the dead letters of a queue again.

use clap::Args;
use highwater_client::ErrorCode;
use highwater_record_tools::{MissingOriginal, MissingReason, Redrive, RedriveError, RedriveReport};
use highwater_types::words::count;

use super::require_queue;
use crate::args::ConnectArgs;
use crate::completion;
use crate::failure::{Failure, Outcome};
use crate::output::{OutputArgs, format_thousands, print_message};

/// The most missing originals that are shown to people.
const MISSING_SHOWN_MAX: usize = 10;

/// Redeliver a queue's dead letters to that queue only, with their delivery counts reset.
///
/// The records are delivered from their original topic, so other queues and consumers see no duplicates. The consumer
/// group QUEUE.redrive tracks the progress. If an original is not in its topic any more, the command stops there and
/// fails, unless --republish or --skip-missing is set. While another redrive of the queue runs, this one waits, for at
/// most --timeout.
///
/// In a queue without a dead-letter topic, the command redelivers the dead records that the queue has kept.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  highwater queue redrive billing --dry-run
  highwater queue redrive billing --max 1       # test a fix on one record
  highwater queue redrive billing
  highwater queue redrive billing --republish")]
pub struct RedriveCommand {
    /// Queue name.
    #[arg(add = completion::queues())]
    queue: String,
    /// Maximum number of dead letters to redrive.
    #[arg(long, short = 'n', value_parser = clap::value_parser!(u64).range(1..), value_name = "COUNT")]
    max: Option<u64>,
    /// If an original is missing, produce the dead letter's copy to its topic. All consumers of the topic get that
    /// record. Nothing is republished to a compacted topic, where it would replace a newer record.
    #[arg(long)]
    republish: bool,
    /// If an original is missing and is not republished, skip its dead letter. Also skip dead letters that were deleted
    /// before a redrive had read them.
    #[arg(long)]
    skip_missing: bool,
    /// Count the dead letters without redriving them.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl RedriveCommand {
    pub async fn run(self) -> Outcome {
        let queue = &self.queue;
        let client = self.connect.connect().await?;
        require_queue(&client.admin(), queue).await?;
        let redrive = Redrive {
            records_max: self.max.unwrap_or(u64::MAX),
            republishes: self.republish,
            skips_missing: self.skip_missing,
            is_dry_run: self.dry_run,
            ..Redrive::of_queue(&client, queue, self.connect.timeout).await?
        };
        let mut report = RedriveReport::default();
        let finished = redrive.run(&client, &mut report).await;
        if finished.is_ok() || report != RedriveReport::default() {
            self.output
                .print(&report, |report| report_text(report, redrive.dead_letter_topic.as_deref(), self.dry_run))?;
        }
        finished.map_err(to_failure)?;
        if self.dry_run {
            print_message("nothing was changed (--dry-run)");
        }
        if report.missing == 0 {
            return Ok(());
        }
        if report.missing_originals.iter().any(|missing| missing.reason == MissingReason::TopicNotAuthorized) {
            return Err(Failure::failed(
                "the redrive has stopped at a topic that you are not authorized to describe; a user who may read all \
                 topics of the queue can resume it",
            ));
        }
        let has_copies = !self.republish && report.missing_originals.iter().any(|missing| missing.can_be_republished);
        let remedy = if has_copies { "--republish produces their copies, and " } else { "" };
        Err(Failure::failed(format!(
            "the originals of {} dead letter(s) are missing, and {} more wait behind them; {remedy}--skip-missing \
             skips them",
            format_thousands(report.missing),
            format_thousands(report.waiting)
        )))
    }
}

fn report_text(report: &RedriveReport, topic: Option<&str>, is_dry_run: bool) -> String {
    let would = if is_dry_run { "would be " } else { "" };
    let mut text = match topic {
        Some(topic) => format!("{} of {topic} {would}redriven", count(report.redriven, "dead letter")),
        None => format!("{} {would}redriven", count(report.redriven, "dead record")),
    };
    for (records, what) in [
        (report.republished, format!("{would}republished")),
        (report.skipped, format!("{would}skipped")),
        (report.deleted, "deleted before".to_owned()),
        (report.foreign, "not of this queue".to_owned()),
    ] {
        if records > 0 {
            text.push_str(&format!(", {} {what}", format_thousands(records)));
        }
    }
    let shown = report.missing_originals.iter().take(MISSING_SHOWN_MAX);
    for MissingOriginal { topic, partition, offset, reason, can_be_republished } in shown.clone() {
        let note = if *can_be_republished { "" } else { "; it can't be republished" };
        text.push_str(&format!("\n{topic}/{partition}@{offset} is missing: {reason}{note}"));
    }
    match report.republished + report.skipped + report.missing - shown.count() as u64 {
        0 => text,
        more => format!("{text}\n{} more are missing", format_thousands(more)),
    }
}

fn to_failure(error: RedriveError) -> Failure {
    match error {
        RedriveError::Admin(error) if error.code == ErrorCode::Throttled => Failure::from(error)
            .with_note("let workers finish some records; this command then resumes where it stopped"),
        RedriveError::Admin(error) => error.into(),
        RedriveError::Consume(error) => error.into(),
        RedriveError::Commit(error) => error.into(),
        RedriveError::Produce(error) => error.into(),
        RedriveError::Setting(error) => Failure::usage(error),
        RedriveError::Silence { .. }
        | RedriveError::Gap { .. }
        | RedriveError::Busy { .. }
        | RedriveError::TimedOut => Failure::failed(error),
    }
}
