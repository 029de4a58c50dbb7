use std::sync::atomic::Ordering;

use futures::FutureExt;
use highwater_broker::controller_link::{ClusterLink, LinkFatal};
use highwater_env::Env;
use highwater_metadata::*;
use highwater_proto::internal::replica_report::Presence;
use highwater_types::*;

use super::fake::Fake;
use super::*;

fn proposal(image: &ClusterImage, tp: TopicPartition, isr: &[u32]) -> AlterPartition {
    let state = image.partition(tp).unwrap();
    AlterPartition {
        partition: tp,
        leader_epoch: state.leader_epoch,
        partition_epoch: state.partition_epoch,
        new_isr: isr
            .iter()
            .map(|id| IsrMember { broker: BrokerId::new(*id), broker_epoch: BrokerEpoch::NONE })
            .collect(),
        recovered: false,
        inherited_epoch: None,
    }
}

#[tokio::test]
async fn a_broker_is_unfenced_only_once_it_has_applied_the_metadata() {
    let fake = Fake::start(1).await;
    let link = ClusterLink::start(config(&fake.endpoints, 1), Env::real());
    let (epoch, cluster_id) = within(link.registered()).await.unwrap();
    assert_eq!((epoch, cluster_id.as_str(), link.broker_epoch()), (BrokerEpoch::FIRST, "c", epoch));
    let image = caught_up(&fake, &link).await;
    // More heartbeats alone do not unfence the broker.
    let heard = fake.state.lock().heartbeats.len();
    while fake.state.lock().heartbeats.len() < heard + 3 {
        tokio::task::yield_now().await;
    }
    assert!(link.is_fenced());
    link.set_applied(image.version);
    assert!(within(link.unfenced()).await);
    link.close().await;
    assert!(link.watch().next().await.is_none());
}

#[tokio::test]
async fn a_session_with_its_own_runtime_does_not_wait_for_the_tasks_of_the_broker() {
    let fake = Fake::start(1).await;
    let config = LinkConfig { session_runtime: Some(tokio::runtime::Handle::current()), ..config(&fake.endpoints, 1) };
    let never_runs = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let link = {
        let _entered = never_runs.enter();
        ClusterLink::start(config, Env::real())
    };
    within(link.registered()).await.unwrap();
    link.set_applied(caught_up(&fake, &link).await.version);
    assert!(within(link.unfenced()).await);
    never_runs.shutdown_background();
}

#[tokio::test]
async fn a_broker_with_a_blocked_worker_receives_metadata_and_sends_no_heartbeats() {
    let fake = Fake::start(1).await;
    let config = config(&fake.endpoints, 1);
    let is_worker_blocked = Arc::clone(&config.is_worker_blocked);
    is_worker_blocked.store(true, Ordering::Relaxed);
    let link = start(config);
    within(link.registered()).await.unwrap();
    // Each version that the broker applies would cause a heartbeat.
    for number in 2..10 {
        fake.add_broker(number);
        caught_up(&fake, &link).await;
    }
    assert_eq!(fake.state.lock().heartbeats.len(), 0);
    is_worker_blocked.store(false, Ordering::Relaxed);
    assert!(within(link.unfenced()).await);
}

/// After a restart of all brokers, each of them is in the metadata, and fenced.
#[tokio::test]
async fn clients_are_told_where_brokers_are_once_one_is_online() {
    let fake = Fake::start(1).await;
    let link = ClusterLink::start(config(&fake.endpoints, 1), Env::real());
    within(link.registered()).await.unwrap();
    let image = caught_up(&fake, &link).await;
    assert!(image.brokers.values().all(|broker| broker.fenced));
    let mut asked = Box::pin(link.image_with_brokers());
    assert!((&mut asked).now_or_never().is_none());
    link.set_applied(image.version);
    assert!(within(asked).await.unwrap().is_unfenced(BrokerId::new(1)));
}

#[tokio::test]
async fn a_starting_broker_publishes_no_metadata_from_before_its_registration() {
    let fake = Fake::start(1).await;
    fake.add_broker(2);
    fake.create_topic("gone", &[2], &[]);
    let past = fake.image().version.get();
    fake.run(&AdminCommand::DeleteTopic { name: "gone".into() }).unwrap();
    let there = fake.create_topic("there", &[2], &[]);
    fake.hold_at(Some(past));
    let link = ClusterLink::start(config(&fake.endpoints, 1), Env::real());
    let mut watch = link.watch();
    while link.metrics().deltas.load(Ordering::Relaxed) == 0 {
        tokio::task::yield_now().await;
    }
    assert_eq!(link.image().version, MetadataVersion::ZERO, "it has what was before it came, and shows none of it");
    assert!(watch.next().now_or_never().is_none());
    fake.hold_at(None);
    let first = within(watch.next()).await.unwrap();
    let names: Vec<_> = first.image.topics.values().map(|topic| topic.name.as_str()).collect();
    assert_eq!((names, first.image.partition(there).is_some()), (vec!["there"], true));
    // From now on, every change is published immediately.
    let before = fake.image().version.get();
    fake.hold_at(Some(before + 1));
    fake.create_topic("new", &[2], &[]);
    fake.create_topic("newer", &[2], &[]);
    let next = within(watch.next()).await.unwrap();
    assert_eq!(next.image.version.get(), before + 1);
}

/// If the link continued, the broker would keep topics that the controllers do not have, or register again and again.
#[tokio::test]
async fn a_link_ends_if_the_controllers_go_on_from_an_older_copy_of_their_metadata() {
    for overtakes in [false, true] {
        let (fake, link) = unfenced(2).await;
        caught_up(&fake, &link).await;
        let copy = fake.image().version.get();
        fake.create_topic("since", &[1], &[]);
        let known = caught_up(&fake, &link).await;
        fake.set_active(None);
        within(link.status().wait_for(|status| status.active.is_none())).await.unwrap();
        fake.restore(copy);
        while overtakes && fake.image().version <= known.version {
            fake.create_topic(&format!("t{}", fake.image().version), &[1], &[]);
        }
        fake.set_active(Some(1));
        let fatal = within(link.fatal()).await;
        assert!(matches!(&fatal, LinkFatal::OtherMetadata(why) if why.contains("older copy")), "{fatal}");
        assert_eq!(link.image().version, known.version, "what it published stays as it was");
        // The next process registers with the metadata that this one has applied, and is accepted.
        let config = LinkConfig { known_metadata: vec![known.history()], ..config(&fake.endpoints, 1) };
        fake.run(&NodeCommand::FenceBroker {
            broker: BrokerId::new(1),
            broker_epoch: link.broker_epoch(),
            reason: None,
        })
        .unwrap();
        let next = start(config);
        assert!(within(next.unfenced()).await);
        assert_eq!(fake.image().restored_at, [MetadataVersion::new(copy)].into());
    }
}

#[tokio::test]
async fn every_new_image_comes_with_the_list_of_its_changes() {
    let (fake, link) = unfenced(1).await;
    let mut watch = link.watch();
    let first = within(watch.next()).await.unwrap();
    assert!(first.changes.brokers.contains(&BrokerId::new(1)) && first.changes.cluster_id);
    let tp = fake.create_topic("t", &[1], &[]);
    let step = within(watch.next()).await.unwrap();
    assert_eq!((step.changes.topics.len(), step.image.partition(tp).is_some()), (1, true));
    fake.run(&AdminCommand::DeleteTopic { name: "t".into() }).unwrap();
    let step = within(watch.next()).await.unwrap();
    assert!(step.changes.topics.contains(&tp.topic) && step.image.topic(tp.topic).is_none());
    assert!(step.before.topic(tp.topic).is_some());
}

#[tokio::test]
async fn another_controller_names_the_active_one() {
    let fake = Fake::start(3).await;
    fake.set_active(Some(2));
    let link = start(config(&fake.endpoints[..1], 1));
    assert!(within(link.unfenced()).await);
    assert_eq!(link.status().borrow().active.as_ref(), Some(&fake.endpoints[2]));
}

#[tokio::test]
async fn a_change_of_controllers_keeps_broker_epoch_and_image() {
    let (fake, link) = unfenced(3).await;
    let tp = fake.create_topic("t", &[1], &[]);
    caught_up(&fake, &link).await;
    let epoch = link.broker_epoch();
    for active in [Some(1), None, Some(2)] {
        fake.set_active(active);
        let endpoint = active.map(|i| fake.endpoints[i].clone());
        within(link.status().wait_for(|status| status.active == endpoint)).await.unwrap();
        assert!(!link.is_fenced());
    }
    assert_eq!(link.broker_epoch(), epoch);
    let later = fake.create_topic("u", &[1], &[]);
    let image = caught_up(&fake, &link).await;
    assert!(image.partition(tp).is_some() && image.partition(later).is_some());
    assert_eq!(link.metrics().snapshots.load(std::sync::atomic::Ordering::Relaxed), 0, "deltas go on");
    let registrations = fake.state.lock().registrations.clone();
    assert!(registrations[1..].iter().all(|r| r.metadata_version > 0 && r.cluster_id == "c"));
    assert!(registrations.iter().all(|r| r.incarnation_id == registrations[0].incarnation_id));
}

#[tokio::test]
async fn a_silent_controller_is_replaced_by_another() {
    let (fake, link) = unfenced(2).await;
    fake.mute.send_replace(Some(0));
    fake.set_active(Some(1));
    within(link.status().wait_for(|status| status.active.as_ref() == Some(&fake.endpoints[1]))).await.unwrap();
    let tp = fake.create_topic("t", &[1], &[]);
    assert!(caught_up(&fake, &link).await.partition(tp).is_some());
}

#[tokio::test]
async fn after_a_delta_that_does_not_fit_the_link_asks_for_a_snapshot() {
    let (fake, link) = unfenced(1).await;
    fake.state.lock().confuse = true;
    let tp = fake.create_topic("t", &[1], &[]);
    assert!(image_where(&link, |image| image.partition(tp).is_some()).await.version > MetadataVersion::ZERO);
    assert_eq!(link.metrics().snapshots.load(std::sync::atomic::Ordering::Relaxed), 1);
}

#[tokio::test]
async fn simultaneous_isr_proposals_share_a_call() {
    let (fake, link) = unfenced(1).await;
    fake.add_broker(2);
    let partitions: Vec<_> = (0..40).map(|i| fake.create_topic(&format!("t{i}"), &[1, 2], &[])).collect();
    let image = caught_up(&fake, &link).await;
    fake.responds_to_proposals.send_replace(false);
    let proposals = partitions.iter().map(|tp| proposal(&image, *tp, &[1])).collect();
    let asked = tokio::spawn({
        let link = link.clone();
        async move { link.alter_partitions(proposals).await }
    });
    while fake.state.lock().alter_calls == 0 {
        tokio::task::yield_now().await;
    }
    fake.responds_to_proposals.send_replace(true);
    for result in within(asked).await.unwrap() {
        assert_eq!(result.unwrap().isr, [BrokerId::new(1)]);
    }
    let calls = fake.state.lock().alter_calls;
    assert!(calls <= 2, "{calls}");
}

#[tokio::test]
async fn a_proposal_at_an_old_partition_epoch_fails_and_a_current_one_survives_a_change_of_controllers() {
    let (fake, link) = unfenced(2).await;
    fake.add_broker(2);
    let tp = fake.create_topic("t", &[1, 2], &[]);
    let image = caught_up(&fake, &link).await;
    let shrink = proposal(&image, tp, &[1]);
    fake.set_active(None);
    let asked = tokio::spawn({
        let link = link.clone();
        let shrink = shrink.clone();
        async move { link.alter_partition(shrink).await }
    });
    within(link.status().wait_for(|status| status.active.is_none())).await.unwrap();
    fake.set_active(Some(1));
    let altered = within(asked).await.unwrap().unwrap();
    assert_eq!(altered.isr, [BrokerId::new(1)]);
    caught_up(&fake, &link).await;
    let error = within(link.alter_partition(shrink)).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::InvalidUpdateVersion);
}

#[tokio::test]
async fn a_rejected_proposal_fails_with_its_reason() {
    let (fake, link) = unfenced(1).await;
    let tp = fake.create_topic("t", &[1], &[]);
    let image = caught_up(&fake, &link).await;
    let error = within(link.alter_partition(proposal(&image, tp, &[1, 7]))).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::InvalidRequest);
    assert!(error.message.contains("broker 7"), "{}", error.message);
}

#[tokio::test]
async fn a_shutdown_waits_until_leadership_has_moved() {
    let (fake, link) = unfenced(1).await;
    let two = fake.add_broker(2);
    let tp = fake.create_topic("t", &[1, 2], &[]);
    let image = caught_up(&fake, &link).await;
    let state = image.partition(tp).unwrap();
    assert_eq!(state.leader(), Some(BrokerId::new(1)));
    within(link.alter_partition(proposal(&image, tp, &[1]))).await.unwrap();
    let stopping = tokio::spawn({
        let link = link.clone();
        async move { link.request_shutdown().await }
    });
    image_where(&link, |image| image.broker(BrokerId::new(1)).is_some_and(|b| b.shutting_down)).await;
    assert!(!stopping.is_finished(), "broker 2 is not in sync");
    let image = caught_up(&fake, &link).await;
    let mut join = proposal(&image, tp, &[1, 2]);
    join.new_isr[1].broker_epoch = two;
    let error = within(link.alter_partition(join)).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::FencedLeaderEpoch, "taken, and leadership is gone");
    within(stopping).await.unwrap();
    assert_eq!(fake.image().partition(tp).unwrap().leader(), Some(BrokerId::new(2)));
}

#[tokio::test]
async fn corruption_and_log_ends_are_reported_until_the_metadata_shows_them() {
    let (fake, link) = unfenced(1).await;
    fake.add_broker(2);
    let tp = fake.create_topic("t", &[1, 2], &[]);
    caught_up(&fake, &link).await;
    link.set_replicas(
        [(tp, ReplicaReport { availability: Availability::Unusable, ..ReplicaReport::default() })].into(),
    );
    let one = BrokerId::new(1);
    let image = image_where(&link, |image| image.partition(tp).unwrap().unusable_replicas() == [one]).await;
    assert_eq!(image.partition(tp).unwrap().leader(), Some(BrokerId::new(2)));
    link.set_replicas([].into());
    image_where(&link, |image| image.partition(tp).unwrap().unusable_replicas().is_empty()).await;

    let alone = [("unclean.leader.election", "proactive"), ("min.insync.replicas", "1")];
    let awaited = fake.create_topic("u", &[2, 1], &alone);
    let two = BrokerId::new(2);
    let epoch = fake.image().broker(BrokerId::new(2)).unwrap().broker_epoch;
    let mut leave = proposal(&fake.image(), awaited, &[2]);
    leave.new_isr[0].broker_epoch = epoch;
    fake.run(&NodeCommand::AlterPartitions { broker: two, broker_epoch: epoch, partitions: vec![leave] }).unwrap();
    fake.run(&NodeCommand::FenceBroker { broker: two, broker_epoch: epoch, reason: None }).unwrap();
    let image = caught_up(&fake, &link).await;
    assert_eq!(image.awaited_log_ends(one), [awaited]);
    let last_epoch = LeaderEpoch::FIRST;
    let [start, high_watermark, log_end_offset] = [5, 11, 17].map(Offset::new);
    let leader_epoch = image.partition(awaited).unwrap().leader_epoch;
    let end = PartitionLogEnd::new(awaited, last_epoch, start..log_end_offset, high_watermark);
    link.report_log_ends([end.read_in(leader_epoch)]);
    let image = image_where(&link, |image| image.partition(awaited).unwrap().leader() == Some(one)).await;
    let report = image.partition(awaited).unwrap().unclean.clone().unwrap();
    assert_eq!((report.chosen.log_start_offset, report.chosen.high_watermark), (start, high_watermark));
    assert_eq!((report.chosen.log_end_offset, report.not_heard), (log_end_offset, vec![two]));
    let heard = fake.state.lock().heartbeats.len();
    within(async {
        while fake.state.lock().heartbeats.len() < heard + 2 {
            tokio::task::yield_now().await;
        }
    })
    .await;
    let last = fake.state.lock().heartbeats.last().cloned().unwrap();
    assert!(last.log_ends.is_empty(), "said and done");
}

#[tokio::test]
async fn lost_and_possibly_truncated_logs_are_reported_before_the_metadata_version_is() {
    let fake = Fake::start(1).await;
    let link = ClusterLink::start(config(&fake.endpoints, 1), Env::real());
    let image = {
        within(link.registered()).await.unwrap();
        caught_up(&fake, &link).await
    };
    let tp = TopicPartition::new(TopicId::from_u128(5), PartitionId::new(0));
    link.set_replicas(
        [(tp, ReplicaReport { presence: LogPresence::Gone, possibly_truncated: true, ..ReplicaReport::default() })]
            .into(),
    );
    link.set_applied(image.version);
    assert!(within(link.unfenced()).await);
    let heartbeats = fake.state.lock().heartbeats.clone();
    let claims = |h: &&highwater_proto::internal::BrokerHeartbeat| h.metadata_version >= image.version.get();
    assert!(
        heartbeats
            .iter()
            .filter(claims)
            .all(|h| matches!(&h.replicas[..], [only] if only.presence() == Presence::Gone && only.possibly_truncated))
    );
}

#[tokio::test]
async fn disks_are_stated_to_each_active_controller_and_again_when_they_have_changed_much() {
    let (fake, link) = unfenced(2).await;
    let disks = |free_bytes| BrokerDisks {
        data_dirs: vec![DataDirSpace { total_bytes: 1000, free_bytes, is_full: false }],
        ..BrokerDisks::default()
    };
    let stated = || -> Vec<u64> {
        let state = fake.state.lock();
        let disks = state.heartbeats.iter().filter_map(|heartbeat| heartbeat.disks.as_ref());
        disks.map(|disks| disks.data_dirs[0].free_bytes).collect()
    };
    let wait_for = async |expected: &[u64]| {
        within(async {
            while stated() != expected {
                tokio::task::yield_now().await;
            }
        })
        .await;
    };
    link.set_disks(disks(500));
    wait_for(&[500]).await;
    link.set_disks(disks(495));
    let heard = fake.state.lock().heartbeats.len();
    within(async {
        while fake.state.lock().heartbeats.len() < heard + 3 {
            tokio::task::yield_now().await;
        }
    })
    .await;
    link.set_disks(disks(400));
    wait_for(&[500, 400]).await;
    fake.set_active(Some(1));
    wait_for(&[500, 400, 400]).await;
}

#[tokio::test]
async fn the_traffic_of_busy_partitions_is_stated() {
    let (fake, link) = unfenced(1).await;
    let partition = TopicPartition::new(TopicId::from_u128(5), PartitionId::new(3));
    link.set_traffic(BrokerTraffic { busy_partitions: [(partition, 7 << 20)].into(), other_bytes: 9 });
    let stated = || fake.state.lock().heartbeats.iter().find_map(|heartbeat| heartbeat.traffic.clone());
    let wait = async {
        loop {
            match stated() {
                Some(traffic) => break traffic,
                None => tokio::task::yield_now().await,
            }
        }
    };
    let traffic = within(wait).await;
    let busy: Vec<u64> = traffic.busy_partitions.iter().map(|busy| busy.bytes_per_second).collect();
    assert_eq!((busy, traffic.other_bytes_per_second), (vec![7 << 20], 9));
}

#[tokio::test]
async fn a_process_ends_when_another_registers_under_its_broker_id() {
    let (fake, link) = unfenced(1).await;
    let broker = BrokerId::new(1);
    let broker_epoch = link.broker_epoch();
    fake.run(&NodeCommand::FenceBroker { broker, broker_epoch, reason: None }).unwrap();
    fake.add_broker(1);
    let fatal = within(link.fatal()).await;
    assert!(matches!(fatal, LinkFatal::Superseded(_)), "{fatal}");
    assert!(link.is_fenced() && !within(link.unfenced()).await);
    assert_eq!(link.broker_epoch(), broker_epoch, "one for life");
}

#[tokio::test]
async fn a_second_process_waits_until_the_first_is_fenced() {
    let (fake, first) = unfenced(1).await;
    let mut other = config(&fake.endpoints, 1);
    other.cluster_id = Some("c".into());
    other.clean_shutdown = Some(first.broker_epoch());
    let second = start(other);
    within(async {
        while fake.state.lock().registrations.len() < 4 {
            tokio::task::yield_now().await;
        }
    })
    .await;
    assert_eq!(second.broker_epoch(), BrokerEpoch::NONE);
    first.close().await;
    fake.run(&NodeCommand::FenceBroker { broker: BrokerId::new(1), broker_epoch: first.broker_epoch(), reason: None })
        .unwrap();
    assert!(within(second.unfenced()).await);
    assert!(second.broker_epoch() > first.broker_epoch());
    let last = fake.state.lock().registrations.last().cloned().unwrap();
    assert_eq!((last.clean_shutdown, last.previous_broker_epoch), (true, first.broker_epoch().get()));
}

#[tokio::test]
async fn a_broker_of_another_cluster_is_rejected() {
    let fake = Fake::start(1).await;
    let mut other = config(&fake.endpoints, 1);
    other.cluster_id = Some("other".into());
    let link = start(other);
    let fatal = within(link.fatal()).await;
    assert!(matches!(&fatal, LinkFatal::Rejected(why) if why.contains("other")), "{fatal}");
}
