//! The style sheet, the script and the icon. They are a part of the program.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::LazyLock;

use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use maud::{Html, html};

/// The path, the content type and the content.
const ASSETS: [(&str, &str, &str); 3] = [
    ("/assets/console.css", "text/css; charset=utf-8", include_str!("../assets/console.css")),
    ("/assets/console.js", "text/javascript; charset=utf-8", include_str!("../assets/console.js")),
    ("/assets/icon.svg", "image/svg+xml", include_str!("../assets/icon.svg")),
];

static VERSION: LazyLock<String> = LazyLock::new(|| {
    let mut hasher = DefaultHasher::new();
    ASSETS.hash(&mut hasher);
    format!("{:016x}", hasher.finish())
});

/// Returns a hash of all assets. Their addresses contain it, so that browsers can cache each version without a limit.
pub fn version() -> &'static str {
    &VERSION
}

/// Returns the response for an asset, or `None` if the path is not that of one.
pub fn respond(path: &str) -> Option<Response> {
    let (_, kind, content) = ASSETS.iter().find(|(at, ..)| *at == path)?;
    let headers = [(CONTENT_TYPE, *kind), (CACHE_CONTROL, "public, max-age=31536000, immutable")];
    Some((headers, *content).into_response())
}

/// The logo: a wave above two lines, for the high watermark of a log.
pub fn logo() -> Html {
    html! {
        svg width="20" height="20" viewBox="0 0 20 20" aria-hidden="true" {
            path fill="none" stroke="currentColor" stroke-width="2" stroke-linecap="round"
                d="M2 5c2.7 0 2.7 2 5.3 2s2.7-2 5.4-2 2.6 2 5.3 2M2 11h16M2 16h16" {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assets_name_no_address_outside_of_the_console() {
        for (path, _, content) in ASSETS {
            let addresses = content.matches("://").count();
            let namespaces = content.matches("http://www.w3.org/").count();
            assert_eq!(addresses, namespaces, "{path}");
        }
        assert!(respond("/assets/console.css").is_some());
        assert!(respond("/assets/../Cargo.toml").is_none());
    }
}
