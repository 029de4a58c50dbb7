//! Asks a cluster for its problems, its newest events, and its busiest parts.

use std::fmt::{self, Display, Formatter};
use std::time::Duration;

use highwater_proto::{MESSAGE_SIZE_MAX, v1};
use highwater_types::{BrokerId, TimestampMs};
use highwater_views::{ClusterEvent, Explanation};
use v1::explain_request::Subject as WireSubject;
use v1::insight_client::InsightClient;

use crate::AdminError;
use crate::admin::check::broker_status_from_wire;
use crate::admin::{Admin, BrokerStatus};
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

/// The sizes and rates of all brokers, topics, groups and clients.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Activity {
    /// The brokers.
    pub brokers: Vec<BrokerActivity>,
    /// The topics.
    pub topics: Vec<TopicActivity>,
    /// The consumer groups.
    pub groups: Vec<GroupActivity>,
    /// The clients of the last minutes, the busiest first.
    pub clients: Vec<ClientActivity>,
}

/// The load of a broker, and the state of its disks.
#[derive(Debug, Clone, PartialEq)]
pub struct BrokerActivity {
    /// The broker.
    pub broker: BrokerId,
    /// The broker's state.
    pub status: BrokerStatus,
    /// The number of partitions that the broker leads.
    pub leads: u32,
    /// The number of partitions of which the broker has a replica.
    pub replicas: u32,
    /// The bytes that clients send in a second.
    pub bytes_in_per_second: f64,
    /// The bytes that clients get in a second.
    pub bytes_out_per_second: f64,
    /// 99 % of the produce requests of the last minute completed within this time. `None` if there were none.
    pub produce_p99: Option<Duration>,
    /// 99 % of the fsyncs of the last minute took at most this time, on the slowest disk. `None` if there were none.
    pub fsync_p99: Option<Duration>,
    /// The number of connections of clients.
    pub connections: u64,
    /// The free space of all data dirs, in bytes.
    pub free_bytes: u64,
    /// The size of the disks of all data dirs, in bytes.
    pub total_bytes: u64,
}

/// The size of a topic, and its traffic.
#[derive(Debug, Clone, PartialEq)]
pub struct TopicActivity {
    /// The topic's name.
    pub topic: String,
    /// The number of partitions.
    pub partitions: u32,
    /// The size of the leaders' logs, in bytes. Each further replica needs about as much again.
    pub size_bytes: u64,
    /// The bytes that producers write in a second.
    pub bytes_in_per_second: f64,
    /// The records that producers write in a second.
    pub records_in_per_second: f64,
    /// The bytes that consumers read in a second.
    pub bytes_out_per_second: f64,
    /// The records that consumers read in a second.
    pub records_out_per_second: f64,
}

/// The members and the lag of a consumer group.
#[derive(Debug, Clone, PartialEq)]
pub struct GroupActivity {
    /// The group's id.
    pub group: String,
    /// The group's state: `Empty`, `Rebalancing` or `Stable`.
    pub state: String,
    /// The number of members.
    pub members: u32,
    /// The number of records that the group has not read yet. `None` if it is not known.
    pub lag: Option<u64>,
    /// The age of the oldest unread record, by its timestamp. `None` if it is not known.
    pub lag_time: Option<Duration>,
    /// The number of records by which the lag shrinks in a second. It is negative if the lag grows. `None` if it is not
    /// known yet.
    pub catch_up_rate: Option<f64>,
    /// The time of the last commit. `None` if nothing is committed.
    pub last_commit: Option<TimestampMs>,
    /// The topics that the group reads.
    pub topics: Vec<String>,
}

/// All connections with the same client id, principal and address. Rates are those of the last 30 seconds.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ClientActivity {
    /// The client id. Empty if the client states none.
    pub client_id: String,
    /// The name and the version of the client library. Empty if the client states none.
    pub software: String,
    /// The user, as in `User:alice`. Empty if the client has not authenticated.
    pub principal: String,
    /// The IP address.
    pub address: String,
    /// The number of open connections of a Kafka client, or of produce and fetch streams of a gRPC client.
    pub connections: u32,
    /// The bytes that the client sends in a second.
    pub bytes_in_per_second: f64,
    /// The records that the client sends in a second.
    pub records_in_per_second: f64,
    /// The bytes that the client gets in a second.
    pub bytes_out_per_second: f64,
    /// The average size of the record batches that the client sends. `None` if it sends none.
    pub batch_bytes: Option<u64>,
    /// The number of errors that the client has got in the last minutes.
    pub errors: u64,
    /// The message of the newest of these errors.
    pub last_error: Option<String>,
}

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

    /// Returns the sizes and rates of all brokers, topics, groups and clients. Needs permission to describe the cluster.
    pub async fn activity(&self) -> Result<Activity, AdminError> {
        let send =
            |channel| async move { insight_client(channel).describe_activity(v1::DescribeActivityRequest {}).await };
        self.call_read_only("describe the activity of the cluster", send).await.map(Activity::from)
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

impl From<v1::DescribeActivityResponse> for Activity {
    fn from(wire: v1::DescribeActivityResponse) -> Self {
        Self {
            brokers: wire.brokers.into_iter().map(BrokerActivity::from).collect(),
            topics: wire.topics.into_iter().map(TopicActivity::from).collect(),
            groups: wire.groups.into_iter().map(GroupActivity::from).collect(),
            clients: wire.clients.into_iter().map(ClientActivity::from).collect(),
        }
    }
}

impl From<v1::BrokerActivity> for BrokerActivity {
    fn from(wire: v1::BrokerActivity) -> Self {
        Self {
            broker: BrokerId::new(wire.broker_id),
            status: broker_status_from_wire(wire.status()),
            leads: wire.leads,
            replicas: wire.replicas,
            bytes_in_per_second: wire.bytes_in_per_second,
            bytes_out_per_second: wire.bytes_out_per_second,
            produce_p99: wire.produce_p99_us.map(Duration::from_micros),
            fsync_p99: wire.fsync_p99_us.map(Duration::from_micros),
            connections: wire.connections,
            free_bytes: wire.free_bytes,
            total_bytes: wire.total_bytes,
        }
    }
}

impl From<v1::TopicActivity> for TopicActivity {
    fn from(wire: v1::TopicActivity) -> Self {
        Self {
            topic: wire.topic,
            partitions: wire.partitions,
            size_bytes: wire.size_bytes,
            bytes_in_per_second: wire.bytes_in_per_second,
            records_in_per_second: wire.records_in_per_second,
            bytes_out_per_second: wire.bytes_out_per_second,
            records_out_per_second: wire.records_out_per_second,
        }
    }
}

impl From<v1::GroupActivity> for GroupActivity {
    fn from(wire: v1::GroupActivity) -> Self {
        Self {
            group: wire.group_id,
            state: wire.state,
            members: wire.members,
            lag: wire.lag,
            lag_time: wire.lag_ms.map(Duration::from_millis),
            catch_up_rate: wire.catch_up_rate,
            last_commit: wire.last_commit_ms.map(TimestampMs::new),
            topics: wire.topics,
        }
    }
}

impl From<v1::ClientActivity> for ClientActivity {
    fn from(wire: v1::ClientActivity) -> Self {
        Self {
            client_id: wire.client_id,
            software: wire.software,
            principal: wire.principal,
            address: wire.address,
            connections: wire.connections,
            bytes_in_per_second: wire.bytes_in_per_second,
            records_in_per_second: wire.records_in_per_second,
            bytes_out_per_second: wire.bytes_out_per_second,
            batch_bytes: wire.batch_bytes,
            errors: wire.errors,
            last_error: Some(wire.last_error).filter(|error| !error.is_empty()),
        }
    }
}
