//! Begins a cut-over, and waits for its outcome. The mirror's manager carries it out, also if the caller goes away.

use std::sync::Arc;
use std::time::Duration;

use highwater_broker::requests::Caller;
use highwater_metadata::{ClusterImage, MirrorCommand, MirrorState, TopicMirror, TopicState, fence_acl};
use highwater_security::{Operation, ResourceType};
use highwater_types::{ErrorCode, RequestError, TopicId, units};
use highwater_views::{MirrorStatus, MirrorStep, MirrorTopicState};

use super::{applies_to, check_accepted, find_topics};
use crate::service::{MirrorService, RunningMirror};

/// A topic that is further behind is not cut over, because its producers would wait for too long.
const BEHIND_MAX: Duration = Duration::from_secs(5);
/// A topic that got a record this recently probably still has producers at the source.
const UNWRITTEN_MIN: Duration = Duration::from_secs(10);
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
const TIMEOUT_MAX: Duration = Duration::from_secs(3600);

/// A request to cut over.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CutOver {
    pub mirror: String,
    /// Empty: all topics of the mirror that are not promoted.
    pub topics: Vec<String>,
    /// Creates no ACL at the source. M2 then holds only if all producers have left it.
    pub skips_fence: bool,
    /// Cuts over even if the source has received records in the last 10 s.
    pub is_forced: bool,
    /// Cuts over despite the losses at which [`MirrorStep::CutOver`] stops.
    pub accepts_loss: bool,
    /// The time after which the topics follow the source again. `None`: 60 s.
    pub timeout: Option<Duration>,
}

impl MirrorService {
    /// Promotes topics once they have all of the source's records, and returns the status after that.
    ///
    /// After an error whose outcome is known, the topics follow the source. A repeated request waits for the same
    /// cut-over.
    pub async fn cut_over(&self, caller: &Caller, request: CutOver) -> Result<MirrorStatus, RequestError> {
        let name = &request.mirror;
        let mirror = self.authorized(caller, Operation::Alter, name).await?;
        let image = self.broker.api.image();
        let topics = if request.topics.is_empty() {
            image.mirror_topics(name).map(|(topic, _)| Arc::clone(topic)).collect()
        } else {
            find_topics(&image, name, &request.topics)?
        };
        let is_unbegun =
            |topic: &&Arc<TopicState>| topic.unpromoted_mirror().is_some_and(|state| state.attempt().is_none());
        let unbegun: Vec<_> = topics.iter().filter(is_unbegun).cloned().collect();
        if !unbegun.is_empty() {
            check_progress(&mirror, &unbegun, request.is_forced).await?;
            mirror.source.check_has_originals(&Vec::from_iter(unbegun.iter().map(|topic| topic.name.as_str()))).await?;
            if !request.accepts_loss {
                Box::pin(check_losses(&mirror, &request.topics, &topics)).await?;
            }
            let topics = Box::pin(plan_fence(&mirror, &unbegun, request.skips_fence)).await?;
            let timeout_ms = request.timeout.unwrap_or(DEFAULT_TIMEOUT).min(TIMEOUT_MAX).as_millis() as u64;
            self.execute(caller, name, MirrorCommand::CutOver { topics, timeout_ms }).await?;
            // Without a fence to remove, this changes nothing. It returns once this broker's metadata has the cut-over.
            mirror.update(highwater_metadata::MirrorUpdate::FenceRemoved { topics: Vec::new() }).await?;
        }
        let ids: Vec<TopicId> =
            topics.iter().filter(|topic| topic.unpromoted_mirror().is_some()).map(|topic| topic.id).collect();
        let mut images = self.broker.api.link.subscribe();
        let ended = async {
            images.wait_for(|image| outcome(image, &ids).is_some()).await.ok().and_then(|image| outcome(&image, &ids))
        };
        let ended = tokio::select! {
            biased;
            () = self.broker.api.stopping.cancelled() => None,
            ended = ended => ended,
        };
        let stopping = || {
            RequestError::new(ErrorCode::BrokerShuttingDown, "this broker is shutting down, and the cut-over continues")
        };
        ended.ok_or_else(stopping)?.map_err(|why| RequestError::invalid(format!("the cut-over has failed: {why}")))?;
        Ok(mirror.status().await.unwrap_or_default())
    }
}

/// Returns how the cut-over of these topics has ended. `None`: it is in progress.
fn outcome(image: &ClusterImage, topics: &[TopicId]) -> Option<Result<(), String>> {
    let is_failed_over =
        |mirror: &TopicMirror| matches!(mirror.state, MirrorState::Promoted { is_fail_over: true, .. });
    let states: Vec<_> = topics.iter().filter_map(|id| image.topic(*id)?.unpromoted_mirror()).collect();
    if states.iter().any(|state| state.attempt().is_some()) {
        return None;
    }
    Some(match states.first() {
        None if topics
            .iter()
            .filter_map(|id| image.topic(*id)?.mirror.as_ref())
            .any(|mirror| is_failed_over(mirror)) =>
        {
            Err("a fail-over has promoted its topics, which may be missing records of the source".to_owned())
        }
        None => Ok(()),
        Some(state) => Err(match &state.state {
            MirrorState::Stopped { why } => why.clone(),
            _ => state.cut_over_failure.clone().unwrap_or_default(),
        }),
    })
}

/// Fails if a cut-over of `topics` would lose something. `named` has their names, or is empty for all topics.
async fn check_losses(
    mirror: &RunningMirror,
    named: &[String],
    topics: &[Arc<TopicState>],
) -> Result<(), RequestError> {
    let status = mirror.surveyed_status().await.map_err(|error| {
        RequestError::invalid(format!("it is not known what would be lost: {error}; --accept-loss skips this check"))
    })?;
    if named.is_empty() && mirror.broker.api.image().mirror_topics(&mirror.name).count() > topics.len() {
        return Err(RequestError::invalid("the mirror has just added a topic; try again"));
    }
    check_accepted(&status.losses_of(MirrorStep::CutOver, named), false, "--accept-loss")
}

/// Fails unless the topics are ready for a cut-over.
async fn check_progress(
    mirror: &RunningMirror,
    topics: &[Arc<TopicState>],
    is_forced: bool,
) -> Result<(), RequestError> {
    let status = mirror.status().await.unwrap_or_default();
    for topic in status.topics.iter().filter(|status| topics.iter().any(|topic| topic.name.as_str() == status.topic)) {
        let name = &topic.topic;
        let problem = topic.problem.as_ref().map(|problem| format!(" ({problem})")).unwrap_or_default();
        if topic.state == MirrorTopicState::Stopped {
            return Err(RequestError::invalid(format!(
                "topic {name} is stopped{problem}, so it may be missing records of the source; restart it, fail it \
                 over, or delete it here"
            )));
        }
        if let Some(behind) = topic.behind().filter(|behind| *behind > BEHIND_MAX) {
            let behind = units::format_duration(behind);
            return Err(RequestError::invalid(format!(
                "topic {name} is {behind} behind the source{problem}; cut over once it has caught up"
            )));
        }
        if let Some(ago) = topic.source_written_ago.filter(|ago| *ago < UNWRITTEN_MIN && !is_forced) {
            return Err(RequestError::invalid(format!(
                "topic {name} got a record at the source {} ago: stop its producers and wait for {}, or use --force",
                units::format_duration(ago),
                units::format_duration(UNWRITTEN_MIN)
            )));
        }
    }
    Ok(())
}

/// Returns whether a broker with this host belongs to Amazon MSK. Kafka's protocol does not tell whether that cluster
/// accepts IAM identities.
fn is_amazon_msk(host: &str) -> bool {
    let host = host.to_ascii_lowercase();
    let labels: Vec<&str> = host.split('.').collect();
    labels.windows(3).any(|labels| matches!(labels, ["kafka" | "kafka-serverless", _region, "amazonaws"]))
}

/// Returns for each topic whether the cut-over creates a fence.
async fn plan_fence(
    mirror: &RunningMirror,
    topics: &[Arc<TopicState>],
    skips_fence: bool,
) -> Result<Vec<(TopicId, bool)>, RequestError> {
    if skips_fence {
        return Ok(topics.iter().map(|topic| (topic.id, false)).collect());
    }
    let advice = "make sure that all its producers have stopped, and use --no-fence";
    let brokers = mirror.source.metadata(Some(&[])).await?.brokers;
    if brokers.iter().any(|broker| is_amazon_msk(&broker.address.host)) {
        return Err(RequestError::invalid(format!(
            "the source is Amazon MSK, where no ACL stops an IAM identity, so it can't be fenced: deny \
             kafka-cluster:WriteData in the IAM policies and Write to User:* in an ACL, or {advice}"
        )));
    }
    let acls = mirror
        .source
        .acls()
        .await
        .map_err(|error| RequestError::invalid(format!("the source can't be fenced: {error}; or {advice}")))?;
    let plan = |topic: &Arc<TopicState>| {
        // With allow.everyone.if.no.acl.found, the first ACL of a topic would also lock out its consumers and the
        // mirror.
        if !acls.iter().any(|acl| applies_to(acl, ResourceType::Topic, topic.name.as_str())) {
            return Err(RequestError::invalid(format!(
                "topic {} has no ACLs at the source, so it can't be fenced: {advice}",
                topic.name
            )));
        }
        let is_own = topic.mirror.as_ref().is_some_and(|state| state.has_fence);
        if !is_own && acls.contains(&fence_acl(&topic.name)) {
            let name = &topic.name;
            return Err(RequestError::invalid(format!(
                "topic {name} is already fenced at the source. If another cluster has promoted it, do not cut over. \
                 If a cut-over has failed, run `highwater explain` on its cluster. If an operator has fenced it on \
                 purpose, {advice}"
            )));
        }
        Ok((topic.id, true))
    };
    topics.iter().map(plan).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amazon_msk_is_told_from_kafka_on_ec2() {
        assert!(is_amazon_msk("b-1.orders.abc123.c2.kafka.eu-west-1.amazonaws.com"));
        assert!(is_amazon_msk("b-1.orders.abc123.c2.kafka.cn-north-1.amazonaws.com.cn"));
        assert!(!is_amazon_msk("ec2-192-0-2-1.eu-west-1.compute.amazonaws.com"));
        assert!(!is_amazon_msk("kafka.example.org"));
    }
}
