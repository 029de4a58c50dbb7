//! Writes the dead letters of a share-partition (KIP-1191).
//!
//! A record is finished only after its dead letter is committed. A failed write is retried forever, so a dead letter
//! can arrive twice, and is never dropped (Q6). A record that does not fit into a dead letter stays unfinished, so that
//! retention keeps it, and the letters behind it are written.
//!
//! Dead letters are written for their owner, who has set the dead-letter topic. They wait while the owner lacks `Read`
//! on the original's topic or `Write` on the dead-letter topic, and count against the owner's `producer_byte_rate`.
//! They also count against that of the client who has rejected the record, or has released it for the last time.

use std::collections::BTreeSet;
use std::ops::{ControlFlow, RangeInclusive};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use highwater_coordination::share::{DeadLetter, DeadReason};
use highwater_limits::Backoff;
use highwater_metadata::{ClusterImage, TopicState};
use highwater_record::{Batch, BatchBuilder, BatchError, Compression, Record};
use highwater_replica::partition::PartitionError;
use highwater_security::{ClientIdentity, Operation, QuotaKey, ResourceType};
use highwater_types::mutation::{self, Mutation};
use highwater_types::share::{
    COPIED_BY_KEY, COPY_RECORD_KEY, DEAD_LETTER_OWNER_KEY, DEAD_LETTER_TOPIC_KEY, DELIVER_AT_HEADER, dead_letter,
};
use highwater_types::{
    ACCEPTS_DEAD_LETTERS_KEY, ErrorCode, IsolationLevel, Offset, PartitionId, RequestError, TopicPartition,
};

use super::batches::Span;
use super::led::{LedSharePartition, Loaded, unloaded};
use crate::access::Caller;

const RETRY_FIRST: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_secs(1);
/// The most dead letters in one write, and the size from which it takes no more.
const LETTERS_MAX: usize = 500;
const WRITE_BYTES: usize = 1 << 20;
/// The room in a dead letter for the headers that describe it.
const ADDED_HEADERS_MAX: usize = 16;

/// The outcome of one write: the records whose dead letters are committed, and those that do not fit into one.
#[derive(Default)]
struct Attempt {
    committed: Vec<Offset>,
    oversized: Vec<Offset>,
}

impl LedSharePartition {
    pub(super) async fn write_dead_letters(&self) -> ! {
        let mut pause = Backoff::with_half_jitter(RETRY_FIRST, RETRY_MAX);
        // The records that do not fit into a dead letter of `limit` bytes.
        let (mut oversized, mut limit) = (BTreeSet::<Offset>::new(), None);
        loop {
            let current_limit = self.copy_bytes_max();
            if std::mem::replace(&mut limit, current_limit) != current_limit {
                oversized.clear();
            }
            let due = self.update(|loaded| {
                let is_untried = |letter: &DeadLetter| !oversized.contains(&letter.offset);
                let due: Vec<_> = loaded.queue.dead_letters().filter(is_untried).take(LETTERS_MAX).collect();
                if due.is_empty() {
                    loaded.dead_letter_error = loaded.queue.dead_letters().next().map(describe_oversized);
                    oversized = loaded.queue.dead_letters().map(|letter| letter.offset).collect();
                }
                due
            });
            let Some(due) = due.filter(|due| !due.is_empty()) else {
                if oversized.is_empty() {
                    self.dead_letters_due.notified().await;
                } else {
                    // Nothing tells this task that the dead-letter topic's limit has changed.
                    tokio::time::sleep(RETRY_MAX).await;
                }
                continue;
            };
            let (attempt, error) = match Box::pin(self.write(&due)).await {
                Ok(attempt) => (attempt, None),
                Err(_) if mutation::is_on(Mutation::FinishedBeforeDeadLetter) => {
                    (Attempt { committed: due.iter().map(|letter| letter.offset).collect(), oversized: vec![] }, None)
                }
                Err(error) => (Attempt::default(), Some(error.message)),
            };
            oversized.extend(&attempt.oversized);
            self.update(|loaded| {
                for offset in &attempt.committed {
                    loaded.queue.on_dead_letter_written(*offset);
                    loaded.dead_letter_causes.remove(offset);
                }
                // Retention can end a dead letter, too.
                let first = loaded.queue.unwritten_dead_letters(Offset::ZERO..=Offset::MAX).next();
                loaded.dead_letter_causes = loaded.dead_letter_causes.split_off(&first.unwrap_or(Offset::MAX));
                loaded.dead_letter_error.clone_from(&error);
            });
            let Some(error) = error else {
                pause.reset();
                continue;
            };
            if let Some(held_back) = self.shares.warnings.admit() {
                let group = &self.group;
                let partition = self.partition.tp();
                tracing::warn!(%group, %partition, error, held_back, "a queue can't write its dead letters; retrying");
            }
            tokio::time::sleep(pause.next(&*self.shares.entropy)).await;
        }
    }

    /// Notes that `caller` has caused the dead letters at these offsets, if it has a quota.
    pub(super) fn note_cause(
        &self,
        loaded: &mut Loaded,
        caller: &Caller,
        ranges: impl IntoIterator<Item = RangeInclusive<Offset>>,
    ) {
        if self.shares.quotas.client(caller, "").is_some() {
            let mut cause = None;
            for offset in ranges.into_iter().flat_map(|range| loaded.queue.unwritten_dead_letters(range)) {
                let cause = cause.get_or_insert_with(|| Arc::new(caller.clone()));
                loaded.dead_letter_causes.insert(offset, Arc::clone(cause));
            }
        }
    }

    /// Returns the largest size of a dead letter with a copy. `None`: the queue writes no copies.
    fn copy_bytes_max(&self) -> Option<u32> {
        let config = self.config();
        let name = config.dead_letter_topic.filter(|_| config.copies_dead_letters)?;
        Some(self.shares.partitions().image().topic_by_name(name.as_str())?.config().max_message_bytes)
    }

    /// Writes the first of the `letters`, and returns once they are committed. Writes none after a wait for a quota.
    async fn write(&self, letters: &[DeadLetter]) -> Result<Attempt, RequestError> {
        let config = self.config();
        let image = self.shares.partitions().image();
        let tp = self.partition.tp();
        let failed = |why: String| RequestError::new(ErrorCode::InvalidConfig, why);
        let name = config.dead_letter_topic.ok_or_else(|| failed("the group has no dead-letter topic".to_owned()))?;
        let target = image.topic_by_name(name.as_str());
        let target = target.ok_or_else(|| failed(format!("the dead-letter topic {name} does not exist: create it")))?;
        let target_config = target.config();
        if !target_config.accepts_dead_letters {
            return Err(failed(format!(
                "the topic {name} does not accept dead letters: set {ACCEPTS_DEAD_LETTERS_KEY}=true on it"
            )));
        }
        if target_config.cleanup_policy.compacts() {
            return Err(failed(format!(
                "the topic {name} is compacted, so it would lose dead letters: set cleanup.policy=delete on it"
            )));
        }
        let source = image.topic(tp.topic).ok_or_else(|| failed("the topic was deleted".to_owned()))?;
        let owner = self.authorize_owner(&image, source, target)?;
        let cause_of = |loaded: &Loaded, letter: &DeadLetter| {
            let is_other = |cause: &&Arc<Caller>| owner.as_ref().is_none_or(|owner| owner.principal != cause.principal);
            loaded.dead_letter_causes.get(&letter.offset).filter(is_other).cloned()
        };
        let causes: Vec<Option<Arc<Caller>>> = self
            .update(|loaded| letters.iter().map(|letter| cause_of(loaded, letter)).collect())
            .ok_or_else(unloaded)?;
        // The letters of a client that has used up its quota wait, and those behind them do not.
        let waits: Vec<Duration> = causes.iter().map(|cause| self.charge(cause.as_deref(), 0)).collect();
        let wait = self.charge(owner.as_ref(), 0).max(waits.iter().copied().min().unwrap_or_default());
        let due = letters.iter().zip(causes).zip(waits).filter(|(_, wait)| wait.is_zero()).map(|(due, _)| due);
        let (letters, causes): (Vec<&DeadLetter>, Vec<_>) = due.unzip();
        if !wait.is_zero() {
            tokio::time::sleep(wait.min(RETRY_MAX)).await;
            return Ok(Attempt::default());
        }
        let bytes_max = target_config.max_message_bytes as usize;
        // One batch for each letter, so that none is too large because of the others.
        let mut batches = Vec::new();
        let mut attempt = Attempt::default();
        let mut invalid = None;
        let mut charges = Vec::new();
        let mut add = |original: Option<Record>| {
            let index = attempt.committed.len() + attempt.oversized.len();
            let letter = letters[index];
            match self.encode_within(bytes_max, source, letter, original.as_ref()) {
                Ok(Some(batch)) => {
                    charges.push((causes[index].as_deref(), batch.len()));
                    batches.extend_from_slice(&batch);
                    attempt.committed.push(letter.offset);
                }
                Ok(None) => attempt.oversized.push(letter.offset),
                Err(error) => {
                    invalid = Some(error);
                    return ControlFlow::Break(());
                }
            }
            if batches.len() < WRITE_BYTES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        let read = if config.copies_dead_letters {
            let limit_bytes = self.shares.limits.decompressed_bytes_max;
            let offsets = letters.iter().map(|letter| letter.offset);
            let add_copy = |offset, span: Option<&Span>| {
                let cut = span.and_then(|span| Some(span.batch.as_ref()?.cut(&[offset])));
                add(cut.and_then(|cut| Batch::from_bytes(cut).ok()?.records(limit_bytes).ok()?.next()?.ok()))
            };
            self.read_each(offsets, IsolationLevel::ReadUncommitted, add_copy).await
        } else {
            let _ = letters.iter().try_for_each(|_| add(None));
            Ok(())
        };
        let read = read.and(invalid.map_or(Ok(()), |error| Err(PartitionError::Batch(error))));
        read.map_err(|error| self.shares.partition_error(&error))?;
        if batches.is_empty() {
            return Ok(attempt);
        }
        let partition = PartitionId::new(tp.partition.get() % target.partitions.len().max(1) as u32);
        self.charge(owner.as_ref(), batches.len());
        let appended = self.append_dead_letters(TopicPartition::new(target.id, partition), batches.into()).await;
        appended
            .map_err(|error| RequestError { message: format!("{name}/{partition}: {}", error.message), ..error })?;
        charges.into_iter().for_each(|(cause, bytes)| _ = self.charge(cause, bytes));
        Ok(attempt)
    }

    /// Returns the owner of the dead letters, if they have one. Fails if the owner may not copy from `source` to
    /// `target`.
    fn authorize_owner(
        &self,
        image: &ClusterImage,
        source: &TopicState,
        target: &TopicState,
    ) -> Result<Option<Caller>, RequestError> {
        let configs = image.group_configs.of_group(&self.group);
        let rejected = |why: String| {
            let remedy = format!("set {DEAD_LETTER_TOPIC_KEY} again, as a user who may read {}", source.name);
            RequestError::new(ErrorCode::TopicNotAuthorized, format!("{why}; {remedy}"))
        };
        if let Some(mirror) = configs.get(COPIED_BY_KEY).filter(|_| source.mirror.is_none()) {
            return Err(rejected(format!("the source of mirror {mirror} has set the dead-letter topic")));
        }
        let Some(owner) = configs.get(DEAD_LETTER_OWNER_KEY) else { return Ok(None) };
        let owner = Caller::local().acting_for(ClientIdentity::parse(owner));
        for (operation, topic) in [(Operation::Read, &source.name), (Operation::Write, &target.name)] {
            if !self.shares.access().allows(&owner, operation, ResourceType::Topic, topic.as_str()) {
                let user = &owner.principal;
                return Err(rejected(format!("{user} has set the dead-letter topic, and may not {operation} {topic}")));
            }
        }
        Ok(Some(owner))
    }

    /// Charges a client for `bytes` of dead letters, and returns how long the next ones have to wait.
    fn charge(&self, payer: Option<&Caller>, bytes: usize) -> Duration {
        let client = payer.and_then(|payer| self.shares.quotas.client(payer, ""));
        client
            .map_or(Duration::ZERO, |client| client.charge(QuotaKey::ProducerByteRate, bytes, self.shares.clock.now()))
    }

    /// Returns the batch of one dead letter. `None`: a copy of the `original` has too many headers, or more than
    /// `bytes_max` even when it is compressed. The worker's reason is left out if only that does not fit.
    fn encode_within(
        &self,
        bytes_max: usize,
        source: &TopicState,
        letter: &DeadLetter,
        original: Option<&Record>,
    ) -> Result<Option<Bytes>, BatchError> {
        if original
            .is_some_and(|record| record.headers.len() + ADDED_HEADERS_MAX > highwater_record::HEADERS_MAX as usize)
        {
            return Ok(None);
        }
        for compression in [Compression::None, Compression::Zstd] {
            match self.encode(source, letter, original, compression) {
                Ok(batch) if batch.len() <= bytes_max => return Ok(Some(batch)),
                // Without a copy and a reason, nothing can be left out. The append reports the size.
                smallest if original.is_none() && letter.failure.is_none() => return smallest.map(Some),
                _ => {}
            }
        }
        if letter.failure.is_none() {
            return Ok(None);
        }
        self.encode_within(bytes_max, source, &DeadLetter { failure: None, ..letter.clone() }, original)
    }

    fn encode(
        &self,
        source: &TopicState,
        letter: &DeadLetter,
        original: Option<&Record>,
        compression: Compression,
    ) -> Result<Bytes, BatchError> {
        let message = match letter.reason {
            DeadReason::Rejected => "a worker or an operator has rejected the record",
            DeadReason::Exhausted => "the record has reached share.delivery.count.limit",
        };
        let epoch = self.partition.epochs_as_leader(self.epoch).ok().and_then(|epochs| epochs.epoch_at(letter.offset));
        let mut added = vec![
            (dead_letter::TOPIC, source.name.to_string()),
            (dead_letter::PARTITION, self.partition.tp().partition.to_string()),
            (dead_letter::OFFSET, letter.offset.to_string()),
            (dead_letter::GROUP, self.group.to_string()),
            (dead_letter::DELIVERY_COUNT, letter.delivery_count.to_string()),
            (dead_letter::MESSAGE, message.to_owned()),
            (dead_letter::TOPIC_ID, source.id.to_string()),
            (dead_letter::LEADER_EPOCH, epoch.map_or(-1, |epoch| epoch.get()).to_string()),
        ];
        added.extend(original.map(|_| (dead_letter::IS_COPY, true.to_string())));
        added.extend(letter.failure.as_ref().map(|reason| (dead_letter::FAILURE_REASON, reason.as_str().to_owned())));
        // A producer could otherwise make a redrive deliver another record than its own, or speak for the worker.
        let is_reserved = |name: &[u8]| {
            let ours = added.iter().map(|(ours, _)| *ours);
            ours.chain([DELIVER_AT_HEADER, dead_letter::FAILURE_REASON]).any(|reserved| reserved.as_bytes() == name)
        };
        let copied = original.into_iter().flat_map(|original| &original.headers);
        let copied =
            copied.filter(|header| !is_reserved(&header.name)).map(|header| (&*header.name, header.value.as_deref()));
        let headers = copied.chain(added.iter().map(|(name, value)| (name.as_bytes(), Some(value.as_bytes()))));
        let (key, value) =
            original.map_or((None, None), |original| (original.key.as_deref(), original.value.as_deref()));
        let mut builder = BatchBuilder::new(compression, None);
        builder.append_with(self.now().wall, key, value, headers)?;
        builder.build()
    }
}

fn describe_oversized(letter: DeadLetter) -> String {
    format!(
        "the record at offset {} does not fit into a dead letter: raise max.message.bytes of the dead-letter topic, or \
         set {COPY_RECORD_KEY}=false",
        letter.offset
    )
}
