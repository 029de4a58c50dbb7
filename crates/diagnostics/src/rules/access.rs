//! Brokers that disagree about what clients may do, and clusters with users but without access control.
//!
//! The findings name brokers and settings, and no values: reading those needs `DescribeConfigs` on the cluster.

use std::collections::{BTreeMap, BTreeSet};

use highwater_types::BrokerId;

use crate::finding::{Finding, Subject};
use crate::kinds::{ACCESS_CONTROL_MISSING, ACCESS_CONTROL_OFF, ACCESS_SETTINGS_DIFFER};
use crate::report::ClusterReport;
use crate::words::{brokers, by_number, sentence};

const SUPER_USERS: &str = "security.super_users";
/// The settings that must be equal on all brokers.
const SETTINGS: [&str; 3] = [SUPER_USERS, "security.allow_everyone_if_no_acl", "security.principal_rules"];

pub(super) fn find(report: &ClusterReport) -> Vec<Finding> {
    let mut found = Vec::new();
    for setting in SETTINGS {
        let mut by_value = group_by_value(report, setting);
        if setting == SUPER_USERS
            && let Some(without) = by_value.remove(&BTreeSet::new())
        {
            let has_acls = !report.image.access.acls.is_empty();
            if has_acls || !by_value.is_empty() {
                found.push(describe_missing(&without, has_acls));
            } else if !report.image.access.credentials.is_empty() {
                found.push(describe_off());
            }
        }
        if by_value.len() > 1 {
            found.push(describe_difference(setting, by_value.into_values().collect()));
        }
    }
    found
}

/// Groups the brokers by their value of `setting`. The default is the empty set. The order of super users is ignored.
fn group_by_value<'a>(report: &'a ClusterReport, setting: &str) -> BTreeMap<BTreeSet<&'a str>, BTreeSet<BrokerId>> {
    let mut by_value: BTreeMap<_, BTreeSet<BrokerId>> = BTreeMap::new();
    for (id, broker) in &report.brokers {
        let value = match broker.changed_settings.get(setting) {
            Some(users) if setting == SUPER_USERS => users.trim_start_matches("User:").split(",User:").collect(),
            value => value.map(String::as_str).into_iter().collect(),
        };
        by_value.entry(value).or_default().insert(*id);
    }
    by_value
}

fn describe_missing(without: &BTreeSet<BrokerId>, has_acls: bool) -> Finding {
    let why = if has_acls {
        "The ACLs apply there, also to the super users of other brokers. Without ACLs, every client would have full \
         access."
    } else {
        "Other brokers have access control, but every client has full access there, and can set passwords."
    };
    Finding {
        subjects: without.iter().copied().map(Subject::Broker).collect(),
        what: sentence(&format!("{} {} no super users", brokers(without), by_number(without.len(), "has", "have"))),
        why: why.to_owned(),
        advice: format!("Set `{SUPER_USERS}` there, and restart. An empty environment variable overrides the file."),
        ..ACCESS_CONTROL_MISSING.finding()
    }
}

fn describe_off() -> Finding {
    Finding {
        subjects: vec![Subject::Cluster],
        what: "The cluster has users, but access control is off.".to_owned(),
        why: "There is no ACL, and no broker has super users. Every client that can connect has full access, and \
              can change other users' passwords."
            .to_owned(),
        advice: ACCESS_CONTROL_OFF.advice.to_owned(),
        ..ACCESS_CONTROL_OFF.finding()
    }
}

fn describe_difference(setting: &str, mut groups: Vec<BTreeSet<BrokerId>>) -> Finding {
    groups.sort();
    let named: Vec<String> = groups.iter().map(brokers).collect();
    Finding {
        subjects: groups.into_iter().flatten().map(Subject::Broker).collect(),
        what: format!("`{setting}` has one value on {}.", named.join(", and another on ")),
        why: "A client's permissions depend on the broker that it asks.".to_owned(),
        advice: ACCESS_SETTINGS_DIFFER.advice.to_owned(),
        ..ACCESS_SETTINGS_DIFFER.finding()
    }
}
