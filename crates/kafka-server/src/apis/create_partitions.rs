//! CreatePartitions: adds partitions to existing topics.

use highwater_broker::requests::{AlterTopic, PartitionQuota};
use highwater_security::Operation;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::{ApiKey, CreatePartitionsRequest, CreatePartitionsResponse};

use super::admin_items::{Deadline, ItemError, code_and_message, deduplicate, run_concurrently};
use super::create_topics::replicas;
use super::mutations::{partition_quota, throttle_time_ms};
use super::{Call, CloseConnection, Handler, KnownErrors};
use crate::layout::{Layout, array, int8, int32, int32s, text};

pub(super) struct CreatePartitions;

impl Handler for CreatePartitions {
    type Request = CreatePartitionsRequest;
    type Response = CreatePartitionsResponse;
    const KEY: ApiKey = ApiKey::CreatePartitions;
    const VERSIONS: (i16, i16) = (0, 3);
    const LAYOUT: Layout =
        Layout { flexible: 2, fields: &[array(&[text(), int32(), array(&[int32s()])]), int32(), int8()] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(results[error_code]);

    async fn handle(
        call: &Call,
        request: CreatePartitionsRequest,
    ) -> Result<CreatePartitionsResponse, CloseConnection> {
        let deadline = Deadline::after_ms(request.timeout_ms);
        let topics = deduplicate(request.topics, |topic| topic.name.clone());
        let quota = &partition_quota(call, Self::KEY);
        let add = |(topic, is_duplicate): (CreatePartitionsTopic, bool)| async move {
            let added = if is_duplicate {
                Err(ItemError::duplicate_topic(&topic.name))
            } else {
                add_partitions(call, quota, deadline, &topic, request.validate_only).await
            };
            let (code, message) = code_and_message(&added);
            let result = CreatePartitionsTopicResult::default().with_name(topic.name);
            result.with_error_code(code).with_error_message(message)
        };
        let results = run_concurrently(topics, add).await;
        Ok(CreatePartitionsResponse::default()
            .with_results(results)
            .with_throttle_time_ms(throttle_time_ms(call, quota)))
    }
}

async fn add_partitions(
    call: &Call,
    quota: &PartitionQuota<'_>,
    deadline: Deadline,
    topic: &CreatePartitionsTopic,
    validate_only: bool,
) -> Result<(), ItemError> {
    call.check_topic(Operation::Alter, &topic.name)?;
    let request = to_broker_request(topic, validate_only)?;
    deadline.wait_for(quota.alter_topic(&call.caller(), request)).await?;
    Ok(())
}

/// Converts a topic of the request to the type of the broker.
fn to_broker_request(topic: &CreatePartitionsTopic, validate_only: bool) -> Result<AlterTopic, ItemError> {
    let name = topic.name.to_string();
    let count = topic.count;
    let reject = |message| Err(ItemError::new(ResponseError::InvalidPartitions, message));
    let partitions = match u32::try_from(count) {
        Ok(partitions) if partitions > 0 => partitions,
        _ => return reject(format!("the number of partitions must be at least 1; it is {count}")),
    };
    if topic.assignments.as_ref().is_some_and(Vec::is_empty) {
        let message = "the list of assignments is empty; state one for each new partition, or null";
        return Err(ItemError::new(ResponseError::InvalidReplicaAssignment, message));
    }
    let new_partitions = topic.assignments.iter().flatten();
    let new_partitions = new_partitions.map(|one| replicas(&one.broker_ids)).collect::<Result<_, _>>()?;
    Ok(AlterTopic { name, partitions, must_grow: true, new_partitions, validate_only, ..Default::default() })
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::BrokerId;
    use kafka_protocol::messages::create_partitions_request::CreatePartitionsAssignment;
    use kafka_protocol::protocol::StrBytes;

    use super::*;

    #[test]
    fn the_new_number_of_partitions_must_be_positive_and_more_than_the_current_one() {
        let topic = CreatePartitionsTopic::default().with_name(StrBytes::from_static_str("t").into()).with_count(3);
        let error = |topic: &CreatePartitionsTopic| to_broker_request(topic, false).unwrap_err().error;
        assert_eq!(error(&topic.clone().with_count(0)), ResponseError::InvalidPartitions);
        assert_eq!(error(&topic.clone().with_count(-1)), ResponseError::InvalidPartitions);
        assert_eq!(error(&topic.clone().with_assignments(Some(Vec::new()))), ResponseError::InvalidReplicaAssignment);
        let grown = to_broker_request(&topic.clone().with_assignments(None), true).unwrap();
        assert!(grown.partitions == 3 && grown.must_grow && grown.validate_only && grown.new_partitions.is_empty());
        let one = CreatePartitionsAssignment::default().with_broker_ids(vec![BrokerId(2), BrokerId(1)]);
        let grown = to_broker_request(&topic.with_assignments(Some(vec![one])), false).unwrap();
        assert_eq!(grown.new_partitions[0], [2, 1].map(highwater_types::BrokerId::new));
    }
}
