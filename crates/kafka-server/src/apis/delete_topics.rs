//! DeleteTopics: deletes topics by name, or in version 6 also by id.

use highwater_broker::requests::{PartitionQuota, TopicToDelete};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{ApiKey, DeleteTopicsRequest, DeleteTopicsResponse, TopicName};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use super::admin_items::{Deadline, ItemError, code_and_message, duplicates, run_concurrently};
use super::mutations::{partition_quota, throttle_time_ms};
use super::{Call, CloseConnection, Handler, KnownErrors};
use crate::apis::topics::{topic_id, uuid_of};
use crate::layout::{Layout, array, int32, text, texts, uuid};

pub(super) struct DeleteTopics;

impl Handler for DeleteTopics {
    type Request = DeleteTopicsRequest;
    type Response = DeleteTopicsResponse;
    const KEY: ApiKey = ApiKey::DeleteTopics;
    const VERSIONS: (i16, i16) = (1, 6);
    const LAYOUT: Layout =
        Layout { flexible: 4, fields: &[array(&[text(), uuid()]).since(6), texts().until(5), int32()] };
    const KNOWN_ERRORS: KnownErrors = KnownErrors::Any;
    common_fields!(responses[error_code]);

    async fn handle(call: &Call, request: DeleteTopicsRequest) -> Result<DeleteTopicsResponse, CloseConnection> {
        let deadline = Deadline::after_ms(request.timeout_ms);
        let by_name = |name| DeleteTopicState::default().with_name(Some(name));
        let topics: Vec<_> = request.topic_names.into_iter().map(by_name).chain(request.topics).collect();
        // A request that has the name and the id of the same topic lists it twice, too.
        let identities: Vec<_> = topics.iter().map(|topic| identity(call, topic)).collect();
        let duplicates = duplicates(identities.iter().filter_map(|identity| identity.clone().ok()));
        let quota = &partition_quota(call, Self::KEY);
        let delete = |(topic, identity): (DeleteTopicState, Result<TopicIdentity, ItemError>)| {
            let is_duplicate = identity.as_ref().is_ok_and(|identity| duplicates.contains(identity));
            async move {
                let deleted = match identity {
                    Ok(_) if is_duplicate => Err(ItemError::invalid("the topic is in the request more than once")),
                    Ok(_) => delete(call, quota, deadline, &topic).await,
                    Err(error) => Err(error),
                };
                let (code, message) = code_and_message(&deleted);
                let (name, id) = deleted.unwrap_or((topic.name, topic.topic_id));
                let result = DeletableTopicResult::default().with_name(name).with_topic_id(id);
                result.with_error_code(code).with_error_message(message)
            }
        };
        let responses = run_concurrently(topics.into_iter().zip(identities).collect(), delete).await;
        let throttle_time_ms = throttle_time_ms(call, quota);
        let mut response =
            DeleteTopicsResponse::default().with_responses(responses).with_throttle_time_ms(throttle_time_ms);
        // Versions before 6 have no field for the id.
        if call.version < 6 {
            response.responses.iter_mut().for_each(|one| one.topic_id = Uuid::nil());
        }
        Ok(response)
    }
}

/// The topic that an item of the request names.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum TopicIdentity {
    Id(Uuid),
    /// This broker knows no topic of this name, or the client may not know of it.
    Name(String),
}

fn identity(call: &Call, topic: &DeleteTopicState) -> Result<TopicIdentity, ItemError> {
    let image = call.listener.api.link.image();
    match (&topic.name, topic.topic_id.is_nil()) {
        (Some(name), true) => {
            let known = image.topic_by_name(name).filter(|_| call.may_describe(name));
            let known = known.map(|topic| Uuid::from_bytes(*topic.id.as_bytes()));
            Ok(known.map_or_else(|| TopicIdentity::Name(name.to_string()), TopicIdentity::Id))
        }
        (None, false) => Ok(TopicIdentity::Id(topic.topic_id)),
        (Some(_), false) => {
            Err(ItemError::invalid("the request has both the name and the id of a topic; state only one of them"))
        }
        (None, true) => Err(ItemError::invalid("the request has neither the name nor the id of a topic")),
    }
}

async fn delete(
    call: &Call,
    quota: &PartitionQuota<'_>,
    deadline: Deadline,
    topic: &DeleteTopicState,
) -> Result<(Option<TopicName>, Uuid), ItemError> {
    let to_delete = match &topic.name {
        Some(name) => TopicToDelete::Name(name.to_string()),
        None => TopicToDelete::Id(topic_id(topic.topic_id), String::new()),
    };
    let image = call.listener.api.image();
    let known = match &topic.name {
        Some(name) => image.topic_by_name(name),
        None => image.topic(topic_id(topic.topic_id)),
    };
    let deleted = deadline.wait_for(quota.delete_topic(&call.caller(), to_delete)).await;
    let deleted = deleted.map_err(|error| match (&topic.name, error.error, known) {
        // As in Kafka, `Describe` is enough to learn that there is nothing to delete.
        (Some(name), ResponseError::TopicAuthorizationFailed, None) if call.may_describe(name) => {
            ItemError::unknown_topic(name)
        }
        _ => error,
    })?;
    let known = known.filter(|known| call.may_describe(known.name.as_str()));
    let known_name = || known.map(|known| TopicName(StrBytes::from_string(known.name.as_str().to_owned())));
    let name = topic.name.clone().or_else(known_name);
    Ok((name, uuid_of(deleted)))
}
