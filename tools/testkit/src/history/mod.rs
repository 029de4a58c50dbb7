//! A history: what clients did and saw, in the order in which it happened. [`crate::oracle`] checks it against the
//! guarantees.
//!
//! A history has no record contents. It names a record by its [`RecordId`], which travels inside the record, and
//! keeps a checksum. It can be written as JSON lines, to compare two runs or to read a failed one.

mod event;
mod payload;
mod queue;
mod restore;

use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::Instant;

pub use event::{
    AckedBy, Activity, CommitId, DiskFinding, Event, FIRST_MEMBER_READER, PartitionName, ProgressSignal, RecordId,
    Removal, ReplicaRoles, ReportedResult, ResetCause, Subscription, Timed, TransactionId, life_of, member_of,
    reader_of,
};
pub use payload::{checksum, payload, record_id};
pub use queue::{Decision, DeliveredRecord, DeliveryId, QueueEvent, QueueRules};
pub use restore::{RestoredPartition, Undeleted};

use crate::oracle::{Expectations, Report, check};

/// A list of events that many tasks append to. Clones share one list.
#[derive(Debug, Clone)]
pub struct History {
    clock: Clock,
    events: Arc<Mutex<Vec<Timed>>>,
    has_failed_client: Arc<AtomicBool>,
}

impl Default for History {
    fn default() -> Self {
        Self { clock: Clock::Since(Instant::now()), events: Arc::default(), has_failed_client: Arc::default() }
    }
}

#[derive(Debug, Clone, Copy)]
enum Clock {
    Since(Instant),
    Of(fn() -> Duration),
}

impl History {
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a history that takes its times from `clock`. In a simulation each host has a tokio clock of its own,
    /// so the history needs one that all hosts share.
    pub fn timed_by(clock: fn() -> Duration) -> Self {
        Self { clock: Clock::Of(clock), ..Self::default() }
    }

    pub fn record(&self, event: Event) {
        let mut events = self.lock();
        // The time is taken under the lock, so that times never decrease along the history.
        let at = self.now();
        events.push(Timed { at, event });
    }

    /// Records an event at a given time, for a caller outside of the simulated time. `at` must not be before the last
    /// event.
    pub fn record_at(&self, at: Duration, event: Event) {
        self.lock().push(Timed { at, event });
    }

    /// The time since the history began.
    pub fn now(&self) -> Duration {
        match self.clock {
            Clock::Since(start) => start.elapsed(),
            Clock::Of(clock) => clock(),
        }
    }

    pub fn fault(&self, what: impl Into<String>) {
        self.record(Event::Fault { what: what.into() });
    }

    /// Ends a workload whose client has got an error that no fault inside the fault model may cause.
    ///
    /// # Panics
    /// Always. [`Self::has_failed_client`] tells this panic from one of the product.
    pub fn fail_client(&self, why: &str) -> ! {
        self.has_failed_client.store(true, Ordering::Relaxed);
        panic!("{why}")
    }

    pub fn has_failed_client(&self) -> bool {
        self.has_failed_client.load(Ordering::Relaxed)
    }

    /// A copy of all events so far.
    pub fn events(&self) -> Vec<Timed> {
        self.lock().clone()
    }

    /// A copy of all events but the first `from`.
    pub fn events_from(&self, from: usize) -> Vec<Timed> {
        self.lock().get(from..).unwrap_or_default().to_vec()
    }

    pub fn len(&self) -> usize {
        self.lock().len()
    }
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The number of records that were acknowledged so far.
    pub fn acknowledged(&self) -> usize {
        self.lock().iter().filter(|timed| matches!(timed.event, Event::Acknowledged { .. })).count()
    }

    /// Returns whether the topic has had an [`Event::TopicWithdrawn`].
    pub fn was_withdrawn(&self, name: &str) -> bool {
        self.lock().iter().any(|timed| matches!(&timed.event, Event::TopicWithdrawn { topic } if &**topic == name))
    }

    /// Returns whether a topic of this name has had an [`Event::TopicDeleted`].
    pub fn was_deleted(&self, name: &str) -> bool {
        self.lock().iter().any(|timed| matches!(&timed.event, Event::TopicDeleted { topic } if &**topic == name))
    }

    /// The events as text, one JSON object on each line.
    pub fn to_json_lines(&self) -> String {
        let mut text = String::new();
        for timed in self.lock().iter() {
            text.push_str(&serde_json::to_string(timed).expect("events hold only text and numbers"));
            text.push('\n');
        }
        text
    }

    /// Checks the history against the guarantees.
    ///
    /// # Panics
    /// If a guarantee is broken. The message has all violations, and names a file with the history.
    pub fn assert_keeps(&self, expectations: &Expectations) -> Report {
        let report = check(&self.events(), expectations);
        if !report.violations.is_empty() {
            panic!("{report}\n{}", self.left_in_a_file());
        }
        report
    }

    /// Writes the history to a temporary file that stays. Returns a sentence that names the file, or says why there
    /// is none.
    pub fn left_in_a_file(&self) -> String {
        let file = tempfile::Builder::new().prefix("history-").suffix(".jsonl").tempfile();
        let path = file.and_then(|file| {
            std::fs::write(file.path(), self.to_json_lines())?;
            Ok(file.keep().map_err(|kept| kept.error)?.1)
        });
        match path {
            Ok(path) => format!("the history is in {}", path.display()),
            Err(error) => format!("the history could not be written: {error}"),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Timed>> {
        // Events are appended whole, so the list is good even if a task panicked while it held the lock.
        self.events.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_survive_being_written_as_json() {
        let id = RecordId { writer: 1, number: 2 };
        let topic = Arc::from("t");
        let transaction = Some(TransactionId { writer: 1, number: 3 });
        let began = Duration::from_millis(1);
        let partition = PartitionName::new("t", 0);
        let events = [
            Event::sent(id, &topic, 7),
            Event::sent_in(transaction, id, &topic, 7),
            Event::Acknowledged { id, partition: partition.clone(), offset: highwater_types::Offset::ZERO },
            Event::Works { signal: ProgressSignal::Written { partition } },
            Event::Topic { topic, synced: true, removal: Removal::Compaction, dense: false },
            Event::Ended {
                transaction: TransactionId { writer: 1, number: 3 },
                reported: ReportedResult::Unknown,
                asked: began,
                why: "?".into(),
            },
            Event::Healed,
            Event::Queue { group: "q".into(), what: Box::new(QueueEvent::Delayed { id, until: began }) },
            Event::Starts {
                partition: PartitionName::new("t", 0),
                offset: highwater_types::Offset::ZERO,
                asked: began,
            },
            Event::Deleted { partition: PartitionName::new("t", 0), start: highwater_types::Offset::ZERO },
        ];
        for event in events {
            let timed = Timed { at: began, event };
            let text = serde_json::to_string(&timed).unwrap();
            assert_eq!(serde_json::from_str::<Timed>(&text).unwrap(), timed);
        }
    }
}
