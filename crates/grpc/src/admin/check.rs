//! Describes the cluster: its nodes, which of them are alive, and what is wrong.

use highwater_broker::controller_link::voter;
use highwater_broker::requests::Caller;
use highwater_diagnostics::{ClusterReport, ControllerReport, DataDirReport, Severity, find};
use highwater_metadata::{BrokerState, ClusterImage};
use highwater_proto::v1::{self, CheckClusterResponse, DescribeClusterResponse};
use highwater_security::{CLUSTER_NAME, Operation, ResourceType};
use highwater_types::{RequestError, TimestampMs};
use highwater_views::{BrokerStatus, DataDirCheck};

use crate::admin::service::AdminService;
use crate::metadata::broker_info;

impl AdminService {
    /// Describes the cluster. Without an active controller, the response is what this broker knows. Everybody may know
    /// the brokers. The controllers are shown only to those who may describe the cluster.
    pub(crate) async fn describe(&self, caller: &Caller) -> Result<DescribeClusterResponse, RequestError> {
        let link = self.requests.link();
        let (quorum, image) = tokio::join!(link.describe_quorum(), link.known_image());
        let quorum = quorum.ok();
        let image = image?;
        let may_see_controllers =
            self.requests.access().allows(caller, Operation::Describe, ResourceType::Cluster, CLUSTER_NAME);
        let count = |counted: usize| u32::try_from(counted).unwrap_or(u32::MAX);
        Ok(DescribeClusterResponse {
            cluster_id: image.cluster_id.clone(),
            metadata_version: image.version.get(),
            brokers: image.brokers.values().map(|broker| broker_info(broker, &caller.listener)).collect(),
            active_controller: quorum.as_ref().map(|quorum| quorum.active_controller),
            controllers: match quorum {
                _ if !may_see_controllers => Vec::new(),
                Some(quorum) => quorum.controllers,
                None => image.controllers.values().map(voter).collect(),
            },
            topics: count(image.topics.len()),
            partitions: count(image.partitions().count()),
            under_replicated_partitions: count(image.partitions().filter(|(_, p)| p.is_under_replicated()).count()),
            offline_partitions: count(image.partitions().filter(|(_, p)| p.is_offline()).count()),
        })
    }

    /// Checks the health of the cluster. The response has the paths of data directories, so the caller needs permission
    /// to describe the cluster.
    pub(crate) async fn check(&self, caller: &Caller) -> Result<CheckClusterResponse, RequestError> {
        let (cluster, report) = tokio::join!(self.describe(caller), self.insight.report(caller));
        let report = report?;
        // The report may be a second old. An operator who has just drained a broker wants to see that.
        let image = self.requests.link().image();
        Ok(CheckClusterResponse {
            cluster: Some(cluster?),
            problems: problems(&report),
            controllers: report.controllers.iter().map(check_controller).collect(),
            brokers: image.brokers.values().map(|broker| check_broker(&report, &image, broker)).collect(),
        })
    }
}

/// Returns what is wrong with the cluster, the worst first. Leaves out what is only worth knowing, because a cluster
/// without problems is healthy.
fn problems(report: &ClusterReport) -> Vec<String> {
    find(report)
        .into_iter()
        .filter(|finding| finding.severity != Severity::Notice)
        .map(|finding| finding.what)
        .collect()
}

fn check_controller(report: &ControllerReport) -> v1::ControllerCheck {
    v1::ControllerCheck {
        controller_id: report.id.get(),
        is_unreachable: report.is_unreachable,
        unreachable_ms: report.unreachable_for.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
    }
}

fn check_broker(report: &ClusterReport, image: &ClusterImage, broker: &BrokerState) -> v1::BrokerCheck {
    let age = |since: TimestampMs| u64::try_from(report.now.get() - since.get()).unwrap_or(0);
    let status = status_in(report, broker);
    // The metadata does not show since when a broker has not responded.
    let is_known = status == status_by_metadata(broker);
    let own = report.brokers.get(&broker.id);
    let describe = |dir: &DataDirReport| check_data_dir(dir, image.is_cordoned(broker.id, &dir.path)).into();
    v1::BrokerCheck {
        broker_id: broker.id.get(),
        status: v1::BrokerStatus::from(status).into(),
        status_ms: broker.changed_at.filter(|_| is_known).map(age),
        dirs: own.iter().flat_map(|own| &own.data_dirs).map(describe).collect(),
        drained: broker.drained,
    }
}

/// Returns the status of a broker. One that does not respond counts as unreachable, although the metadata may still
/// list it as unfenced. That is so for a moment after its failure, and for as long as there is no quorum.
pub(crate) fn status_in(report: &ClusterReport, broker: &BrokerState) -> BrokerStatus {
    match status_by_metadata(broker) {
        BrokerStatus::Stopped => BrokerStatus::Stopped,
        known if report.brokers.contains_key(&broker.id) => known,
        _ => BrokerStatus::Unreachable,
    }
}

fn status_by_metadata(broker: &BrokerState) -> BrokerStatus {
    use highwater_metadata::BrokerStatus as Known;
    match broker.status() {
        Known::Online => BrokerStatus::Online,
        Known::Starting => BrokerStatus::Starting,
        Known::ShuttingDown => BrokerStatus::ShuttingDown,
        Known::Stopped => BrokerStatus::Stopped,
        Known::Unreachable => BrokerStatus::Unreachable,
    }
}

fn check_data_dir(report: &DataDirReport, is_cordoned: bool) -> DataDirCheck {
    DataDirCheck {
        path: report.path.clone(),
        free_bytes: report.free_bytes,
        total_bytes: report.total_bytes,
        is_full: report.is_full,
        is_cordoned,
        error: report.error.clone(),
        id: Some(report.id),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use highwater_diagnostics::BrokerReport;
    use highwater_metadata::ClusterImage;
    use highwater_replica::testing::{broker, broker_state};
    use highwater_types::{BrokerId, ControllerId};

    use super::*;

    /// Reports a healthy cluster of three brokers, three voting controllers and one that learns.
    fn healthy() -> ClusterReport {
        let mut image = ClusterImage::default();
        for id in 1..=3 {
            let state = broker_state(id, 10 + i64::from(id));
            image.brokers.insert(state.id, state);
        }
        let dir = DataDirReport { path: "/data".to_owned(), total_bytes: 100, free_bytes: 90, ..Default::default() };
        let own = |id: &BrokerId| (*id, BrokerReport { data_dirs: vec![dir.clone()], ..BrokerReport::default() });
        let controller = |id| ControllerReport {
            certificates: Vec::new(),
            tls: highwater_types::TlsStatus::default(),
            id: ControllerId::new(id),
            is_voter: id < 4,
            is_unreachable: false,
            unreachable_for: None,
            balancer_pause: None,
        };
        ClusterReport {
            now: TimestampMs::new(1_000),
            brokers: image.brokers.keys().map(own).collect(),
            image: Arc::new(image),
            active_controller: Some(ControllerId::new(1)),
            controllers: (1..=4).map(controller).collect(),
            groups: Vec::new(),
            queues: Vec::new(),
        }
    }

    #[test]
    fn a_full_disk_and_each_node_that_does_not_respond_are_among_the_problems() {
        let mut report = healthy();
        assert_eq!(problems(&report), Vec::<String>::new());
        report.brokers.remove(&broker(2));
        report.brokers.get_mut(&broker(3)).unwrap().data_dirs[0].is_full = true;
        // A controller that learns is not needed for a quorum. Its operator waits for it all the same.
        report.controllers[3].is_unreachable = true;
        let problems = problems(&report).join("\n").to_lowercase();
        for subject in ["broker 2", "broker 3", "controller 4"] {
            assert!(problems.contains(subject), "{subject} is not in {problems}");
        }
    }

    #[test]
    fn a_broker_that_does_not_respond_is_unreachable_whatever_the_metadata_says() {
        let mut report = healthy();
        report.brokers.remove(&broker(2));
        let check = |id| check_broker(&report, &report.image, report.image.broker(broker(id)).unwrap());
        assert_eq!((check(1).status(), check(1).dirs.len()), (v1::BrokerStatus::Online, 1));
        assert_eq!((check(2).status(), check(2).dirs.len()), (v1::BrokerStatus::Unreachable, 0));
    }
}
