//! Follows a history while it grows, to tell when the cluster works again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use highwater_client::Client;
use tokio::time::timeout;

use super::ChaosFinding;
use super::load::{KAFKA_WRITER, Topics, until};
use crate::history::{Event, History, PartitionName, RecordId, ReportedResult, member_of};

/// The cluster may take this long to describe itself.
const DESCRIBE_MAX: Duration = Duration::from_secs(2);

pub struct Watcher<'a> {
    client: &'a Client,
    history: &'a History,
    topics: &'a Topics,
    /// The number of events that were looked at so far.
    seen: usize,
    /// When each partition acknowledged a record of a Rust client last.
    written: BTreeMap<PartitionName, Duration>,
    /// When the group began its last commit for each partition.
    committed: BTreeMap<PartitionName, Duration>,
    /// Records that were acknowledged, and that no member has read yet.
    unread: BTreeSet<RecordId>,
    /// Records that a member has read. Its writer may hear of the acknowledgement later, and another member may read a
    /// record again.
    read: BTreeSet<RecordId>,
    /// When a transaction was committed last.
    transacted: Duration,
}

impl<'a> Watcher<'a> {
    pub fn new(client: &'a Client, history: &'a History, topics: &'a Topics) -> Self {
        Self {
            client,
            history,
            topics,
            seen: 0,
            written: BTreeMap::new(),
            committed: BTreeMap::new(),
            unread: BTreeSet::new(),
            read: BTreeSet::new(),
            transacted: Duration::ZERO,
        }
    }

    fn catch_up(&mut self) {
        let new = self.history.events_from(self.seen);
        self.seen += new.len();
        for timed in new {
            match timed.event {
                Event::Acknowledged { id, partition, .. } if *partition.topic == *self.topics.events => {
                    if id.writer < KAFKA_WRITER {
                        self.written.insert(partition, timed.at);
                    }
                    if !self.read.contains(&id) {
                        self.unread.insert(id);
                    }
                }
                Event::Read { reader, id: Some(id), .. } if member_of(reader).is_some() => {
                    self.unread.remove(&id);
                    self.read.insert(id);
                }
                Event::Ended { reported: ReportedResult::Committed, .. } => self.transacted = timed.at,
                Event::Committed { partition, began, .. } => _ = self.committed.insert(partition, began),
                _ => {}
            }
        }
    }

    fn not_since(&self, times: &BTreeMap<PartitionName, Duration>, since: Duration) -> Vec<String> {
        let partitions =
            (0..self.topics.partitions).map(|partition| PartitionName::new(&self.topics.events, partition));
        partitions.filter(|tp| times.get(tp).is_none_or(|at| *at <= since)).map(|tp| tp.to_string()).collect()
    }

    /// Returns whether every partition has acknowledged a record, and a transaction was committed.
    pub fn has_load_started(&mut self) -> bool {
        self.catch_up();
        self.not_since(&self.written, Duration::ZERO).is_empty() && !self.transacted.is_zero()
    }

    /// Returns whether writes, transactions and the group have all worked after `since`, no replica is behind, and
    /// every move of replicas has ended.
    pub async fn is_whole_since(&mut self, since: Duration) -> bool {
        self.missing(since).await.is_empty()
    }

    pub async fn missing_since(&mut self, since: Duration) -> String {
        self.missing(since).await.join("; ")
    }

    /// Lists what has not worked after `since`. The cluster is asked for its state only if the history shows that
    /// everything else works.
    async fn missing(&mut self, since: Duration) -> Vec<String> {
        self.catch_up();
        let mut missing = Vec::new();
        let partitions = self.not_since(&self.written, since);
        if !partitions.is_empty() {
            missing.push(format!("no write was acknowledged by {}", partitions.join(", ")));
        }
        let partitions = self.not_since(&self.committed, since);
        if !partitions.is_empty() {
            missing.push(format!("the group has committed nothing of {}", partitions.join(", ")));
        }
        if self.transacted <= since {
            missing.push("no transaction was committed".to_owned());
        }
        if missing.is_empty() {
            match timeout(DESCRIBE_MAX, self.client.admin().describe_cluster()).await {
                Ok(Ok(cluster)) => {
                    let behind = cluster.under_replicated_partitions + cluster.offline_partitions;
                    if behind > 0 {
                        missing.push(format!("{behind} partition(s) have a replica that is not in sync, or no leader"));
                    }
                    if let Some(broker) = cluster.brokers.iter().find(|broker| broker.fenced) {
                        missing.push(format!("broker {} is fenced", broker.id));
                    }
                }
                Ok(Err(error)) => missing.push(format!("the cluster does not describe itself: {error}")),
                Err(_) => missing.push(format!("the cluster does not describe itself within {DESCRIBE_MAX:?}")),
            }
        }
        if missing.is_empty() {
            match timeout(DESCRIBE_MAX, self.client.admin().moving_partitions()).await {
                Ok(Ok(moving)) if moving.is_empty() => {}
                Ok(Ok(moving)) => missing.push(format!("{} move(s) of replicas have not ended", moving.len())),
                Ok(Err(error)) => missing.push(format!("the cluster does not list its moves: {error}")),
                Err(_) => missing.push(format!("the cluster does not list its moves within {DESCRIBE_MAX:?}")),
            }
        }
        missing
    }

    /// Waits until members have read every acknowledged record. Returns a finding if that takes longer than `within`.
    pub async fn group_reads_all(&mut self, within: Duration) -> Option<ChaosFinding> {
        let read = until(within, async || {
            self.catch_up();
            self.unread.is_empty()
        });
        if read.await.is_some() {
            return None;
        }
        let first = self.unread.first().map(ToString::to_string).unwrap_or_default();
        let what = format!(
            "{} acknowledged record(s) were read by no member within {within:?}, such as {first}",
            self.unread.len()
        );
        Some(ChaosFinding::new("P5", self.history.now(), what))
    }
}
