//! Random commands never break the invariants of an image (see `lib.rs`). Replaying the records gives the same image.

use std::collections::BTreeSet;

use crate::cluster::{b, replicas_with, strings};
use crate::group_configs::alter;
use highwater_metadata::Command::{Admin, Node};
use highwater_metadata::*;
use highwater_types::*;
use proptest::prelude::*;

/// A random command. Its numbers are small, so that the steps often concern the same brokers and topics.
#[derive(Debug, Clone)]
pub enum Step {
    Register {
        broker: u32,
        clean: bool,
        had_storage: bool,
        same_lock: bool,
    },
    /// Registers a broker whose data directories remember metadata that the controllers do not have.
    RegisterAfterRestore(u32),
    LaterEpochs {
        broker: u32,
        ahead: i32,
    },
    Fence(u32),
    Unfence(u32),
    ShutDown(u32),
    Propose {
        topic: usize,
        partition: u32,
        isr: u8,
        recovered: bool,
        stale: bool,
    },
    Create {
        name: u8,
        partitions: u32,
        rf: u32,
        sync: bool,
        min_insync: u8,
        policy: u8,
    },
    Delete(u8),
    Configure {
        name: u8,
        min_insync: u8,
        sync: bool,
        policy: u8,
        partitions: u32,
    },
    /// Sets the only config of a group, or unsets it.
    ConfigureGroup(u8, bool),
    DefaultMinInsync(u8),
    ElectPreferred,
    ElectUnclean,
    TimeOut,
    /// Moves some partitions to `replicas` brokers, beginning with `first`. With 0 replicas, cancels their moves.
    Move {
        partitions: u8,
        first: u32,
        replicas: u32,
    },
    Drain(u32, bool),
    Unregister(u32),
    Cut {
        follower: u32,
        leaders: u8,
        other: u32,
        others: u8,
    },
    ProducerIds(u32),
    LogEnds {
        broker: u32,
        epoch: i32,
        end: i64,
    },
    Unusable {
        broker: u32,
        unusable: u8,
        unopened: u8,
        lost: u8,
        may_return: bool,
        returned: u8,
        possibly_truncated: u8,
    },
}

pub fn step() -> impl Strategy<Value = Step> {
    let broker = || 0u32..5;
    prop_oneof![
        3 => (broker(), any::<bool>(), prop::bool::weighted(0.9), any::<bool>()).prop_map(
            |(broker, clean, had_storage, same_lock)| Step::Register { broker, clean, had_storage, same_lock }
        ),
        1 => broker().prop_map(Step::RegisterAfterRestore),
        1 => (broker(), 0i32..3).prop_map(|(broker, ahead)| Step::LaterEpochs { broker, ahead: ahead << (9 * ahead) }),
        3 => broker().prop_map(Step::Fence),
        5 => broker().prop_map(Step::Unfence),
        1 => broker().prop_map(Step::ShutDown),
        8 => (0usize..3, 0u32..3, any::<u8>(), any::<bool>(), prop::bool::weighted(0.1)).prop_map(
            |(topic, partition, isr, recovered, stale)| Step::Propose { topic, partition, isr, recovered, stale }
        ),
        2 => (0u8..3, 1u32..4, 1u32..5, any::<bool>(), 1u8..4, 0u8..3).prop_map(
            |(name, partitions, rf, sync, min_insync, policy)| Step::Create {
                name, partitions, rf, sync, min_insync, policy
            }
        ),
        1 => (0u8..3).prop_map(Step::Delete),
        1 => (0u8..3, 1u8..4, any::<bool>(), 0u8..3, 0u32..6).prop_map(
            |(name, min_insync, sync, policy, partitions)| Step::Configure {
                name, min_insync, sync, policy, partitions
            }
        ),
        1 => (0u8..2, any::<bool>()).prop_map(|(group, is_set)| Step::ConfigureGroup(group, is_set)),
        1 => (1u8..4).prop_map(Step::DefaultMinInsync),
        1 => Just(Step::ElectPreferred),
        1 => Just(Step::ElectUnclean),
        1 => Just(Step::TimeOut),
        4 => (any::<u8>(), broker(), 0u32..4)
            .prop_map(|(partitions, first, replicas)| Step::Move { partitions, first, replicas }),
        2 => (broker(), any::<bool>()).prop_map(|(broker, drained)| Step::Drain(broker, drained)),
        1 => broker().prop_map(Step::Unregister),
        2 => (broker(), any::<u8>(), broker(), any::<u8>())
            .prop_map(|(follower, leaders, other, others)| Step::Cut { follower, leaders, other, others }),
        1 => broker().prop_map(Step::ProducerIds),
        3 => (broker(), -1i32..4, 0i64..9).prop_map(|(broker, epoch, end)| Step::LogEnds { broker, epoch, end }),
        2 => (broker(), any::<[u8; 5]>(), any::<bool>()).prop_map(
            |(broker, [unusable, unopened, lost, returned, possibly_truncated], may_return)| {
                let lost = lost & 1 & (lost >> 1);
                Step::Unusable { broker, unusable, unopened, lost, may_return, returned, possibly_truncated }
            }
        ),
    ]
}

fn topic_name(name: u8) -> String {
    format!("t{name}")
}

fn configs(min_insync: u8, sync: bool, policy: u8) -> std::collections::BTreeMap<String, String> {
    let durability = if sync { "sync" } else { "replicated" };
    let policy = ["none", "balanced", "proactive"][usize::from(policy)];
    let min_insync = min_insync.to_string();
    strings(&[("durability", durability), ("min.insync.replicas", &min_insync), ("unclean.leader.election", policy)])
}

/// Returns the command of a step; `None` if the step makes no sense with this image.
pub fn command(image: &ClusterImage, step: &Step, incarnation: u128) -> Option<Command> {
    let epoch = |id: u32| image.broker(b(id)).map_or(BrokerEpoch::NONE, |s| s.broker_epoch);
    let picked = |broker: u32, bits: u8| -> BTreeSet<TopicPartition> {
        let of = image.partitions_of(b(broker)).enumerate();
        of.filter(|(i, _)| bits >> (i % 8) & 1 == 1).map(|(_, (tp, _))| tp).collect()
    };
    Some(match *step {
        Step::Register { broker, clean, had_storage, same_lock } => NodeCommand::RegisterBroker(Registration {
            broker: b(broker),
            incarnation: IncarnationId::from_u128(incarnation),
            cluster_id: had_storage.then(|| "c".to_owned()),
            client_endpoint: HostPort::new("h", 1),
            internal_endpoint: HostPort::new("h", 2),
            listeners: Vec::new(),
            partitions_max: None,
            feature_level: FeatureLevel::SUPPORTED,
            rack: Some((broker % 2).to_string()),
            clean_shutdown: clean,
            previous_broker_epoch: if clean { epoch(broker) } else { BrokerEpoch::NONE },
            data_dir_lock: same_lock.then(|| format!("lock of {broker}")),
            data_dirs: Default::default(),
            known_metadata: KnownMetadata::default(),
        })
        .into(),
        Step::RegisterAfterRestore(broker) => {
            let version = image.version;
            let terms = vec![MetadataTerm { after: version, id: 1 }];
            let known = MetadataHistory {
                version: version.plus(3),
                restorations: image.restorations,
                terms,
                brokers: Vec::new(),
            };
            let register = Step::Register { broker, clean: true, had_storage: true, same_lock: false };
            let Some(Node(NodeCommand::RegisterBroker(registration))) = command(image, &register, incarnation) else {
                return None;
            };
            let known_metadata = KnownMetadata::Remembered(vec![known]);
            NodeCommand::RegisterBroker(Registration { known_metadata, ..registration }).into()
        }
        Step::LaterEpochs { broker, ahead } => NodeCommand::ReportLaterEpochs {
            broker: b(broker),
            broker_epoch: epoch(broker),
            epochs: image
                .partitions_of(b(broker))
                .map(|(partition, state)| (partition, LeaderEpoch::new(state.leader_epoch.get() + ahead)))
                .collect(),
        }
        .into(),
        Step::Fence(id) => NodeCommand::FenceBroker { broker: b(id), broker_epoch: epoch(id), reason: None }.into(),
        Step::Unfence(id) => NodeCommand::UnfenceBroker { broker: b(id), broker_epoch: epoch(id) }.into(),
        Step::ShutDown(id) => NodeCommand::BeginControlledShutdown { broker: b(id), broker_epoch: epoch(id) }.into(),
        Step::Propose { topic, partition, isr, recovered, stale } => {
            let topic = image.topics.values().nth(topic)?;
            let state = topic.partition(PartitionId::new(partition))?;
            let leader = state.leader()?;
            let wanted = |id: &&BrokerId| **id == leader || isr >> (id.get() % 8) & 1 == 1;
            let member = |id: &BrokerId| IsrMember { broker: *id, broker_epoch: epoch(id.get()) };
            let partition_epoch = PartitionEpoch::new(state.partition_epoch.get() - i32::from(stale));
            NodeCommand::AlterPartitions {
                broker: leader,
                broker_epoch: epoch(leader.get()),
                partitions: vec![AlterPartition {
                    partition: TopicPartition::new(topic.id, PartitionId::new(partition)),
                    leader_epoch: state.leader_epoch,
                    partition_epoch,
                    new_isr: state.replicas.iter().filter(wanted).map(member).collect(),
                    recovered,
                    inherited_epoch: None,
                }],
            }
            .into()
        }
        Step::Create { name, partitions, rf, sync, min_insync, policy } => AdminCommand::CreateTopic {
            name: topic_name(name),
            partitions,
            replication_factor: rf,
            // A topic that would set min.insync.replicas=2 follows the default of the cluster instead.
            configs: configs(min_insync, sync, policy).into_iter().filter(|(_, value)| value != "2").collect(),
            assignments: vec![],
            validate_only: false,
        }
        .into(),
        Step::Delete(name) => AdminCommand::DeleteTopic { name: topic_name(name) }.into(),
        Step::Configure { name, min_insync, sync, policy, partitions } => AdminCommand::AlterTopic {
            name: topic_name(name),
            set_configs: configs(min_insync, sync, policy),
            unset_configs: BTreeSet::new(),
            list_changes: Vec::new(),
            partitions,
            must_grow: false,
            assignments: Vec::new(),
            validate_only: false,
        }
        .into(),
        Step::DefaultMinInsync(min) => {
            crate::cluster_configs::change("min.insync.replicas", Some(&min.to_string()), false).into()
        }
        Step::ConfigureGroup(group, true) => alter(&group.to_string(), &[("share.ordering", "key")], &[]).into(),
        Step::ConfigureGroup(group, false) => alter(&group.to_string(), &[], &["share.ordering"]).into(),
        Step::ElectPreferred => {
            AdminCommand::ElectLeaders { election: Election::Preferred, partitions: BTreeSet::new() }.into()
        }
        Step::ElectUnclean => {
            AdminCommand::ElectLeaders { election: Election::Unclean, partitions: BTreeSet::new() }.into()
        }
        Step::TimeOut => NodeCommand::TimeOutElections { partitions: image.elections_awaiting_timeout() }.into(),
        Step::Move { partitions, first, replicas } => {
            let target = || (0..replicas).map(|turn| b((first + turn) % 5)).collect();
            let of = image.partitions().enumerate().filter(|(i, _)| partitions >> (i % 8) & 1 == 1);
            AdminCommand::ReassignPartitions {
                partitions: of.map(|(_, (tp, _))| (tp, (replicas > 0).then(target))).collect(),
                allow_replication_factor_change: true,
                planned: Vec::new(),
            }
            .into()
        }
        Step::Drain(id, drained) => AdminCommand::SetBrokerDrained { broker: b(id), drained }.into(),
        Step::Unregister(id) => AdminCommand::UnregisterBroker { broker: b(id) }.into(),
        Step::Cut { follower, leaders, other, others } => {
            let cut =
                |from: u32, bits: u8| (0..5).filter(move |to| bits >> to & 1 == 1).map(move |to| (b(from), b(to)));
            NodeCommand::LeaveCutLeaders {
                unreachable: cut(follower, leaders).chain(cut(other, others)).collect(),
                partitions: image.partitions().map(|(tp, _)| tp).collect(),
            }
            .into()
        }
        Step::ProducerIds(id) => NodeCommand::AllocateProducerIds { broker: b(id), broker_epoch: epoch(id) }.into(),
        Step::LogEnds { broker, epoch: last, end } => NodeCommand::ReportLogEnds {
            broker: b(broker),
            broker_epoch: epoch(broker),
            ends: image
                .partitions()
                .map(|(partition, state)| PartitionLogEnd {
                    partition,
                    last_epoch: LeaderEpoch::new(last),
                    log_start_offset: Offset::new(end / 4),
                    high_watermark: Offset::new(end / 2),
                    log_end_offset: Offset::new(end),
                    read_in: state.leader_epoch,
                })
                .collect(),
        }
        .into(),
        Step::Unusable { broker, unusable, unopened, lost, may_return, returned, possibly_truncated } => {
            let [unusable, unopened, lost, returned, possibly_truncated] =
                [unusable, unopened, lost, returned, possibly_truncated].map(|bits| picked(broker, bits));
            let report = |tp: TopicPartition| {
                let availability = match (unusable.contains(&tp), unopened.contains(&tp)) {
                    (false, _) => Availability::Online,
                    (true, false) => Availability::Unusable,
                    (true, true) => Availability::Unopened,
                };
                let presence = match (lost.contains(&tp), returned.contains(&tp)) {
                    (true, _) if may_return => LogPresence::Missing,
                    (true, _) => LogPresence::Gone,
                    (false, true) => LogPresence::Returned,
                    (false, false) => LogPresence::AsKnown,
                };
                (tp, ReplicaReport { availability, presence, possibly_truncated: possibly_truncated.contains(&tp) })
            };
            let replicas = image.partitions_of(b(broker)).map(|(tp, _)| report(tp)).collect();
            NodeCommand::ReportReplicas { broker: b(broker), broker_epoch: epoch(broker), replicas }.into()
        }
    })
}

fn check(image: &ClusterImage) {
    for (tp, p) in image.partitions() {
        let topic = image.topic(tp.topic).unwrap();
        let min = topic.config().min_insync_effective(p.replication_factor());
        assert_eq!(p.leader().is_some(), !p.isr.is_empty(), "{p:?}");
        if let Some(leader) = p.leader() {
            assert!(p.isr.contains(&leader) && image.is_unfenced(leader), "{p:?}");
        }
        let newcomers = replicas_with(p, |condition| condition.new_since.is_some());
        let has_condition = |id: &BrokerId| p.condition(*id) != ReplicaCondition::default();
        assert!((0..8).map(b).filter(has_condition).all(|id| p.replicas.contains(&id)), "{p:?}");
        assert!(newcomers.iter().all(|id| p.adding.contains(id) && !p.isr.contains(id)), "{p:?}");
        assert!(p.leader().is_none() || p.log_search().is_none(), "{p:?}");
        assert!(p.replicas.ends_with(&p.removing) && !p.original_replicas().is_empty(), "{p:?}");
        assert_eq!(
            p.move_reason.is_unknown(),
            !p.is_moving(),
            "each move has a reason, and only while it lasts: {p:?}"
        );
        let may_lead = |id: &BrokerId| p.isr.contains(id) && image.is_active(*id) && !p.is_unusable(*id);
        let is_complete = !p.target_replicas().is_empty() && p.target_replicas().iter().all(may_lead);
        assert!(!p.is_moving() || p.recovering || !is_complete, "T23: the move should have ended: {p:?}");
        for list in [&p.adding, &p.removing, &p.isr, &p.elr, &p.last_known_elr] {
            assert!(list.iter().all(|id| p.replicas.contains(id)), "{p:?}");
            assert_eq!(list.iter().collect::<BTreeSet<_>>().len(), list.len(), "{p:?}");
        }
        assert!(p.isr.iter().all(|id| image.is_unfenced(*id)), "{p:?}");
        assert!(!p.isr.iter().chain(&p.elr).any(|id| p.condition(*id).possibly_truncated), "T43: {p:?}");
        assert!(p.isr.iter().chain(&p.elr).all(|id| p.lost_storage(*id).is_none()), "a copy is lost: {p:?}");
        assert!(!p.elr.iter().any(|id| p.isr.contains(id)), "{p:?}");
        assert!(!p.last_known_elr.iter().any(|id| p.isr.contains(id) || p.elr.contains(id)), "{p:?}");
        assert!(p.isr.len() < min || (p.elr.is_empty() && p.last_known_elr.is_empty()), "{p:?}");
        let copies = p.isr.len() + p.elr.len() + p.last_known_elr.len();
        assert!(copies > 0, "the last copy is forgotten: {p:?}");
        assert!(p.leader().is_none() || (p.log_ends().is_empty() && !p.unclean_asked()), "{p:?}");
        if let Some(leader) = p.leader() {
            let usable = |id: &BrokerId| image.is_active(*id) && !p.is_unusable(*id);
            assert!(usable(&leader) || !p.isr.iter().any(usable), "a better leader is in sync: {p:?}");
            let should_lead = |id: &BrokerId| image.takes_load(*id) && !p.is_unusable(*id);
            assert!(should_lead(&leader) || !p.isr.iter().any(should_lead), "a drained broker leads: {p:?}");
        } else {
            let usable = |id: &BrokerId| image.is_active(*id) && !p.is_unusable(*id);
            assert!(!p.elr.iter().any(usable), "offline while one could lead: {p:?}");
        }
    }
    for broker in image.brokers.values() {
        assert!(broker.broker_epoch < image.next_broker_epoch.0);
        assert!(!broker.fenced || image.led_by(broker.id) == 0);
    }
}

/// Checks what may change for a broker or a partition by one command.
fn check_step(before: &ClusterImage, after: &ClusterImage, command: &Command) {
    assert!(after.version >= before.version);
    if matches!(command, Node(NodeCommand::TimeOutElections { .. })) {
        assert_eq!(after.elections_awaiting_timeout(), []);
    }
    assert!(after.next_broker_epoch.0 >= before.next_broker_epoch.0);
    for (id, old) in &before.brokers {
        let Some(new) = after.brokers.get(id) else {
            assert!(matches!(command, Admin(AdminCommand::UnregisterBroker { broker }) if broker == id) && old.fenced);
            assert_eq!(after.partitions_of(*id).count(), 0);
            continue;
        };
        assert!(new.broker_epoch >= old.broker_epoch);
        let holds_its_lock = old.data_dir_lock.is_some() && old.data_dir_lock == new.data_dir_lock;
        let is_gone = old.fenced || holds_its_lock;
        assert!(new.incarnation == old.incarnation || (new.broker_epoch > old.broker_epoch && is_gone), "T18");
    }
    for (tp, old) in before.partitions() {
        let Some(new) = after.partition(tp) else { continue };
        assert!(new.leader_epoch >= old.leader_epoch && new.partition_epoch >= old.partition_epoch);
        assert!(new.leader() == old.leader() || new.leader_epoch > old.leader_epoch);
        assert!(new == old || new.partition_epoch > old.partition_epoch);
        let has_let_go = old.replicas.iter().any(|id| !new.replicas.contains(id));
        assert!(!has_let_go || new.leader_epoch > old.leader_epoch, "{old:?} {new:?}");
        // A copy with all committed records may stop being one for three reasons: the ISR reaches the minimum without
        // it, its disk can't be trusted, or there was an unclean election, which is reported.
        let copies: BTreeSet<_> = new.isr.iter().chain(&new.elr).collect();
        let min = after.topic(tp.topic).unwrap().config().min_insync_effective(new.replication_factor());
        let was_unclean = new.unclean != old.unclean;
        let was_restored =
            after.restored_at != before.restored_at || matches!(command, Node(NodeCommand::ReportLaterEpochs { .. }));
        let report_of = |id: BrokerId| match command {
            Node(NodeCommand::ReportReplicas { broker, replicas, .. }) if *broker == id => {
                replicas.iter().find(|(reported, _)| *reported == tp).map(|(_, report)| *report)
            }
            _ => None,
        };
        for gone in old.isr.iter().chain(&old.elr).filter(|id| !copies.contains(id)) {
            let is_distrusted = matches!(command, Node(NodeCommand::RegisterBroker(r)) if r.broker == *gone)
                || report_of(*gone).is_some_and(|report| report.presence.is_lost() || report.possibly_truncated);
            assert!(new.isr.len() >= min || is_distrusted || was_unclean || was_restored, "{gone} {old:?} {new:?}");
            assert!(new.isr.len() >= min || new.last_known_elr.contains(gone), "{gone} {old:?} {new:?}");
        }
        // A move ends only with all new replicas in sync, and with enough in-sync replicas for writes.
        if old.is_moving() && !new.is_moving() && !matches!(command, Admin(AdminCommand::ReassignPartitions { .. })) {
            assert!(new.replicas.iter().all(|id| new.isr.contains(id) || !old.adding.contains(id)), "{old:?} {new:?}");
            assert!(new.isr.len() >= min, "{old:?} {new:?}");
        }
        // A replica becomes a copy only by joining the ISR, or by winning a comparison of the logs.
        let candidates: Vec<BrokerId> = old.isr.iter().copied().chain(old.candidates()).collect();
        let has_reported = |id: BrokerId| {
            old.log_ends().iter().any(|end| end.broker == id)
                || matches!(command, Node(NodeCommand::ReportLogEnds { broker, .. }) if *broker == id)
        };
        let was_compared = candidates.iter().filter(|id| has_reported(**id)).count() >= candidates.len().min(2);
        for joined in new.elr.iter().chain(&new.isr) {
            let was = old.isr.contains(joined) || old.elr.contains(joined);
            let has_won = has_reported(*joined) && (was_unclean || (was_compared && candidates.contains(joined)));
            assert!(was || has_won || matches!(command, Node(NodeCommand::AlterPartitions { .. })), "{old:?} {new:?}");
        }
        assert!(!was_unclean || (new.recovering && new.elr.is_empty()));
        let policy = after.topic(tp.topic).unwrap().config().unclean_election;
        let was_asked = old.unclean_asked()
            || matches!(command, Admin(AdminCommand::ElectLeaders { election: Election::Unclean, .. }));
        let is_timeout = matches!(command, Node(NodeCommand::TimeOutElections { .. }));
        let are_all_back = candidates.iter().all(|id| has_reported(*id) || !new.replicas.contains(id));
        let may_come = was_asked || policy == UncleanElection::Proactive || is_timeout || are_all_back;
        assert!(!was_unclean || may_come, "{old:?} {new:?}");
        assert!(!new.unclean_asked() || was_asked, "nobody has asked for it: {old:?} {new:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn random_commands_keep_the_invariants_and_replaying_their_records_gives_the_same_image(
        steps in prop::collection::vec(step(), 1..80), seed: u64,
    ) {
        let mut image = ClusterImage::default();
        let mut replayed = ClusterImage::default();
        let mut all = vec![NodeCommand::CreateCluster { cluster_id: Some("c".into()) }.into()];
        for id in 0..4 {
            let register = Step::Register { broker: id, clean: false, had_storage: false, same_lock: true };
            all.push(command(&image, &register, id.into()).unwrap());
        }
        let mut steps = steps.into_iter();
        let mut incarnation = 100;
        let mut start: Vec<Step> = (0..4).map(Step::Unfence).collect();
        let sync = seed % 2 == 0;
        let policy = (seed % 3) as u8;
        start.push(Step::Create { name: 0, partitions: 3, rf: 3, sync, min_insync: 2, policy });
        let mut start = start.into_iter();
        let mut setup = all.into_iter();
        loop {
            incarnation += 1;
            let next = setup.next().map(Some).or_else(|| {
                start.next().or_else(|| steps.next()).map(|s| command(&image, &s, incarnation))
            });
            let Some(next) = next else { break };
            let Some(asked) = next else { continue };
            let json = Command::from_json(&asked.to_json()).unwrap();
            prop_assert_eq!(&json, &asked);
            let Ok(decision) = decide(&image, &asked, seed ^ incarnation as u64) else { continue };
            prop_assert_eq!(&CommandResponse::from_json(&decision.response.to_json()).unwrap(), &decision.response);
            let before = image.clone();
            image.replay_all(&decision.records).unwrap();
            // A block of producer ids has only ids that were not given out before. It increases the next id.
            let given = image.next_producer_id.0.get() - before.next_producer_id.0.get();
            match decision.response {
                CommandResponse::ProducerIdsAllocated { first, count } => {
                    prop_assert_eq!((first, i64::from(count)), (before.next_producer_id.0, given));
                    prop_assert!(given > 0);
                }
                CommandResponse::ClusterCreated { .. } => prop_assert_eq!(given > 0, before.cluster_id.is_empty()),
                _ => prop_assert!(given == 0 || image.restored_at != before.restored_at),
            }
            check(&image);
            check_step(&before, &image, &asked);
            for record in &decision.records {
                replayed.replay(&Record::from_json(&record.to_json()).unwrap()).unwrap();
            }
            prop_assert_eq!(&replayed, &image);
            let parsed = ClusterImage::from_json(&image.to_json()).unwrap();
            prop_assert_eq!((&parsed, parsed.estimated_bytes()), (&image, image.estimated_bytes()));
            // The changes that the records name include every difference between the two images.
            let changes = Changes::from_records(&decision.records);
            let differing = Changes::between(&before, &image);
            prop_assert!(differing.topics.is_subset(&changes.topics) && differing.brokers.is_subset(&changes.brokers));
            // Deciding the same command again changes nothing, if the command describes a state. (A possible truncation
            // is an exception: it counts only for candidates, and a corrupt replica may have become one by the first
            // command.)
            let truncates = matches!(&asked, Node(NodeCommand::ReportReplicas { replicas, .. })
                if replicas.iter().any(|(_, report)| report.possibly_truncated));
            if !truncates && matches!(asked, Node(NodeCommand::FenceBroker { .. } | NodeCommand::UnfenceBroker { .. }
                | NodeCommand::ReportReplicas { .. } | NodeCommand::BeginControlledShutdown { .. }
                | NodeCommand::RegisterBroker(_))
                | Admin(AdminCommand::ElectLeaders { election: Election::Preferred, .. })) {
                let again = decide(&image, &asked, seed);
                prop_assert!(again.is_ok_and(|d| d.records.is_empty()));
            }
        }
    }
}
