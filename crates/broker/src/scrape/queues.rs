//! The metrics of queues, for each group and topic.
//!
//! The coordinator of a queue writes its gauges, so a queue without workers has them too. The leaders of its partitions
//! write its counters.
//!
//! **Invariants**
//! - The number of pairs of group and topic with samples of their own is limited, as for consumer groups.
//! - No counter goes backwards. That includes the sample which all further pairs share.

use std::collections::{BTreeMap, BTreeSet};

use highwater_metadata::ClusterImage;
use highwater_metrics::{Page, families as f};
use highwater_replica::Topics;
use highwater_types::GroupId;
use highwater_types::share::{QueueCounters, QueueStatus};
use parking_lot::Mutex;

use super::groups::{GroupTopic, GroupTopics};
use crate::coordinator::QueueProgress;

type Totals = BTreeMap<GroupTopic, QueueCounters>;

/// Remembers between scrapes which queues have samples of their own.
#[derive(Default)]
pub(crate) struct QueueMetrics {
    with_gauges: GroupTopics,
    with_counters: GroupTopics,
    others: Mutex<SharedCounters>,
}

/// The counters of the pairs without samples of their own.
#[derive(Default)]
struct SharedCounters {
    /// The totals of these pairs at the last scrape.
    last: Totals,
    /// The sum of their growth. It stays when a pair is deleted, or gets a sample of its own.
    sum: QueueCounters,
}

impl QueueMetrics {
    /// Writes the gauges of the queues that this broker coordinates.
    pub(super) fn write_gauges(&self, queues: &[QueueProgress], image: &ClusterImage, page: &mut Page) {
        let mut all: BTreeMap<GroupTopic, Vec<&QueueStatus>> = BTreeMap::new();
        for queue in queues {
            for (tp, status) in &queue.partitions {
                all.entry((queue.group.clone(), tp.topic)).or_default().push(status);
            }
        }
        let excess = self.with_gauges.split_excess(&mut all);
        for ((group, topic), partitions) in &all {
            if let Some(topic) = image.topic(*topic) {
                write_gauges(group.as_str(), topic.name.as_str(), partitions, page);
            }
        }
        let others: Vec<&QueueStatus> =
            excess.into_values().flatten().filter(|status| status.lag().is_some()).collect();
        write_gauges(Topics::OTHERS, Topics::OTHERS, &others, page);

        let named: BTreeSet<&GroupId> = all.keys().map(|(group, _)| group).collect();
        let (own, others): (Vec<_>, Vec<_>) = queues.iter().partition(|queue| named.contains(&queue.group));
        own.iter().for_each(|queue| page.add(&f::QUEUE_WORKERS, &[queue.group.as_str()], queue.members.len()));
        page.add(&f::QUEUE_WORKERS, &[Topics::OTHERS], others.iter().map(|queue| queue.members.len()).sum::<usize>());
    }

    /// Writes the counters of this broker as a leader. `totals` is called under a lock, so that concurrent scrapes see
    /// the totals in order.
    pub(super) fn write_counters(&self, totals: impl FnOnce() -> Totals, image: &ClusterImage, page: &mut Page) {
        let mut others = self.others.lock();
        let mut all = totals();
        all.retain(|(_, topic), _| image.topic(*topic).is_some());
        others.update(self.with_counters.split_excess(&mut all));
        for ((group, topic), counters) in &all {
            if let Some(topic) = image.topic(*topic) {
                write_counters(group.as_str(), topic.name.as_str(), counters, page);
            }
        }
        write_counters(Topics::OTHERS, Topics::OTHERS, &others.sum, page);
    }
}

impl SharedCounters {
    fn update(&mut self, totals: Totals) {
        for (pair, counters) in &totals {
            self.sum += counters.since(self.last.get(pair).copied().unwrap_or_default());
        }
        self.last = totals;
    }
}

/// Writes the sums of `partitions`. Leaves out the lag and the unread offsets if a leader did not respond (T42).
fn write_gauges(group: &str, topic: &str, partitions: &[&QueueStatus], page: &mut Page) {
    let sum = |number: fn(&QueueStatus) -> Option<u64>| partitions.iter().copied().map(number).sum::<Option<u64>>();
    if let Some(lag) = sum(QueueStatus::lag) {
        page.add(&f::QUEUE_LAG, &[group, topic], lag);
    }
    let states = [
        ("ready", sum(|status| Some(status.ready))),
        ("locked", sum(|status| Some(status.locked))),
        ("delayed", sum(|status| Some(status.delayed))),
        ("blocked", sum(|status| Some(status.blocked))),
        ("dead_letter_pending", sum(|status| Some(status.dead_letters_pending))),
        ("dead", sum(|status| Some(status.dead))),
        ("unread", sum(QueueStatus::unread)),
    ];
    for (state, records) in states {
        if let Some(records) = records {
            page.add(&f::QUEUE_RECORDS, &[group, topic, state], records);
        }
    }
    page.add(&f::QUEUE_FULL_WINDOWS, &[group, topic], partitions.iter().filter(|status| status.is_window_full).count());
}

fn write_counters(group: &str, topic: &str, counters: &QueueCounters, page: &mut Page) {
    page.add(&f::QUEUE_DELIVERIES, &[group, topic], counters.delivered);
    page.add(&f::QUEUE_DELIVERIES_ENDED, &[group, topic, "accepted"], counters.accepted);
    page.add(&f::QUEUE_DELIVERIES_ENDED, &[group, topic, "released"], counters.released);
    page.add(&f::QUEUE_DELIVERIES_ENDED, &[group, topic, "rejected"], counters.rejected);
    page.add(&f::QUEUE_DELIVERIES_ENDED, &[group, topic, "expired"], counters.expired_locks);
    page.add(&f::QUEUE_EXHAUSTED, &[group, topic], counters.exhausted);
    page.add(&f::QUEUE_DEAD_LETTERS, &[group, topic], counters.dead_letters);
    page.add(&f::QUEUE_DELETED, &[group, topic], counters.deleted);
    page.add(&f::QUEUE_INVALID_DELIVERY_TIMES, &[group, topic], counters.invalid_delivery_times);
}

#[cfg(test)]
mod tests {
    use highwater_metadata::{Record, TopicState};
    use highwater_testkit::exposition::Exposition;
    use highwater_types::{Offset, PartitionId, TopicId, TopicName, TopicPartition};

    use super::super::groups::PAIRS_MAX;
    use super::*;

    const ORDERS: TopicId = TopicId::from_u128(1);

    /// Returns the page that `write` makes for a cluster with the topic `orders`.
    fn scrape(write: impl FnOnce(&ClusterImage, &mut Page)) -> Exposition {
        let name = TopicName::new("orders").unwrap();
        let topic = TopicState::new(ORDERS, name, Vec::new(), BTreeMap::new());
        let mut image = ClusterImage::default();
        let mut page = Page::default();
        image.replay(&Record::TopicCreated { topic }).unwrap();
        write(&image, &mut page);
        Exposition::parse(&page.to_string()).unwrap()
    }

    #[test]
    fn gauges_add_up_the_partitions_and_leave_out_an_unknown_lag() {
        let gauges = |second_end: Option<i64>| {
            let partition = |id, end: Option<i64>| {
                let status =
                    QueueStatus { ready: 2, delayed: 1, high_watermark: end.map(Offset::new), ..Default::default() };
                (TopicPartition::new(ORDERS, PartitionId::new(id)), status)
            };
            let partitions = [partition(0, Some(10)), partition(1, second_end)].into();
            let queue = QueueProgress {
                group: GroupId::new("g").unwrap(),
                members: vec![highwater_types::MemberId::new("m").unwrap(); 7],
                partitions,
            };
            let found = scrape(|image, page| QueueMetrics::default().write_gauges(&[queue], image, page));
            [
                found.value("highwater_queue_lag", &[("group", "g"), ("topic", "orders")]),
                found.value("highwater_queue_records", &[("group", "g"), ("topic", "orders"), ("state", "ready")]),
                found.value("highwater_queue_workers", &[("group", "g")]),
            ]
        };
        assert_eq!(gauges(Some(20)), [Some(36.0), Some(4.0), Some(7.0)]);
        assert_eq!(gauges(None), [None, Some(4.0), Some(7.0)]);
    }

    #[test]
    fn the_shared_counter_does_not_go_backwards_when_a_queue_gets_its_own() {
        let metrics = QueueMetrics::default();
        let others = |groups: std::ops::Range<usize>, delivered| {
            let counters = QueueCounters { delivered, ..QueueCounters::default() };
            let totals = groups.map(|n| ((GroupId::new(format!("g{n:04}")).unwrap(), ORDERS), counters)).collect();
            let found = scrape(|image, page| metrics.write_counters(|| totals, image, page));
            found.value("highwater_queue_deliveries_total", &[("group", Topics::OTHERS), ("topic", Topics::OTHERS)])
        };
        assert_eq!(others(0..PAIRS_MAX + 2, 10), Some(20.0));
        assert_eq!(others(1..PAIRS_MAX + 2, 11), Some(21.0));
    }
}
