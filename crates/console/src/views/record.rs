//! The views of a record: a line in a list, and a page with all its fields.

use highwater_record_tools::{DecodedRecord, field_text};
use highwater_types::units::format_bytes;
use highwater_types::{TimestampMs, utc};
use maud::{Html, html};

use super::columns::Column;
use super::forms::resend;
use super::parts::{command, crumbs};
use crate::params::{Params, link};
use crate::records::layout::{BytesKind, ShownBytes};

/// The most bytes of a value that a list shows. The page of the record has more.
pub const LIST_TEXT_MAX: usize = 16 << 10;
/// The most bytes of a value that the page of a record shows.
pub const RECORD_TEXT_MAX: usize = 1 << 20;
/// The most letters of a field that its column shows.
const FIELD_LETTERS_MAX: usize = 200;

/// A record, laid out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordView {
    pub topic: String,
    pub partition: u32,
    pub offset: i64,
    pub timestamp: TimestampMs,
    pub key: ShownBytes,
    pub value: ShownBytes,
    pub headers: Vec<(String, ShownBytes)>,
    /// Why the key or the value could not be decoded.
    pub failure: Option<String>,
    /// The fields in which a search has found its words.
    pub matched: Vec<String>,
    /// The fields of the value that are columns. `None`: the value lacks the field, or is not JSON.
    pub fields: Vec<Option<String>>,
}

impl RecordView {
    pub fn new(decoded: &DecodedRecord<'_>, text_max: usize) -> Self {
        let record = decoded.record;
        let header = |header: &highwater_client::Header| {
            (header.name_str().into_owned(), ShownBytes::new(header.value.as_ref(), LIST_TEXT_MAX.min(text_max)))
        };
        Self {
            topic: record.topic.to_string(),
            partition: record.partition.get(),
            offset: record.offset.get(),
            timestamp: record.timestamp,
            key: ShownBytes::decoded(record.key.as_ref(), &decoded.key, LIST_TEXT_MAX.min(text_max)),
            value: ShownBytes::decoded(record.value.as_ref(), &decoded.value, text_max),
            headers: record.headers.iter().map(header).collect(),
            failure: decoded.failure(),
            matched: decoded.matched.clone(),
            fields: Vec::new(),
        }
    }

    /// Returns the view for a list that has these fields of the value as columns.
    pub fn for_list(decoded: &DecodedRecord<'_>, fields: &[&str]) -> Self {
        let json = str::from_utf8(decoded.value_text()).ok();
        let text = |field: &&str| Some(field_text(json?, field).ok()??.chars().take(FIELD_LETTERS_MAX).collect());
        Self { fields: fields.iter().map(text).collect(), ..Self::new(decoded, LIST_TEXT_MAX) }
    }

    /// A line of a list, which opens when it is clicked.
    pub fn row(&self, now: TimestampMs, params: &Params) -> Html {
        let page =
            link(&format!("/topics/{}/records/{}/{}", self.topic, self.partition, self.offset), &formats(params));
        html! {
            details.record id={ "record-" (self.partition) "-" (self.offset) } {
                summary {
                    @for column in Column::chosen(params) { span.(column.name()) { (self.cell(column, now, &page)) } }
                    @for field in &self.fields {
                        span.field { @if let Some(text) = field { span.mono { (text) } } @else { span.null { "–" } } }
                    }
                    @if !self.matched.is_empty() {
                        span.matched.small { "Matches " @for field in &self.matched { mark.mono { (field) } " " } }
                    }
                }
                (self.content(Some(&page)))
            }
        }
    }

    /// The content of one column. `page` is the address of the record's page.
    fn cell(&self, column: Column, now: TimestampMs, page: &str) -> Html {
        html! {
            @match column {
                Column::Timestamp => { (time(self.timestamp, now)) }
                Column::Partition => { (self.partition) }
                Column::Offset => { a href=(page) { (self.offset) } }
                Column::Size => { (format_bytes(self.value.length as u64)) }
                Column::Key => { (preview(&self.key)) }
                Column::Headers => {
                    @for (name, value) in &self.headers { span.mono.quiet { (name) "=" } (preview(value)) " " }
                }
                Column::Value => { (preview(&self.value)) }
            }
        }
    }

    /// The value, the headers and the rest. `page` is the address of the record's page, which shows more of a long
    /// value.
    pub fn content(&self, page: Option<&str>) -> Html {
        html! {
            div.content {
                @if self.value.kind == BytesKind::Null {
                    p.null { "Null value (tombstone)" }
                } @else {
                    pre tabindex="0" { (self.value.text) }
                }
                @if self.value.is_cut { p.small { "Value truncated." } }
                @if let Some(why) = &self.failure { p.small.risk { "Decoding failed: " (why) "." } }
                dl.facts.small {
                    @if self.key.kind != BytesKind::Null {
                        dt { "Key" }
                        dd {
                            span.mono { (self.key.text) } @if let Some(it) = &self.key.encoding { " " small { (it) } }
                        }
                    }
                    @for (name, value) in &self.headers {
                        dt { "Header " code { (name) } }
                        dd.mono { @if value.kind == BytesKind::Null { span.null { "null" } } @else { (value.text) } }
                    }
                    dt { "Value" }
                    dd { (format_bytes(self.value.length as u64)) ", " (kind_name(&self.value)) }
                }
                @if let Some(page) = page { a.small href=(page) { "Record details" } }
            }
        }
    }

    /// The page of one record. `asked`: the offset that the address has.
    pub fn render(&self, asked: i64, now: TimestampMs, params: &Params, may_resend: bool) -> Html {
        let list = format!("/topics/{}/records", self.topic);
        let from = |offset: i64| {
            let partition = self.partition.to_string();
            let from = format!("offset:{}", offset.max(0));
            let [key, value] = formats(params);
            link(&list, &[("partition", &partition), ("from", &from), key, value])
        };
        html! {
            section.intro {
                (crumbs(&[
                    ("Topics", "/topics"), (&self.topic, &format!("/topics/{}", self.topic)), ("Records", &list)
                ]))
                h1 { "Partition " (self.partition) ", offset " (self.offset) }
                p { "Timestamp (UTC): " (time(self.timestamp, now)) }
                @if asked != self.offset {
                    p.notice { "No record at offset " (asked) ". Showing the next one." }
                }
            }
            section.close {
                (self.content(None))
                nav.pages aria-label="Other records" {
                    a href=(from(self.offset - 10)) { "Previous records" }
                    a href=(from(self.offset + 1)) { "Next records" }
                }
            }
            @if may_resend { (resend(&self.topic, self.partition, self.offset)) }
            section {
                h2 { "CLI equivalent" }
                (command(&format!(
                    "highwater consume {} --partition {} --from offset:{} --max 1 --format json",
                    self.topic, self.partition, self.offset
                )))
            }
        }
    }
}

/// Returns the formats that the viewer has chosen, for links to other records.
fn formats(params: &Params) -> [(&'static str, &str); 2] {
    ["key-format", "value-format"].map(|name| (name, params.get(name)))
}

/// Returns the time of a record without what it has in common with `now`: the date of today.
fn time(at: TimestampMs, now: TimestampMs) -> Html {
    let full = utc::format(at.get());
    let today = utc::format(now.get());
    let (date, of_day) = full.split_once('T').unwrap_or((&full, ""));
    let of_day = of_day.trim_end_matches('Z');
    let short = match today.split_once('T') {
        _ if at == TimestampMs::NONE => "none".to_owned(),
        Some((today, _)) if today == date => of_day.to_owned(),
        _ => format!("{date} {}", of_day.split('.').next().unwrap_or_default()),
    };
    html! { time.quiet datetime=(full) title=(full) { (short) } }
}

/// The beginning of a key or a value, in one line.
fn preview(bytes: &ShownBytes) -> Html {
    html! { @if bytes.kind == BytesKind::Null { span.null { "null" } } @else { span.mono { (bytes.preview) } } }
}

fn kind_name(bytes: &ShownBytes) -> &str {
    bytes.encoding.as_deref().unwrap_or(match bytes.kind {
        BytesKind::Null => "null",
        BytesKind::Text => "text",
        BytesKind::Json => "JSON",
        BytesKind::Binary => "binary",
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: TimestampMs = TimestampMs::new(1_769_868_239_000);

    #[test]
    fn times_of_other_days_have_a_date() {
        let shown = |ms: i64| time(TimestampMs::new(ms), NOW).into_string();
        assert!(shown(1_769_868_239_295).ends_with(">14:03:59.295</time>"));
        assert!(shown(1_769_868_239_295 - 86_400_000).ends_with(">2026-01-30 14:03:59</time>"));
        assert!(shown(-1).ends_with(">none</time>"));
        assert!(shown(i64::MAX).contains("<time"));
    }
}
