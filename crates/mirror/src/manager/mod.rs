//! The *manager* of a mirror: the active broker with the lowest id. It follows the source's topics, and carries out
//! cut-overs. All that its successor needs is in the metadata.

mod cut_over;
mod late_fences;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use highwater_kafka_client::Metadata;
use highwater_metadata::{ClusterImage, MirrorState, MirrorUpdate, SourceTopic, TopicMirror, TopicState};
use highwater_types::{MetadataVersion, Outcome, TimestampMs, TopicId};
use kafka_protocol::ResponseError;
use tokio::time::sleep;

use crate::service::RunningMirror;
use crate::source::{SourceConfigs, quoted, source_topic};

/// The number of existing topics whose configs are read in one round. More topics take turns.
const CONFIGS_PER_ROUND: usize = 200;
/// The number of topics that are created in one round.
const CREATED_PER_ROUND: usize = 200;
/// The range of the interval at which the manager stores when a topic had caught up.
const CAUGHT_UP_INTERVAL: std::ops::RangeInclusive<Duration> = Duration::from_secs(60)..=Duration::from_secs(3600);

pub(crate) async fn run(mirror: Arc<RunningMirror>) {
    let me = mirror.broker.api.partitions.me();
    let is_manager = |image: &Arc<ClusterImage>| {
        let first = image.brokers.values().find(|broker| broker.is_active());
        first.is_some_and(|broker| broker.id == me) && mirror.is_active(image)
    };
    let mut images = mirror.broker.api.link.subscribe();
    while images.wait_for(is_manager).await.is_ok() {
        let replaced = async { _ = images.wait_for(|image| !is_manager(image)).await };
        tokio::select! {
            biased;
            () = replaced => {}
            () = Box::pin(follow_topics(&mirror)) => {}
            () = Box::pin(cut_over::run(&mirror)) => {}
            () = Box::pin(late_fences::watch(&mirror)) => {}
        }
        mirror.unsupported_configs.lock().clear();
        mirror.late_fences.lock().clear();
        mirror.set_problems("topics", Vec::new());
        mirror.set_problems("fences", Vec::new());
    }
}

async fn follow_topics(mirror: &RunningMirror) {
    let mut missing = BTreeSet::new();
    // The previous manager may only be paused.
    let mut needs_epoch = true;
    for round in 0..usize::MAX {
        let next_round = sleep(mirror.broker.refresh_interval());
        if mirror.has_configs_in_flight.swap(false, Ordering::Relaxed) || needs_epoch {
            needs_epoch = mirror.raise_config_epoch().await.is_err();
        }
        if let Ok(metadata) = mirror.source.metadata(None).await {
            let image = mirror.broker.api.image();
            let names = to_follow(mirror, &image, &metadata, round);
            let mut problems = conflicts(mirror, &image, &metadata);
            problems.extend(follow(mirror, &metadata, &names).await);
            problems.sort();
            mirror.set_problems("topics", problems);
            missing = stop_deleted(mirror, &image, &metadata, &missing).await;
        }
        store_caught_up(mirror).await;
        next_round.await;
    }
}

/// Returns the topics to look at in this round: the new ones, those with new partitions, and some of all others.
fn to_follow<'a>(mirror: &RunningMirror, image: &ClusterImage, metadata: &'a Metadata, round: usize) -> Vec<&'a str> {
    let mut new = Vec::new();
    let mut grown = Vec::new();
    let mut others = Vec::new();
    for (name, found) in metadata.topics.iter().map(|(name, found)| (name.as_str(), found)) {
        let partitions = found.as_ref().map_or(0, |topic| topic.partitions.len());
        match image.topic_by_name(name) {
            None if mirror.is_to_be_created(image, name) && partitions > 0 => new.push(name),
            Some(topic) if topic.in_mirror(&mirror.name).is_some_and(|state| state.is_copied()) => {
                if topic.partitions.len() < partitions { &mut grown } else { &mut others }.push(name);
            }
            Some(_) | None => {}
        }
    }
    let turn = |names: &[&'a str], count: usize| {
        let turns = names.len().div_ceil(count).max(1);
        names.chunks(count).nth(round % turns).unwrap_or_default().to_vec()
    };
    [turn(&new, CREATED_PER_ROUND), grown, turn(&others, CONFIGS_PER_ROUND)].concat()
}

/// Describes the source's topics that match, and whose records will never get here.
pub(crate) fn conflicts(mirror: &RunningMirror, image: &ClusterImage, metadata: &Metadata) -> Vec<String> {
    let conflict = |name: &str| {
        let found = metadata.topics[name].as_ref().ok();
        let Some(topic) = image.topic_by_name(name) else {
            let deleted = *image.mirrors.get(&mirror.name)?.excluded_ids.get(name)?;
            let id = TopicId::from_bytes(found?.id.into_bytes());
            return (id != deleted && !id.is_nil() && !deleted.is_nil()).then(|| {
                format!(
                    "topic {name} is new at the source, and is not mirrored because an earlier one was deleted here: \
                     run `highwater mirror restart {} {name}`, or add it to --exclude",
                    mirror.name
                )
            });
        };
        let Some(state) = topic.in_mirror(&mirror.name) else {
            return Some(format!("topic {name} is not mirrored, because a topic of that name exists here"));
        };
        // A fail-over of one topic gives up on what the source has under its name.
        let is_cut_over = matches!(state.state, MirrorState::Promoted { is_fail_over: false, .. });
        if is_cut_over && found.is_some() && how_deleted(metadata, topic).is_some() {
            return Some(format!("topic {name} was created again at the source after its promotion"));
        }
        let has_grown = found.is_some_and(|found| found.partitions.len() > topic.partitions.len());
        (state.is_promoted() && has_grown)
            .then(|| format!("topic {name} has gained partitions at the source after its promotion"))
    };
    mirror.patterns().topics(metadata).into_iter().filter_map(conflict).collect()
}

/// Describes the source's topics that match, and that the manager has yet to create or to stop. `metadata` has all
/// topics.
pub(crate) fn pending_changes(mirror: &RunningMirror, image: &ClusterImage, metadata: &Metadata) -> Vec<String> {
    let new = metadata.topics.keys().filter(|name| mirror.is_to_be_created(image, name));
    let new = new.map(|name| format!("topic {} is new at the source, and not mirrored yet", quoted(name)));
    let gone =
        image.mirror_topics(&mirror.name).filter(|(topic, state)| state.is_copied() && is_missing(metadata, topic));
    new.chain(gone.map(|(topic, _)| format!("the source does not show the same topic {} any more", topic.name)))
        .collect()
}

/// Describes the topics that have got partitions at the source, which the manager has yet to add.
pub(crate) fn pending_partitions(mirror: &RunningMirror, image: &ClusterImage, metadata: &Metadata) -> Vec<String> {
    let has_grown = |topic: &TopicState| {
        let found = metadata.topics.get(topic.name.as_str()).and_then(|found| found.as_ref().ok());
        found.is_some_and(|found| found.partitions.len() > topic.partitions.len())
    };
    let grown = image.mirror_topics(&mirror.name).filter(|(topic, state)| state.is_copied() && has_grown(topic));
    grown
        .map(|(topic, _)| format!("topic {} has new partitions at the source, which are not mirrored yet", topic.name))
        .collect()
}

/// Returns whether a topic may be deleted. The list of `all` topics also omits those that the mirror may not describe.
fn is_missing(all: &Metadata, topic: &TopicState) -> bool {
    !all.topics.contains_key(topic.name.as_str()) || how_deleted(all, topic).is_some()
}

/// Creates these topics, or gives them the source's partitions and configs. Returns what has failed.
async fn follow(mirror: &RunningMirror, metadata: &Metadata, names: &[&str]) -> Vec<String> {
    let config_epoch = mirror.config_epoch(&mirror.broker.api.image());
    let (configs, failed_request) = match mirror.source.topic_configs(names).await {
        Ok(configs) => (configs, None),
        Err(error) => (vec![Err(error.clone()); names.len()], Some(error)),
    };
    let mut problems = Vec::new();
    for (name, configs) in names.iter().zip(configs) {
        let followed = async {
            let topic = source_topic(metadata, name)?;
            let image = mirror.broker.api.image();
            let known = image.topic_by_name(name);
            // The patterns may have changed before the config epoch was read.
            if known.is_none() && !mirror.is_to_be_created(&image, name) {
                return Ok(());
            }
            // New partitions do not wait for configs that can't be read or applied.
            if known.is_some_and(|known| known.partitions.len() < topic.partitions as usize) {
                send(mirror, topic.clone(), config_epoch).await?;
            }
            let SourceConfigs { copied: configs, unsupported, .. } = configs?;
            if unsupported.is_empty() {
                mirror.unsupported_configs.lock().remove(*name);
            } else {
                mirror.unsupported_configs.lock().insert(name.to_string(), unsupported);
            }
            let differs =
                |known: &Arc<TopicState>| configs.iter().any(|(key, value)| known.configs.get(key) != Some(value));
            if known.is_none_or(differs) {
                // An outdated broker of the source may name fewer partitions.
                let partitions = topic.partitions.max(known.map_or(0, |known| known.partitions.len() as u32));
                send(mirror, SourceTopic { configs: Some(configs), partitions, ..topic }, config_epoch).await?;
            }
            Ok::<_, String>(())
        };
        match followed.await {
            Ok(()) => {}
            // One failed request is one problem, however many topics it was about.
            Err(why) if failed_request.as_ref().is_some_and(|error| error.message == why) => problems.push(why),
            Err(why) => problems.push(format!("topic {} can't follow the source: {why}", quoted(name))),
        }
    }
    problems
}

async fn send(mirror: &RunningMirror, topic: SourceTopic, config_epoch: MetadataVersion) -> Result<(), String> {
    let source_cluster_id = mirror.created.source_cluster_id.clone();
    let update = MirrorUpdate::Follow { source_cluster_id, topic, at: mirror.broker.now(), config_epoch };
    let Err(error) = mirror.update(update).await else { return Ok(()) };
    mirror.has_configs_in_flight.fetch_or(error.outcome == Outcome::Unknown, Ordering::Relaxed);
    Err(error.message)
}

/// Returns how the source has lost a topic. `None`: it has not, or does not say.
fn how_deleted(metadata: &Metadata, topic: &TopicState) -> Option<&'static str> {
    match metadata.topics.get(topic.name.as_str())? {
        Err(error) => {
            (*error == ResponseError::UnknownTopicOrPartition).then_some("the topic was deleted at the source")
        }
        Ok(found) => {
            let is_other = !topic.mirror.as_ref()?.has_source_id(TopicId::from_bytes(found.id.into_bytes()));
            is_other.then_some("the topic was deleted at the source, and created again")
        }
    }
}

/// Stops the topics that all of the source's brokers call deleted, in this round and in the one `before`. Returns those
/// of this round.
async fn stop_deleted(
    mirror: &RunningMirror,
    image: &ClusterImage,
    all: &Metadata,
    before: &BTreeSet<TopicId>,
) -> BTreeSet<TopicId> {
    let suspects: Vec<_> = image
        .mirror_topics(&mirror.name)
        .filter(|(topic, state)| state.is_copied() && is_missing(all, topic))
        .collect();
    let mut deleted = BTreeSet::new();
    if suspects.is_empty() {
        return deleted;
    }
    let names: Vec<String> = suspects.iter().map(|(topic, _)| topic.name.to_string()).collect();
    let Ok(responses) = mirror.source.metadata_of_each_broker(&names).await else { return deleted };
    for (topic, state) in suspects {
        let verdicts: Option<Vec<_>> = responses.iter().map(|metadata| how_deleted(metadata, topic)).collect();
        let Some(why) = verdicts.and_then(|mut verdicts| verdicts.pop()) else { continue };
        deleted.insert(topic.id);
        if before.contains(&topic.id) {
            tracing::error!(
                mirror = mirror.name, topic = %topic.name, why, "the mirror stops a topic, which keeps its records"
            );
            // After a failure, the next round tries again.
            let _ = mirror
                .update(MirrorUpdate::Stop { topic: topic.id, first_epoch: state.first_epoch, why: why.to_owned() })
                .await;
        }
    }
    deleted
}

/// Stores when the topics had caught up, for the next leaders of their partitions.
async fn store_caught_up(mirror: &RunningMirror) {
    let image = mirror.broker.api.image();
    let now = mirror.broker.now();
    let interval_of = |topic: &TopicState| {
        let config = topic.config();
        let interval = Duration::from_millis(config.delete_retention_ms / 8)
            .clamp(*CAUGHT_UP_INTERVAL.start(), *CAUGHT_UP_INTERVAL.end());
        // A topic can become compacted at any time, and must not count as behind then.
        if config.cleanup_policy.compacts() { interval } else { *CAUGHT_UP_INTERVAL.end() }.as_millis() as i64
    };
    let is_due = |topic: &TopicState, state: &TopicMirror, at: TimestampMs| {
        let stored = state.caught_up_at.filter(|_| state.has_caught_up);
        stored.is_none_or(|stored| at.get().saturating_sub(stored.get()) >= interval_of(topic))
    };
    let due: Vec<_> = image
        .mirror_topics(&mirror.name)
        .filter(|(topic, state)| state.is_copied() && is_due(topic, state, now))
        .collect();
    if due.is_empty() {
        return;
    }
    let reports = mirror.partition_reports().await;
    let topics = due.into_iter().filter_map(|(topic, state)| {
        let at = topic.iter().map(|(tp, _)| reports.get(&tp)?.caught_up_at).min()??;
        is_due(topic, state, at).then_some((topic.id, at))
    });
    let topics: Vec<_> = topics.collect();
    if !topics.is_empty() {
        // After a failure, the next round tries again.
        let _ = mirror.update(MirrorUpdate::CaughtUp { topics }).await;
    }
}
