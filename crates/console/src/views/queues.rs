//! The list of queues, and the picture of their records.

use highwater_diagnostics::QueueReport;
use highwater_types::share::QueueStatus;
use highwater_types::units::format_thousands;
use maud::{Html, html};

use super::parts::{command, or_dash};
use crate::paging::Paging;
use crate::params::{Params, link};

/// The states in a picture, from left to right: the class that gives each its colour, and its name.
const STATES: [(&str, &str); 4] = [("ready", "Ready"), ("locked", "Locked"), ("waiting", "Waiting"), ("dead", "Dead")];
/// The least width of a state that has records, in percent. So 8 locked records can be seen beside a million ready
/// ones.
const WIDTH_MIN: f64 = 1.0;

/// The number of records in each of the [`STATES`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RecordCounts([u64; 4]);

impl RecordCounts {
    /// Adds up partitions. Offsets that the leader has not read yet count as ready.
    pub fn of<'a>(partitions: impl IntoIterator<Item = &'a QueueStatus>) -> Self {
        let [mut ready, mut locked, mut waiting, mut dead] = [0; 4];
        for status in partitions {
            ready += status.ready + status.unread().unwrap_or(0);
            locked += status.locked;
            waiting += status.delayed + status.blocked;
            dead += status.dead + status.dead_letters_pending + status.dead_letters_written;
        }
        Self([ready, locked, waiting, dead])
    }

    pub fn total(self) -> u64 {
        self.0.iter().sum()
    }

    /// Draws the records as a bar. `longest` is the total of a bar that is as wide as its cell.
    pub fn picture(self, longest: u64) -> Html {
        let states = self.0.iter().filter(|records| **records > 0).count();
        let scale = (100.0 - WIDTH_MIN * states as f64) / longest.max(1) as f64;
        let label: Vec<String> =
            STATES.iter().zip(self.0).map(|((class, _), records)| format!("{records} {class}")).collect();
        let mut end = 0.0;
        let parts = STATES.iter().zip(self.0).filter(|(_, records)| *records > 0).map(|((class, _), records)| {
            let start = end;
            let width = WIDTH_MIN + records as f64 * scale;
            end += width;
            (class, start, width)
        });
        html! {
            svg.states role="img" aria-label=(label.join(", ")) {
                rect.track width="100%" height="100%" {}
                @for (class, start, width) in parts {
                    rect.(class) x=(format!("{start:.2}%")) width=(format!("{width:.2}%")) height="100%" {}
                }
            }
        }
    }

    /// The numbers for the row at the top of a page. They are also the legend of the pictures.
    pub fn stats(self) -> Html {
        html! {
            @for ((class, name), records) in STATES.iter().zip(self.0) {
                div { dt { i.key.(class) {} (name) } dd { (format_thousands(records)) } }
            }
        }
    }

    /// A cell of a table for each state. Narrow windows leave them out.
    pub fn cells(self) -> Html {
        html! { @for records in self.0 { td.number.wide.quiet[records == 0] { (format_thousands(records)) } } }
    }

    /// The headings of [`cells`](Self::cells).
    pub fn headings() -> Html {
        html! { @for (class, name) in STATES { th.number.wide { i.key.(class) {} (name) } } }
    }
}

pub fn queue_link(id: &str) -> String {
    link("/queue", &[("id", id)])
}

/// The page with all queues that the viewer may see.
pub fn list(queues: &[&QueueReport], params: &Params) -> Html {
    let paging = Paging::new(queues.len(), params.get("page"));
    html! {
        section.intro { h1 { "Queues (" (queues.len()) ")" } }
        section.close {
            @if queues.is_empty() {
                p.empty {
                    "No queues found. To create one:"
                }
                (command("highwater queue create billing --topic orders --ordered"))
            } @else {
                (queue_table(&queues[paging.rows()]))
                (paging.links("/queues", params))
            }
        }
    }
}

/// A section with the first of these queues, for the pages of groups and topics. Empty if there are none.
pub fn queue_section(title: &str, queues: &[&QueueReport]) -> Html {
    html! {
        @if !queues.is_empty() {
            section {
                div.headline { h2 { (title) } a href="/queues" { "View all" } }
                (queue_table(&queues[Paging::new(queues.len(), "").rows()]))
            }
        }
    }
}

fn queue_table(queues: &[&QueueReport]) -> Html {
    html! {
        table.queues {
            thead {
                tr {
                    th { "Queue" }
                    th { "Records" }
                    (RecordCounts::headings()) th.number { "Lag" }
                    th.number { "Workers" }
                }
            }
            tbody {
                @for queue in queues {
                    @let counts = RecordCounts::of(queue.partitions.iter().map(|partition| &partition.status));
                    tr id={ "queue-" (queue.group.as_str()) } {
                        td.name { a href=(queue_link(queue.group.as_str())) { (queue.group.as_str()) } }
                        td.picture { (counts.picture(counts.total())) }
                        (counts.cells())
                        td.number { (or_dash(queue.lag(), format_thousands)) }
                        td.number.risk[queue.workers == 0 && queue.backlog() > 0] { (queue.workers) }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use highwater_types::GroupId;

    use super::*;

    #[test]
    fn a_state_with_few_records_can_be_seen_and_the_longest_bar_fills_its_cell() {
        let picture = RecordCounts([1_000_000, 1, 0, 1]).picture(1_000_002).into_string();
        assert!(picture.contains(r#"class="locked" x="98.00%" width="1.00%""#), "{picture}");
        assert!(picture.contains(r#"class="dead" x="99.00%""#) && !picture.contains(r#"class="waiting""#), "{picture}");
        assert!(!RecordCounts::default().picture(0).into_string().contains("NaN"));
    }

    #[test]
    fn the_list_counts_the_records_of_a_queue_with_any_name() {
        let queue = QueueReport { group: GroupId::new("<b>&").unwrap(), ..crate::examples::queue() };
        let page = list(&[&queue], &Params::default()).into_string();
        assert!(page.contains("href=\"/queue?id=%3Cb%3E%26\"") && !page.contains("<b>"), "{page}");
        assert!(page.contains("105 ready, 1 locked, 5 waiting, 4 dead"), "{page}");
        assert!(list(&[], &Params::default()).into_string().contains("highwater queue create"));
    }
}
