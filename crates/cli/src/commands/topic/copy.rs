//! `highwater topic copy`: copies the records of a topic to another one of the same cluster.
//!
//! **Invariant**: each record is copied once, however often the command is interrupted. A transaction stores some
//! records, and commits their offsets for a group. A new run has the same transactional id, so it fences an earlier one
//! before it reads those offsets.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use highwater_client::{
    BoundedRead, Client, Compression, Consumer, ConsumerConfig, ConsumerRecord, GroupMetadata, IsolationLevel,
    LeaderEpoch, NewTopic, OffsetToCommit, PartitionId, PartitionProgress, Position, ProducerConfig, ProducerRecord,
    StartAt, TopicMetadata, TopicRef, TransactionalConfig, TransactionalProducer,
};
use highwater_record_tools::{RecordContent, offset_ranges, partition_in_copy};
use highwater_server::EndSignal;
use highwater_types::MemberEpoch;
use tokio::time::Instant;

use crate::args::ConnectArgs;
use crate::completion;
use crate::failure::{Failure, Outcome};
use crate::output::{format_thousands, print_line};
use crate::progress::Status;

/// The time after which a transaction is committed.
const TRANSACTION_TIME: Duration = Duration::from_secs(1);
const POLL_WAIT: Duration = Duration::from_millis(200);

/// Copy the records of a topic to another topic, with their keys, headers and timestamps.
///
/// Copies the committed records that the topic has when the command starts, each exactly once. Run the command again to
/// resume after an interruption, or to copy the records that have arrived since. Records keep their partition if both
/// topics have as many; otherwise the key chooses it. To copy from another cluster, use `highwater mirror`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  highwater topic copy orders orders-backup
  highwater topic copy orders orders-v2 --partitions 24")]
pub struct CopyTopic {
    /// The topic to read.
    #[arg(add = completion::topics())]
    source: String,
    /// The topic to write. If it does not exist, it is created with the source's configs.
    #[arg(add = completion::topics())]
    destination: String,
    /// Partition count of a new destination. [default: that of the source]
    #[arg(long, short = 'p', value_parser = clap::value_parser!(u32).range(1..), value_name = "COUNT")]
    partitions: Option<u32>,
    /// Begin although the destination has records that this command has not copied from the source.
    #[arg(long)]
    append: bool,
    /// Compression codec: none, gzip, snappy, lz4 or zstd.
    #[arg(long, short = 'z', default_value = "zstd", value_name = "CODEC")]
    compression: Compression,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// A run of the command.
struct Copier {
    source: TopicMetadata,
    destination: TopicMetadata,
    /// The group that has the progress. It has no members.
    group: GroupMetadata,
    consumer: Consumer,
    bounds: BoundedRead,
    copied: u64,
}

impl CopyTopic {
    pub async fn run(self) -> Outcome {
        if self.source == self.destination {
            return Err(Failure::usage("the destination must be another topic than the source"));
        }
        let mut end = EndSignal::new()?;
        let interrupted = || Failure::failed("interrupted by a signal");
        let (mut copier, mut producer) = tokio::select! {
            biased;
            () = end.wait() => return Err(interrupted()),
            begun = self.begin() => begun?,
        };
        let copied = tokio::select! {
            biased;
            () = end.wait() => Err(interrupted()),
            copied = copier.copy_all(&mut producer) => copied,
        };
        // This aborts an open transaction, for which readers of the destination would wait. If it fails, the
        // transaction's timeout does that.
        tokio::select! {
            () = end.wait() => {}
            _ = producer.close() => {}
        }
        copied
            .map_err(|failure| failure.with_note("once the cause is removed, run the same command again to resume"))?;
        print_line(format!(
            "{} record(s) copied from {} to {}; the group {} has the progress",
            format_thousands(copier.copied),
            self.source,
            self.destination,
            copier.group.group_id
        ))
    }

    async fn begin(&self) -> Outcome<(Copier, TransactionalProducer)> {
        let client = self.connect.connect().await?;
        let source = client.admin().describe_topic(&self.source).await?;
        let destination = self.find_or_create_destination(&client, &source).await?;
        // With the id in its name, the group says nothing about a later topic with the destination's name.
        let name = format!("highwater-copy.{:.100}.{}", self.source, destination.id);
        let records = ProducerConfig::default().compression(self.compression).delivery_timeout(self.connect.timeout);
        let producer = client.transactional_producer(TransactionalConfig::new(&name).producer(records)).await?;
        let starts = self.find_starts(&client, &name).await?;
        let mut consumer = client.consumer(ConsumerConfig::default().isolation(IsolationLevel::ReadCommitted));
        consumer.resume_topic(&self.source, &starts).await?;
        let bounds = BoundedRead::begin(&consumer).await?;
        let group = GroupMetadata {
            group_id: name,
            member_id: String::new(),
            member_epoch: MemberEpoch::new(-1),
            instance_id: None,
        };
        Ok((Copier { source, destination, group, consumer, bounds, copied: 0 }, producer))
    }

    async fn find_or_create_destination(&self, client: &Client, source: &TopicMetadata) -> Outcome<TopicMetadata> {
        const TIMESTAMP_TYPE: &str = "message.timestamp.type";
        let name = &self.destination;
        let Some(existing) = client.metadata().topic(name).cloned() else {
            let partitions = self.partitions.unwrap_or(source.partitions.len() as u32);
            let own = source
                .configs
                .iter()
                .filter(|(key, _)| !source.defaulted_configs.contains(key) && *key != TIMESTAMP_TYPE);
            let topic = NewTopic::new(name, partitions, source.replication_factor() as u32);
            let topic = own.fold(topic, |topic, (key, value)| topic.config(key, value));
            let has_type = source.configs.contains_key(TIMESTAMP_TYPE);
            return Ok(client
                .admin()
                .create_topic(if has_type { topic.config(TIMESTAMP_TYPE, "CreateTime") } else { topic })
                .await?);
        };
        if self.partitions.is_some_and(|count| count as usize != existing.partitions.len()) {
            return Err(Failure::failed(format!(
                "topic {name} exists with {} partition(s); leave out --partitions",
                existing.partitions.len()
            )));
        }
        if existing.configs.get(TIMESTAMP_TYPE).is_some_and(|kind| kind == "LogAppendTime") {
            return Err(Failure::failed(format!(
                "topic {name} would replace the timestamps; set {TIMESTAMP_TYPE}=CreateTime while you copy"
            )));
        }
        Ok(TopicMetadata::clone(&existing))
    }

    /// Returns the positions at which earlier runs have stopped.
    async fn find_starts(&self, client: &Client, group: &str) -> Outcome<BTreeMap<PartitionId, StartAt>> {
        let admin = client.admin();
        // The last transaction of an earlier run may be committed, and not applied to the group yet. Each transaction
        // has an offset for every partition, so this waits for it.
        admin.stable_group_offset(group, &self.source, PartitionId::new(0)).await?;
        let mut committed = admin.group_offsets(group).await?;
        committed.retain(|offset| offset.topic.as_str() == self.source);
        let ranges = offset_ranges(&admin, &self.source, &[], IsolationLevel::ReadUncommitted).await?;
        for offset in &committed {
            let (topic, partition, next) = (&self.source, offset.partition, offset.position.offset);
            if let Some(range) = ranges.get(&partition).filter(|range| next < range.start) {
                return Err(Failure::failed(format!(
                    "the offsets {next} to {} of {topic}/{partition} were deleted before they were copied; to go on \
                     without them, run `highwater group reset-offsets {group} {topic} --partition {partition} --to \
                     earliest`",
                    range.start.plus(-1)
                )));
            }
        }
        let starts: BTreeMap<_, _> =
            committed.into_iter().map(|offset| (offset.partition, offset.position.into())).collect();
        if starts.is_empty() && !self.append && self.has_records(client).await? {
            return Err(Failure::failed(format!(
                "topic {} has records, and no copy from {} is known to have written them; pass --append to add all \
                 records of the source",
                self.destination, self.source
            )));
        }
        Ok(starts)
    }

    /// Returns whether the destination has a committed record. Those of an aborted first transaction do not count.
    async fn has_records(&self, client: &Client) -> Outcome<bool> {
        let mut consumer = client.consumer(ConsumerConfig::default().isolation(IsolationLevel::ReadCommitted));
        consumer.assign_topic(&self.destination, StartAt::Beginning).await?;
        let mut bounds = BoundedRead::begin(&consumer).await?;
        while !bounds.is_finished(&consumer).await? {
            if !consumer.poll(POLL_WAIT).await?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl Copier {
    async fn copy_all(&mut self, producer: &mut TransactionalProducer) -> Outcome {
        let (mut status, topic) = (Status::new(), TopicRef::from(self.destination.name.as_str()));
        // The position in each partition that has had a record beyond its end.
        let mut ends = BTreeMap::new();
        while !self.bounds.is_finished(&self.consumer).await? {
            let (transaction, began, mut sent) = (producer.begin().await?, Instant::now(), 0);
            while began.elapsed() < TRANSACTION_TIME && !self.bounds.is_finished(&self.consumer).await? {
                for record in self.consumer.poll(POLL_WAIT).await? {
                    if self.bounds.includes(&record) {
                        // The commit waits for the records, and reports their failures.
                        drop(transaction.send(self.to_copy(&record, &topic)).await?);
                        sent += 1;
                    } else {
                        ends.entry(record.partition)
                            .or_insert(Position { offset: record.offset, leader_epoch: LeaderEpoch::NONE });
                    }
                }
                status.set(|| format!("{} record(s) copied", format_thousands(self.copied + sent)));
            }
            transaction.send_offsets(&self.offsets(&ends), &self.group).await?;
            transaction.commit().await?;
            self.copied += sent;
        }
        Ok(())
    }

    fn to_copy(&self, record: &ConsumerRecord, topic: &TopicRef) -> ProducerRecord {
        let [count, copy_count] = [&self.source, &self.destination].map(|topic| topic.partitions.len());
        let partition = partition_in_copy(record.partition.get(), record.key.is_some(), count, copy_count);
        let timestamp = Some(record.timestamp).filter(|timestamp| timestamp.get() >= 0);
        RecordContent { partition, timestamp, ..RecordContent::copy_of(record) }.into_record(topic)
    }

    /// Returns the position behind the copied records of each partition.
    fn offsets(&self, ends: &BTreeMap<PartitionId, Position>) -> Vec<OffsetToCommit> {
        let offset = |progress: PartitionProgress| OffsetToCommit {
            topic: progress.topic.to_string(),
            topic_id: progress.id.topic,
            partition: progress.id.partition,
            position: ends.get(&progress.id.partition).copied().unwrap_or(progress.position),
            metadata: String::new(),
        };
        self.consumer.progress().into_iter().map(offset).collect()
    }
}
