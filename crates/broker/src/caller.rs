//! The sender of a request. Access control decides what it may do, and the audit log names it.

use std::net::IpAddr;
use std::sync::Arc;

use highwater_metadata::DEFAULT_LISTENER;
use highwater_security::{ClientIdentity, Principal, Relay, ShareOwner};
use highwater_types::MetadataVersion;

/// The client, or the other broker, that sends a request.
#[derive(Debug, Clone)]
pub struct Caller {
    /// The user that has authenticated, or [`Principal::anonymous`].
    pub principal: Principal,
    /// The name of the listener by which the caller connected. It is told the addresses of brokers under this name.
    pub listener: Arc<str>,
    /// `None`: the caller is in this process.
    pub address: Option<IpAddr>,
    /// The client id that the client states. Empty: none. Nothing is decided by it.
    pub client_id: Arc<str>,
    /// The caller is a node of the cluster, which may do everything.
    pub is_node: bool,
    /// Another broker forwards a request of its client. This broker then responds for itself and forwards nothing.
    pub is_forwarding_broker: bool,
    /// The service of a broker that sends the request for this client. That service has counted the client, and charges
    /// its quotas.
    pub relay: Option<Relay>,
    /// A metadata version that this broker had before the caller sent the request. The controllers reject the request's
    /// commands if they have fenced this broker since. `None`: the request has not waited anywhere.
    pub since: Option<MetadataVersion>,
}

impl Caller {
    /// A caller in this process.
    pub fn local() -> Self {
        Self {
            principal: Principal::anonymous(),
            listener: DEFAULT_LISTENER.into(),
            address: None,
            client_id: Arc::default(),
            is_node: true,
            is_forwarding_broker: false,
            relay: None,
            since: None,
        }
    }

    /// Returns whether the caller is this broker itself.
    pub fn is_local(&self) -> bool {
        self.is_node && self.address.is_none()
    }

    /// Returns whether the caller is a client with a connection of its own to this broker.
    pub fn is_direct_client(&self) -> bool {
        !self.is_node && self.relay.is_none()
    }

    /// Returns the caller as ACLs know it.
    pub fn identity(&self) -> ClientIdentity {
        ClientIdentity { principal: self.principal.clone(), address: self.address }
    }

    /// Returns the [`share_owner`](Self::share_owner), unless the caller is a node.
    pub fn limited_user(&self) -> Option<ShareOwner> {
        (!self.is_node).then(|| self.share_owner())
    }

    /// Returns whose share of a limit the caller uses.
    pub fn share_owner(&self) -> ShareOwner {
        ShareOwner::new(&self.principal, self.address)
    }

    /// Returns the client for which this caller, a node, sends a request. The client's permissions count, not the
    /// node's.
    pub fn acting_for(self, client: ClientIdentity) -> Self {
        let ClientIdentity { principal, address } = client;
        Self { principal, address, is_node: false, is_forwarding_broker: false, ..self }
    }
}
