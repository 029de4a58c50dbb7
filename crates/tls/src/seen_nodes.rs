//! Remembers the certificates of other nodes, so that a report can tell why a node is cut off after a reload.

use std::collections::BTreeMap;
use std::sync::Arc;

use highwater_types::{NodeName, PeerCertificate, TimestampMs};
use parking_lot::Mutex;
use rustls::Error;
use rustls::pki_types::{CertificateDer, UnixTime};

use crate::certificate::Certificate;
use crate::errors::describe;
use crate::server::{ListenerId, ServerConfigs};
use crate::trust::PeerRole;

/// The last successful handshake with each node. Only a certificate of the cluster's CA can add an entry.
#[derive(Default)]
pub(crate) struct SeenNodes(Mutex<BTreeMap<NodeName, Arc<Handshake>>>);

struct Handshake {
    at: UnixTime,
    chain: Vec<CertificateDer<'static>>,
}

impl SeenNodes {
    /// Remembers the verified chain of a node, leaf first.
    pub fn insert(&self, chain: &[CertificateDer<'static>]) {
        let Some(names) = chain.first().and_then(|leaf| Certificate::parse(leaf)?.names()) else { return };
        let handshake = Arc::new(Handshake { at: UnixTime::now(), chain: chain.to_vec() });
        self.0.lock().extend(names.nodes().map(|node| (node, Arc::clone(&handshake))));
    }

    /// Verifies each chain with `configs`. An expiry since the handshake does not count, as it closes no connection.
    pub fn verify(&self, configs: &ServerConfigs) -> Vec<PeerCertificate> {
        let verify = |(node, handshake): (NodeName, Arc<Handshake>)| {
            let verified = configs.verify_peer(&PeerRole::Client(ListenerId::Nodes), &handshake.chain, handshake.at);
            let problem = match verified {
                Err(Error::InvalidCertificate(problem)) => Some(describe(&problem)),
                Ok(()) | Err(_) => None,
            };
            let seen_at = TimestampMs::new(i64::try_from(handshake.at.as_secs() * 1000).unwrap_or(i64::MAX));
            PeerCertificate { node, seen_at, problem }
        };
        let seen = self.0.lock().clone();
        seen.into_iter().map(verify).collect()
    }
}
