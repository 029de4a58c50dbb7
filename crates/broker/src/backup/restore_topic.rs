//! Restores one topic: selects it in a catalog, finds its records, and has the controllers create it.

use std::sync::Arc;

use futures::future::try_join_all;
use highwater_metadata::{AdminCommand, Catalog, CatalogTopic, TopicOrigin, TopicRestore};
use highwater_tier::Directory;
use highwater_types::backup::{BackedUpRecords, RestoreOptions, RestoredTopic};
use highwater_types::{ErrorCode, Outcome, PartitionId, RequestError, TimestampMs, TopicConfig, TopicPartition, utc};

use super::catalogs::FoundCatalog;
use super::records::RecordSearch;
use super::{BackupContext, BackupRequests, backup_name, bucket_error, late_metadata};
use crate::access::Caller;

/// The number of partitions whose objects are searched at once.
const SEARCHES_MAX: usize = 32;

/// The topic to restore, with its catalog.
pub(super) struct Source {
    found: FoundCatalog,
    catalog: Arc<Catalog>,
    pub topic: CatalogTopic,
    /// The catalog is one of this cluster.
    is_own: bool,
    warnings: Vec<String>,
}

impl BackupRequests {
    /// Restores the topic with the name or id `topic`. If it is restored already, only `options.own` has an effect, and
    /// the other options must agree with the topic.
    ///
    /// Returns once all unfenced brokers know the topic. Its leaders may still be loading snapshots.
    pub async fn restore_topic(
        &self,
        caller: &Caller,
        topic: &str,
        new_name: Option<String>,
        options: &RestoreOptions,
    ) -> Result<RestoredTopic, RequestError> {
        let context = self.authorize(caller).await?;
        let source = self.find_source(context, topic, options).await?;
        let (name, records) = (new_name.unwrap_or_else(|| source.topic.name.to_string()), source.topic.records());
        let earlier = context.find_origin(&name, &source)?;
        let is_owned = earlier.as_ref().is_some_and(|origin| !origin.inherited.is_empty());
        let takes_over = options.own && records != BackedUpRecords::None && !is_owned;
        if takes_over && !source.is_own && !options.force {
            context.check_has_stopped(&source.found, &source.catalog)?;
        }
        let mut restore = TopicRestore {
            name: name.clone(),
            source: source.topic.id,
            configs: source.topic.configs.clone().into_iter().chain(options.configs.clone()).collect(),
            replication_factor: options.replication_factor.unwrap_or(source.topic.replication_factor),
            partitions: Vec::new(),
            inherited: Vec::new(),
        };
        let existed = earlier.is_some();
        let mut warnings = source.warnings.clone();
        if let Some(origin) = &earlier {
            context.check_repeat(restore.clone(), &source, origin, options).await?;
            if takes_over {
                warnings.extend(context.check_takeover(restore.clone(), &source, origin, options).await?);
            }
        } else {
            warnings.extend(context.plan(&mut restore, &source, options).await?);
        }
        let mut new_claim = None;
        if takes_over {
            let directory = Directory::of_topic(&source.catalog.cluster_id, source.topic.id);
            new_claim = context.claim(&directory).await?;
            restore.inherited = source.topic.inherited.iter().cloned().chain([directory]).collect();
        }
        if (takes_over || !existed)
            && let Err(error) = self.admin.execute(caller, AdminCommand::RestoreTopic(restore)).await
        {
            if let Some(claim) = new_claim.filter(|_| error.outcome == Outcome::NotApplied) {
                context.bucket().delete(&claim).await.map_err(bucket_error)?;
            }
            return Err(error);
        }
        let partitions = context.find_origin(&name, &source)?.ok_or_else(late_metadata)?.partitions.clone();
        Ok(RestoredTopic { name, records, partitions, existed, warnings })
    }

    /// Fails unless exactly one topic in the selected backups has this name or id.
    async fn find_source(
        &self,
        context: &BackupContext,
        topic: &str,
        options: &RestoreOptions,
    ) -> Result<Source, RequestError> {
        let RestoreOptions { from, before, .. } = options;
        let selected = self.search_catalogs(context, topic, from, *before).await?;
        let unknown = || {
            let advice = "`highwater restore list` shows what can be restored, and --before selects an older catalog";
            RequestError::invalid(format!("no backup has a topic {topic:?}; {advice}"))
        };
        let Some(before) = before.filter(|_| selected.is_none()) else { return selected.ok_or_else(unknown) };
        // A snapshot can be older than all catalogs.
        let newest = self.search_catalogs(context, topic, from, None).await?.ok_or_else(unknown)?;
        if newest.topic.records() == BackedUpRecords::Snapshots {
            return Ok(newest);
        }
        Err(RequestError::invalid(format!(
            "topic {topic:?} is not in a catalog that --before {} selects; state a later time, or none",
            utc::format(before.get())
        )))
    }

    /// Fails if several topics have this name. A corrupt catalog may hide one, so it is skipped only for a topic of this
    /// cluster.
    async fn search_catalogs(
        &self,
        context: &BackupContext,
        topic: &str,
        from: &str,
        before: Option<TimestampMs>,
    ) -> Result<Option<Source>, RequestError> {
        let image = context.link.image();
        let (mut sources, mut corrupt) = (Vec::new(), Vec::new());
        let catalogs = match context.find_catalogs(from, before).await {
            Err(error) if before.is_some() && error.code == ErrorCode::InvalidRequest => return Ok(None),
            found => found?,
        };
        let has_several = catalogs.len() > 1;
        for FoundCatalog { object, last_written_at } in catalogs {
            let catalog = match self.read_cached(context, &object).await {
                Err(error) if has_several && !error.is_retriable() => {
                    corrupt.push(format!("backup {} was not searched: {}", object.key.backup, error.message));
                    continue;
                }
                read => read?,
            };
            sources.extend(catalog.find_topics(topic).map(|topic| Source {
                found: FoundCatalog { object: object.clone(), last_written_at },
                catalog: Arc::clone(&catalog),
                topic: topic.clone(),
                is_own: backup_name(&image).as_ref() == Some(&object.key.backup),
                warnings: Vec::new(),
            }));
        }
        // The result of a restore must not make the same request ambiguous.
        let ids: Vec<_> = sources.iter().map(|source| source.topic.id).collect();
        let is_copy = |id| image.backups.origins.get(&id).is_some_and(|origin| ids.contains(&origin.source));
        sources.retain(|source| !(source.is_own && is_copy(source.topic.id)));
        if sources.len() > 1 {
            let describe = |Source { found, topic, .. }: &Source| {
                let state = if topic.deleted_at.is_some() { ", deleted" } else { "" };
                format!("{} (in {}{state})", topic.id, found.object.key.backup)
            };
            let all = sources.iter().map(describe).collect::<Vec<_>>().join(", ");
            return Err(RequestError::invalid(format!(
                "several topics had the name {topic:?}; name one by its id: {all}"
            )));
        }
        if !corrupt.is_empty() && !sources.iter().any(|source| source.is_own) {
            let advice = "If the topic is in another backup, name that one with --from";
            return Err(RequestError::invalid(format!("{}. {advice}", corrupt.join(". "))));
        }
        Ok(sources.pop().map(|source| Source { warnings: corrupt, ..source }))
    }
}

impl BackupContext {
    /// Returns the origin of the topic `name`, if the topic exists. Fails if it was not restored from `source`.
    fn find_origin(&self, name: &str, source: &Source) -> Result<Option<Arc<TopicOrigin>>, RequestError> {
        let image = self.link.image();
        let Some(topic) = image.topic_by_name(name) else { return Ok(None) };
        let origin = image.backups.origins.get(&topic.id).filter(|origin| origin.source == source.topic.id);
        origin.cloned().map(Some).ok_or_else(|| {
            let advice = "delete it, or choose another name with `highwater restore topic --as`";
            RequestError::new(ErrorCode::TopicAlreadyExists, format!("there is a topic {name:?} already; {advice}"))
        })
    }

    /// Fills in the partitions of a new topic, and fits it to this cluster. Returns the warnings.
    pub(super) async fn plan(
        &self,
        restore: &mut TopicRestore,
        source: &Source,
        options: &RestoreOptions,
    ) -> Result<Vec<String>, RequestError> {
        let (Source { catalog, topic, .. }, records) = (source, source.topic.records());
        let invalid = |message: String| RequestError::new(ErrorCode::InvalidConfig, message);
        let config = TopicConfig::from_overrides(&restore.configs).map_err(|error| invalid(error.to_string()))?;
        if (CatalogTopic { configs: restore.configs.clone(), ..topic.clone() }).records() != records {
            return Err(invalid(
                "remote.storage.enable and backup.enable can be changed only after a restore".to_owned(),
            ));
        }
        let (image, name) = (self.link.image(), &restore.name);
        let mut warnings = Vec::new();
        let brokers = image.member_brokers().count() as u32;
        if options.replication_factor.is_none() && brokers < topic.replication_factor {
            restore.replication_factor = brokers;
            let old = topic.replication_factor;
            warnings.push(format!("{name} has replication factor {brokers} instead of {old}, for lack of brokers"));
        }
        if records == BackedUpRecords::Tiered {
            if !options.own && !source.is_own && topic.deleted_at.is_some() {
                warnings.push(format!(
                    "{name} loses the restored records once the deleted topic is purged; repeat the command with --own"
                ));
            }
            if config.tier.is_paused {
                warnings.push(format!(
                    "{name} has remote.log.copy.disable=true: it lacks the records since the pause, and uploads nothing"
                ));
            }
            // Each cluster draws one of 8,191 ranges of 2^40 producer ids.
            if !source.is_own && catalog.next_producer_id.get() >> 40 == image.next_producer_id.0.get() >> 40 {
                warnings.push(format!(
                    "this cluster gives out the same producer ids as the source, so {name} may take new records for \
                     duplicates; restore into another new cluster"
                ));
            }
        }
        for states in topic.partitions.chunks(SEARCHES_MAX) {
            let mut searches = Vec::new();
            for (index, state) in (restore.partitions.len() as u32..).zip(states) {
                let mut search = RecordSearch {
                    context: self,
                    options,
                    cluster_id: &catalog.cluster_id,
                    source: TopicPartition::new(topic.id, PartitionId::new(index)),
                    name: format!("{name}-{index}"),
                    state: state.clone(),
                    warnings: Vec::new(),
                };
                searches.push(async move {
                    match records {
                        BackedUpRecords::None => {}
                        BackedUpRecords::Tiered => search.find_tier(config.retention_ms).await?,
                        BackedUpRecords::Snapshots => search.find_snapshot().await?,
                    }
                    Ok::<_, RequestError>(search)
                });
            }
            for search in try_join_all(searches).await? {
                restore.partitions.push(search.state);
                warnings.extend(search.warnings);
            }
        }
        Ok(warnings)
    }
}
