//! The requests that list backups, and that restore what a cluster has beside its topics. Each of them only adds what
//! the cluster lacks, and so can be repeated.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::{join_all, try_join_all};
use highwater_metadata::{AdminCommand, Catalog, CatalogGroup, ClusterImage, NodeCommand};
use highwater_security::{Acl, Operation};
use highwater_tier::{CatalogKey, CatalogRef};
use highwater_types::backup::{BackedUpRecords, BackedUpTopic, Backup};
use highwater_types::{ErrorCode, RequestError, TimestampMs, utc};
use parking_lot::Mutex;

use super::catalogs::FoundCatalog;
use super::{BackupContext, backup_name, bucket_error, groups};
use crate::access::Caller;
use crate::audit::AdminChange;
use crate::coordinator::Coordinators;
use crate::requests::AdminRequests;

/// The number of groups that are restored concurrently.
const GROUPS_AT_ONCE: usize = 64;
/// The number of topics whose snapshots are listed concurrently.
const LISTINGS_AT_ONCE: usize = 32;

/// Requests about the backups in the bucket. Any broker accepts them.
pub struct BackupRequests {
    /// `None`: this broker has no bucket.
    context: Option<BackupContext>,
    pub(super) admin: AdminRequests,
    coordinators: Arc<Coordinators>,
    /// The catalog of the last restore. The restore of a cluster asks for it once for each topic.
    cached: Mutex<Option<(CatalogKey, Arc<Catalog>)>>,
}

/// The result of [`BackupRequests::restore_groups`].
#[derive(Debug, Default)]
pub struct RestoredGroups {
    /// The number of groups that got offsets.
    pub groups: u32,
    pub warnings: Vec<String>,
}

/// The numbers of entries that [`BackupRequests::restore_access`] has added.
#[derive(Debug, Default)]
pub struct RestoredAccess {
    pub acls: u32,
    pub users: u32,
    pub quotas: u32,
    pub warnings: Vec<String>,
}

impl BackupRequests {
    pub(crate) fn new(context: Option<BackupContext>, admin: AdminRequests, coordinators: Arc<Coordinators>) -> Self {
        Self { context, admin, coordinators, cached: Mutex::default() }
    }

    /// The bucket has the records of all topics, also of other clusters. So a caller needs the permission with which it
    /// could grant itself all others.
    pub(super) async fn authorize(&self, caller: &Caller) -> Result<&BackupContext, RequestError> {
        self.admin.link().image_with_brokers().await?;
        self.admin.access().check_cluster(caller, Operation::Alter)?;
        self.context()
    }

    pub(super) fn context(&self) -> Result<&BackupContext, RequestError> {
        self.context.as_ref().ok_or_else(|| {
            let broker = self.admin.link().broker();
            let message = format!("broker {broker} has no bucket; set tier.bucket to the bucket that has the backup");
            RequestError::new(ErrorCode::InvalidConfig, message)
        })
    }

    pub(super) async fn read_cached(
        &self,
        context: &BackupContext,
        object: &CatalogRef,
    ) -> Result<Arc<Catalog>, RequestError> {
        if let Some((_, catalog)) = self.cached.lock().as_ref().filter(|(key, _)| *key == object.key) {
            return Ok(Arc::clone(catalog));
        }
        let catalog = Arc::new(context.read_catalog(object).await?);
        *self.cached.lock() = Some((object.key.clone(), Arc::clone(&catalog)));
        Ok(catalog)
    }

    async fn read_by_key(
        &self,
        context: &BackupContext,
        key: &str,
    ) -> Result<(CatalogKey, Arc<Catalog>), RequestError> {
        let invalid = || RequestError::invalid(format!("{key:?} is not the key of a catalog"));
        CatalogKey::parse(key).ok_or_else(invalid)?;
        let FoundCatalog { object, .. } = context.find_catalogs(key, None).await?.pop().ok_or_else(invalid)?;
        Ok((object.key.clone(), self.read_cached(context, &object).await?))
    }

    /// Describes the newest catalog of each backup that `from` names, or of all if it is empty.
    pub async fn list_backups(
        &self,
        caller: &Caller,
        from: &str,
        before: Option<TimestampMs>,
    ) -> Result<Vec<Backup>, RequestError> {
        let context = self.authorize(caller).await?;
        let mut backups = Vec::new();
        for FoundCatalog { object, .. } in context.find_catalogs(from, before).await? {
            let (catalog, problem) = match context.read_catalog(&object).await {
                Ok(catalog) => (Some(catalog), None),
                Err(error) if error.is_retriable() => return Err(error),
                Err(error) => (None, Some(error.message)),
            };
            let catalog = catalog.as_ref();
            let key = object.key;
            let topics = match catalog {
                Some(catalog) => describe_topics(context, catalog, before).await?,
                None => Vec::new(),
            };
            backups.push(Backup {
                name: key.backup.to_string(),
                catalog: key.to_string(),
                is_own: backup_name(&context.link.image()) == Some(key.backup),
                written_at: key.written_at,
                problem,
                topics,
                acls: catalog.map_or(0, |catalog| catalog.acls.len() as u32),
                groups: catalog.map_or(0, |catalog| catalog.groups().count() as u32),
                groups_read_at: catalog.and_then(|catalog| catalog.groups_read_at(key.written_at)),
            });
        }
        Ok(backups)
    }

    /// Restores the configs of groups, and their offsets in the topics that are restored. A group that its coordinator
    /// rejects, such as one with members, gives a warning.
    pub async fn restore_groups(&self, caller: &Caller, catalog: &str) -> Result<RestoredGroups, RequestError> {
        let context = self.authorize(caller).await?;
        let (key, catalog) = self.read_by_key(context, catalog).await?;
        let change = AdminChange::begin(caller, "restore groups", key.backup.to_string())?;
        let mut restored = change.end(self.add_groups(caller, &catalog).await)?;
        let current = context.link.image().cluster_configs.lasting();
        for (key, value) in catalog.cluster_configs.iter().filter(|(key, _)| !current.contains_key(*key)) {
            let command = format!("highwater cluster config set {key}={value}");
            restored.warnings.push(format!("a cluster config is not restored; new topics need `{command}`"));
        }
        let without_response =
            "a coordinator did not respond when the catalog was written, or dead letters were not uploaded";
        match catalog.groups_read_at(key.written_at) {
            None => restored.warnings.push(format!("groups may be missing: {without_response}")),
            Some(at) if at < key.written_at => {
                restored.warnings.push(format!("some offsets are from {}: {without_response}", utc::format(at.get())));
            }
            Some(_) => {}
        }
        Ok(restored)
    }

    async fn add_groups(&self, caller: &Caller, catalog: &Catalog) -> Result<RestoredGroups, RequestError> {
        let link = self.admin.link();
        // Afterwards this broker has the newest metadata, with the topics that other brokers have restored.
        let confirm = NodeCommand::ConfirmMetadata { broker: link.broker(), broker_epoch: link.broker_epoch() };
        let (_, version) = link.execute(confirm).await?;
        let image = Some(link.image()).filter(|image| image.version >= version).ok_or_else(super::late_metadata)?;
        let mut restored = RestoredGroups::default();
        let mut kept = Vec::new();
        let mut warn_or_fail = |what: String, error: RequestError| {
            let message = format!("{what} are not restored: {}", error.message);
            if error.is_retriable() {
                return Err(RequestError { message, ..error });
            }
            restored.warnings.push(message);
            Ok(())
        };
        for group in catalog.group_configs.groups().cloned().collect::<Vec<_>>() {
            if image.group_configs.of_group(&group).is_empty() {
                let what = format!("the configs of group {group}");
                let set = catalog.group_configs.of_group(&group).clone();
                let command =
                    AdminCommand::AlterGroupConfigs { group, set, unset: BTreeSet::new(), validate_only: false };
                self.admin.execute(caller, command).await.map(drop).or_else(|error| warn_or_fail(what, error))?;
            } else if image.group_configs.to_text(&group) != catalog.group_configs.to_text(&group) {
                let old = catalog.group_configs.to_text(&group);
                kept.push(format!("group {group} keeps its own configs; the backup has {old}"));
            }
        }
        for some in catalog.groups_to_restore(&image).chunks(GROUPS_AT_ONCE) {
            self.coordinators.create_groups_topic().await?;
            let imports: Vec<_> = some.iter().map(|group| groups::import(link, group)).collect();
            for (imported, group) in join_all(imports).await.into_iter().zip(some) {
                match imported {
                    Ok((is_changed, current)) => {
                        restored.groups += u32::from(is_changed);
                        kept.extend(warn_of_later_offsets(&image, group, &current));
                    }
                    Err(error) => warn_or_fail(format!("the offsets of group {}", group.id), error)?,
                }
            }
        }
        restored.warnings.extend(kept);
        Ok(restored)
    }

    /// Restores users, quotas and ACLs. The ACLs come last, all together, and only if the caller keeps its permission.
    pub async fn restore_access(&self, caller: &Caller, catalog: &str) -> Result<RestoredAccess, RequestError> {
        let context = self.authorize(caller).await?;
        let (_, catalog) = self.read_by_key(context, catalog).await?;
        let image = context.link.image();
        let access = self.admin.access();
        let mut restored = RestoredAccess::default();

        let missing = catalog.users.iter().filter(|(user, _)| !image.access.credentials.contains_key(*user));
        let (lost, known): (Vec<_>, Vec<_>) = missing.partition(|(_, credentials)| credentials.is_empty());
        if !lost.is_empty() {
            let names = lost.iter().map(|(user, _)| user.as_str()).collect::<Vec<_>>().join(", ");
            let why = "the catalog has no credentials (tier.catalog_credentials)";
            restored.warnings.push(format!("{why}; create these users again: {names}"));
        }
        restored.users = known.len() as u32;
        if restored.users > 0 {
            let changes = catalog.credentials_to_restore(&image);
            self.admin.execute(caller, AdminCommand::AlterCredentials { changes }).await?;
        }

        let changes = catalog.quotas_to_restore(&image);
        restored.quotas = changes.len() as u32;
        if restored.quotas > 0 {
            self.admin.execute(caller, AdminCommand::AlterQuotas { changes, validate_only: false }).await?;
        }

        let acls: Vec<Acl> = catalog.acls.iter().filter(|acl| !image.access.acls.contains(acl)).cloned().collect();
        if acls.is_empty() {
            return Ok(restored);
        }
        let reject = |why: &str| Err(RequestError::invalid(format!("{} ACLs are not restored: {why}", acls.len())));
        if !access.is_enabled() {
            return reject(
                "this cluster has no access control, so every client can read the restored topics; set \
                 security.super_users, and repeat the command",
            );
        }
        if !access.would_allow_altering(caller, image.access.acls.iter().chain(&acls)) {
            return reject(&format!("they would lock {} out; repeat the command as a super user", caller.principal));
        }
        restored.acls = acls.len() as u32;
        self.admin.execute(caller, AdminCommand::CreateAcls { acls }).await?;
        Ok(restored)
    }
}

/// Describes a group that is ahead of its `backup`. A consumer that has run before the restore of its offsets commits
/// its own, by default at the end of the log.
fn warn_of_later_offsets(image: &ClusterImage, backup: &CatalogGroup, current: &CatalogGroup) -> Option<String> {
    let passed = backup.passed_by(current);
    let (tp, offsets) = passed.first()?;
    let id = &backup.id;
    let kind = if backup.is_queue { "queue" } else { "group" };
    Some(format!(
        "{kind} {id} keeps its own offsets, which are ahead of the backup in {} partition(s): {}-{} is at {} instead \
         of {}. If it ran before its offsets were restored, it has skipped these records. In that case stop its \
         members, run `highwater {kind} delete {id}`, and repeat the restore",
        passed.len(),
        image.topic(tp.topic)?.name,
        tp.partition,
        offsets.end,
        offsets.start,
    ))
}

/// Describes the topics of a catalog. The times of snapshots come from listings, because no catalog has them.
async fn describe_topics(
    context: &BackupContext,
    catalog: &Catalog,
    before: Option<TimestampMs>,
) -> Result<Vec<BackedUpTopic>, RequestError> {
    let mut topics = Vec::new();
    for some in catalog.topics.chunks(LISTINGS_AT_ONCE) {
        let mut listings = Vec::new();
        for topic in some {
            let mut topic = topic.describe();
            listings.push(async move {
                if topic.records == BackedUpRecords::Snapshots {
                    let listed = context.last_snapshot_at(&catalog.cluster_id, topic.id, before).await;
                    topic.uploaded_at = listed.map_err(bucket_error)?.or(topic.uploaded_at);
                }
                Ok::<_, RequestError>(topic)
            });
        }
        topics.extend(try_join_all(listings).await?);
    }
    Ok(topics)
}
