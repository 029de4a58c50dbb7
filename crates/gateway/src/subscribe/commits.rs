//! Carries out the commits of a subscribed stream.
//!
//! The session takes each commit when it arrives, so the client gets more records at once. The commits that arrive
//! while one is at the coordinator are merged into the next one.
//!
//! **Invariants**
//! - Results are sent in the order of the requests.
//! - While a commit is unfinished, no other offsets are committed, and no partition is given up.
//! - A transaction that has failed stays unfinished. So no later commit covers its offsets without its records.

use std::collections::BTreeMap;
use std::time::Duration;

use highwater_client::{OffsetToCommit, Operation, PartitionId, TopicId};
use highwater_limits::Charge;
use highwater_proto::v1;
use highwater_security::ShareOwner;
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use crate::error::IntoError as _;
use crate::subscribe::SubscribedStream;
use crate::subscribe::hand_out::ATTEND_WAIT;
use crate::subscribe::session::PartitionKey;

/// No request is read while so many commits, or commits of so many bytes, wait for their turn.
const WAITING_MAX: usize = 1024;
const WAITING_BYTES_MAX: usize = 1 << 20;
/// The time for which further commits are collected, if the client does not wait for the result of each.
const MERGE_WAIT: Duration = Duration::from_millis(20);
/// A client keeps up with its records if it commits again within this time.
const PROMPT_COMMIT: Duration = Duration::from_millis(20);

/// Commits that are carried out as one.
#[derive(Default)]
struct MergedCommit {
    offsets: BTreeMap<(TopicId, PartitionId), OffsetToCommit>,
    /// The result of each request, provided that the offsets are committed.
    results: Vec<v1::SubscribeCommitResult>,
    output: Vec<v1::TopicRecords>,
    bytes: usize,
    /// The memory of `output`.
    charges: Vec<Charge<ShareOwner>>,
}

#[derive(Default)]
pub(super) struct CommitQueue {
    waiting: MergedCommit,
    /// The number of commits that wait, or are being carried out.
    unfinished: usize,
    last_arrival: Option<Instant>,
    /// True once the client sends no more commits.
    is_closed: bool,
}

impl SubscribedStream {
    /// Takes a commit, and queues it. Its result says if it is invalid.
    pub(super) fn queue_commit(&self, request: &v1::SubscribeCommit) {
        self.commits.send_modify(|queue| {
            let permitted = self.check_permissions(request.offsets.iter().map(|offset| offset.topic.as_str()));
            let error = permitted.and_then(|()| self.begin_commit(queue, request)).err();
            queue.add_result(request, error);
        });
    }

    /// Takes a commit with its output, and queues both. Fails, and changes nothing, unless both can take effect.
    pub(super) fn queue_transaction(
        &self,
        request: v1::SubscribeTransaction,
        charge: Option<Charge<ShareOwner>>,
    ) -> Result<(), v1::Error> {
        let bytes = request.encoded_len();
        let commit = request.commit.unwrap_or_default();
        self.check_permissions(commit.offsets.iter().map(|offset| offset.topic.as_str()))?;
        request.publish.iter().try_for_each(|output| self.caller.check_topic(Operation::Write, &output.topic))?;
        let mut queued = Ok(());
        self.commits.send_modify(|queue| {
            let is_owned = self.lock().check_transaction(&commit);
            queued = is_owned.and_then(|()| self.begin_commit(queue, &commit));
            if queued.is_ok() {
                self.transactions.enable();
                queue.add_result(&commit, None);
                queue.waiting.output.extend(request.publish);
                queue.waiting.bytes += bytes;
                queue.waiting.charges.extend(charge);
            }
        });
        queued
    }

    /// Adds the offsets of a commit to the queue. Fails if these do not cover all its records.
    fn begin_commit(&self, queue: &mut CommitQueue, request: &v1::SubscribeCommit) -> Result<(), v1::Error> {
        let image = self.client.metadata();
        let mut session = self.lock();
        let commit = session.begin_commit(request, |name| image.topic(name).map(|topic| topic.id))?;
        let now = Instant::now();
        session.note_pace(queue.last_arrival.replace(now).is_some_and(|last| now - last < PROMPT_COMMIT));
        self.client_progress.notify_one();
        let by_partition = commit.offsets.into_iter().map(|offset| ((offset.topic_id, offset.partition), offset));
        queue.waiting.offsets.extend(by_partition);
        commit.shortfall.map_or(Ok(()), Err)
    }

    /// Waits until another commit may be queued.
    pub(super) async fn wait_for_commit_room(&self) {
        self.wait_for_commits(|queue| {
            queue.waiting.results.len() < WAITING_MAX && queue.waiting.bytes < WAITING_BYTES_MAX
        })
        .await;
    }

    /// Lets [`Self::commit_in_order`] end after the commits that are queued.
    pub(super) fn close_commits(&self) {
        self.commits.send_modify(|queue| queue.is_closed = true);
    }

    pub(super) fn has_unfinished_commits(&self) -> bool {
        self.commits.borrow().unfinished > 0
    }

    async fn wait_for_commits(&self, condition: impl Fn(&CommitQueue) -> bool) {
        // This can't fail, because `self` has the sender.
        let _ = self.commits.subscribe().wait_for(condition).await;
    }

    /// Carries out the queued commits, until the client sends no more or a transaction fails.
    pub(super) async fn commit_in_order(&self, results: mpsc::Sender<v1::SubscribeCommitResult>) {
        self.closing.run_until_cancelled(self.transactions.fence_predecessor()).await;
        loop {
            let has_work = self.wait_for_commits(|queue| queue.unfinished > 0 || queue.is_closed);
            if timeout(ATTEND_WAIT, has_work).await.is_err() {
                if self.lock().has_due_offsets() {
                    self.closing.run_until_cancelled(self.commit_due_offsets()).await;
                }
                continue;
            }
            let committing = self.committing.lock().await;
            let mut merged = MergedCommit::default();
            self.commits.send_modify(|queue| merged = std::mem::take(&mut queue.waiting));
            if merged.results.is_empty() {
                return;
            }
            let is_transaction = self.transactions.is_enabled();
            let offsets: Vec<_> = merged.offsets.into_values().collect();
            let error = self.commit(&offsets, &merged.output).await.err();
            drop((committing, merged.output, merged.charges));
            if let Some(error) = error.as_ref().filter(|_| is_transaction) {
                return self.fail(error.clone());
            }
            self.commits.send_modify(|queue| queue.unfinished -= merged.results.len());
            for result in merged.results {
                // The receiver lives as long as this sender.
                let _ =
                    results.send(v1::SubscribeCommitResult { error: result.error.or(error.clone()), ..result }).await;
            }
            if !is_transaction && self.has_unfinished_commits() && !self.commits.borrow().is_closed {
                sleep(MERGE_WAIT).await;
            }
        }
    }

    /// Commits offsets that the session has returned. The caller holds `committing`.
    async fn commit(&self, offsets: &[OffsetToCommit], output: &[v1::TopicRecords]) -> Result<(), v1::Error> {
        if self.transactions.is_enabled() {
            Box::pin(self.transactions.commit(&self.committer, offsets, output)).await?;
        } else {
            self.committer.commit(offsets).await.map_err(|error| error.into_error())?;
        }
        self.lock().on_committed(offsets);
        Ok(())
    }

    /// Repeats a commit that has failed, and commits positions that have passed only markers and aborted records.
    async fn commit_due_offsets(&self) {
        let _committing = self.committing.lock().await;
        let offsets = {
            let queue = self.commits.borrow();
            if queue.unfinished == 0 { self.lock().take_due() } else { Vec::new() }
        };
        if !offsets.is_empty()
            && let Err(error) = self.commit(&offsets, &[]).await
        {
            tracing::debug!(group = self.group, error = error.message, "a commit for a gRPC client has failed");
        }
    }

    /// Finishes all commits, and then removes revoked partitions from the session.
    pub(super) async fn give_up(&self, partitions: &[PartitionKey]) {
        loop {
            self.wait_for_commits(|queue| queue.unfinished == 0).await;
            self.commit_due_offsets().await;
            let queue = self.commits.borrow();
            if queue.unfinished == 0 {
                return self.lock().remove(partitions);
            }
        }
    }
}

impl CommitQueue {
    fn add_result(&mut self, request: &v1::SubscribeCommit, error: Option<v1::Error>) {
        self.waiting.results.push(v1::SubscribeCommitResult { commit_id: request.commit_id, error });
        self.waiting.bytes += request.encoded_len();
        self.unfinished += 1;
    }
}
