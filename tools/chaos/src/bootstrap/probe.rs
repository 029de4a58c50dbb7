//! Finds out whether the cluster can be reached, and which workloads it supports.

use std::collections::BTreeSet;

use futures::future::try_join_all;
use highwater_kafka_client::{Config, Connection, Error, ErrorKind};
use highwater_testkit::kafka::Context;
use highwater_testkit::kafka::suite::Workload;
use kafka_protocol::messages::{ConsumerGroupHeartbeatRequest, DeleteRecordsRequest, EndTxnRequest};

use crate::{Failure, Outcome};

/// Connects to every broker. A broker that is not reachable at its advertised address would look like a fault.
pub async fn connect_to_all(context: &Context) -> Outcome<Vec<Connection>> {
    let cluster = context.cluster_with(Config { sasl: context.sasl.clone(), ..Config::new("highwater-chaos") });
    let metadata = cluster.metadata(&[""; 0]).await.map_err(|error| {
        Failure(3, format!("the cluster can't be reached: {error}{}", advice(&error, context.sasl.is_some())))
    })?;
    if metadata.brokers.is_empty() {
        return Err(Failure(3, "the cluster has no broker that is ready; try again".to_owned()));
    }
    let connections = metadata.brokers.iter().map(async |broker| {
        cluster.broker(broker.id).await.map_err(|error| {
            Failure(3, format!("broker {} can't be reached at the address that it advertises: {error}", broker.id))
        })
    });
    try_join_all(connections).await
}

fn advice(error: &Error, has_user: bool) -> &'static str {
    match &error.kind {
        ErrorKind::Malformed(why) if why.contains("TLS") => "; add --tls or --tls-ca",
        ErrorKind::Closed(_) if has_user => "; if the listener uses TLS, add --tls or --tls-ca",
        ErrorKind::Closed(_) => "; the listener may need --tls, --tls-ca or --user",
        ErrorKind::Authentication(_) => "; check --user, its password and --sasl-mechanism",
        _ => "",
    }
}

/// Returns the first feature that a workload needs and a broker lacks.
fn missing_feature(workload: Workload, broker: &Connection) -> Option<&'static str> {
    use Workload::{ClassicPipeline, ConsumerGroup, ConsumerPipeline, Offsets, Table, Transactions, Trims};
    // Version 0 of the heartbeat was a preview. Kafka also lists the API while the feature is off.
    let has_consumer_groups = broker.version::<ConsumerGroupHeartbeatRequest>().is_ok_and(|version| version >= 1)
        && broker.finalized_feature("group.version") >= Some(1);
    let needs_transactions = matches!(workload, Transactions | Table | ClassicPipeline | ConsumerPipeline | Offsets);
    if matches!(workload, ConsumerGroup | ConsumerPipeline) && !has_consumer_groups {
        Some("the group protocol of KIP-848")
    } else if needs_transactions && broker.version::<EndTxnRequest>().is_err() {
        Some("transactions")
    } else if matches!(workload, Trims | Table) && broker.version::<DeleteRecordsRequest>().is_err() {
        Some("DeleteRecords")
    } else {
        None
    }
}

/// Returns the workloads that all brokers support, and a sentence for each of the others.
pub fn supported(wanted: &[Workload], brokers: &[Connection]) -> (BTreeSet<Workload>, Vec<String>) {
    let mut supported = BTreeSet::new();
    let mut left_out = Vec::new();
    for &workload in wanted {
        match brokers.iter().find_map(|broker| missing_feature(workload, broker)) {
            Some(feature) => left_out.push(format!("{workload} is left out: the cluster lacks {feature}")),
            None => _ = supported.insert(workload),
        }
    }
    (supported, left_out)
}
