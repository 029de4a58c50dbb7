//! Clients, and how a service asks what they may do and how much.

use core::fmt;
use core::net::IpAddr;
use core::time::Duration;

use highwater_types::{ErrorCode, RequestError};

use crate::{Operation, Principal, QuotaKey, ResourceType};

/// The client that sends a request, as ACLs know it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientIdentity {
    pub principal: Principal,
    /// The address from which the client connects. If it is not known, only ACLs for all hosts apply.
    pub address: Option<IpAddr>,
}

/// Writes `User:alice@10.0.0.7`, or `User:alice@` without an address.
impl fmt::Display for ClientIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@", self.principal)?;
        self.address.map_or(Ok(()), |address| write!(f, "{address}"))
    }
}

impl ClientIdentity {
    /// Parses what [`Display`](fmt::Display) has written. Any other text is an anonymous client without an address.
    pub fn parse(text: &str) -> Self {
        let parsed = text.rsplit_once('@').and_then(|(principal, address)| {
            Some(Self { principal: principal.parse().ok()?, address: address.parse().ok() })
        });
        parsed.unwrap_or_else(|| Self { principal: Principal::anonymous(), address: None })
    }
}

/// A service in a broker that sends requests to the cluster on behalf of its own clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relay {
    /// The gRPC services `Records` and `Groups`.
    Gateway,
    /// `Records`, for a publisher with an id. It may also use the group and the transactional id that it keeps for the
    /// publisher.
    Publisher,
    /// The web console.
    Console,
}

impl Relay {
    /// Returns the name that the audit log shows instead of a listener.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Gateway => "GATEWAY",
            Self::Publisher => "PUBLISHER",
            Self::Console => "CONSOLE",
        }
    }

    /// Returns the service with this [name](Self::name).
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Gateway, Self::Publisher, Self::Console].into_iter().find(|relay| relay.name() == name)
    }
}

/// The owner of a share of something that all clients compete for, such as the streams of a broker.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ShareOwner {
    /// An authenticated user, at all of its addresses.
    User(Principal),
    /// The unauthenticated clients at one address.
    Address(Option<IpAddr>),
}

impl ShareOwner {
    pub fn new(principal: &Principal, address: Option<IpAddr>) -> Self {
        if *principal == Principal::anonymous() { Self::Address(address) } else { Self::User(principal.clone()) }
    }
}

/// Returns whether a user who holds `held` units of a shared limit may take `wanted` more of the `free` ones. A user
/// gets three quarters of what others have left, rounded up: of 1,000, the first user gets 750, and a second one 188.
pub fn fits_share(held: usize, wanted: usize, free: usize) -> bool {
    wanted == 0 || held + wanted <= (held + free) - (held + free) / 4
}

/// Decides what clients may do.
///
/// A service asks here before it spends resources on a client, and before it uses permissions of its own for one.
pub trait Authorizer: Send + Sync {
    /// Fails if the client may not carry out the operation on a resource. The error says which ACL is missing.
    fn authorize(
        &self,
        client: &ClientIdentity,
        operation: Operation,
        resource: ResourceType,
        name: &str,
    ) -> Result<(), RequestError>;

    /// Returns whether the client may know that a topic exists. Logs nothing.
    fn sees_topic(&self, client: &ClientIdentity, topic: &str) -> bool;

    /// Returns whether the client may carry out the operation on at least one resource of the type. Logs nothing.
    fn authorizes_any(&self, client: &ClientIdentity, operation: Operation, resource: ResourceType) -> bool;
}

/// Measures how much clients use of their quotas.
///
/// A service that uses the cluster as a node has no quota. It charges its own clients here, so that they can't get
/// around their quotas through the service.
pub trait UsageMeter: Send + Sync {
    /// Charges the client for `amount`, and returns how long it has to wait. An `amount` of 0 only asks for that time.
    fn charge(&self, client: &ClientIdentity, key: QuotaKey, amount: usize) -> Duration;

    /// Returns whether this quota limits the client.
    fn has_quota(&self, client: &ClientIdentity, key: QuotaKey) -> bool;
}

/// Remembers the traffic and the errors of one client, for `highwater client list` and `highwater explain`.
///
/// Brokers do not count the requests that a service sends for its clients. So the service notes here what each client
/// has sent and got. A server passes an `Arc<dyn ActivityLog>` with each call.
pub trait ActivityLog: Send + Sync {
    /// Notes a request with records.
    fn note_received(&self, bytes: usize);

    /// Notes a response to a reader or a worker.
    fn note_sent(&self, bytes: usize);

    /// Notes that a request about a topic has failed. `message` is what the client was told.
    fn note_topic_error(&self, topic: &str, code: ErrorCode, message: &str);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_name_of_a_user_changes_the_identity_that_is_parsed() {
        for user in ["alice", "alice@example.com", "alice@10.0.0.1", "@"] {
            for address in [None, "10.0.0.7".parse().ok(), "::1".parse().ok()] {
                let identity = ClientIdentity { principal: Principal::user(user), address };
                assert_eq!(ClientIdentity::parse(&identity.to_string()), identity);
            }
        }
        assert_eq!(ClientIdentity::parse("admin").principal, Principal::anonymous());
    }
}
