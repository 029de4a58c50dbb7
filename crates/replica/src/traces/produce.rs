//! The times of a produce request, and the trace that they make.
//!
//! Example: broker 1 leads topic `orders`, brokers 2 and 3 follow, and the disk of broker 3 is slow. The request is
//! committed once broker 3 has synced the records:
//!
//! ```text
//! produce                      0 ms ├──────────────────────────┤ 980 ms
//!   queue                           ├┤
//!   write orders                     ├─────────────────────────┤
//!     check                          ├┤
//!     append                          ├┤
//!     fsync                             ├─┤                       the leader's disk
//!     follower 2                       ├────┤
//!       copy                           ├─┤
//!       fsync                            ├──┤
//!     follower 3                       ├───────────────────────┤
//!       copy                           ├─┤
//!       fsync                            ├─────────────────────┤
//! ```

use std::net::IpAddr;
use std::sync::Arc;

use highwater_proto::otlp::any_value::Value;
use highwater_security::Principal;
use highwater_types::{BrokerId, Offset, TimestampMs, TopicPartition, TraceParent};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Tracer;
use super::span::{Span, keep_slowest};

/// A produce request that is traced if it takes long. Its steps note their times here.
pub struct ProduceTrace {
    tracer: Arc<Tracer>,
    times: Mutex<ProduceTimes>,
}

struct ProduceTimes {
    user: Principal,
    address: Option<IpAddr>,
    arrived: Instant,
    /// The request left the queue, and its records were checked and appended from then on.
    began: Instant,
    /// The first sampled span that a record belongs to.
    parent: Option<TraceParent>,
    partitions: Vec<(TopicPartition, PartitionTimes)>,
}

/// The times of a produce request at one partition. `None`: the request has not come to this step, or it needed none.
#[derive(Debug, Default)]
pub struct PartitionTimes {
    /// The check of the records began.
    pub began: Option<Instant>,
    /// The records were found to be valid.
    pub checked: Option<Instant>,
    /// The coordinator of the transaction was asked whether the partition takes part.
    pub coordinator_asked: Option<Instant>,
    pub coordinator_responded: Option<Instant>,
    /// The records were in the leader's log.
    pub appended: Option<Instant>,
    /// The beginning and the end of the fsync after which the records were on the leader's disk.
    pub synced: Option<(Instant, Instant)>,
    /// The followers that the request had to wait for.
    pub followers: Vec<FollowerTimes>,
    pub ended: Option<Instant>,
    /// The timestamp of the first record.
    pub first_timestamp: Option<TimestampMs>,
    pub base_offset: Option<Offset>,
    pub error: Option<String>,
}

#[derive(Debug)]
pub struct FollowerTimes {
    broker: BrokerId,
    /// The records were in the follower's log.
    pub copied: Option<Instant>,
    /// The follower had the records as durably as the topic asks for.
    pub acknowledged: Option<Instant>,
}

impl ProduceTrace {
    /// Begins to note the times of a request that has left the queue.
    pub fn begin(
        tracer: &Arc<Tracer>,
        user: &Principal,
        address: Option<IpAddr>,
        arrived: Instant,
        partitions: impl Iterator<Item = TopicPartition>,
    ) -> Box<Self> {
        let times = ProduceTimes {
            user: user.clone(),
            address,
            arrived,
            began: Instant::now(),
            parent: None,
            partitions: partitions.map(|tp| (tp, PartitionTimes::default())).collect(),
        };
        Box::new(Self { tracer: Arc::clone(tracer), times: Mutex::new(times) })
    }

    /// Notes a step at the partition with index `slot`. `note` gets the current time.
    pub fn note(&self, slot: u32, note: impl FnOnce(&mut PartitionTimes, Instant)) {
        if let Some((_, times)) = self.times.lock().partitions.get_mut(slot as usize) {
            note(times, Instant::now());
        }
    }

    /// Makes the request a part of the client's trace that `header` of a record names. Only the first call has an
    /// effect.
    pub fn note_parent(&self, header: &[u8]) {
        let mut times = self.times.lock();
        times.parent = times.parent.or_else(|| TraceParent::parse(header));
    }

    /// Ends the request.
    pub fn finish(&self) {
        let times = self.times.lock();
        self.tracer.finish(times.arrived, times.parent, |now, unix_ms| times.to_span(now, unix_ms));
    }
}

impl ProduceTimes {
    /// Returns the span of a request that ends at `ended`, which is `ended_unix_ms` by the wall clock.
    fn to_span(&self, ended: Instant, ended_unix_ms: i64) -> Span {
        let took_ms = ended.saturating_duration_since(self.arrived).as_millis();
        let arrived_unix_ms = ended_unix_ms.saturating_sub(i64::try_from(took_ms).unwrap_or(i64::MAX));
        let writes = self.partitions.iter();
        let mut writes: Vec<Span> =
            writes.filter_map(|(tp, times)| times.to_span(*tp, ended, arrived_unix_ms)).collect();
        keep_slowest(&mut writes);
        let mut request = Span::new("produce", self.arrived, ended);
        request.attributes.push(("enduser.id", Value::StringValue(self.user.to_string())));
        if let Some(address) = self.address {
            request.attributes.push(("client.address", Value::StringValue(address.to_string())));
        }
        let partitions = i64::try_from(self.partitions.len()).unwrap_or(i64::MAX);
        request.attributes.push(("highwater.partitions", Value::IntValue(partitions)));
        request.error = writes.iter().find_map(|write| write.error.clone());
        request.add("queue", self.arrived, self.began);
        request.parts.extend(writes);
        request
    }
}

impl PartitionTimes {
    /// Returns the times of a follower.
    pub fn follower(&mut self, broker: BrokerId) -> &mut FollowerTimes {
        let index = self.followers.iter().position(|times| times.broker == broker).unwrap_or_else(|| {
            self.followers.push(FollowerTimes::new(broker));
            self.followers.len() - 1
        });
        &mut self.followers[index]
    }

    /// Returns the span of the partition. Returns `None` if the request was given up before it came to the partition.
    fn to_span(&self, tp: TopicPartition, request_ended: Instant, arrived_unix_ms: i64) -> Option<Span> {
        let began = self.began?;
        let ended = self.ended.unwrap_or(request_ended);
        let mut write = Span::new("write", began, ended);
        write.partition = Some(tp);
        write.error.clone_from(&self.error);
        if let Some(offset) = self.base_offset {
            write.attributes.push(("highwater.base_offset", Value::IntValue(offset.get())));
        }
        let first_timestamp = self.first_timestamp.filter(|at| *at != TimestampMs::NONE);
        let age = first_timestamp.map(|at| arrived_unix_ms.saturating_sub(at.get()));
        // Applications can choose the timestamps, also later ones.
        if let Some(age) = age.filter(|age| *age >= 0) {
            write.attributes.push(("highwater.record_age_ms", Value::IntValue(age)));
        }
        let checked = self.checked.unwrap_or(ended);
        write.add("check", began, checked);
        if let Some(asked) = self.coordinator_asked {
            write.add("transaction coordinator", asked, self.coordinator_responded.unwrap_or(ended));
        }
        if let Some(appended) = self.appended {
            write.add("append", self.coordinator_responded.unwrap_or(checked), appended);
            if let Some((began, synced)) = self.synced {
                write.add("fsync", began, synced);
            }
            self.followers.iter().for_each(|follower| follower.add_to(&mut write, appended));
        }
        Some(write)
    }
}

impl FollowerTimes {
    pub fn new(broker: BrokerId) -> Self {
        Self { broker, copied: None, acknowledged: None }
    }

    /// Adds the follower's span to that of the partition.
    fn add_to(&self, write: &mut Span, appended: Instant) {
        let acknowledged = self.acknowledged.unwrap_or(write.ended);
        let span = write.add(format!("follower {}", self.broker), appended, acknowledged);
        if self.acknowledged.is_none() {
            span.error = Some("the follower had not acknowledged the records when the request ended".to_owned());
        }
        // A follower whose fsync ended before its next fetch acknowledges both steps together.
        if let Some(copied) = self.copied.filter(|copied| *copied < acknowledged) {
            span.add("copy", appended, copied);
            span.add("fsync", copied, acknowledged);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use highwater_types::{PartitionId, TopicId};

    use super::*;

    /// Returns the span of a request that arrives at `start`, and ends 980 ms later.
    fn request(start: Instant, followers: Vec<FollowerTimes>, error: Option<&str>) -> Span {
        let at = |ms| Some(start + Duration::from_millis(ms));
        let partition = PartitionTimes {
            began: at(1),
            checked: at(2),
            appended: at(3),
            synced: at(4).zip(at(9)),
            followers,
            ended: at(980),
            first_timestamp: Some(TimestampMs::new(4_900)),
            error: error.map(str::to_owned),
            ..PartitionTimes::default()
        };
        let times = ProduceTimes {
            user: Principal::anonymous(),
            address: None,
            arrived: start,
            began: start + Duration::from_millis(1),
            parent: None,
            partitions: vec![(TopicPartition::new(TopicId::from_u128(1), PartitionId::new(0)), partition)],
        };
        times.to_span(start + Duration::from_millis(980), 5_980)
    }

    fn follower(start: Instant, broker: u32, copied_ms: u64, acknowledged_ms: Option<u64>) -> FollowerTimes {
        let at = |ms| start + Duration::from_millis(ms);
        let broker = BrokerId::new(broker);
        FollowerTimes { broker, copied: Some(at(copied_ms)), acknowledged: acknowledged_ms.map(at) }
    }

    /// Returns a line for each span, with its times in milliseconds since `start`.
    fn lines(span: &Span, start: Instant, indent: &str) -> Vec<String> {
        let ms = |at: Instant| at.duration_since(start).as_millis();
        let mut all = vec![format!("{indent}{} {}-{}", span.name, ms(span.began), ms(span.ended))];
        all.extend(span.parts.iter().flat_map(|part| lines(part, start, &format!("{indent} "))));
        all
    }

    #[test]
    fn the_spans_show_which_disk_the_request_waited_for() {
        let start = Instant::now();
        let followers = vec![follower(start, 2, 5, Some(12)), follower(start, 3, 5, Some(980))];
        let span = request(start, followers, None);
        let expected = [
            "produce 0-980",
            " queue 0-1",
            " write 1-980",
            "  check 1-2",
            "  append 2-3",
            "  fsync 4-9",
            "  follower 2 3-12",
            "   copy 3-5",
            "   fsync 5-12",
            "  follower 3 3-980",
            "   copy 3-5",
            "   fsync 5-980",
        ];
        assert_eq!(lines(&span, start, ""), expected);
        assert_eq!(span.error, None);
        // The request arrived at 5,000 ms, and its first record was made at 4,900 ms.
        assert!(span.parts[1].attributes.contains(&("highwater.record_age_ms", Value::IntValue(100))));
    }

    #[test]
    fn a_follower_that_has_not_acknowledged_is_marked_as_failed() {
        let start = Instant::now();
        let followers = vec![follower(start, 2, 5, Some(12)), follower(start, 3, 5, None)];
        let span = request(start, followers, Some("timed out"));
        assert_eq!(span.error.as_deref(), Some("timed out"));
        let failed: Vec<_> = span.parts[1].parts.iter().filter(|part| part.error.is_some()).collect();
        assert_eq!(failed.len(), 1);
        assert_eq!(lines(failed[0], start, ""), ["follower 3 3-980", " copy 3-5", " fsync 5-980"]);
    }
}
