//! The table of all brokers, and the page of one broker with its disks and its settings.

use std::time::Duration;

use highwater_diagnostics::{DataDirReport, Finding};
use highwater_metadata::BrokerStatus;
use highwater_types::BrokerId;
use highwater_types::units::{format_bytes, format_duration, format_thousands};
use maud::{Html, html};

use super::parts::{self, crumbs, disk_level, finding_list, free_space, latency, or_dash, stat};
use crate::overview::BrokerSummary;

/// The page of a broker.
pub struct BrokerView<'a> {
    pub broker: &'a BrokerSummary,
    pub findings: Vec<(Finding, Option<Duration>)>,
    pub disks: &'a [DataDirReport],
    /// The topics with the most bytes on the broker.
    pub largest_topics: Vec<(&'a str, u64)>,
    pub slow_followers: Vec<SlowFollower<'a>>,
    /// The settings of the broker, or why the page does not have them.
    pub settings: Result<Vec<SettingRow>, String>,
}

/// A replica on another broker that lacks records.
pub struct SlowFollower<'a> {
    pub topic: &'a str,
    pub partition: u32,
    pub broker: BrokerId,
    pub missing_records: u64,
    /// The time after which the replica will have all records, at the current rate.
    pub caught_up_in: Option<Duration>,
}

/// A setting of a broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SettingRow {
    pub name: String,
    pub value: String,
    pub is_default: bool,
}

/// Returns the state of a broker in words, and the class that gives it a colour.
fn status(broker: &BrokerSummary) -> (&'static str, String) {
    let (class, word) = match broker.status {
        BrokerStatus::Online if broker.own.is_none() => ("risk", "not responding"),
        BrokerStatus::Online if broker.is_drained => ("quiet", "drained"),
        BrokerStatus::Online => ("", "online"),
        BrokerStatus::Starting => ("quiet", "starting"),
        BrokerStatus::ShuttingDown => ("quiet", "shutting down"),
        BrokerStatus::Stopped => ("risk", "stopped"),
        BrokerStatus::Unreachable => ("outage", "unreachable"),
    };
    match broker.since.filter(|_| broker.status != BrokerStatus::Online) {
        Some(since) => (class, format!("{word} for {}", format_duration(since))),
        None => (class, word.to_owned()),
    }
}

/// Returns the version of a broker. Only its own report has it.
fn version(broker: &BrokerSummary) -> &str {
    broker.own.as_ref().map_or("–", |own| &own.version)
}

pub fn broker_table(brokers: &[BrokerSummary]) -> Html {
    html! {
        table {
            thead {
                tr {
                    th { "Name" }
                    th { "State" }
                    th.wide { "Address" }
                    th.wide { "Version" }
                    th.number { "Disk" }
                    th.number { "Leaders" }
                    th.number.wide { "fsync p99" }
                    th.number.wide { "Produce p99" }
                }
            }
            tbody {
                @for broker in brokers {
                    @let (class, state) = status(broker);
                    @let own = broker.own.as_ref();
                    tr {
                        td.name { a href={ "/brokers/" (broker.id) } { "Broker " (broker.id) } }
                        td { span.(class) { (state) } }
                        td.name.wide { (broker.address) }
                        td.wide { (version(broker)) }
                        td.number { @if let Some(own) = own { (free_space(own)) } @else { "–" } }
                        td.number { (format_thousands(broker.leads as u64)) }
                        td.number.wide.risk[own.is_some_and(|own| own.has_slow_disk)] {
                            (or_dash(own.and_then(|own| own.fsync_p99), latency))
                        }
                        td.number.wide.risk[own.is_some_and(|own| own.has_slow_produce)] {
                            (or_dash(own.and_then(|own| own.produce_p99), latency))
                        }
                    }
                }
            }
        }
    }
}

pub fn list(brokers: &[BrokerSummary], controllers: &Html) -> Html {
    html! {
        section.intro {
            h1 { "Brokers (" (brokers.len()) ")" }
        }
        section.close {
            @if brokers.is_empty() {
                p.empty { "No registered brokers." }
            } @else {
                (broker_table(brokers))
            }
            (controllers)
        }
    }
}

impl BrokerView<'_> {
    pub fn render(&self) -> Html {
        let broker = self.broker;
        let (class, state) = status(broker);
        html! {
            section.intro {
                (crumbs(&[("Brokers", "/brokers")]))
                h1 { "Broker " (broker.id) }
                dl.stats {
                    (stat("State", html! { span.(class) { (state) } }))
                    (stat("Address", broker.address.to_string()))
                    (stat("Version", version(broker)))
                    (stat("Rack", broker.rack.as_deref().unwrap_or("–")))
                    (stat("Leaders", format_thousands(broker.leads as u64)))
                    (stat("Replicas", format_thousands(broker.replicas as u64)))
                    (stat("Connections", or_dash(broker.own.as_ref().map(|own| own.connections), format_thousands)))
                }
                (finding_list(&self.findings))
            }
            @if broker.own.is_some() {
                section { h2 { "Data directories" } (self.disks()) }
                div.columns {
                    section { h2 { "Largest topics" } (self.largest_topics()) }
                    section { h2 { "Lagging followers" } (self.slow_followers()) }
                }
                section { h2 { "Configuration" } (self.settings()) }
            } @else {
                section { p.empty { "Disks and configuration are unavailable: the broker is not responding." } }
            }
        }
    }

    fn disks(&self) -> Html {
        let cpu_wait = self.broker.own.as_ref().and_then(|own| own.cpu_wait_median);
        html! {
            table {
                thead { tr { th { "Directory" } th.number { "Free" } th.number { "fsync p99" } } }
                tbody {
                    @for dir in self.disks {
                        tr {
                            td {
                                code { (dir.path) }
                                br; "ID " code { (dir.id.to_string()) }
                                @if let Some(error) = &dir.error { br; span.outage { (error) } }
                                @if dir.is_full { br; span.outage { "full: writes are rejected" } }
                            }
                            td.number {
                                (disk_level(dir.free_bytes, dir.total_bytes, dir.is_full || dir.error.is_some()))
                                (format_bytes(dir.free_bytes)) " " small { "of " (format_bytes(dir.total_bytes)) }
                            }
                            td.number.risk[dir.is_slow(cpu_wait)] { (or_dash(dir.fsync_p99, latency)) }
                        }
                    }
                }
            }
        }
    }

    fn largest_topics(&self) -> Html {
        html! {
            @if self.largest_topics.is_empty() {
                p.empty { "No topics." }
            } @else {
                table {
                    thead { tr { th { "Topic" } th.number { "Size on disk" } } }
                    tbody {
                        @for (topic, bytes) in &self.largest_topics {
                            tr {
                                td.name { a href={ "/topics/" (topic) } { (topic) } }
                                td.number { (format_bytes(*bytes)) }
                            }
                        }
                    }
                }
            }
        }
    }

    fn slow_followers(&self) -> Html {
        html! {
            @if self.slow_followers.is_empty() {
                p.empty { "No lagging followers." }
            } @else {
                table {
                    thead { tr { th { "Replica" } th.number { "Lag" } th { "Catch-up ETA" } } }
                    tbody {
                        @for slow in &self.slow_followers {
                            tr {
                                td.name {
                                    a href={ "/topics/" (slow.topic) } { (slow.topic) " " (slow.partition) }
                                    " " small { "on broker " (slow.broker) }
                                }
                                td.number { (format_thousands(slow.missing_records)) }
                                td {
                                    @match slow.caught_up_in {
                                        Some(after) => { (format_duration(after)) }
                                        None => { span.risk { "unknown" } }
                                    }
                                }
                            }
                        }
                    }
                }
            }
        }
    }

    fn settings(&self) -> Html {
        match &self.settings {
            Ok(settings) => parts::settings(settings, |setting| setting.is_default, setting_list),
            Err(why) => html! { p.empty { (why) } },
        }
    }
}

fn setting_list(settings: &[&SettingRow]) -> Html {
    html! {
        table.settings {
            thead { tr { th { "Setting" } th { "Value" } } }
            tbody {
                @for setting in settings {
                    tr {
                        td.name { (setting.name) }
                        td.name { @if setting.value.is_empty() { span.null { "none" } } @else { (setting.value) } }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::overview::ClusterOverview;

    #[test]
    fn an_empty_cluster_has_no_brokers_and_a_page() {
        let page = list(&[], &Html::default()).into_string();
        assert!(page.contains("Brokers (0)") && page.contains("No registered brokers"), "{page}");
    }

    #[test]
    fn the_list_has_the_address_and_the_version_of_each_broker() {
        let overview = ClusterOverview::new(Arc::new(crate::examples::busy()));
        let page = list(&overview.brokers, &Html::default()).into_string();
        assert_eq!([">10.0.0.1:9092<", ">1.2.3<"].map(|text| page.matches(text).count()), [2, 2], "{page}");
    }

    #[test]
    fn a_broker_that_does_not_respond_has_a_page_too() {
        let overview = ClusterOverview::new(Arc::new(crate::examples::busy()));
        let silent = BrokerSummary { own: None, rack: Some("<b>".to_owned()), ..overview.brokers[0].clone() };
        let view = BrokerView {
            broker: &silent,
            findings: Vec::new(),
            disks: &[],
            largest_topics: Vec::new(),
            slow_followers: Vec::new(),
            settings: Ok(Vec::new()),
        };
        let page = view.render().into_string();
        assert!(page.contains("not responding") && page.contains("Rack</dt><dd>&lt;b&gt;"), "{page}");
        assert!(!page.contains("No lagging followers"), "nothing is known about its followers: {page}");
    }
}
