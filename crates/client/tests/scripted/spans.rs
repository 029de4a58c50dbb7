//! The spans that a producer makes for an application that collects them.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use crate::fake::{Fake, OnProduce, error, soon};
use crate::producer::{quick, record};
use highwater_client::{ConsumerConfig, ErrorCode, StartAt};
use parking_lot::Mutex;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Span, Subscriber};
use tracing_subscriber::layer::{Context, SubscriberExt as _};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::{Layer, Registry};

/// The fields of a span, as text.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
struct Fields(BTreeMap<&'static str, String>);

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.0.insert(field.name(), format!("{value:?}"));
    }
    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.insert(field.name(), value.to_owned());
    }
}

/// The producer's spans that have ended, with their ids.
#[derive(Clone, Default)]
struct Ended(Arc<Mutex<Vec<(u64, Fields)>>>);

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Ended {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let mut fields = Fields::default();
        attributes.record(&mut fields);
        context.span(id).unwrap().extensions_mut().insert(fields);
    }
    fn on_record(&self, id: &Id, values: &Record<'_>, context: Context<'_, S>) {
        values.record(context.span(id).unwrap().extensions_mut().get_mut::<Fields>().unwrap());
    }
    fn on_close(&self, id: Id, context: Context<'_, S>) {
        let fields = context.span(&id).unwrap().extensions_mut().remove::<Fields>().unwrap();
        if fields.0.contains_key("messaging.system") {
            self.0.lock().push((id.into_u64(), fields));
        }
    }
}

fn trace_parent_of(span: u64) -> String {
    format!("00-{:032x}-{span:016x}-01", 7)
}

fn current() -> Option<String> {
    Span::current().id().map(|id| trace_parent_of(id.into_u64()))
}

#[tokio::test]
async fn the_span_of_a_record_ends_with_its_outcome_and_travels_in_its_headers() {
    let ended = Ended::default();
    let _collecting = tracing::subscriber::set_default(Registry::default().with(ended.clone()));
    let fake = Fake::start(1).await;
    fake.create_topic("t", &[1]);
    let client = fake.client().await;
    let producer = client.producer(quick().trace_parent(Some(current))).unwrap();

    fake.on_produce([OnProduce::Hold]);
    let delivery = soon(producer.send(record("a"))).await.unwrap();
    assert!(ended.0.lock().is_empty(), "the span ended before the record was acknowledged");
    fake.release();
    soon(delivery).await.unwrap();
    let own = trace_parent_of(99);
    soon(soon(producer.send(record("b").header("traceparent", own.clone()))).await.unwrap()).await.unwrap();
    fake.on_produce([OnProduce::Reject(error(ErrorCode::InvalidRecord))]);
    soon(soon(producer.send(record("c"))).await.unwrap()).await.unwrap_err();

    let mut consumer = client.consumer(ConsumerConfig::default());
    soon(consumer.assign([("t", 0, StartAt::Beginning)])).await.unwrap();
    let mut headers = Vec::new();
    while headers.len() < 2 {
        for record in soon(consumer.poll(Duration::from_secs(10))).await.unwrap() {
            let [header] = &record.headers[..] else { panic!("{:?}", record.headers) };
            headers.push((header.name_str().into_owned(), header.value.clone().unwrap()));
        }
    }
    let ended = ended.0.lock().clone();
    let field = |span: &Fields, name| span.0.get(name).cloned();
    let [(stored_id, stored), (_, rejected)] = &ended[..] else {
        panic!("a record with a span of the application got another one")
    };
    assert_eq!(
        headers,
        [("traceparent".into(), trace_parent_of(*stored_id).into()), ("traceparent".into(), own.into())]
    );
    assert_eq!(field(stored, "otel.name"), Some("send t".into()));
    assert_eq!(field(stored, "messaging.kafka.offset"), Some("0".into()));
    assert_eq!(field(stored, "otel.status_code"), None);
    assert_eq!(field(rejected, "otel.status_code"), Some("ERROR".into()));
    assert_eq!(field(rejected, "error.type"), Some("InvalidRecord".into()));
}
