//! Carries out the cut-overs that the metadata has in progress (M2).
//!
//! 1. *Fence* the source: create an ACL for each topic that denies Write to everybody. Wait until each leader has it.
//! 2. Read the log end offset of each partition. No transaction may be open; its markers pass the fence.
//! 3. Wait until each partition has committed exactly these records here, in the same leader epochs of the source.
//!    Raise the config epoch, and copy the configs for the last time.
//! 4. Read the offsets again, at least [`QUIET`] later. If they are the same, promote all topics in one decision.
//!
//! If that does not succeed in time, the topics follow the source again, and the fence is removed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use highwater_metadata::{ClusterImage, MirrorState, MirrorUpdate, TopicState, fence_acl};
use highwater_security::Acl;
use highwater_types::mutation::{self, Mutation};
use highwater_types::{MetadataVersion, Offset, TopicId, TopicPartition};
use kafka_protocol::ResponseError;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::service::RunningMirror;
use crate::source::{Boundary, SourceError, SourcePartition};

/// The time in which writes land that the source had authorized before it was fenced.
const QUIET: Duration = Duration::from_millis(500);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const UNFENCE_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The log end offset of each partition at the source.
type Ends = BTreeMap<TopicPartition, (SourcePartition, Offset)>;

/// Why a cut-over is not complete.
enum Obstacle {
    Wait(String),
    /// Waiting would not help.
    Fatal(String),
}

impl From<SourceError> for Obstacle {
    fn from(error: SourceError) -> Self {
        let is_fatal =
            matches!(error.code, Some(ResponseError::ClusterAuthorizationFailed | ResponseError::SecurityDisabled));
        if is_fatal { Self::Fatal(error.message) } else { Self::Wait(error.message) }
    }
}

/// One attempt to cut over.
struct CutOver<'a> {
    mirror: &'a RunningMirror,
    attempt: MetadataVersion,
    topics: Vec<TopicId>,
    fence: Vec<Acl>,
    is_fence_created: bool,
    /// The ends that were read behind the fence, and when they were first seen.
    ends: Option<(Ends, Instant)>,
}

pub(super) async fn run(mirror: &RunningMirror) {
    let mut images = mirror.broker.api.link.subscribe();
    loop {
        let image = Arc::clone(&images.borrow_and_update());
        let closing = image.mirror_topics(&mirror.name).find_map(|(_, state)| match state.state {
            MirrorState::Closing { attempt, timeout_ms } => Some((attempt, Duration::from_millis(timeout_ms))),
            _ => None,
        });
        if let Some((attempt, timeout)) = closing {
            CutOver::new(mirror, &image, attempt).run(Instant::now() + timeout).await;
            continue;
        }
        let problem = remove_fences(mirror, &image).await.err();
        mirror.set_problems(
            "fences",
            problem.iter().map(|why| format!("the fence of a failed cut-over can't be removed: {why}")).collect(),
        );
        tokio::select! {
            biased;
            changed = images.changed() => if changed.is_err() { return },
            () = sleep(UNFENCE_RETRY_PAUSE), if problem.is_some() => {}
        }
    }
}

/// Removes the fences of the cut-overs that have failed.
async fn remove_fences(mirror: &RunningMirror, image: &ClusterImage) -> Result<(), String> {
    let fenced = image.mirror_topics(&mirror.name).filter(|(_, state)| state.has_fence && !state.is_promoted());
    let (topics, fence): (Vec<_>, Vec<_>) = fenced.map(|(topic, _)| (topic.id, fence_acl(&topic.name))).unzip();
    if topics.is_empty() {
        return Ok(());
    }
    // The source's ACLs have no epoch. A replaced manager would remove the fence of its successor's cut-over.
    mirror.confirm_metadata().await?;
    let current = mirror.broker.api.image();
    let is_abandoned = |id: &TopicId| {
        let state = current.topic(*id).and_then(|topic| topic.mirror.as_deref());
        state.is_none_or(|state| state.attempt().is_none() && !state.is_promoted())
    };
    if !topics.iter().all(is_abandoned) {
        return Ok(());
    }
    match mirror.source.delete_acls(&fence).await {
        // The mirror was not allowed to create the fence either.
        Err(error) if error.code.is_some() && !mirror.source.acls().await?.iter().any(|acl| fence.contains(acl)) => {}
        deleted => deleted?,
    }
    mirror.update(MirrorUpdate::FenceRemoved { topics }).await.map_err(|error| error.message)
}

impl<'a> CutOver<'a> {
    fn new(mirror: &'a RunningMirror, image: &ClusterImage, attempt: MetadataVersion) -> Self {
        let closing: Vec<_> =
            image.mirror_topics(&mirror.name).filter(|(_, state)| state.attempt() == Some(attempt)).collect();
        let fence =
            closing.iter().filter(|(_, state)| state.has_fence).map(|(topic, _)| fence_acl(&topic.name)).collect();
        Self {
            mirror,
            attempt,
            topics: closing.iter().map(|(topic, _)| topic.id).collect(),
            fence,
            is_fence_created: false,
            ends: None,
        }
    }

    async fn run(mut self, deadline: Instant) {
        let mut why = "the source does not respond".to_owned();
        while let Ok(result) = timeout_at(deadline, Box::pin(self.try_to_promote())).await {
            match result {
                Ok(()) => return,
                Err(Obstacle::Wait(reason)) => why = reason,
                Err(Obstacle::Fatal(reason)) => {
                    why = reason;
                    break;
                }
            }
            sleep(RETRY_PAUSE).await;
        }
        tracing::warn!(mirror = self.mirror.name, why, "the cut-over has failed; its topics follow the source again");
        while self.mirror.update(MirrorUpdate::CutOverFailed { attempt: self.attempt, why: why.clone() }).await.is_err()
        {
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns the topics. Fails if one has left the cut-over, for example because it is stopped.
    fn closing_topics(&self) -> Result<Vec<Arc<TopicState>>, Obstacle> {
        let image = self.mirror.broker.api.image();
        let closing = |id: &TopicId| {
            let topic = image.topic(*id).ok_or_else(|| Obstacle::Fatal("a topic was deleted".to_owned()))?;
            match topic.mirror.as_deref().map(|mirror| &mirror.state) {
                Some(MirrorState::Closing { attempt, .. }) if *attempt == self.attempt => Ok(Arc::clone(topic)),
                Some(MirrorState::Stopped { why }) => {
                    Err(Obstacle::Fatal(format!("topic {} has stopped: {why}", topic.name)))
                }
                _ => Err(Obstacle::Fatal(format!("topic {} has left the cut-over", topic.name))),
            }
        };
        self.topics.iter().map(closing).collect()
    }

    async fn try_to_promote(&mut self) -> Result<(), Obstacle> {
        let topics = self.closing_topics()?;
        if !self.is_fence_created && !self.fence.is_empty() {
            self.mirror.confirm_metadata().await.map_err(Obstacle::Wait)?;
            self.closing_topics()?;
            self.mirror.source.create_acls(&self.fence).await?;
            self.is_fence_created = true;
        }
        let ends = self.read_ends(&topics).await?;
        let seen_at = self.ends.take().filter(|(before, _)| *before == ends).map_or_else(Instant::now, |(_, at)| at);
        self.ends = Some((ends.clone(), seen_at));
        if !mutation::is_on(Mutation::MirrorPromotesBeforeDrained) {
            self.check_drained(&ends).await?;
        }
        let names: Vec<String> = topics.iter().map(|topic| topic.name.to_string()).collect();
        let metadata = self.mirror.source.metadata(Some(&names)).await?;
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        self.mirror.raise_config_epoch().await.map_err(|error| Obstacle::Wait(error.message))?;
        super::follow(self.mirror, &metadata, &names)
            .await
            .pop()
            .map_or(Ok(()), |problem| Err(Obstacle::Wait(problem)))?;
        sleep_until(seen_at + QUIET).await;
        let last = self.read_ends(&topics).await?;
        if let Some((at, _)) = last.iter().find_map(|(tp, end)| (ends.get(tp) != Some(end)).then_some(end)) {
            return Err(Obstacle::Wait(format!("{at} still gets records at the source")));
        }
        let partitions = topics.iter().map(|topic| (topic.id, topic.partitions.len() as u32)).collect();
        let promoted = self.mirror.update(MirrorUpdate::Promote { attempt: self.attempt, partitions }).await;
        promoted.map_err(|error| Obstacle::Wait(error.message))?;
        tracing::info!(
            mirror = self.mirror.name,
            topics = topics.len(),
            "the cut-over is complete, and its topics accept writes"
        );
        Ok(())
    }

    /// Returns the ends of the source's logs. Fails unless their leaders enforce the fence, and no transaction is open.
    async fn read_ends(&self, topics: &[Arc<TopicState>]) -> Result<Ends, Obstacle> {
        let source = &self.mirror.source;
        let names: Vec<String> = topics.iter().map(|topic| topic.name.to_string()).collect();
        let responses = source.metadata_of_each_broker(&names).await?;
        let mut partitions = BTreeMap::new();
        for topic in topics {
            let name = topic.name.as_str();
            let has_more = |metadata: &&highwater_kafka_client::Metadata| {
                metadata.topics.get(name).is_some_and(|found| {
                    found.as_ref().is_ok_and(|found| found.partitions.len() > topic.partitions.len())
                })
            };
            if let Some(metadata) = responses.iter().find(has_more) {
                let problem = super::follow(self.mirror, metadata, &[name]).await.pop();
                return Err(Obstacle::Wait(
                    problem.unwrap_or_else(|| format!("topic {name} has new partitions at the source")),
                ));
            }
            for (tp, _) in topic.iter() {
                let found = responses.iter().map(|metadata| SourcePartition::of(metadata, topic, tp.partition));
                let newest = found.max_by_key(|found| found.as_ref().ok().map(|at| at.leader_epoch));
                partitions.insert(tp, newest.expect("one broker has responded")?);
            }
        }
        let (tps, at): (Vec<_>, Vec<_>) = partitions.into_iter().unzip();
        let leaders: BTreeSet<i32> = at.iter().map(|at| at.leader).filter(|_| !self.fence.is_empty()).collect();
        for leader in leaders {
            let acls: BTreeSet<Acl> = source.acls_of(Some(leader)).await?.into_iter().collect();
            if !self.fence.iter().all(|acl| acls.contains(acl)) {
                return Err(Obstacle::Wait(format!("broker {leader} of the source does not enforce the fence")));
            }
        }
        let stable = source.offsets(&at, Boundary::LastStable).await;
        let ends = source.offsets(&at, Boundary::LogEnd).await;
        let mut all = Ends::new();
        for (((tp, at), stable), end) in tps.into_iter().zip(at).zip(stable).zip(ends) {
            let end = end?;
            if stable? != end {
                return Err(Obstacle::Wait(format!(
                    "{at} has an open transaction at the source, or records that are not committed yet"
                )));
            }
            all.insert(tp, (at, end));
        }
        Ok(all)
    }

    async fn check_drained(&self, ends: &Ends) -> Result<(), Obstacle> {
        let reports = self.mirror.partition_reports().await;
        for (tp, (at, end)) in ends {
            let report =
                reports.get(tp).ok_or_else(|| Obstacle::Wait(format!("{at} has no leader here that responds")))?;
            if report.copied_to != *end || report.checked_in != Some(at.leader_epoch) {
                let problem = report.problem.as_ref().map(|problem| format!(": {problem}")).unwrap_or_default();
                let copied_to = report.copied_to;
                return Err(Obstacle::Wait(format!(
                    "{at} ends at offset {end} at the source, and at {copied_to} here{problem}"
                )));
            }
        }
        Ok(())
    }
}
