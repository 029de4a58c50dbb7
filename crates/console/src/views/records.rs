//! The list of a topic's records, with the form that searches in them.

use highwater_types::TimestampMs;
use highwater_types::units::format_thousands;
use highwater_types::words::count;
use maud::{Html, html};

use super::columns::{Column, chosen_fields, column_toggles};
use super::parts::{command, crumbs, rich_text};
use super::record::RecordView;
use crate::params::Params;
use crate::records::read::RecordsRead;

/// The formats of keys and values that need no `.proto` file, each with its text in the form.
const FORMATS: [(&str, &str); 4] = [("", "Auto"), ("raw", "Raw"), ("number", "Number"), ("protobuf", "Protobuf")];

pub struct RecordsView<'a> {
    pub topic: &'a str,
    pub params: &'a Params,
    pub read: &'a RecordsRead,
    /// The records of `read`, laid out.
    pub records: &'a [RecordView],
    /// Notes for the viewer: search terms that were taken as plain text, and records that could not be decoded.
    pub notes: Vec<String>,
    pub has_undecoded: bool,
    /// The Protobuf messages that keys and values can be read as.
    pub messages: Vec<String>,
    pub is_newest_first: bool,
    /// New records appear while the page is open.
    pub follows: bool,
    /// The command that prints these records.
    pub command: String,
    pub now: TimestampMs,
}

impl RecordsView<'_> {
    pub fn render(&self) -> Html {
        let path = format!("/topics/{}", self.topic);
        html! {
            section.intro {
                (crumbs(&[("Topics", "/topics"), (self.topic, &path)]))
                h1 { "Records" }
            }
            section.close { (self.form()) (column_toggles(&format!("{path}/records"), self.params)) }
            section.close {
                div.headline.small.quiet { span { (self.summary()) } (self.follow_link(&path)) }
                @for (partition, why) in &self.read.unreadable {
                    p.outage { "Partition " (partition) " is unavailable: " (why) }
                }
                @for (partition, offset) in &self.read.held_back {
                    p.small.risk.note {
                        "Partition " (partition) " has an open transaction. Its records from offset " (offset)
                        " on appear once that has ended."
                    }
                }
                @for note in &self.notes { p.small.risk.note { (rich_text(note)) } }
                div.records {
                    @if !self.records.is_empty() {
                        div.heading {
                            @for column in Column::chosen(self.params) { span.(column.name()) { (column.title()) } }
                            @for field in chosen_fields(self.params) { span.field { (field) } }
                        }
                    }
                    @for record in self.records { (record.row(self.now, self.params)) }
                }
                (self.links(&path))
            }
            section {
                h2 { "CLI equivalent" }
                (command(&self.command))
            }
        }
    }

    fn form(&self) -> Html {
        let field = |name: &str| self.params.get(name).to_owned();
        html! {
            form.line role="search" {
                label {
                    "From"
                    input name="from" value=(field("from")) placeholder="latest" size="11" list="places"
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
                label { "Key" input name="key" value=(field("key")) size="10" autocomplete="off"; }
                label.grow {
                    "Search"
                    input type="search" name="search" value=(field("search")) placeholder="text, or total>100"
                        autocomplete="off";
                }
                label {
                    "Fields"
                    input name="fields" value=(field("fields")) placeholder="id, user.name" size="10"
                        autocomplete="off";
                }
                (self.format_choice("Key format", "key-format"))
                (self.format_choice("Value format", "value-format"))
                input type="hidden" name="columns" value=(field("columns"));
                button.main { "Search" }
            }
        }
    }

    fn format_choice(&self, label: &str, name: &str) -> Html {
        let option = |value: &str, text: &str| {
            html! {
                option value=(value) selected[self.params.get(name) == value] { (text) }
            }
        };
        html! {
            label {
                (label)
                select.format name=(name) {
                    @for (value, text) in FORMATS { (option(value, text)) }
                    @for message in &self.messages { (option(&format!("protobuf:{message}"), message)) }
                }
            }
        }
    }

    /// Says what is shown, and how much was read for it.
    fn summary(&self) -> String {
        let found = count(self.read.records.len(), "record");
        let order = if self.is_newest_first { "newest first" } else { "oldest first" };
        let scanned = match self.read.read_records {
            read if read > 2 * self.read.records.len() as u64 => format!(" ({} scanned)", format_thousands(read)),
            _ => String::new(),
        };
        let end = if self.read.has_more { "" } else { " End of results." };
        match self.read.records.len() {
            _ if self.read.is_timed_out => {
                format!("Incomplete (timed out): {found}{scanned}, {order}.")
            }
            _ if !self.read.unreadable.is_empty() => format!("Incomplete: {found}{scanned}, {order}."),
            0 if !self.read.has_more && self.has_undecoded => "No matches among the decoded records.".to_owned(),
            0 if !self.read.has_more => "No records found.".to_owned(),
            _ => format!("{found}{scanned}, {order}.{end}"),
        }
    }

    fn follow_link(&self, path: &str) -> Html {
        let records = format!("{path}/records");
        html! {
            @if self.follows {
                a href=(self.params.link(&records, &[("follow", "")])) { "Stop live tail" }
            } @else if self.is_newest_first {
                a href=(self.params.link(&records, &[("follow", "1"), ("place", "")])) { "Live tail" }
            }
        }
    }

    fn links(&self, path: &str) -> Html {
        let records = format!("{path}/records");
        let next = if self.is_newest_first { "Older records" } else { "Newer records" };
        html! {
            nav.pages aria-label="More records" {
                @if let Some(place) = &self.read.next_place {
                    a href=(self.params.link(&records, &[("place", place), ("follow", "")])) { (next) }
                } @else if self.read.has_more {
                    span { "Select a partition to see more records." }
                } @else {
                    span {}
                }
                a href=(self.params.link(&format!("{records}.jsonl"), &[])) download { "Download JSONL" }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use highwater_client::ConsumerRecord;
    use highwater_record_tools::DecodedRecord;
    use highwater_schema::Decoding;

    use super::*;
    use crate::examples::record;
    use crate::views::record::RECORD_TEXT_MAX;

    const HOSTILE: &[u8] = b"</pre><script>alert(1)</script><img src=x onerror='alert(2)'>\"";
    const NOW: TimestampMs = TimestampMs::new(1_769_868_239_000);

    fn list(records: Vec<ConsumerRecord>, query: &str) -> String {
        let read = RecordsRead { records, ..RecordsRead::default() };
        let params = Params::parse(query.as_bytes());
        let lay_out = |record| RecordView::for_list(&DecodedRecord::plain(record), &chosen_fields(&params));
        let laid_out: Vec<_> = read.records.iter().map(lay_out).collect();
        let view = RecordsView {
            topic: "orders",
            params: &params,
            read: &read,
            records: &laid_out,
            notes: Vec::new(),
            has_undecoded: false,
            messages: Vec::new(),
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
        let text = std::str::from_utf8(HOSTILE).unwrap().to_owned();
        let decoded = DecodedRecord {
            record: &hostile,
            key: Decoding::Failed(text.clone()),
            value: Decoding::Decoded { json: json.clone(), encoding: text.clone() },
            matched: vec![text],
        };
        let decoded = RecordView::new(&decoded, RECORD_TEXT_MAX);
        let pages = [
            list(
                vec![hostile.clone(), record(None, Some(json.as_bytes()))],
                "search=%3Cscript%3E%22%3E%3Cscript%3E&fields=a,%3Cimg%3E",
            ),
            decoded.render(7, NOW, &Params::default(), true).into_string(),
            decoded.row(NOW, &Params::parse(b"columns=key,headers,value")).into_string(),
        ];
        for page in pages {
            assert!(!page.contains("<script") && !page.contains("<img"), "{page}");
            assert!(page.contains("&lt;script&gt;alert(1)"), "{page}");
        }
    }

    #[test]
    fn fields_of_the_value_replace_its_column() {
        let order = br#"{"id": 89014103211118510720, "customer": {"name": "M\u00fcller"}}"#;
        let page = list(vec![record(None, Some(order)), record(None, Some(b"text"))], "fields=id,+customer.name");
        for text in [">89014103211118510720<", ">Müller<", r#"<span class="field">customer.name</span>"#] {
            assert!(page.contains(text), "{text}: {page}");
        }
        assert_eq!((page.matches(">–<").count(), page.matches(r#"class="value""#).count()), (2, 0), "{page}");
    }

    #[test]
    fn a_topic_without_records_has_a_page() {
        let page = list(Vec::new(), "");
        assert!(page.contains("No records found.") && page.contains("Live tail"), "{page}");
    }

    #[test]
    fn each_record_has_a_link_and_a_tombstone_is_not_an_empty_value() {
        let page = list(vec![record(None, None), record(Some(b""), Some(b""))], "");
        assert!(page.contains("href=\"/topics/orders/records/2/7\""), "{page}");
        assert_eq!(page.matches("Null value").count(), 1, "{page}");
        assert_eq!(page.matches(">null<").count(), 2, "{page}");
    }
}
