//! The recent throughput of topics and lag of groups, for their charts.
//!
//! Samples are taken only while the console is in use, because each needs a report of all brokers.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use highwater_types::{GroupId, TopicName};
use tokio::time::Instant;

use crate::overview::{ByteRates, ClusterOverview};

/// The time between two samples.
pub const INTERVAL: Duration = Duration::from_secs(10);
/// The number of samples that are kept: those of 15 minutes.
const SAMPLES: usize = 91;
/// The time after the last request of a viewer for which samples are taken.
const SAMPLED_FOR: Duration = Duration::from_secs(3600);
/// The number of topics, and of groups, in one sample.
const ENTRIES_MAX: usize = 250;

/// The largest values at one time.
struct Largest<K, V> {
    /// `None`: the value is not known.
    values: BTreeMap<K, Option<V>>,
    /// All other values are zero.
    is_complete: bool,
}

impl<K: Ord + Clone, V: Copy + Default> Largest<K, V> {
    fn new<'a>(all: impl Iterator<Item = (&'a K, Option<V>)>, size: fn(V) -> f64) -> Self
    where
        K: 'a,
    {
        let mut all: Vec<_> = all.filter(|(_, value)| value.is_none_or(|value| size(value) > 0.0)).collect();
        all.sort_by(|(_, one), (_, other)| other.map_or(0.0, size).total_cmp(&one.map_or(0.0, size)));
        let is_complete = all.len() <= ENTRIES_MAX;
        Self {
            values: all.into_iter().take(ENTRIES_MAX).map(|(key, value)| (key.clone(), value)).collect(),
            is_complete,
        }
    }

    fn get(&self, key: &K) -> Option<V> {
        self.values.get(key).copied().unwrap_or_else(|| self.is_complete.then(V::default))
    }
}

/// The state of the cluster at one time.
pub struct Sample {
    traffic: Largest<TopicName, ByteRates>,
    lags: Largest<GroupId, u64>,
}

impl Sample {
    pub fn new(overview: &ClusterOverview) -> Self {
        let traffic = overview.topics.iter().map(|topic| (&topic.name, Some(topic.traffic)));
        let mut lags = Largest::new(overview.groups.iter().map(|group| (&group.id, group.lag)), |lag| lag as f64);
        lags.is_complete &= !overview.report.lacks_groups();
        Self { traffic: Largest::new(traffic, |rates| rates.bytes_in + rates.bytes_out), lags }
    }
}

/// See the [module](self).
#[derive(Default)]
pub struct History {
    /// The oldest first. `None`: there was no report.
    samples: VecDeque<Option<Sample>>,
    /// `None`: no samples are taken.
    viewed_at: Option<Instant>,
}

impl History {
    /// Notes the request of a viewer. Returns whether the caller has to begin taking samples.
    pub fn on_view(&mut self) -> bool {
        self.viewed_at.replace(Instant::now()).is_none()
    }

    /// Adds a sample. Returns whether more are wanted.
    pub fn add(&mut self, sample: Option<Sample>) -> bool {
        if self.viewed_at.is_none_or(|at| at.elapsed() >= SAMPLED_FOR) {
            *self = Self::default();
            return false;
        }
        self.samples.push_back(sample);
        self.samples.drain(..self.samples.len().saturating_sub(SAMPLES));
        true
    }

    /// Returns a topic's traffic in the last 15 minutes, the oldest first. `None`: not known.
    pub fn traffic(&self, topic: &TopicName) -> Vec<Option<ByteRates>> {
        self.series(|sample| sample.traffic.get(topic))
    }

    /// Returns the same for a group's lag.
    pub fn lag(&self, group: &GroupId) -> Vec<Option<u64>> {
        self.series(|sample| sample.lags.get(group))
    }

    fn series<V: Clone>(&self, value: impl Fn(&Sample) -> Option<V>) -> Vec<Option<V>> {
        let known = self.samples.iter().map(|sample| value(sample.as_ref()?));
        std::iter::repeat_n(None, SAMPLES - self.samples.len()).chain(known).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_that_is_left_out_is_zero_only_if_no_other_was() {
        let lags = |count: u64| {
            let keys = Vec::from_iter(0..count);
            Largest::new(keys.iter().map(|key| (key, Some(*key))), |lag: u64| lag as f64)
        };
        assert_eq!([0, 1, 250].map(|key| lags(251).get(&key)), [Some(0), Some(1), Some(250)]);
        assert_eq!([0, 1, 251].map(|key| lags(252).get(&key)), [None, None, Some(251)]);
    }

    #[tokio::test(start_paused = true)]
    async fn samples_cover_15_minutes_and_end_an_hour_after_the_last_view() {
        let overview = ClusterOverview::new(std::sync::Arc::new(crate::examples::busy()));
        let topic = overview.topics.iter().find(|topic| topic.traffic.bytes_in > 0.0).unwrap();
        let mut history = History::default();
        assert!(history.on_view() && !history.on_view());
        assert!(history.add(Some(Sample::new(&overview))) && history.add(None));
        assert_eq!(history.traffic(&topic.name)[88..], [None, Some(topic.traffic), None]);
        (0..90).for_each(|_| assert!(history.add(None)));
        assert_eq!(history.traffic(&topic.name), [None; SAMPLES]);
        tokio::time::advance(SAMPLED_FOR).await;
        assert!(!history.add(None) && history.on_view());
    }
}
