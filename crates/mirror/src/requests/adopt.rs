//! Before a mirror is created, each broker tries the source, and compares the partitions that the mirror would adopt.
//! The operator gets all obstacles at once.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::try_join_all;
use highwater_kafka_client::Metadata;
use highwater_metadata::TopicState;
use highwater_types::{BrokerId, LeaderEpoch, Offset, RequestError, TopicPartition, words};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::losses::listed;
use crate::copy::{Checked, Failure, check};
use crate::nodes::NodeCall;
use crate::service::{Broker, MirrorService};
use crate::source::{Source, SourcePartition};

/// The time that a broker has to reach the source, and to compare the partitions that are adopted.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(60);

/// The result of comparing partitions that are to be adopted.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Adoption {
    warnings: Vec<String>,
    obstacles: Vec<String>,
}

impl MirrorService {
    /// Fails unless each broker can use the source, and the `adopted` topics can continue with its records. Returns
    /// warnings.
    pub(super) async fn prepare(
        &self,
        name: &str,
        source: &Source,
        source_cluster_id: &str,
        adopted: &[&str],
    ) -> Result<Vec<String>, RequestError> {
        let image = self.broker.api.image();
        let mut obstacles = Vec::from_iter(source.check_has_originals(adopted).await.err().map(String::from));
        let mut led: BTreeMap<BrokerId, Vec<TopicPartition>> =
            self.broker.running_brokers().into_iter().map(|id| (id, Vec::new())).collect();
        for topic in adopted.iter().filter_map(|name| image.topic_by_name(name)) {
            if let Some(other) = topic.mirror.as_ref().and_then(|state| state.mirror.as_ref()) {
                let name = &topic.name;
                obstacles
                    .push(format!("topic {name} belongs to mirror {other}: run `highwater mirror delete {other}`"));
            }
            for (tp, state) in topic.iter() {
                match state.leader() {
                    Some(leader) => led.entry(leader).or_default().push(tp),
                    None => obstacles.push(format!("{}-{} has no leader", topic.name, tp.partition)),
                }
            }
        }
        let prepare = |(broker, adopted)| async move {
            let call = NodeCall::Prepare { source_cluster_id: source_cluster_id.to_owned(), adopted };
            let prepared = timeout(PREPARE_TIMEOUT, self.broker.call::<Adoption>(broker, name, &call)).await;
            let prepared = prepared.unwrap_or_else(|_| Err(RequestError::invalid("it does not respond")));
            prepared.map_err(|error| RequestError::invalid(format!("broker {broker}: {}", error.message)))
        };
        let mut warnings = Vec::new();
        for adoption in try_join_all(led.into_iter().map(prepare)).await? {
            warnings.extend(adoption.warnings);
            obstacles.extend(adoption.obstacles);
        }
        obstacles.sort();
        if obstacles.is_empty() {
            return Ok(warnings);
        }
        let heading = "these topics can't be adopted; to copy one again, save the records that only this cluster has, \
                       and delete it here";
        let partitions = |rest: &[String]| words::join(rest.iter().filter_map(|obstacle| obstacle.split(':').next()));
        Err(RequestError::invalid(listed(heading, &obstacles, partitions)))
    }
}

/// Finds out whether the source continues the logs of these partitions, which this broker leads. Reports the first
/// obstacle of each topic, because the remedy applies to the whole topic.
pub(crate) async fn check_adoption(
    broker: &Broker,
    source: &Source,
    adopted: &[TopicPartition],
) -> Result<Adoption, RequestError> {
    let image = broker.api.partitions.image();
    let topics = adopted.chunk_by(|one, other| one.topic == other.topic);
    let topics: Vec<_> = topics.filter_map(|led| Some((image.topic(led[0].topic)?, led))).collect();
    let names: Vec<String> = topics.iter().map(|(topic, _)| topic.name.to_string()).collect();
    let metadata = source.metadata(Some(&names)).await?;
    let mut adoption = Adoption::default();
    for (topic, led) in topics {
        for tp in led {
            let why = match compare(broker, source, &metadata, topic, *tp).await {
                Ok(warning) => {
                    adoption.warnings.extend(warning);
                    continue;
                }
                Err(Failure::Retry(why) | Failure::Stop(why)) => why,
            };
            adoption.obstacles.push(format!("{}-{}: {why}", topic.name, tp.partition));
            break;
        }
    }
    Ok(adoption)
}

/// Fails unless the source is known to continue a partition's log. Returns a warning.
async fn compare(
    broker: &Broker,
    source: &Source,
    metadata: &Metadata,
    topic: &TopicState,
    tp: TopicPartition,
) -> Result<Option<String>, Failure> {
    let at = SourcePartition::find(metadata, &topic.name, tp.partition)?;
    let partition = broker.api.partitions.find(tp)?.for_mirror();
    if partition.producers()?.iter().any(|producer| producer.transaction_start.is_some()) {
        return Err(Failure::Retry("it has an open transaction; try again after its end".to_owned()));
    }
    let is_compacted = topic.config().cleanup_policy.compacts();
    let range = source.ranges(std::slice::from_ref(&at)).await.remove(0)?;
    let source_start = range.start;
    let why = match check(source, &at, range, &partition, LeaderEpoch::new(i32::MAX), is_compacted).await? {
        Checked::Continues { is_proven: true, .. } => {
            let start = partition.leader_positions()?.log_start;
            return Ok((source_start < start).then(|| {
                format!(
                    "{at} starts at offset {start} here, and at {source_start} at the source: the records between are \
                     not copied, unless you delete the topic here first"
                )
            }));
        }
        Checked::StartsLater { log_end: Offset::ZERO, .. } => return Ok(None),
        Checked::Continues { is_proven: false, .. } => {
            "the source has none of this log's last records, and has not taken over from it, so it may be another topic"
                .to_owned()
        }
        Checked::StartsLater { source_start, .. } => {
            format!("the source starts at offset {source_start}, beyond this log, so the two can't be compared")
        }
        Checked::EndsEarlier { log_end, source_end } => {
            format!("the source ends at offset {source_end}, and this log ends at {log_end}")
        }
    };
    Err(Failure::Stop(why))
}
