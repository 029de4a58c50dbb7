//! Mirrors: their topics, promotions and deletions.

use std::collections::BTreeSet;

use highwater_metadata::{
    AdminCommand, CommandError, Mirror, MirrorCommand, MirrorState, MirrorUpdate, MissedRecords, NodeCommand, Record,
    SourceTopic, TopicMirror, TopicState, Writer,
};
use highwater_types::{GroupId, LeaderEpoch, Offset, PartitionId, TimestampMs, TopicId, TopicName};

use crate::cluster::{Cluster, strings};

const AT: TimestampMs = TimestampMs::new(1000);
const BACKOFF: &str = "share.redelivery.backoff.ms";

fn source(partitions: u32) -> SourceTopic {
    let configs = Some(strings(&[("retention.ms", "1000")]));
    let name = TopicName::new("orders").unwrap();
    SourceTopic { name, id: TopicId::from_u128(9), partitions, leader_epoch: LeaderEpoch::new(5), configs }
}

fn create(adopts: bool) -> MirrorCommand {
    let mirror = Mirror { source_cluster_id: "kafka".into(), replication_factor: 3, adopts, ..Mirror::default() };
    MirrorCommand::Create { mirror, topics: vec![source(2)], at: AT, validate_only: false }
}

impl Cluster {
    fn mirroring() -> Self {
        let mut cluster = Self::new(3);
        cluster.command(create(false)).unwrap();
        cluster
    }

    fn command(&mut self, command: MirrorCommand) -> Result<(), CommandError> {
        self.run(&AdminCommand::Mirror { name: "old".into(), command }).map(drop)
    }

    fn update(&mut self, update: MirrorUpdate) -> Result<(), CommandError> {
        self.run(&NodeCommand::UpdateMirror { name: "old".into(), update }).map(drop)
    }

    fn follow(&mut self, topic: SourceTopic) {
        self.update(self.topic_update(topic)).unwrap();
    }

    fn topic_update(&self, topic: SourceTopic) -> MirrorUpdate {
        let config_epoch = self.image.mirrors["old"].config_epoch;
        MirrorUpdate::Follow { source_cluster_id: "kafka".into(), topic, at: AT, config_epoch }
    }

    fn queue_update(&self, backoff: &str) -> MirrorUpdate {
        let queue = GroupId::new("jobs").unwrap();
        let previous = self.image.group_configs.of_group(&queue).clone();
        let config_epoch = self.image.mirrors["old"].config_epoch;
        MirrorUpdate::FollowQueue { queue, previous, set: strings(&[(BACKOFF, backoff)]), config_epoch }
    }

    fn alter_orders(&mut self, set: &[(&str, &str)], partitions: u32) -> Result<(), CommandError> {
        let alter = AdminCommand::AlterTopic {
            name: "orders".into(),
            set_configs: strings(set),
            unset_configs: BTreeSet::new(),
            list_changes: Vec::new(),
            partitions,
            must_grow: false,
            assignments: Vec::new(),
            validate_only: false,
        };
        self.run(&alter).map(drop)
    }

    fn orders(&self) -> TopicState {
        TopicState::clone(self.image.topic_by_name("orders").unwrap())
    }

    fn state(&self) -> TopicMirror {
        TopicMirror::clone(&self.orders().mirror.unwrap())
    }

    fn writers(&self) -> Vec<Writer> {
        self.orders().partitions.iter().map(|state| self.state().writer(state.leader_epoch)).collect()
    }

    fn begin_cut_over(&mut self) -> MirrorUpdate {
        let topic = self.orders().id;
        self.command(MirrorCommand::CutOver { topics: vec![(topic, true)], timeout_ms: 1 }).unwrap();
        MirrorUpdate::Promote { attempt: self.state().attempt().unwrap(), partitions: vec![(topic, 2)] }
    }

    fn stop(&mut self) {
        let first_epoch = self.state().first_epoch;
        self.update(MirrorUpdate::Stop { topic: self.orders().id, first_epoch, why: "diverged".into() }).unwrap();
    }
}

#[test]
fn a_mirrored_topic_follows_the_source_and_not_the_operator_until_it_is_promoted() {
    let mut cluster = Cluster::mirroring();
    assert_eq!(cluster.state().first_epoch, LeaderEpoch::new(5 + (1 << 20)));
    assert_eq!(cluster.orders().config().retention_ms, None);
    assert!(cluster.alter_orders(&[("retention.ms", "5")], 0).is_err() && cluster.alter_orders(&[], 3).is_err());
    cluster.alter_orders(&[("min.insync.replicas", "1")], 0).unwrap();
    cluster.follow(SourceTopic { id: TopicId::from_u128(10), ..source(4) });
    cluster.follow(source(3));
    assert_eq!(cluster.writers(), [Writer::Mirror; 3]);

    cluster.command(MirrorCommand::FailOver { topics: BTreeSet::new() }).unwrap();
    cluster.follow(source(9));
    cluster.alter_orders(&[], 4).unwrap();
    assert_eq!(cluster.writers(), [Writer::Clients; 4]);
    assert_eq!(cluster.orders().config().retention_ms, Some(1000));
}

#[test]
fn no_leader_epoch_has_two_writers_between_the_records_of_a_promotion() {
    let mut cluster = Cluster::mirroring();
    let update = cluster.begin_cut_over();
    let promote = NodeCommand::UpdateMirror { name: "old".into(), update };
    let mut writers = std::collections::BTreeMap::new();
    for record in highwater_metadata::decide(&cluster.image, &promote, 0).unwrap().records {
        cluster.image.replay(&record).unwrap();
        for (state, writer) in cluster.orders().partitions.iter().zip(cluster.writers()) {
            let is_known = writer == Writer::Nobody || *writers.entry(state.leader_epoch).or_insert(writer) == writer;
            assert!(is_known && (writer != Writer::Clients || state.leader_epoch > cluster.state().first_epoch));
        }
    }
    assert_eq!(cluster.writers(), [Writer::Clients; 2]);
}

#[test]
fn m2_a_cut_over_promotes_nothing_if_its_topic_has_changed_meanwhile() {
    let changes: [fn(&mut Cluster); 3] = [
        Cluster::stop,
        |cluster| cluster.follow(source(3)),
        |cluster| {
            let attempt = cluster.state().attempt().unwrap();
            cluster.update(MirrorUpdate::CutOverFailed { attempt, why: "late".into() }).unwrap();
            let topics = vec![cluster.orders().id];
            let again = MirrorCommand::CutOver { topics: vec![(topics[0], true)], timeout_ms: 1 };
            assert!(cluster.command(again).unwrap_err().to_string().contains("being removed"));
            cluster.update(MirrorUpdate::FenceRemoved { topics }).unwrap();
            cluster.begin_cut_over();
        },
    ];
    for change in changes {
        let mut cluster = Cluster::mirroring();
        let promote = cluster.begin_cut_over();
        change(&mut cluster);
        assert!(cluster.update(promote).is_err());
        assert!(!cluster.state().is_promoted() && cluster.state().has_fence);
    }
}

#[test]
fn m4_only_an_operator_deletes_a_stopped_topic() {
    let mut cluster = Cluster::mirroring();
    let before = cluster.orders();
    cluster.stop();
    cluster.follow(SourceTopic { id: TopicId::from_u128(10), ..source(3) });
    assert!(cluster.command(MirrorCommand::Delete { deletes_topics: false }).is_err());
    assert!(cluster.command(MirrorCommand::CutOver { topics: vec![(before.id, false)], timeout_ms: 1 }).is_err());
    assert_eq!((cluster.orders().id, cluster.writers()), (before.id, vec![Writer::Nobody; 2]));

    cluster.command(MirrorCommand::Restart { topics: vec![source(1)], at: AT }).unwrap();
    assert!(cluster.orders().id != before.id && cluster.state().first_epoch > before.partitions[0].leader_epoch);
    assert_eq!(cluster.writers(), [Writer::Mirror]);
}

#[test]
fn a_promoted_topic_is_neither_stopped_nor_restarted_and_outlives_its_mirror() {
    let mut cluster = Cluster::mirroring();
    let promote = cluster.begin_cut_over();
    cluster.update(promote).unwrap();
    cluster.stop();
    assert!(cluster.command(MirrorCommand::Restart { topics: vec![source(2)], at: AT }).is_err());
    cluster.command(MirrorCommand::Delete { deletes_topics: true }).unwrap();
    assert!(cluster.image.mirrors.is_empty());
    assert_eq!((cluster.state().mirror, cluster.writers()), (None, vec![Writer::Clients; 2]));
}

#[test]
fn a_topic_that_an_operator_has_deleted_returns_only_by_a_restart() {
    let mut cluster = Cluster::mirroring();
    cluster.run(&AdminCommand::DeleteTopic { name: "orders".into() }).unwrap();
    cluster.follow(source(2));
    assert!(cluster.image.topic_by_name("orders").is_none());
    cluster.command(MirrorCommand::Restart { topics: vec![source(2)], at: AT }).unwrap();
    assert!(cluster.image.mirrors["old"].excluded.is_empty());
}

#[test]
fn a_restarted_topic_keeps_the_configs_that_were_set_here() {
    let mut cluster = Cluster::mirroring();
    cluster.alter_orders(&[("min.insync.replicas", "1")], 0).unwrap();
    let before = cluster.orders();
    cluster.command(MirrorCommand::Restart { topics: vec![source(2)], at: AT }).unwrap();
    assert_eq!(cluster.orders().configs, before.configs);
}

#[test]
fn a_restarted_topic_remembers_the_failed_cut_over_whose_fence_may_still_arrive() {
    let time_out = |cluster: &mut Cluster| {
        let attempt = cluster.state().attempt().unwrap();
        cluster.update(MirrorUpdate::CutOverFailed { attempt, why: "late".into() }).unwrap();
    };
    for fail in [time_out, Cluster::stop] {
        let mut cluster = Cluster::mirroring();
        cluster.begin_cut_over();
        fail(&mut cluster);
        cluster.update(MirrorUpdate::FenceRemoved { topics: vec![cluster.orders().id] }).unwrap();
        cluster.command(MirrorCommand::Restart { topics: vec![source(2)], at: AT }).unwrap();
        assert!(cluster.state().is_cut_over_undone());
    }
}

#[test]
fn a_topic_that_exists_is_taken_only_by_adoption() {
    let mut cluster = Cluster::new(3);
    cluster.place("orders", 1, 3).unwrap();
    let id = cluster.orders().id;
    assert!(matches!(cluster.command(create(false)), Err(CommandError::TopicExists { .. })));
    cluster.command(create(true)).unwrap();
    assert_eq!((cluster.orders().id, cluster.writers()), (id, vec![Writer::Mirror; 2]));
    assert!(
        cluster.command(MirrorCommand::Delete { deletes_topics: true }).unwrap_err().to_string().contains("adopted")
    );
}

#[test]
fn a_restore_of_the_metadata_stops_the_topics_and_leaves_their_fences() {
    let mut cluster = Cluster::mirroring();
    cluster.begin_cut_over();
    let image = &mut cluster.image;
    let next_broker_epoch = image.next_broker_epoch.0;
    let next_producer_id = image.next_producer_id.0;
    image
        .replay(&Record::MetadataRestored { at: image.version, restorations: 1, next_broker_epoch, next_producer_id })
        .unwrap();
    assert!(matches!(cluster.state(), TopicMirror { state: MirrorState::Stopped { .. }, has_fence: false, .. }));
}

#[test]
fn topic_configs_from_an_earlier_config_epoch_are_rejected() {
    let mut cluster = Cluster::mirroring();
    let short = SourceTopic { configs: Some(strings(&[("retention.ms", "500")])), ..source(2) };
    for partitions in [3, 4] {
        let late = cluster.topic_update(SourceTopic { partitions, ..short.clone() });
        let growth = cluster.topic_update(SourceTopic { configs: None, ..source(partitions) });
        cluster.update(MirrorUpdate::RaiseConfigEpoch).unwrap();
        assert!(cluster.update(late).unwrap_err().to_string().contains("outdated"));
        cluster.update(growth).unwrap();
        assert_eq!(cluster.orders().partitions.len(), partitions as usize);
    }
    cluster.follow(SourceTopic { partitions: 4, ..short });
    assert_eq!(cluster.orders().configs["retention.ms"], "500");
}

#[test]
fn late_queue_configs_are_rejected_after_a_move_a_fail_over_or_another_change() {
    let changes: [fn(&mut Cluster); 3] = [
        |cluster| cluster.update(MirrorUpdate::RaiseConfigEpoch).unwrap(),
        |cluster| cluster.command(MirrorCommand::FailOver { topics: BTreeSet::new() }).unwrap(),
        |cluster| _ = cluster.run(&crate::group_configs::alter("jobs", &[(BACKOFF, "7")], &[])).unwrap(),
    ];
    for change in changes {
        let mut cluster = Cluster::mirroring();
        cluster.update(cluster.queue_update("5")).unwrap();
        assert_eq!(cluster.image.group_configs.of_group(&GroupId::new("jobs").unwrap())[BACKOFF], "5");
        let late = cluster.queue_update("6");
        change(&mut cluster);
        assert!(matches!(cluster.update(late), Err(CommandError::InvalidRequest { .. })));
    }
}

#[test]
fn a_mirror_changes_only_the_queue_configs_that_it_has_set() {
    let backoff =
        |cluster: &Cluster| cluster.image.group_configs.of_group(&GroupId::new("jobs").unwrap())[BACKOFF].clone();
    for copies_first in [false, true] {
        let mut cluster = Cluster::mirroring();
        for copied in ["4", "5"].into_iter().filter(|_| copies_first) {
            cluster.update(cluster.queue_update(copied)).unwrap();
            assert_eq!(backoff(&cluster), copied);
        }
        cluster.run(&crate::group_configs::alter("jobs", &[(BACKOFF, "7")], &[])).unwrap();
        cluster.update(cluster.queue_update("6")).unwrap();
        assert_eq!(backoff(&cluster), "7");
    }
}

#[test]
fn late_progress_neither_lowers_the_catch_up_time_nor_changes_a_restarted_topic() {
    let mut cluster = Cluster::mirroring();
    let topic = cluster.orders().id;
    let caught_up = |at| MirrorUpdate::CaughtUp { topics: vec![(topic, TimestampMs::new(at))] };
    cluster.update(caught_up(3000)).unwrap();
    cluster.update(caught_up(2000)).unwrap();
    assert_eq!(cluster.state().caught_up_at, Some(TimestampMs::new(3000)));

    cluster.command(MirrorCommand::Restart { topics: vec![source(2)], at: AT }).unwrap();
    let restarted = cluster.state();
    let missed = MissedRecords { partition: PartitionId::new(0), from: Offset::ZERO, to: Offset::new(5), at: AT };
    cluster.update(caught_up(4000)).unwrap();
    cluster.update(MirrorUpdate::Missed { topic, missed }).unwrap();
    assert_eq!(cluster.state(), restarted);
}

#[test]
fn a_late_report_of_a_removed_fence_does_not_affect_a_cut_over_in_progress() {
    let mut cluster = Cluster::mirroring();
    let late = MirrorUpdate::FenceRemoved { topics: vec![cluster.orders().id] };
    cluster.begin_cut_over();
    cluster.update(late).unwrap();
    assert!(cluster.state().has_fence);
}

#[test]
fn a_manager_with_the_previous_patterns_creates_no_topic() {
    let mut cluster = Cluster::mirroring();
    let new = SourceTopic { name: TopicName::new("debug").unwrap(), ..source(1) };
    let late = cluster.topic_update(new);
    cluster.command(MirrorCommand::SetPatterns { topics: None, exclude: Some("debug".into()), groups: None }).unwrap();
    assert!(cluster.update(late).is_err());
    assert_eq!(cluster.image.mirrors["old"].exclude_pattern, "debug");
    assert!(cluster.image.topic_by_name("debug").is_none() && cluster.state().is_copied());
}
