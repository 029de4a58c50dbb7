//! Metadata that was restored from an older copy (T52, T53).

use std::collections::BTreeMap;

use crate::cluster::{Cluster, b, ids, replicas_with};
use highwater_metadata::*;
use highwater_types::*;
use proptest::prelude::*;

/// A cluster whose brokers' data directories remember the metadata that they have seen.
pub struct ClusterWithDataDirs {
    pub cluster: Cluster,
    pub known: BTreeMap<u32, MetadataHistory>,
    terms: u64,
}

impl ClusterWithDataDirs {
    /// Three brokers, with a topic on all of them.
    pub fn new(configs: &[(&str, &str)]) -> Self {
        let mut this = Self { cluster: Cluster::with_topic(3, configs), known: BTreeMap::new(), terms: 0 };
        this.begin_term();
        this
    }

    fn begin_term(&mut self) {
        self.terms += 1;
        self.cluster
            .image
            .replay(&Record::TermBegan { id: self.terms, controller: ControllerId::new(1), at: TimestampMs::NONE })
            .unwrap();
        self.show_metadata();
    }

    /// Shows the current version of the metadata to every unfenced broker.
    pub fn show_metadata(&mut self) {
        let image = &self.cluster.image;
        let active = image.brokers.values().filter(|broker| broker.is_active());
        self.known.extend(active.map(|broker| (broker.id.get(), image.history())));
    }

    /// Restores the controllers from `copy`. All brokers have stopped.
    pub fn restore(&mut self, copy: &ClusterImage) {
        self.cluster.image = copy.clone();
        self.terms += 1;
        self.cluster
            .image
            .replay(&Record::TermBegan { id: self.terms, controller: ControllerId::new(1), at: TimestampMs::NONE })
            .unwrap();
        (1..=3).rev().for_each(|id| self.cluster.fence(id));
    }

    pub fn register(&mut self, id: u32) {
        self.register_fenced(id);
        self.cluster.unfence(id);
        self.show_metadata();
    }

    pub fn register_fenced(&mut self, id: u32) {
        let mut registration = self.cluster.registration(id, None, true);
        registration.known_metadata = KnownMetadata::Remembered(self.known.get(&id).cloned().into_iter().collect());
        self.cluster.run(&NodeCommand::RegisterBroker(registration)).unwrap();
    }
}

#[test]
fn a_restore_pauses_deletion_until_an_operator_confirms_it_once() {
    let mut test = ClusterWithDataDirs::new(&[]);
    let copy = test.cluster.image.clone();
    test.begin_term();
    test.restore(&copy);
    test.register_fenced(1);
    assert!(test.cluster.image.cluster_configs.is_deletion_paused());
    test.cluster.run(&crate::cluster_configs::change("log.deletion.paused", None, false)).unwrap();
    test.register_fenced(2);
    assert!(!test.cluster.image.cluster_configs.is_deletion_paused());
}

#[test]
fn a_running_broker_with_another_history_is_rejected_whatever_its_version() {
    let mut test = ClusterWithDataDirs::new(&[]);
    let copy = test.cluster.image.clone();
    let registration = test.cluster.registration(1, None, true);
    test.cluster.fence(2);
    let in_use = KnownMetadata::InUse(test.cluster.image.history());
    let again = NodeCommand::RegisterBroker(Registration {
        incarnation: test.cluster.image.broker(b(1)).unwrap().incarnation,
        known_metadata: in_use,
        ..registration
    });
    assert!(test.cluster.run(&again).is_ok(), "it is the controllers' own history");
    test.restore(&copy);
    for _ in 0..2 {
        let before = test.cluster.image.clone();
        let error = test.cluster.run(&again).unwrap_err();
        assert!(
            matches!(error, CommandError::OtherMetadata { restored_at, .. } if restored_at == copy.version),
            "{error}"
        );
        assert_eq!((error.code(), &test.cluster.image), (ErrorCode::LogTruncated, &before));
        // In the second round the controllers' version is higher than the one that the broker knows.
        for id in 1..=3 {
            test.cluster.fence(id);
            test.cluster.restart_unclean(id);
        }
    }
}

#[test]
fn the_log_that_goes_furthest_leads_after_a_restore_and_no_epoch_is_used_twice() {
    let mut test = ClusterWithDataDirs::new(&[]);
    let copy = test.cluster.image.clone();
    // After the copy was made, broker 2 has led alone, in leader epochs that the copy does not know.
    test.cluster.fence(1);
    test.cluster.fence(3);
    test.cluster.fence(2);
    test.cluster.restart_clean(2);
    test.show_metadata();
    let led = test.cluster.partition().leader_epoch;
    let broker_epoch = test.cluster.epoch(2);
    assert_eq!((test.cluster.leader(), led.get()), (Some(2), 3));
    let producer_id = test.cluster.image.next_producer_id.0;

    test.restore(&copy);
    // Broker 1 has seen nothing since the copy was made. According to the copy it may lead, and it does.
    test.cluster.restart_clean(1);
    assert_eq!(test.cluster.leader(), Some(1));
    // The registration of broker 2 proves that the metadata was restored.
    test.register(2);
    let p = test.cluster.partition();
    assert_eq!(
        (p.leader(), &p.elr, &p.last_known_elr, &replicas_with(p, |condition| condition.possibly_truncated)),
        (None, &ids(&[]), &ids(&[1, 2, 3]), &ids(&[1, 2, 3]))
    );
    assert!(test.cluster.epoch(2) > broker_epoch);
    assert!(test.cluster.image.next_producer_id.0 > producer_id);
    test.cluster.report_end(1, 0, 1_000);
    test.cluster.report_end(2, led.get(), 2_000);
    assert_eq!(test.cluster.leader(), None, "3 may have more");
    test.register(3);
    test.cluster.report_end(3, 1, 1_500);
    let p = test.cluster.partition();
    assert_eq!((p.leader(), &p.isr), (Some(b(2)), &ids(&[2])));
    assert!(p.leader_epoch > led);
    assert_eq!(test.cluster.image.restored_at, [copy.version].into());
}

#[test]
fn a_restore_is_detected_once_and_brokers_that_register_later_change_nothing() {
    let mut test = ClusterWithDataDirs::new(&[]);
    let copy = test.cluster.image.clone();
    test.begin_term();
    test.restore(&copy);
    test.register(1);
    test.register(2);
    // The operator asks for an election, so it does not wait for broker 3.
    test.cluster
        .run(&AdminCommand::ElectLeaders {
            election: Election::Unclean,
            partitions: [test.cluster.topic_partition()].into(),
        })
        .unwrap();
    test.cluster.report_end(1, 0, 10);
    test.cluster.report_end(2, 0, 20);
    assert_eq!(test.cluster.leader(), Some(2));
    let before = test.cluster.partition().clone();
    test.register(3);
    let p = test.cluster.partition();
    assert_eq!((p.leader(), p.leader_epoch, &p.isr), (before.leader(), before.leader_epoch, &before.isr));
    // The same copy is restored once more. That is detected again, and no number is given out a second time.
    test.show_metadata();
    let led = test.cluster.partition().leader_epoch;
    let image = test.cluster.image.clone();
    test.restore(&copy);
    test.register(1);
    assert_eq!((test.cluster.leader(), &test.cluster.partition().last_known_elr), (None, &ids(&[1, 2, 3])));
    assert!(test.cluster.partition().leader_epoch > led);
    assert!(test.cluster.epoch(1) >= image.next_broker_epoch.0);
    assert!(test.cluster.image.next_producer_id.0 > image.next_producer_id.0);
}

#[test]
fn a_second_restore_is_detected_even_if_one_broker_was_away_between_the_two() {
    let mut test = ClusterWithDataDirs::new(&[]);
    let copy = test.cluster.image.clone();
    test.begin_term();
    let away = test.known[&1].clone();
    test.restore(&copy);
    test.register(2);
    test.register(3);
    let led = test.cluster.partition().leader_epoch;
    test.restore(&copy);
    test.known.insert(1, away);
    test.register(1);
    assert_eq!(test.cluster.image.restorations, 1, "1 knows of nothing between");
    test.register(2);
    assert_eq!((test.cluster.image.restorations, test.cluster.leader()), (2, None));
    assert!(test.cluster.partition().leader_epoch > led);
    let epoch = test.cluster.partition().leader_epoch;
    test.register(3);
    assert_eq!((test.cluster.image.restorations, test.cluster.partition().leader_epoch), (2, epoch), "found once");
}

#[test]
fn after_a_restore_the_election_does_not_wait_for_a_missing_data_dir() {
    let mut test = ClusterWithDataDirs::new(&[]);
    let copy = test.cluster.image.clone();
    test.begin_term();
    test.restore(&copy);
    test.register(1);
    test.register(2);
    test.cluster.register(3, None, false).unwrap();
    test.cluster.unfence(3);
    test.cluster.report_end(3, -1, 0);
    test.cluster.report_end(1, 0, 10);
    test.cluster.report_end(2, 0, 20);
    assert_eq!(test.cluster.leader(), Some(2));
}

/// A newcomer deletes the log that it has. In a copy of the metadata from the time of the move, the replica is still
/// one. But it may have the only log by now.
#[test]
fn after_a_restore_a_replica_does_not_count_as_new_any_more() {
    let mut test = ClusterWithDataDirs::new(&[]);
    let partition = test.cluster.topic_partition();
    let reassign = |replicas: &[u32]| AdminCommand::ReassignPartitions {
        partitions: vec![(partition, Some(ids(replicas)))],
        allow_replication_factor_change: true,
        planned: Vec::new(),
    };
    test.cluster.run(&reassign(&[1])).unwrap();
    test.cluster.run(&reassign(&[3])).unwrap();
    assert!(test.cluster.partition().condition(b(3)).new_since.is_some());
    let copy = test.cluster.image.clone();
    let proposal = test.cluster.proposal(&[1, 3]);
    test.cluster.propose(proposal).unwrap_err();
    assert_eq!(test.cluster.partition().replicas, ids(&[3]), "the move has ended");
    test.begin_term();
    test.restore(&copy);
    test.register(3);
    assert_eq!(replicas_with(test.cluster.partition(), |condition| condition.new_since.is_some()), []);
    test.register(1);
    test.register(2);
    test.cluster.report_no_log(2);
    test.cluster.report_end(3, 0, 10);
    test.cluster.report_end(1, -1, 0);
    assert_eq!(test.cluster.leader(), Some(3));
}

fn report_later_epoch(cluster: &mut Cluster, id: u32, epoch: i32) {
    let epochs = vec![(cluster.topic_partition(), LeaderEpoch::new(epoch))];
    let broker_epoch = cluster.epoch(id);
    cluster.run(&NodeCommand::ReportLaterEpochs { broker: b(id), broker_epoch, epochs }).unwrap();
}

/// No data directory remembers the metadata. The only sign of a restore is a log that can't be continued in the leader
/// epoch of the metadata.
#[test]
fn if_a_leaders_log_has_a_later_epoch_than_the_metadata_the_next_epoch_is_later_still() {
    let mut cluster = Cluster::with_topic(3, &[]);
    report_later_epoch(&mut cluster, 2, 8);
    report_later_epoch(&mut cluster, 1, 0);
    assert_eq!(cluster.partition().leader_epoch, LeaderEpoch::FIRST, "2 does not lead, and 1 can lead");
    report_later_epoch(&mut cluster, 1, 8);
    assert_eq!((cluster.leader(), &cluster.partition().last_known_elr), (None, &ids(&[1, 2, 3])));
    for (id, end) in [(1, 100), (2, 200), (3, 50)] {
        cluster.report_end(id, 8, end);
    }
    assert_eq!(cluster.leader(), Some(2));
    assert!(cluster.partition().leader_epoch.get() > 8);
    let before = cluster.image.clone();
    report_later_epoch(&mut cluster, 1, 8);
    assert_eq!(cluster.image, before, "old news");
}

#[test]
fn a_leader_epoch_that_never_existed_disqualifies_only_the_replica_that_has_it() {
    let mut cluster = Cluster::with_topic(2, &[]);
    report_later_epoch(&mut cluster, 1, 1 << 24);
    assert_eq!(
        (cluster.leader(), &cluster.partition().isr, cluster.partition().leader_epoch.get()),
        (Some(2), &ids(&[2]), 1)
    );
    report_later_epoch(&mut cluster, 2, 1 << 24);
    assert_eq!(cluster.leader(), Some(2), "there is no other copy");
}

/// Changes to the cluster before a copy is made, and between the copy and its restoration.
#[derive(Debug, Clone)]
enum Step {
    Write,
    Stop(u32),
    Start(u32),
    Join(u32),
    ElectPreferred,
}

fn steps(max: usize) -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        3 => Just(Step::Write),
        2 => (1u32..=3).prop_map(Step::Stop),
        3 => (1u32..=3).prop_map(Step::Start),
        3 => (1u32..=3).prop_map(Step::Join),
        1 => Just(Step::ElectPreferred),
    ];
    prop::collection::vec(step, 0..max)
}

/// The leader epoch of a log's last record, and the log's end. Of two logs the greater one has everything that is
/// committed in the other.
type LogEnd = (i32, i64);

struct ClusterWithLogs {
    test: ClusterWithDataDirs,
    logs: BTreeMap<u32, LogEnd>,
    committed: LogEnd,
    min_insync: usize,
}

impl ClusterWithLogs {
    fn new(min_insync: usize) -> Self {
        let test = ClusterWithDataDirs::new(&[("min.insync.replicas", &min_insync.to_string())]);
        let empty = (-1, 0);
        Self { test, logs: (1..=3).map(|id| (id, empty)).collect(), committed: empty, min_insync }
    }

    fn apply(&mut self, step: &Step) {
        let p = self.test.cluster.partition().clone();
        match *step {
            Step::Write => {
                if let Some(leader) = p.leader() {
                    let end = (p.leader_epoch.get(), self.logs[&leader.get()].1 + 10);
                    self.logs.extend(p.isr.iter().map(|id| (id.get(), end)));
                }
            }
            Step::Stop(id) => self.test.cluster.fence(id),
            Step::Start(id) => {
                if !self.test.cluster.image.is_unfenced(b(id)) {
                    self.test.register(id);
                    self.report_ends();
                }
            }
            Step::Join(id) => {
                if let Some(leader) = p.leader().filter(|_| self.test.cluster.image.is_active(b(id))) {
                    self.logs.insert(id, self.logs[&leader.get()]);
                    let others = p.isr.iter().map(|id| id.get()).filter(|other| *other != id);
                    let isr: Vec<u32> = others.chain([id]).collect();
                    self.test.cluster.set_isr(&isr);
                }
            }
            Step::ElectPreferred => {
                self.test.cluster.elect_preferred();
            }
        }
        self.test.show_metadata();
        let p = self.test.cluster.partition();
        if let Some(leader) = p.leader().filter(|_| p.isr.len() >= self.min_insync) {
            self.committed = self.logs[&leader.get()];
        }
    }

    /// Every unfenced broker reports where its log ends, if an election waits for it.
    fn report_ends(&mut self) {
        for (id, (epoch, end)) in self.logs.clone() {
            if self.test.cluster.image.awaits_log_end(self.test.cluster.topic_partition(), b(id)) {
                self.test.cluster.report_end(id, epoch, end);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn a_restore_loses_nothing_committed_in_whatever_order_brokers_return(
        before in steps(15),
        since in steps(25),
        order in Just(vec![1u32, 2, 3]).prop_shuffle(),
        min_insync in 1usize..3,
    ) {
        let mut written = ClusterWithLogs::new(min_insync);
        before.iter().for_each(|step| written.apply(step));
        let copy = written.test.cluster.image.clone();
        since.iter().for_each(|step| written.apply(step));
        let lost = written.test.cluster.image.clone();
        let lost_epoch = written.test.cluster.partition().leader_epoch;

        written.test.restore(&copy);
        for id in order {
            written.test.register(id);
            written.report_ends();
        }
        let ClusterWithLogs { test, logs, committed, .. } = written;
        let leader = test.cluster.leader().expect("all replicas are online");
        prop_assert!(logs[&leader] >= committed, "{leader} of {logs:?} lacks {committed:?}");
        if !test.cluster.image.restored_at.is_empty() {
            prop_assert!(test.cluster.partition().leader_epoch > lost_epoch);
            prop_assert!(test.cluster.image.next_broker_epoch.0 > lost.next_broker_epoch.0);
        }
    }
}
