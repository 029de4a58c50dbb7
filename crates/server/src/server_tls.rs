//! The network of a server process: TLS as the section `[security]` says, with files that can change while it runs.

use std::collections::BTreeMap;
use std::io::IsTerminal as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use highwater_broker::DEFAULT_LISTENER;
use highwater_env::{Net as _, SystemClock, TcpNet, WallClock as _};
use highwater_settings::{ClientAuthMode, ClusterTls, Config, SecuritySettings};
use highwater_tls::{
    AdvertisedNames, CertificateFiles, ClientAuth, ClientListener, ClusterTls as ClusterTlsFiles, ClusterTlsMode,
    ListenerTls, ReloadOutcome, ServerTls, TlsFileError, TlsNet,
};
use highwater_types::{CertificateValidity, NodeName, TimestampMs};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::{error, info, warn};

use crate::error::ServerError;

/// Interval at which the files of certificates and keys are read again. SIGHUP has them read immediately.
pub const RELOAD_INTERVAL: Duration = Duration::from_secs(10);
/// Interval at which the warning about a certificate that is due for renewal is repeated.
const EXPIRY_WARNING_INTERVAL: Duration = Duration::from_secs(3600);

/// Returns TLS for the connections of this server, if its settings ask for it. Fails if a certificate can't be used.
pub fn server_tls(config: &Config) -> Result<Option<Arc<TlsNet>>, ServerError> {
    let certificates = own_certificates(&config.security);
    if certificates.is_empty() {
        tokio::spawn(ignore_hangups());
        return Ok(None);
    }
    let tls = TlsNet::server(Arc::new(TcpNet), tls_files(config)?);
    let tls = Arc::new(tls.map_err(|error| ServerError::Failed(describe(&error)))?);
    for own in certificates {
        warn_of_readable_key(&own.key);
    }
    tokio::spawn(reload_changed_files(Arc::clone(&tls)));
    Ok(Some(tls))
}

/// Checks the certificates that `config` names. Fails if a server could not start with them. Returns a note about a
/// file that can't be read here, because the configuration may be for another machine.
pub fn check_certificates(config: &Config) -> Result<Option<String>, ServerError> {
    match TlsNet::server(Arc::new(TcpNet), tls_files(config)?) {
        Ok(_) => Ok(None),
        Err(error @ TlsFileError::Read { .. }) => Ok(Some(describe(&error))),
        Err(error) => Err(ServerError::Config(describe(&error))),
    }
}

fn describe(error: &TlsFileError) -> String {
    format!("security: {error}")
}

/// Warns if every user of this machine can read the private key, and so act as this node.
fn warn_of_readable_key(key: &Path) {
    // The file was read a moment ago. If it is gone, there is nothing to warn of.
    let Ok(file) = std::fs::metadata(key) else { return };
    let mode = file.permissions().mode() & 0o777;
    if mode & 0o004 != 0 {
        warn!(
            file = %key.display(), mode = %format_args!("{mode:04o}"),
            "every user of this machine can read the private key of this node; restrict it with chmod o-r"
        );
    }
}

fn node_certificate(security: &SecuritySettings) -> Option<CertificateFiles> {
    Some(CertificateFiles { certificate: security.certificate.clone()?, key: security.certificate_key.clone()? })
}

/// Returns the certificate that the listener `name` has for itself.
fn listener_certificate(security: &SecuritySettings, name: &str) -> Option<CertificateFiles> {
    let certificate = security.listener_certificates.0.get(name)?.clone();
    Some(CertificateFiles { certificate, key: security.listener_certificate_keys.0.get(name)?.clone() })
}

/// Returns the certificate of the node, and those of its listeners.
fn own_certificates(security: &SecuritySettings) -> Vec<CertificateFiles> {
    let of_listeners = security.listener_certificates.0.keys().filter_map(|name| listener_certificate(security, name));
    node_certificate(security).into_iter().chain(of_listeners).collect()
}

/// Returns the TLS of all listeners and of the connections to other nodes.
fn tls_files(config: &Config) -> Result<ServerTls, ServerError> {
    let security = &config.security;
    let broker = &config.broker;
    let own = node_certificate(security);
    let cluster = security.cluster_ca.clone().zip(own.clone()).map(|(ca, own)| ClusterTlsFiles {
        own,
        advertised: names_for_nodes(config),
        ca,
        revocation_lists: security.revocation_lists.clone(),
        mode: match security.cluster_tls {
            ClusterTls::Off => ClusterTlsMode::Off,
            ClusterTls::Accept => ClusterTlsMode::Accept,
            ClusterTls::Prefer => ClusterTlsMode::Prefer,
            ClusterTls::Require => ClusterTlsMode::Require,
        },
    });
    let further = config.kafka.listeners.0.iter();
    let further = further.map(|(name, at)| (name.as_str(), config.kafka.advertised_listeners.get(name).unwrap_or(at)));
    let listeners = further.chain([(DEFAULT_LISTENER, broker.advertised.as_ref().unwrap_or(&broker.listen))]);
    let mut clients = BTreeMap::new();
    // A controller has no listeners for clients, and may share its configuration with brokers whose files it lacks.
    for (name, advertised) in listeners.filter(|_| config.node.roles.broker()) {
        clients.insert(name.to_owned(), client_listener(security, name, &advertised.host)?);
    }
    Ok(ServerTls { cluster, clients, monitoring: own.filter(|_| config.node.metrics_tls) })
}

/// Returns the names by which other nodes know the broker and the controller in this process.
fn names_for_nodes(config: &Config) -> AdvertisedNames {
    let mut names = AdvertisedNames::default();
    if config.node.roles.broker() {
        names.nodes.push(NodeName::Broker(config.broker.id));
        names.hosts.push(config.broker.internal_endpoint(0).host);
    }
    if config.node.roles.controller() {
        names.nodes.push(NodeName::Controller(config.controller.id));
        names.hosts.push(config.controller.endpoint().host.clone());
    }
    names
}

/// Returns the TLS of the listener `name`, which clients reach at `host`. Fails if a file is missing in the settings,
/// which the check of the configuration reports first.
fn client_listener(security: &SecuritySettings, name: &str, host: &str) -> Result<ClientListener, ServerError> {
    if !security.protocols.get(name).is_encrypted() {
        return Ok(ClientListener::Plaintext);
    }
    let missing = |setting| ServerError::Config(format!("listener {name} needs security.{setting}"));
    let own = listener_certificate(security, name).or_else(|| node_certificate(security));
    let own = own.ok_or_else(|| missing("certificate"))?;
    let ca = security.client_ca_of(name).cloned().ok_or_else(|| missing("client_ca"));
    let revocation_lists = security.revocation_lists.clone();
    let client_auth = match security.client_auth_of(name) {
        ClientAuthMode::None => ClientAuth::None,
        ClientAuthMode::Requested => ClientAuth::Requested { ca: ca?, revocation_lists },
        ClientAuthMode::Required => ClientAuth::Required { ca: ca?, revocation_lists },
    };
    let advertised = AdvertisedNames { nodes: Vec::new(), hosts: vec![host.to_owned()] };
    Ok(ClientListener::Tls(ListenerTls { own, advertised, client_auth }))
}

/// Returns SIGHUP as a stream, which then does not end this process any more. Returns `None` if the server was started
/// in a terminal: there the signal means that the terminal was closed, and the server ends with it.
pub fn hangups() -> Option<Signal> {
    if std::io::stdin().is_terminal() { None } else { signal(SignalKind::hangup()).ok() }
}

/// Keeps SIGHUP from ending a server that has no files to read again.
async fn ignore_hangups() {
    let Some(mut hangup) = hangups() else { return };
    while hangup.recv().await.is_some() {
        info!("SIGHUP reloads the certificate files, but this server has none");
    }
}

/// Waits until files have to be read again: for `interval`, or for SIGHUP if that comes first.
pub async fn wait_for_reload(hangup: &mut Option<Signal>, interval: Duration) {
    let signalled = async {
        match hangup {
            Some(hangup) => _ = hangup.recv().await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        () = signalled => {}
        () = tokio::time::sleep(interval) => {}
    }
}

/// Reads the files again at each interval and at SIGHUP. New connections use what has changed.
async fn reload_changed_files(tls: Arc<TlsNet>) {
    let mut hangup = hangups();
    let mut warnings = ExpiryWarnings::default();
    loop {
        let now = TimestampMs::new(SystemClock.now_ms());
        for due in warnings.take_due(tls.certificates(), now, Instant::now()) {
            let seconds_left = due.not_after.get().saturating_sub(now.get()) / 1000;
            let state = if seconds_left < 0 { "has expired" } else { "expires soon" };
            warn!(certificate = due.name, file = due.file, seconds_left, "a certificate {state}; renew it");
        }
        wait_for_reload(&mut hangup, RELOAD_INTERVAL).await;
        let reloading = Arc::clone(&tls);
        let Ok(outcome) = tokio::task::spawn_blocking(move || reloading.reload()).await else { continue };
        match outcome {
            ReloadOutcome::Unchanged | ReloadOutcome::Rejected { repeated: true, .. } => {}
            ReloadOutcome::Replaced => info!("new connections use the changed certificate files"),
            ReloadOutcome::Rejected { error, .. } => {
                error!(%error, "the changed certificate files can't be used; all of the old ones stay in use");
            }
        }
    }
}

/// The times of the last warnings, by the file and the expiry of the certificate.
#[derive(Default)]
struct ExpiryWarnings(BTreeMap<(String, TimestampMs), Instant>);

impl ExpiryWarnings {
    /// Returns the certificates to warn about now: each file that is due for renewal, once in
    /// [`EXPIRY_WARNING_INTERVAL`].
    fn take_due(
        &mut self,
        mut all: Vec<CertificateValidity>,
        wall_clock: TimestampMs,
        now: Instant,
    ) -> Vec<CertificateValidity> {
        self.0.retain(|_, warned_at| now - *warned_at < EXPIRY_WARNING_INTERVAL);
        all.retain(|certificate| {
            let key = (certificate.file.clone(), certificate.not_after);
            certificate.is_due_for_renewal(wall_clock)
                && !self.0.contains_key(&key)
                && self.0.insert(key, now).is_none()
        });
        all
    }
}

#[cfg(test)]
mod tests {
    use highwater_settings::SettingValue;

    use super::*;

    fn parse<T: SettingValue>(text: &str) -> T {
        T::from_text(text).unwrap()
    }

    #[test]
    fn a_listener_uses_its_own_files_and_otherwise_those_of_the_node() {
        let security = SecuritySettings {
            certificate: parse("node.pem"),
            certificate_key: parse("node.key"),
            client_ca: parse("clients.pem"),
            protocols: parse("DEFAULT:SSL,PUBLIC:SASL_SSL,PARTNERS:SSL"),
            listener_certificates: parse("PUBLIC:public.pem"),
            listener_certificate_keys: parse("PUBLIC:public.key"),
            listener_client_cas: parse("PARTNERS:partners.pem"),
            listener_client_auth: parse("PUBLIC:none,PARTNERS:required"),
            ..SecuritySettings::default()
        };
        let describe = |name| {
            let Ok(ClientListener::Tls(listener)) = client_listener(&security, name, "host") else { panic!("no TLS") };
            let clients = match listener.client_auth {
                ClientAuth::None => "none".to_owned(),
                ClientAuth::Requested { ca, .. } => format!("requested {}", ca.display()),
                ClientAuth::Required { ca, .. } => format!("required {}", ca.display()),
            };
            format!("{} {} {clients}", listener.own.certificate.display(), listener.own.key.display())
        };
        assert_eq!(describe("DEFAULT"), "node.pem node.key requested clients.pem");
        assert_eq!(describe("PUBLIC"), "public.pem public.key none");
        assert_eq!(describe("PARTNERS"), "node.pem node.key required partners.pem");
    }

    #[test]
    fn a_file_that_is_due_for_renewal_is_logged_once_an_hour() {
        let certificate = |name: &str, file: &str, not_after| CertificateValidity {
            name: name.to_owned(),
            file: file.to_owned(),
            not_before: TimestampMs::new(0),
            not_after: TimestampMs::new(not_after),
        };
        let all =
            [certificate("nodes", "a", 100), certificate("DEFAULT", "a", 100), certificate("cluster_ca", "b", 999)];
        let mut warnings = ExpiryWarnings::default();
        let start = Instant::now();
        let mut due = |after| warnings.take_due(all.to_vec(), TimestampMs::new(90), start + after);
        assert_eq!(due(Duration::ZERO), all[..1]);
        assert_eq!(due(RELOAD_INTERVAL), []);
        assert_eq!(due(EXPIRY_WARNING_INTERVAL), all[..1]);
    }
}
