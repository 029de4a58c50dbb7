//! The share session of a consumer with one broker: ShareFetch and ShareAcknowledge in version 1.

use std::collections::{BTreeMap, BTreeSet};

use highwater_kafka_client::{Connection, Metadata, text};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::share_acknowledge_request::{self, AcknowledgePartition, AcknowledgeTopic};
use kafka_protocol::messages::share_fetch_request::{self, FetchPartition, FetchTopic, ForgottenTopic};
use kafka_protocol::messages::share_fetch_response::PartitionData;
use kafka_protocol::messages::{MetadataRequest, ShareAcknowledgeRequest, ShareFetchRequest};
use uuid::Uuid;

use super::heartbeats::Membership;
use crate::history::{Decision, DeliveryId};
use crate::workloads::queues::Application;

const CLOSING_EPOCH: i32 = -1;
/// `fetch.max.wait.ms`
const MAX_WAIT_MS: i32 = 500;

/// The session is over, and its connection is closed. The consumer opens another one.
pub struct SessionLost;

/// The acknowledgements that were not sent yet, by partition and offset.
type Unsent = BTreeMap<i32, BTreeMap<i64, (DeliveryId, Decision)>>;

pub struct Session<'a> {
    application: &'a Application,
    member: &'a Membership,
    topic_id: Uuid,
    connection: Connection,
    epoch: i32,
    partitions: BTreeSet<i32>,
    unsent: Unsent,
    /// The leader epochs that this broker has reported. It can't deliver in an earlier one.
    pub leader_epochs: BTreeMap<i32, i32>,
}

impl<'a> Session<'a> {
    /// Returns a session that its first fetch opens.
    pub fn new(application: &'a Application, member: &'a Membership, topic_id: Uuid, connection: Connection) -> Self {
        let (partitions, unsent, leader_epochs) = Default::default();
        Self { application, member, topic_id, connection, epoch: 0, partitions, unsent, leader_epochs }
    }

    /// Asks this broker for its leader epochs. Stock clients don't, but a response to ShareFetch does not tell them,
    /// and reports of the oracle name them.
    pub async fn learn_leader_epochs(&mut self) -> Result<(), SessionLost> {
        let name = &*self.member.coordinator.topic;
        let topic = MetadataRequestTopic::default().with_name(Some(text(name).into()));
        let request = MetadataRequest::default().with_topics(Some(vec![topic])).with_allow_auto_topic_creation(false);
        let metadata = Metadata::from(self.connection.call(|_| request).await.map_err(|_| SessionLost)?);
        if let Some(Ok(topic)) = metadata.topics.get(name)
            && topic.id == self.topic_id
        {
            self.leader_epochs = topic.partitions.iter().map(|(index, known)| (*index, known.leader_epoch)).collect();
        }
        Ok(())
    }

    /// Notes a decision, which the next request takes along.
    pub fn add(&mut self, partition: i32, offset: i64, delivery: DeliveryId, decision: Decision) {
        self.unsent.entry(partition).or_default().insert(offset, (delivery, decision));
    }

    /// Sends the waiting acknowledgements, and acquires records of `wanted`. The request names only the partitions that
    /// are new in the session, or that have acknowledgements.
    pub async fn fetch(&mut self, wanted: &BTreeSet<i32>, max_records: i32) -> Result<Vec<PartitionData>, SessionLost> {
        let sent = std::mem::take(&mut self.unsent);
        let named: BTreeSet<i32> = wanted.difference(&self.partitions).chain(sent.keys()).copied().collect();
        let partitions = named.iter().map(|index| {
            let batches = batches(&sent, *index).map(|(offset, types)| {
                let batch = share_fetch_request::AcknowledgementBatch::default().with_acknowledge_types(types);
                batch.with_first_offset(offset).with_last_offset(offset)
            });
            FetchPartition::default().with_partition_index(*index).with_acknowledgement_batches(batches.collect())
        });
        let topic = FetchTopic::default().with_topic_id(self.topic_id).with_partitions(partitions.collect());
        let unwanted = self.partitions.union(&named).filter(|index| !wanted.contains(index)).copied();
        let forgotten = ForgottenTopic::default().with_topic_id(self.topic_id).with_partitions(unwanted.collect());
        let request = ShareFetchRequest::default()
            .with_group_id(Some(self.member.coordinator.group_id()))
            .with_member_id(Some(text(&self.member.member_id)))
            .with_share_session_epoch(self.epoch)
            .with_max_wait_ms(MAX_WAIT_MS)
            .with_min_bytes(1)
            .with_max_bytes(50 << 20)
            .with_max_records(max_records)
            .with_batch_size(max_records)
            .with_topics(Vec::from_iter(Some(topic).filter(|topic| !topic.partitions.is_empty())))
            .with_forgotten_topics_data(Vec::from_iter(Some(forgotten).filter(|topic| !topic.partitions.is_empty())));
        self.partitions.clone_from(wanted);
        let response = self.connection.call(|_| request).await.map_err(|_| SessionLost)?;
        self.advance(response.error_code)?;
        let partitions: Vec<_> = response.responses.into_iter().flat_map(|topic| topic.partitions).collect();
        self.report(&sent, partitions.iter().map(|one| (one.partition_index, one.acknowledge_error_code)));
        Ok(partitions)
    }

    /// Sends the waiting acknowledgements by themselves, as `commitSync` does.
    pub async fn acknowledge(&mut self) -> Result<(), SessionLost> {
        let sent = std::mem::take(&mut self.unsent);
        let partitions = sent.keys().map(|index| {
            let batches = batches(&sent, *index).map(|(offset, types)| {
                let batch = share_acknowledge_request::AcknowledgementBatch::default().with_first_offset(offset);
                batch.with_last_offset(offset).with_acknowledge_types(types)
            });
            AcknowledgePartition::default().with_partition_index(*index).with_acknowledgement_batches(batches.collect())
        });
        let topic = AcknowledgeTopic::default().with_topic_id(self.topic_id).with_partitions(partitions.collect());
        let request = ShareAcknowledgeRequest::default()
            .with_group_id(Some(self.member.coordinator.group_id()))
            .with_member_id(Some(text(&self.member.member_id)))
            .with_share_session_epoch(self.epoch)
            .with_topics(Vec::from_iter((!sent.is_empty()).then_some(topic)));
        let response = self.connection.call(|_| request).await.map_err(|_| SessionLost)?;
        self.advance(response.error_code)?;
        let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        self.report(&sent, partitions.map(|one| (one.partition_index, one.error_code)));
        Ok(())
    }

    /// Sends the waiting acknowledgements, and ends the session.
    pub async fn close(mut self) {
        self.epoch = CLOSING_EPOCH;
        // The session is over whether or not this succeeds.
        let _ = self.acknowledge().await;
    }

    /// Goes on to the next epoch, unless the request was rejected as a whole.
    fn advance(&mut self, error_code: i16) -> Result<(), SessionLost> {
        use ResponseError::{InvalidShareSessionEpoch, ShareSessionLimitReached, ShareSessionNotFound};
        let Some(error) = ResponseError::try_from_code(error_code) else {
            self.epoch += 1;
            return Ok(());
        };
        if !matches!(error, ShareSessionNotFound | InvalidShareSessionEpoch | ShareSessionLimitReached) {
            self.member
                .coordinator
                .throw(format!("a request in share session epoch {} failed with {error}", self.epoch));
        }
        Err(SessionLost)
    }

    /// Records the outcomes of acknowledgements, from the error code of each partition.
    fn report(&self, sent: &Unsent, codes: impl Iterator<Item = (i32, i16)>) {
        let codes: BTreeMap<i32, i16> = codes.collect();
        for (partition, decisions) in sent {
            let Some(code) = codes.get(partition) else {
                self.member.coordinator.throw(format!("the acknowledgements of partition {partition} got no response"));
                continue;
            };
            let error = ResponseError::try_from_code(*code).map(|error| error.to_string());
            decisions.values().for_each(|(delivery, _)| self.application.on_outcome(*delivery, error.clone(), true));
        }
    }
}

/// The offsets to acknowledge in a partition, each with its type.
fn batches(unsent: &Unsent, partition: i32) -> impl Iterator<Item = (i64, Vec<i8>)> {
    unsent.get(&partition).into_iter().flatten().map(|(offset, (_, decision))| {
        let code = match decision {
            Decision::Accept => 1,
            Decision::Release => 2,
            Decision::Reject => 3,
            Decision::ReleaseAfter(_) | Decision::Renew => unreachable!("version 1 has no type for {decision:?}"),
        };
        (*offset, vec![code])
    })
}
