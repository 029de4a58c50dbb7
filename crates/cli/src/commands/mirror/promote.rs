//! `highwater mirror cut-over` and `fail-over`: promote topics, so that producers can write to them.

use std::time::Duration;

use clap::Args;
use highwater_client::{
    CutOverOptions, MirrorGroupState, MirrorLoss, MirrorStatus, MirrorStep, MirrorTopicState, MirrorTopicStatus,
};
use highwater_types::words::count;
use serde_json::json;
use tokio::time::Instant;

use super::status::{FENCE, format_partitions};
use super::{describe_losses, join_lines, select_topics, some_of, wait_unless_interrupted};
use crate::args::{ConfirmArgs, ConnectArgs, parse_seconds};
use crate::completion;
use crate::failure::Outcome;
use crate::output::{OutputArgs, print_message};
use crate::prompt;

const NOTHING_PROMOTED: &str = "the topics are promoted already";

/// Fence the source, and promote topics once they have all its records.
///
/// Stop the producers at the source first, and start them here afterwards. The fence is one ACL at the source for each
/// topic, which denies Write to all users. It stays after the cut-over, and does not stop super users. If the cut-over
/// fails, no topic is promoted, and the fence is removed.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  highwater mirror cut-over old
  highwater mirror cut-over old orders payments
  highwater mirror cut-over old --no-fence            # for a source without ACLs")]
pub struct CutOver {
    /// Mirror name.
    #[arg(add = completion::mirrors())]
    name: String,
    /// Topic names. [default: all that are not promoted]
    #[arg(value_name = "TOPIC", add = completion::topics())]
    topics: Vec<String>,
    /// Create no ACL at the source. Records that producers still write there never get here.
    #[arg(long)]
    no_fence: bool,
    /// Cut over even if the source got records in the last 10 s.
    #[arg(long)]
    force: bool,
    /// Cut over despite the losses that the mirror reports, such as topics that an application needs and that are left
    /// out.
    #[arg(long)]
    accept_loss: bool,
    /// Time after which the cut-over fails, and the topics follow the source again. At most 1h.
    #[arg(long, default_value = "60s", value_parser = parse_seconds, value_name = "TIME")]
    abort_after: Duration,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Promote topics as they are, if the source is lost or a topic is stopped.
///
/// The source is not called, so it is not fenced. Records that were not copied yet are lost, and open transactions are
/// aborted. Without topic names, the mirror copies nothing any more, and the members of all groups are admitted.
/// If the mirror knows of a loss, the command lists it, and needs a confirmation or --yes.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  highwater mirror fail-over old                      # the source is lost
  highwater mirror fail-over old orders               # keeps the records of a stopped topic")]
pub struct FailOver {
    /// Mirror name.
    #[arg(add = completion::mirrors())]
    name: String,
    /// Topic names. [default: all]
    #[arg(value_name = "TOPIC", add = completion::topics())]
    topics: Vec<String>,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl CutOver {
    pub async fn run(self) -> Outcome {
        let admin = self.connect.connect().await?.admin();
        let before = admin.describe_mirror(&self.name).await?;
        let options = CutOverOptions::default()
            .topics(self.topics.clone())
            .skip_fence(self.no_fence)
            .force(self.force)
            .accept_loss(self.accept_loss)
            .timeout(Some(self.abort_after));
        let accepted = before.losses_of(MirrorStep::CutOver, &self.topics);
        if self.accept_loss && !accepted.is_empty() {
            print_message(join_lines(describe_losses("accepted", &accepted)));
        }
        let began = Instant::now();
        let cut_over = async { Ok(admin.cut_over_mirror(&self.name, options).await?) };
        let after =
            wait_unless_interrupted(cut_over, "the cut-over continues, and the same command waits for it again")
                .await?;
        let elapsed = began.elapsed();
        let was_promoted = |name: &str| before.topics.iter().any(|topic| topic.topic == name && is_promoted(topic));
        let mut promoted = select_topics(&after, &self.topics)?;
        promoted.retain(|topic| is_promoted(topic) && !was_promoted(&topic.topic));
        let document = json!({"promoted": names(&promoted), "elapsed_ms": elapsed.as_millis() as u64, "status": after});
        self.output.print(&document, |_| format_cut_over(&after, &promoted, elapsed, self.no_fence))
    }
}

impl FailOver {
    pub async fn run(self) -> Outcome {
        let name = &self.name;
        let admin = self.connect.connect().await?.admin();
        let shown = admin.describe_mirror(name).await?;
        let mut promoted = select_topics(&shown, &self.topics)?;
        promoted.retain(|topic| !is_promoted(topic));
        let losses = shown.losses_of(MirrorStep::FailOver, &self.topics);
        if !promoted.is_empty() || !losses.is_empty() {
            print_message(format_loss(&promoted, &losses));
        }
        let effect = format!(
            "This promotes {} of mirror {name}, and loses everything that was not copied.",
            count(promoted.len(), "topic")
        );
        if losses.is_empty() {
            self.confirm.ask(&self.connect, &effect)?;
        } else if !self.confirm.yes {
            prompt::confirm(&effect)?;
        }
        let before = admin.fail_over_mirror(name, &self.topics, self.confirm.yes || !losses.is_empty()).await?;
        let promoted = names(&promoted);
        let document = json!({"promoted": promoted, "status_before": before});
        self.output.print(&document, |_| format_fail_over(name, &promoted, self.topics.is_empty()))
    }
}

fn is_promoted(topic: &MirrorTopicStatus) -> bool {
    topic.state == MirrorTopicState::Promoted
}

fn names<'a>(topics: &[&'a MirrorTopicStatus]) -> Vec<&'a str> {
    topics.iter().map(|topic| topic.topic.as_str()).collect()
}

/// Describes a cut-over that has `promoted` some topics of a mirror.
pub(super) fn format_cut_over(
    mirror: &MirrorStatus,
    promoted: &[&MirrorTopicStatus],
    elapsed: Duration,
    skips_fence: bool,
) -> String {
    let mut lines = vec![if promoted.is_empty() {
        NOTHING_PROMOTED.to_owned()
    } else {
        let topics = some_of("topic", &names(promoted));
        format!("promoted {topics} in {:.1} s; producers can write here now", elapsed.as_secs_f64())
    }];
    let (fenced, unfenced): (Vec<_>, Vec<_>) = promoted.iter().copied().partition(|topic| topic.is_fenced);
    if !fenced.is_empty() {
        let topics = some_of("topic", &names(&fenced));
        lines.push(format!(
            "the source is fenced for {topics}: the ACL `{FENCE}` stays there, and does not stop super users"
        ));
    }
    if !unfenced.is_empty() {
        let topics = some_of("topic", &names(&unfenced));
        lines.push(if skips_fence {
            format!("the source is not fenced for {topics}: records that are written there from now on never get here")
        } else {
            format!(
                "no fence was created for {topics}: the source had that ACL already, or the cut-over began with \
                 --no-fence"
            )
        });
    }
    let unpromoted: Vec<_> = mirror.topics.iter().filter(|topic| !is_promoted(topic)).collect();
    let unmoved = mirror.groups.iter().filter(|group| group.state != MirrorGroupState::Moved);
    let unmoved: Vec<&str> = unmoved.map(|group| group.group.as_str()).collect();
    if !unpromoted.is_empty() {
        lines.push(format!("yet to be promoted: {}", some_of("topic", &names(&unpromoted))));
    }
    if !unmoved.is_empty() {
        lines.push(format!(
            "yet to move: {}; restart the consumers with this cluster's address",
            some_of("group", &unmoved)
        ));
    }
    let name = &mirror.name;
    lines.push(match (unpromoted.is_empty(), unmoved.is_empty()) {
        (false, _) => format!("next: highwater mirror cut-over {name}"),
        (true, false) => format!("next, once all groups have moved: highwater mirror delete {name}"),
        (true, true) => format!("next: highwater mirror delete {name}"),
    });
    join_lines(lines)
}

/// Says what a fail-over of these topics loses.
pub(super) fn format_loss(topics: &[&MirrorTopicStatus], losses: &[MirrorLoss]) -> String {
    // A partition with a lag may lack records that its leader has not heard of.
    let table = format_partitions(topics.iter().copied(), |partition| {
        partition.offsets_behind() != Some(0) || partition.behind.is_some_and(|lag| !lag.is_zero())
    });
    let lines = [
        "would be lost: all records that the source gets from now on".to_owned(),
        "groups repeat the records since the last copy of their offsets, and open transactions are aborted".to_owned(),
        "a fail-over can't fence the source: make sure that no producer writes there if it comes back".to_owned(),
    ];
    let table = (!table.is_empty()).then_some(table);
    let lines = join_lines(describe_losses("would be lost", losses).chain(lines));
    table.into_iter().chain([lines]).collect::<Vec<_>>().join("\n")
}

fn format_fail_over(mirror: &str, promoted: &[&str], is_whole_mirror: bool) -> String {
    let mut lines = vec![if promoted.is_empty() {
        NOTHING_PROMOTED.to_owned()
    } else {
        format!("promoted {}; producers can write here now", some_of("topic", promoted))
    }];
    if is_whole_mirror {
        lines
            .push(format!("mirror {mirror} has failed over: it copies nothing any more, and all groups can join here"));
        lines.push(format!("next: highwater mirror delete {mirror}"));
    }
    join_lines(lines)
}
