//! Finds the positions at which a member begins its partitions. The search runs in the background, and has a result for
//! each partition. So a partition without a leader, or with an unstable offset, does not hold up the others.
//!
//! **Invariant**: a start that depends on the current time is committed before the partition is read. Example: a group
//! begins at the end of a partition, at offset 100, and the partition moves after 50 more records were written. Without
//! the commit, the next owner would begin at offset 150, and nobody would read these 50.
//!
//! If an attempt fails, "the end" stays that of the leader epoch in which it was made. Otherwise the member would skip
//! the records that waiting producers write as soon as the partition has a leader again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use highwater_limits::Backoff;
use highwater_types::{ErrorCode, LeaderEpoch, Offset, TopicId, TopicPartition};
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::{Instant, sleep};

use super::membership::Partitions;
use super::offsets::{self, CommitIdentity, GroupOffsets, OffsetToCommit};
use super::shared::GroupShared;
use crate::consumer::start::{self, StartPoint};
use crate::consumer::{OffsetReset, Position, StalledPartition, StartAt};
use crate::epochs::end_of_epoch;
use crate::offsets::Retries;
use crate::{AdminError, ConsumeError, TopicMetadata};

/// Start points, with the position of each.
pub(super) type FoundStarts = Vec<(StartPoint, Position)>;

/// The search for the starts of a member's partitions. It makes one attempt at a time.
pub(super) struct StartSearch {
    /// Partitions of the member whose position is not in the log. The reset policy gives them a new start.
    pub out_of_range: Partitions,
    /// The partitions whose last attempt has failed.
    pub stalls: BTreeMap<TopicPartition, StalledPartition>,
    /// The member epoch in which the attempt began, and its result. Dropping the receiver ends the attempt.
    attempt: Option<(i32, oneshot::Receiver<AttemptResult>)>,
    backoff: Backoff,
    /// The leader epoch of each partition at its first failed attempt.
    first_epochs: BTreeMap<TopicPartition, LeaderEpoch>,
}

#[derive(Default)]
struct AttemptResult {
    found: FoundStarts,
    failed: Vec<(Arc<TopicMetadata>, TopicPartition, ConsumeError)>,
}

impl Default for StartSearch {
    fn default() -> Self {
        let backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
        Self {
            out_of_range: Partitions::new(),
            stalls: BTreeMap::new(),
            attempt: None,
            backoff,
            first_epochs: BTreeMap::new(),
        }
    }
}

impl StartSearch {
    pub fn is_active(&self) -> bool {
        self.attempt.is_some() || !self.out_of_range.is_empty() || !self.stalls.is_empty()
    }

    /// Ends the reset of a partition that was given up, or has got a position from the application.
    pub fn cancel_reset(&mut self, id: TopicPartition, group: &GroupShared) {
        if self.out_of_range.remove(&id) {
            self.attempt = None;
            group.wake_poll();
        }
    }

    /// Returns the starts that a finished attempt has found, and one of its errors that a retry can't change. Otherwise
    /// makes sure that an attempt runs for the `new` partitions. Its end wakes the application's poll.
    pub fn advance(
        &mut self,
        group: &Arc<GroupShared>,
        new: &Partitions,
    ) -> Option<(FoundStarts, Option<ConsumeError>)> {
        let who = group.commit_identity();
        let wanted = new | &self.out_of_range;
        self.stalls.retain(|id, _| wanted.contains(id));
        self.first_epochs.retain(|id, _| wanted.contains(id));
        // In a later epoch, somebody else may have committed other offsets.
        self.attempt.take_if(|(epoch, _)| *epoch != who.epoch || wanted.is_empty());
        match self.attempt.as_mut().map(|(_, result)| result.try_recv()) {
            Some(Ok(mut result)) => {
                self.attempt = None;
                result.found.retain(|(start, _)| wanted.contains(&start.id()));
                result.failed.retain(|(_, id, _)| wanted.contains(id));
                return Some(self.on_result(group, result));
            }
            Some(Err(TryRecvError::Empty)) => {}
            None if wanted.is_empty() => {}
            None | Some(Err(TryRecvError::Closed)) => self.begin_attempt(group, who, wanted),
        }
        None
    }

    fn begin_attempt(&mut self, group: &Arc<GroupShared>, who: CommitIdentity, mut wanted: Partitions) {
        let topics: BTreeMap<_, _> = group.client.image().topics().map(|topic| (topic.id, Arc::clone(topic))).collect();
        // A partition that is not in this client's metadata yet is taken later.
        wanted.retain(|id| topics.get(&id.topic).is_some_and(|topic| topic.partition(id.partition).is_some()));
        if wanted.is_empty() {
            return;
        }
        let is_retry = wanted.iter().all(|id| self.stalls.contains_key(id));
        if !is_retry {
            self.backoff.reset();
        }
        let pause = is_retry.then(|| self.backoff.next(&*group.client.env.entropy));
        let (mut sender, receiver) = oneshot::channel();
        self.attempt = Some((who.epoch, receiver));
        let attempt = Attempt {
            group: Arc::clone(group),
            who,
            topics,
            out_of_range: self.out_of_range.clone(),
            first_epochs: self.first_epochs.clone(),
        };
        tokio::spawn(async move {
            if let Some(pause) = pause {
                sleep(pause).await;
            }
            let result = tokio::select! {
                biased;
                () = sender.closed() => return,
                result = Box::pin(attempt.run(Vec::from_iter(wanted))) => result,
            };
            if sender.send(result).is_ok() {
                attempt.group.wake_poll();
            }
        });
    }

    fn on_result(&mut self, group: &GroupShared, result: AttemptResult) -> (FoundStarts, Option<ConsumeError>) {
        let before = std::mem::take(&mut self.stalls);
        let mut fatal = None;
        for (topic, id, error) in result.failed {
            if let Some(partition) = topic.partition(id.partition) {
                self.first_epochs.entry(id).or_insert(partition.leader_epoch);
            }
            let since = before.get(&id).map_or_else(Instant::now, |stall| stall.since);
            let topic = topic.name.clone();
            let partition = id.partition;
            let code = error.code();
            let message = match error {
                ConsumeError::Unavailable { message, .. } => message,
                error => fatal.insert(error).to_string(),
            };
            let what = format!("find the start of {topic}-{partition}");
            group.client.rejection_log.record(since, &AdminError::new(what, code, &message));
            self.stalls.insert(id, StalledPartition { topic, partition, offset: Offset::ZERO, since, code, message });
        }
        (result.found, fatal)
    }
}

/// The inputs of one attempt to find the starts of partitions.
struct Attempt {
    group: Arc<GroupShared>,
    /// The member before the committed offsets are fetched. The coordinator rejects a commit in this epoch if another
    /// member has had the partition since, so a start never replaces that member's offset.
    who: CommitIdentity,
    topics: BTreeMap<TopicId, Arc<TopicMetadata>>,
    out_of_range: Partitions,
    first_epochs: BTreeMap<TopicPartition, LeaderEpoch>,
}

impl Attempt {
    async fn run(&self, wanted: Vec<TopicPartition>) -> AttemptResult {
        let group = &*self.group;
        let reader = CommitIdentity { group: self.who.group.clone(), ..Default::default() };
        let committed = offsets::fetch_each(&group.coordinator, reader, &wanted, true, group.request_deadline()).await;
        let mut result = AttemptResult::default();
        let mut fail = |id: TopicPartition, error| result.failed.push((Arc::clone(&self.topics[&id.topic]), id, error));
        let mut starts = Vec::new();
        for id in wanted {
            let committed = committed.as_ref().map_err(|error| self.group_error(error.code, &error.message));
            match committed.and_then(|committed| self.choose_start(id, committed)) {
                Ok(start) => starts.push(start),
                Err(error) => fail(id, error),
            }
        }
        let isolation = group.config.consumer.isolation;
        let positions = start::find_each_position(&group.client, isolation, &starts, Retries::ByCaller).await;
        let mut uncommitted = Vec::new();
        let mut new = Vec::new();
        for (start, position) in starts.into_iter().zip(positions) {
            match self.limit_to_first_epoch(&start, position).await {
                Ok(at) if matches!(start.at, StartAt::End | StartAt::Timestamp(_)) => {
                    new.push(OffsetToCommit::new(start.id(), &start.topic.name, at));
                    uncommitted.push((start, at));
                }
                Ok(at) => result.found.push((start, at)),
                Err(error) => fail(start.id(), error),
            }
        }
        if !new.is_empty() {
            match offsets::commit(&group.client, &group.coordinator, self.who.clone(), &new, group.request_deadline())
                .await
            {
                Ok(()) => result.found.extend(uncommitted),
                Err(error) => {
                    new.iter().for_each(|offset| fail(offset.id(), self.group_error(error.code, &error.message)))
                }
            }
        }
        result
    }

    /// Moves a start at the end before the records of leaders that were elected since the first attempt.
    async fn limit_to_first_epoch(
        &self,
        start: &StartPoint,
        found: Result<Position, ConsumeError>,
    ) -> Result<Position, ConsumeError> {
        let found = found?;
        match self.first_epochs.get(&start.id()) {
            Some(first) if start.at == StartAt::End && found.leader_epoch > *first => {
                let end = end_of_epoch(&self.group.client, start.topic.name.as_str(), start.id(), *first).await;
                Ok(end.map_err(|error| self.group_error(error.code, &error.message))?.unwrap_or(found))
            }
            _ => Ok(found),
        }
    }

    /// Returns where to begin: at the group's committed offset, or as the reset policy says.
    fn choose_start(&self, id: TopicPartition, found: &GroupOffsets) -> Result<StartPoint, ConsumeError> {
        if let Some(error) = found.rejected.get(&id) {
            return Err(self.group_error(error.code, &error.message));
        }
        let topic = Arc::clone(&self.topics[&id.topic]);
        let partition = id.partition;
        let is_new = !self.out_of_range.contains(&id);
        let at = match (found.committed.get(&id).filter(|_| is_new), self.group.config.offset_reset) {
            (Some(committed), _) => StartAt::Position(offsets::position(committed)),
            (None, OffsetReset::Earliest) => StartAt::Beginning,
            // A member that began at the end would miss the records that were written to a new partition before it
            // was assigned (KIP-1327).
            (None, OffsetReset::Latest) if is_new && found.unread.contains(&id) => StartAt::Beginning,
            (None, OffsetReset::Latest) => StartAt::End,
            (None, OffsetReset::ByDuration(age)) => StartAt::Timestamp(start::time_before_now(&self.group.client, age)),
            (None, OffsetReset::Error) => {
                let group = self.who.group.clone();
                let topic = topic.name.to_string();
                return Err(ConsumeError::NoOffset { group, topic, partition });
            }
        };
        Ok(StartPoint { topic, partition, at })
    }

    fn group_error(&self, code: ErrorCode, message: &str) -> ConsumeError {
        let group = self.who.group.clone();
        let message = message.to_owned();
        // After these errors, the next heartbeat changes the assignment.
        let is_outdated =
            matches!(code, ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch | ErrorCode::UnknownTopic);
        if code.is_retriable() || is_outdated {
            let what = format!("find the start of group {group:?}");
            return ConsumeError::Unavailable { what, waited: self.group.client.request_timeout, code, message };
        }
        ConsumeError::Group { group, code, message }
    }
}
