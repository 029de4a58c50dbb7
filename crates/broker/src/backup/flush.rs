//! Uploads all committed records on request. The client carries the state of a flush from call to call, so the flush
//! survives a change of leaders, and of the broker that it asks.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use highwater_metadata::{ClusterImage, TopicState};
use highwater_proto::internal::PendingUploads;
use highwater_proto::internal::uploads_client::UploadsClient;
use highwater_replica::partition::Partition;
use highwater_types::backup::{FlushProgress, PendingUpload};
use highwater_types::{
    BrokerId, ErrorCode, IsolationLevel, LeaderEpoch, Offset, OffsetAt, RequestError, is_internal_topic,
};
use tokio::time::{Instant, sleep};

use super::calls::call;
use super::clones::LaterCatalogs;
use super::{BackupContext, BackupRequests, BackupTask};
use crate::access::Caller;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const OPEN_TRANSACTION: &str = "the upload waits for an open transaction";

impl BackupRequests {
    /// Begins a flush of `topics`, or of all if there are none. With `pending` uploads, continues their flush instead.
    pub async fn flush(
        &self,
        caller: &Caller,
        topics: &[String],
        pending: Vec<PendingUpload>,
    ) -> Result<FlushProgress, RequestError> {
        let context = self.authorize(caller).await?;
        context.check_may_write()?;
        let image = context.link.image();
        let is_first = pending.is_empty();
        let (pending, skipped_topics) =
            if is_first { select_partitions(&image, topics)? } else { (pending, Vec::new()) };
        let partitions = pending.len() as u32;
        let pending = context.continue_flush(pending).await?;
        // The first catalog saves the offsets of groups even if an upload never completes.
        if is_first || pending.is_empty() {
            context.write_catalog(LaterCatalogs::Foreign).await?;
        }
        Ok(FlushProgress { pending, partitions, skipped_topics })
    }

    /// Makes the uploads of partitions that this broker leads due. Returns those that are not complete.
    pub async fn flush_as_leader(&self, uploads: Vec<PendingUpload>) -> Result<Vec<PendingUpload>, RequestError> {
        let context = self.context()?;
        context.check_may_write()?;
        let mut pending = Vec::new();
        for mut upload in uploads {
            let result = context.flush_partition(&mut upload).await;
            pending.extend((result != Ok(true)).then(|| PendingUpload { problem: result.err(), ..upload }));
        }
        Ok(pending)
    }
}

/// Returns the partitions to flush, and the topics that are left out.
fn select_partitions(
    image: &ClusterImage,
    names: &[String],
) -> Result<(Vec<PendingUpload>, Vec<String>), RequestError> {
    if let Some(unknown) = names.iter().find(|name| image.topic_by_name(name).is_none()) {
        return Err(RequestError::new(ErrorCode::UnknownTopic, format!("unknown topic {unknown:?}")));
    }
    let is_wanted = |topic: &TopicState| match names {
        [] => !is_internal_topic(topic.name.as_str()),
        names => names.iter().any(|name| name == topic.name.as_str()),
    };
    let mut uploads = Vec::new();
    let mut skipped = Vec::new();
    for topic in image.topics.values().filter(|topic| is_wanted(topic)) {
        let name = topic.name.to_string();
        if topic.config().tier.uses_bucket() {
            let upload = |(partition, _)| PendingUpload { topic: name.clone(), partition, end: None, problem: None };
            uploads.extend(topic.iter().map(upload));
        } else if names.is_empty() {
            skipped.push(name);
        } else {
            let message = format!("topic {name} has neither remote.storage.enable=true nor backup.enable=true");
            return Err(RequestError::invalid(message));
        }
    }
    skipped.sort();
    Ok((uploads, skipped))
}

impl BackupContext {
    /// Flushes the topics `names`, at least one, and waits for their uploads.
    pub(super) async fn flush_within(
        &self,
        image: &ClusterImage,
        names: &[String],
        timeout: Duration,
    ) -> Result<(), RequestError> {
        let deadline = Instant::now() + timeout;
        let mut pending = select_partitions(image, names)?.0;
        loop {
            pending = self.continue_flush(pending).await?;
            let Some(PendingUpload { topic, problem, .. }) = pending.first() else { return Ok(()) };
            if Instant::now() >= deadline {
                let why = problem.as_deref().unwrap_or("its upload is still running");
                return Err(RequestError::new(
                    ErrorCode::RequestTimedOut,
                    format!("{topic} is not in the bucket: {why}"),
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Asks the leaders for these uploads, and returns those that are not complete.
    async fn continue_flush(&self, pending: Vec<PendingUpload>) -> Result<Vec<PendingUpload>, RequestError> {
        let image = self.link.image();
        let mut by_leader = BTreeMap::<_, Vec<_>>::new();
        for upload in pending {
            if image.was_deleted(upload.partition.topic) {
                let message =
                    format!("topic {} was deleted before its upload; repeat the flush for the others", upload.topic);
                return Err(RequestError::invalid(message));
            }
            by_leader
                .entry(image.partition(upload.partition).and_then(|state| state.leader()))
                .or_default()
                .push(upload);
        }
        let calls: Vec<_> = by_leader.into_iter().map(|(leader, uploads)| self.flush_at(leader, uploads)).collect();
        Ok(join_all(calls).await.concat())
    }

    /// Calls [`BackupRequests::flush_as_leader`]. A failure becomes the problem of each upload.
    async fn flush_at(&self, leader: Option<BrokerId>, uploads: Vec<PendingUpload>) -> Vec<PendingUpload> {
        let endpoint = leader.and_then(|id| Some(self.link.image().broker(id)?.internal_endpoint.clone()));
        let target = || endpoint.clone().ok_or_else(|| RequestError::invalid("the partition has no leader"));
        let request = &PendingUploads { uploads: uploads.iter().cloned().map(Into::into).collect() };
        let send = |channel| async move { UploadsClient::new(channel).flush_partitions(request.clone()).await };
        match call(&self.link, target, send).await {
            Ok(response) => response.uploads.into_iter().map(Into::into).collect(),
            Err(RequestError { message, .. }) => {
                uploads.into_iter().map(|upload| PendingUpload { problem: Some(message.clone()), ..upload }).collect()
            }
        }
    }

    /// Returns whether the upload is complete, or the reason why it makes no progress.
    async fn flush_partition(&self, upload: &mut PendingUpload) -> Result<bool, String> {
        let partition = self.partitions.find(upload.partition).map_err(|error| error.to_string())?;
        let latest = partition.find_offset(LeaderEpoch::NONE, OffsetAt::Latest, IsolationLevel::ReadUncommitted).await;
        let committed = latest.map_err(|error| error.to_string())?.offset.ok_or("the high watermark is not known")?;
        // An unclean election can lower the high watermark.
        let end = committed.min(*upload.end.get_or_insert(committed));
        let Some(tier) = partition.tier_status() else { return self.flush_snapshot(&partition, end) };
        if tier.end >= end {
            return Ok(true);
        }
        self.tiering.request_flush(upload.partition, end);
        let paused = tier.is_paused.then_some("uploads are paused by remote.log.copy.disable=true");
        let held = paused.or(tier.is_held_by_transaction.then_some(OPEN_TRANSACTION)).map(str::to_owned);
        held.or(tier.problem.map(|problem| problem.message)).map_or(Ok(false), Err)
    }

    /// Counts only a snapshot of this leader. An earlier one can have the same offsets with records that the log has
    /// lost.
    fn flush_snapshot(&self, partition: &Partition, end: Offset) -> Result<bool, String> {
        let (epoch, stable) = partition.snapshot_offsets().ok_or("the partition is not backed up any more")?;
        let uploaded = self.status.own_snapshots.lock().get(&(partition.tp(), epoch)).cloned();
        let distrusted_until = self.link.image().backups.clone_gone_at();
        let uploaded = uploaded.filter(|snapshot| Some(snapshot.uploaded_at) > distrusted_until);
        match uploaded.map(|snapshot| snapshot.offsets).filter(|uploaded| uploaded.start == stable.start) {
            Some(uploaded) if uploaded.end >= end => Ok(true),
            Some(uploaded) if uploaded.end == stable.end => Err(OPEN_TRANSACTION.to_owned()),
            Some(_) | None => {
                self.status.wanted_snapshots.lock().insert(partition.tp());
                self.status.failure(BackupTask::Snapshot(partition.tp())).map_or(Ok(false), Err)
            }
        }
    }
}
