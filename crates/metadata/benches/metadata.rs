//! What the active controller does per command, and everybody per record, in a cluster of 10,000 partitions.
#![allow(clippy::unwrap_used)]

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::hint::black_box;

use criterion::{Criterion, criterion_group, criterion_main};
use highwater_metadata::*;
use highwater_security::*;
use highwater_types::*;

/// Decides a command. The records have a time, so replaying them notes events.
fn decide_now(image: &ClusterImage, command: &(impl Clone + Into<Command>)) -> Vec<Record> {
    decide(image, command, 1).unwrap().decided_at(image, TimestampMs::new(1)).records
}

fn apply(image: &mut ClusterImage, command: &(impl Clone + Into<Command>)) {
    let records = decide_now(image, command);
    image.replay_all(&records).unwrap();
}

fn cluster() -> ClusterImage {
    let mut image = ClusterImage::default();
    apply(&mut image, &NodeCommand::CreateCluster { cluster_id: None });
    for id in 1..=6 {
        let registration = Registration {
            broker: BrokerId::new(id),
            incarnation: IncarnationId::from_u128(id.into()),
            cluster_id: None,
            client_endpoint: HostPort::new("broker", 9092),
            internal_endpoint: HostPort::new("broker", 9092),
            listeners: Vec::new(),
            partitions_max: Some(1_000_000),
            feature_level: highwater_types::FeatureLevel::SUPPORTED,
            rack: Some(format!("rack-{}", id % 3)),
            clean_shutdown: false,
            previous_broker_epoch: BrokerEpoch::NONE,
            data_dir_lock: None,
            data_dirs: Default::default(),
            known_metadata: KnownMetadata::default(),
        };
        apply(&mut image, &NodeCommand::RegisterBroker(registration));
        let broker_epoch = image.broker(BrokerId::new(id)).unwrap().broker_epoch;
        apply(&mut image, &NodeCommand::UnfenceBroker { broker: BrokerId::new(id), broker_epoch });
    }
    image
}

fn create(name: String, partitions: u32) -> AdminCommand {
    AdminCommand::CreateTopic {
        name,
        partitions,
        replication_factor: 3,
        configs: BTreeMap::new(),
        assignments: Vec::new(),
        validate_only: false,
    }
}

fn shrink(image: &ClusterImage) -> NodeCommand {
    let (partition, state) = image.partitions().next().unwrap();
    let member = |broker: &BrokerId| IsrMember { broker: *broker, broker_epoch: BrokerEpoch::NONE };
    let leader = state.leader().unwrap();
    let proposal = AlterPartition {
        partition,
        leader_epoch: state.leader_epoch,
        partition_epoch: state.partition_epoch,
        new_isr: state.isr[..2].iter().map(member).collect(),
        recovered: false,
        inherited_epoch: None,
    };
    let broker_epoch = image.broker(leader).unwrap().broker_epoch;
    NodeCommand::AlterPartitions { broker: leader, broker_epoch, partitions: vec![proposal] }
}

fn benches(c: &mut Criterion) {
    let mut image = cluster();
    (0..100).for_each(|topic| apply(&mut image, &create(format!("topic-{topic}"), 100)));
    let broker = BrokerId::new(1);
    let fence =
        NodeCommand::FenceBroker { broker, broker_epoch: image.broker(broker).unwrap().broker_epoch, reason: None };
    let isr = shrink(&image);
    let new_topic = create("new".to_owned(), 100);
    let records = decide_now(&image, &fence);
    let one = decide_now(&image, &isr);
    let json: Vec<_> = records.iter().map(Record::to_json).collect();
    c.bench_function("decide one ISR change", |b| b.iter(|| decide(&image, black_box(&isr), 1)));
    c.bench_function("decide to fence a broker of 5,000 partitions", |b| {
        b.iter(|| decide(&image, black_box(&fence), 1))
    });
    c.bench_function("decide a topic of 100 partitions", |b| b.iter(|| decide(&image, black_box(&new_topic), 1)));
    c.bench_function("clone the image and replay one ISR change", |b| {
        b.iter(|| {
            let mut image = image.clone();
            image.replay_all(black_box(&one)).unwrap();
            image
        });
    });
    c.bench_function("clone the image and replay the fencing", |b| {
        b.iter(|| {
            let mut image = image.clone();
            image.replay_all(black_box(&records)).unwrap();
            image
        });
    });
    c.bench_function("decode the records of the fencing", |b| {
        b.iter(|| json.iter().map(|j| Record::from_json(black_box(j)).unwrap()).collect::<Vec<_>>());
    });
    c.bench_function("encode a snapshot of 10,000 partitions", |b| b.iter(|| image.to_json()));
}

fn add_topic(name: String) -> Command {
    Command::OfUser { user: Principal::user("alice"), command: create(name, 1) }
}

fn add_acl(name: String) -> Command {
    let acl = Acl {
        resource_type: ResourceType::Topic,
        principal: Principal::user(&name),
        name,
        pattern_type: PatternType::Literal,
        host: "*".to_owned(),
        operation: Operation::Read,
        permission: Permission::Allow,
    };
    AdminCommand::CreateAcls { acls: vec![acl] }.into()
}

fn add_user(user: String) -> Command {
    let (salt, stored_key, server_key) = (vec![0; 16], vec![0; 32], vec![0; 32]);
    let credential = Some(ScramCredential { salt, iterations: 4096, stored_key, server_key });
    let changes = vec![CredentialChange { user, mechanism: ScramMechanism::Sha256, credential }];
    AdminCommand::AlterCredentials { changes }.into()
}

/// One more item among some, and among ten times as many: the decision, the next image, and its differences.
fn growth(c: &mut Criterion) {
    let kinds = [("topic", 1000, add_topic as fn(_) -> _), ("ACL", 9900, add_acl), ("user", 9900, add_user)];
    // The names arrive in no order.
    let name = |number: u64| format!("{:016x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    for (kind, some, add) in kinds {
        for count in [some, 10 * some] {
            let image = LazyCell::new(|| {
                let mut image = cluster();
                (0..count).for_each(|number| apply(&mut image, &add(name(number))));
                image
            });
            let mut number = count;
            c.bench_function(&format!("one more {kind} among {count}"), |b| {
                let image = &*image;
                b.iter(|| {
                    number += 1;
                    let mut next = image.clone();
                    apply(&mut next, &add(name(number)));
                    Changes::between(image, &next)
                });
            });
        }
    }
}

criterion_group!(metadata, benches, growth);
criterion_main!(metadata);
