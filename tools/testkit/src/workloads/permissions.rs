//! A user whose permission to write to a topic is given, denied and taken away, over and over. After each change the
//! user writes, within a small quota.

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use highwater_client::{
    Acl, AclFilter, AdminError, Client, Operation, PartitionId, PatternType, Permission, Principal, ProduceError,
    Producer, ProducerConfig, ProducerRecord, QuotaEntity, QuotaKey, ResourceType,
};
use highwater_env::Env;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::appends::{record_outcome, writer_event};
use super::{PAUSE, retry, sleep_unless_stopped};
use crate::history::{Event, History, RecordId, checksum, payload};

/// The controllers respond to a command once all unfenced brokers have applied it. They leave a broker out only after a
/// session timeout, which is 3 s by default. So a faster response shows that no broker is stalled.
const QUICK: Duration = Duration::from_secs(1);
/// The time for which a change of permissions is tried.
const CHANGE_MAX: Duration = Duration::from_secs(20);
/// The time within which a write must succeed that the user is authorized for.
const WRITE_MAX: Duration = Duration::from_secs(30);
/// The timeout of one record.
const DELIVERY: Duration = Duration::from_secs(10);
/// The size of a record. The quota soon allows no more than two of them in a second.
const VALUE_BYTES: usize = 500;
/// The bytes that the user may write to each broker in a second.
const QUOTA: f64 = 1_000.0;

/// A user whose permissions change. The cluster must have access control, and no other ACLs and quotas for this user.
pub struct ChangingPermissions {
    /// A client that may do everything.
    pub admin: Client,
    /// The addresses of brokers, for the user's client.
    pub bootstrap: Vec<String>,
    /// The environment of the user's client. Its network shows who the user is.
    pub env: Env,
    pub user: String,
    pub history: History,
    pub writer: u32,
    pub topic: Arc<str>,
    pub partitions: u32,
}

/// The user's producer.
struct User<'a> {
    permissions: &'a ChangingPermissions,
    producer: Producer,
    sent: u64,
}

impl ChangingPermissions {
    /// Changes the permissions until told to stop. Goes through all changes at least once.
    ///
    /// # Panics
    /// If the producer rejects its settings.
    pub async fn change_repeatedly(self, mut stopping: watch::Receiver<bool>) {
        // Without idempotence, the producer needs no permission but the one to write.
        let config = ProducerConfig::default().idempotence(false).delivery_timeout(DELIVERY);
        self.history.record(writer_event(self.writer, &config));
        let client = self.connect().await;
        let producer = client.producer(config).expect("the settings of a test's producer are allowed");
        let mut user = User { permissions: &self, producer, sent: 0 };
        loop {
            if let Err(error) = user.check_all_permissions().await {
                let what = format!("change the permissions of {}", self.user);
                self.history.record(Event::Failed { what, why: error.to_string() });
            }
            if !sleep_unless_stopped(&mut stopping, PAUSE).await {
                return;
            }
        }
    }

    async fn connect(&self) -> Client {
        loop {
            match Client::builder().bootstrap(&self.bootstrap).env(self.env.clone()).build().await {
                Ok(client) => return client,
                Err(_) => sleep(PAUSE).await,
            }
        }
    }

    fn acl(&self, permission: Permission, operation: Operation) -> Acl {
        Acl {
            resource_type: ResourceType::Topic,
            name: self.topic.to_string(),
            pattern_type: PatternType::Literal,
            principal: Principal::user(&self.user),
            host: "*".to_owned(),
            operation,
            permission,
        }
    }

    /// Finds the ACLs that say whether the user may write.
    fn filter(&self) -> AclFilter {
        let principal = Some(Principal::user(&self.user));
        AclFilter { principal, operation: Some(Operation::Write), ..AclFilter::ALL }
    }

    /// Replaces the ACLs that say whether the user may write. The user may always see the topic.
    async fn replace_acls(&self, acls: &[Acl]) -> Result<(), AdminError> {
        let admin = self.admin.admin();
        let old = [self.filter()];
        retry(CHANGE_MAX, || admin.delete_acls(&old)).await?;
        let new = [&[self.acl(Permission::Allow, Operation::Describe)][..], acls].concat();
        retry(CHANGE_MAX, || admin.create_acls(&new)).await
    }

    /// Returns whether the cluster has these ACLs, which are sorted. The network may have delayed an earlier request on
    /// its way to a healthy broker.
    async fn are_stored(&self, acls: &[Acl]) -> Result<bool, AdminError> {
        let mut found = self.admin.admin().describe_acls(&self.filter()).await?;
        found.sort();
        Ok(found == acls)
    }

    async fn set_quota(&self, quota: f64) -> Result<(), AdminError> {
        let entity = QuotaEntity::User(Some(self.user.clone()));
        self.admin.admin().alter_quotas(&entity, &[(QuotaKey::ProducerByteRate, Some(quota))]).await
    }

    /// Returns whether all unfenced brokers apply changes quickly.
    async fn are_brokers_quick(&self) -> Result<bool, AdminError> {
        // A response can also be quick because another controller has just become active. That does not happen twice in
        // a row. Each command changes the quota, so that brokers have something to apply.
        for quota in [QUOTA + 1.0, QUOTA] {
            let began = Instant::now();
            self.set_quota(quota).await?;
            if began.elapsed() >= QUICK {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

impl User<'_> {
    /// Gives the user the permission to write, denies it, and takes it away. Checks after each change what the user can
    /// do.
    async fn check_all_permissions(&mut self) -> Result<(), AdminError> {
        let allow = self.permissions.acl(Permission::Allow, Operation::Write);
        let deny = self.permissions.acl(Permission::Deny, Operation::Write);
        self.permissions.set_quota(QUOTA).await?;
        self.check_allowed(slice::from_ref(&allow)).await?;
        let mut both = [allow, deny];
        both.sort();
        self.check_forbidden(&both).await?;
        self.check_forbidden(&[]).await
    }

    /// Checks that the user can write with these ACLs.
    async fn check_allowed(&mut self, acls: &[Acl]) -> Result<(), AdminError> {
        self.permissions.replace_acls(acls).await?;
        let until = Instant::now() + WRITE_MAX;
        while let (_, Err(error)) = self.write().await {
            if !self.permissions.are_brokers_quick().await? || !self.permissions.are_stored(acls).await? {
                return Ok(());
            }
            if Instant::now() >= until {
                let what = format!(
                    "{} may write to {}, and could not: {error}",
                    self.permissions.user, self.permissions.topic
                );
                self.permissions.history.record(Event::WrongAccess { granted: false, what });
                return Ok(());
            }
            sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Tries to write to each partition, and records that these ACLs forbid it. Once the change has succeeded, that
    /// holds under all faults.
    async fn check_forbidden(&mut self, acls: &[Acl]) -> Result<(), AdminError> {
        self.permissions.replace_acls(acls).await?;
        if !self.permissions.are_stored(acls).await? {
            return Ok(());
        }
        let mut tried = Vec::new();
        for _ in 0..self.permissions.partitions {
            tried.push(self.write().await.0);
        }
        if self.permissions.are_stored(acls).await? {
            tried.into_iter().for_each(|id| self.permissions.history.record(Event::Forbidden { id }));
        }
        Ok(())
    }

    /// Writes a record to the next partition. Returns the record's id, and its outcome.
    async fn write(&mut self) -> (RecordId, Result<(), ProduceError>) {
        let ChangingPermissions { history, writer, topic, partitions, .. } = self.permissions;
        self.sent += 1;
        let id = RecordId { writer: *writer, number: self.sent };
        let value = payload(id, VALUE_BYTES);
        history.record(Event::sent(id, topic, checksum(None, Some(&value))));
        let partition = PartitionId::new(u32::try_from(self.sent % u64::from(*partitions)).unwrap_or(0));
        let record = ProducerRecord::new(Arc::clone(topic)).partition(partition).value(value);
        let result = match self.producer.send(record).await {
            Ok(delivery) => delivery.await,
            Err(error) => Err(error),
        };
        let outcome = match &result {
            Ok(_) => Ok(()),
            Err(error) => Err(error.clone()),
        };
        record_outcome(history, id, Arc::clone(topic), result);
        (id, outcome)
    }
}
