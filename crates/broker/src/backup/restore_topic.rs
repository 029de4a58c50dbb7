//! Restores one topic: selects it in a catalog, finds its records, and has the controllers create it.

use std::sync::Arc;

use futures::{StreamExt as _, stream};
use highwater_metadata::{AdminCommand, Catalog, CatalogTopic, RestoredHistory, TierState, TopicOrigin, TopicRestore};
use highwater_types::backup::{BackedUpRecords, RestoreOptions, RestoredTopic, TakeOverOptions};
use highwater_types::{
    DEFAULT_REPLICATION_FACTOR, ErrorCode, FeatureLevel, RequestError, TimestampMs, TopicConfig, utc,
};

use super::catalogs::FoundCatalog;
use super::records::RecordSearch;
use super::{BackupContext, BackupRequests, backup_name, late_metadata};
use crate::access::Caller;

/// The number of partitions whose objects are searched concurrently.
const SEARCHES_MAX: usize = 32;
/// The attempts at one partition's search. A failure of the whole request would discard the results of all others.
const SEARCH_ATTEMPTS: usize = 4;

/// The topic to restore, with its catalog.
pub(super) struct Source {
    pub found: FoundCatalog,
    pub catalog: Arc<Catalog>,
    pub topic: CatalogTopic,
    /// The catalog is one of this cluster.
    pub is_own: bool,
    warnings: Vec<String>,
}

impl Source {
    /// Returns the request that restores the topic as `name`, without its partitions.
    pub fn request(&self, name: &str, options: &RestoreOptions) -> TopicRestore {
        TopicRestore {
            name: name.to_owned(),
            source: self.topic.id,
            configs: self.topic.configs.clone().into_iter().chain(options.configs.clone()).collect(),
            replication_factor: options.replication_factor.unwrap_or(self.topic.replication_factor),
            partitions: Vec::new(),
            inherited: Vec::new(),
            history: RestoredHistory { source_ancestors: self.topic.ancestors.clone(), ..RestoredHistory::default() },
        }
    }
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
        if (options.force && !options.own) || (options.end_before_gap && !options.accept_loss) {
            return Err(RequestError::invalid("the option force needs own, and end_before_gap needs accept_loss"));
        }
        let source = self.find_source(context, topic, new_name.as_deref().unwrap_or(topic), options).await?;
        let name = new_name.unwrap_or_else(|| source.topic.name.to_string());
        let records = source.topic.records();
        let earlier = context.find_origin(&name, &source)?;
        let existed = earlier.is_some();
        let takes_over = options.own && records != BackedUpRecords::None;
        let mut restore = source.request(&name, options);
        let mut warnings = source.warnings.clone();
        let from = source.found.object.key.to_string();
        let takeover = TakeOverOptions { from, force: options.force, accept_loss: options.accept_loss };
        if let Some(origin) = &earlier {
            context.check_repeat(restore, &source, origin, options).await?;
            if takes_over {
                self.take_over(caller, &name, &takeover).await?;
            }
        } else if takes_over {
            context.check_may_own(&source, &takeover)?;
            warnings.extend(context.plan(&mut restore, &source, options).await?);
            self.restore_as_owner(caller, restore, &source).await?;
        } else {
            warnings.extend(context.plan(&mut restore, &source, options).await?);
            self.admin.execute(caller, AdminCommand::RestoreTopic(restore)).await?;
        }
        let partitions = context.find_origin(&name, &source)?.ok_or_else(late_metadata)?.partitions.clone();
        Ok(RestoredTopic { name, records, partitions, existed, warnings })
    }

    /// Fails unless exactly one topic in the selected backups has this name or id.
    async fn find_source(
        &self,
        context: &BackupContext,
        topic: &str,
        new_name: &str,
        options: &RestoreOptions,
    ) -> Result<Source, RequestError> {
        let RestoreOptions { from, before, .. } = options;
        let mut selected = self.search_catalogs(context, topic, new_name, from, *before).await?;
        if let Some(Source { found, topic, .. }) = selected.as_mut().filter(|_| before.is_some())
            && topic.records() == BackedUpRecords::Tiered
        {
            // A tier keeps its later records, also those of later partitions. A corrupt catalog is a reason for
            // `before`.
            match self
                .search_catalogs(context, &topic.id.to_string(), new_name, &found.object.key.backup.to_string(), None)
                .await
            {
                Ok(Some(newest)) => {
                    let later = newest.topic.partitions.iter().skip(topic.partitions.len());
                    topic.partitions.extend(later.map(|tier| TierState::empty_in(tier.leader_epoch)));
                }
                Err(error) if error.is_retriable() => return Err(error),
                Ok(None) | Err(_) => {}
            }
        }
        let unknown = || {
            let advice = "`highwater restore list` shows what can be restored, and --before selects an older catalog";
            RequestError::invalid(format!("no backup has a topic {topic:?}; {advice}"))
        };
        let Some(before) = before.filter(|_| selected.is_none()) else { return selected.ok_or_else(unknown) };
        // A snapshot can be older than all catalogs.
        let newest = self.search_catalogs(context, topic, new_name, from, None).await?.ok_or_else(unknown)?;
        if newest.topic.records() == BackedUpRecords::Snapshots {
            return Ok(newest);
        }
        Err(RequestError::invalid(format!(
            "topic {topic:?} is not in a catalog that --before {} selects; state a later time, or none",
            utc::format(before.get())
        )))
    }

    /// Fails if several topics have this name. A corrupt catalog may hide one, so it is skipped only for a topic of
    /// this cluster.
    pub(super) async fn search_catalogs(
        &self,
        context: &BackupContext,
        topic: &str,
        new_name: &str,
        from: &str,
        before: Option<TimestampMs>,
    ) -> Result<Option<Source>, RequestError> {
        let image = context.link.image();
        let mut sources = Vec::new();
        let mut corrupt = Vec::new();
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
        // A repeated request means the same source. Otherwise the name means the live topic, and not the ones before
        // it.
        let origin_of = |name| image.backups.origins.get(&image.topic_by_name(name)?.id);
        let has = |id| sources.iter().any(|source| source.topic.id == id);
        if let Some(repeated) = origin_of(new_name).filter(|origin| has(origin.source)) {
            sources.retain(|source| source.topic.id == repeated.source);
        } else if let Some((live, origin)) = image.topic_by_name(topic).zip(origin_of(topic))
            && has(live.id)
        {
            sources.retain(|source| origin.ancestors().iter().all(|earlier| earlier.topic != source.topic.id));
        }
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
            RequestError::new(ErrorCode::TopicAlreadyExists, format!("topic {name:?} already exists; {advice}"))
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
        let image = self.link.image();
        let name = &restore.name;
        let mut warnings = Vec::new();
        let brokers = image.member_brokers().count() as u32;
        if options.replication_factor.is_none() && brokers < topic.replication_factor {
            restore.replication_factor = brokers;
            let old = topic.replication_factor;
            warnings.push(format!(
                "{name} has replication factor {brokers} instead of {old}, because there are too few brokers"
            ));
        }
        // The default factor, 0, follows the growth of a small cluster.
        let is_capped = restore.replication_factor == brokers && brokers < DEFAULT_REPLICATION_FACTOR;
        if options.replication_factor.is_none() && is_capped && image.feature_level >= FeatureLevel::V0_8 {
            restore.replication_factor = 0;
        }
        if records == BackedUpRecords::Tiered {
            if !options.own && !source.is_own && topic.deleted_at.is_some() {
                warnings.push(format!(
                    "{name} loses the restored records once the deleted topic is purged; `highwater restore take-over \
                     {name}` prevents that"
                ));
            }
            if config.tier.is_paused {
                warnings.push(format!(
                    "{name} has remote.log.copy.disable=true: it is missing the records since the pause, and uploads \
                     nothing"
                ));
            }
        }
        if catalog.registration.as_ref().is_some_and(|registration| registration.foreign.is_some()) {
            warnings.push(format!(
                "{name} may be that of a clone: two clusters have written to this backup. --before selects an earlier \
                 catalog"
            ));
        }
        let name = name.clone();
        let search = |index| self.search_records(&name, index, source, options, config.retention_ms);
        let mut searches = stream::iter(0..topic.partitions.len()).map(search).buffered(SEARCHES_MAX);
        while let Some(found) = searches.next().await.transpose()? {
            restore.partitions.push(found.state);
            restore.history.writers.extend(found.history.writers);
            restore.history.was_overdue |= found.history.was_overdue;
            warnings.extend(found.warnings);
        }
        Ok(warnings)
    }

    async fn search_records<'a>(
        &'a self,
        name: &str,
        index: usize,
        source: &'a Source,
        options: &'a RestoreOptions,
        retention_ms: Option<u64>,
    ) -> Result<RecordSearch<'a>, RequestError> {
        let mut attempts = 0;
        loop {
            let mut search = RecordSearch::new(self, options, source, name, index);
            let result = match source.topic.records() {
                BackedUpRecords::None => Ok(()),
                BackedUpRecords::Tiered => search.find_tier(retention_ms).await,
                BackedUpRecords::Snapshots => search.find_snapshot().await,
            };
            attempts += 1;
            if attempts == SEARCH_ATTEMPTS || !result.as_ref().is_err_and(RequestError::is_retriable) {
                return result.map(|()| search);
            }
        }
    }
}
