//! The views of a record: a line in a list, and a page with all its fields.

use highwater_record_tools::DecodedRecord;
use highwater_types::units::{format_bytes, format_thousands};
use highwater_types::{TimestampMs, utc};
use maud::{Markup, html};

use super::forms::resend;
use super::parts::{command, crumbs};
use crate::params::{Params, link};
use crate::records::layout::{BytesKind, ShownBytes};

/// The most bytes of a value that a list shows. The page of the record has more.
pub const LIST_TEXT_MAX: usize = 16 << 10;
/// The most bytes of a value that the page of a record shows.
pub const RECORD_TEXT_MAX: usize = 1 << 20;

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
        }
    }

    /// A line of a list, which opens when it is clicked.
    pub fn row(&self, now: TimestampMs, params: &Params) -> Markup {
        let page =
            link(&format!("/topics/{}/records/{}/{}", self.topic, self.partition, self.offset), &formats(params));
        html! {
            details.record id={ "record-" (self.partition) "-" (self.offset) } {
                summary {
                    (time(self.timestamp, now))
                    a.place href=(page) { (self.partition) span.quiet { " @ " } (format_offset(self.offset)) }
                    (preview(&self.key, "key", "no key"))
                    (preview(&self.value, "value", "null"))
                    @if !self.matched.is_empty() {
                        span.matched.small { "Matches " @for field in &self.matched { mark.mono { (field) } " " } }
                    }
                }
                (self.content(Some(&page)))
            }
        }
    }

    /// The value, the headers and the rest. `longer` is the address of a page that shows more of a long value.
    pub fn content(&self, longer: Option<&str>) -> Markup {
        html! {
            div.content {
                @if self.value.kind == BytesKind::Null {
                    p.null { "The value is null. In a compacted topic, this deletes the key." }
                } @else {
                    pre tabindex="0" { (self.value.text) }
                }
                @if self.value.is_cut {
                    p.small {
                        "This is the beginning."
                        @if let Some(page) = longer { " " a href=(page) { "The page of the record" } " has more." }
                    }
                }
                @if let Some(why) = &self.failure { p.small.risk { "Not decoded: " (why) "." } }
                dl.facts.small {
                    @if self.key.kind != BytesKind::Null {
                        dt { "Key" }
                        dd { span.mono { (self.key.text) } @if let Some(it) = &self.key.encoding { " " small { (it) } } }
                    }
                    @for (name, value) in &self.headers {
                        dt { "Header " code { (name) } }
                        dd.mono { @if value.kind == BytesKind::Null { span.null { "null" } } @else { (value.text) } }
                    }
                    dt { "Value" }
                    dd { (format_bytes(self.value.length as u64)) " of " (kind_name(&self.value)) }
                }
            }
        }
    }

    /// The page of one record. `asked`: the offset that the address has.
    pub fn render(&self, asked: i64, now: TimestampMs, params: &Params, may_resend: bool) -> Markup {
        let list = format!("/topics/{}/records", self.topic);
        let from = |offset: i64| {
            let partition = self.partition.to_string();
            let from = format!("offset:{}", offset.max(0));
            let [key, value] = formats(params);
            link(&list, &[("partition", &partition), ("from", &from), key, value])
        };
        html! {
            section.intro {
                (crumbs(&[("Topics", "/topics"), (&self.topic, &format!("/topics/{}", self.topic)), ("Records", &list)]))
                h1 { "Record " (format_offset(self.offset)) " of partition " (self.partition) }
                p { "Written at " (time(self.timestamp, now)) " UTC." }
                @if asked != self.offset {
                    p.notice { "There is no record at offset " (asked) ". This is the next one." }
                }
            }
            section.close {
                (self.content(None))
                nav.pages aria-label="Other records" {
                    a href=(from(self.offset - 10)) { "The ten records before it" }
                    a href=(from(self.offset + 1)) { "The records after it" }
                }
            }
            @if may_resend { (resend(&self.topic, self.partition, self.offset)) }
            section {
                h2 { "The same in a terminal" }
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
fn time(at: TimestampMs, now: TimestampMs) -> Markup {
    let full = utc::format(at.get());
    let today = utc::format(now.get());
    let (date, of_day) = full.split_once('T').unwrap_or((&full, ""));
    let of_day = of_day.trim_end_matches('Z');
    let short = match today.split_once('T') {
        _ if at == TimestampMs::NONE => "no time".to_owned(),
        Some((today, _)) if today == date => of_day.to_owned(),
        _ => format!("{date} {}", of_day.split('.').next().unwrap_or_default()),
    };
    html! { time.at.quiet datetime=(full) title=(full) { (short) } }
}

fn format_offset(offset: i64) -> String {
    format_thousands(u64::try_from(offset).unwrap_or(0))
}

/// The beginning of a key or a value, in one line. `null`: the text if there is none.
fn preview(bytes: &ShownBytes, class: &str, null: &str) -> Markup {
    html! {
        @if bytes.kind == BytesKind::Null {
            span.null.(class) { (null) }
        } @else {
            span.mono.(class) { (bytes.preview) }
        }
    }
}

fn kind_name(bytes: &ShownBytes) -> &str {
    bytes.encoding.as_deref().unwrap_or(match bytes.kind {
        BytesKind::Null => "nothing",
        BytesKind::Text => "text",
        BytesKind::Json => "JSON",
        BytesKind::Binary => "binary data",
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
        assert!(shown(-1).ends_with(">no time</time>"));
        assert!(shown(i64::MAX).contains("<time"));
    }
}
