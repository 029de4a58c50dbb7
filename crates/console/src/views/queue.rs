//! The page of one queue.

use std::time::Duration;

use highwater_diagnostics::Finding;
use highwater_types::TimestampMs;
use highwater_types::share::{QueueCounters, QueueStatus, RecordState, UnfinishedRecord};
use highwater_types::shell::quote;
use highwater_types::units::{format_duration, format_thousands};
use highwater_types::words::count;
use highwater_views::ConfigEntry;
use maud::{Html, html};

use super::parts::{self, command, crumbs, finding_list, or_dash, rich_text, stat};
use super::queues::RecordCounts;
use super::topic::setting_list;
use crate::overview::age;
use crate::paging::{Paging, ROWS};
use crate::params::{Params, link};
use crate::records::dead_letters::{DeadLetter, DeadLetters};

/// The number of unfinished records on the page.
const OLDEST_MAX: usize = 10;
/// The most dead letters of one redrive in the console, so that it ends within the timeout of a page.
pub const REDRIVE_MAX: u64 = 500;

pub struct QueueView<'a> {
    pub id: &'a str,
    pub findings: Vec<(Finding, Option<Duration>)>,
    /// The partitions of the topics that the viewer may see.
    pub partitions: Vec<QueueRow<'a>>,
    pub workers: Vec<Worker<'a>>,
    /// `None`: the viewer may not see them.
    pub configs: Option<Vec<ConfigEntry>>,
    pub dead_letters: DeadLetters,
    /// The viewer may release the records of the topics that the viewer may read.
    pub may_release: bool,
    pub may_redrive: bool,
    pub now: TimestampMs,
    pub params: &'a Params,
}

/// The state of the queue in one partition.
pub struct QueueRow<'a> {
    pub topic: &'a str,
    pub partition: u32,
    pub status: &'a QueueStatus,
    /// The viewer may read the records of the topic.
    pub may_read: bool,
}

pub struct Worker<'a> {
    /// The member id.
    pub id: &'a str,
    pub client_id: &'a str,
    pub host: &'a str,
}

impl QueueView<'_> {
    pub fn render(&self) -> Html {
        let paging = Paging::new(self.partitions.len(), self.params.get("page"));
        let shown = &self.partitions[paging.rows()];
        let lag: Option<u64> = self.statuses().map(QueueStatus::lag).sum();
        html! {
            section.intro {
                (crumbs(&[("Queues", "/queues")]))
                h1 { (self.id) }
                dl.stats {
                    (stat("Workers", self.workers.len()))
                    (stat("Partitions", self.partitions.len()))
                    (stat("Lag", or_dash(lag.filter(|_| !self.partitions.is_empty()), format_thousands)))
                    @if !self.partitions.is_empty() { (RecordCounts::of(self.statuses()).stats()) }
                }
                (finding_list(&self.findings))
            }
            @if !shown.is_empty() {
                section {
                    h2 { "Partitions" }
                    (pictures(shown))
                    (paging.links("/queue", self.params))
                    details.after { summary.quiet { "Offsets and counters" } (numbers(shown)) (self.counters()) }
                }
                section { h2 { "Oldest unfinished records" } (self.oldest_table()) }
            }
            section { h2 { "Recent dead letters" } (self.dead_letter_section()) }
            section { h2 { "Workers" } (self.worker_table()) }
            section {
                h2 { "Configuration" }
                @match &self.configs {
                    Some(configs) => { (parts::settings(configs, |config| !config.overridden, setting_list)) }
                    None => { p.empty { "Not authorized: requires DescribeConfigs." } }
                }
            }
        }
    }

    fn statuses(&self) -> impl Iterator<Item = &QueueStatus> {
        self.partitions.iter().map(|row| row.status)
    }

    fn counters(&self) -> Html {
        let mut sum = QueueCounters::default();
        self.statuses().for_each(|status| sum += status.counters);
        let counters = [
            ("Delivered", sum.delivered),
            ("Accepted", sum.accepted),
            ("Released", sum.released),
            ("Rejected", sum.rejected),
            ("Locks expired", sum.expired_locks),
            ("Delivery limit reached", sum.exhausted),
            ("Dead letters written", sum.dead_letters),
            ("Deleted while unfinished", sum.deleted),
            ("Invalid delivery times", sum.invalid_delivery_times),
        ];
        html! {
            p.after.quiet { "Counters since the leaders loaded the queue:" }
            dl.facts { @for (name, number) in counters { dt { (name) } dd { (format_thousands(number)) } } }
        }
    }

    /// Shows the first record of each partition, then the second one, and so on. Offsets of different partitions do not
    /// say which record is older.
    fn oldest_table(&self) -> Html {
        let nth =
            |index: usize| self.partitions.iter().filter_map(move |row| Some((row, row.status.oldest.get(index)?)));
        let mut oldest: Vec<(&QueueRow<'_>, &UnfinishedRecord)> =
            (0..OLDEST_MAX).flat_map(nth).take(OLDEST_MAX).collect();
        oldest.sort_by_key(|(row, record)| (row.topic, row.partition, record.offset));
        html! {
            @if oldest.is_empty() {
                p.empty { "No records in flight." }
            } @else {
                table {
                    thead {
                        tr {
                            th { "Record" }
                            th.number { "Deliveries" }
                            th { "State" }
                            @if self.may_release { th.number { "Actions" } }
                        }
                    }
                    tbody {
                        @for (row, record) in oldest {
                            tr {
                                td.name { (record_link(row.topic, row.partition, record.offset.get(), row.may_read)) }
                                td.number { (record.delivery_count) }
                                td.name { (record_state(&record.state, &self.workers, self.now)) }
                                @if self.may_release { td.links { (self.release_link(row, record)) } }
                            }
                        }
                    }
                }
            }
        }
    }

    /// A link to the preview of a release, if that would end a lock or a delay.
    fn release_link(&self, row: &QueueRow<'_>, record: &UnfinishedRecord) -> Html {
        let name = format!("{}/{}@{}", row.topic, row.partition, record.offset);
        html! {
            @if row.may_read && matches!(record.state, RecordState::Locked { .. } | RecordState::Delayed { .. }) {
                a href=(link("/queue/release", &[("id", self.id), ("record", &name)])) { "Release…" }
            }
        }
    }

    fn redrive_form(&self) -> Html {
        html! {
            form.line.after #redrive action="/queue/redrive" {
                input type="hidden" name="id" value=(self.id);
                label { "Limit" input name="max" placeholder=(REDRIVE_MAX) size="5" inputmode="numeric"; }
                button { "Redrive…" }
            }
        }
    }

    fn dead_letter_section(&self) -> Html {
        // The error can name the topic.
        let error = self.statuses().find_map(|status| status.dead_letter_error.as_ref());
        html! {
            @if let Some(error) = error.filter(|_| self.dead_letters != DeadLetters::NotAllowed) {
                p.risk { "Failed to write dead letters: " (error) }
            }
            @match &self.dead_letters {
                DeadLetters::NoTopic => {
                    @let dead: u64 = self.statuses().map(|status| status.dead).sum();
                    p.empty { "No dead-letter topic. The queue keeps " (count(dead, "dead record")) " for a redrive." }
                    @if self.may_redrive && dead > 0 { (self.redrive_form()) }
                }
                DeadLetters::Dropped => {
                    p.empty {
                        "No dead-letter topic. Records that are rejected or reach the delivery limit are skipped."
                    }
                }
                DeadLetters::NotAllowed => { p.empty { "Not authorized: requires Read on the dead-letter topic." } }
                DeadLetters::Unreadable(why) => { p.empty { (rich_text(why)) } }
                DeadLetters::Newest { topic, letters } => {
                    @let records = html! { a href={ "/topics/" (topic) "/records" } { (topic) } };
                    @if letters.is_empty() {
                        p.empty { "No dead letters among the latest records of " (records) "." }
                    } @else {
                        (self.dead_letter_table(topic.as_str(), letters))
                        p.after.small.quiet { "Dead letters stay in " (records) " after a redrive." }
                    }
                    @if self.may_redrive { (self.redrive_form()) }
                }
            }
        }
    }

    fn dead_letter_table(&self, topic: &str, letters: &[DeadLetter]) -> Html {
        let may_read = |topic: &str| self.partitions.iter().any(|row| row.topic == topic && row.may_read);
        html! {
            table {
                thead {
                    tr {
                        th { "Time" }
                        th { "Original" }
                        th.wide { "Key" }
                        th.number.wide { "Deliveries" }
                        th { "Reason" }
                    }
                }
                tbody {
                    @for letter in letters {
                        tr {
                            td {
                                a href={ "/topics/" (topic) "/records/" (letter.partition) "/" (letter.offset) } {
                                    (format_duration(age(self.now, letter.timestamp))) " ago"
                                }
                            }
                            td.name {
                                @if let Some((topic, partition, offset)) = &letter.original {
                                    (record_link(topic.as_str(), *partition, *offset, may_read(topic.as_str())))
                                }
                            }
                            td.name.wide { (letter.key.as_deref().unwrap_or("–")) }
                            td.number.wide { (letter.deliveries.as_deref().unwrap_or("–")) }
                            td.name {
                                (letter.reason.as_deref().unwrap_or("–"))
                                @if let Some(failure) = &letter.failure { ": " (failure) }
                            }
                        }
                    }
                }
            }
        }
    }

    fn worker_table(&self) -> Html {
        html! {
            @if self.workers.is_empty() {
                p.empty { "No workers. To start one:" }
                (command(&format!("highwater queue work {} -- ./handle.sh", quote(self.id))))
            } @else {
                table {
                    thead { tr { th { "Client ID" } th { "Host" } th.wide { "Member ID" } } }
                    tbody {
                        @for worker in self.workers.iter().take(ROWS) {
                            tr {
                                td.name { (worker.client_id) }
                                td.name { (worker.host) }
                                td.wide.mono.quiet { (worker.id) }
                            }
                        }
                    }
                }
                @if self.workers.len() > ROWS {
                    p.after.quiet { "and " (count(self.workers.len() - ROWS, "more worker")) }
                }
            }
        }
    }
}

/// Shows the state of an unfinished record. A holder that is not among `workers` is named by its member id only.
pub fn record_state(state: &RecordState, workers: &[Worker<'_>], now: TimestampMs) -> Html {
    html! {
        @match state {
            RecordState::Ready => { i.key.ready {} "ready" }
            RecordState::Locked { member } => {
                i.key.locked {} "locked by "
                @match workers.iter().find(|worker| worker.id == member) {
                    Some(worker) => { (worker.client_id) " " small { (worker.host) " " (member) } }
                    None => { "member " small { (member) } }
                }
            }
            RecordState::Delayed { until } => { i.key.waiting {} "due in " (format_duration(age(*until, now))) }
            RecordState::Blocked => { i.key.waiting {} "blocked by key" }
            RecordState::DeadLetterPending => { i.key.dead {} "dead letter pending" }
            RecordState::Dead => { i.key.dead {} "dead" }
        }
    }
}

/// Names a record, with a link to its page if the viewer may read it.
fn record_link(topic: &str, partition: u32, offset: i64, may_read: bool) -> Html {
    let name = html! { (topic) span.quiet { "/" (partition) "@" } (offset) };
    html! {
        @if may_read { a href={ "/topics/" (topic) "/records/" (partition) "/" (offset) } { (name) } } @else { (name) }
    }
}

fn partition_cell(row: &QueueRow<'_>) -> Html {
    html! { td.name { a href={ "/topics/" (row.topic) } { (row.topic) } " " span.quiet { (row.partition) } } }
}

/// A table with a picture of each partition. All pictures have the same scale.
fn pictures(rows: &[QueueRow<'_>]) -> Html {
    let longest = rows.iter().map(|row| RecordCounts::of([row.status]).total()).max().unwrap_or(0);
    html! {
        table.queues {
            thead { tr { th { "Partition" } th { "Records" } (RecordCounts::headings()) th.number { "Lag" } } }
            tbody {
                @for row in rows {
                    @let counts = RecordCounts::of([row.status]);
                    tr id={ "partition-" (row.topic) "-" (row.partition) } {
                        (partition_cell(row))
                        td.picture {
                            (counts.picture(longest))
                            @if row.status.high_watermark.is_none() {
                                div.small.risk { "Leader not responding" }
                            }
                            @if row.status.is_window_full { div.small.risk { "Window full" } }
                        }
                        (counts.cells())
                        td.number { (or_dash(row.status.lag(), format_thousands)) }
                    }
                }
            }
        }
        p.after.small.quiet {
            "Ready: includes unread records. Waiting: delayed, or blocked by key. Dead: since the leader loaded the \
             queue."
        }
    }
}

/// A table with the offsets of each partition, and the numbers that its picture adds up.
fn numbers(rows: &[QueueRow<'_>]) -> Html {
    html! {
        table.after {
            thead {
                tr {
                    th { "Partition" }
                    th.number { "Start offset" }
                    @for name in ["Read offset", "High watermark", "Ready in window"] { th.number.wide { (name) } }
                    th.number { "Delayed" }
                    th.number { "Blocked" }
                    th.number.wide { "Dead letters pending" }
                    th.wide { "Largest key backlog" }
                }
            }
            tbody {
                @for row in rows {
                    @let status = row.status;
                    tr {
                        (partition_cell(row))
                        td.number { (status.start_offset) }
                        td.number.wide { (status.read_offset) }
                        td.number.wide { (or_dash(status.high_watermark, |offset| offset.to_string())) }
                        td.number.wide { (format_thousands(status.ready)) }
                        td.number { (format_thousands(status.delayed)) }
                        td.number { (format_thousands(status.blocked)) }
                        td.number.wide { (format_thousands(status.dead_letters_pending)) }
                        td.wide {
                            @if let Some((first, waiting)) = status.longest_key_queue {
                                (format_thousands(waiting)) " behind "
                                (record_link(row.topic, row.partition, first.get(), row.may_read))
                            }
                        }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use highwater_types::TopicName;

    use super::*;

    fn page(may_read: bool, dead_letters: DeadLetters) -> String {
        let mut status = crate::examples::queue().partitions.remove(0).status;
        status.dead_letter_error = Some("there is no topic dlq.secret".to_owned());
        let view = QueueView {
            id: "mail",
            findings: Vec::new(),
            partitions: vec![QueueRow { topic: "orders", partition: 2, status: &status, may_read }],
            workers: vec![Worker { id: "m-1", client_id: "<mailer>", host: "10.0.0.7" }],
            configs: None,
            dead_letters,
            may_release: true,
            may_redrive: true,
            now: TimestampMs::new(0),
            params: &Params::default(),
        };
        view.render().into_string()
    }

    #[test]
    fn the_page_names_the_holder_of_a_record_and_links_records_and_dead_letters() {
        let letter = DeadLetter {
            partition: 0,
            offset: 5,
            timestamp: TimestampMs::new(0),
            original: Some((TopicName::new("orders").unwrap(), 2, 33)),
            key: Some("<key>".to_owned()),
            deliveries: Some("5".to_owned()),
            reason: None,
            failure: Some("<declined>".to_owned()),
        };
        let page =
            page(true, DeadLetters::Newest { topic: TopicName::new("dlq.secret").unwrap(), letters: vec![letter] });
        let expected = [
            "Workers</dt><dd>1<",
            "Lag</dt><dd>111<",
            "/queue/release?id=mail&amp;record=orders%2F2%4040",
            "/queue/redrive",
            "locked by &lt;mailer&gt;",
            "due in 10 min",
            "href=\"/topics/orders/records/2/40\"",
            "href=\"/topics/orders/records/2/33\"",
            "href=\"/topics/dlq.secret/records/0/5\"",
            "&lt;key&gt;",
            "&lt;declined&gt;",
            "there is no topic dlq.secret",
        ];
        for text in expected {
            assert!(page.contains(text), "{text}: {page}");
        }
    }

    #[test]
    fn a_viewer_who_may_not_read_gets_no_links_to_records_and_no_name_of_the_dead_letter_topic() {
        let page = page(false, DeadLetters::NotAllowed);
        assert!(!page.contains("/queue/"), "no change is offered: {page}");
        assert!(!page.contains("/records") && !page.contains("dlq.secret") && page.contains("due in"), "{page}");
    }
}
