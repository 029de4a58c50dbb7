//! The calls between the brokers of this cluster about a mirror: both of their ends.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use highwater_diagnostics::{MirrorReport, MirroredPartition};
use highwater_metadata::check_mirror_name;
use highwater_proto::internal::CallMirrorRequest;
use highwater_proto::internal::mirror_nodes_client::MirrorNodesClient;
use highwater_proto::{MESSAGE_SIZE_MAX, request_error};
use highwater_types::{BrokerId, ErrorCode, RequestError, TopicId, TopicPartition};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::requests::check_adoption;
use crate::service::{Broker, MirrorService, RunningMirror};
use crate::{groups, source_ends, verify};

const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// A request to one broker.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum NodeCall {
    /// Returns the broker's [`MirrorReport`].
    Report,
    /// Before the mirror is created: fails unless the broker reaches all brokers of the source. Compares the
    /// partitions in `adopted`, which the broker leads, and returns their warnings and obstacles.
    Prepare { source_cluster_id: String, adopted: Vec<TopicPartition> },
    /// Compares a partition that the broker leads with the source's, and returns a [`verify::Outcome`].
    VerifyPartition(TopicPartition),
    /// Does the same for the groups that the broker coordinates.
    VerifyGroups,
    /// Asks the source again, copies the offsets of these groups once more, and returns the [`MirrorReport`] after
    /// that.
    Refresh,
    /// After these topics are adopted: deletes the sequence numbers that publishers have stored in them.
    ForgetPublishers(Vec<TopicId>),
}

impl Broker {
    /// Calls a broker, which may be this one. The call has no timeout.
    pub async fn call<T: DeserializeOwned>(
        &self,
        broker: BrokerId,
        mirror: &str,
        call: &NodeCall,
    ) -> Result<T, RequestError> {
        let image = self.api.image();
        let unknown = || RequestError::new(ErrorCode::UnknownBroker, format!("broker {broker} is not registered"));
        let channel = self.api.link.peers().channel(&image.broker(broker).ok_or_else(unknown)?.internal_endpoint);
        let mut client = MirrorNodesClient::new(channel).max_decoding_message_size(MESSAGE_SIZE_MAX);
        let call = serde_json::to_vec(call).expect("a call serializes").into();
        let response = client.call_mirror(CallMirrorRequest { mirror: mirror.to_owned(), call }).await;
        let response = response.map_err(|status| request_error(&status))?.into_inner().response;
        serde_json::from_slice(&response).map_err(|error| RequestError::new(ErrorCode::Internal, error.to_string()))
    }

    /// Calls all brokers that are not fenced.
    pub async fn call_all<T: DeserializeOwned>(&self, mirror: &str, call: &NodeCall) -> Result<Vec<T>, RequestError> {
        try_join_all(self.running_brokers().into_iter().map(|broker| self.call(broker, mirror, call))).await
    }

    /// Returns the brokers that are not fenced.
    pub fn running_brokers(&self) -> Vec<BrokerId> {
        self.api.image().brokers.values().filter(|broker| !broker.fenced).map(|broker| broker.id).collect()
    }
}

impl RunningMirror {
    async fn fresh_report(&self) -> MirrorReport {
        let (ends, ()) = tokio::join!(source_ends::refresh(self), groups::refresh(self));
        MirrorReport { source_problem: ends.err().map(String::from).or(self.source.problem()), ..self.report() }
    }

    /// Returns the reports of all brokers that are not fenced.
    pub async fn reports(&self) -> Vec<(BrokerId, MirrorReport)> {
        let ask = |broker: BrokerId| async move {
            if broker == self.broker.api.partitions.me() {
                return (broker, self.report());
            }
            let report = timeout(REPORT_TIMEOUT, self.broker.call(broker, &self.name, &NodeCall::Report)).await;
            (broker, report.ok().and_then(Result::ok).unwrap_or_else(|| missing_report(broker)))
        };
        join_all(self.broker.running_brokers().into_iter().map(ask)).await
    }

    /// Returns the progress of the partitions whose leaders respond.
    pub async fn partition_reports(&self) -> BTreeMap<TopicPartition, MirroredPartition> {
        let reports = self.reports().await;
        let image = self.broker.api.image();
        let all = reports
            .into_iter()
            .flat_map(|(broker, report)| report.partitions.into_iter().map(move |one| (broker, one)));
        let led = all.filter(|(broker, one)| {
            image.partition(one.partition).is_some_and(|state| state.leader() == Some(*broker))
        });
        led.map(|(_, one)| (one.partition, one)).collect()
    }
}

/// Stands in for the report of a broker that does not respond.
pub(crate) fn missing_report(broker: BrokerId) -> MirrorReport {
    let problem = format!("broker {broker} does not report on its topics and groups");
    MirrorReport { problems: vec![problem], ..MirrorReport::default() }
}

fn to_json(response: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(response).expect("a response serializes")
}

impl MirrorService {
    /// Responds to the call of a broker. Both `call` and the response are JSON.
    pub async fn handle_node_call(&self, mirror: &str, call: &[u8]) -> Result<Vec<u8>, RequestError> {
        check_mirror_name(mirror).map_err(RequestError::invalid)?;
        Ok(match serde_json::from_slice(call).map_err(|error| RequestError::invalid(error.to_string()))? {
            NodeCall::Report => to_json(&self.running_mirror(mirror)?.report()),
            NodeCall::Prepare { source_cluster_id, adopted } => {
                let source = self.broker.source(mirror, Some(source_cluster_id));
                for broker in source.brokers().await? {
                    source.open(broker).await?;
                }
                to_json(&Box::pin(check_adoption(&self.broker, &source, &adopted)).await?)
            }
            NodeCall::VerifyPartition(tp) => {
                to_json(&Box::pin(verify::partition(&*self.running_mirror(mirror)?, tp)).await?)
            }
            NodeCall::VerifyGroups => to_json(&Box::pin(groups::verify(&*self.running_mirror(mirror)?)).await?),
            NodeCall::Refresh => to_json(&Box::pin(self.running_mirror(mirror)?.fresh_report()).await),
            NodeCall::ForgetPublishers(topics) => to_json(&groups::forget_publishers(&self.broker, &topics).await?),
        })
    }
}
