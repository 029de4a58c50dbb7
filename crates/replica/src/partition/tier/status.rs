//! The state of a tier for operators, with the failures of its calls to the bucket.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_types::{TierProblem, TierProblemKind, TierStatus};

use super::TierHandle;
use crate::partition::Partition;
use crate::partition::fetch::last_stable;

/// A failed read is reported for this time, unless it fails again. Only a consumer retries it.
const READ_PROBLEM_TIME: Duration = Duration::from_secs(300);

/// The work on a tier. Each kind fails and recovers by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Activity {
    Upload,
    Retention,
    Deletion,
    Read,
    /// The scrubber's verification. Its problem is a lost object that can't be replaced.
    Scrub,
    /// The replacement of a lost object.
    Repair,
}

struct Problem {
    kind: TierProblemKind,
    message: String,
    first_at: Duration,
    last_at: Duration,
}

#[derive(Default)]
pub(super) struct Problems(BTreeMap<Activity, Problem>);

impl Problems {
    /// Notes the outcome of an activity. `None`: it has succeeded.
    pub fn set(&mut self, activity: Activity, failure: Option<(TierProblemKind, String)>, now: Duration) {
        self.expire(now);
        let first_at = self.0.remove(&activity).map_or(now, |before| before.first_at);
        self.0.extend(failure.map(|(kind, message)| (activity, Problem { kind, message, first_at, last_at: now })));
    }

    /// Returns whether uploads fail because the tier's last records are not in the bucket.
    pub fn has_lost_newest(&self) -> bool {
        self.0.get(&Activity::Upload).is_some_and(|problem| problem.kind == TierProblemKind::ObjectLost)
    }

    /// Notes that the tier has another newest object. A former leader has no upload whose success would end the
    /// problem.
    pub fn forget_lost_newest(&mut self) {
        if self.has_lost_newest() {
            self.0.remove(&Activity::Upload);
        }
    }

    fn expire(&mut self, now: Duration) {
        self.0.retain(|activity, problem| *activity != Activity::Read || now < problem.last_at + READ_PROBLEM_TIME);
    }

    fn worst(&mut self, now: Duration) -> Option<TierProblem> {
        self.expire(now);
        let worst = self.0.values().max_by_key(|problem| (problem.kind, std::cmp::Reverse(problem.first_at)))?;
        Some(TierProblem {
            kind: worst.kind,
            message: worst.message.clone(),
            lasted: now.saturating_sub(worst.first_at),
        })
    }
}

impl Partition {
    /// Returns whether this broker is to lead the partition, and serves nothing before it has read from the bucket.
    pub fn waits_for_bucket(&self) -> bool {
        self.lock().is_leading_postponed()
    }

    /// Returns `None` unless the partition is tiered, and the metadata names this broker as its leader.
    pub fn tier_status(&self) -> Option<TierStatus> {
        let state = &mut *self.lock();
        let now = self.context.clock.now();
        state.tier_term(self.tp)?;
        let start = state.log_start();
        let committed = state.high_watermark();
        let tier = state.tier.as_mut()?;
        let log = state.log.open()?;
        let end = tier.view.state.end().max(start);
        if tier.downloads.lost_at.take_if(|lost| *lost < start).is_some() {
            tier.problems.set(Activity::Read, None, now);
        }
        let no_bucket = self.context.tiering.is_none().then(|| TierProblem {
            kind: TierProblemKind::NoBucket,
            message: format!("broker {} has no tier.bucket setting", self.context.me),
            lasted: now,
        });
        Some(TierStatus {
            start,
            end,
            bytes: tier.view.state.bytes,
            local_start: log.start_offset(),
            local_bytes: log.size_bytes(),
            waiting_bytes: log.estimate_bytes(end, committed),
            waiting_for: tier.waiting_since.map_or(Duration::ZERO, |since| now.saturating_sub(since)),
            is_held_by_transaction: end < committed && last_stable(log, committed) <= end,
            is_paused: state.config.tier.is_paused || self.tiering().is_ok_and(|tiering| tiering.settings.read_only),
            problem: no_bucket.or_else(|| tier.problems.worst(now)),
        })
    }
}

impl TierHandle {
    /// Notes the outcome of an activity. `None`: it has succeeded.
    pub(crate) fn set_tier_problem(&self, activity: Activity, failure: Option<(TierProblemKind, String)>) {
        if let Some(tier) = &mut self.partition.lock().tier {
            tier.problems.set(activity, failure, self.partition.context.clock.now());
        }
    }
}
