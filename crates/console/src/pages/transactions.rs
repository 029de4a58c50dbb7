//! The list of transactional ids.

use axum::Extension;

use super::PageResult;
use crate::context::PageContext;
use crate::page::{HtmlPage, Tab};
use crate::views::transactions;

pub async fn list(Extension(context): Extension<PageContext>) -> PageResult {
    let mut found = context.client().await?.admin().list_transactions().await?;
    found.sort_by_key(|transaction| (transaction.started_at.is_none(), transaction.started_at));
    let main = transactions::list(&found, context.now(), &context.params);
    Ok(HtmlPage::new(Some(Tab::Transactions), "Transactions", main))
}
