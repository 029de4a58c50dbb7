//! Sends the traces of finished requests to an OpenTelemetry collector.

use std::sync::Arc;
use std::time::Duration;

use highwater_env::{Net, TcpNet, foreign_channel};
use highwater_limits::LogLimiter;
use highwater_proto::otlp;
use highwater_proto::otlp::trace_service_client::TraceServiceClient;
use highwater_types::{HostPort, innermost_cause};
use tokio::time::{sleep, timeout};

use crate::metrics::ReplicaMetrics;
use crate::partitions::Partitions;
use crate::traces::{QUEUE_MAX, Tracer, export_request};

/// The pause between two calls. With [`QUEUE_MAX`], it limits the traces that are sent in a second.
const PAUSE: Duration = Duration::from_secs(1);
/// The timeout of a call.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval at which failures are logged, at most.
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) async fn run(partitions: Arc<Partitions>, metrics: Arc<ReplicaMetrics>, tracer: Arc<Tracer>) {
    let Some(mut finished) = tracer.take_finished() else { return };
    // The collector is not a node of the cluster, so it does not have the certificates of the nodes.
    let net: Arc<dyn Net> = Arc::new(TcpNet);
    let failures = LogLimiter::every(FAILURE_LOG_INTERVAL);
    let mut traces = Vec::new();
    while finished.recv_many(&mut traces, QUEUE_MAX).await > 0 {
        let request = export_request(&traces, partitions.me(), &partitions.image(), tracer.entropy());
        let count = traces.len() as u64;
        traces.clear();
        match send(&net, tracer.collector(), request).await {
            Ok(()) => metrics.traces_sent.add(count),
            Err(reason) => {
                metrics.traces_dropped.add(count);
                if let Some(held_back) = failures.admit() {
                    tracing::warn!(
                        collector = %tracer.collector(), reason, held_back,
                        "the collector (tracing.otlp_endpoint) has not accepted the traces of slow requests: they are \
                         dropped"
                    );
                }
            }
        }
        sleep(PAUSE).await;
    }
}

/// Sends traces on a connection of their own. Slow requests can be hours apart, and in that time an idle connection can
/// break without a sign of it. Returns the reason if the collector has not taken all of them.
async fn send(
    net: &Arc<dyn Net>,
    collector: &HostPort,
    request: otlp::ExportTraceServiceRequest,
) -> Result<(), String> {
    let mut client = TraceServiceClient::new(foreign_channel(net, collector));
    match timeout(CALL_TIMEOUT, client.export(request)).await {
        Ok(Ok(response)) => match response.into_inner().partial_success {
            Some(rejected) if rejected.rejected_spans > 0 => Err(rejected.error_message),
            _ => Ok(()),
        },
        Ok(Err(status)) => {
            Err(std::error::Error::source(&status).map_or_else(|| status.message().to_owned(), innermost_cause))
        }
        Err(_) => Err(format!("it has not responded for {CALL_TIMEOUT:?}")),
    }
}
