//! Waits until the topics of mirrors have caught up with their sources.

use std::collections::BTreeSet;
use std::time::Duration;

use highwater_client::{Admin, ErrorCode, MirrorStatus, MirrorTopicState, MirrorTopicStatus};
use tokio::time::{Instant, sleep};

use super::status::{copied_offsets, describe_stop, format_percent};
use super::{join_lines, wait_unless_interrupted};
use crate::failure::{Failure, Outcome};
use crate::output::{format_rate, format_thousands};
use crate::progress::Progress;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A topic that gets records all the time keeps up if its lag stays within this.
const LAG_MAX: Duration = Duration::from_secs(1);
/// The time for which the lag must stay within [`LAG_MAX`]. A first copy that began 0.5 s ago also has a lag of 0.5 s.
const KEEPING_UP_MIN: Duration = Duration::from_secs(2);
/// The time for which a problem must last to be shown. The partitions of a new mirror have no leaders for a moment.
const PROBLEM_AGE_MIN: Duration = Duration::from_secs(2);
/// The time that brokers get to learn of a new mirror.
const NEW_MIRROR_WAIT: Duration = Duration::from_secs(10);

/// How close a copy is to its source. The order is from far to close.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Closeness {
    /// The copy lags, has a problem, or has offsets that are not known.
    Behind,
    /// The lag is at most [`LAG_MAX`].
    WithinLagMax,
    /// The copy has all offsets of the source.
    Complete,
}

/// Does the same as [`wait_until_caught_up`] for a mirror that the asked broker may not know yet.
pub(super) async fn wait_for_new_mirror(admin: &Admin, name: &str) -> Outcome {
    let known_by = Instant::now() + NEW_MIRROR_WAIT;
    let describe = async || loop {
        match admin.describe_mirror(name).await {
            Err(error) if error.code == ErrorCode::InvalidRequest && Instant::now() < known_by => {
                sleep(POLL_INTERVAL).await
            }
            result => return Ok(vec![result?]),
        }
    };
    wait_until_caught_up(describe).await.map(drop)
}

/// Polls `describe` and shows the progress, until all topics that are not promoted have caught up. Returns the last
/// status. Fails if a topic is stopped.
pub(super) async fn wait_until_caught_up(
    describe: impl AsyncFn() -> Outcome<Vec<MirrorStatus>>,
) -> Outcome<Vec<MirrorStatus>> {
    let poll = async {
        let mut progress = Progress::new();
        let (mut behind_at, mut healthy_at) = (Instant::now(), Instant::now());
        let mut shown = BTreeSet::new();
        loop {
            let mirrors = describe().await?;
            check_none_stopped(&mirrors)?;
            match closeness(&mirrors) {
                Closeness::Complete => return Ok(mirrors),
                Closeness::WithinLagMax if behind_at.elapsed() >= KEEPING_UP_MIN => return Ok(mirrors),
                Closeness::WithinLagMax => {}
                Closeness::Behind => behind_at = Instant::now(),
            }
            let problems = problems(&mirrors);
            if problems.is_empty() {
                healthy_at = Instant::now();
                shown.clear();
            } else if healthy_at.elapsed() >= PROBLEM_AGE_MIN {
                problems.difference(&shown).for_each(|problem| progress.print(&format!("problem: {problem}")));
                shown = problems;
            }
            let (copied, total, text) = describe_progress(&mirrors);
            progress.show(copied, total, text);
            sleep(POLL_INTERVAL).await;
        }
    };
    wait_unless_interrupted(poll, "the mirror keeps running, and `highwater mirror status --wait` shows its progress")
        .await
}

fn unpromoted(mirrors: &[MirrorStatus]) -> impl Iterator<Item = &MirrorTopicStatus> {
    mirrors.iter().flat_map(|mirror| &mirror.topics).filter(|topic| topic.state != MirrorTopicState::Promoted)
}

pub(super) fn check_none_stopped(mirrors: &[MirrorStatus]) -> Outcome {
    let stops =
        mirrors.iter().flat_map(|mirror| mirror.topics.iter().filter_map(|topic| describe_stop(&mirror.name, topic)));
    Failure::join_similar(stops.map(|lines| Failure::failed(join_lines(lines))).collect())
}

/// Returns the closeness of the topic that is furthest from its source.
pub(super) fn closeness(mirrors: &[MirrorStatus]) -> Closeness {
    if !problems(mirrors).is_empty() {
        return Closeness::Behind;
    }
    let of_topic = |topic: &MirrorTopicStatus| match topic.offsets_behind() {
        Some(0) => Closeness::Complete,
        Some(_) if topic.behind().is_some_and(|lag| lag <= LAG_MAX) => Closeness::WithinLagMax,
        Some(_) | None => Closeness::Behind,
    };
    unpromoted(mirrors).map(of_topic).min().unwrap_or(Closeness::Complete)
}

fn problems(mirrors: &[MirrorStatus]) -> BTreeSet<String> {
    let of_topics =
        unpromoted(mirrors).filter_map(|topic| Some(format!("topic {}: {}", topic.topic, topic.problem.as_ref()?)));
    mirrors.iter().flat_map(|mirror| mirror.problems.iter().cloned()).chain(of_topics).collect()
}

/// Returns the copied offsets, all offsets, and a text about both. Leaves out topics whose offsets are not known.
pub(super) fn describe_progress(mirrors: &[MirrorStatus]) -> (u64, u64, String) {
    let add = |sum: (u64, u64), (copied, total)| (sum.0.saturating_add(copied), sum.1.saturating_add(total));
    let (copied, total) = unpromoted(mirrors).filter_map(copied_offsets).fold((0, 0), add);
    if total == 0 {
        return (0, 0, "waiting for the source's offsets".to_owned());
    }
    let rate = format_rate(mirrors.iter().map(|mirror| mirror.bytes_per_second as f64).sum());
    let percent = format_percent(copied, total);
    (
        copied,
        total,
        format!("{} of {} offsets copied ({percent}), {rate}", format_thousands(copied), format_thousands(total)),
    )
}
