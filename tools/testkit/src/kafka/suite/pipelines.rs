//! Exactly-once pipelines: each worker reads records, writes copies of them, and commits the copies and its offsets in
//! one transaction (KIP-447). A worker that has stalled commits all the same, and the group has to fence it.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use highwater_record::Record as Consumed;
use highwater_types::Offset;
use tokio::time::Instant;

use super::App;
use super::groups::Group;
use super::readers::POLL;
use super::workload::output_of;
use crate::history::{Event, PartitionName};
use crate::kafka::consumer::OffsetReset;
use crate::kafka::group::{GroupConsumer, MemberConfig, Protocol};
use crate::kafka::producer::{Producer, Record};
use crate::workloads::Fallible;
use crate::workloads::pipeline::copies_event;

/// After the load, a worker collects this many records for a transaction, if it has such a backlog.
///
/// A transaction takes about ten round trips between brokers, and a fetch may return only three records. With one fetch
/// for each transaction, a backlog of 180 records would take 36 s at 60 ms, on a healthy cluster.
const BACKLOG_RECORDS: usize = 50;
/// A worker has no backlog if no records arrive for this time.
const BACKLOG_WAIT: Duration = Duration::from_millis(50);

impl App {
    pub(super) async fn pipeline(&self, protocol: Protocol) -> Fallible<()> {
        let group = self.new_group(protocol);
        let output = output_of(&self.name);
        self.history().record(copies_event(&self.name, &self.name, &output));
        let workers = join_all([1, 2].map(|slot| self.run_workers(&group, slot)));
        let mut reader = self.reader(&output, OffsetReset::Earliest, true);
        tokio::join!(biased; workers, self.follow(&mut reader, false), self.feed(&group)).2?;
        let observer = self.observer();
        let stable = || async {
            self.fetch_offsets(&observer, self.history().now()).await.ok_or("there is no stable response".into())
        };
        let offsets = self.admin().retry(&format!("fetch the offsets of group {}", self.name), stable).await?;
        for partition in self.partitions() {
            self.history().record(Event::GroupIsAt {
                group: Arc::clone(&self.name),
                partition: PartitionName::new(&self.name, partition.unsigned_abs()),
                offset: Offset::new(offsets.get(&partition).map_or(0, |at| at.offset)),
            });
        }
        self.read_whole(&self.name, false).await?;
        self.read_whole(&output, true).await
    }

    /// Runs one worker after the other with the transactional id of `slot`, until the group is done.
    async fn run_workers(&self, group: &Group, slot: u32) {
        let id = format!("{}-{slot}", self.name);
        while !group.is_done() {
            let config = MemberConfig { commits_on_revoke: false, ..self.member_config(group) };
            let Some(producer) = self.transactional_producer(config.consumer.flavor, &id).await else { continue };
            let mut member = self.member(self.number(), config);
            let end = Instant::now() + self.millis(10_000..40_000);
            while self.lives_on(group, end) && producer.error().is_none() {
                let mut records = member.poll(POLL).await;
                if records.is_empty() {
                    continue;
                }
                if self.is_stopping() {
                    member.extend_poll(&mut records, BACKLOG_RECORDS, BACKLOG_WAIT).await;
                }
                if !self.copy(group, &producer, &member, records).await {
                    member.rewind();
                }
                self.pause(self.pace()).await;
            }
            producer.record_fatal_error(self.history(), &id, &output_of(&self.name));
            self.end_member(member).await;
        }
    }

    /// Copies the records in one transaction. Returns whether it was committed.
    async fn copy(
        &self,
        group: &Group,
        producer: &Producer,
        member: &GroupConsumer,
        records: Vec<(i32, Consumed)>,
    ) -> bool {
        let stalls_within = self.one_in(4);
        if !stalls_within {
            self.stall_if_due(group).await;
        }
        if producer.begin().is_err() {
            return false;
        }
        let output = output_of(&self.name);
        for (partition, Consumed { key, value, .. }) in records {
            let partition = PartitionName::new(&output, partition.unsigned_abs());
            producer.send(Record { partition, key, value, headers: Vec::new() });
        }
        if stalls_within {
            self.stall_if_due(group).await;
        }
        let offsets = member.uncommitted();
        let identity = member.group_metadata();
        // With a negative generation the commit is not that of a member, and no broker would fence it.
        if identity.generation < 0 || self.one_in(15) {
            producer.end(false).await;
            return false;
        }
        let sent = self.send_offsets(producer, member.record_commit(&offsets), &offsets, identity).await;
        self.end_with_offsets(producer, sent, true).await
    }
}
