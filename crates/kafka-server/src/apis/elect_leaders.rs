//! ElectLeaders: elects the leaders of partitions (KIP-460). A preferred election makes the preferred replica the
//! leader again. An unclean election is for a partition that no replica can lead without losing records. It elects one
//! of those on unfenced brokers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use highwater_metadata::{Election, ElectionOutcome};
use highwater_security::Operation;
use highwater_types::{PartitionId, TopicPartition};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use kafka_protocol::messages::{ApiKey, ElectLeadersRequest, ElectLeadersResponse, TopicName};
use kafka_protocol::protocol::StrBytes;

use super::admin_items::{Deadline, ItemError, code_and_message};
use super::{Call, CloseConnection, Handler, KnownErrors};
use crate::layout::{Layout, array, int8, int32, int32s, text};

const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;
/// The time to forward a request to the controller, in addition to the time that the client allows for the election.
const FORWARDING_MS: i32 = 5_000;

pub(super) struct ElectLeaders;

impl Handler for ElectLeaders {
    type Request = ElectLeadersRequest;
    type Response = ElectLeadersResponse;
    const KEY: ApiKey = ApiKey::ElectLeaders;
    const VERSIONS: (i16, i16) = (0, 2);
    const LAYOUT: Layout = Layout { flexible: 2, fields: &[int8().since(1), array(&[text(), int32s()]), int32()] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(error_code, replica_election_results[partition_result[error_code]]);

    async fn handle(call: &Call, request: ElectLeadersRequest) -> Result<ElectLeadersResponse, CloseConnection> {
        // The permission is checked first, so that the response does not show which topics exist.
        if let Err(error) = call.access().check_cluster(&call.caller(), Operation::Alter) {
            return Ok(reject_all(request, &error.into(), call.version));
        }
        let mut response = ElectLeadersResponse::default();
        let election = match request.election_type {
            PREFERRED => Election::Preferred,
            UNCLEAN => Election::Unclean,
            _ => return Ok(response.with_error_code(ResponseError::InvalidRequest.code())),
        };
        let image = call.listener.api.link.image();
        let mut results: BTreeMap<TopicName, Vec<PartitionResult>> = BTreeMap::new();
        let mut partitions = BTreeSet::new();
        let is_all = request.topic_partitions.is_none();
        for topic in request.topic_partitions.into_iter().flatten() {
            let topic_id = image.topic_by_name(&topic.topic).map(|topic| topic.id);
            let topic_results = results.entry(topic.topic.clone()).or_default();
            for index in topic.partitions {
                match (topic_id, u32::try_from(index)) {
                    (Some(id), Ok(partition)) => {
                        partitions.insert(TopicPartition::new(id, PartitionId::new(partition)));
                    }
                    _ => topic_results.push(partition_result(index, &Err(ItemError::unknown_topic(&topic.topic)))),
                }
            }
        }
        let mut add = |tp: TopicPartition, result: &Result<(), ItemError>| {
            // A topic that was created after the request arrived is left out.
            if let Some(topic) = image.topic(tp.topic) {
                let name = StrBytes::from_string(topic.name.as_str().to_owned()).into();
                let index = i32::try_from(tp.partition.get()).unwrap_or(i32::MAX);
                results.entry(name).or_default().push(partition_result(index, result));
            }
        };
        // An empty list of partitions would elect leaders for all of them.
        if is_all || !partitions.is_empty() {
            let wait = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
            let deadline = Deadline::after_ms(request.timeout_ms.max(0).saturating_add(FORWARDING_MS));
            let caller = call.caller();
            let elected = call.listener.api.admin.elect_leaders(&caller, election, partitions.clone(), wait);
            match deadline.wait_for(elected).await {
                Ok(elected) => {
                    for (tp, outcome) in elected {
                        add(tp, &election_result(outcome));
                    }
                }
                Err(error) => {
                    response.error_code = code_of_request(&error, call.version);
                    for tp in partitions {
                        add(tp, &Err(error.clone()));
                    }
                }
            }
        }
        let not_empty =
            results.into_iter().filter(|(_, partitions)| !partitions.is_empty()).map(|(topic, partitions)| {
                ReplicaElectionResult::default().with_topic(topic).with_partition_result(partitions)
            });
        response.replica_election_results = not_empty.collect();
        Ok(response)
    }
}

/// Returns the response to a request that is rejected as a whole.
fn reject_all(request: ElectLeadersRequest, error: &ItemError, version: i16) -> ElectLeadersResponse {
    let results = request.topic_partitions.into_iter().flatten().map(|topic| {
        let partitions = topic.partitions.iter().map(|index| partition_result(*index, &Err(error.clone())));
        ReplicaElectionResult::default().with_partition_result(partitions.collect()).with_topic(topic.topic)
    });
    let code = code_of_request(error, version);
    ElectLeadersResponse::default().with_error_code(code).with_replica_election_results(results.collect())
}

/// Returns the error code of a whole request. Version 0 has errors only for partitions.
fn code_of_request(error: &ItemError, version: i16) -> i16 {
    if version == 0 { crate::error::NONE } else { error.error.code() }
}

fn partition_result(index: i32, result: &Result<(), ItemError>) -> PartitionResult {
    let (code, message) = code_and_message(result);
    PartitionResult::default().with_partition_id(index).with_error_code(code).with_error_message(message)
}

/// Returns the error of a partition that did not get the leader that was asked for.
fn election_result(outcome: ElectionOutcome) -> Result<(), ItemError> {
    use ResponseError as Error;
    let (error, message) = match outcome {
        ElectionOutcome::Elected => return Ok(()),
        ElectionOutcome::NotNeeded => (Error::ElectionNotNeeded, "the partition has the requested leader already"),
        ElectionOutcome::PreferredNotAvailable => (
            Error::PreferredLeaderNotAvailable,
            "the preferred replica is down or not in sync, or its storage can't be used",
        ),
        ElectionOutcome::NoReplicaAvailable => {
            (Error::EligibleLeadersNotAvailable, "no replica is online with a log that can be opened")
        }
        ElectionOutcome::Awaited => (
            Error::RequestTimedOut,
            "the controller still waits for the replicas to report the ends of their logs, and elects one of them then",
        ),
        ElectionOutcome::UnknownPartition => (Error::UnknownTopicOrPartition, "the partition does not exist"),
    };
    Err(ItemError::new(error, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_outcome_but_an_election_is_an_error() {
        assert!(election_result(ElectionOutcome::Elected).is_ok());
        for failed in [
            ElectionOutcome::NotNeeded,
            ElectionOutcome::PreferredNotAvailable,
            ElectionOutcome::NoReplicaAvailable,
            ElectionOutcome::Awaited,
            ElectionOutcome::UnknownPartition,
        ] {
            assert!(election_result(failed).is_err(), "{failed:?}");
        }
    }
}
