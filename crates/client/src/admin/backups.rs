//! Backups in the bucket of tiered storage, and restores. The brokers read the bucket, so the client needs no access to
//! it.

use std::time::Duration;

use futures::future::join_all;
use highwater_proto::v1::backups_client::BackupsClient;
use highwater_proto::{MESSAGE_SIZE_MAX, v1};
use highwater_types::backup::{
    BackedUpRecords, Backup, FlushProgress, PendingUpload, RestoreOptions, RestoredTopic, TakeOverOptions,
};
use highwater_types::cluster_config::DELETION_PAUSED_KEY;
use highwater_types::{ErrorCode, Outcome, TimestampMs};
use tonic::{Response, Status};

use super::{Admin, ClusterAlteration};
use crate::AdminError;
use crate::call::call_any_broker_with;
use crate::connector::BrokerChannel;
use crate::deadline::from_now;

/// The timeout of one attempt. A broker lists and checks the objects of all partitions of a topic meanwhile.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(600);
/// The number of topics that are restored concurrently.
const TOPICS_AT_ONCE: usize = 16;

/// The result of [`Admin::restore_cluster`]. The numbers count what this call has added.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct RestoredCluster {
    /// The backup that was restored.
    pub backup: Backup,
    /// The topics that are restored, each with warnings of its own.
    pub topics: Vec<RestoredTopic>,
    /// The number of groups and queues that got offsets.
    pub groups: u32,
    /// The number of ACLs.
    pub acls: u32,
    /// The number of users.
    pub users: u32,
    /// The number of quotas.
    pub quotas: u32,
    /// The differences from the source in groups and users.
    pub warnings: Vec<String>,
    /// The steps that have failed. The restore is complete only if there are none.
    pub failures: Vec<AdminError>,
}

impl Admin {
    /// Describes the backups in the brokers' bucket. The arguments are as in [`RestoreOptions`], and an empty `from`
    /// selects all backups.
    pub async fn list_backups(&self, from: &str, before: Option<TimestampMs>) -> Result<Vec<Backup>, AdminError> {
        let request = v1::ListBackupsRequest { from: from.to_owned(), before_ms: before.map(TimestampMs::get) };
        let request = &request;
        let listed =
            self.call_backups("list backups", |mut client| async move { client.list_backups(request.clone()).await });
        Ok(listed.await.map_err(AdminError::without_effect)?.backups.into_iter().map(Backup::from).collect())
    }

    /// Restores the topic that has the name or id `topic` in a backup, without the offsets of its groups. Succeeds if
    /// it is restored already. A topic with snapshots responds with retriable errors until they are loaded.
    pub async fn restore_topic(
        &self,
        topic: &str,
        new_name: Option<&str>,
        options: &RestoreOptions,
    ) -> Result<RestoredTopic, AdminError> {
        let what = format!("restore topic {:?}", new_name.unwrap_or(topic));
        let topic = topic.to_owned();
        let new_name = new_name.map(str::to_owned);
        let request = &v1::RestoreTopicRequest { topic, new_name, options: Some(options.clone().into()) };
        let restored =
            self.call_backups(&what, |mut client| async move { client.restore_topic(request.clone()).await });
        Ok(restored.await?.into())
    }

    /// Restores the topics, groups, users, quotas and ACLs of another cluster. Keeps whatever this cluster has, so the
    /// call can be repeated. A step that fails does not stop the others: see [`RestoredCluster::failures`].
    ///
    /// Pauses the cluster's retention until the groups are restored, so that it keeps the records that queues need.
    /// That needs the permission `AlterConfigs` on the cluster. An interrupted restore leaves retention paused.
    pub async fn restore_cluster(&self, options: &RestoreOptions) -> Result<RestoredCluster, AdminError> {
        let backup = self.find_other_backup(&options.from, options.before).await?;
        // All steps use one catalog, also if the source writes a newer one meanwhile.
        let catalog = &backup.catalog;
        let options = &RestoreOptions { from: backup.catalog.clone(), ..options.clone() };
        let mut missing: Vec<_> = backup
            .topics
            .iter()
            .filter(|topic| topic.deleted_at.is_none())
            .map(|topic| (topic.id.to_string(), topic.name.as_str()))
            .collect();
        let may_expire_jobs = backup.groups > 0
            && backup.topics.iter().any(|topic| topic.records != BackedUpRecords::None)
            && options.configs.get("retention.ms").is_none_or(|retention| retention != "-1");
        let owns_pause = may_expire_jobs && self.pause_retention().await?;
        let mut topics = Vec::new();
        let mut failures = Vec::new();
        loop {
            let attempted = std::mem::take(&mut missing);
            let restored_before = topics.len();
            for some in attempted.chunks(TOPICS_AT_ONCE) {
                let restores: Vec<_> =
                    some.iter().map(|(id, name)| self.restore_topic(id, Some(name), options)).collect();
                for (restored, topic) in join_all(restores).await.into_iter().zip(some) {
                    missing.extend(restored.is_err().then(|| topic.clone()));
                    topics.extend(restored.map_err(|error| failures.push(error)));
                }
            }
            // A topic can own its objects only after the copies that read them are restored.
            if !options.own || topics.len() == restored_before {
                break;
            }
            failures.clear();
        }
        let groups = self.call_backups("restore groups", |mut client| async move {
            client.restore_groups(v1::RestoreGroupsRequest { catalog: catalog.clone() }).await
        });
        let groups = groups.await;
        // A topic whose outcome is unknown may yet appear, without its queues.
        let has_all_queues = groups.is_ok() && failures.iter().all(|failure| failure.outcome != Outcome::Unknown);
        let v1::RestoreGroupsResponse { groups, mut warnings } =
            groups.map_err(|error| failures.push(error)).unwrap_or_default();
        // This precedes the ACLs, which may take the permission away.
        let resume = ClusterAlteration::default().unset(vec![DELETION_PAUSED_KEY.to_owned()]);
        let is_resumed = owns_pause
            && has_all_queues
            && self.alter_cluster_configs(resume).await.map_err(|error| failures.push(error)).is_ok();
        if may_expire_jobs && !is_resumed {
            warnings.push(format!(
                "retention and compaction stay paused; once the restore is complete, and nothing else needs the pause, \
                 run `highwater cluster config unset {DELETION_PAUSED_KEY}`"
            ));
        }
        let access = self.call_backups("restore users, quotas and ACLs", |mut client| async move {
            client.restore_access(v1::RestoreAccessRequest { catalog: catalog.clone() }).await
        });
        let v1::RestoreAccessResponse { acls, users, quotas, warnings: more } =
            access.await.map_err(|error| failures.push(error)).unwrap_or_default();
        warnings.extend(more);
        Ok(RestoredCluster { backup, topics, groups, acls, users, quotas, warnings, failures })
    }

    /// Pauses retention and compaction. Returns false if they are paused already, perhaps for another reason.
    async fn pause_retention(&self) -> Result<bool, AdminError> {
        let configs = self.describe_cluster_configs().await?;
        if configs.iter().any(|config| config.key == DELETION_PAUSED_KEY && config.value == "true") {
            return Ok(false);
        }
        let pause = ClusterAlteration::default().set(vec![(DELETION_PAUSED_KEY.to_owned(), "true".to_owned())]);
        self.alter_cluster_configs(pause).await?;
        Ok(true)
    }

    /// Returns the backup of another cluster that `from` names, or the only one if `from` is empty. Fails if there is
    /// none, if there are several, or if its catalog is corrupt.
    pub async fn find_other_backup(&self, from: &str, before: Option<TimestampMs>) -> Result<Backup, AdminError> {
        choose_backup(self.list_backups(from, before).await?, before)
            .map_err(|why| AdminError::new("find the backup", ErrorCode::InvalidRequest, why))
    }

    /// Makes a restored topic the owner of its source's objects, so that it deletes them when they expire. Returns
    /// false if the cluster has no topic of this name whose records were restored from the backup. The call can be
    /// repeated.
    pub async fn take_over(&self, topic: &str, options: &TakeOverOptions) -> Result<bool, AdminError> {
        let (what, TakeOverOptions { from, force, accept_loss }) =
            (format!("take over the objects of topic {topic:?}"), options.clone());
        let request = &v1::TakeOverRequest { topic: topic.to_owned(), from, force, accept_loss };
        Ok(self
            .call_backups(&what, |mut client| async move { client.take_over(request.clone()).await })
            .await?
            .is_owner)
    }

    /// Writes a catalog, and begins to upload the committed records of `topics`, or of all topics if there are none.
    /// Call [`continue_flush`](Self::continue_flush) until no upload is pending.
    pub async fn begin_flush(&self, topics: &[String]) -> Result<FlushProgress, AdminError> {
        self.flush_uploads(&v1::FlushUploadsRequest { topics: topics.to_vec(), pending: Vec::new() }).await
    }

    /// Returns those of the `pending` uploads that are still not complete, without waiting. After the last one, the
    /// broker writes another catalog.
    pub async fn continue_flush(&self, pending: Vec<PendingUpload>) -> Result<Vec<PendingUpload>, AdminError> {
        if pending.is_empty() {
            return Ok(pending);
        }
        let pending = pending.into_iter().map(Into::into).collect();
        Ok(self.flush_uploads(&v1::FlushUploadsRequest { topics: Vec::new(), pending }).await?.pending)
    }

    async fn flush_uploads(&self, request: &v1::FlushUploadsRequest) -> Result<FlushProgress, AdminError> {
        let response =
            self.call_backups("flush", |mut client| async move { client.flush_uploads(request.clone()).await });
        Ok(response.await?.into())
    }

    /// States that no other cluster with this one's id uses the bucket any more, so that brokers delete objects again.
    /// Returns whether they had stopped.
    pub async fn resume_deletion(&self) -> Result<bool, AdminError> {
        let response = self.call_backups("resume the deletion of objects", |mut client| async move {
            client.resume_deletion(v1::ResumeDeletionRequest {}).await
        });
        Ok(response.await?.was_stopped)
    }

    /// Sends a request that can be repeated. No attempt begins after the request timeout, but one may end after it.
    async fn call_backups<T, Reply: Future<Output = Result<Response<T>, Status>>>(
        &self,
        what: &str,
        send: impl Fn(BackupsClient<BrokerChannel>) -> Reply,
    ) -> Result<T, AdminError> {
        let send = |channel| send(BackupsClient::new(channel).max_decoding_message_size(MESSAGE_SIZE_MAX));
        call_any_broker_with(&self.client, what, self.deadline(), || from_now(ATTEMPT_TIMEOUT), send, |_| true).await
    }
}

/// Returns the only backup of another cluster, or the reason why there is none to use.
fn choose_backup(mut backups: Vec<Backup>, before: Option<TimestampMs>) -> Result<Backup, String> {
    backups.retain(|backup| !backup.is_own);
    if backups.len() > 1 {
        let names: Vec<&str> = backups.iter().map(|backup| backup.name.as_str()).collect();
        return Err(format!("the bucket has several backups; choose one with --from: {}", names.join(", ")));
    }
    let none = match before {
        Some(_) => "no other cluster has a catalog from before that time",
        None => {
            "no backup of another cluster was found; tier.bucket must have the bucket and the prefix of that cluster"
        }
    };
    let backup = backups.pop().ok_or(none)?;
    backup.problem.clone().map_or(Ok(backup), Err)
}
