//! The addresses of the console, with a function for each. It checks the viewer's permissions, collects what the page
//! shows, and leaves the HTML to `views`.

mod access;
mod brokers;
mod clients;
mod events;
mod groups;
mod mirrors;
mod overview;
mod queues;
mod records;
mod topics;
mod transactions;

use std::time::Duration;

use axum::Router;
use axum::response::Redirect;
use axum::routing::get;
use highwater_diagnostics::{Finding, Subject};

use crate::context::ViewerPermissions;
use crate::overview::ClusterOverview;
use crate::page::HtmlPage;
use crate::problem::Problem;

/// The result of a request for a page.
type PageResult = Result<HtmlPage, Problem>;

/// Returns the pages. The extensions of each request must have its [`PageContext`](crate::context::PageContext).
pub fn router() -> Router {
    Router::new()
        .route("/", get(overview::show))
        // The console asks for a login before this is reached.
        .route("/login", get(|| async { Redirect::to("/") }))
        .route("/topics", get(topics::list))
        .route("/topic/new", get(topics::new))
        .route("/topics/{topic}/produce", get(records::new))
        .route("/topics/{topic}", get(topics::show))
        .route("/topics/{topic}/records", get(records::list))
        .route("/topics/{topic}/records.jsonl", get(records::download))
        .route("/topics/{topic}/records/{partition}/{offset}", get(records::show))
        .route("/groups", get(groups::list))
        .route("/group", get(groups::show))
        .route("/group/reset", get(groups::preview_reset).post(groups::reset))
        .route("/queues", get(queues::list))
        .route("/queue", get(queues::show))
        .route("/clients", get(clients::list))
        .route("/transactions", get(transactions::list))
        .route("/mirrors", get(mirrors::list))
        .route("/users", get(access::users))
        .route("/acls", get(access::acls))
        .route("/quotas", get(access::quotas))
        .route("/brokers", get(brokers::list))
        .route("/brokers/{broker}", get(brokers::show))
        .route("/events", get(events::list))
        .fallback(|| async { Problem::not_found("This page does not exist.") })
}

/// Returns the findings that the viewer may see and that `is_wanted` selects, each with the time since it began.
/// Findings with one cause are merged.
fn findings(
    overview: &ClusterOverview,
    permissions: &impl ViewerPermissions,
    is_wanted: impl Fn(&Subject) -> bool,
) -> Vec<(Finding, Option<Duration>)> {
    let sees = |subject: &Subject| match subject {
        Subject::Topic(topic) | Subject::Partition(topic, _) => permissions.sees_topic(topic.as_str()),
        Subject::Group(group) => permissions.sees_group(group.as_str()),
        Subject::Cluster | Subject::Controller(_) | Subject::Broker(_) => false,
    };
    let sees_cluster = permissions.sees_cluster();
    let is_selected = |subjects: &[Subject]| subjects.is_empty() || subjects.iter().any(&is_wanted);
    let all = overview.findings.iter().filter(|found| is_selected(&found.subjects));
    let visible = all.filter(|found| sees_cluster || found.subjects.iter().all(sees));
    let with_age = |found: Finding| {
        let age = found.since.map(|since| overview.age(since));
        (found, age)
    };
    highwater_diagnostics::condense(visible).into_iter().map(with_age).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use highwater_diagnostics::Severity;
    use highwater_types::{BrokerId, TopicName};

    use super::*;

    struct SeesOrders;

    impl ViewerPermissions for SeesOrders {
        fn sees_cluster(&self) -> bool {
            false
        }
        fn sees_topic(&self, name: &str) -> bool {
            name == "orders"
        }
        fn sees_group(&self, _: &str) -> bool {
            false
        }
    }

    #[test]
    fn a_finding_is_hidden_if_it_is_about_something_that_the_viewer_may_not_see() {
        let topic = |name| Subject::Topic(TopicName::new(name).unwrap());
        let found = |code, subjects: Vec<Subject>| Finding {
            code,
            severity: Severity::Risk,
            subjects,
            what: String::new(),
            since: None,
            why: String::new(),
            advice: String::new(),
            commands: Vec::new(),
            checks: Vec::new(),
            cause: None,
        };
        let mut overview = ClusterOverview::new(Arc::new(crate::examples::busy()));
        overview.findings = vec![
            found("own", vec![topic("orders")]),
            found("both", vec![topic("orders"), topic("salaries")]),
            found("broker", vec![Subject::Broker(BrokerId::new(1)), topic("orders")]),
        ];
        let seen: Vec<_> = findings(&overview, &SeesOrders, |_| true).iter().map(|(found, _)| found.code).collect();
        assert_eq!(seen, ["own"]);
    }
}
