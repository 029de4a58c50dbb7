//! Keeps an open page up to date, by server-sent events. The page's script asks for the same address again, and accepts
//! `text/event-stream`. Each event is the new content of the page.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE};
use axum::http::{HeaderMap, Uri};
use axum::response::{IntoResponse, Response};
use futures::{StreamExt as _, stream};
use highwater_limits::Slot;
use highwater_security::ShareOwner;
use tokio::time::{Interval, MissedTickBehavior, interval, sleep};

use crate::context::PageContext;
use crate::server::Console;

/// The interval at which the server renders the page again, to see whether it has changed.
const INTERVAL: Duration = Duration::from_secs(2);
/// The time after which a stream ends. The browser then opens another one, and re-authenticates.
const STREAM_TIME_MAX: Duration = Duration::from_secs(600);
/// An event without content. If the browser has gone, sending it fails.
const NOTHING_NEW: &str = ":\n\n";

/// Returns whether a request asks for the updates of a page instead of the page.
pub fn are_wanted(headers: &HeaderMap) -> bool {
    headers.get(ACCEPT).is_some_and(|accepted| accepted.as_bytes().starts_with(b"text/event-stream"))
}

/// The updates of one page for one viewer.
struct Updates {
    console: Arc<Console>,
    context: PageContext,
    uri: Uri,
    /// The content that was sent last.
    last: String,
    ticks: Interval,
    _place: Slot<ShareOwner>,
}

/// Sends the page at `uri` each time that it has changed, until the session ends or the broker shuts down.
pub fn respond(console: Arc<Console>, context: PageContext, uri: Uri, place: Slot<ShareOwner>) -> Response {
    let ending = context.api().ending.clone();
    let session = context.session.clone();
    let mut ticks = interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let updates = Updates { console, context, uri, last: String::new(), ticks, _place: place };
    let events = stream::unfold(updates, |mut updates| async move {
        let event = updates.next().await;
        Some((Ok::<_, Infallible>(event), updates))
    });
    let ended = async move {
        tokio::select! {
            () = ending.cancelled() => {}
            () = session.ended() => {}
            () = sleep(STREAM_TIME_MAX) => {}
        }
    };
    let headers = [(CONTENT_TYPE, "text/event-stream"), (CACHE_CONTROL, "no-store")];
    (headers, Body::from_stream(events.take_until(ended))).into_response()
}

impl Updates {
    async fn next(&mut self) -> String {
        self.ticks.tick().await;
        match self.console.render_main(&self.context, &self.uri).await {
            Some(main) if main != self.last => {
                let event = encode_event(&main);
                self.last = main;
                event
            }
            _ => NOTHING_NEW.to_owned(),
        }
    }
}

/// Encodes a text as a server-sent event. Each line begins with `data:`, so that no text can begin another event.
fn encode_event(text: &str) -> String {
    let mut event = String::with_capacity(text.len() + 64);
    for line in text.split(['\n', '\r']) {
        event.push_str("data: ");
        event.push_str(line);
        event.push('\n');
    }
    event.push('\n');
    event
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_with_line_ends_stays_one_event() {
        assert_eq!(encode_event("<p>a</p>"), "data: <p>a</p>\n\n");
        let hostile = encode_event("a\r\n\r\nevent: x\rdata: y\n\nb");
        assert!(hostile.trim_end().lines().all(|line| line.starts_with("data: ")), "{hostile:?}");
        assert!(!hostile.contains('\r') && hostile.matches("\n\n").count() == 1, "{hostile:?}");
    }

    #[test]
    fn only_a_request_for_events_gets_them() {
        let wanted = |accepted: &str| are_wanted(&HeaderMap::from_iter([(ACCEPT, accepted.parse().unwrap())]));
        assert!(wanted("text/event-stream"));
        assert!(!wanted("text/html,application/xhtml+xml,*/*;q=0.8"));
    }
}
