//! Nodes that have rejected their TLS files, and nodes whose certificates the others reject.

use std::collections::BTreeMap;

use highwater_metadata::BrokerStatus;
use highwater_types::{NodeName, PeerCertificate, TlsStatus};

use super::describe_first;
use crate::finding::{Finding, Subject};
use crate::kinds::{CERTIFICATE_REJECTED, TLS_RELOAD_REJECTED};
use crate::report::ClusterReport;
use crate::words::{by_number, list, sentence};

fn statuses(report: &ClusterReport) -> impl Iterator<Item = (NodeName, &TlsStatus)> {
    let brokers = report.brokers.iter().map(|(id, broker)| (NodeName::Broker(*id), &broker.tls));
    brokers.chain(report.controllers.iter().map(|controller| (NodeName::Controller(controller.id), &controller.tls)))
}

fn subject(node: NodeName) -> Subject {
    match node {
        NodeName::Broker(id) => Subject::Broker(id),
        NodeName::Controller(id) => Subject::Controller(id),
    }
}

/// Returns one finding for each reason for which nodes have rejected their files.
pub(super) fn find_rejected_reloads(report: &ClusterReport) -> Vec<Finding> {
    let mut by_error: BTreeMap<&str, Vec<Subject>> = BTreeMap::new();
    for (node, status) in statuses(report) {
        if let Some(error) = &status.reload_error {
            by_error.entry(error).or_default().push(subject(node));
        }
    }
    let describe = |(error, nodes): &(&str, Vec<Subject>)| Finding {
        subjects: nodes.clone(),
        what: sentence(&format!(
            "{} {} rejected changed TLS files",
            list(nodes),
            by_number(nodes.len(), "has", "have")
        )),
        why: format!(
            "{} All previous files stay in use, so new certificates, CAs and revocation lists have no effect.",
            sentence(error)
        ),
        advice: "Correct the file. Nodes try again every 10 seconds.".to_owned(),
        ..TLS_RELOAD_REJECTED.finding()
    };
    describe_first(&Vec::from_iter(by_error), "node", |(_, nodes)| nodes[0].clone(), describe)
}

/// Returns findings about the nodes that are cut off because of their certificate. Such a node can't report that
/// itself, so the certificate that any other node has seen last counts.
///
/// Example: controller 1 saw broker 3 on Monday. On Tuesday, broker 3 gets a new certificate and connects to controller
/// 2, and the old one is revoked. If broker 3 dies on Wednesday, its certificate is not the cause.
pub(super) fn find_rejected_certificates(report: &ClusterReport) -> Vec<Finding> {
    let mut newest: BTreeMap<NodeName, &PeerCertificate> = BTreeMap::new();
    for peer in statuses(report).flat_map(|(_, status)| &status.peers) {
        let known = newest.entry(peer.node).or_insert(peer);
        if peer.seen_at > known.seen_at {
            *known = peer;
        }
    }
    let cut_off = newest.into_values().filter(|peer| is_cut_off(report, peer.node));
    let rejected: Vec<_> = cut_off.filter_map(|peer| Some((subject(peer.node), peer.problem.as_ref()?))).collect();
    let describe = |(node, problem): &(Subject, &String)| Finding {
        subjects: vec![node.clone()],
        what: format!("The certificate of {node} {problem}."),
        why: "Other nodes have closed their connections to it, and reject new ones. Its process may still run, and a \
              restart does not help."
            .to_owned(),
        advice: CERTIFICATE_REJECTED.advice.to_owned(),
        ..CERTIFICATE_REJECTED.finding()
    };
    describe_first(&rejected, "node", |(node, _)| node.clone(), describe)
}

/// Returns whether the node is a member of the cluster that should respond, and does not.
fn is_cut_off(report: &ClusterReport, node: NodeName) -> bool {
    match node {
        NodeName::Broker(id) => {
            let should_run = report.image.broker(id).is_some_and(|broker| broker.status() != BrokerStatus::Stopped);
            should_run && !report.brokers.contains_key(&id)
        }
        NodeName::Controller(id) => {
            report.controllers.iter().any(|controller| controller.id == id && controller.is_unreachable)
        }
    }
}
