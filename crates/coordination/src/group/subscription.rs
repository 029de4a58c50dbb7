//! The topics that members read. Patterns for topic names are compiled once, when they arrive.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use highwater_security::{ClientIdentity, ShareOwner, fits_share};
use highwater_types::is_internal_topic;

use crate::assignor::PartitionCounts;
use crate::name_pattern::TopicPattern;
use crate::{PatternError, Topics};

/// The topics that a member reads: those that it names, and those whose whole name matches a pattern.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Subscription {
    pub topics: BTreeSet<String>,
    /// Empty: the member has no pattern.
    pub pattern: String,
}

/// A change of a member's subscription. A part that is `None` stays as it was.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SubscriptionChange {
    pub topics: Option<BTreeSet<String>>,
    /// Empty: the member has no pattern any more.
    pub pattern: Option<String>,
}

impl From<Subscription> for SubscriptionChange {
    fn from(whole: Subscription) -> Self {
        Self { topics: Some(whole.topics), pattern: Some(whole.pattern) }
    }
}

impl SubscriptionChange {
    /// Returns the subscription after this change.
    pub(super) fn apply(&self, before: &Subscription) -> Subscription {
        Subscription {
            topics: self.topics.as_ref().unwrap_or(&before.topics).clone(),
            pattern: self.pattern.as_ref().unwrap_or(&before.pattern).clone(),
        }
    }
}

impl Subscription {
    /// The approximate size of the subscription in its member's record, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.topics.iter().map(String::len).sum::<usize>() + self.pattern.len()
    }
}

/// A subscription whose pattern is compiled.
#[derive(Debug, Clone, Default)]
pub(super) struct CompiledSubscription {
    stated: Subscription,
    /// `None`: there is no pattern, or another release has accepted one that this release rejects.
    matcher: Option<Arc<TopicPattern>>,
    /// The client that may see only some topics, to which the pattern is then limited. `None`: there is no pattern, or
    /// it can match all topics.
    viewer: Option<ClientIdentity>,
}

/// The compiled form follows from the stated one.
impl Ord for CompiledSubscription {
    fn cmp(&self, other: &Self) -> Ordering {
        let [own, others] = [self, other].map(|each| {
            let viewer = each.viewer.as_ref().map(|viewer| (&viewer.principal, viewer.address));
            (&each.stated.topics, &each.stated.pattern, viewer)
        });
        own.cmp(&others)
    }
}

impl PartialOrd for CompiledSubscription {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for CompiledSubscription {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for CompiledSubscription {}

impl Deref for CompiledSubscription {
    type Target = Subscription;
    fn deref(&self) -> &Subscription {
        &self.stated
    }
}

impl CompiledSubscription {
    /// Returns a subscription without a pattern.
    pub fn to_topics(topics: BTreeSet<String>) -> Self {
        Self { stated: Subscription { topics, pattern: String::new() }, matcher: None, viewer: None }
    }

    pub fn viewer(&self) -> Option<&ClientIdentity> {
        self.viewer.as_ref()
    }

    /// Returns the memory of the compiled pattern. Large patterns have a limit of their own, and are left out.
    pub fn compiled_bytes(&self) -> usize {
        self.matcher.as_ref().filter(|matcher| !matcher.is_large()).map_or(0, |matcher| matcher.bytes())
    }

    /// Returns the topics that the subscription names or matches now.
    pub fn partition_counts(&self, topics: &Topics) -> PartitionCounts {
        let named = self.stated.topics.iter().filter_map(|name| topics.id_of(name));
        let named = named.filter_map(|id| Some((id, topics.get(id)?)));
        // Patterns do not match internal topics, which have to be named.
        let matched = self.matcher.iter().flat_map(|matcher| {
            topics.iter().filter(|(_, topic)| {
                !is_internal_topic(topic.name.as_str())
                    && matcher.matches(topic.name.as_str())
                    && topics.may_see(self.viewer.as_ref(), &topic.name)
            })
        });
        named.chain(matched).map(|(id, topic)| (id, topic.partitions())).collect()
    }
}

/// The compiled patterns of all members. Members with the same pattern share it, so that a group of 1000 members does
/// not compile it 1000 times, and does not take 1000 times its memory.
#[derive(Debug, Clone, Default)]
pub(super) struct CompiledPatterns {
    /// Each pattern counts for the user whose member has stated it first. `None`: there is no access control.
    by_text: BTreeMap<String, (Arc<TopicPattern>, Option<ShareOwner>)>,
    /// The number of patterns at which those without a member are removed.
    cleanup_at: usize,
    /// The number of large patterns that were compiled for each user in the current period.
    attempts: BTreeMap<Option<ShareOwner>, usize>,
    period_ends_at: Duration,
}

impl CompiledPatterns {
    /// The number of patterns below which none is removed.
    const CLEANUP_MIN: usize = 16;
    /// The most different large patterns with which members can join. Without this limit, 1,000 members could take a
    /// GiB of memory, and seconds of the threads that serve producers.
    const LARGE_MAX: usize = 8;
    /// The most large patterns that are compiled for one user in a period. A pattern that is too complex uses up all
    /// attempts, because it takes longest.
    const ATTEMPTS_MAX: usize = 10;
    const PERIOD: Duration = Duration::from_secs(10);

    /// Begins the next period of attempts if it is due.
    pub fn on_time(&mut self, now: Duration) {
        if now >= self.period_ends_at {
            self.attempts.clear();
            self.period_ends_at = now + Self::PERIOD;
        }
    }

    /// Compiles the pattern of a subscription, unless it is known, and limits it to the topics that `viewer` may see.
    /// Fails if the pattern is broken or too large, or if it is one large pattern too many for the coordinator or for
    /// the viewer's share.
    pub fn compile(
        &mut self,
        stated: Subscription,
        viewer: Option<&ClientIdentity>,
    ) -> Result<CompiledSubscription, (Subscription, PatternError)> {
        self.compile_bounded(stated, viewer, true)
    }

    fn compile_bounded(
        &mut self,
        stated: Subscription,
        viewer: Option<&ClientIdentity>,
        limits_large: bool,
    ) -> Result<CompiledSubscription, (Subscription, PatternError)> {
        if stated.pattern.is_empty() {
            return Ok(CompiledSubscription { stated, matcher: None, viewer: None });
        }
        if let Some((known, _)) = self.by_text.get(&stated.pattern) {
            return Ok(CompiledSubscription { matcher: Some(Arc::clone(known)), stated, viewer: viewer.cloned() });
        }
        let owner = viewer.map(|viewer| ShareOwner::new(&viewer.principal, viewer.address));
        let allows_large = || !limits_large || self.admits_large(owner.as_ref());
        let matcher = match TopicPattern::parse(&stated.pattern, allows_large) {
            Ok(pattern) => Arc::new(pattern),
            Err(error) => {
                if error == PatternError::TooComplex {
                    self.attempts.insert(owner, Self::ATTEMPTS_MAX);
                }
                return Err((stated, error));
            }
        };
        if self.by_text.len() >= self.cleanup_at {
            self.remove_unused();
            self.cleanup_at = (self.by_text.len() * 2).max(Self::CLEANUP_MIN);
        }
        self.by_text.insert(stated.pattern.clone(), (Arc::clone(&matcher), owner));
        Ok(CompiledSubscription { stated, matcher: Some(matcher), viewer: viewer.cloned() })
    }

    /// Returns whether `user` may add another large pattern.
    fn admits_large(&mut self, user: Option<&ShareOwner>) -> bool {
        self.remove_unused();
        let large = self.by_text.values().filter(|(pattern, _)| pattern.is_large());
        let free = Self::LARGE_MAX.saturating_sub(large.clone().count());
        let held = large.filter(|(_, owner)| owner.as_ref() == user).count();
        let attempts = self.attempts.entry(user.cloned()).or_default();
        let admits = *attempts < Self::ATTEMPTS_MAX && free > 0 && (user.is_none() || fits_share(held, 1, free));
        *attempts += usize::from(admits);
        admits
    }

    fn remove_unused(&mut self) {
        self.by_text.retain(|_, (pattern, _)| Arc::strong_count(pattern) > 1);
    }

    /// Compiles a subscription from a record, however many large patterns there are. A pattern that this version
    /// rejects matches nothing.
    pub fn compile_recorded(&mut self, stated: Subscription, viewer: Option<&ClientIdentity>) -> CompiledSubscription {
        let compiled = self.compile_bounded(stated, viewer, false);
        compiled.unwrap_or_else(|(stated, _)| CompiledSubscription { stated, matcher: None, viewer: viewer.cloned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn by_pattern(pattern: &str) -> Subscription {
        Subscription { topics: BTreeSet::new(), pattern: pattern.to_owned() }
    }

    #[test]
    fn members_with_the_same_pattern_share_its_compiled_form_and_unused_ones_are_dropped() {
        let mut patterns = CompiledPatterns::default();
        let [one, two] = [(); 2].map(|()| patterns.compile(by_pattern("a.*"), None).unwrap().matcher.unwrap());
        assert!(Arc::ptr_eq(&one, &two));
        for number in 0..1000 {
            patterns.compile(by_pattern(&format!("b{number}")), None).unwrap();
        }
        assert!(patterns.by_text.len() <= CompiledPatterns::CLEANUP_MIN + 1, "{}", patterns.by_text.len());
        assert!(patterns.by_text.contains_key("a.*"), "members still have it");
    }

    #[test]
    fn only_new_large_patterns_are_rejected_and_only_while_members_have_too_many() {
        let mut patterns = CompiledPatterns::default();
        let large = |number: usize| by_pattern(&format!("{number}[a-z0-9]{{1,1000}}"));
        let mut members: Vec<_> =
            (0..CompiledPatterns::LARGE_MAX).map(|n| patterns.compile(large(n), None).unwrap()).collect();
        for rejected in [large(100), by_pattern(&"a|".repeat(2_000))] {
            assert_eq!(patterns.compile(rejected, None).unwrap_err().1, PatternError::TooManyLarge);
        }
        patterns.compile(large(0), None).unwrap();
        patterns.compile(by_pattern(r"orders-.*|[a-z0-9]{1,249}"), None).unwrap();
        assert!(patterns.compile_recorded(large(101), None).matcher.is_some(), "the log has this member already");
        members.pop();
        patterns.compile(large(100), None).unwrap();
    }

    #[test]
    fn a_user_leaves_large_patterns_for_others_also_after_a_failover() {
        let mut patterns = CompiledPatterns::default();
        let large = |number: usize| by_pattern(&format!("{number}[a-z0-9]{{1,1000}}"));
        let [alice, bob] = ["alice", "bob"]
            .map(|name| ClientIdentity { principal: highwater_security::Principal::user(name), address: None });
        let mut members = vec![patterns.compile_recorded(large(100), Some(&alice))];
        members.extend((0..10).filter_map(|number| patterns.compile(large(number), Some(&alice)).ok()));
        assert_eq!(members.len(), 6);
        let _of_bob = patterns.compile(large(200), Some(&bob)).unwrap();
        members.pop();
        patterns.compile(large(101), Some(&alice)).unwrap();
    }

    #[test]
    fn a_pattern_that_is_too_complex_is_tried_once_in_a_period() {
        let mut patterns = CompiledPatterns::default();
        for period in 0..2 {
            patterns.on_time(CompiledPatterns::PERIOD * period);
            for expected in [PatternError::TooComplex, PatternError::TooManyLarge] {
                assert_eq!(patterns.compile(by_pattern(".*a[ab]{1000}z"), None).unwrap_err().1, expected);
            }
        }
    }

    #[test]
    fn a_pattern_that_this_version_rejects_matches_nothing_when_it_comes_from_a_record() {
        let mut patterns = CompiledPatterns::default();
        assert!(patterns.compile(by_pattern("a)|(?:b"), None).is_err());
        let recorded = patterns.compile_recorded(by_pattern("a)|(?:b"), None);
        assert!(recorded.matcher.is_none() && recorded.pattern == "a)|(?:b");
    }
}
