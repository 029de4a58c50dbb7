//! The clients of the service, their permissions and their quotas.
//!
//! The gateway reads, joins groups and commits on behalf of its client, so the brokers' request layer decides. It also
//! checks a call itself, before the call takes a slot, and while a stream is idle or has records in its buffer.
//!
//! Without a publisher id it publishes as a node, because one batch has the records of several clients. So it checks
//! each publish request. It charges its clients' quotas for the bytes of their messages, and notes those as their
//! traffic.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use highwater_client::Client;
use highwater_proto::v1;
use highwater_security::{
    ActivityLog, Authorizer, ClientIdentity, Operation, Principal, QuotaKey, Relay, ResourceType, ShareOwner,
    UsageMeter,
};
use highwater_types::{ErrorCode, GroupId, TopicName};
use tokio::time::{sleep, timeout};
use tonic::Extensions;

use crate::error::invalid;

/// The longest time that a unary call waits for its client's quota. All clients share one limit on concurrent calls, so
/// calls that wait longer would keep other clients out.
const CALL_QUOTA_WAIT_MAX: Duration = Duration::from_secs(1);

/// The parts of a broker that decide about the gateway's clients.
#[derive(Clone)]
pub struct ClientControl {
    /// Says what a client may do.
    pub access: Arc<dyn Authorizer>,
    /// Says how much a client may do.
    pub quotas: Arc<dyn UsageMeter>,
    /// Creates topics on their first use.
    pub auto_create: Arc<AutoCreate>,
}

/// Returns the creation of a topic on behalf of a client. `None`: the topic exists, or topics are not created
/// automatically.
pub type AutoCreate = dyn Fn(&ClientIdentity, &str) -> Option<BoxFuture<'static, ()>> + Send + Sync;

/// The client that has sent a call.
#[derive(Clone)]
pub(crate) struct Caller {
    identity: ClientIdentity,
    control: ClientControl,
    /// `None`: the server keeps no log of this call.
    activity: Option<Arc<dyn ActivityLog>>,
}

impl Caller {
    /// Finds out who has sent a call with these extensions. A sender that the server has not identified is anonymous.
    pub fn new(extensions: &Extensions, control: ClientControl) -> Self {
        let anonymous = || ClientIdentity { principal: Principal::anonymous(), address: None };
        Self {
            identity: extensions.get().cloned().unwrap_or_else(anonymous),
            control,
            activity: extensions.get().cloned(),
        }
    }

    pub fn identity(&self) -> &ClientIdentity {
        &self.identity
    }

    /// Returns a client of the cluster that has this client's permissions, and the connections of `node`.
    pub fn cluster_client(&self, node: &Client, relay: Relay) -> Client {
        node.on_behalf_of(relay, self.identity.clone(), Arc::clone(&self.control.access))
    }

    pub fn share_owner(&self) -> ShareOwner {
        ShareOwner::new(&self.identity.principal, self.identity.address)
    }

    /// Fails if the client may not read from the topic, or may not write to it.
    pub fn check_topic(&self, operation: Operation, topic: &str) -> Result<(), v1::Error> {
        if let Err(error) = TopicName::new(topic) {
            return Err(v1::Error::new(ErrorCode::InvalidTopicName, error.to_string()));
        }
        let authorized = self.control.access.authorize(&self.identity, operation, ResourceType::Topic, topic);
        authorized.map_err(v1::Error::from)
    }

    /// Creates a missing topic, if the cluster does that on first use and the client has the permission.
    pub async fn auto_create_topic(&self, topic: &str) {
        if let Some(creation) = (self.control.auto_create)(&self.identity, topic) {
            creation.await;
        }
    }

    /// Returns whether the client may write to at least one topic.
    pub fn may_write_any_topic(&self) -> bool {
        self.control.access.authorizes_any(&self.identity, Operation::Write, ResourceType::Topic)
    }

    /// Returns whether the client may see at least one group. Each of these permissions implies `Describe`.
    pub fn may_describe_any_group(&self) -> bool {
        [Operation::Describe, Operation::Read, Operation::Write, Operation::Delete, Operation::Alter]
            .into_iter()
            .any(|operation| self.control.access.authorizes_any(&self.identity, operation, ResourceType::Group))
    }

    /// Fails if the client lacks one of these permissions on the group.
    pub fn check_group(&self, operations: &[Operation], group: &str) -> Result<(), v1::Error> {
        if let Err(error) = GroupId::for_members(group) {
            return Err(invalid(format!("group_id: {error}")));
        }
        let authorize = |operation: &Operation| {
            self.control.access.authorize(&self.identity, *operation, ResourceType::Group, group)
        };
        Ok(operations.iter().try_for_each(authorize)?)
    }

    /// Fails if the client may not be a member of the group, or may not read one of the topics.
    pub fn check_member<'a>(&self, group: &str, topics: impl IntoIterator<Item = &'a str>) -> Result<(), v1::Error> {
        self.check_group(&[Operation::Read], group)?;
        topics.into_iter().try_for_each(|topic| self.check_topic(Operation::Read, topic))
    }

    /// Returns whether this quota limits the client.
    pub fn has_quota(&self, key: QuotaKey) -> bool {
        self.control.quotas.has_quota(&self.identity, key)
    }

    /// Returns how long the client has to wait, because it has used up this quota.
    pub fn quota_wait(&self, key: QuotaKey) -> Duration {
        self.control.quotas.charge(&self.identity, key, 0)
    }

    /// Charges the client for the bytes of a message, and notes them as its traffic.
    pub fn charge(&self, key: QuotaKey, message: &impl prost::Message) {
        let bytes = message.encoded_len();
        self.control.quotas.charge(&self.identity, key, bytes);
        match &self.activity {
            Some(activity) if key == QuotaKey::ProducerByteRate => activity.note_received(bytes),
            Some(activity) => activity.note_sent(bytes),
            None => {}
        }
    }

    /// Waits while the client has used up its quota, and then charges it for a message. Other streams of the client may
    /// use the quota first, so it is asked for again after each wait. A future that is dropped has charged nothing.
    pub async fn wait_and_charge(&self, key: QuotaKey, message: &impl prost::Message) {
        loop {
            match self.quota_wait(key) {
                Duration::ZERO => return self.charge(key, message),
                wait => sleep(wait).await,
            }
        }
    }

    /// Charges the client for the request of a unary call. Fails if its quota stays used up for too long.
    pub async fn charge_call(&self, key: QuotaKey, request: &impl prost::Message) -> Result<(), v1::Error> {
        timeout(CALL_QUOTA_WAIT_MAX, self.wait_and_charge(key, request)).await.map_err(|_| {
            let wait_ms = self.quota_wait(key).as_millis();
            let message = format!("the quota {key} of this client is exceeded; try again in {wait_ms} ms");
            v1::Error::new(ErrorCode::Throttled, message)
        })
    }

    /// Notes an error that the client gets from a topic.
    pub fn note_error(&self, topic: &str, error: &v1::Error) {
        if let Some(activity) = &self.activity {
            activity.note_topic_error(topic, error.error_code(), &error.message);
        }
    }

    /// Returns the name under which the cluster remembers a publisher of this client. Publishers of different users
    /// have different names, because an id has no slash. Those of anonymous clients are named by their ids alone.
    pub fn publisher_name(&self, publisher_id: &str) -> String {
        let principal = &self.identity.principal;
        if *principal == Principal::anonymous() {
            publisher_id.to_owned()
        } else {
            format!("{principal}/{publisher_id}")
        }
    }
}

#[cfg(test)]
impl ClientControl {
    /// For tests that are not about permissions or quotas.
    pub(crate) fn allowing_everything() -> Self {
        let all = Arc::new(EverythingIsAllowed);
        Self { access: all.clone(), quotas: all, auto_create: Arc::new(|_, _| None) }
    }
}

#[cfg(test)]
struct EverythingIsAllowed;

#[cfg(test)]
impl Authorizer for EverythingIsAllowed {
    fn authorize(
        &self,
        _: &ClientIdentity,
        _: Operation,
        _: ResourceType,
        _: &str,
    ) -> Result<(), highwater_types::RequestError> {
        Ok(())
    }

    fn sees_topic(&self, _: &ClientIdentity, _: &str) -> bool {
        true
    }

    fn authorizes_any(&self, _: &ClientIdentity, _: Operation, _: ResourceType) -> bool {
        true
    }
}

#[cfg(test)]
impl UsageMeter for EverythingIsAllowed {
    fn charge(&self, _: &ClientIdentity, _: QuotaKey, _: usize) -> Duration {
        Duration::ZERO
    }

    fn has_quota(&self, _: &ClientIdentity, _: QuotaKey) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(user: Option<&str>) -> Caller {
        let mut extensions = Extensions::new();
        if let Some(user) = user {
            extensions.insert(ClientIdentity { principal: Principal::user(user), address: None });
        }
        Caller::new(&extensions, ClientControl::allowing_everything())
    }

    #[test]
    fn publishers_of_different_users_never_share_a_name() {
        assert_eq!(
            client(None).publisher_name("shop"),
            "shop",
            "publishers keep their names from before there were users"
        );
        let users = [None, Some("alice"), Some("bob"), Some("alice/a"), Some("")];
        let names = users.map(|user| client(user).publisher_name("shop"));
        let different: std::collections::BTreeSet<&String> = names.iter().collect();
        assert_eq!(different.len(), names.len(), "{names:?}");
    }
}
