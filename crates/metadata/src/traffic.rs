//! The traffic of the partitions that each broker leads. Plans use it to spread the traffic.

use std::collections::BTreeMap;

use highwater_types::TopicPartition;

use crate::broker_reports::BrokerReports;

/// Less traffic than this does not matter to a plan, in bytes per second.
pub(crate) const TRAFFIC_MIN: u64 = 1 << 20;

/// The traffic between one broker and its clients, over the last minutes. All values are bytes per second, written and
/// read together.
///
/// Only busy partitions are listed, so the report stays small: at most 100 partitions can have a hundredth of the
/// traffic each. All others count with their average.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BrokerTraffic {
    /// The partitions that have at least a hundredth of the traffic. The broker leads all of them.
    pub busy_partitions: BTreeMap<TopicPartition, u64>,
    /// The traffic of all other partitions that the broker leads, together.
    pub other_bytes: u64,
}

impl BrokerTraffic {
    /// Creates the report from the traffic of all partitions that the broker leads.
    pub fn new(led_partitions: impl IntoIterator<Item = (TopicPartition, u64)>) -> Self {
        let led_partitions: Vec<(TopicPartition, u64)> = led_partitions.into_iter().collect();
        let total = led_partitions.iter().fold(0_u64, |sum, (_, bytes)| sum.saturating_add(*bytes));
        let mut traffic = Self::default();
        for (partition, bytes) in led_partitions {
            if bytes > 0 && bytes >= total / 100 {
                traffic.busy_partitions.insert(partition, bytes);
            } else {
                traffic.other_bytes = traffic.other_bytes.saturating_add(bytes);
            }
        }
        traffic
    }

    /// Returns the traffic of all partitions together.
    pub fn total_bytes(&self) -> u64 {
        self.busy_partitions.values().fold(self.other_bytes, |sum, bytes| sum.saturating_add(*bytes))
    }

    /// Returns whether the difference to an earlier report can matter to a plan: a tenth of the traffic.
    pub fn differs_much_from(&self, before: &Self) -> bool {
        let tenth = (self.total_bytes().max(before.total_bytes()) / 10).max(TRAFFIC_MIN / 10);
        let bytes = |traffic: &Self, partition| traffic.busy_partitions.get(partition).copied().unwrap_or(0);
        let mut listed = self.busy_partitions.keys().chain(before.busy_partitions.keys());
        self.total_bytes().abs_diff(before.total_bytes()) >= tenth
            || listed.any(|partition| bytes(self, partition).abs_diff(bytes(before, partition)) >= tenth)
    }
}

/// The traffic of all brokers that have stated it.
pub type ClusterTraffic = BrokerReports<BrokerTraffic>;

#[cfg(test)]
mod tests {
    use highwater_types::{PartitionId, TopicId};

    use super::*;

    fn traffic(megabytes: &[u64]) -> BrokerTraffic {
        let partition = |id| TopicPartition::new(TopicId::from_u128(1), PartitionId::new(id));
        BrokerTraffic::new((0..).map(partition).zip(megabytes.iter().map(|bytes| bytes * 1_000_000)))
    }

    #[test]
    fn only_partitions_with_a_hundredth_of_the_traffic_are_listed() {
        let traffic = traffic(&[500, 0, 4, 496]);
        let listed: Vec<u32> = traffic.busy_partitions.keys().map(|partition| partition.partition.get()).collect();
        assert_eq!((listed, traffic.other_bytes, traffic.total_bytes()), (vec![0, 3], 4_000_000, 1_000_000_000));
    }

    #[test]
    fn a_report_is_news_if_a_tenth_of_the_traffic_has_changed() {
        let before = traffic(&[60, 40]);
        assert!(!traffic(&[64, 36]).differs_much_from(&before));
        assert!(traffic(&[50, 50]).differs_much_from(&before), "another partition is busy");
        assert!(traffic(&[72, 48]).differs_much_from(&before), "there is more in all");
        assert!(
            !BrokerTraffic { other_bytes: 50_000, ..Default::default() }.differs_much_from(&BrokerTraffic::default())
        );
    }
}
