//! Logs which controllers do not respond, once for each change, and what it means for the quorum. openraft's own
//! messages about this are filtered out, because it logs several lines for each attempt.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

/// A controller that is silent for a shorter time is not reported. Restarts and elections take less than this.
const SILENCE_MIN: Duration = Duration::from_secs(1);
/// A failed call that is older than this says nothing any more, because the controller may have come back.
const FAILURE_AGE_MAX: Duration = Duration::from_secs(10);

/// The time since which a controller does not respond.
#[derive(Debug)]
struct Silence {
    /// The time of the first failed call.
    since: Instant,
    /// The time of the last failed call.
    last: Instant,
    /// The silence was logged.
    is_logged: bool,
}

/// The controllers that did not respond to the last call to them.
#[derive(Debug, Default)]
pub(super) struct Reachability {
    silent: BTreeMap<u64, Silence>,
}

impl Reachability {
    /// Notes that a call to `controller` has failed. If the silence has to be logged now, returns how long it
    /// has lasted.
    pub(super) fn on_failure(&mut self, controller: u64, now: Instant) -> Option<Duration> {
        let new_silence = Silence { since: now, last: now, is_logged: false };
        let silence = self.silent.entry(controller).or_insert(new_silence);
        if now.duration_since(silence.last) > FAILURE_AGE_MAX {
            *silence = Silence { since: now, last: now, is_logged: false };
        }
        silence.last = now;
        let lasted = now.duration_since(silence.since);
        (lasted >= SILENCE_MIN && !std::mem::replace(&mut silence.is_logged, true)).then_some(lasted)
    }

    /// Notes that `controller` has responded. If its silence was logged, returns how long it lasted.
    pub(super) fn on_response(&mut self, controller: u64, now: Instant) -> Option<Duration> {
        // This is the normal case, and has to be fast.
        if self.silent.is_empty() {
            return None;
        }
        let silence = self.silent.remove(&controller)?;
        silence.is_logged.then(|| now.duration_since(silence.since))
    }

    /// Returns the controllers that did not respond to the last call, if that was not long ago, each with the time
    /// since which they do not respond.
    pub(super) fn silent(&self, now: Instant) -> Vec<(u64, Duration)> {
        let is_current = |silence: &Silence| now.duration_since(silence.last) <= FAILURE_AGE_MAX;
        let current = self.silent.iter().filter(|(_, silence)| is_current(silence));
        current.map(|(id, silence)| (*id, now.duration_since(silence.since))).collect()
    }

    /// Describes what the silence of some of the `voters` means for the quorum.
    pub(super) fn describe_consequence(&self, voters: &BTreeSet<u64>, now: Instant) -> String {
        let is_silent = |id: &&u64| {
            self.silent
                .get(id)
                .is_some_and(|silence| silence.is_logged && now.duration_since(silence.last) <= FAILURE_AGE_MAX)
        };
        let all = voters.len();
        let silent = voters.iter().filter(is_silent).count();
        let left = all.saturating_sub(silent);
        let needed = all / 2 + 1;
        match left.checked_sub(needed) {
            None => format!(
                "{left} of {all} controllers are left and {needed} are needed: no topic can be changed and no \
                 partition gets another leader until more are back"
            ),
            Some(0) => format!(
                "{left} of {all} controllers are left, which is just a quorum: another failure would \
                lose it"
            ),
            Some(spare) => format!(
                "{left} of {all} controllers are left, and the quorum tolerates {spare} more \
                failure(s)"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_silent_controller_is_logged_once_and_again_when_it_is_back() {
        let mut reach = Reachability::default();
        let now = Instant::now();
        let after = |ms: u64| now + Duration::from_millis(ms);
        assert_eq!(reach.on_failure(2, now), None);
        assert_eq!(reach.on_response(2, after(500)), None, "a short silence is not told of");
        assert_eq!(reach.on_failure(2, after(600)), None);
        assert_eq!(reach.on_failure(2, after(1700)), Some(Duration::from_millis(1100)));
        assert_eq!(reach.on_failure(2, after(1800)), None, "once");
        let voters = BTreeSet::from([1, 2, 3]);
        assert!(reach.describe_consequence(&voters, after(1800)).contains("just a quorum"));
        reach.on_failure(3, after(1800));
        assert!(reach.on_failure(3, after(2900)).is_some());
        assert_eq!(reach.silent(after(2900)), [(2, Duration::from_millis(2300)), (3, Duration::from_millis(1100))]);
        assert!(
            reach.describe_consequence(&voters, after(2900)).contains("1 of 3 controllers are left and 2 are needed")
        );
        assert_eq!(reach.on_response(2, after(3600)), Some(Duration::from_secs(3)));
        assert_eq!(reach.on_response(2, after(3700)), None);
    }
}
