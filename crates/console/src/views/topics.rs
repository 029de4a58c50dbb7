//! The list of topics.

use std::cmp::Reverse;

use highwater_types::is_internal_topic;
use highwater_types::units::{format_bytes, format_rate, format_thousands};
use maud::{Html, html};

use super::parts::{command, or_dash};
use crate::context::ViewerPermissions;
use crate::overview::{ClusterOverview, TopicSummary};
use crate::paging::Paging;
use crate::params::Params;

/// The column by which the topics are sorted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TopicOrder {
    Name,
    Partitions,
    ReplicationFactor,
    CleanupPolicy,
    Records,
    Size,
    Written,
    Read,
    Lag,
}

/// The columns with their names in addresses and on the page. `true`: a narrow page does without the column.
const COLUMNS: [(TopicOrder, &str, &str, bool); 9] = [
    (TopicOrder::Name, "name", "Name", false),
    (TopicOrder::Partitions, "partitions", "Partitions", true),
    (TopicOrder::ReplicationFactor, "replicas", "Replication factor", true),
    (TopicOrder::CleanupPolicy, "cleanup", "Cleanup policy", true),
    (TopicOrder::Records, "records", "Records", false),
    (TopicOrder::Size, "size", "Size", false),
    (TopicOrder::Written, "written", "In", true),
    (TopicOrder::Read, "read", "Out", true),
    (TopicOrder::Lag, "lag", "Max lag", true),
];

impl TopicOrder {
    pub fn parse(text: &str) -> Self {
        COLUMNS.iter().find(|(_, name, ..)| *name == text).map_or(Self::Name, |(order, ..)| *order)
    }

    /// Sorts topics that have the order of their names. The largest number comes first.
    fn sort(self, topics: &mut [&TopicSummary]) {
        match self {
            Self::Name => {}
            Self::Partitions => topics.sort_by_key(|topic| Reverse(topic.partitions)),
            Self::ReplicationFactor => topics.sort_by_key(|topic| Reverse(topic.replicas)),
            Self::CleanupPolicy => topics.sort_by_key(|topic| Reverse(topic.cleanup_policy)),
            Self::Records => topics.sort_by_key(|topic| Reverse(topic.records)),
            Self::Size => topics.sort_by_key(|topic| Reverse(topic.size_bytes)),
            Self::Written => topics.sort_by(|one, other| other.traffic.bytes_in.total_cmp(&one.traffic.bytes_in)),
            Self::Read => topics.sort_by(|one, other| other.traffic.bytes_out.total_cmp(&one.traffic.bytes_out)),
            Self::Lag => topics.sort_by_key(|topic| Reverse(topic.lag)),
        }
    }
}

/// Returns the topics that the viewer may see, and whose names have all words of `filter`. Leaves out internal topics,
/// unless the filter begins like their names.
pub fn select<'a>(
    overview: &'a ClusterOverview,
    permissions: &impl ViewerPermissions,
    filter: &str,
    order: TopicOrder,
) -> Vec<&'a TopicSummary> {
    let words: Vec<String> = filter.split_whitespace().map(str::to_lowercase).collect();
    let shows_internal = filter.starts_with("__");
    let is_wanted = |topic: &&TopicSummary| {
        let name = topic.name.as_str();
        let lower = name.to_lowercase();
        (shows_internal || !is_internal_topic(name))
            && words.iter().all(|word| lower.contains(word))
            && permissions.sees_topic(name)
    };
    let mut topics: Vec<&TopicSummary> = overview.topics.iter().filter(is_wanted).collect();
    order.sort(&mut topics);
    topics
}

/// The page with the list. `topics` are all that were selected.
pub fn list(topics: &[&TopicSummary], params: &Params, may_create: bool) -> Html {
    let paging = Paging::new(topics.len(), params.get("page"));
    let filter = params.get("filter");
    let order = TopicOrder::parse(params.get("sort"));
    html! {
        section.intro {
            div.headline { h1 { "Topics" } @if may_create { a.button href="/topic/new" { "Create topic" } } }
        }
        section.close {
            form.line role="search" data-instant {
                label.grow {
                    "Name"
                    input type="search" name="filter" value=(filter) placeholder="Filter by name"
                        autocomplete="off";
                }
                @if order != TopicOrder::Name { input type="hidden" name="sort" value=(params.get("sort")); }
                button { "Filter" }
            }
        }
        section.close #topics {
            @if !topics.is_empty() {
                (table(&topics[paging.rows()], order, params))
                (paging.links("/topics", params))
            } @else if filter.is_empty() {
                p.empty { "No topics found. To create one:" }
                (command("highwater topic create orders --partitions 6"))
            } @else {
                p.empty { "No matching topics. Filter by __ to list internal topics." }
            }
        }
    }
}

/// Links to a topic, and marks it if it is mirrored.
pub fn topic_link(topic: &TopicSummary) -> Html {
    html! {
        a href={ "/topics/" (topic.name) } { (topic.name) }
        @if topic.is_mirrored { " " small { "mirrored" } }
    }
}

fn table(topics: &[&TopicSummary], order: TopicOrder, params: &Params) -> Html {
    html! {
        table {
            thead {
                tr {
                    @for (column, name, title, is_wide) in COLUMNS {
                        @let is_sorted = column == order;
                        @let direction = if column == TopicOrder::Name { "ascending" } else { "descending" };
                        th.number[column != TopicOrder::Name].wide[is_wide] aria-sort=[is_sorted.then_some(direction)] {
                            a href=(params.link("/topics", &[("sort", name), ("page", "")])) {
                                (title) @if is_sorted && column != TopicOrder::Name { " ↓" }
                            }
                        }
                    }
                }
            }
            tbody {
                @for topic in topics {
                    tr id={ "topic-" (topic.name) } {
                        td.name { (topic_link(topic)) }
                        td.number.wide { (format_thousands(topic.partitions as u64)) }
                        td.number.wide { (topic.replicas) }
                        td.number.wide { (topic.cleanup_policy) }
                        td.number { (or_dash(topic.records, format_thousands)) }
                        td.number { (format_bytes(topic.size_bytes)) }
                        td.number.wide { (format_rate(topic.traffic.bytes_in)) }
                        td.number.wide { (format_rate(topic.traffic.bytes_out)) }
                        td.number.wide { (or_dash(topic.lag, format_thousands)) }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use highwater_types::TopicName;

    use super::*;
    use crate::overview::ByteRates;

    /// Sees the topics whose names have this text.
    struct Sees(&'static str);

    impl ViewerPermissions for Sees {
        fn sees_cluster(&self) -> bool {
            false
        }
        fn sees_topic(&self, name: &str) -> bool {
            name.contains(self.0)
        }
        fn sees_group(&self, _: &str) -> bool {
            false
        }
    }

    fn overview(names: &[String]) -> ClusterOverview {
        let mut overview = ClusterOverview::new(Arc::new(crate::examples::empty()));
        let topic = |(number, name): (usize, &String)| TopicSummary {
            name: TopicName::new(name).unwrap(),
            partitions: 1,
            replicas: 3,
            cleanup_policy: "delete",
            is_mirrored: false,
            records: None,
            size_bytes: number as u64,
            traffic: ByteRates::default(),
            records_in: 0.0,
            lag: None,
        };
        overview.topics = names.iter().enumerate().map(topic).collect();
        overview
    }

    fn names(found: &[&TopicSummary]) -> Vec<String> {
        found.iter().map(|topic| topic.name.to_string()).collect()
    }

    #[test]
    fn only_topics_that_the_viewer_may_see_and_that_match_are_listed() {
        let overview = overview(&["Orders.eu", "__consumer_offsets", "orders.us", "salaries"].map(str::to_owned));
        let select = |sees, filter| names(&select(&overview, &Sees(sees), filter, TopicOrder::Size));
        assert_eq!(select("", ""), ["salaries", "orders.us", "Orders.eu"]);
        assert_eq!(select("", "ORD eu"), ["Orders.eu"]);
        assert_eq!(select("rders", ""), ["orders.us", "Orders.eu"]);
        assert_eq!(select("", "__"), ["__consumer_offsets"]);
        assert!(select("x", "orders").is_empty());
    }

    #[test]
    fn only_mirrored_topics_are_marked() {
        let overview = ClusterOverview::new(Arc::new(crate::examples::mirrored()));
        let page = list(&select(&overview, &Sees(""), "", TopicOrder::Name), &Params::default(), false).into_string();
        assert!(page.contains("orders</a> <small>mirrored</small>") && page.contains("salaries</a></td>"), "{page}");
    }

    #[test]
    fn of_ten_thousand_topics_one_page_is_shown() {
        let overview = overview(&(0..10_000).map(|number| format!("t{number:05}")).collect::<Vec<_>>());
        let found = select(&overview, &Sees(""), "", TopicOrder::Name);
        let page = list(&found, &Params::parse(b"page=2"), false).into_string();
        assert_eq!(page.matches("<tr id=").count(), crate::paging::ROWS);
        assert!(page.contains("t00100") && !page.contains("t00200") && page.contains("101 to 200 of 10,000"));
    }

    #[test]
    fn without_topics_the_page_says_how_to_make_one_and_a_filter_can_not_add_html() {
        assert!(list(&[], &Params::default(), false).into_string().contains("highwater topic create"));
        let page = list(&[], &Params::parse(b"filter=%22%3E%3Cscript%3E"), false).into_string();
        assert!(page.contains("No matching topics") && !page.contains("<script"), "{page}");
    }
}
