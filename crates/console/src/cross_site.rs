//! Rejects requests that come from pages of other sites.
//!
//! A page of any site can make the browser send requests to a console that the browser can reach, although the page
//! can't read the responses. Three rules keep such a page from doing harm:
//! - Only pages of the console change anything, and only by POST. The browser says where a request comes from: in
//!   `Sec-Fetch-Site` or, over plain HTTP from another machine, in `Origin`.
//! - Links may lead to the console, but its pages can't be loaded as parts of other pages.
//! - Without a login and TLS, the console responds only to `localhost`, IP addresses and configured names. Otherwise a
//!   page of `evil.example` could read the responses, once that name points to the console (DNS rebinding). The
//!   browser's address says nothing about that: behind a published port, it is that of the container's gateway.

use std::net::IpAddr;

use axum::http::uri::Authority;
use axum::http::{HeaderMap, Method};

/// The rule that a request breaks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CrossSiteError {
    /// The request comes from a page of another site.
    OtherSite,
    /// The browser reaches the console by this name, which other sites could make point to this machine.
    OtherName(String),
}

/// Fails if a page of another site has sent the request. `host` is the name and port that the request states.
pub fn check_origin(method: &Method, headers: &HeaderMap, host: &str) -> Result<(), CrossSiteError> {
    let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let site = header("sec-fetch-site");
    let is_allowed = if method.is_safe() {
        // Only browsers send this header.
        site.is_none_or(|site| matches!(site, "same-origin" | "none")) || header("sec-fetch-mode") == Some("navigate")
    } else {
        let own_page = |origin: &str| origin.split_once("://").is_some_and(|(_, from)| from.eq_ignore_ascii_case(host));
        match site {
            Some(site) => site == "same-origin",
            None => header("origin").is_some_and(own_page),
        }
    };
    if is_allowed { Ok(()) } else { Err(CrossSiteError::OtherSite) }
}

/// Fails if `host` is a name that others could make point to this machine.
pub fn check_host(host: &str, allowed: &[String]) -> Result<(), CrossSiteError> {
    let authority = host.parse::<Authority>();
    let name = authority.as_ref().map_or("", |authority| authority.host());
    let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    // No DNS server is asked for these names (RFC 6761).
    let is_local = name.eq_ignore_ascii_case("localhost") || name.to_ascii_lowercase().ends_with(".localhost");
    let is_allowed = allowed.iter().any(|allowed| allowed.eq_ignore_ascii_case(name));
    if is_address || is_local || is_allowed { Ok(()) } else { Err(CrossSiteError::OtherName(name.to_owned())) }
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderName;

    use super::*;

    const HOST: &str = "127.0.0.1:8092";

    fn is_allowed(method: Method, sent: &[(&'static str, &str)]) -> bool {
        let header = |(name, value): &(&'static str, &str)| (HeaderName::from_static(name), value.parse().unwrap());
        check_origin(&method, &sent.iter().map(header).collect(), HOST).is_ok()
    }

    #[test]
    fn only_pages_of_the_console_can_change_something() {
        let post = |sent: &[(&'static str, &str)]| is_allowed(Method::POST, sent);
        assert!(post(&[("sec-fetch-site", "same-origin"), ("origin", "http://127.0.0.1:8092")]));
        assert!(post(&[("origin", "http://127.0.0.1:8092")]));
        for foreign in ["http://evil.example", "http://127.0.0.1:8093", "http://127.0.0.1", "null", ""] {
            assert!(!post(&[("origin", foreign)]), "{foreign}");
        }
        for site in ["cross-site", "same-site", "none"] {
            assert!(!post(&[("sec-fetch-site", site), ("origin", "http://127.0.0.1:8092")]), "{site}");
        }
        assert!(!post(&[]), "a browser always says where a POST request comes from");
    }

    #[test]
    fn links_lead_to_the_console_and_its_pages_are_no_parts_of_others() {
        let get = |sent: &[(&'static str, &str)]| is_allowed(Method::GET, sent);
        assert!(get(&[]), "curl");
        assert!(get(&[("sec-fetch-site", "none"), ("sec-fetch-mode", "navigate")]));
        assert!(get(&[("sec-fetch-site", "same-origin"), ("sec-fetch-mode", "cors")]));
        assert!(get(&[("sec-fetch-site", "cross-site"), ("sec-fetch-mode", "navigate")]));
        assert!(!get(&[("sec-fetch-site", "cross-site"), ("sec-fetch-mode", "no-cors")]));
    }

    #[test]
    fn a_name_that_others_could_point_to_this_machine_is_rejected() {
        let allowed = ["b1.example".to_owned()];
        for own in [HOST, "localhost:8092", "localhost", "[::1]:8092", "app.localhost:80", "LOCALHOST", "B1.example:80"]
        {
            assert_eq!(check_host(own, &allowed), Ok(()), "{own}");
        }
        for foreign in ["evil.example:8092", "127.0.0.1.evil.example", "localhost.evil.example", "notlocalhost", ""] {
            assert!(check_host(foreign, &allowed).is_err(), "{foreign}");
        }
    }
}
