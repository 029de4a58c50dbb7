//! The list of clients, the busiest first.

use highwater_diagnostics::ClientSummary;
use highwater_types::units::{format_bytes, format_rate, format_thousands};
use highwater_types::words::count;
use maud::{Markup, html};

use super::parts::or_dash;
use crate::paging::Paging;
use crate::params::Params;

pub fn list(clients: &[ClientSummary], params: &Params) -> Markup {
    let paging = Paging::new(clients.len(), params.get("page"));
    html! {
        section.intro {
            h1 { (count(clients.len(), "client")) }
            p {
                "Connections with the same client id, user and address are one client. Rates are those of the last 30 "
                "seconds, and errors those of the last minutes."
            }
        }
        section.close {
            @if clients.is_empty() {
                p.empty { "No client is connected." }
            } @else {
                table {
                    thead {
                        tr {
                            th { "Client" }
                            th.wide { "User and address" }
                            th.number.wide { "Connections" }
                            th.number { "In" }
                            th.number { "Out" }
                            th.number.wide { "Batch" }
                            th.number { "Errors" }
                            th.wide { "Last error" }
                        }
                    }
                    tbody { @for client in &clients[paging.rows()] { (row(client)) } }
                }
                (paging.links("/clients", params))
            }
        }
    }
}

fn row(client: &ClientSummary) -> Markup {
    let name = &client.name;
    html! {
        tr {
            td.name {
                @if name.client_id.is_empty() { span.quiet { "no client id" } } @else { (name.client_id) }
                br; small { (client.software) }
            }
            td.wide {
                @if name.principal.is_empty() { span.quiet { "not authenticated" } } @else { (name.principal) }
                br; small { (name.address) }
            }
            td.number.wide { (format_thousands(client.connections.into())) }
            td.number { (format_rate(client.rates.bytes_in)) }
            td.number { (format_rate(client.rates.bytes_out)) }
            td.number.wide { (or_dash(client.batch_bytes(), format_bytes)) }
            td.number { (format_thousands(client.errors)) }
            td.wide { @if let Some((_, reason)) = &client.last_error { small { (reason) } } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_client_says_about_itself_is_no_html() {
        let mut client = ClientSummary { software: "<i>".to_owned(), ..ClientSummary::default() };
        client.name.client_id = "<script>".to_owned();
        let page = list(&[client], &Params::default()).into_string();
        assert!(page.contains("&lt;script&gt;") && page.contains("&lt;i&gt;"), "{page}");
    }
}
