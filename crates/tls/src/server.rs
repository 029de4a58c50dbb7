//! Builds and validates all TLS configurations of a broker or controller from one reading of its files.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use highwater_env::ListenerRole;
use highwater_types::CertificateValidity;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::{ClientConfig, ServerConfig};

use crate::config::{
    AdvertisedNames, CertificateFiles, ClientAuth, ClientListener, ClusterTls, ListenerTls, ServerTls,
};
use crate::credentials::{HTTP1, HTTP2, client_config, client_verifier, own_paths, server_config, server_verifier};
use crate::files::{Contents, TlsFileError};
use crate::own_certificate::OwnCertificate;
use crate::reload::Source;
use crate::seen_nodes::SeenNodes;
use crate::trust::PeerRole;

/// The TLS configurations of a server, from one reading of its files.
#[derive(Default)]
pub(crate) struct ServerConfigs {
    /// The listeners with TLS.
    listeners: BTreeMap<ListenerId, ListenerConfig>,
    /// The configuration for connections to other nodes.
    pub to_nodes: Option<Arc<ClientConfig>>,
    /// The verifier in `to_nodes`.
    node_verifier: Option<Arc<dyn ServerCertVerifier>>,
    /// The verifiers of the listeners that ask for certificates.
    client_verifiers: BTreeMap<ListenerId, Arc<dyn ClientCertVerifier>>,
    pub certificates: Vec<CertificateValidity>,
    /// Shared by all generations.
    pub seen_nodes: Arc<SeenNodes>,
}

/// An owned [`ListenerRole`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ListenerId {
    Nodes,
    Monitoring,
    Clients(String),
}

struct ListenerConfig {
    tls: Arc<ServerConfig>,
    own: OwnCertificate,
}

impl ListenerId {
    pub fn of(role: ListenerRole<'_>) -> Self {
        match role {
            ListenerRole::Nodes => Self::Nodes,
            ListenerRole::Monitoring => Self::Monitoring,
            ListenerRole::Clients(name) => Self::Clients(name.to_owned()),
        }
    }

    /// Returns the name for logs and metrics.
    pub fn name(&self) -> &str {
        match self {
            Self::Nodes => "nodes",
            Self::Monitoring => "monitoring",
            Self::Clients(name) => name,
        }
    }
}

impl ServerConfigs {
    /// Returns the configuration of a listener. `None`: it has no TLS, in this generation and in all others.
    pub fn listener(&self, id: &ListenerId) -> Option<Arc<ServerConfig>> {
        self.listeners.get(id).map(|listener| Arc::clone(&listener.tls))
    }

    /// Verifies the certificate chain of a peer, leaf first, as a handshake at the time `now` would.
    pub fn verify_peer(
        &self,
        role: &PeerRole,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let (leaf, intermediates) = chain.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
        let kept = "a reload keeps the verifier of each kind of connection";
        match role {
            PeerRole::Client(id) => {
                self.client_verifiers.get(id).expect(kept).verify_client_cert(leaf, intermediates, now).map(drop)
            }
            PeerRole::Server(name) => self
                .node_verifier
                .as_ref()
                .expect(kept)
                .verify_server_cert(leaf, intermediates, name, &[], now)
                .map(drop),
        }
    }
}

impl ServerTls {
    fn tls_listeners(&self) -> impl Iterator<Item = (&String, &ListenerTls)> {
        self.clients.iter().filter_map(|(name, listener)| match listener {
            ClientListener::Plaintext => None,
            ClientListener::Tls(listener) => Some((name, listener)),
        })
    }
}

impl Source for ServerTls {
    type Configs = ServerConfigs;

    fn paths(&self) -> Vec<&Path> {
        let mut paths: Vec<&Path> = self.monitoring.iter().flat_map(own_paths).collect();
        if let Some(ClusterTls { own, ca, revocation_lists, .. }) = &self.cluster {
            paths.extend(own_paths(own).chain([ca.as_path()]).chain(revocation_lists.as_deref()));
        }
        for (_, listener) in self.tls_listeners() {
            paths.extend(own_paths(&listener.own));
            if let ClientAuth::Requested { ca, revocation_lists } | ClientAuth::Required { ca, revocation_lists } =
                &listener.client_auth
            {
                paths.extend([ca.as_path()].into_iter().chain(revocation_lists.as_deref()));
            }
        }
        paths
    }

    fn build(&self, files: &Contents, in_use: Option<&ServerConfigs>) -> Result<ServerConfigs, TlsFileError> {
        let seen_nodes = in_use.map(|in_use| Arc::clone(&in_use.seen_nodes)).unwrap_or_default();
        let built = ServerConfigs { seen_nodes, ..ServerConfigs::default() };
        let mut builder = Builder { files, in_use, cluster_cas: Vec::new(), built };
        if let Some(cluster) = &self.cluster {
            builder.cluster_cas = files.parse(&cluster.ca, "certificate")?;
            builder.add_nodes(cluster)?;
        }
        for (name, listener) in self.tls_listeners() {
            builder.add_clients(name, listener)?;
        }
        if let Some(files) = &self.monitoring {
            let own = builder.own_certificate(&ListenerId::Monitoring, files, &AdvertisedNames::default())?;
            // Prometheus and health checks speak HTTP/1.1 only.
            let tls = server_config(&own, None, &[HTTP1]);
            builder.built.listeners.insert(ListenerId::Monitoring, ListenerConfig { tls, own });
        }
        Ok(builder.built)
    }
}

struct Builder<'a> {
    files: &'a Contents,
    in_use: Option<&'a ServerConfigs>,
    cluster_cas: Vec<CertificateDer<'static>>,
    built: ServerConfigs,
}

impl Builder<'_> {
    /// Returns the certificate of a listener, after the checks that all listeners share.
    fn own_certificate(
        &mut self,
        id: &ListenerId,
        files: &CertificateFiles,
        advertised: &AdvertisedNames,
    ) -> Result<OwnCertificate, TlsFileError> {
        let own = OwnCertificate::parse(self.files, files)?;
        match self.in_use.and_then(|in_use| in_use.listeners.get(id)) {
            // A certificate that has expired while in use must not block the renewal of others, or a revocation.
            Some(in_use) if in_use.own.key.cert == own.key.cert => {}
            Some(in_use) => {
                own.check_for_servers()?;
                own.check_replaces(&in_use.own, advertised)?;
                own.check_chain_is_complete(&in_use.own, &self.cluster_cas)?;
            }
            None => own.check_for_servers()?,
        }
        self.built.certificates.push(own.period.describe(id.name(), &files.certificate));
        Ok(own)
    }

    fn add_nodes(&mut self, cluster: &ClusterTls) -> Result<(), TlsFileError> {
        let own = self.own_certificate(&ListenerId::Nodes, &cluster.own, &cluster.advertised)?;
        let (cas, revoked) = self.files.unrevoked_cas(&cluster.ca, cluster.revocation_lists.as_ref())?;
        let clients = client_verifier(&cas.roots, &revoked, true)?;
        let in_use = self.in_use.and_then(|in_use| in_use.listeners.get(&ListenerId::Nodes));
        let has_expired_in_use = in_use.is_some_and(|in_use| in_use.own.key.cert == own.key.cert)
            && own.period.not_after < time::OffsetDateTime::now_utc();
        if !has_expired_in_use {
            own.check_for_nodes(&cas.roots, &cluster.ca, &*clients)?;
        }
        self.built.certificates.push(cas.period.describe("cluster_ca", &cluster.ca));
        self.built.node_verifier = Some(server_verifier(Arc::clone(&cas.roots), &revoked)?);
        self.built.client_verifiers.insert(ListenerId::Nodes, Arc::clone(&clients));
        self.built.to_nodes = Some(client_config(Some(&own), cas.roots, &revoked, HTTP2)?);
        let tls = server_config(&own, Some(clients), &[HTTP2, HTTP1]);
        self.built.listeners.insert(ListenerId::Nodes, ListenerConfig { tls, own });
        Ok(())
    }

    fn add_clients(&mut self, name: &str, listener: &ListenerTls) -> Result<(), TlsFileError> {
        let id = ListenerId::Clients(name.to_owned());
        let own = self.own_certificate(&id, &listener.own, &listener.advertised)?;
        let required = matches!(listener.client_auth, ClientAuth::Required { .. });
        let clients = match &listener.client_auth {
            ClientAuth::None => None,
            ClientAuth::Requested { ca, revocation_lists } | ClientAuth::Required { ca, revocation_lists } => {
                let (cas, revoked) = self.files.unrevoked_cas(ca, revocation_lists.as_ref())?;
                self.built.certificates.push(cas.period.describe(&format!("client_ca:{name}"), ca));
                Some(client_verifier(&cas.roots, &revoked, required)?)
            }
        };
        self.built.client_verifiers.extend(clients.clone().map(|verifier| (id.clone(), verifier)));
        let tls = server_config(&own, clients, &[HTTP2, HTTP1]);
        self.built.listeners.insert(id, ListenerConfig { tls, own });
        Ok(())
    }
}
