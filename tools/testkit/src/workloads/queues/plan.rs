//! Draws the configs of a queue and the records of its writer from a seed.

use std::sync::Arc;
use std::time::Duration;

use highwater_client::{GroupAlteration, NewTopic};
use highwater_env::Entropy;
use highwater_types::share::dead_letter;

use crate::history::{QueueRules, Removal};

/// A limit that no record reaches. Without dead letters, only such a limit lets the oracle tell a record that was
/// skipped from one that has used up its deliveries.
const LIMIT_OUT_OF_REACH: u16 = 100;
const DEFAULT_WINDOW: (u32, u32) = (2_000, 100_000);

/// The properties of a queue that a run can ask for. The seed decides all others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueueKind {
    /// A queue without order.
    Plain,
    /// A queue with `share.ordering=key`.
    Ordered,
    /// Retention or compaction removes records of the topic before they are finished.
    Pruned,
    /// The topic's replicas do not fsync, and unclean elections may truncate it.
    Fast,
}

/// The keys of a writer's records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Keys {
    Few,
    /// One key has a third of all records.
    Hot,
    Many,
}

/// Everything that a seed has decided about a queue. Its topic has the name of its group.
#[derive(Debug, Clone)]
pub struct QueuePlan {
    pub(super) kind: QueueKind,
    pub(super) rules: QueueRules,
    pub(super) removal: Removal,
    pub(super) keys: Keys,
    pub(super) has_transactions: bool,
    /// The time for which the queue has records and no workers, at the beginning of the load.
    pub(super) idle: Duration,
    /// The writer begins with hundreds of records that are due much later. Only for such a large window does the
    /// coordinator write many updates between two snapshots (T68).
    pub(super) has_backlog: bool,
    copies_dead_letters: bool,
    /// Retention deletes unfinished records too, a second after they have expired.
    limits_retention_wait: bool,
    /// `share.partition.max.record.locks` and `share.partition.max.pending.records`.
    window: (u32, u32),
}

pub(super) fn one_of<T: Copy>(random: &dyn Entropy, items: &[T]) -> T {
    items[random.below(items.len() as u64) as usize]
}

impl QueuePlan {
    pub fn draw(random: &dyn Entropy, name: &str, kind: QueueKind) -> Self {
        let chance = |percent| random.below(100) < percent;
        let millis = |values: &[u64]| Duration::from_millis(one_of(random, values));
        let has_dead_letters = chance(65);
        let rules = QueueRules {
            topic: name.into(),
            is_ordered: kind == QueueKind::Ordered || kind != QueueKind::Plain && chance(50),
            reads_committed: chance(50),
            starts_at_latest: chance(30),
            lock: millis(&[1_000, 2_000, 4_000]),
            delivery_limit: if has_dead_letters || chance(20) {
                one_of(random, &[1, 3, 3, 5, 5])
            } else {
                LIMIT_OUT_OF_REACH
            },
            backoff: millis(&[0, 100, 1_000]),
            backoff_max: millis(&[1_000, 3_000]),
            dead_letters: has_dead_letters.then(|| format!("{}{name}", dead_letter::TOPIC_PREFIX).into()),
        };
        let removal = one_of(random, &[Removal::Retention, Removal::Compaction]);
        let window = one_of(random, &[(4, 20), (20, 50), DEFAULT_WINDOW, DEFAULT_WINDOW]);
        Self {
            kind,
            removal: if kind == QueueKind::Pruned { removal } else { Removal::OnRequest },
            keys: one_of(random, &[Keys::Few, Keys::Hot, Keys::Many]),
            // A loss in a topic with transactions would excuse most checks.
            has_transactions: kind != QueueKind::Fast && chance(if rules.reads_committed { 80 } else { 20 }),
            idle: if rules.starts_at_latest { millis(&[0, 5_000, 9_000]) } else { Duration::ZERO },
            copies_dead_letters: chance(50),
            has_backlog: window == DEFAULT_WINDOW && chance(40),
            limits_retention_wait: chance(50),
            window,
            rules,
        }
    }

    /// The name of the group and of its topic.
    pub fn name(&self) -> &Arc<str> {
        &self.rules.topic
    }

    /// The name of the dead-letter topic, if the queue has one.
    pub fn dead_letter_topic(&self) -> Option<&Arc<str>> {
        self.rules.dead_letters.as_ref()
    }

    pub(super) fn configure_topic(&self, topic: NewTopic) -> NewTopic {
        let configs: &[_] = match self.removal {
            Removal::Retention if self.limits_retention_wait => {
                &[("retention.ms", "2000"), ("retention.queue.wait.max.ms", "1000"), ("segment.ms", "1000")]
            }
            Removal::Retention => &[("retention.ms", "3000"), ("segment.ms", "1000")],
            Removal::Compaction => {
                &[("cleanup.policy", "compact"), ("segment.ms", "1000"), ("min.cleanable.dirty.ratio", "0.05")]
            }
            Removal::OnRequest if self.kind == QueueKind::Fast => {
                &[("durability", "replicated"), ("unclean.leader.election", "balanced")]
            }
            Removal::OnRequest => &[],
        };
        configs.iter().fold(topic, |topic, (key, value)| topic.config(*key, *value))
    }

    pub(super) fn group_configs(&self) -> GroupAlteration {
        let rules = &self.rules;
        let configs = GroupAlteration::new()
            .set("share.ordering", if rules.is_ordered { "key" } else { "none" })
            .set("share.isolation.level", if rules.reads_committed { "read_committed" } else { "read_uncommitted" })
            .set("share.auto.offset.reset", if rules.starts_at_latest { "latest" } else { "earliest" })
            .set("share.record.lock.duration.ms", rules.lock.as_millis().to_string())
            .set("share.delivery.count.limit", rules.delivery_limit.to_string())
            .set("share.redelivery.backoff.ms", rules.backoff.as_millis().to_string())
            .set("share.redelivery.backoff.max.ms", rules.backoff_max.as_millis().to_string())
            .set("share.partition.max.record.locks", self.window.0.to_string())
            .set("share.partition.max.pending.records", self.window.1.to_string());
        match &rules.dead_letters {
            Some(topic) => configs
                .set("errors.deadletterqueue.topic.name", &**topic)
                .set("errors.deadletterqueue.copy.record.enable", self.copies_dead_letters.to_string()),
            None if self.window == DEFAULT_WINDOW => configs,
            // Dead records would fill a small window, and nobody redrives them.
            None => configs.set("errors.deadletterqueue.topic.name", ""),
        }
    }

    /// Returns whether a record that is always released uses up its deliveries soon.
    pub(super) fn survives_poison(&self) -> bool {
        self.rules.delivery_limit < LIMIT_OUT_OF_REACH
    }
}
