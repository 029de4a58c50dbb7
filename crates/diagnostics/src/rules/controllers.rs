//! Controllers that do not respond, and what the cluster can't do without them.

use std::cmp::Reverse;
use std::time::Duration;

use super::{before, describe_first};
use crate::commands;
use crate::finding::{Finding, Subject};
use crate::kinds::{CONTROLLER_UNREACHABLE, LEARNER_UNREACHABLE, NO_ACTIVE_CONTROLLER, NO_QUORUM};
use crate::report::{ClusterReport, ControllerReport};
use crate::words::{by_number, count, list};

/// The controllers that vote.
struct QuorumVoters<'a> {
    total: usize,
    /// The number of voters that must respond.
    needed: usize,
    unreachable: Vec<&'a ControllerReport>,
}

impl QuorumVoters<'_> {
    fn responding(&self) -> usize {
        self.total - self.unreachable.len()
    }
}

pub(super) fn find(report: &ClusterReport) -> Vec<Finding> {
    let silent = |is_voter: bool| -> Vec<&ControllerReport> {
        report
            .controllers
            .iter()
            .filter(|controller| controller.is_unreachable && controller.is_voter == is_voter)
            .collect()
    };
    let total = report.controllers.iter().filter(|controller| controller.is_voter).count();
    let voters = QuorumVoters { total, needed: total / 2 + 1, unreachable: silent(true) };
    let subject = |controller: &&ControllerReport| Subject::Controller(controller.id);
    let mut found = match report.active_controller {
        // A controller that has just lost the others takes itself for the active one for a moment.
        _ if !voters.unreachable.is_empty() && voters.responding() < voters.needed => vec![no_quorum(report, &voters)],
        None => vec![no_active_controller()],
        Some(_) => {
            describe_first(&voters.unreachable, "controller", subject, |it| voter_unreachable(report, it, &voters))
        }
    };
    found.extend(describe_first(&silent(false), "controller", subject, |it| learner_unreachable(report, it)));
    found
}

fn no_quorum(report: &ClusterReport, voters: &QuorumVoters<'_>) -> Finding {
    let QuorumVoters { total, needed, unreachable } = voters;
    let responding = voters.responding();
    let silent = unreachable.len();
    // The quorum was lost with the first controller that was one too many. The longest silence is the first one.
    let mut silences: Vec<Duration> = unreachable.iter().filter_map(|controller| controller.unreachable_for).collect();
    silences.sort_by_key(|silence| Reverse(*silence));
    let since = silences.get(total - needed).map(|silence| before(report, *silence));
    let missing = needed - responding;
    let advice = match missing {
        1 if silent == 1 => "Start it again.".to_owned(),
        1 => "Start one of them again.".to_owned(),
        missing if missing == silent => "Start them again.".to_owned(),
        missing => format!("Start {missing} of them again."),
    };
    let subjects = unreachable.iter().map(|controller| Subject::Controller(controller.id));
    Finding {
        subjects: [Subject::Cluster].into_iter().chain(subjects).collect(),
        what: format!(
            "{silent} of {} {} not respond, so no topic can be changed, and no leader can be elected.",
            count(*total, "controller"),
            by_number(silent, "does", "do"),
        ),
        since,
        why: format!(
            "The quorum needs {needed} of them, and {} {} missing. Producers and consumers continue with the \
             partitions that have a leader.",
            list(unreachable.iter().map(|controller| controller.id)),
            by_number(silent, "is", "are"),
        ),
        advice,
        commands: vec![commands::DESCRIBE_CLUSTER.to_owned()],
        ..NO_QUORUM.finding()
    }
}

fn no_active_controller() -> Finding {
    let why = "Enough controllers respond to elect one, which usually takes less than a second. Until then, no topic \
               can be changed, and no leader can be elected.";
    Finding {
        subjects: vec![Subject::Cluster],
        what: "No controller is active at the moment.".to_owned(),
        why: why.to_owned(),
        advice: "If this lasts for more than a few seconds, check the logs of the controllers.".to_owned(),
        commands: vec![commands::DESCRIBE_CLUSTER.to_owned()],
        ..NO_ACTIVE_CONTROLLER.finding()
    }
}

fn voter_unreachable(report: &ClusterReport, controller: &ControllerReport, voters: &QuorumVoters<'_>) -> Finding {
    let risk = match voters.responding().saturating_sub(voters.needed) {
        0 => "If another one fails, no topic can be changed, and no leader can be elected.".to_owned(),
        spare => format!("The cluster survives {} of controllers.", count(spare, "more failure")),
    };
    let why = format!("The other controllers still have a quorum. {risk}");
    Finding {
        what: format!("Controller {} does not respond.", controller.id),
        why,
        advice: "Start it again. If its disk is lost, start it with an empty one.".to_owned(),
        ..unreachable(report, controller, CONTROLLER_UNREACHABLE.finding())
    }
}

fn learner_unreachable(report: &ClusterReport, controller: &ControllerReport) -> Finding {
    let mut finding = Finding {
        what: format!("Controller {} (learner) does not respond.", controller.id),
        why: "Nothing depends on it.".to_owned(),
        advice: "Start it again, or remove it.".to_owned(),
        ..unreachable(report, controller, LEARNER_UNREACHABLE.finding())
    };
    finding.commands.push(commands::remove_controller(controller.id));
    finding
}

/// Adds the subject, the time and the first command of a finding about one controller.
fn unreachable(report: &ClusterReport, controller: &ControllerReport, finding: Finding) -> Finding {
    let address = report.image.controllers.get(&controller.id).map(|state| commands::check_health(&state.endpoint));
    Finding {
        subjects: vec![Subject::Controller(controller.id)],
        since: controller.unreachable_for.map(|time| before(report, time)),
        commands: vec![address.unwrap_or_else(|| commands::DESCRIBE_CLUSTER.to_owned())],
        ..finding
    }
}
