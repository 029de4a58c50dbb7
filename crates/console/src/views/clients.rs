//! The list of clients, the busiest first.

use highwater_diagnostics::ClientSummary;
use highwater_types::units::{format_bytes, format_rate, format_thousands};
use maud::{Html, html};

use super::parts::or_dash;
use crate::paging::Paging;
use crate::params::Params;

pub fn list(clients: &[ClientSummary], params: &Params) -> Html {
    let paging = Paging::new(clients.len(), params.get("page"));
    html! {
        section.intro {
            h1 { "Clients (" (clients.len()) ")" }
            p {
                "Grouped by client ID, principal and address. Rates cover the last 30 s, and errors the last few \
                 minutes."
            }
        }
        section.close {
            @if clients.is_empty() {
                p.empty { "No connected clients." }
            } @else {
                table {
                    thead {
                        tr {
                            th { "Client ID" }
                            th.wide { "Principal / address" }
                            th.number.wide { "Connections" }
                            th.number.wide { "Requests/s" br; small { "Busiest API" } }
                            th.number { "In" }
                            th.number { "Out" }
                            th.number.wide { "Batch size" }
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

fn row(client: &ClientSummary) -> Html {
    let name = &client.name;
    html! {
        tr {
            td.name {
                @if name.client_id.is_empty() { span.quiet { "none" } } @else { (name.client_id) }
                br; small { (client.software) }
            }
            td.wide {
                @if name.principal.is_empty() { span.quiet { "unauthenticated" } } @else { (name.principal) }
                br; small { (name.address) }
            }
            td.number.wide { (format_thousands(client.connections.into())) }
            td.number.wide {
                (or_dash(client.requests_per_second(), |rate| format!("{rate:.1}")))
                br; small { (client.busiest_api().unwrap_or_default()) }
            }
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
    fn a_client_shows_its_request_rate_and_its_busiest_api() {
        let requests = Some([("Fetch".to_owned(), 2.0), ("Metadata".to_owned(), 900.0)].into());
        let row = row(&ClientSummary { requests, ..ClientSummary::default() }).into_string();
        assert!(row.contains("902.0<br><small>Metadata<"), "{row}");
    }

    #[test]
    fn what_a_client_says_about_itself_is_no_html() {
        let mut client = ClientSummary { software: "<i>".to_owned(), ..ClientSummary::default() };
        client.name.client_id = "<script>".to_owned();
        let page = list(&[client], &Params::default()).into_string();
        assert!(page.contains("&lt;script&gt;") && page.contains("&lt;i&gt;"), "{page}");
    }
}
