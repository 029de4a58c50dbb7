//! Restores from the bucket of tiered storage. The brokers read the bucket, so the client needs no access to it.

use std::time::Duration;

use futures::future::join_all;
use highwater_protocol::v1::backups_client::BackupsClient;
use highwater_protocol::{MESSAGE_SIZE_MAX, v1};
use highwater_types::backup::{Backup, RestoreOptions, RestoredTopic};
use highwater_types::{ErrorCode, TimestampMs};
use tonic::{Response, Status};

use super::Admin;
use crate::AdminError;
use crate::call::call_any_broker_with;
use crate::connector::BrokerChannel;
use crate::deadline::from_now;

/// The timeout of one attempt. A broker lists and checks the objects of all partitions of a topic meanwhile.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(600);
/// The number of topics that are restored at once.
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

    /// Restores the topic that has the name or id `topic` in a backup, without the offsets of its groups. Succeeds if it is
    /// restored already. A topic with snapshots responds with retriable errors until they are loaded.
    pub async fn restore_topic(
        &self,
        topic: &str,
        new_name: Option<&str>,
        options: &RestoreOptions,
    ) -> Result<RestoredTopic, AdminError> {
        let what = format!("restore topic {:?}", new_name.unwrap_or(topic));
        let (topic, new_name) = (topic.to_owned(), new_name.map(str::to_owned));
        let request = &v1::RestoreTopicRequest { topic, new_name, options: Some(options.clone().into()) };
        let restored =
            self.call_backups(&what, |mut client| async move { client.restore_topic(request.clone()).await });
        Ok(restored.await?.into())
    }

    /// Restores the topics, groups, users, quotas and ACLs of another cluster. Keeps whatever this cluster has, so the call
    /// can be repeated. A step that fails does not stop the others: see [`RestoredCluster::failures`].
    pub async fn restore_cluster(&self, options: &RestoreOptions) -> Result<RestoredCluster, AdminError> {
        let backup = choose_backup(self.list_backups(&options.from, options.before).await?)
            .map_err(|why| AdminError::new("restore the cluster", ErrorCode::InvalidRequest, why))?;
        // All steps use one catalog, also if the source writes a newer one meanwhile.
        let (catalog, options) = (&backup.catalog, &RestoreOptions { from: backup.catalog.clone(), ..options.clone() });
        let existing: Vec<_> = backup
            .topics
            .iter()
            .filter(|topic| topic.deleted_at.is_none())
            .map(|topic| (topic.id.to_string(), topic.name.as_str()))
            .collect();
        let (mut topics, mut failures) = (Vec::new(), Vec::new());
        for some in existing.chunks(TOPICS_AT_ONCE) {
            let restores: Vec<_> = some.iter().map(|(id, name)| self.restore_topic(id, Some(name), options)).collect();
            for restored in join_all(restores).await {
                topics.extend(restored.map_err(|error| failures.push(error)));
            }
        }
        let groups = self.call_backups("restore groups", |mut client| async move {
            client.restore_groups(v1::RestoreGroupsRequest { catalog: catalog.clone() }).await
        });
        let v1::RestoreGroupsResponse { groups, mut warnings } =
            groups.await.map_err(|error| failures.push(error)).unwrap_or_default();
        let access = self.call_backups("restore users, quotas and ACLs", |mut client| async move {
            client.restore_access(v1::RestoreAccessRequest { catalog: catalog.clone() }).await
        });
        let v1::RestoreAccessResponse { acls, users, quotas, warnings: more } =
            access.await.map_err(|error| failures.push(error)).unwrap_or_default();
        warnings.extend(more);
        Ok(RestoredCluster { backup, topics, groups, acls, users, quotas, warnings, failures })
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
fn choose_backup(mut backups: Vec<Backup>) -> Result<Backup, String> {
    backups.retain(|backup| !backup.is_own);
    if backups.len() > 1 {
        let names: Vec<&str> = backups.iter().map(|backup| backup.name.as_str()).collect();
        return Err(format!("the bucket has several backups; choose one with --from: {}", names.join(", ")));
    }
    let none =
        "no backup of another cluster was found; tier.bucket must have the bucket and the prefix of that cluster";
    let backup = backups.pop().ok_or(none)?;
    backup.problem.clone().map_or(Ok(backup), Err)
}
