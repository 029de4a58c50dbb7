//! Writes a new record, or one that a topic has already.

use std::time::Duration;

use bytes::Bytes;
use highwater_broker::AdminChange;
use highwater_client::{ConsumerRecord, Header, ProduceError, ProducerConfig, RecordMetadata, TopicRef};
use highwater_record_tools::{RecordContent, RecordDecoder};
use highwater_schema::{DataFormat, Encoder};
use highwater_security::{Operation, QuotaKey, ResourceType};
use highwater_types::{ErrorCode, LeaderEpoch, Offset, PartitionId, RequestError, TopicName, is_internal_topic};
use maud::{Html, html};

use super::{Applied, Change, Done, parse_pairs};
use crate::context::PageContext;
use crate::page::Tab;
use crate::params::Params;
use crate::problem::Problem;
use crate::records::quota::ViewerQuota;
use crate::records::read::read_one;
use crate::views::preview::Preview;
use crate::views::record::{LIST_TEXT_MAX, RecordView};

/// Timeout for writing a record. It is shorter than that of a page, so that the viewer learns the outcome.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(5);

pub struct Produce {
    topic: String,
    content: RecordContent,
    encodes_key: bool,
    encodes_value: bool,
}

impl Produce {
    /// Returns the record as it is written. The subjects are those of the topic, so that the permission to write to one
    /// topic is enough to use only its schemas.
    async fn encode(&self, context: &PageContext) -> Result<RecordContent, Problem> {
        let key = self.encoder(context, self.encodes_key, "key").await?;
        let value = self.encoder(context, self.encodes_value, "value").await?;
        let content = self.content.clone();
        let encoded = tokio::task::spawn_blocking(move || content.encode(key.as_ref(), value.as_ref())).await;
        encoded.map_err(|error| Problem::later(error.to_string()))?.map_err(Problem::bad_entry)
    }

    async fn encoder(&self, context: &PageContext, is_wanted: bool, part: &str) -> Result<Option<Encoder>, Problem> {
        if !is_wanted {
            return Ok(None);
        }
        let subject = format!("{}-{part}", context.topic(&self.topic)?.name);
        context.options.schemas.encoder(&subject).await.map(Some).map_err(Problem::bad_entry)
    }
}

impl Change for Produce {
    const PATH: &'static str = "/record/produce";

    fn parse(form: &Params) -> Result<Self, Problem> {
        let is_set = |name: &str| !form.get(name).is_empty();
        // Browsers send each line end of a form as CR LF.
        let text = |name: &str| Bytes::from(form.exact(name).replace("\r\n", "\n"));
        let headers = parse_pairs(form.get("headers"))?.into_iter();
        let content = RecordContent {
            key: Some(text("key")).filter(|key| !key.is_empty()),
            value: (!is_set("tombstone")).then(|| text("value")),
            headers: headers.map(|(name, value)| (name, Some(value.into()))).collect(),
            partition: form.partition()?.map(PartitionId::get),
            timestamp: None,
        };
        let topic = form.get("topic").to_owned();
        Ok(Self { topic, content, encodes_key: is_set("encode_key"), encodes_value: is_set("encode_value") })
    }

    fn authorize(&self, context: &PageContext) -> Result<(), RequestError> {
        check_may_write(context, &self.topic)
    }

    async fn preview(&self, context: &PageContext) -> Result<Preview, Problem> {
        let topic = &self.topic;
        let content = self.encode(context).await?;
        let question = format!("Produce record to {topic}?");
        Ok(Preview::new(Tab::Topics, question, "Produce", format!("/topics/{topic}"))
            .body(show_content(context, topic, &content).await?)
            .warn_if(content.value.is_none(), "In a compacted topic, this deletes all earlier records of the key."))
    }

    async fn apply(self, context: &PageContext) -> Result<Applied, Problem> {
        let content = self.encode(context).await?;
        write(context, &self.topic, content, String::new()).await
    }
}

/// Writes the key, the value and the headers of a record again, byte for byte, to its own topic or to another one.
pub struct Resend {
    source: String,
    partition: PartitionId,
    offset: Offset,
    target: String,
}

impl Resend {
    async fn read(&self, context: &PageContext) -> Result<RecordContent, Problem> {
        let Self { source, partition, offset, target } = self;
        let quota = ViewerQuota::wait(context).await?;
        let found = read_one(context, source, *partition, *offset).await?.filter(|record| record.offset == *offset);
        quota.charge_page(found.as_slice(), usize::MAX);
        let record = found.ok_or_else(|| {
            Problem::not_found(format!("Partition {partition} of `{source}` has no record at offset {offset}."))
        })?;
        // The record's producer may have had another partitioner, and the records of a key must stay together.
        let partition = (source == target).then_some(partition.get());
        Ok(RecordContent { partition, ..RecordContent::copy_of(&record) })
    }
}

impl Change for Resend {
    const PATH: &'static str = "/record/resend";

    fn parse(form: &Params) -> Result<Self, Problem> {
        let place = form.partition()?.zip(form.get("offset").parse().ok().map(Offset::new));
        let (partition, offset) = place.ok_or_else(|| Problem::bad_entry("Partition and offset are required."))?;
        Ok(Self { source: form.get("topic").to_owned(), partition, offset, target: form.get("to").to_owned() })
    }

    fn authorize(&self, context: &PageContext) -> Result<(), RequestError> {
        context.access().check_topic(&context.caller, Operation::Read, &self.source)?;
        check_may_write(context, &self.target)
    }

    async fn preview(&self, context: &PageContext) -> Result<Preview, Problem> {
        let Self { source, partition, offset, target } = self;
        let content = self.read(context).await?;
        let back = format!("/topics/{source}/records/{partition}/{offset}");
        Ok(Preview::new(Tab::Topics, format!("Resend record to {target}?"), "Resend", back)
            .body(show_content(context, target, &content).await?)
            .warn_if(
                source == target,
                "Every consumer group receives the record again, after all newer records of its key.",
            ))
    }

    async fn apply(self, context: &PageContext) -> Result<Applied, Problem> {
        let content = self.read(context).await?;
        let origin = format!(", a copy of {}-{} at {}", self.source, self.partition, self.offset);
        write(context, &self.target, content, origin).await
    }
}

fn check_may_write(context: &PageContext, topic: &str) -> Result<(), RequestError> {
    context.access().check_topic(&context.caller, Operation::Write, topic)?;
    if is_internal_topic(topic) {
        return Err(RequestError::invalid(format!("topic {topic:?} is internal: only brokers write to it")));
    }
    Ok(())
}

/// Shows a record as the console will once it is written, and the partition that it goes to.
async fn show_content(context: &PageContext, topic: &str, content: &RecordContent) -> Result<Html, Problem> {
    let known = context.topic(topic)?;
    let partitions = known.partitions.len();
    if let Some(missing) = content.partition.filter(|partition| *partition as usize >= partitions) {
        return Err(Problem::bad_entry(format!("`{topic}` has no partition {missing}. It has {partitions}.")));
    }
    let record = as_written(known.name.clone(), content, context);
    let decoder = RecordDecoder::new(context.options.schemas.clone(), DataFormat::Auto, DataFormat::Auto);
    let decoded = decoder.map_err(Problem::bad_entry)?.decode(&record).await;
    Ok(html! {
        (RecordView::new(&decoded, LIST_TEXT_MAX).content(None))
        p {
            @match (content.partition, &content.key) {
                (Some(partition), _) => { "Partition: " (partition) }
                (None, Some(_)) => { "Partition: by key hash" }
                (None, None) => { "Partition: any (null key)" }
            }
        }
    })
}

fn as_written(topic: TopicName, content: &RecordContent, context: &PageContext) -> ConsumerRecord {
    let header = |(name, value): &(String, Option<Bytes>)| Header { name: name.clone().into(), value: value.clone() };
    ConsumerRecord {
        topic,
        topic_id: highwater_client::TopicId::NIL,
        partition: PartitionId::new(content.partition.unwrap_or(0)),
        offset: Offset::ZERO,
        leader_epoch: LeaderEpoch::NONE,
        timestamp: context.now(),
        key: content.key.clone(),
        value: content.value.clone(),
        headers: content.headers.iter().map(header).collect(),
    }
}

/// Writes a record with `acks=all`. The audit log gets its place and `origin`, and nothing of its content.
async fn write(context: &PageContext, topic: &str, content: RecordContent, origin: String) -> Result<Applied, Problem> {
    let name = context.topic(topic)?.name.clone();
    let bytes = crate::records::quota::payload_bytes(&as_written(name, &content, context));
    charge_producer_quota(context, bytes)?;
    let config = ProducerConfig::default().delivery_timeout(DELIVERY_TIMEOUT).request_timeout(DELIVERY_TIMEOUT);
    let producer = context.client().await?.producer(config).map_err(|error| Problem::later(error.to_string()))?;
    let change = AdminChange::begin(&context.caller, "produce record", topic)?;
    let sent: Result<RecordMetadata, ProduceError> =
        match producer.send(content.into_record(&TopicRef::from(topic))).await {
            Ok(delivery) => delivery.await,
            Err(error) => Err(error),
        };
    let place = sent.as_ref().ok().and_then(|at| Some((at.partition, at.offset?)));
    let details = place.map(|(partition, offset)| format!(" to partition {partition} at {offset}")).unwrap_or_default();
    let failure = |error: ProduceError| RequestError {
        outcome: error.outcome,
        ..RequestError::new(error.code, error.to_string())
    };
    change.with_details(format!("{bytes} bytes{details}{origin}")).end(sent.map_err(failure))?;
    let may_read = context.access().allows(&context.caller, Operation::Read, ResourceType::Topic, topic);
    let path = match place.filter(|_| may_read) {
        Some((partition, offset)) => format!("/topics/{topic}/records/{partition}/{offset}"),
        None => format!("/topics/{topic}"),
    };
    Ok(Applied(Done::RecordWritten, path))
}

/// Charges the viewer for a record, because the console's own client has no quota. Fails if the quota is used up.
fn charge_producer_quota(context: &PageContext, bytes: usize) -> Result<(), RequestError> {
    let api = context.api();
    let Some(client) = api.quotas.client(&context.caller, "") else { return Ok(()) };
    if !client.charge(QuotaKey::ProducerByteRate, 0, api.clock.now()).is_zero() {
        let message = "Quota `producer_byte_rate` exceeded. Nothing was written. Try again later.";
        return Err(RequestError::new(ErrorCode::Unavailable, message));
    }
    client.charge(QuotaKey::ProducerByteRate, bytes, api.clock.now());
    Ok(())
}
