//! Certificates and CAs that are due for renewal.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use highwater_types::units::format_duration;
use highwater_types::{CertificateValidity, TimestampMs, utc};

use super::describe_first;
use crate::finding::{Finding, Subject};
use crate::kinds::CERTIFICATE_EXPIRING;
use crate::report::ClusterReport;
use crate::words::list;

/// The certificates that expire at the same time. These are usually one CA on all nodes, or one file with several uses.
#[derive(Default)]
struct Expiring<'a> {
    nodes: Vec<Subject>,
    node_names: Vec<String>,
    files: BTreeSet<&'a str>,
    uses: BTreeSet<&'a str>,
}

pub(super) fn find(report: &ClusterReport) -> Vec<Finding> {
    let brokers =
        report.brokers.iter().map(|(id, broker)| (Subject::Broker(*id), format!("broker {id}"), &broker.certificates));
    let controllers = report.controllers.iter().map(|controller| {
        (Subject::Controller(controller.id), format!("controller {}", controller.id), &controller.certificates)
    });
    let mut by_expiry: BTreeMap<TimestampMs, Expiring<'_>> = BTreeMap::new();
    for (node, node_name, certificates) in brokers.chain(controllers) {
        let due = certificates.iter().filter(|certificate| certificate.is_due_for_renewal(report.now));
        for CertificateValidity { name, file, not_after, .. } in due {
            let expiring = by_expiry.entry(*not_after).or_default();
            if expiring.nodes.last() != Some(&node) {
                expiring.nodes.push(node.clone());
                expiring.node_names.push(node_name.clone());
            }
            expiring.files.insert(file);
            expiring.uses.insert(name);
        }
    }
    let all: Vec<_> = by_expiry.into_iter().collect();
    let first_node = |(_, expiring): &(_, Expiring<'_>)| expiring.nodes[0].clone();
    describe_first(&all, "certificate", first_node, |(at, expiring)| describe(report.now, *at, expiring))
}

fn describe(now: TimestampMs, at: TimestampMs, expiring: &Expiring<'_>) -> Finding {
    let left_ms = at.get().saturating_sub(now.get());
    let state = match u64::try_from(left_ms) {
        Ok(left_ms) => format!("expires in {}", format_duration(Duration::from_millis(left_ms))),
        Err(_) => "has expired".to_owned(),
    };
    let quoted = |texts: &BTreeSet<&str>| list(texts.iter().map(|text| format!("`{text}`")));
    Finding {
        subjects: expiring.nodes.clone(),
        what: format!("A certificate in {} {state}.", quoted(&expiring.files)),
        since: (left_ms < 0).then_some(at),
        why: format!(
            "It is used for {} on {}. New connections that depend on it can fail after {}.",
            quoted(&expiring.uses),
            list(&expiring.node_names),
            utc::format(at.get())
        ),
        advice: "Renew it, or remove it from the file if it is a CA that is no longer used. Nodes reload the file \
                 automatically, and log an error if they reject it."
            .to_owned(),
        ..CERTIFICATE_EXPIRING.finding()
    }
}
