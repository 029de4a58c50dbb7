//! Addresses at which clients can't reach a broker.
//!
//! A client connects to any broker, and is told the addresses of all of them. So a wrong address keeps it from the
//! partitions of that broker only.

use std::collections::{BTreeMap, BTreeSet};

use highwater_metadata::{BrokerState, DEFAULT_LISTENER};
use highwater_types::{BrokerId, HostPort};

use super::describe_first;
use crate::commands;
use crate::finding::{Finding, Subject};
use crate::kinds::{ADDRESS_LOCAL, ADDRESS_SHARED, ADDRESS_UNREACHABLE};
use crate::report::ClusterReport;
use crate::words::{brokers, sentence};

/// A wrong address of a listener, with the brokers that tell it to their clients.
struct WrongAddress<'a> {
    listener: &'a str,
    address: &'a HostPort,
    brokers: BTreeSet<BrokerId>,
}

pub(super) fn find(report: &ClusterReport) -> Vec<Finding> {
    let mut by_listener: BTreeMap<&str, Vec<(BrokerId, &HostPort)>> = BTreeMap::new();
    // A broker that is down may have been replaced by another one at the same address.
    for broker in report.image.brokers.values().filter(|broker| !broker.fenced) {
        for (listener, address) in listeners(broker) {
            by_listener.entry(listener).or_default().push((broker.id, address));
        }
    }
    let mut shared = Vec::new();
    let mut local = Vec::new();
    for (listener, addresses) in by_listener {
        let mut by_address: BTreeMap<&HostPort, BTreeSet<BrokerId>> = BTreeMap::new();
        for (broker, address) in &addresses {
            by_address.entry(*address).or_default().insert(*broker);
        }
        // If all brokers are on loopback addresses, the cluster is one for tests, and its clients are on this machine.
        let is_spread = addresses.iter().any(|(_, address)| !address.is_loopback());
        for (address, brokers) in by_address {
            let wrong = WrongAddress { listener, address, brokers };
            if wrong.brokers.len() > 1 {
                shared.push(wrong);
            } else if is_spread && address.is_loopback() {
                local.push(wrong);
            }
        }
    }
    let subject =
        |wrong: &WrongAddress<'_>| wrong.brokers.first().map_or(Subject::Cluster, |broker| Subject::Broker(*broker));
    let mut found = describe_first(&shared, "address", subject, describe_shared);
    found.extend(describe_first(&local, "address", subject, describe_local));
    found
}

/// Returns the names and addresses of the listeners for clients.
fn listeners(broker: &BrokerState) -> impl Iterator<Item = (&str, &HostPort)> {
    let others = broker.listeners.iter().map(|listener| (listener.name.as_str(), &listener.endpoint));
    [(DEFAULT_LISTENER, &broker.client_endpoint)].into_iter().chain(others)
}

fn describe_shared(wrong: &WrongAddress<'_>) -> Finding {
    let who = brokers(&wrong.brokers);
    let address = wrong.address;
    Finding {
        subjects: wrong.brokers.iter().copied().map(Subject::Broker).collect(),
        what: sentence(&format!("{who} advertise the same address, {address}")),
        why: "Clients reach only one of them there, and not the partitions that the others lead.".to_owned(),
        advice: format!("Give each of them an address of its own in {}, and restart it.", setting(wrong.listener)),
        commands: vec![commands::DESCRIBE_CLUSTER.to_owned()],
        ..ADDRESS_SHARED.finding()
    }
}

fn describe_local(wrong: &WrongAddress<'_>) -> Finding {
    let who = brokers(&wrong.brokers);
    let address = wrong.address;
    Finding {
        subjects: wrong.brokers.iter().copied().map(Subject::Broker).collect(),
        what: sentence(&format!("{who} advertises the address {address}, which only its own machine can reach")),
        why: "Other brokers have addresses of other machines. Clients there can't use the partitions that this broker \
            leads."
            .to_owned(),
        advice: format!(
            "Set {} to an address that all clients can reach, and restart the broker.",
            setting(wrong.listener)
        ),
        commands: vec![commands::DESCRIBE_CLUSTER.to_owned()],
        ..ADDRESS_LOCAL.finding()
    }
}

/// Returns the finding of a client that can't connect to an unfenced broker. `error` is the text of the failure.
pub fn unreachable_address(broker: BrokerId, address: &HostPort, error: &str) -> Finding {
    Finding {
        subjects: vec![Subject::Broker(broker)],
        what: format!("Broker {broker} advertises the address {address}, which this machine can't reach."),
        why: format!(
            "The broker is online, and connecting to it has failed: {error}. Clients in this network can't use the \
             partitions that it leads."
        ),
        advice:
            "If the address is wrong, correct `broker.advertised` or `kafka.advertised_listeners`, and restart the \
                 broker. Otherwise check DNS and firewalls."
                .to_owned(),
        commands: vec![commands::DESCRIBE_CLUSTER.to_owned()],
        ..ADDRESS_UNREACHABLE.finding()
    }
}

/// Returns the setting that has the address of a listener.
fn setting(listener: &str) -> String {
    match listener {
        DEFAULT_LISTENER => "`broker.advertised`".to_owned(),
        other => format!("`kafka.advertised_listeners` (listener {other})"),
    }
}
