//! Estimates the memory that the metadata takes in a controller, at its peak.
//!
//! The peak is a change of everything, such as a failover. A partition is then in the old and the new image, in a Raft
//! entry, and in that entry's JSON for the store, for other controllers and for brokers. A controller with 200,000
//! partitions of three replicas was measured at 441 MiB, of which the estimate attributes 391 MiB to the partitions.

use std::collections::BTreeMap;

use highwater_security::{Acl, ScramCredential};
use serde::Serialize;

use crate::command::{CredentialChange, QuotaChange};
use crate::image::{ClusterImage, TopicState};
use crate::partition_state::PartitionState;
use crate::record::Record;

const PARTITION: usize = 896;
const REPLICA: usize = 384;
/// A topic without its partitions, an ACL, a credential, a quota or a mirror, without their texts.
const ITEM: usize = 1024;
/// A config without its texts.
const CONFIG: usize = 192;
/// The number of copies of a text.
const COPIES: usize = 4;

/// The estimate of an image. It follows from the rest of the image, so it does not make two images differ.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct EstimatedBytes(pub usize);

impl PartialEq for EstimatedBytes {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for EstimatedBytes {}

fn of_partition(state: &PartitionState) -> usize {
    PARTITION + REPLICA * state.replicas.len()
}

fn of_configs(configs: &BTreeMap<String, String>) -> usize {
    configs.iter().map(|(key, value)| CONFIG + COPIES * (key.len() + value.len())).sum()
}

fn of_topic(topic: &TopicState) -> usize {
    let partitions: usize = topic.partitions.iter().map(|state| of_partition(state)).sum();
    ITEM + COPIES * topic.name.as_str().len() + of_configs(&topic.configs) + partitions
}

fn of_acl(acl: &Acl) -> usize {
    ITEM + COPIES * (acl.name.len() + acl.principal.as_str().len() + acl.host.len())
}

fn of_credential(user: &str, credential: &ScramCredential) -> usize {
    ITEM + COPIES * (user.len() + credential.salt.len() + credential.stored_key.len() + credential.server_key.len())
}

fn of_json(item: &impl Serialize) -> usize {
    ITEM + COPIES * serde_json::to_vec(item).expect("metadata serializes").len()
}

impl ClusterImage {
    /// Returns the memory that topics, ACLs, users, quotas, the configs of groups and mirrors take in a controller.
    pub fn estimated_bytes(&self) -> usize {
        self.estimated_bytes.0
    }

    /// Computes [`Self::estimated_bytes`] from all of the image.
    pub(crate) fn estimate_bytes(&self) -> usize {
        let topics = self.topics.values().map(|topic| of_topic(topic));
        let users = self.access.credentials.iter();
        let users = users.flat_map(|(user, all)| all.values().map(|credential| of_credential(user, credential)));
        let quotas = self.quotas.iter().map(|(entity, values)| of_json(entity) * values.len());
        let groups = self.group_configs.groups().map(|group| of_configs(self.group_configs.of_group(group)));
        let mirrors = self.mirrors.values().map(of_json);
        topics.chain(self.access.acls.iter().map(of_acl)).chain(users).chain(quotas).chain(groups).chain(mirrors).sum()
    }

    /// Returns what replaying `record` adds to [`Self::estimated_bytes`].
    pub(crate) fn growth_by(&self, record: &Record) -> isize {
        let of_acls = |acls: &[Acl], exist: bool| {
            acls.iter().filter(|acl| self.access.acls.contains(acl) == exist).map(of_acl).sum()
        };
        let (before, after): (usize, usize) = match record {
            Record::TopicCreated { topic } => (0, of_topic(topic)),
            Record::TopicDeleted { topic, .. } => (self.topic(*topic).map_or(0, |topic| of_topic(topic)), 0),
            Record::TopicConfigured { topic, configs, .. } => {
                (self.topic(*topic).map_or(0, |topic| of_configs(&topic.configs)), of_configs(configs))
            }
            Record::PartitionsAdded { partitions, .. } => (0, partitions.iter().map(of_partition).sum()),
            Record::PartitionChanged { partition, state } => {
                (of_partition(self.partition(*partition).unwrap_or(state)), of_partition(state))
            }
            Record::AclsCreated { acls } => (0, of_acls(acls, false)),
            Record::AclsDeleted { acls } => (of_acls(acls, true), 0),
            Record::CredentialChanged(CredentialChange { user, mechanism, credential }) => {
                let of = |credential: Option<&_>| credential.map_or(0, |credential| of_credential(user, credential));
                (of(self.access.credential(user, *mechanism)), of(credential.as_ref()))
            }
            Record::QuotaChanged(QuotaChange { entity, key, value }) => {
                (self.quotas.get(entity, *key).map_or(0, |_| of_json(entity)), value.map_or(0, |_| of_json(entity)))
            }
            Record::GroupConfigured { group, configs, .. } => {
                (of_configs(self.group_configs.of_group(group)), of_configs(configs))
            }
            Record::MirrorChanged { name, mirror } => {
                (self.mirrors.get(name).map_or(0, of_json), mirror.as_ref().map_or(0, of_json))
            }
            // The sizes of topics and partitions cover these.
            Record::TieringEnabled { .. }
            | Record::TieringDisabled { .. }
            | Record::TierChanged { .. }
            | Record::PurgeChanged { .. }
            | Record::BackupChanged { .. }
            | Record::TopicMirrorChanged { .. }
            // These are few, or grow with the number of nodes.
            | Record::ClusterCreated { .. }
            | Record::BrokerRegistered { .. }
            | Record::BrokerChanged { .. }
            | Record::BrokerDrained { .. }
            | Record::DataDirCordoned { .. }
            | Record::BrokerUnregistered { .. }
            | Record::ClusterConfigured { .. }
            | Record::ProducerIdsAllocated { .. }
            | Record::ControllerChanged { .. }
            | Record::ControllerRemoved { .. }
            | Record::TermBegan { .. }
            | Record::MetadataRestored { .. }
            | Record::LoginSecretChosen { .. }
            | Record::MoveThrottleChanged(_)
            | Record::FeatureRaised { .. } => (0, 0),
        };
        after.cast_signed() - before.cast_signed()
    }
}
