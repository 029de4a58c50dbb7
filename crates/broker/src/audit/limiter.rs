//! Rate-limits the audit lines that clients can cause at will, such as those about rejected requests.
//!
//! **Invariants**
//! - Each user has limits of its own for each action. No user can suppress a line about another user or action.
//! - No event goes uncounted. If lines were suppressed and no later event reports them, [`AuditLimiter::flush`] writes
//!   the last of them, with the number of the others.
//! - Memory and the rate of lines are limited by the users and topics that exist, whatever names clients make up.
//!
//! Example: within 10 s, a user is rejected for 300 topics that do not exist, and then for the topic `orders`. The
//! first 256 names get a line each. The other 44 share one limit: the first has a line immediately, and the last one
//! after the interval, with `held_back=42`. `orders` exists, so it gets a line immediately.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::time::Duration;

use highwater_security::Principal;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Writes a line. The argument is the number of similar lines that were suppressed before it.
type WriteLine = Box<dyn FnOnce(u64) + Send>;

/// The limit for one kind of line.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LineLimit {
    /// Each subject has at most one line in this interval.
    pub interval: Duration,
    /// The number of [`Subject::Chosen`] with a limit of their own, for each user and action. Further ones share one.
    pub subjects_max: usize,
}

/// The subject of a line of the audit log, besides its user and its action.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Subject<T> {
    /// Something that exists in the cluster. It always has a limit of its own.
    Existing(T),
    /// Something of which a client can produce any number, such as a name or an address.
    Chosen(T),
}

/// The limits of all users of one broker.
#[derive(Default)]
pub struct AuditLimiter {
    /// The limits, by user and by the hash of the action.
    sources: Mutex<BTreeMap<(Principal, u64), Windows>>,
}

/// The windows of one user and action, by the hashes of their subjects. The key `None` has the shared one.
type Windows = BTreeMap<Option<u64>, Window>;

/// The time since the last line about a subject.
struct Window {
    interval: Duration,
    began: Instant,
    /// The number of suppressed lines, and the last of them.
    suppressed: Option<(u64, WriteLine)>,
}

impl AuditLimiter {
    /// Notes an event. If its line may be written now, returns the number of lines that were suppressed before it, and
    /// the caller writes the line. Otherwise returns `None`, and [`Self::flush`] may call `write_later`.
    pub(crate) fn admit(
        &self,
        limit: LineLimit,
        user: &Principal,
        action: impl Hash,
        subject: Subject<impl Hash>,
        write_later: impl FnOnce(u64) + Send + 'static,
    ) -> Option<u64> {
        let (Subject::Existing(about) | Subject::Chosen(about)) = &subject;
        let key = Some(hash(about));
        let mut sources = self.sources.lock();
        let windows = sources.entry((user.clone(), hash(&action))).or_default();
        let has_own_limit =
            matches!(subject, Subject::Existing(_)) || windows.len() < limit.subjects_max || windows.contains_key(&key);
        let key = key.filter(|_| has_own_limit);
        let window = windows.get_mut(&key);
        let held_back = window.as_ref().and_then(|window| window.suppressed.as_ref()).map_or(0, |(count, _)| *count);
        if let Some(window) = window.filter(|window| window.began.elapsed() < window.interval) {
            window.suppressed = Some((held_back + 1, Box::new(write_later)));
            return None;
        }
        windows.insert(key, Window { interval: limit.interval, began: Instant::now(), suppressed: None });
        Some(held_back)
    }

    /// Writes the last suppressed line of each window that is over, and forgets idle windows. A window is left alone
    /// for another tenth of its interval, so that a client that repeats its request reports the count by itself.
    pub(crate) fn flush(&self) {
        self.flush_where(|window| window.began.elapsed() >= window.interval + window.interval / 10);
    }

    /// Writes the last suppressed line of every window. A broker calls this when it shuts down. `Drop` would not do,
    /// because the process can exit while other parts still hold the limiter.
    pub fn flush_all(&self) {
        self.flush_where(|_| true);
    }

    /// Returns the number of events that no line has reported yet.
    pub fn unreported(&self) -> u64 {
        let sources = self.sources.lock();
        sources.values().flat_map(Windows::values).filter_map(|window| Some(window.suppressed.as_ref()?.0)).sum()
    }

    fn flush_where(&self, is_over: impl Fn(&Window) -> bool) {
        let mut due = Vec::new();
        self.sources.lock().retain(|_, windows| {
            windows.retain(|_, window| {
                if !is_over(window) {
                    return true;
                }
                window.began = Instant::now();
                let suppressed = window.suppressed.take();
                suppressed.map(|line| due.push(line)).is_some()
            });
            !windows.is_empty()
        });
        for (count, write) in due {
            write(count - 1);
        }
    }
}

fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::time::advance;

    use super::Subject::{Chosen, Existing};
    use super::*;

    const LIMIT: LineLimit = LineLimit { interval: Duration::from_secs(10), subjects_max: 256 };

    #[tokio::test(start_paused = true)]
    async fn made_up_names_hide_no_other_line_and_are_counted() {
        let limiter = AuditLimiter::default();
        let (written, late_lines) = mpsc::channel();
        let admit = |user, action, subject: Subject<u32>| {
            let (written, Chosen(name) | Existing(name)) = (written.clone(), subject);
            let write = move |held_back| written.send((name, held_back)).unwrap();
            limiter.admit(LIMIT, &Principal::user(user), action, subject, write)
        };
        assert_eq!((0..300).filter_map(|name| admit("mallory", "delete", Chosen(name))).count(), 257);
        assert_eq!(admit("mallory", "delete", Existing(1000)), Some(0));
        assert_eq!(admit("mallory", "read", Chosen(1001)), Some(0));
        assert_eq!(admit("alice", "delete", Chosen(1002)), Some(0));

        limiter.flush();
        assert_eq!(late_lines.try_iter().count(), 0);
        advance(Duration::from_secs(11)).await;
        limiter.flush();
        assert_eq!(late_lines.try_iter().collect::<Vec<_>>(), [(299, 42)]);
        advance(Duration::from_secs(11)).await;
        limiter.flush();
        assert!(limiter.sources.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_repeated_event_has_one_line_in_each_interval() {
        let limiter = AuditLimiter::default();
        let admit = || limiter.admit(LIMIT, &Principal::anonymous(), "read", Chosen("t"), |_| ());
        assert_eq!([admit(), admit(), admit()], [Some(0), None, None]);
        advance(LIMIT.interval).await;
        limiter.flush();
        assert_eq!([admit(), admit()], [Some(2), None]);
    }
}
