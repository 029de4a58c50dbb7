//! Brokers that come near a limit, have a wrong clock, or have not described their groups.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_types::BrokerId;
use highwater_types::units::{format_duration, format_thousands};

use super::{MINUTE_MS, keep_first};
use crate::commands;
use crate::finding::{Finding, Subject};
use crate::kinds::{CLOCK_SKEW, GROUPS_NOT_CHECKED, LIMIT_NEAR};
use crate::report::{BrokerReport, ClusterReport};
use crate::words::count;

pub(super) fn find(report: &ClusterReport) -> Vec<Finding> {
    let mut found = keep_first(&replicas(report), "broker");
    for rule in [connections, producers, clock, unchecked_groups] {
        let of_rule: Vec<Finding> = report.brokers.iter().filter_map(|(id, broker)| rule(*id, broker)).collect();
        found.extend(keep_first(&of_rule, "broker"));
    }
    found
}

fn is_near(used: u64, max: u64) -> bool {
    u128::from(used) * 10 >= u128::from(max) * 9
}

fn connections(id: BrokerId, broker: &BrokerReport) -> Option<Finding> {
    let limit = broker.limits.iter().find(|limit| is_near(limit.used, limit.max))?;
    let (address, open) = &limit.largest;
    let of_address = broker.clients.iter().filter(|client| client.name.address == *address);
    let client = of_address.max_by_key(|client| client.connections);
    let client =
        client.map(|client| format!(" {} has {} of them.", client.name, format_thousands(client.connections.into())));
    Some(Finding {
        subjects: vec![Subject::Broker(id)],
        what: format!(
            "Broker {id} has {} of the {} that `{}` allows.",
            format_thousands(limit.used),
            count(limit.max, "connection"),
            limit.setting
        ),
        why: format!(
            "Further connections are closed immediately. The most come from {address}: {}.{}",
            format_thousands(*open),
            client.unwrap_or_default()
        ),
        advice: "Check whether an application creates clients and does not close them. Otherwise raise the limit."
            .to_owned(),
        commands: vec![commands::CLIENTS.to_owned()],
        ..LIMIT_NEAR.finding()
    })
}

fn producers(id: BrokerId, broker: &BrokerReport) -> Option<Finding> {
    let (used, max) = (broker.producers.min(broker.producers_max), broker.producers_max);
    (max > 0 && is_near(used, max)).then(|| Finding {
        subjects: vec![Subject::Broker(id)],
        what: format!(
            "Broker {id} has {} of the {} that fit into its memory.",
            format_thousands(used),
            count(max, "producer state")
        ),
        why: "Beyond that it forgets the producers that have been silent for longest. It keeps those of the last \
              five minutes, so that their retries are recognized, and throttles new producers instead."
            .to_owned(),
        advice:
            "Check whether an application creates a producer for each request. Otherwise give the broker more memory."
                .to_owned(),
        commands: vec![commands::CLIENTS.to_owned()],
        ..LIMIT_NEAR.finding()
    })
}

fn replicas(report: &ClusterReport) -> Vec<Finding> {
    let mut used: BTreeMap<BrokerId, u64> = BTreeMap::new();
    report.image.partitions().flat_map(|(_, state)| &state.replicas).for_each(|id| *used.entry(*id).or_default() += 1);
    let describe = |(id, used): (BrokerId, u64)| {
        let max = report.image.broker(id)?.partitions_max.map(u64::from).filter(|max| is_near(used, *max))?;
        Some(Finding {
            subjects: vec![Subject::Broker(id)],
            what: format!(
                "Broker {id} has {} of the {} that its limit allows.",
                format_thousands(used),
                count(max, "replica")
            ),
            why: "New partitions that need this broker will be rejected.".to_owned(),
            advice: "Delete unused topics, add a broker, or raise the broker's open-file limit.".to_owned(),
            commands: vec![commands::explain_broker(id)],
            ..LIMIT_NEAR.finding()
        })
    };
    used.into_iter().filter_map(describe).collect()
}

fn clock(id: BrokerId, broker: &BrokerReport) -> Option<Finding> {
    let offset_ms = broker.clock_offset_ms.unsigned_abs();
    let direction = if broker.clock_offset_ms > 0 { "ahead of" } else { "behind" };
    (offset_ms > MINUTE_MS.unsigned_abs()).then(|| Finding {
        subjects: vec![Subject::Broker(id)],
        what: format!(
            "The clock of broker {id} is {} {direction} the cluster's time.",
            format_duration(Duration::from_millis(offset_ms))
        ),
        why: "The broker checks tokens, certificates and the timestamps of records by its own clock.".to_owned(),
        advice: "Synchronize the clock of its machine, for example with NTP.".to_owned(),
        ..CLOCK_SKEW.finding()
    })
}

fn unchecked_groups(id: BrokerId, broker: &BrokerReport) -> Option<Finding> {
    let (what, advice) = if broker.lacks_groups {
        let what = format!("Broker {id} has not described its consumer groups in time.");
        (what, "Try again. If it persists, check the load of the broker.")
    } else if broker.unwatched_groups > 0 {
        let what = format!(
            "Broker {id} has no memory to watch {} of its consumer groups. It watches those with members first, and \
             then the most recently used.",
            broker.unwatched_groups
        );
        (what, "Delete the groups that are not used any more, or give the broker more memory.")
    } else {
        return None;
    };
    Some(Finding {
        subjects: vec![Subject::Broker(id)],
        what,
        why: "Problems of these groups are therefore not reported.".to_owned(),
        advice: advice.to_owned(),
        commands: vec![commands::TOP.to_owned()],
        ..GROUPS_NOT_CHECKED.finding()
    })
}
