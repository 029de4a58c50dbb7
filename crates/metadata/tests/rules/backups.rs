//! Catalogs, and topics that are restored from the bucket.

use highwater_metadata::*;
use highwater_types::{GroupId, LeaderEpoch, Offset, PartitionId, TimestampMs, TopicId, TopicPartition};

use crate::cluster::{Cluster, strings};

const TIERED: &[(&str, &str)] = &[("remote.storage.enable", "true")];
const BACKUP_OFF: (&str, &str) = ("backup.enable", "false");
const CONSENT: (&str, &str) = ("remote.log.delete.on.disable", "true");
const SOURCE: TopicId = TopicId::from_u128(5);

/// Restores two partitions with the offsets 10..100, whose source was in leader epoch 3.
fn restore(name: &str, source: TopicId, configs: &[(&str, &str)], own: bool) -> AdminCommand {
    let leader_epoch = LeaderEpoch::new(3);
    let time = TimestampMs::new(1);
    let key = "key".to_owned();
    let end = Offset::new(100);
    let newest =
        Some(TierObject { key, bytes: 1, end, last_epoch: leader_epoch, max_timestamp: time, uploaded_at: time });
    AdminCommand::RestoreTopic(TopicRestore {
        name: name.to_owned(),
        source,
        configs: strings(configs),
        replication_factor: 1,
        partitions: vec![
            TierState { start: Offset::new(10), newest, bytes: 1, ..TierState::empty_in(leader_epoch) };
            2
        ],
        history: RestoredHistory::default(),
        inherited: own.then(|| format!("c/{source}")).into_iter().collect(),
    })
}

fn partition(cluster: &Cluster, topic: &str, index: u32) -> TopicPartition {
    TopicPartition::new(cluster.image.topic_by_name(topic).unwrap().id, PartitionId::new(index))
}

fn delete(cluster: &mut Cluster, name: &str) {
    cluster.run(&AdminCommand::DeleteTopic { name: name.to_owned() }).unwrap();
}

fn expire_restored_records(cluster: &mut Cluster, topic: &str, index: u32) {
    let partition = partition(cluster, topic, index);
    let mut state = cluster.image.tier(partition).unwrap().clone();
    (state.start, state.newest.as_mut().unwrap().end) = (Offset::new(100), Offset::new(200));
    cluster.image.replay(&Record::TierChanged { partition, state }).unwrap();
}

#[test]
fn snapshots_are_purged_only_with_consent_and_after_copies_have_loaded_them() {
    let configs = [("backup.enable", "true")];
    let mut cluster = Cluster::with_topic(1, &configs);
    let source = cluster.topic_partition().topic;
    cluster.run(&restore("copy", source, &configs, false)).unwrap();
    assert!(cluster.alter(&[BACKUP_OFF], 0).unwrap_err().to_string().contains(CONSENT.0));
    cluster.alter(&[BACKUP_OFF, CONSENT], 0).unwrap();
    for index in [0, 1] {
        assert!(cluster.alter(&configs, 0).unwrap_err().to_string().contains("topic copy still reads"));
        cluster.run(&NodeCommand::ReleaseSnapshot(partition(&cluster, "copy", index))).unwrap();
    }
    assert!(cluster.image.purge_waits_for(source).is_none());
}

#[test]
fn the_purge_of_an_owner_waits_for_other_copies_of_its_source() {
    let mut cluster = Cluster::new(1);
    cluster.run(&restore("copy", SOURCE, TIERED, false)).unwrap();
    cluster.run(&restore("owner", SOURCE, TIERED, true)).unwrap();
    let owner = partition(&cluster, "owner", 0).topic;
    delete(&mut cluster, "owner");
    assert!(cluster.image.purge_waits_for(owner).is_some());
    let copy = partition(&cluster, "copy", 0).topic;
    delete(&mut cluster, "copy");
    assert_eq!(cluster.image.purge_waits_for(owner), Some(format!("the deleted topic {copy}")));
    let since = cluster.image.tiers.purges[&copy].since;
    cluster.run(&NodeCommand::AdvancePurge { topic: copy, since, is_complete: false }).unwrap();
    assert!(cluster.image.purge_waits_for(owner).is_none());
}

#[test]
fn objects_stay_for_the_copy_of_a_copy() {
    let mut cluster = Cluster::with_topic(1, TIERED);
    let first = cluster.topic_partition();
    cluster.run(&restore("second", first.topic, TIERED, false)).unwrap();
    let second = partition(&cluster, "second", 0).topic;
    let catalog = Catalog::new(&cluster.image, 1, false);
    let mut other = Cluster::new(1);
    let owner = catalog.find_topics("t").next().unwrap();
    assert_eq!(catalog.unrestored_reader(owner, &other.image).map(|reader| reader.id), Some(second));
    other.run(&restore("second", second, TIERED, false)).unwrap();
    assert_eq!(catalog.unrestored_reader(owner, &other.image), None);

    delete(&mut cluster, "second");
    assert_eq!(cluster.image.offsets_in_use(first).len(), 1, "the deleted copy can still be restored");
    let AdminCommand::RestoreTopic(mut third) = restore("third", second, TIERED, true) else { unreachable!() };
    third.history.writers.insert(first.topic);
    cluster.run(&AdminCommand::RestoreTopic(third)).unwrap();
    assert_eq!(cluster.image.offsets_in_use(first).pop(), Some(Offset::new(10)..Offset::new(100)));
    assert_eq!(cluster.image.offsets_in_use(partition(&cluster, "third", 0)), []);
    delete(&mut cluster, "t");
    for index in [0, 1] {
        assert_eq!(cluster.image.purge_waits_for(first.topic).unwrap(), "topic third");
        expire_restored_records(&mut cluster, "third", index);
    }
    assert_eq!(cluster.image.purge_waits_for(first.topic), None);
}

#[test]
fn a_broker_with_stale_metadata_registers_no_catalog() {
    let mut cluster = Cluster::new(1);
    cluster.run(&NodeCommand::BeginBackups).unwrap();
    let catalog = |number| CatalogRegistration {
        restorations: 0,
        number,
        written_at: TimestampMs::new(1),
        foreign: None,
        shared_until: None,
    };
    for (previous, next, last) in [(None, 1, 1), (None, 2, 1), (Some(1), 3, 3), (Some(1), 4, 3), (Some(5), 6, 6)] {
        cluster.run(&NodeCommand::RegisterCatalog { previous: previous.map(catalog), next: catalog(next) }).unwrap();
        assert_eq!(cluster.image.backups.last_catalog, Some(catalog(last)));
    }
}

#[test]
fn no_image_has_a_restored_topic_without_its_tier() {
    let mut cluster = Cluster::new(1);
    for record in decide(&cluster.image, &restore("r", SOURCE, TIERED, true), 1).unwrap().records {
        assert!(cluster.image.topics.is_empty());
        cluster.image.replay(&Record::from_json(&record.to_json()).unwrap()).unwrap();
    }
    let tp = partition(&cluster, "r", 1);
    let tier = cluster.image.tier(tp).unwrap();
    let epoch = cluster.image.partition(tp).unwrap().leader_epoch;
    assert_eq!((tier.start.get(), tier.end().get(), epoch.get(), tier.is_unverified(epoch)), (10, 100, 65_539, false));
    assert_eq!(decide(&cluster.image, &restore("r", SOURCE, TIERED, true), 2).unwrap().records, []);
    let other = cluster.run(&restore("r", TopicId::from_u128(6), TIERED, false));
    assert!(matches!(other, Err(CommandError::TopicExists { .. })));
}

#[test]
fn objects_have_one_owner_and_only_an_owner_cancels_their_purge() {
    let mut cluster = Cluster::with_topic(1, TIERED);
    let source = cluster.topic_partition().topic;
    let rejection = |cluster: &mut Cluster| cluster.run(&restore("x", source, TIERED, true)).unwrap_err().to_string();
    assert!(rejection(&mut cluster).contains("topic t owns"));
    delete(&mut cluster, "t");
    cluster.run(&restore("r", source, TIERED, false)).unwrap();

    let mut late = cluster.clone();
    let since = cluster.image.tiers.purges[&source].since;
    let start_purge = NodeCommand::AdvancePurge { topic: source, since, is_complete: false };
    expire_restored_records(&mut late, "r", 0);
    assert!(late.run(&start_purge).unwrap_err().to_string().contains("topic r still reads"));
    expire_restored_records(&mut late, "r", 1);
    late.run(&start_purge).unwrap();
    assert!(rejection(&mut late).contains("being deleted"));
    assert!(late.run(&restore("r", source, TIERED, true)).is_err());

    cluster.run(&restore("r", source, TIERED, true)).unwrap();
    assert!(cluster.run(&start_purge).is_err());
    assert!(rejection(&mut cluster).contains("topic r owns"));
    delete(&mut cluster, "r");
    assert!(rejection(&mut cluster).contains("the deleted topic"));
}

#[test]
fn only_inherited_snapshots_are_purged_once_all_partitions_have_released_them() {
    for own in [false, true] {
        let mut cluster = Cluster::new(1);
        cluster.run(&restore("t", SOURCE, &[("backup.enable", "true")], own)).unwrap();
        assert_eq!(ClusterImage::from_json(&cluster.image.to_json()).unwrap(), cluster.image);
        assert!(cluster.alter(&[BACKUP_OFF, CONSENT], 0).is_err());
        for index in [0, 0, 1] {
            assert!(cluster.image.tiers.purges.is_empty());
            assert!(Catalog::new(&cluster.image, 1, false).topics[0].partitions[1].newest.is_some());
            cluster.run(&NodeCommand::ReleaseSnapshot(partition(&cluster, "t", index))).unwrap();
        }
        assert_eq!(cluster.image.tiers.purges.contains_key(&SOURCE), own);
    }
}

/// Returns the catalog of a cluster whose only group has committed `offset` in topic "t".
fn catalog_with_group(cluster: &Cluster, offset: i64) -> Catalog {
    let offsets = vec![(cluster.topic_partition(), Offset::new(offset), "note".to_owned())];
    let groups = vec![CatalogGroup { id: GroupId::new("g").unwrap(), is_queue: false, offsets }];
    let coordinators = vec![Some(CoordinatorGroups { read_at: TimestampMs::new(5), groups })];
    Catalog { coordinators, ..Catalog::new(&cluster.image, 1, false) }
}

#[test]
fn offsets_are_restored_only_into_restored_topics_and_up_to_their_ends() {
    let old = Cluster::with_topic(1, TIERED);
    let mut new = Cluster::with_topic(2, TIERED);
    assert_eq!(catalog_with_group(&old, 50).groups_to_restore(&new.image), []);
    delete(&mut new, "t");
    new.run(&restore("t", old.topic_partition().topic, TIERED, false)).unwrap();
    for (committed, restored, note) in [(50, 50, "note"), (100, 100, "note"), (120, 100, "")] {
        let groups = catalog_with_group(&old, committed).groups_to_restore(&new.image);
        assert_eq!(groups[0].offsets, [(new.topic_partition(), Offset::new(restored), note.to_owned())]);
    }
}

#[test]
fn a_catalog_keeps_deleted_topics_and_the_groups_of_a_silent_coordinator() {
    let mut cluster = Cluster::with_topic(1, TIERED);
    let previous = catalog_with_group(&cluster, 1);
    let before = cluster.image.clone();
    let now = TimestampMs::new(9);
    cluster.fence(1);
    assert!(!Catalog::is_outdated(&before, &cluster.image));
    cluster.now = Some(now);
    delete(&mut cluster, "t");
    assert!(Catalog::is_outdated(&before, &cluster.image));

    let mut catalog = Catalog { coordinators: vec![None], ..Catalog::new(&cluster.image, 1, false) };
    assert_eq!(catalog.groups_read_at(now), None);
    catalog.carry_over(previous, &cluster.image);
    assert_eq!((catalog.groups().count(), catalog.groups_read_at(now)), (1, Some(TimestampMs::new(5))));
    assert_eq!(catalog.topics[0].deleted_at, Some(now));
}

#[test]
fn a_catalog_names_all_ancestors_of_a_topic_with_the_offsets_that_they_share() {
    let ancestor = |topic, ends: [i64; 2]| Ancestor { topic, ends: ends.map(Offset::new).into() };
    let mut cluster = Cluster::new(1);
    let first = TopicId::from_u128(4);
    let AdminCommand::RestoreTopic(mut command) = restore("t", SOURCE, TIERED, false) else { unreachable!() };
    command.history.source_ancestors.push(ancestor(first, [50, 150]));
    cluster.run(&AdminCommand::RestoreTopic(command)).unwrap();
    let expected = [ancestor(first, [50, 100]), ancestor(SOURCE, [100, 100])];
    assert_eq!(Catalog::new(&cluster.image, 1, false).topics[0].ancestors, expected);
}

#[test]
fn a_restored_topic_does_not_get_the_shorter_default_retention_of_its_new_cluster() {
    let mut cluster = Cluster::new(1);
    cluster.run(&crate::cluster_configs::change("log.retention.ms", Some("5"), false)).unwrap();
    cluster.run(&restore("copy", SOURCE, TIERED, false)).unwrap();
    assert_eq!(cluster.image.topic_by_name("copy").unwrap().config().retention_ms, Some(604_800_000));
}

#[test]
fn the_first_epoch_of_a_partition_is_above_those_of_a_deleted_topic_unless_it_has_restored_records() {
    let epochs = |cluster: &Cluster, index| {
        let image = ClusterImage::from_json(&cluster.image.to_json()).unwrap();
        let state = image.partition(partition(cluster, "t", index)).unwrap();
        (state.first_epoch.get(), state.leader_epoch.get())
    };
    let mut cluster = Cluster::with_topic(1, &[]);
    assert_eq!(epochs(&cluster, 0), (0, 0));
    delete(&mut cluster, "t");
    cluster.place("t", 1, 1).unwrap();
    cluster.alter(TIERED, 2).unwrap();
    assert_eq!([epochs(&cluster, 0), epochs(&cluster, 1)], [(2, 2); 2]);
    delete(&mut cluster, "t");
    cluster.run(&restore("t", SOURCE, TIERED, false)).unwrap();
    assert_eq!(epochs(&cluster, 0).0, 0);
}
