//! Finds the ports through which somebody without credentials would get full access. Only `security.insecure` allows
//! them.

use highwater_broker::DEFAULT_LISTENER;
use highwater_settings::{ClusterTls, Config, SecurityProtocol};
use highwater_types::HostPort;

use super::SettingMistake;

/// Returns the most basic gap in the security of this node.
pub(super) fn check(config: &Config) -> Option<SettingMistake> {
    let for_clients = client_listeners(config);
    let plain_for_nodes = plain_node_listeners(config);
    let plain_for_clients = for_clients.iter().filter(|(_, protocol)| !protocol.is_encrypted()).map(|(at, _)| at);
    if let Some(open) = list(plain_for_nodes.iter().chain(plain_for_clients).filter(|at| !at.is_loopback())) {
        let what = format!(
            "must be true to listen on {open} without TLS: anyone who can reach that address can read and change \
             everything. To use TLS, create certificates with `highwater certificates`"
        );
        return Some(("security.insecure", what));
    }
    let super_users = &config.security.super_users;
    if super_users.is_empty() {
        let open = list(for_clients.iter().map(|(at, _)| at).filter(|at| !at.is_loopback()))?;
        let what = format!(
            "must name a user, as in User:admin, to listen on {open}: without access control, every client that can \
             connect can read and change everything. To accept that, set security.insecure = true"
        );
        return Some(("security.super_users", what));
    }
    // With these settings, every user of this machine is meant to be a super user. A controller can't see the listeners
    // of the brokers, which check them themselves.
    let admits_anonymous = !config.node.roles.broker()
        || for_clients.iter().any(|(_, protocol)| !protocol.is_encrypted() && !protocol.needs_login());
    let admits_everybody = admits_anonymous && super_users.iter().any(|user| user.as_str() == "User:ANONYMOUS");
    let open = list(plain_for_nodes.iter().filter(|_| !admits_everybody))?;
    let (setting, demand) = match config.security.cluster_ca {
        Some(_) => ("security.cluster_tls", "must be require"),
        None => ("security.cluster_ca", "must be set"),
    };
    let what = format!(
        "{demand}, because security.super_users is set: without TLS on the ports for nodes ({open}), every user of \
         this machine can bypass the ACLs. Create certificates with `highwater certificates`, or set \
         security.insecure = true"
    );
    Some((setting, what))
}

/// Returns the addresses for a message. `None`: there are none.
fn list<'a>(addresses: impl Iterator<Item = &'a HostPort>) -> Option<String> {
    addresses.map(ToString::to_string).reduce(|all, next| format!("{all}, {next}"))
}

/// Returns the listeners for clients and browsers.
fn client_listeners(config: &Config) -> Vec<(HostPort, SecurityProtocol)> {
    if !config.node.roles.broker() {
        return Vec::new();
    }
    let default = (DEFAULT_LISTENER.to_owned(), config.broker.listen.clone());
    let listeners = config.kafka.listeners.0.iter().cloned().chain([default]);
    let console = config.console_listen().map(|at| (at, config.console_protocol()));
    listeners.map(|(name, at)| (at, config.security.protocols.get(&name))).chain(console).collect()
}

/// Returns the addresses on which this node accepts other nodes without TLS, as it also does while a cluster moves to
/// TLS.
fn plain_node_listeners(config: &Config) -> Vec<HostPort> {
    if config.security.cluster_ca.is_some() && config.security.cluster_tls == ClusterTls::Require {
        return Vec::new();
    }
    let controller = config.node.roles.controller().then(|| config.controller.listen.clone());
    controller.into_iter().chain(config.node.roles.broker().then(|| config.broker.internal_listen())).collect()
}
