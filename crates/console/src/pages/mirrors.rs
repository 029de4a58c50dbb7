//! The list of mirrors.

use axum::Extension;
use highwater_security::Operation;

use super::PageResult;
use crate::context::PageContext;
use crate::page::{HtmlPage, Tab};
use crate::views::mirrors;

pub async fn list(Extension(context): Extension<PageContext>) -> PageResult {
    context.access().check_cluster(&context.caller, Operation::Describe)?;
    let overview = context.overview().await?;
    Ok(HtmlPage::new(Some(Tab::Mirrors), "Mirrors", mirrors::list(&overview.mirrors, &context.params)).live())
}
