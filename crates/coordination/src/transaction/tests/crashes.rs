//! Each step of a transaction, with a coordinator that crashes before, during or after it. Every pair of crashes in one
//! run is tested too.

use std::collections::BTreeMap;

use highwater_record::TransactionResult;
use highwater_types::{ErrorCode, TopicPartition, TransactionalId};

use super::super::{Action, Request, Response, TransactionState};
use super::driver::{Coordinator, add_request, id, partition};
use crate::ProducerIdentity;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Init,
    AddFirst,
    AddSecond,
    End,
    ReportFirst,
    ReportSecond,
    NextAdd,
}

const STEPS: [Step; 7] =
    [Step::Init, Step::AddFirst, Step::AddSecond, Step::End, Step::ReportFirst, Step::ReportSecond, Step::NextAdd];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CrashPoint {
    Before,
    /// The coordinator crashes after the append, and its successor does not have the record.
    AppendedAndLost,
    /// The coordinator crashes after the append. Its successor has the record, but nobody was told.
    AppendedAndKept,
    After,
}

const CRASH_POINTS: [CrashPoint; 4] =
    [CrashPoint::Before, CrashPoint::AppendedAndLost, CrashPoint::AppendedAndKept, CrashPoint::After];

/// A transaction whose producer and partitions repeat each request until it gets a response.
struct Run {
    coordinator: Coordinator,
    id: TransactionalId,
    producer: Option<ProducerIdentity>,
    next: Option<ProducerIdentity>,
    /// The marker that each partition has.
    markers: BTreeMap<TopicPartition, (ProducerIdentity, TransactionResult)>,
}

impl Run {
    fn request(&mut self, step: Step, result: TransactionResult) -> Request {
        let id = self.id.clone();
        let producer = self.producer;
        let report = |run: &mut Self, n| {
            let at = partition(n);
            let [Action::WriteMarkers { producer, result, partitions, coordinator_epoch, .. }] =
                &run.coordinator.actions[..]
            else {
                panic!("{:?}", run.coordinator.actions)
            };
            assert_eq!(*coordinator_epoch, run.coordinator.epoch);
            assert_eq!(partitions[..], [partition(0), partition(1)]);
            let marker = *run.markers.entry(at).or_insert((*producer, *result));
            assert_eq!(marker, (*producer, *result), "the partition got a different marker before");
            Request::MarkersWritten { transactional_id: run.id.clone(), producer: *producer, partitions: vec![at] }
        };
        match step {
            Step::Init => self.coordinator.init_request(&id, None),
            Step::AddFirst => add_request(&id, producer.unwrap(), &[partition(0)]),
            Step::AddSecond => add_request(&id, producer.unwrap(), &[partition(1)]),
            Step::End => self.coordinator.end_request(&id, producer.unwrap(), result),
            Step::ReportFirst => report(self, 0),
            Step::ReportSecond => report(self, 1),
            Step::NextAdd => add_request(&id, self.next.unwrap(), &[partition(1)]),
        }
    }

    /// Sends the request of one step. Returns whether it got a response.
    fn attempt(&mut self, step: Step, result: TransactionResult, crash_point: Option<CrashPoint>) -> bool {
        if matches!(step, Step::ReportFirst | Step::ReportSecond) && self.coordinator.actions.is_empty() {
            assert_eq!(self.coordinator.transaction(&self.id).state, TransactionState::Complete(result));
            return true;
        }
        if crash_point == Some(CrashPoint::Before) {
            self.coordinator.crash(0);
        }
        let request = self.request(step, result);
        let request_id = self.coordinator.request(request);
        match crash_point {
            Some(CrashPoint::AppendedAndLost) => self.coordinator.crash(0),
            Some(CrashPoint::AppendedAndKept) => self.coordinator.crash(usize::MAX),
            None | Some(CrashPoint::Before | CrashPoint::After) => self.coordinator.commit(),
        }
        let Some(reply) = self.coordinator.replies.get(&request_id).cloned() else { return false };
        if crash_point == Some(CrashPoint::After) {
            self.coordinator.crash(0);
        }
        match reply.unwrap() {
            Response::Producer(producer) => self.producer = Some(producer),
            Response::Ended { next } => {
                assert!(self.next.is_none_or(|before| before == next));
                self.next = Some(next);
            }
            _ => {}
        }
        true
    }

    fn finish_markers(&mut self, result: TransactionResult) {
        if !self.coordinator.actions.is_empty() {
            for step in [Step::ReportFirst, Step::ReportSecond] {
                assert!(self.attempt(step, result, None));
            }
        }
    }
}

fn run(result: TransactionResult, crashes: &[(Step, CrashPoint)]) {
    let mut run =
        Run { coordinator: Coordinator::new(), id: id("orders"), producer: None, next: None, markers: BTreeMap::new() };
    for step in STEPS {
        if step == Step::NextAdd {
            run.finish_markers(result);
            assert_eq!(run.coordinator.transaction(&run.id).state, TransactionState::Complete(result));
        }
        // If a crash leaves the request without a response, the same request is sent again.
        let mut crashes = crashes.iter().filter(|(at, _)| *at == step).map(|(_, crash_point)| *crash_point);
        while !run.attempt(step, result, crashes.next()) {}
        if step == Step::End {
            // From now on the result is final, whatever crashes.
            let other = match result {
                TransactionResult::Commit => TransactionResult::Abort,
                TransactionResult::Abort => TransactionResult::Commit,
            };
            let id = run.id.clone();
            let producer = run.producer.unwrap();
            let rejected = run.coordinator.end(&id, producer, other).unwrap_err();
            assert_eq!(rejected.code(), ErrorCode::InvalidTransactionState);
        }
    }
    let producer = run.producer.unwrap();
    let next = ProducerIdentity { epoch: producer.epoch.next(), ..producer };
    assert_eq!(run.next, Some(next));
    assert_eq!(run.markers, [(partition(0), (next, result)), (partition(1), (next, result))].into());
    assert_eq!(run.coordinator.transaction(&run.id).state, TransactionState::Ongoing);
    assert_eq!(run.coordinator.transaction(&run.id).producer, next);
}

#[test]
fn every_step_survives_a_crash_of_its_coordinator() {
    let points: Vec<_> = STEPS.iter().flat_map(|step| CRASH_POINTS.map(|crash_point| (*step, crash_point))).collect();
    for result in [TransactionResult::Commit, TransactionResult::Abort] {
        run(result, &[]);
        for (n, first) in points.iter().enumerate() {
            run(result, &[*first]);
            points[n..].iter().for_each(|second| run(result, &[*first, *second]));
        }
    }
}
