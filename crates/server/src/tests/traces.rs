//! Tests of traces, with a fake OpenTelemetry collector.

use std::collections::BTreeMap;

use bytes::Bytes;
use highwater_env::{ListenerRole, Net as _, TcpNet, incoming};
use highwater_proto::otlp::trace_service_server::{TraceService, TraceServiceServer};
use highwater_proto::otlp::{self, ExportTraceServiceRequest, ExportTraceServiceResponse};
use highwater_proto::v1::Acks;
use highwater_record::{BatchBuilder, Compression};
use highwater_settings::{Ratio, TracingSettings};
use highwater_storage::sim::SimDisk;
use highwater_types::{BrokerId, HostPort, Offset, TimestampMs, TraceParent};
use tokio::sync::mpsc;
use tonic::{Request, Response, Status};

use super::harness::*;
use super::whole::{start, start_with_config};
use crate::tests::link::fake::Fake;

const PARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

struct Collector {
    endpoint: HostPort,
    received: mpsc::UnboundedReceiver<ExportTraceServiceRequest>,
}

struct CollectorService(mpsc::UnboundedSender<ExportTraceServiceRequest>);

#[tonic::async_trait]
impl TraceService for CollectorService {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        self.0.send(request.into_inner()).map_err(|_| Status::unavailable("the test has ended"))?;
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

impl Collector {
    async fn start() -> Self {
        let listener = TcpNet.bind(ListenerRole::Nodes, "127.0.0.1", 0).await.unwrap();
        let endpoint = HostPort::new("127.0.0.1", listener.port());
        let (sender, received) = mpsc::unbounded_channel();
        let service = TraceServiceServer::new(CollectorService(sender));
        let server = tonic::transport::Server::builder().add_service(service);
        tokio::spawn(server.serve_with_incoming(incoming(listener)));
        Self { endpoint, received }
    }

    /// Waits for the next message, and returns the spans in it.
    async fn spans(&mut self) -> Vec<otlp::Span> {
        let [from_broker] = <[_; 1]>::try_from(soon(self.received.recv()).await.unwrap().resource_spans).unwrap();
        let resource = from_broker.resource.unwrap();
        assert_eq!(resource.attributes[0].key, "service.name");
        from_broker.scope_spans.into_iter().flat_map(|scope| scope.spans).collect()
    }
}

/// Traces the requests that take `slow_ms`, and those that belong to a trace of the client.
fn settings(collector: &HostPort, slow_ms: u64) -> TracingSettings {
    TracingSettings { otlp_endpoint: Some(collector.clone()), slow_ms, sample_ratio: Ratio::from_millionths(0) }
}

/// Creates a compressed batch whose second record has the header `traceparent`.
fn traced_batch(parent: &str) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::Lz4, None);
    builder.append(TimestampMs::new(1_000), None, Some(b"a"), &[]).unwrap();
    let header = (TraceParent::HEADER, Some(parent.as_bytes()));
    builder.append(TimestampMs::new(1_000), None, Some(b"b"), &[header]).unwrap();
    builder.build().unwrap()
}

/// Returns the names of the spans of one trace, indented by their depth. Checks that each span lies within its parent.
fn outline(spans: &[otlp::Span]) -> Vec<String> {
    let mut seen: BTreeMap<&Bytes, (usize, &otlp::Span)> = BTreeMap::new();
    let mut outline = Vec::new();
    for span in spans {
        assert_eq!(span.trace_id, spans[0].trace_id);
        assert!(span.start_time_unix_nano <= span.end_time_unix_nano, "{span:?}");
        let depth = seen.get(&span.parent_span_id).map_or(0, |(depth, parent)| {
            assert!(parent.start_time_unix_nano <= span.start_time_unix_nano, "{parent:?} {span:?}");
            assert!(span.end_time_unix_nano <= parent.end_time_unix_nano, "{parent:?} {span:?}");
            depth + 1
        });
        outline.push(format!("{}{}", "  ".repeat(depth), span.name));
        seen.insert(&span.span_id, (depth, span));
    }
    outline
}

#[tokio::test]
async fn the_trace_of_a_slow_request_shows_each_step_and_each_follower() {
    let mut collector = Collector::start().await;
    let fake = Fake::start(1).await;
    let settings = settings(&collector.endpoint, 0);
    let one = start_with_config(&fake, 1, SimDisk::new(1), |config| config.tracing = settings).await;
    let two = start(&fake, 2, SimDisk::new(2)).await;
    let tp = fake.create_topic("orders", &[1, 2], &[]);
    eventually(|| one.leads(tp)).await;
    let follower_end = || {
        let described = one.handle.api().partitions.find(tp).unwrap().describe().unwrap();
        described
            .replicas
            .into_iter()
            .find(|replica| replica.broker == BrokerId::new(2))
            .and_then(|replica| replica.acknowledged_offset)
    };
    eventually(|| follower_end() == Some(Offset::ZERO)).await;
    two.disk.stall(true);
    let until_copied = async {
        eventually(|| follower_end() == Some(Offset::new(2))).await;
        two.disk.stall(false);
    };
    let (result, ()) = tokio::join!(one.produce_batch(tp, traced_batch(PARENT)), until_copied);
    assert_eq!(result.error, None);

    let spans = collector.spans().await;
    let expected = [
        "produce",
        "  queue",
        "  write orders",
        "    check",
        "    append",
        "    fsync",
        "    follower 2",
        "      copy",
        "      fsync",
    ];
    assert_eq!(outline(&spans), expected);
    let parent = TraceParent::parse(PARENT.as_bytes()).unwrap();
    assert_eq!(spans[0].trace_id, parent.trace_id.to_be_bytes()[..]);
    assert_eq!(spans[0].parent_span_id, parent.span_id.to_be_bytes()[..]);
    // Each step begins where the one before it has ended.
    let [request, queue, write, check, append, .., copy, fsync] = &spans[..] else { panic!("{spans:?}") };
    assert_eq!(request.start_time_unix_nano, queue.start_time_unix_nano);
    assert_eq!(check.start_time_unix_nano, write.start_time_unix_nano);
    assert_eq!(check.end_time_unix_nano, append.start_time_unix_nano);
    assert_eq!(append.end_time_unix_nano, copy.start_time_unix_nano);
    assert_eq!(copy.end_time_unix_nano, fsync.start_time_unix_nano);
}

#[tokio::test]
async fn a_fast_request_is_traced_only_if_the_client_traces_it() {
    let mut collector = Collector::start().await;
    let settings = settings(&collector.endpoint, u64::MAX);
    let mut test = TestBroker::start_with(SimDisk::new(1), |config| config.tracing = settings).await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    let not_sampled = PARENT.replace("-01", "-00");
    for batch in [batch(&["a"]), traced_batch(&not_sampled), traced_batch(PARENT)] {
        assert_eq!(test.produce_to(tp, Acks::All, batch).await.error, None);
    }
    // A trace of an earlier request would have come first.
    let spans = collector.spans().await;
    assert_eq!(spans[0].trace_id, TraceParent::parse(PARENT.as_bytes()).unwrap().trace_id.to_be_bytes()[..]);
    assert_eq!(outline(&spans)[0], "produce");
}

#[tokio::test]
async fn a_fetch_request_that_reads_from_the_disk_is_traced() {
    let mut collector = Collector::start().await;
    let settings = settings(&collector.endpoint, 0);
    let mut test = TestBroker::start_with(SimDisk::new(1), |config| config.tracing = settings).await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    assert_eq!(test.produce_to(tp, Acks::All, batch(&["a"])).await.error, None);
    assert_eq!(outline(&collector.spans().await)[0], "produce");
    // An idle log loses its cache, so the record is read from the file.
    (0..2).for_each(|_| test.partition(tp).checkpoint());
    assert_eq!(test.read(tp, 0).await, [(0, "a".to_owned())]);
    assert_eq!(outline(&collector.spans().await), ["fetch from disk", "  queue", "  read topic-257"]);
}

#[tokio::test]
async fn without_a_collector_nothing_is_traced_and_one_that_is_away_costs_only_the_traces() {
    let off = TestBroker::start().await;
    assert!(!off.parts.records.is_traced());

    let listener = TcpNet.bind(ListenerRole::Nodes, "127.0.0.1", 0).await.unwrap();
    let settings = settings(&HostPort::new("127.0.0.1", listener.port()), 0);
    drop(listener);
    let mut test = TestBroker::start_with(SimDisk::new(1), |config| config.tracing = settings).await;
    let tp = partition_of(test.create_topic(1, &[ME], &[]).await, 0);
    assert_eq!(test.produce_to(tp, Acks::All, batch(&["a"])).await.error, None);
    eventually(|| test.metrics.traces_dropped.get() == 1).await;
}
