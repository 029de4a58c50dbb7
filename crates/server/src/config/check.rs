//! Checks settings before a server starts with them: each by itself, as the table says, and those that depend on each
//! other.

mod exposure;

use std::path::Path;

use highwater_broker::{DEFAULT_LISTENER, NODES_LISTENER};
use highwater_schema::RegistryUrl;
use highwater_settings::{ClientAuthMode, Config, ConsoleAddress, SETTINGS, SecuritySettings, TierSettings};
use highwater_tier::BucketUrl;
use highwater_types::HostPort;

use crate::key_source::KeySource;

/// The name of a setting, and the mistake in it.
pub type SettingMistake = (&'static str, String);

/// Returns all mistakes in `config`. There are none if a server can start with it.
pub fn check(config: &Config) -> Vec<SettingMistake> {
    let roles = &config.node.roles;
    let is_used = |section: &str| match section {
        "controller" => roles.controller(),
        "broker" | "kafka" | "limits" | "tier" => roles.broker(),
        _ => true,
    };
    let mut mistakes = Vec::new();
    for setting in SETTINGS.iter().filter(|setting| is_used(setting.section)) {
        if let Err(what) = setting.check(config) {
            mistakes.push((setting.name.as_str(), what));
        }
    }
    if let Some(Err(what)) = config.console.schema_registry.as_deref().map(str::parse::<RegistryUrl>) {
        mistakes.push(("console.schema_registry", what));
    }
    check_further_ports(config, &mut mistakes);
    check_security(config, &mut mistakes);
    check_listener_tls(&config.security, &mut mistakes);
    check_metrics_access(config, &mut mistakes);
    if roles.controller() {
        check_controller(config, &mut mistakes);
    }
    if roles.broker() {
        check_broker(config, &mut mistakes);
        check_kafka(config, &mut mistakes);
        check_tier(&config.tier, &mut mistakes);
    }
    mistakes
}

/// Checks that the metrics and the console have ports of their own.
fn check_further_ports(config: &Config, mistakes: &mut Vec<SettingMistake>) {
    let roles = &config.node.roles;
    let internal = config.broker.internal_listen();
    let others = [
        ("controller.listen", &config.controller.listen, roles.controller()),
        ("broker.listen", &config.broker.listen, roles.broker()),
        ("broker.internal_listen", &internal, roles.broker()),
    ];
    let kafka = config.kafka.listeners.0.iter().map(|(_, at)| ("kafka.listeners", at, roles.broker()));
    let mut taken: Vec<(&str, &HostPort)> = others
        .into_iter()
        .chain(kafka)
        .filter(|(.., is_used)| *is_used)
        .map(|(setting, at, _)| (setting, at))
        .collect();
    let console = match &config.node.console_listen {
        ConsoleAddress::At(at) if roles.broker() => Some(at),
        _ => None,
    };
    let further = [("node.metrics_listen", config.node.metrics_listen.as_ref()), ("node.console_listen", console)];
    for (setting, at) in further {
        let Some(at) = at else { continue };
        for (other_setting, other) in taken.iter().filter(|(_, other)| addresses_conflict(at, other)) {
            mistakes.push((setting, format!("is {at}, which conflicts with {other_setting} ({other})")));
        }
        taken.push((setting, at));
    }
}

/// Checks that TLS is complete where it is asked for, and that this node is not open to untrusted hosts by mistake.
fn check_security(config: &Config, mistakes: &mut Vec<SettingMistake>) {
    let it = &config.security;
    let mut wrong = |setting, what: String| mistakes.push((setting, what));
    if it.certificate.is_some() != it.certificate_key.is_some() {
        wrong("security.certificate_key", "must be set together with security.certificate".to_owned());
    }
    if it.cluster_ca.is_some() && it.certificate.is_none() {
        wrong("security.certificate", "must be set, because security.cluster_ca is".to_owned());
    }
    if config.node.metrics_tls && it.certificate.is_none() {
        wrong("security.certificate", "must be set, because node.metrics_tls is".to_owned());
    }
    if let Some(keys) = &it.oauth_jwks {
        if let Err(what) = KeySource::parse(keys) {
            wrong("security.oauth_jwks", what);
        }
        // If these are missing, a token that the same server has made for any other service would be accepted here.
        for (setting, value) in
            [("security.oauth_issuer", &it.oauth_issuer), ("security.oauth_audience", &it.oauth_audience)]
        {
            if value.is_empty() || value.iter().any(String::is_empty) {
                wrong(setting, "must be set, because security.oauth_jwks is".to_owned());
            }
        }
        if it.oauth_user_claim.is_empty() {
            wrong("security.oauth_user_claim", "must name a claim, as in sub".to_owned());
        }
    }
    for name in it.protocols.0.keys() {
        if name != DEFAULT_LISTENER && config.kafka.listeners.get(name).is_none() {
            wrong("security.protocols", format!("has {name}, and there is no such listener"));
        }
    }
    if !it.insecure {
        mistakes.extend(exposure::check(config));
    }
}

/// Checks that each listener with TLS has the files that it needs, and that no setting names files that nothing uses.
fn check_listener_tls(security: &SecuritySettings, mistakes: &mut Vec<SettingMistake>) {
    let mut wrong = |setting, what: String| mistakes.push((setting, what));
    let certificates = &security.listener_certificates.0;
    let keys = &security.listener_certificate_keys.0;
    let overrides: [(_, Vec<&String>); 3] = [
        ("security.listener_certificates", certificates.keys().collect()),
        ("security.listener_client_cas", security.listener_client_cas.0.keys().collect()),
        ("security.listener_client_auth", security.listener_client_auth.0.keys().collect()),
    ];
    for (setting, names) in overrides {
        for name in names.into_iter().filter(|name| !security.protocols.get(name).is_encrypted()) {
            wrong(setting, format!("has {name}, and security.protocols has no such listener with SSL or SASL_SSL"));
        }
    }
    if !certificates.keys().eq(keys.keys()) {
        let what = "must name the same listeners as security.listener_certificates".to_owned();
        wrong("security.listener_certificate_keys", what);
    }
    for (name, protocol) in security.protocols.0.iter().filter(|(_, protocol)| protocol.is_encrypted()) {
        if security.certificate.is_none() && !certificates.contains_key(name) {
            wrong("security.certificate", format!("must be set, because listener {name} uses {protocol}"));
        }
        if security.client_auth_of(name) != ClientAuthMode::None && security.client_ca_of(name).is_none() {
            wrong("security.client_ca", format!("must be set, because listener {name} asks clients for a certificate"));
        }
    }
    let asks_for_none = |name: &&String| security.client_auth_of(name) == ClientAuthMode::None;
    for name in security.listener_client_cas.0.keys().filter(asks_for_none) {
        let what = format!("has {name}, which has no effect, because security.listener_client_auth has {name}:none");
        wrong("security.listener_client_cas", what);
    }
    let has_client_ca = security.client_ca.is_some() || !security.listener_client_cas.0.is_empty();
    if security.client_certificate_required
        && !security.protocols.0.values().any(|protocol| protocol.is_encrypted())
        && !has_client_ca
    {
        wrong("security.client_ca", "must be set, because client_certificate_required is".to_owned());
    }
    if security.revocation_lists.is_some() && security.cluster_ca.is_none() && !has_client_ca {
        wrong(
            "security.revocation_lists",
            "has no effect without security.cluster_ca or security.client_ca".to_owned(),
        );
    }
}

/// Checks that other machines can read the metrics only by TLS and with a token, unless `security.insecure` is set.
fn check_metrics_access(config: &Config, mistakes: &mut Vec<SettingMistake>) {
    let node = &config.node;
    let Some(at) = node.metrics_listen.as_ref().filter(|at| !at.is_loopback() && !config.security.insecure) else {
        return;
    };
    let missing = match (node.metrics_tls, node.metrics_token_file.is_some()) {
        (true, true) => return,
        (true, false) => "node.metrics_token_file",
        (false, true) => "node.metrics_tls = true",
        (false, false) => "node.metrics_tls = true and node.metrics_token_file",
    };
    let what = format!(
        "is {at}, where anybody could read the names and rates of topics and groups. Set {missing} (`highwater \
         certificates --metrics-token` creates a token), or listen on 127.0.0.1, or set security.insecure = true"
    );
    mistakes.push(("node.metrics_listen", what));
}

/// Returns whether two listeners can't coexist: they have the same port, and the same host, or one of them
/// listens on all addresses. Port 0 never conflicts, because it stands for a free port.
fn addresses_conflict(one: &HostPort, other: &HostPort) -> bool {
    let same_host = one.host == other.host || one.is_unspecified() || other.is_unspecified();
    one.port != 0 && one.port == other.port && same_host
}

fn check_kafka(config: &Config, mistakes: &mut Vec<SettingMistake>) {
    let it = &config.kafka;
    let mut wrong = |setting, what: String| mistakes.push((setting, what));
    let internal = config.broker.internal_listen();
    let mut taken = vec![("broker.listen".to_owned(), &config.broker.listen)];
    taken.push(("broker.internal_listen".to_owned(), &internal));
    if config.node.roles.controller() {
        taken.push(("controller.listen".to_owned(), &config.controller.listen));
    }
    for (name, at) in &it.listeners.0 {
        if let Some((other, there)) = taken.iter().find(|(_, there)| addresses_conflict(at, there)) {
            wrong("kafka.listeners", format!("has {name} at {at}, which conflicts with {other} ({there})"));
        }
        for (reserved, setting) in [(DEFAULT_LISTENER, "broker.listen"), (NODES_LISTENER, "broker.internal_listen")] {
            if name == reserved {
                wrong("kafka.listeners", format!("has {name}, which is the name of the listener at {setting}"));
            }
        }
        taken.push((format!("listener {name}"), at));
        if at.is_unspecified() && it.advertised_listeners.get(name).is_none() {
            let what = format!("must say where clients reach listener {name}, because it listens on {at}");
            wrong("kafka.advertised_listeners", what);
        }
    }
    for (name, at) in &it.advertised_listeners.0 {
        if it.listeners.get(name).is_none() {
            wrong("kafka.advertised_listeners", format!("has {name}, which is not in kafka.listeners"));
        }
        if at.is_unspecified() || at.port == 0 {
            wrong("kafka.advertised_listeners", format!("has {name} at {at}, which nobody can connect to"));
        }
    }
}

/// Checks the address of the bucket, without a call to it.
fn check_tier(tier: &TierSettings, mistakes: &mut Vec<SettingMistake>) {
    if let Some(Err(invalid)) = tier.bucket.as_deref().map(str::parse::<BucketUrl>) {
        mistakes.push(("tier.bucket", format!("is not a valid bucket: {}", invalid.problem)));
    }
    // Credentials in the URL would be shown in logs and reports.
    let is_plain_url = |url: hyper::Uri| {
        matches!(url.scheme_str(), Some("http" | "https"))
            && url.authority().is_some_and(|authority| !authority.as_str().contains('@'))
    };
    if tier.endpoint.as_ref().is_some_and(|endpoint| !endpoint.parse().is_ok_and(is_plain_url)) {
        let what = "must be a URL without credentials, such as https://s3.example.org:9000";
        mistakes.push(("tier.endpoint", what.to_owned()));
    }
}

fn check_controller(config: &Config, mistakes: &mut Vec<SettingMistake>) {
    let it = &config.controller;
    let mut wrong = |setting, what: String| mistakes.push((setting, what));
    check_endpoint("controller.advertised", &it.listen, it.advertised.as_ref(), &mut wrong);
    let voters = &it.voters.0;
    if it.join && !voters.is_empty() && voters.contains_key(&it.id) {
        wrong(
            "controller.join",
            format!("is true, but controller.voters names controller {} as an initial voter", it.id),
        );
    }
    if !it.join && !voters.is_empty() {
        match voters.get(&it.id) {
            None => wrong(
                "controller.voters",
                format!("does not name this controller ({}); name it, or set controller.join = true", it.id),
            ),
            Some(at) if at != it.endpoint() => wrong(
                "controller.voters",
                format!("has controller {} at {at}, but its own settings say {}", it.id, it.endpoint()),
            ),
            Some(_) => {}
        }
        if voters.len().is_multiple_of(2) {
            wrong(
                "controller.voters",
                format!("names {} controllers; an even number adds no fault tolerance", voters.len()),
            );
        }
    }
    if it.listen.port == 0 && voters.len() > 1 {
        wrong("controller.listen", "can't have port 0 with several voters: they must know it".to_owned());
    }
    if it.heartbeat_ms.saturating_mul(2) > it.election_timeout_min_ms {
        wrong(
            "controller.heartbeat_ms",
            format!(
                "must be at most half of controller.election_timeout_min_ms ({}), not {}",
                it.election_timeout_min_ms, it.heartbeat_ms
            ),
        );
    }
    if it.election_timeout_min_ms >= it.election_timeout_max_ms {
        wrong(
            "controller.election_timeout_max_ms",
            format!(
                "must be more than controller.election_timeout_min_ms ({}), not {}",
                it.election_timeout_min_ms, it.election_timeout_max_ms
            ),
        );
    }
}

fn check_broker(config: &Config, mistakes: &mut Vec<SettingMistake>) {
    let it = &config.broker;
    let mut wrong = |setting, what: String| mistakes.push((setting, what));
    check_endpoint("broker.advertised", &it.listen, it.advertised.as_ref(), &mut wrong);
    let internal = it.internal_listen();
    check_internal_listener(config, &internal, &mut wrong);
    if config.controllers_of_broker().is_empty() {
        wrong("broker.controllers", "must name a controller, as in [\"10.0.0.1:9093\"]".to_owned());
    }
    if let Some(at) = it.controllers.iter().find(|at| at.port == 0 || at.is_unspecified()) {
        wrong("broker.controllers", format!("has {at}, which nobody can connect to"));
    }
    if it.data_dirs.is_empty() {
        wrong("broker.data_dirs", "must name a directory".to_owned());
    }
    for (index, dir) in it.data_dirs.iter().enumerate() {
        let mut others: Vec<&Path> = it.data_dirs[..index].iter().map(AsRef::as_ref).collect();
        if config.node.roles.controller() {
            others.push(&config.controller.data_dir);
        }
        if let Some(other) = others.into_iter().find(|other| dir.starts_with(other) || other.starts_with(dir)) {
            wrong("broker.data_dirs", format!("has {}, which overlaps {}", dir.display(), other.display()));
        }
    }
    let (min, max) = (it.group_classic_session_timeout_min_ms, it.group_classic_session_timeout_max_ms);
    if min > max {
        wrong(
            "broker.group_classic_session_timeout_max_ms",
            format!("must be at least broker.group_classic_session_timeout_min_ms ({min}), not {max}"),
        );
    }
    let limits = &config.limits;
    // A client keeps up to 100 streams open on one connection, and needs room for other calls beside them.
    if (1..128).contains(&limits.streams_per_connection_max) {
        let value = limits.streams_per_connection_max;
        wrong(
            "limits.streams_per_connection_max",
            format!("must be 128 or more, not {value}: clients would wait forever"),
        );
    }
}

/// Checks the address for other nodes against the other addresses of this process.
fn check_internal_listener(config: &Config, internal: &HostPort, wrong: &mut impl FnMut(&'static str, String)) {
    let it = &config.broker;
    let controller = config.node.roles.controller().then_some(("controller.listen", &config.controller.listen));
    for (setting, other) in std::iter::once(("broker.listen", &it.listen)).chain(controller) {
        if addresses_conflict(internal, other) {
            wrong("broker.internal_listen", format!("is {internal}, which conflicts with {setting} ({other})"));
        }
    }
    if let Some(at) = it.internal_advertised.as_ref().filter(|at| at.is_unspecified()) {
        wrong("broker.internal_advertised", format!("is {at}, which nobody can connect to"));
    } else if it.internal_endpoint(internal.port).is_unspecified() && it.advertised.is_some() {
        wrong("broker.internal_advertised", format!("must say where other nodes reach {internal}"));
    }
}

fn check_endpoint(
    advertised_setting: &'static str,
    listen: &HostPort,
    advertised: Option<&HostPort>,
    wrong: &mut impl FnMut(&'static str, String),
) {
    match advertised {
        // Port 0 stands for the port on which the node listens.
        Some(at) if at.is_unspecified() => {
            wrong(advertised_setting, format!("is {at}, which nobody can connect to"));
        }
        None if listen.is_unspecified() => {
            wrong(advertised_setting, format!("must say where others reach this node, because it listens on {listen}"));
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests;
