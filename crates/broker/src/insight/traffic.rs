//! Rates of the traffic between a broker and its clients, from the counters of the topics.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use highwater_diagnostics::{TopicActivity, TrafficSample};
use highwater_replica::{TopicCounters, Topics};
use highwater_types::{TimestampMs, TopicId};

/// The number of samples that a [`TrafficHistory`] keeps.
const SAMPLES_MAX: usize = 60;

/// The traffic of one topic since the start of the process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Transferred {
    pub bytes_in: u64,
    pub records_in: u64,
    pub bytes_out: u64,
    pub records_out: u64,
}

/// The traffic of all topics since the start of the process. `None` stands for the topics that share counters.
pub(super) type TransferredByTopic = BTreeMap<Option<TopicId>, Transferred>;

/// Reads the counters of all topics. Topics that are not `known` lose their counters.
pub(super) fn read_counters(topics: &Topics, known: impl Fn(TopicId) -> bool) -> TransferredByTopic {
    let (own, others) = topics.all(known);
    let own = own.iter().map(|(topic, counters)| (Some(*topic), Transferred::read(counters)));
    own.chain([(None, Transferred::read(others))]).collect()
}

impl Transferred {
    fn read(counters: &TopicCounters) -> Self {
        Self {
            bytes_in: counters.bytes_in.get(),
            records_in: counters.records_in.get(),
            bytes_out: counters.bytes_out.get(),
            records_out: counters.records_out.get(),
        }
    }

    /// Returns the rates of the traffic since `earlier`, which was `time` ago. The sizes in the result are 0.
    pub fn rates_since(self, earlier: Self, time: Duration) -> TopicActivity {
        // Right after the start of the process, a single record would look like a high rate.
        let seconds = time.as_secs_f64().max(1.0);
        let rate = |now: u64, before: u64| now.saturating_sub(before) as f64 / seconds;
        TopicActivity {
            bytes_in_per_second: rate(self.bytes_in, earlier.bytes_in),
            records_in_per_second: rate(self.records_in, earlier.records_in),
            bytes_out_per_second: rate(self.bytes_out, earlier.bytes_out),
            records_out_per_second: rate(self.records_out, earlier.records_out),
            ..TopicActivity::default()
        }
    }
}

/// The whole traffic in each of the last [`SAMPLES_MAX`] intervals.
#[derive(Debug, Default)]
pub(super) struct TrafficHistory {
    /// The end of the last interval, and the counts at that time.
    last: (Duration, TransferredByTopic),
    samples: VecDeque<TrafficSample>,
}

impl TrafficHistory {
    /// Ends an interval. `now` is measured from the start of the process, and `at` is the same time by the clock.
    pub fn end_interval(&mut self, now: Duration, at: TimestampMs, counts: &TransferredByTopic) {
        let (began, before) = &self.last;
        let time = now.saturating_sub(*began);
        let mut sample = TrafficSample { at, bytes_in_per_second: 0.0, bytes_out_per_second: 0.0 };
        for (topic, transferred) in counts {
            let rates = transferred.rates_since(before.get(topic).copied().unwrap_or_default(), time);
            sample.bytes_in_per_second += rates.bytes_in_per_second;
            sample.bytes_out_per_second += rates.bytes_out_per_second;
        }
        self.last = (now, counts.clone());
        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back(sample);
    }

    /// Returns the samples, oldest first.
    pub fn samples(&self) -> Vec<TrafficSample> {
        self.samples.iter().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(of: &[(u128, u64)]) -> TransferredByTopic {
        let one = |(topic, bytes_in): &(u128, u64)| {
            (Some(TopicId::from_u128(*topic)), Transferred { bytes_in: *bytes_in, ..Transferred::default() })
        };
        of.iter().map(one).collect()
    }

    #[test]
    fn the_history_adds_up_all_topics_also_while_some_are_created_and_deleted() {
        let mut history = TrafficHistory::default();
        let mut end = |seconds: u64, of: &[(u128, u64)]| {
            let at = TimestampMs::new(i64::try_from(seconds).unwrap());
            history.end_interval(Duration::from_secs(seconds), at, &counts(of));
            history.samples().last().map(|sample| (sample.at.get(), sample.bytes_in_per_second))
        };
        assert_eq!(end(10, &[(1, 100)]), Some((10, 10.0)));
        assert_eq!(end(20, &[(1, 100), (2, 300)]), Some((20, 30.0)));
        assert_eq!(end(30, &[(2, 400)]), Some((30, 10.0)), "the deleted topic does not count as negative");
        for n in 4..100 {
            end(n * 10, &[(2, 400)]);
        }
        let first = history.samples().first().map(|sample| sample.at.get());
        assert_eq!((history.samples().len(), first), (SAMPLES_MAX, Some(400)));
    }

    #[test]
    fn rates_count_what_was_transferred_since_the_earlier_time() {
        let earlier = Transferred { bytes_in: 100, records_in: 10, bytes_out: 0, records_out: 0 };
        let now = Transferred { bytes_in: 400, records_in: 40, bytes_out: 600, records_out: 60 };
        let rates = now.rates_since(earlier, Duration::from_secs(30));
        assert_eq!((rates.bytes_in_per_second, rates.records_in_per_second), (10.0, 1.0));
        assert_eq!((rates.bytes_out_per_second, rates.records_out_per_second), (20.0, 2.0));
        let at_the_start = now.rates_since(Transferred::default(), Duration::from_millis(1));
        assert!((at_the_start.records_in_per_second - 40.0).abs() < f64::EPSILON);
    }
}
