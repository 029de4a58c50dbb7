//! Reports to the controllers how busy the partitions are that this broker leads, so that busy ones are led by
//! different brokers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use highwater_metadata::BrokerTraffic;
use highwater_replica::{Clock, Partitions, every};
use highwater_types::TopicPartition;

use crate::controller_link::ClusterLink;

const PERIOD: Duration = Duration::from_secs(60);
/// The number of periods over which the traffic is averaged.
const AVERAGED_PERIODS: u32 = 10;

pub(crate) async fn run(partitions: Arc<Partitions>, clock: Clock, link: ClusterLink) {
    let mut interval = every(PERIOD);
    let mut averages = TrafficAverages::default();
    loop {
        interval.tick().await;
        let all = partitions.all();
        let led = all.iter().filter_map(|(tp, partition)| Some((*tp, partition.led_client_bytes()?)));
        if let Some(traffic) = averages.end_period(led, clock.now()) {
            link.set_traffic(traffic);
        }
    }
}

/// The average traffic of each partition that this broker leads.
#[derive(Default)]
struct TrafficAverages {
    partitions: BTreeMap<TopicPartition, AverageTraffic>,
    /// The end of the last period. `None`: the first one has not ended.
    ended_at: Option<Duration>,
}

#[derive(Clone, Copy)]
struct AverageTraffic {
    /// The bytes at the end of the last period, counted from the start of the process.
    counted: u64,
    bytes_per_second: f64,
    periods: u32,
}

impl TrafficAverages {
    /// Ends a period. `led` has the bytes of each partition, counted from the start of the process. Returns `None` for
    /// the first period, because there is nothing to compare the bytes with.
    ///
    /// A partition counts from the second period on in which this broker leads it.
    fn end_period(&mut self, led: impl Iterator<Item = (TopicPartition, u64)>, now: Duration) -> Option<BrokerTraffic> {
        let seconds = self.ended_at.map(|before| now.saturating_sub(before).as_secs_f64().max(1.0));
        self.ended_at = Some(now);
        let mut before = std::mem::take(&mut self.partitions);
        let average = |(tp, counted): (TopicPartition, u64)| {
            let new = AverageTraffic { counted, bytes_per_second: 0.0, periods: 0 };
            let average = before.remove(&tp).zip(seconds).map_or(new, |(old, seconds)| old.add(counted, seconds));
            (tp, average)
        };
        self.partitions = led.map(average).collect();
        let rates = self.partitions.iter().map(|(tp, average)| (*tp, average.bytes_per_second as u64));
        seconds.map(|_| BrokerTraffic::new(rates))
    }
}

impl AverageTraffic {
    /// Adds a period of `seconds`. At first all periods count alike. Later the newest one counts for a tenth.
    fn add(self, counted: u64, seconds: f64) -> Self {
        let periods = (self.periods + 1).min(AVERAGED_PERIODS);
        let newest = counted.saturating_sub(self.counted) as f64 / seconds;
        let bytes_per_second = self.bytes_per_second + (newest - self.bytes_per_second) / f64::from(periods);
        Self { counted, bytes_per_second, periods }
    }
}

#[cfg(test)]
mod tests {
    use highwater_types::{PartitionId, TopicId};

    use super::*;

    #[test]
    fn the_traffic_is_averaged_and_counts_only_while_the_broker_leads() {
        let partition = |id| TopicPartition::new(TopicId::from_u128(1), PartitionId::new(id));
        let mut averages = TrafficAverages::default();
        let mut end = |minute: u64, led: &[(u32, u64)]| {
            let led = led.iter().map(|(id, kilobytes)| (partition(*id), kilobytes * 60_000));
            let traffic = averages.end_period(led, Duration::from_secs(minute * 60))?;
            let rate = |id| traffic.busy_partitions.get(&partition(id)).copied();
            Some([rate(0), rate(1)])
        };
        assert_eq!(end(1, &[(0, 500)]), None);
        assert_eq!(end(2, &[(0, 600), (1, 900)]), Some([Some(100_000), None]), "the first period of partition 1");
        assert_eq!(end(3, &[(0, 900), (1, 950)]), Some([Some(200_000), Some(50_000)]));
        assert_eq!(end(4, &[(1, 1_050)]), Some([None, Some(75_000)]), "another broker leads partition 0");
        assert_eq!(end(5, &[(0, 1_000), (1, 1_200)]), Some([None, Some(100_000)]));
    }
}
