//! Delivers the records that a queue has given up on again, to that queue only.
//!
//! The dead-letter topic is read as the consumer group `GROUP.redrive`, up to the end that it has at the start. So a
//! record that fails again is not redriven in a loop. Offsets are committed only after the partitions' leaders have
//! confirmed the redrive. An interrupted redrive thus loses nothing, but the next one may repeat its last batch. The
//! leaders are asked in the order of the dead letters. So after a failure, one offset says exactly which ones are done.
//!
//! No dead letter is passed over silently. Example: the dead letters 0 to 4 are in one partition, and retention has
//! deleted the original of 2. The redrive delivers 0 and 1 again, commits offset 2, and reports that 3 and 4 wait. The
//! next one can republish the copy in 2, or skip it. A redrive also fails if dead letters were deleted before it has
//! read them.
//!
//! A queue without a dead-letter topic keeps dead records instead, for which no progress has to be stored.

mod dead_records;
mod progress;
mod report;
mod source;

pub use progress::{dead_letters_to_redrive, redrive_group};
pub use report::{MissingOriginal, MissingReason, RedriveError, RedriveReport};

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use highwater_client::{
    AdminError, Client, Compression, ConsumerConfig, ConsumerRecord, ErrorCode, IsolationLevel, Offset, PartitionId,
    ProduceError, Producer, ProducerConfig, StartAt, TopicName, TopicRef,
};
use highwater_types::share::ShareConfig;
use tokio::time::{Instant, timeout_at};

use self::progress::{Progress, Remaining, find_remaining};
use self::source::SourceTopic;
use crate::queue::{QueueError, fetch_configs};
use crate::{DeadLetter, OffsetRange, RecordContent, offset_ranges};

/// The most dead letters that are redriven between two commits.
const BATCH_RECORDS_MAX: usize = 500;
/// A poll waits this long for records. The last offsets of a partition may have none.
const POLL_WAIT: Duration = Duration::from_millis(50);

/// Says what to redrive, and what to do about originals that the log does not have any more.
#[derive(Debug, Clone)]
pub struct Redrive {
    /// The queue's id.
    pub group: String,
    /// `None`: the queue has only dead records.
    pub dead_letter_topic: Option<String>,
    /// The queue's `share.partition.max.pending.records`. A larger batch would never fit into its window.
    pub pending_max: usize,
    /// The redrive ends after this number of the queue's dead letters.
    pub records_max: u64,
    /// Produces the dead letter's copy of a missing original to the original's topic. All groups then see it.
    pub republishes: bool,
    /// Passes over a missing original that is not republished, and over dead letters that were deleted.
    pub skips_missing: bool,
    /// Changes nothing. The report then does not know of originals that compaction has removed.
    pub is_dry_run: bool,
    /// The longest wait for the end of another redrive, for the next dead letter, and for the acknowledgement of a
    /// republished one.
    pub timeout: Duration,
    /// After this time the redrive fails at the end of its current batch, or at the latest a `timeout` later.
    pub deadline: Option<Instant>,
}

/// The partition and the offset of an original.
type Place = ((TopicName, PartitionId), Offset);

fn place_of(letter: &DeadLetter<'_>) -> Place {
    ((letter.topic.clone(), letter.partition), letter.offset)
}

impl Redrive {
    /// Describes a redrive of all dead letters of a queue, which stops at a missing original.
    pub async fn of_queue(client: &Client, queue: &str, timeout: Duration) -> Result<Self, QueueError> {
        let config = ShareConfig::parse_lenient(&fetch_configs(&client.admin(), queue).await?);
        if config.drops_dead_records {
            return Err(QueueError::DropsDeadRecords(queue.to_owned()));
        }
        Ok(Self {
            group: queue.to_owned(),
            dead_letter_topic: config.dead_letter_topic.map(|topic| topic.to_string()),
            pending_max: config.pending_max,
            records_max: u64::MAX,
            republishes: false,
            skips_missing: false,
            is_dry_run: false,
            timeout,
            deadline: None,
        })
    }

    /// Redrives the dead letters, and counts them in `report`, also if it fails half way. Waits while another redrive
    /// of the queue runs.
    pub async fn run(&self, client: &Client, report: &mut RedriveReport) -> Result<(), RedriveError> {
        let admin = client.admin();
        let left = self.redrive_dead_records(&admin, &admin.describe_queue(&self.group).await?, report).await?;
        let Some(topic) = self.dead_letter_topic.as_deref() else { return Ok(()) };
        if self.is_dry_run {
            return self.redrive_all(client, topic, left, None, report).await;
        }
        let (progress, member) = Box::pin(Progress::lock(client, self, topic)).await?;
        let redriving = Box::pin(self.redrive_all(client, topic, left, Some(&progress), report));
        let result = match self.deadline {
            Some(at) => timeout_at(at + self.timeout, redriving).await.unwrap_or(Err(RedriveError::TimedOut)),
            None => redriving.await,
        };
        let closed = member.close().await;
        result.and(closed.map_err(RedriveError::from))
    }

    async fn redrive_all(
        &self,
        client: &Client,
        dead_letter_topic: &str,
        left: u64,
        progress: Option<&Progress>,
        report: &mut RedriveReport,
    ) -> Result<(), RedriveError> {
        let admin = client.admin();
        let Remaining { ranges, gaps } = find_remaining(&admin, &self.group, dead_letter_topic).await?;
        for (partition, gap) in gaps {
            if !self.skips_missing {
                let (first, last) = (gap.start.get(), gap.end.get() - 1);
                return Err(RedriveError::Gap { topic: dead_letter_topic.to_owned(), partition, first, last });
            }
            if let Some(progress) = progress {
                progress.store(&admin, partition, gap.end).await?;
            }
            report.deleted += gap.end.distance_from(gap.start);
        }
        let mut sources = BTreeMap::new();
        let partitions = admin.describe_queue(&self.group).await?;
        for of_topic in partitions.chunk_by(|one, next| one.topic == next.topic) {
            let topic = of_topic[0].topic.clone();
            let id = admin.describe_topic(topic.as_str()).await?.id;
            let ranges = offset_ranges(&admin, topic.as_str(), &[], IsolationLevel::ReadUncommitted).await?;
            let takes_copies = match admin.describe_topic_configs(topic.as_str()).await {
                Ok(configs) => {
                    !configs.iter().any(|config| config.key == "cleanup.policy" && config.value.contains("compact"))
                }
                Err(error) if self.republishes => return Err(error.into()),
                Err(_) => false,
            };
            let ends =
                of_topic.iter().flat_map(|of| of.restored_from.iter().map(|(id, end)| ((of.partition, *id), *end)));
            sources.insert(
                topic,
                SourceTopic { id, takes_copies, ranges, restored_ends: ends.collect(), epoch_ends: BTreeMap::new() },
            );
        }
        // A large original may have fitted into its topic only because it was compressed.
        let config = ProducerConfig::default()
            .compression(Compression::Zstd)
            .delivery_timeout(self.timeout)
            .request_timeout(self.timeout);
        let producer = (self.republishes && !self.is_dry_run).then(|| client.producer(config)).transpose()?;
        let mut run = RedriveRun {
            options: self,
            dead_letter_topic,
            client,
            sources,
            other_topics: BTreeMap::new(),
            deleted: BTreeSet::new(),
            producer,
            progress,
            report,
            left,
        };
        for (partition, range) in ranges.into_iter().filter(|(_, range)| !range.is_empty()) {
            Box::pin(run.redrive_partition(partition, range)).await?;
        }
        Ok(())
    }
}

struct RedriveRun<'a> {
    options: &'a Redrive,
    dead_letter_topic: &'a str,
    client: &'a Client,
    sources: BTreeMap<TopicName, SourceTopic>,
    /// The other topics that dead letters have named, and why their originals are missing.
    other_topics: BTreeMap<TopicName, MissingReason>,
    /// The originals of the current batch that their leaders have reported as missing, for example after compaction.
    deleted: BTreeSet<Place>,
    producer: Option<Producer>,
    /// `None` in a dry run.
    progress: Option<&'a Progress>,
    report: &'a mut RedriveReport,
    /// The number of the queue's dead letters that may still be read.
    left: u64,
}

impl RedriveRun<'_> {
    /// Redrives the dead letters in one partition of the dead-letter topic.
    async fn redrive_partition(&mut self, partition: PartitionId, range: OffsetRange) -> Result<(), RedriveError> {
        let Redrive { pending_max, timeout, .. } = self.options;
        let topic = self.dead_letter_topic;
        let batch_records = (pending_max / 2).clamp(1, BATCH_RECORDS_MAX);
        let config = ConsumerConfig::default().poll_records_max(batch_records);
        let mut consumer = self.client.consumer(config);
        consumer.assign([(topic, partition, StartAt::Offset(range.start))]).await?;
        // If the progress can't be stored, each further redrive would deliver the first batch again.
        self.store_progress(partition, range.start).await?;
        let mut is_stopped = false;
        let mut last_progress = Instant::now();
        while self.left > 0 && consumer.position(topic, partition).is_some_and(|at| at.offset < range.end) {
            if self.options.deadline.is_some_and(|deadline| deadline <= Instant::now()) {
                return Err(RedriveError::TimedOut);
            }
            let records = consumer.poll(POLL_WAIT).await?;
            let (letters, Some(read_to)) = self.select_letters(&records, range.end) else {
                if last_progress.elapsed() > *timeout {
                    let stall = consumer.stalled().pop();
                    let reason =
                        stall.map_or_else(|| "the broker has sent no records".to_owned(), |stall| stall.message);
                    return Err(RedriveError::Silence { topic: topic.to_owned(), partition, waited: *timeout, reason });
                }
                continue;
            };
            self.look_up_other_topics(&letters).await?;
            for letter in &letters {
                if let Some(source) = self.sources.get_mut(&letter.topic) {
                    source.look_up_epoch(self.client, letter).await?;
                }
            }
            let mut rest = &letters[..];
            if !is_stopped {
                let redriven = self.redrive_batch(&mut rest).await;
                let next = rest.first().map_or(read_to, |letter| letter.record.offset);
                self.store_progress(partition, next).await.and(redriven)?;
            }
            for letter in rest {
                is_stopped = true;
                match self.missing_reason(letter).filter(|_| !self.can_pass_missing(letter)) {
                    Some(reason) => {
                        self.report.missing += 1;
                        self.list_missing(letter, reason);
                    }
                    None => self.report.waiting += 1,
                }
            }
            last_progress = Instant::now();
        }
        Ok(())
    }

    /// Commits the offset at which the next redrive begins. Does nothing in a dry run.
    async fn store_progress(&self, partition: PartitionId, next: Offset) -> Result<(), RedriveError> {
        let Some(progress) = self.progress else { return Ok(()) };
        progress.store(&self.client.admin(), partition, next).await
    }

    /// Finds out why the description of the queue lacks topics. It also leaves out those that the user may not see.
    async fn look_up_other_topics(&mut self, letters: &[DeadLetter<'_>]) -> Result<(), AdminError> {
        for DeadLetter { topic, .. } in letters {
            if self.sources.contains_key(topic) || self.other_topics.contains_key(topic) {
                continue;
            }
            let reason = match self.client.admin().describe_topic_configs(topic.as_str()).await {
                Err(error) if error.code == ErrorCode::TopicNotAuthorized => MissingReason::TopicNotAuthorized,
                Err(error) if error.code != ErrorCode::UnknownTopic => return Err(error),
                Ok(_) | Err(_) => MissingReason::TopicNotRead,
            };
            self.other_topics.insert(topic.clone(), reason);
        }
        Ok(())
    }

    /// Returns the queue's dead letters among the records below `end`, and the offset after the last record examined.
    fn select_letters<'r>(
        &mut self,
        records: &'r [ConsumerRecord],
        end: Offset,
    ) -> (Vec<DeadLetter<'r>>, Option<Offset>) {
        let mut letters = Vec::new();
        let mut read_to = None;
        for record in records {
            if record.offset >= end || self.left == 0 {
                break;
            }
            read_to = Some(record.offset.next());
            match DeadLetter::parse(record).filter(|letter| letter.group == self.options.group) {
                Some(letter) => {
                    letters.push(letter);
                    self.left -= 1;
                }
                None => self.report.foreign += 1,
            }
        }
        (letters, read_to)
    }

    /// Handles the letters up to the first one whose original is missing and can't be passed. Leaves those that are not
    /// done in `letters`, also if it fails.
    async fn redrive_batch(&mut self, letters: &mut &[DeadLetter<'_>]) -> Result<(), RedriveError> {
        self.deleted.clear();
        // A broker can write a dead letter twice.
        let mut redriven = BTreeSet::new();
        let mut republished = BTreeSet::new();
        while let [letter, rest @ ..] = *letters {
            if !self.options.is_dry_run {
                self.ask_leader(letters, &mut redriven).await?;
            }
            if let Some(reason) = self.missing_reason(letter) {
                match self.copy_to_republish(letter).filter(|_| self.options.republishes) {
                    Some(copy) => {
                        if republished.insert((letter.topic_id, letter.leader_epoch, place_of(letter))) {
                            self.republish(letter, copy, reason).await?;
                        }
                        self.report.republished += 1;
                    }
                    None if self.can_pass_missing(letter) => self.report.skipped += 1,
                    None => break,
                }
                self.list_missing(letter, reason);
            } else {
                self.report.redriven += 1;
            }
            *letters = rest;
        }
        Ok(())
    }

    /// Redrives the first letters, as far as their originals are in one partition, and are neither missing nor in
    /// `redriven`. Adds them to that set.
    async fn ask_leader(
        &mut self,
        letters: &[DeadLetter<'_>],
        redriven: &mut BTreeSet<Place>,
    ) -> Result<(), AdminError> {
        let DeadLetter { topic, partition, .. } = &letters[0];
        let is_included = |letter: &&DeadLetter<'_>| {
            (&letter.topic, &letter.partition) == (topic, partition)
                && self.missing_reason(letter).is_none()
                && !redriven.contains(&place_of(letter))
        };
        let offsets: Vec<Offset> = letters.iter().take_while(is_included).map(|letter| letter.offset).collect();
        if offsets.is_empty() {
            return Ok(());
        }
        // The redrive can also end at a missing original because republishing it fails.
        let may_stop = !self.options.skips_missing || self.options.republishes;
        let admin = self.client.admin();
        let id = self.sources[topic].id;
        let missing = admin.redrive(&self.options.group, topic.as_str(), id, *partition, &offsets, may_stop).await?;
        let place = |offset: &Offset| ((topic.clone(), *partition), *offset);
        redriven.extend(offsets.iter().take_while(|offset| !(may_stop && missing.contains(offset))).map(place));
        self.deleted.extend(missing.iter().map(place));
        Ok(())
    }

    /// Produces a copy, and waits until it is acknowledged. Does nothing in a dry run.
    async fn republish(
        &self,
        letter: &DeadLetter<'_>,
        mut copy: RecordContent,
        reason: MissingReason,
    ) -> Result<(), ProduceError> {
        let Some(producer) = &self.producer else { return Ok(()) };
        // The original's producer may hash keys in another way. A new topic may have other partitions.
        copy.partition = (reason != MissingReason::OtherTopicId).then_some(letter.partition.get());
        producer.send(copy.into_record(&TopicRef::from(&letter.topic))).await?.await.map(drop)
    }

    /// Returns why an original is missing, as far as that is known yet.
    fn missing_reason(&self, letter: &DeadLetter<'_>) -> Option<MissingReason> {
        let Some(source) = self.sources.get(&letter.topic) else {
            return self.other_topics.get(&letter.topic).copied();
        };
        let reason = source.missing_reason(letter.topic_id, letter.partition, letter.offset);
        let reason = reason.or_else(|| source.is_truncated(letter).then_some(MissingReason::Truncated));
        reason.or_else(|| self.deleted.contains(&place_of(letter)).then_some(MissingReason::RecordDeleted))
    }

    /// Returns the copy in a dead letter, if the queue reads its topic. Otherwise, whoever may write dead letters could
    /// write to any topic with the permissions of the user who redrives.
    fn copy_to_republish(&self, letter: &DeadLetter<'_>) -> Option<RecordContent> {
        letter.copy_of_original().filter(|_| self.sources.get(&letter.topic).is_some_and(|source| source.takes_copies))
    }

    /// Returns whether the redrive goes on after this dead letter if its original is missing.
    fn can_pass_missing(&self, letter: &DeadLetter<'_>) -> bool {
        let Redrive { skips_missing, republishes, .. } = *self.options;
        self.missing_reason(letter) != Some(MissingReason::TopicNotAuthorized)
            && (skips_missing || (republishes && self.copy_to_republish(letter).is_some()))
    }

    fn list_missing(&mut self, letter: &DeadLetter<'_>, reason: MissingReason) {
        let can_be_republished = self.copy_to_republish(letter).is_some();
        self.report.list_missing(MissingOriginal {
            topic: letter.topic.to_string(),
            partition: letter.partition.get(),
            offset: letter.offset.get(),
            reason,
            can_be_republished,
        });
    }
}
