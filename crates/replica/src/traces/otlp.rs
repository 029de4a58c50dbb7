//! Traces as messages of OTLP, OpenTelemetry's protocol.

use bytes::Bytes;
use highwater_env::Entropy;
use highwater_metadata::ClusterImage;
use highwater_proto::otlp;
use highwater_proto::otlp::any_value::Value;
use highwater_types::BrokerId;

use super::span::{Span, Trace};

/// Creates the message that sends traces of `broker` to a collector. `image` has the names of the topics, and `entropy`
/// makes the ids.
pub(crate) fn export_request(
    traces: &[Trace],
    broker: BrokerId,
    image: &ClusterImage,
    entropy: &dyn Entropy,
) -> otlp::ExportTraceServiceRequest {
    let mut spans = Vec::new();
    for trace in traces {
        let trace_id = trace.parent.map_or_else(|| entropy.next_u128(), |parent| parent.trace_id);
        let trace_id = Bytes::copy_from_slice(&trace_id.to_be_bytes());
        let parent = trace.parent.map_or_else(Bytes::new, |parent| span_id(parent.span_id));
        let mut writer = SpanWriter { trace, trace_id, image, entropy, spans: &mut spans };
        writer.write(&trace.root, parent, otlp::SpanKind::Server);
    }
    let text = |text: &str| Value::StringValue(text.to_owned());
    let attributes = vec![
        attribute("service.name", text("highwater")),
        attribute("service.instance.id", Value::StringValue(format!("broker-{broker}"))),
        attribute("service.version", text(env!("CARGO_PKG_VERSION"))),
    ];
    let resource = Some(otlp::Resource { attributes });
    let scope_spans = vec![otlp::ScopeSpans { spans }];
    otlp::ExportTraceServiceRequest { resource_spans: vec![otlp::ResourceSpans { resource, scope_spans }] }
}

/// Writes the spans of one trace.
struct SpanWriter<'a> {
    trace: &'a Trace,
    trace_id: Bytes,
    image: &'a ClusterImage,
    entropy: &'a dyn Entropy,
    spans: &'a mut Vec<otlp::Span>,
}

impl SpanWriter<'_> {
    /// Writes a span, and then its parts. `parent_span_id` is empty for the root of a trace.
    fn write(&mut self, span: &Span, parent_span_id: Bytes, kind: otlp::SpanKind) {
        let id = span_id(self.entropy.next_u64());
        let mut name = span.name.clone().into_owned();
        let mut attributes: Vec<_> = span.attributes.iter().map(|(key, value)| attribute(key, value.clone())).collect();
        if let Some(tp) = span.partition {
            let topic = self.image.topic(tp.topic);
            let topic = topic.map_or_else(|| tp.topic.to_string(), |topic| topic.name.as_str().to_owned());
            name = format!("{name} {topic}");
            attributes.push(attribute("messaging.destination.name", Value::StringValue(topic)));
            let partition = Value::StringValue(tp.partition.to_string());
            attributes.push(attribute("messaging.destination.partition.id", partition));
        }
        let status = span.error.clone().map(|message| otlp::Status { message, code: otlp::StatusCode::Error.into() });
        self.spans.push(otlp::Span {
            trace_id: self.trace_id.clone(),
            span_id: id.clone(),
            parent_span_id,
            name,
            kind: kind.into(),
            start_time_unix_nano: self.trace.unix_nanos(span.began),
            end_time_unix_nano: self.trace.unix_nanos(span.ended),
            attributes,
            status,
        });
        for part in &span.parts {
            self.write(part, id.clone(), otlp::SpanKind::Internal);
        }
    }
}

fn span_id(id: u64) -> Bytes {
    Bytes::copy_from_slice(&id.to_be_bytes())
}

fn attribute(key: &str, value: Value) -> otlp::KeyValue {
    otlp::KeyValue { key: key.to_owned(), value: Some(otlp::AnyValue { value: Some(value) }) }
}
