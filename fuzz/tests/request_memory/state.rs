//! Gives the name [`NAME`] state of every kind, so that a request which repeats that name could get a large response.

use std::time::Duration;

use highwater_client::{
    Acl, Client, GroupConfig, GroupConsumer, Operation, PatternType, Permission, Principal, ProducerConfig,
    ProducerRecord, ResourceType, TransactionalConfig,
};

use crate::node::{NAME, PARTITIONS, Permissions, TestNode};

/// The number of repeats of an item, and the most bytes that each may add to the response. That is enough for an error
/// message, but not for a second copy of the item's state.
pub const REPEATS: usize = 100;
pub const BYTES_PER_REPEAT_MAX: usize = 250;

/// A node with producers, records, a group with a member, an open transaction, ACLs and a user.
pub struct NodeWithState {
    _member: GroupConsumer,
    client: Client,
    pub node: TestNode,
}

impl NodeWithState {
    pub fn start() -> Self {
        let node =
            TestNode::start_with(Permissions::All, |broker| broker.security.super_users = vec![Principal::anonymous()]);
        let client = node.connect();
        let own = client.clone();
        let (member, _) = node.serve(async move {
            for _ in 0..20 {
                let producer = own.producer(ProducerConfig::default()).unwrap();
                producer.send(ProducerRecord::new(NAME).partition(0).value("v")).await.unwrap().await.unwrap();
            }
            own.admin().set_password(NAME, "secret").await.unwrap();
            let mut member = own.group_consumer(GroupConfig::new(NAME)).unwrap();
            member.subscribe([NAME]);
            while member.poll(Duration::from_secs(1)).await.unwrap().is_empty() {}
            member
        });
        let this = Self { _member: member, client, node };
        this.restore_acls();
        this.open_transaction();
        this
    }

    pub fn restore_acls(&self) {
        let acl = |number: usize| Acl {
            resource_type: ResourceType::Topic,
            name: NAME.to_owned(),
            pattern_type: PatternType::Literal,
            principal: Principal::user(&format!("user-{number}")),
            host: "*".to_owned(),
            operation: Operation::Read,
            permission: Permission::Allow,
        };
        let (admin, acls) = (self.client.admin(), Vec::from_iter((0..50).map(acl)));
        self.node.serve(async move { admin.create_acls(&acls).await }).0.unwrap();
    }

    /// Leaves a transaction open in all partitions.
    pub fn open_transaction(&self) {
        let client = self.client.clone();
        self.node.serve(async move {
            let mut producer = client.transactional_producer(TransactionalConfig::new(NAME)).await.unwrap();
            let transaction = producer.begin().await.unwrap();
            let mut deliveries = Vec::new();
            for partition in 0..PARTITIONS {
                let record = ProducerRecord::new(NAME).partition(partition).value("v");
                deliveries.push(transaction.send(record).await.unwrap());
            }
            for delivery in deliveries {
                delivery.await.unwrap();
            }
            // Dropping it would abort it.
            std::mem::forget(transaction);
        });
    }
}
