//! Asks a cluster for its problems, its newest events, and its busiest parts.

use std::fmt::{self, Display, Formatter};

use highwater_proto::{MESSAGE_SIZE_MAX, v1};
use highwater_types::{BrokerId, TimestampMs};
use highwater_views::{Activity, ClusterEvent, Explanation, StopBlocker};
use v1::explain_request::Subject as WireSubject;
use v1::insight_client::InsightClient;

use crate::AdminError;
use crate::admin::Admin;
use crate::connector::BrokerChannel;
use crate::setters::setters;

/// The part of a cluster that [`Admin::explain`] explains.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Subject {
    /// The whole cluster.
    Cluster,
    /// The topic with this name.
    Topic(String),
    /// The consumer group with this id.
    Group(String),
    /// A broker.
    Broker(BrokerId),
}

impl Display for Subject {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster => f.write_str("the cluster"),
            Self::Topic(name) => write!(f, "topic {name:?}"),
            Self::Group(id) => write!(f, "group {id:?}"),
            Self::Broker(id) => write!(f, "broker {id}"),
        }
    }
}

/// Selects events. The default selects all that the cluster has kept.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct EventFilter {
    /// Only events from this time on.
    pub since: Option<TimestampMs>,
    /// Only events of this topic.
    pub topic: Option<String>,
    /// Only events of this broker.
    pub broker: Option<BrokerId>,
}

setters!(EventFilter {
    since: Option<TimestampMs>,
    topic: Option<String>,
    broker: Option<BrokerId>,
});

impl Admin {
    /// Explains the problems of `subject`, and what to do. Needs permission to describe the cluster.
    pub async fn explain(&self, subject: Subject) -> Result<Explanation, AdminError> {
        let what = format!("explain {subject}");
        let request = v1::ExplainRequest { subject: subject_to_wire(subject) };
        let send = |channel| {
            let request = request.clone();
            async move { insight_client(channel).explain(request).await }
        };
        self.call_read_only(&what, send).await.map(Explanation::from)
    }

    /// Returns the events of the cluster, the newest first. The cluster keeps its newest 1,000 events, and its
    /// coordinators the newest changes of the members of groups. Needs permission to describe the cluster.
    pub async fn events(&self, filter: EventFilter) -> Result<Vec<ClusterEvent>, AdminError> {
        let request = v1::ListEventsRequest {
            since_ms: filter.since.map_or(0, TimestampMs::get),
            events_max: 0,
            topic: filter.topic.unwrap_or_default(),
            broker: filter.broker.map(BrokerId::get),
        };
        let send = |channel| {
            let request = request.clone();
            async move { insight_client(channel).list_events(request).await }
        };
        let response = self.call_read_only("list the events of the cluster", send).await?;
        Ok(response.events.into_iter().map(ClusterEvent::from).collect())
    }

    /// Returns the sizes and rates of all brokers, topics, groups and clients. Needs permission to describe the
    /// cluster.
    pub async fn activity(&self) -> Result<Activity, AdminError> {
        let send =
            |channel| async move { insight_client(channel).describe_activity(v1::DescribeActivityRequest {}).await };
        self.call_read_only("describe the activity of the cluster", send).await.map(Activity::from)
    }

    /// Returns the outages that stopping `broker` now would cause or prolong. The result is empty if it can be stopped.
    /// Needs permission to describe the cluster.
    ///
    /// Fails with `UnknownBroker` if the broker is not registered.
    pub async fn stop_blockers(&self, broker: BrokerId) -> Result<Vec<StopBlocker>, AdminError> {
        let request = v1::CheckStopRequest { broker_id: broker.get() };
        let send = |channel| async move { insight_client(channel).check_stop(request).await };
        let response = self.call_read_only(&format!("check whether broker {broker} can be stopped"), send).await?;
        Ok(response.blockers.into_iter().map(StopBlocker::from).collect())
    }
}

fn insight_client(channel: BrokerChannel) -> InsightClient<BrokerChannel> {
    InsightClient::new(channel).max_decoding_message_size(MESSAGE_SIZE_MAX)
}

fn subject_to_wire(subject: Subject) -> Option<WireSubject> {
    match subject {
        Subject::Cluster => None,
        Subject::Topic(name) => Some(WireSubject::Topic(name)),
        Subject::Group(id) => Some(WireSubject::Group(id)),
        Subject::Broker(id) => Some(WireSubject::Broker(id.get())),
    }
}
