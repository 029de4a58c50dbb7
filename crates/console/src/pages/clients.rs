//! The list of clients.

use axum::Extension;
use highwater_security::Operation;

use super::PageResult;
use crate::context::PageContext;
use crate::page::{HtmlPage, Tab};
use crate::views::clients;

pub async fn list(Extension(context): Extension<PageContext>) -> PageResult {
    context.access().check_cluster(&context.caller, Operation::Describe)?;
    let all = highwater_diagnostics::clients(&context.overview().await?.report);
    Ok(HtmlPage::new(Some(Tab::Clients), "Clients", clients::list(&all, &context.params)).live())
}
