//! The list of transactional ids.

use highwater_client::TransactionDescription;
use highwater_types::TimestampMs;
use highwater_types::units::format_duration;
use maud::{Html, html};

use super::parts::{command, or_dash};
use crate::overview::age;
use crate::paging::Paging;
use crate::params::Params;

/// The number of partitions that a row names.
const PARTITIONS_SHOWN_MAX: usize = 5;

/// The page with the transactional ids that the viewer may see. The oldest open transaction is the first.
pub fn list(transactions: &[TransactionDescription], now: TimestampMs, params: &Params) -> Html {
    let paging = Paging::new(transactions.len(), params.get("page"));
    let open = transactions.iter().filter(|transaction| transaction.started_at.is_some()).count();
    html! {
        section.intro {
            h1 { "Transactions (" (open) " open)" }
            p { "Consumers with " code { "read_committed" } " wait at the oldest open transaction of each partition." }
        }
        section.close {
            @if transactions.is_empty() {
                p.empty { "No transactional IDs found." }
            } @else {
                table {
                    thead {
                        tr {
                            th { "Transactional ID" }
                            th { "State" }
                            th.number { "Duration" }
                            th.number.wide { "Timeout" }
                            th.wide { "Partitions" }
                            th.number.wide { "Producer ID" }
                        }
                    }
                    tbody { @for transaction in &transactions[paging.rows()] { (row(transaction, now)) } }
                }
                (paging.links("/transactions", params))
            }
        }
        section {
            h2 { "Hanging transactions" }
            p { "Transactions that are unknown to their coordinator are not listed. To find them:" }
            (command("highwater transaction find-hanging"))
        }
    }
}

fn row(transaction: &TransactionDescription, now: TimestampMs) -> Html {
    let open_for = transaction.started_at.map(|at| age(now, at));
    let others = transaction.partitions.len().saturating_sub(PARTITIONS_SHOWN_MAX);
    html! {
        tr {
            td.name { (transaction.transactional_id) }
            td.quiet[open_for.is_none()] { (transaction.state) }
            td.number { (or_dash(open_for, format_duration)) }
            td.number.wide { (format_duration(transaction.timeout)) }
            td.wide {
                @for (index, (topic, partition)) in transaction.partitions.iter().take(PARTITIONS_SHOWN_MAX)
                    .enumerate() {
                    @if index > 0 { ", " }
                    a href={ "/topics/" (topic) } { (topic) "-" (partition) }
                }
                @if others > 0 { " and " (others) " more" }
            }
            td.number.wide.quiet { (transaction.producer_id) }
        }
    }
}
