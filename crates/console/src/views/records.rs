//! The records of a topic: a list, and one record with everything in it.

use highwater_client::ConsumerRecord;
use highwater_types::units::{format_bytes, format_thousands};
use highwater_types::words::count;
use highwater_types::{TimestampMs, utc};
use maud::{Markup, html};

use super::parts::{command, crumbs};
use crate::params::Params;
use crate::records::layout::{BytesKind, ShownBytes};
use crate::records::read::RecordsRead;

/// The most bytes of a value that a list shows. The page of the record has more.
pub const LIST_TEXT_MAX: usize = 16 << 10;
/// The most bytes of a value that the page of a record shows.
pub const RECORD_TEXT_MAX: usize = 1 << 20;

pub struct RecordsView<'a> {
    pub topic: &'a str,
    pub params: &'a Params,
    pub read: &'a RecordsRead,
    /// The records of `read`, laid out.
    pub records: &'a [RecordView],
    pub is_newest_first: bool,
    /// New records appear while the page is open.
    pub follows: bool,
    /// The command that prints these records.
    pub command: String,
    pub now: TimestampMs,
}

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
}

impl RecordView {
    pub fn new(record: &ConsumerRecord, text_max: usize) -> Self {
        let header = |header: &highwater_client::Header| {
            (header.name_str().into_owned(), ShownBytes::new(header.value.as_ref(), LIST_TEXT_MAX.min(text_max)))
        };
        Self {
            topic: record.topic.to_string(),
            partition: record.partition.get(),
            offset: record.offset.get(),
            timestamp: record.timestamp,
            key: ShownBytes::new(record.key.as_ref(), LIST_TEXT_MAX.min(text_max)),
            value: ShownBytes::new(record.value.as_ref(), text_max),
            headers: record.headers.iter().map(header).collect(),
        }
    }

    fn path(&self) -> String {
        format!("/topics/{}/records/{}/{}", self.topic, self.partition, self.offset)
    }

    /// A line of a list, which opens when it is clicked.
    fn row(&self, now: TimestampMs) -> Markup {
        html! {
            details.record id={ "record-" (self.partition) "-" (self.offset) } {
                summary {
                    (time(self.timestamp, now))
                    a.place href=(self.path()) { (self.partition) span.quiet { " @ " } (format_offset(self.offset)) }
                    (preview(&self.key, "key", "no key"))
                    (preview(&self.value, "value", "null"))
                }
                (self.content())
            }
        }
    }

    /// The value, the headers and the rest.
    fn content(&self) -> Markup {
        html! {
            div.content {
                @if self.value.kind == BytesKind::Null {
                    p.null { "The value is null. In a compacted topic, this deletes the key." }
                } @else {
                    pre tabindex="0" { (self.value.text) }
                }
                @if self.value.is_cut {
                    p.small { "This is the beginning. " a href=(self.path()) { "The page of the record" } " has more." }
                }
                dl.facts.small {
                    @if self.key.kind != BytesKind::Null { dt { "Key" } dd.mono { (self.key.text) } }
                    @for (name, value) in &self.headers {
                        dt { "Header " code { (name) } }
                        dd.mono { @if value.kind == BytesKind::Null { span.null { "null" } } @else { (value.text) } }
                    }
                    dt { "Value" }
                    dd { (format_bytes(self.value.length as u64)) " of " (kind_name(self.value.kind)) }
                }
            }
        }
    }

    /// The page of one record. `asked`: the offset that the address has.
    pub fn render(&self, asked: i64, now: TimestampMs) -> Markup {
        let list = format!("/topics/{}/records", self.topic);
        let from = |offset: i64| {
            let (partition, from) = (self.partition.to_string(), format!("offset:{}", offset.max(0)));
            crate::params::link(&list, &[("partition", &partition), ("from", &from)])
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
                (self.content())
                nav.pages aria-label="Other records" {
                    a href=(from(self.offset - 10)) { "The ten records before it" }
                    a href=(from(self.offset + 1)) { "The records after it" }
                }
            }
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

impl RecordsView<'_> {
    pub fn render(&self) -> Markup {
        let path = format!("/topics/{}", self.topic);
        html! {
            section.intro {
                (crumbs(&[("Topics", "/topics"), (self.topic, &path)]))
                h1 { "Records" }
            }
            section.close { (self.form()) }
            section.close {
                div.headline.small.quiet { span { (self.summary()) } (self.follow_link(&path)) }
                @for (partition, why) in &self.read.unreadable {
                    p.outage { "Partition " (partition) " can't be read: " (why) }
                }
                div.records {
                    @for record in self.records { (record.row(self.now)) }
                }
                (self.links(&path))
            }
            section {
                h2 { "The same in a terminal" }
                (command(&self.command))
            }
        }
    }

    fn form(&self) -> Markup {
        let field = |name: &str| self.params.get(name).to_owned();
        html! {
            form.line role="search" {
                label {
                    "Begin at"
                    input name="from" value=(field("from")) placeholder="newest first" size="16" list="places"
                        autocomplete="off";
                }
                datalist #places {
                    @for place in ["beginning", "-5m", "-1h", "-1d", "offset:0", "2026-01-31T12:00:00Z"] {
                        option value=(place) {}
                    }
                }
                label {
                    "Partition"
                    input name="partition" value=(field("partition")) placeholder="all" size="4" inputmode="numeric";
                }
                label { "Key" input name="key" value=(field("key")) size="14" autocomplete="off"; }
                label.grow {
                    "Search"
                    input type="search" name="search" value=(field("search")) placeholder="text, or field=value"
                        autocomplete="off";
                }
                button.main { "Show" }
            }
        }
    }

    /// Says what is shown, and how much was read for it.
    fn summary(&self) -> String {
        let found = count(self.read.records.len(), "record");
        let order = if self.is_newest_first { "the newest first" } else { "the oldest first" };
        let looked_at = match self.read.read_records {
            read if read > 2 * self.read.records.len() as u64 => format!(" of {} looked at", format_thousands(read)),
            _ => String::new(),
        };
        let end = if self.read.has_more { "" } else { " There are no more." };
        match self.read.records.len() {
            0 if !self.read.has_more => "There are no such records.".to_owned(),
            _ => format!("{found}{looked_at}, {order}. Times are UTC.{end}"),
        }
    }

    fn follow_link(&self, path: &str) -> Markup {
        let records = format!("{path}/records");
        html! {
            @if self.follows {
                a href=(self.params.link(&records, &[("follow", "")])) { "Stop following" }
            } @else if self.is_newest_first {
                a href=(self.params.link(&records, &[("follow", "1"), ("place", "")])) { "Follow live" }
            }
        }
    }

    fn links(&self, path: &str) -> Markup {
        let records = format!("{path}/records");
        let next = if self.is_newest_first { "Older records" } else { "Newer records" };
        html! {
            nav.pages aria-label="More records" {
                @if let Some(place) = &self.read.next_place {
                    a href=(self.params.link(&records, &[("place", place), ("follow", "")])) { (next) }
                } @else if self.read.has_more {
                    span { "There are more. Choose a partition to see them." }
                } @else {
                    span {}
                }
                a href=(self.params.link(&format!("{records}.jsonl"), &[])) download { "Download as JSON lines" }
            }
        }
    }
}

/// Returns the time of a record without what it has in common with `now`: the date of today.
fn time(at: TimestampMs, now: TimestampMs) -> Markup {
    let (full, today) = (utc::format(at.get()), utc::format(now.get()));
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

fn kind_name(kind: BytesKind) -> &'static str {
    match kind {
        BytesKind::Null => "nothing",
        BytesKind::Text => "text",
        BytesKind::Json => "JSON",
        BytesKind::Binary => "binary data",
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::examples::record;

    const HOSTILE: &[u8] = b"</pre><script>alert(1)</script><img src=x onerror='alert(2)'>\"";
    const NOW: TimestampMs = TimestampMs::new(1_769_868_239_000);

    fn list(records: Vec<ConsumerRecord>, query: &str) -> String {
        let read = RecordsRead { records, ..RecordsRead::default() };
        let laid_out: Vec<_> = read.records.iter().map(|record| RecordView::new(record, LIST_TEXT_MAX)).collect();
        let view = RecordsView {
            topic: "orders",
            params: &Params::parse(query.as_bytes()),
            read: &read,
            records: &laid_out,
            is_newest_first: true,
            follows: false,
            command: "highwater consume orders".to_owned(),
            now: NOW,
        };
        view.render().into_string()
    }

    #[test]
    fn no_part_of_a_record_becomes_html() {
        let mut hostile = record(Some(HOSTILE), Some(HOSTILE));
        let header = highwater_client::Header { name: Bytes::from_static(HOSTILE), value: Some(HOSTILE.into()) };
        hostile.headers = vec![header];
        let json = format!("{{\"a\":{}}}", serde_json::Value::from(std::str::from_utf8(HOSTILE).unwrap()));
        let pages = [
            list(vec![hostile.clone(), record(None, Some(json.as_bytes()))], "search=%3Cscript%3E%22%3E%3Cscript%3E"),
            RecordView::new(&hostile, RECORD_TEXT_MAX).render(7, NOW).into_string(),
        ];
        for page in pages {
            assert!(!page.contains("<script") && !page.contains("<img"), "{page}");
            assert!(page.contains("&lt;script&gt;alert(1)"), "{page}");
        }
    }

    #[test]
    fn a_topic_without_records_has_a_page() {
        let page = list(Vec::new(), "");
        assert!(page.contains("There are no such records.") && page.contains("Follow live"), "{page}");
    }

    #[test]
    fn each_record_has_a_link_and_a_tombstone_is_not_an_empty_value() {
        let page = list(vec![record(None, None), record(Some(b""), Some(b""))], "");
        assert!(page.contains("href=\"/topics/orders/records/2/7\""), "{page}");
        assert_eq!(page.matches("The value is null").count(), 1, "{page}");
        assert_eq!(page.matches(">no key<").count(), 1, "{page}");
    }

    #[test]
    fn times_of_other_days_have_a_date() {
        let shown = |ms: i64| time(TimestampMs::new(ms), NOW).into_string();
        assert!(shown(1_769_868_239_295).ends_with(">14:03:59.295</time>"));
        assert!(shown(1_769_868_239_295 - 86_400_000).ends_with(">2026-01-30 14:03:59</time>"));
        assert!(shown(-1).ends_with(">no time</time>"));
        assert!(shown(i64::MAX).contains("<time"));
    }
}
