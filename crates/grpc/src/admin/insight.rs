//! The Insight service: explains the cluster from the report that [`InsightRequests`] collects.

use std::cmp::Reverse;
use std::sync::Arc;

use highwater_broker::requests::{Caller, InsightRequests, coordinator_of};
use highwater_diagnostics::{BrokerReport, ClientSummary, ClusterReport, GroupEvent, GroupReport, GroupState, Subject};
use highwater_metadata::{BrokerState, DEFAULT_LISTENER, Event, TopicState};
use highwater_proto::status_from_error;
use highwater_proto::v1::explain_request::Subject as Asked;
use highwater_proto::v1::insight_server::Insight;
use highwater_proto::v1::{
    CheckStopRequest, CheckStopResponse, DescribeActivityRequest, DescribeActivityResponse, ExplainRequest,
    ExplainResponse, ListEventsRequest, ListEventsResponse,
};
use highwater_types::words::find_similar;
use highwater_types::{BrokerId, ErrorCode, GROUPS_TOPIC, GroupId, RequestError, TopicName};
use highwater_views::{
    Activity, BrokerActivity, ClientActivity, ClusterEvent, Explanation, GroupActivity, TopicActivity,
};
use tonic::{Request, Response, Status};

use crate::admin::check::status_in;
use crate::caller::caller_of;

/// The number of changes of members among the events.
const GROUP_EVENTS_MAX: usize = 1000;

/// The Insight service. The [module](self) describes it.
#[derive(Clone)]
pub(crate) struct InsightService(pub Arc<InsightRequests>);

#[tonic::async_trait]
impl Insight for InsightService {
    async fn explain(&self, request: Request<ExplainRequest>) -> Result<Response<ExplainResponse>, Status> {
        let explained = self.explain_subject(&caller_of(&request), request.into_inner().subject).await;
        explained.map(|explanation| Response::new(explanation.into())).map_err(status_from_error)
    }

    async fn list_events(&self, request: Request<ListEventsRequest>) -> Result<Response<ListEventsResponse>, Status> {
        let listed = self.events(&caller_of(&request), request.into_inner()).await;
        let events = listed.map_err(status_from_error)?.into_iter().map(Into::into).collect();
        Ok(Response::new(ListEventsResponse { events }))
    }

    async fn describe_activity(
        &self,
        request: Request<DescribeActivityRequest>,
    ) -> Result<Response<DescribeActivityResponse>, Status> {
        let report = self.0.report(&caller_of(&request)).await.map_err(status_from_error)?;
        let activity = Activity {
            brokers: report.image.brokers.values().map(|broker| broker_activity(&report, broker)).collect(),
            topics: report.image.topics.values().map(|topic| topic_activity(&report, topic)).collect(),
            groups: report.groups.iter().map(|group| group_activity(&report, group)).collect(),
            clients: highwater_diagnostics::clients(&report).into_iter().map(client_activity).collect(),
        };
        Ok(Response::new(activity.into()))
    }

    async fn check_stop(&self, request: Request<CheckStopRequest>) -> Result<Response<CheckStopResponse>, Status> {
        let report = self.0.fresh_report(&caller_of(&request)).await.map_err(status_from_error)?;
        let broker = find_broker(&report, request.get_ref().broker_id).map_err(status_from_error)?;
        let blockers = highwater_diagnostics::stop_blockers(&report, broker).into_iter().map(Into::into).collect();
        Ok(Response::new(CheckStopResponse { blockers }))
    }
}

impl InsightService {
    async fn explain_subject(&self, caller: &Caller, asked: Option<Asked>) -> Result<Explanation, RequestError> {
        let report = self.0.report(caller).await?;
        let subject = find_subject(&report, asked)?;
        let findings = highwater_diagnostics::find(&report);
        let findings = highwater_diagnostics::condense(highwater_diagnostics::about(&findings, &subject, &report));
        Ok(Explanation {
            summary: highwater_diagnostics::summary(&findings, &subject, &report),
            facts: highwater_diagnostics::facts(&report, &subject),
            findings: findings.into_iter().map(Into::into).collect(),
        })
    }

    /// Returns the newest events that the request asks for, the newest first.
    async fn events(&self, caller: &Caller, request: ListEventsRequest) -> Result<Vec<ClusterEvent>, RequestError> {
        let image = self.0.image(caller).await?;
        let ListEventsRequest { since_ms, events_max, topic, broker } = request;
        // The topic may have been deleted, so it need not exist.
        let topic = Some(topic).filter(|name| !name.is_empty()).map(TopicName::new).transpose();
        let topic = topic.map_err(|error| RequestError::new(ErrorCode::InvalidTopicName, error.to_string()))?;
        let is_wanted = |event: &&Event| {
            event.at.get() >= since_ms
                && topic.as_ref().is_none_or(|topic| event.concerns_topic(topic))
                && broker.is_none_or(|broker| event.concerns_broker(BrokerId::new(broker)))
        };
        let events_max = if events_max == 0 { usize::MAX } else { events_max as usize };
        let mut events: Vec<ClusterEvent> = image.events.iter().rev().filter(is_wanted).map(cluster_event).collect();
        if broker.is_none() {
            let report = self.0.report(caller).await?;
            let reads_topic = |event: &GroupEvent<'_>, name: &TopicName| {
                image.topic_by_name(name.as_str()).is_some_and(|topic| event.group.topics().contains(&topic.id))
            };
            let is_wanted = |event: &GroupEvent<'_>| {
                event.at.get() >= since_ms && topic.as_ref().is_none_or(|name| reads_topic(event, name))
            };
            events.extend(
                highwater_diagnostics::group_events(&report)
                    .into_iter()
                    .filter(is_wanted)
                    .take(GROUP_EVENTS_MAX)
                    .map(group_event),
            );
            events.sort_by_key(|event| Reverse(event.at));
        }
        events.truncate(events_max);
        Ok(events)
    }
}

fn cluster_event(event: &Event) -> ClusterEvent {
    ClusterEvent { at: event.at, kind: event.kind_name().to_owned(), text: event.text() }
}

fn group_event(event: GroupEvent<'_>) -> ClusterEvent {
    ClusterEvent { at: event.at, kind: event.kind.to_owned(), text: event.text }
}

/// Returns the subject that the request asks about. If it does not exist, the error suggests a similar name.
fn find_subject(report: &ClusterReport, asked: Option<Asked>) -> Result<Subject, RequestError> {
    match asked {
        None => Ok(Subject::Cluster),
        Some(Asked::Topic(name)) => match report.image.topic_by_name(&name) {
            Some(topic) => Ok(Subject::Topic(topic.name.clone())),
            None => {
                let known = report.image.topics.values().map(|topic| topic.name.as_str());
                Err(RequestError::new(ErrorCode::UnknownTopic, missing("topic", &name, known)))
            }
        },
        Some(Asked::Group(id)) => match group_ids(report).find(|group| group.as_str() == id) {
            Some(group) => Ok(Subject::Group(group.clone())),
            None => Err(missing_group(report, &id)),
        },
        Some(Asked::Broker(id)) => find_broker(report, id).map(|broker| Subject::Broker(broker.id)),
    }
}

fn find_broker(report: &ClusterReport, id: u32) -> Result<&BrokerState, RequestError> {
    report.image.broker(BrokerId::new(id)).ok_or_else(|| {
        let known = report.image.brokers.keys().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let message = format!("unknown broker {id}; the cluster has the brokers {known}");
        RequestError::new(ErrorCode::UnknownBroker, message)
    })
}

/// Returns the ids of all consumer groups and queues.
fn group_ids(report: &ClusterReport) -> impl Iterator<Item = &GroupId> {
    report.groups.iter().map(|group| &group.group).chain(report.queues.iter().map(|queue| &queue.group))
}

/// Says that something does not exist. Suggests the most similar of the `known` names.
fn missing<'a>(what: &str, name: &str, known: impl Iterator<Item = &'a str>) -> String {
    match find_similar(name, known) {
        Some(similar) => format!("unknown {what} {name:?}; did you mean {similar:?}?"),
        None => format!("unknown {what} {name:?}"),
    }
}

/// Returns the error for a group that is not in the report. The group may still exist if its coordinator does not
/// respond.
fn missing_group(report: &ClusterReport, id: &str) -> RequestError {
    let has_coordinators = report.image.topic_by_name(GROUPS_TOPIC).is_some();
    match coordinator_of(&report.image, GROUPS_TOPIC, id, DEFAULT_LISTENER) {
        Err(error) if has_coordinators => error,
        Ok(found) if report.brokers.get(&found.broker).is_none_or(|own| own.lacks_groups) => {
            let broker = found.broker;
            let message =
                format!("nothing is known of group {id:?}: its coordinator, broker {broker}, does not respond");
            RequestError::new(ErrorCode::CoordinatorNotAvailable, message)
        }
        Ok(found) if report.brokers.get(&found.broker).is_some_and(|own| own.unwatched_groups > 0) => {
            let message = format!(
                "group {id:?} does not exist, or its coordinator, broker {}, has no memory to watch it; \
                 `highwater group describe` shows every group",
                found.broker
            );
            RequestError::new(ErrorCode::GroupIdNotFound, message)
        }
        _ => {
            let known = group_ids(report).map(GroupId::as_str);
            RequestError::new(ErrorCode::GroupIdNotFound, missing("group", id, known))
        }
    }
}

fn broker_activity(report: &ClusterReport, broker: &BrokerState) -> BrokerActivity {
    let count = |counted: usize| u32::try_from(counted).unwrap_or(u32::MAX);
    let nothing = BrokerReport::default();
    let own = report.brokers.get(&broker.id).unwrap_or(&nothing);
    let traffic = own.traffic.last();
    BrokerActivity {
        broker: broker.id,
        status: status_in(report, broker),
        leads: count(report.image.led_by(broker.id)),
        replicas: count(report.image.partitions_of(broker.id).count()),
        bytes_in_per_second: traffic.map_or(0.0, |traffic| traffic.bytes_in_per_second),
        bytes_out_per_second: traffic.map_or(0.0, |traffic| traffic.bytes_out_per_second),
        produce_p99: own.produce_p99,
        fsync_p99: own.data_dirs.iter().filter_map(|dir| dir.fsync_p99).max(),
        connections: own.connections,
        free_bytes: own.data_dirs.iter().map(|dir| dir.free_bytes).sum(),
        total_bytes: own.data_dirs.iter().map(|dir| dir.total_bytes).sum(),
    }
}

fn topic_activity(report: &ClusterReport, topic: &TopicState) -> TopicActivity {
    let activity = report.topic_activity(topic.id);
    TopicActivity {
        topic: topic.name.to_string(),
        partitions: u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX),
        size_bytes: activity.size_bytes(),
        bytes_in_per_second: activity.bytes_in_per_second,
        records_in_per_second: activity.records_in_per_second,
        bytes_out_per_second: activity.bytes_out_per_second,
        records_out_per_second: activity.records_out_per_second,
    }
}

fn group_activity(report: &ClusterReport, group: &GroupReport) -> GroupActivity {
    let state = match group.state {
        GroupState::Empty => "Empty",
        GroupState::Rebalancing => "Rebalancing",
        GroupState::Stable => "Stable",
    };
    let topics = group.topics().into_iter().filter_map(|id| report.image.topic(id));
    GroupActivity {
        group: group.group.to_string(),
        state: state.to_owned(),
        members: group.members,
        lag: group.lag(),
        lag_time: group.lag_time(report.now),
        catch_up_rate: if group.keeps_up(report) { Some(0.0) } else { group.catch_up_rate },
        last_commit: group.last_commit,
        topics: topics.map(|topic| topic.name.to_string()).collect(),
    }
}

fn client_activity(client: ClientSummary) -> ClientActivity {
    ClientActivity {
        batch_bytes: client.batch_bytes(),
        requests_per_second: client.requests_per_second(),
        busiest_api: client.busiest_api().map(str::to_owned),
        client_id: client.name.client_id,
        software: client.software,
        principal: client.name.principal,
        address: client.name.address,
        connections: client.connections,
        bytes_in_per_second: client.rates.bytes_in,
        records_in_per_second: client.rates.records_in,
        bytes_out_per_second: client.rates.bytes_out,
        errors: client.errors,
        last_error: client.last_error.map(|(_, reason)| reason),
    }
}
