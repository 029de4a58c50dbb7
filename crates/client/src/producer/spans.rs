//! Spans of sent records, for applications that use OpenTelemetry. They follow its semantic conventions for messaging.

use highwater_types::TraceParent;
use tracing::field::{Empty, display};
use tracing::{Span, info_span};

use crate::ProduceError;
use crate::producer::{ProducerRecord, RecordMetadata};

/// Creates a span for the record, and adds the span's `traceparent` to the record's headers. Returns `None` if the
/// record has this header already, or if nobody collects spans: then `trace_parent` returns `None`.
pub(super) fn begin(record: &mut ProducerRecord, trace_parent: fn() -> Option<String>) -> Option<Span> {
    if record.headers.iter().any(|(name, _)| name == TraceParent::HEADER) {
        return None;
    }
    let topic = record.topic.as_str();
    let span = info_span!(
        "send",
        otel.name = format!("send {topic}"),
        otel.kind = "producer",
        otel.status_code = Empty,
        messaging.system = "highwater",
        messaging.operation.name = "send",
        messaging.operation.type = "send",
        messaging.destination.name = topic,
        messaging.destination.partition.id = Empty,
        messaging.kafka.offset = Empty,
        error.type = Empty,
    );
    let value = span.in_scope(trace_parent)?;
    record.headers.push((TraceParent::HEADER.into(), Some(value.into())));
    Some(span)
}

/// Notes the outcome of the record. The span ends when it is dropped.
pub(super) fn end(span: &Span, result: Result<&RecordMetadata, &ProduceError>) {
    match result {
        Ok(stored) => {
            span.record("messaging.destination.partition.id", display(stored.partition));
            if let Some(offset) = stored.offset {
                span.record("messaging.kafka.offset", offset.get());
            }
        }
        Err(error) => {
            span.record("otel.status_code", "ERROR");
            span.record("error.type", display(error.code));
        }
    }
}
