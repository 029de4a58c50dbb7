//! Compares a share-partition with a list of all records that is searched at each step.

use proptest::prelude::*;

use super::*;

const LOCK_MS: i64 = 30_000;
const LIMIT: u16 = 3;

#[derive(Debug, Clone)]
enum Step {
    Append {
        key: Option<u32>,
        delay_ms: i64,
    },
    Fetch {
        member: usize,
        max_records: usize,
    },
    /// Acquires records, and takes them back because their response can't be sent.
    AbandonFetch,
    Acknowledge {
        index: prop::sample::Index,
        kind: AcknowledgeType,
    },
    EndSession {
        member: usize,
        end: SessionEnd,
    },
    Pass(u32),
    Save,
    /// The changes since the last save are lost.
    FailOver,
}

fn step() -> impl Strategy<Value = Step> {
    use AcknowledgeType::{Accept, Reject, Release, Renew};
    let kind = prop::sample::select(vec![Accept, Accept, Release, Reject, Renew]);
    let delay_ms = prop::sample::select(vec![0, 0, 0, 5000]);
    let end = prop::sample::select(vec![SessionEnd::Closed, SessionEnd::Lost, SessionEnd::Handover]);
    prop_oneof![
        6 => (prop::option::weighted(0.8, 0..3_u32), delay_ms)
            .prop_map(|(key, delay_ms)| Step::Append { key, delay_ms }),
        5 => (0..3_usize, 1..4_usize).prop_map(|(member, max_records)| Step::Fetch { member, max_records }),
        1 => Just(Step::AbandonFetch),
        6 => (any::<prop::sample::Index>(), kind).prop_map(|(index, kind)| Step::Acknowledge { index, kind }),
        1 => (0..3_usize, end).prop_map(|(member, end)| Step::EndSession { member, end }),
        2 => prop::sample::select(vec![500, 2000, 20_000]).prop_map(Step::Pass),
        2 => Just(Step::Save),
        1 => Just(Step::FailOver),
    ]
}

#[derive(Debug, Clone, Copy)]
struct Record {
    key: Option<u32>,
    count: u16,
    due: i64,
    /// The member, and the time at which its lock expires.
    lock: Option<(usize, i64)>,
    is_inherited: bool,
    is_finished: bool,
}

impl Record {
    fn release(&mut self, due: i64) {
        (self.lock, self.due, self.is_finished) = (None, due, self.count >= LIMIT);
    }

    fn release_with_backoff(&mut self, now: i64) {
        let due = now + (1000 << (self.count - 1)) + 1;
        self.count -= u16::from(self.is_inherited && self.count == LIMIT);
        self.release(due);
    }
}

struct Model {
    queue: Queue,
    is_ordered: bool,
    /// Each record as it was appended, as it is now, and as it was at the last save.
    log: Vec<Record>,
    records: Vec<Record>,
    saved: Vec<Record>,
}

impl Model {
    fn now(&self) -> i64 {
        self.queue.now.wall.get()
    }

    fn ready(&self) -> Vec<Offset> {
        let is_ready = |(index, record): &(usize, &Record)| {
            let has_predecessor =
                self.records[..*index].iter().any(|other| !other.is_finished && other.key == record.key);
            let is_blocked = self.is_ordered && record.key.is_some() && has_predecessor;
            !record.is_finished && record.lock.is_none() && record.due <= self.now() && !is_blocked
        };
        self.records.iter().enumerate().filter(is_ready).map(|(index, _)| Offset::new(index as i64)).collect()
    }

    fn read_log(&mut self) {
        for (index, record) in self.log.iter().enumerate().skip(self.queue.leader.end().get() as usize) {
            let offset = Offset::new(index as i64);
            let deliver_at = Some(Ok(TimestampMs::new(record.due)));
            self.queue.leader.add_records(
                [LogRecord { offset, key: record.key.map(hash), deliver_at }],
                offset.next(),
                self.queue.now,
            );
        }
    }

    fn save(&mut self) {
        self.queue.save();
        self.saved = self.records.clone();
    }

    fn fetch(&mut self, member: usize, max_records: usize) {
        let ready = self.ready();
        let now = self.now();
        let got = self.queue.fetch(member, max_records);
        assert_eq!(got.first().map(|(offset, _)| Offset::new(*offset)), ready.first().copied());
        assert!(got.len() <= max_records);
        for (offset, count) in &got {
            assert!(ready.contains(&Offset::new(*offset)));
            let record = &mut self.records[*offset as usize];
            (record.count, record.lock) = (record.count + 1, Some((member, now + LOCK_MS)));
            record.is_inherited = false;
            assert_eq!(*count, record.count);
        }
        if !got.is_empty() {
            self.saved = self.records.clone();
        }
    }

    fn acknowledge(&mut self, index: prop::sample::Index, kind: AcknowledgeType) {
        let now = self.now();
        let locked = self.records.iter().enumerate().filter_map(|(offset, record)| Some((offset, record.lock?.0)));
        let locked: Vec<(usize, usize)> = locked.collect();
        let Some(&(offset, member)) = (!locked.is_empty()).then(|| index.get(&locked)) else { return };
        let ranges = [one(offset as i64, kind)];
        assert_eq!(self.queue.acknowledge(member + 1, &ranges), Err(ErrorCode::InvalidRecordState));
        self.queue.acknowledge(member, &ranges).unwrap();
        let record = &mut self.records[offset];
        record.is_inherited = false;
        match kind {
            AcknowledgeType::Renew => record.lock = Some((member, now + LOCK_MS)),
            AcknowledgeType::Release => record.release_with_backoff(now),
            _ => (record.lock, record.is_finished) = (None, true),
        }
    }

    fn fail_over(&mut self) {
        self.queue.fail_over(Offset::MAX);
        self.records = self.saved.iter().chain(&self.log[self.saved.len()..]).copied().collect();
        let now = self.now();
        for record in &mut self.records {
            record.is_inherited = true;
            record.lock = record.lock.map(|(member, _)| (member, now + LOCK_MS));
        }
        self.read_log();
    }

    fn apply(&mut self, step: Step) {
        match step {
            Step::Append { key, delay_ms } => {
                let record = Record {
                    key,
                    count: 0,
                    due: self.now() + delay_ms,
                    lock: None,
                    is_inherited: false,
                    is_finished: false,
                };
                self.log.push(record);
                self.records.push(record);
                self.read_log();
            }
            Step::Fetch { member, max_records } => self.fetch(member, max_records),
            Step::AbandonFetch => {
                if let Some(offset) = self.queue.leader.first_ready() {
                    let (lock, ..) = self.queue.leader.acquire(&member(0), vec![offset], Duration::ZERO);
                    self.queue.leader.take_back(lock);
                }
            }
            Step::Acknowledge { index, kind } => self.acknowledge(index, kind),
            Step::EndSession { member: number, end } => {
                self.queue.leader.end_session(&member(number), end, self.queue.now);
                let now = self.now();
                let releases = end == SessionEnd::Closed || (end == SessionEnd::Lost && !self.is_ordered);
                let held = self.records.iter_mut().filter(|record| record.lock.is_some_and(|lock| lock.0 == number));
                held.filter(|_| releases).for_each(|record| record.release_with_backoff(now));
            }
            Step::Pass(millis) => {
                self.queue.pass(millis);
                let now = self.now();
                let expired = self.records.iter_mut().filter(|record| record.lock.is_some_and(|lock| lock.1 <= now));
                expired.for_each(|record| record.release_with_backoff(now));
            }
            Step::Save => self.save(),
            Step::FailOver => self.fail_over(),
        }
    }
}

proptest! {
    #[test]
    fn a_share_partition_delivers_like_a_list_of_all_records(
        is_ordered: bool, steps in prop::collection::vec(step(), 1..80)
    ) {
        let ordering = if is_ordered { ShareOrdering::Key } else { ShareOrdering::None };
        let config = ShareConfig {
            ordering, delivery_count_limit: LIMIT, backoff: Duration::from_secs(1), ..ShareConfig::default()
        };
        let queue = Queue::new(config, []);
        let mut model = Model { queue, is_ordered, log: Vec::new(), records: Vec::new(), saved: Vec::new() };
        for step in steps {
            model.apply(step);
            let leader = &model.queue.leader;
            prop_assert_eq!(leader.window.ready().iter().copied().collect::<Vec<_>>(), model.ready());
            let status = leader.status(true, model.queue.now.wall);
            prop_assert_eq!(status.ready, model.ready().len() as u64);
            prop_assert_eq!(status.locked, model.records.iter().filter(|record| record.lock.is_some()).count() as u64);
            prop_assert_eq!(
                status.unfinished(), model.records.iter().filter(|record| !record.is_finished).count() as u64
            );
        }
    }
}
