//! The HTML document around the content of each page: its head, the menu and the login.

use axum::response::{IntoResponse, Response};
use maud::{DOCTYPE, Html, html};

use crate::assets;

/// The content of a page, its title, and its place in the menu.
#[derive(Debug, Clone)]
pub struct HtmlPage {
    tab: Option<Tab>,
    title: String,
    is_live: bool,
    pub main: Html,
}

/// The entries of the menu.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tab {
    Overview,
    Topics,
    Groups,
    Queues,
    Clients,
    Transactions,
    Mirrors,
    Brokers,
    Events,
    Access,
}

/// The header that each page shows beside the menu: the cluster, and the login of the viewer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PageHeader {
    /// `None`: the cluster has no name, and the viewer may not know its id.
    pub cluster: Option<String>,
    pub is_read_only: bool,
    /// `None`: the viewer has not logged in.
    pub user: Option<String>,
    /// The viewer may see more after a login.
    pub offers_login: bool,
    /// The cluster has a mirror, so the menu lists their page.
    pub has_mirrors: bool,
}

const TABS: &[(Tab, &str, &str)] = &[
    (Tab::Overview, "Overview", "/"),
    (Tab::Topics, "Topics", "/topics"),
    (Tab::Groups, "Groups", "/groups"),
    (Tab::Queues, "Queues", "/queues"),
    (Tab::Clients, "Clients", "/clients"),
    (Tab::Transactions, "Transactions", "/transactions"),
    (Tab::Mirrors, "Mirrors", "/mirrors"),
    (Tab::Brokers, "Brokers", "/brokers"),
    (Tab::Events, "Events", "/events"),
    (Tab::Access, "Access", "/users"),
];

impl HtmlPage {
    pub fn new(tab: Option<Tab>, title: impl Into<String>, main: Html) -> Self {
        Self { tab, title: title.into(), is_live: false, main }
    }

    /// The page changes while it is open.
    #[must_use]
    pub fn live(self) -> Self {
        Self { is_live: true, ..self }
    }

    /// Returns the whole HTML document.
    pub fn render(&self, header: &PageHeader) -> String {
        let version = assets::version();
        let document = html! {
            (DOCTYPE)
            html lang="en" {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    title { (self.title) @if let Some(cluster) = &header.cluster { " · " (cluster) } " · Highwater" }
                    link rel="icon" type="image/svg+xml" href={ "/assets/icon.svg?v=" (version) };
                    link rel="stylesheet" href={ "/assets/console.css?v=" (version) };
                    script src={ "/assets/console.js?v=" (version) } defer {}
                }
                body {
                    a.skip href="#main" { "Skip to content" }
                    (self.head(header))
                    main #main data-live[self.is_live] { (self.main) }
                    p #stale role="status" hidden {
                        "Connection to the broker lost. This page may be out of date."
                    }
                }
            }
        };
        document.into_string()
    }

    fn head(&self, header: &PageHeader) -> Html {
        html! {
            header.bar {
                a.brand href="/" { (assets::logo()) "Highwater" }
                @if let Some(cluster) = &header.cluster { span.cluster title={ "Cluster " (cluster) } { (cluster) } }
                @if header.is_read_only { span.quiet.small { "read-only" } }
                nav aria-label="Pages" {
                    @for &(tab, name, address) in TABS.iter()
                        .filter(|(tab, ..)| *tab != Tab::Mirrors || header.has_mirrors) {
                        a href=(address) aria-current=[(self.tab == Some(tab)).then_some("page")] { (name) }
                    }
                }
                @if let Some(user) = &header.user {
                    span.who { (user) }
                } @else if header.offers_login {
                    a.who href="/login" { "Log in" }
                }
            }
        }
    }
}

/// Puts the page into the extensions of an empty response. The server renders the whole document from it.
impl IntoResponse for HtmlPage {
    fn into_response(self) -> Response {
        let mut response = Response::default();
        response.extensions_mut().insert(self);
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_name_and_a_title_can_not_add_html() {
        let page = HtmlPage::new(Some(Tab::Overview), "<script>", html! { p { "x" } });
        let text = page.render(&PageHeader {
            user: Some("<b>\"&".to_owned()),
            cluster: Some("<i>".to_owned()),
            ..PageHeader::default()
        });
        assert!(text.contains("<title>&lt;script&gt; · &lt;i&gt; · Highwater</title>"), "{text}");
        assert!(text.contains("<span class=\"who\">&lt;b&gt;&quot;&amp;</span>"), "{text}");
    }

    #[test]
    fn the_menu_lists_mirrors_only_if_one_exists() {
        for has_mirrors in [false, true] {
            let header = PageHeader { has_mirrors, ..PageHeader::default() };
            assert_eq!(HtmlPage::new(None, "t", Html::default()).render(&header).contains("/mirrors"), has_mirrors);
        }
    }

    #[test]
    fn no_page_has_a_script_or_a_style_of_its_own_or_an_address_outside_of_the_console() {
        let text = HtmlPage::new(None, "t", Html::default()).live().render(&PageHeader::default());
        assert_eq!(text.matches("<script").count(), 1);
        assert!(!text.contains("://") && !text.contains("style=") && !text.contains("<style"), "{text}");
        assert!(text.contains("<main id=\"main\" data-live>"), "{text}");
    }
}
