//! The sizes and rates of a cluster, as `highwater top` shows them.

use std::time::Duration;

use highwater_types::{BrokerId, TimestampMs};
use serde::Serialize;

use crate::{BrokerStatus, json};

/// The sizes and rates of all brokers, topics, groups and clients.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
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
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct BrokerActivity {
    /// The broker.
    pub broker: BrokerId,
    /// The broker's state.
    #[serde(rename = "state")]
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
    #[serde(rename = "produce_p99_ms", serialize_with = "json::optional_fractional_milliseconds")]
    pub produce_p99: Option<Duration>,
    /// 99 % of the fsyncs of the last minute took at most this time, on the slowest disk. `None` if there were none.
    #[serde(rename = "fsync_p99_ms", serialize_with = "json::optional_fractional_milliseconds")]
    pub fsync_p99: Option<Duration>,
    /// The number of connections of clients.
    pub connections: u64,
    /// The free space of all data directories, in bytes.
    pub free_bytes: u64,
    /// The size of the disks of all data directories, in bytes.
    pub total_bytes: u64,
}

/// The size of a topic, and its traffic.
#[derive(Debug, Clone, PartialEq, Serialize)]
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
#[derive(Debug, Clone, PartialEq, Serialize)]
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
    #[serde(rename = "lag_seconds", serialize_with = "json::optional_seconds")]
    pub lag_time: Option<Duration>,
    /// The number of records by which the lag shrinks in a second. It is negative if the lag grows. `None` if it is not
    /// known yet.
    pub catch_up_rate: Option<f64>,
    /// The time of the last commit. `None` if nothing is committed.
    #[serde(serialize_with = "json::optional_time")]
    pub last_commit: Option<TimestampMs>,
    /// The topics that the group reads.
    pub topics: Vec<String>,
}

/// All connections with the same client id, principal and address. Rates are those of the last 30 seconds.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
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
    /// The requests that the client sends in a second, including messages on gRPC streams. `None` if it is not known.
    pub requests_per_second: Option<f64>,
    /// The Kafka API or the gRPC method with the most requests, as in `Metadata`. `None` if there were none.
    pub busiest_api: Option<String>,
}
