//! Serves the console: connections, limits, headers, and the way from a request to its page.
//!
//! **Invariants**
//! - The number of connections is bounded, and so are the requests and the streams of updates. If there are too many,
//!   viewers have to wait, and producers and consumers do not.
//! - Requests keep no reference to a broker that shuts down, so that its successor can open the data directories.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{DefaultBodyLimit, Request};
use axum::http::header::{CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE, HOST, HeaderName, HeaderValue};
use axum::http::request::Parts;
use axum::http::{Method, Uri};
use axum::response::{IntoResponse, Response};
use highwater_env::{BoxedIo, Listener, Peer};
use highwater_limits::{FairLimiter, FairSlots, serve_newest};
use highwater_security::ShareOwner;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use maud::html;
use tokio::sync::watch;
use tokio::time::timeout;
use tower::ServiceExt as _;
use tracing::debug;

use crate::context::{ConsoleBroker, ConsoleOptions, PageContext};
use crate::cross_site;
use crate::page::{HtmlPage, PageHeader};
use crate::problem::Problem;
use crate::{assets, changes, pages, updates};

/// The number of connections that are open at a time. A page that is kept up to date holds one, and the browser opens
/// another one to load the next page.
const CONNECTIONS_MAX: usize = 256;
/// The number of requests that are handled at a time. One user can have half of them.
const REQUESTS_MAX: usize = 32;
/// The number of pages that are kept up to date at a time.
const UPDATES_MAX: usize = 64;
/// Time within which the head of a request must arrive.
const HEADERS_TIMEOUT: Duration = Duration::from_secs(10);
/// Time after which a request is given up.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(15);
/// The interval of HTTP/2 pings, which show that a browser has gone.
const PING_INTERVAL: Duration = Duration::from_secs(20);
/// The number of requests that one HTTP/2 connection may have open.
const STREAMS_PER_CONNECTION_MAX: u32 = 32;
/// The size limit of a form that a browser sends.
const FORM_BYTES_MAX: usize = 1 << 20;

/// The headers of all responses.
const HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; connect-src 'self'; form-action \
         'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    // With `no-referrer`, browsers would not say where a form comes from.
    ("referrer-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
];

/// The console of a process, which outlives the broker that it shows.
pub struct Console {
    router: Router,
    options: Arc<ConsoleOptions>,
    /// `None` while there is no broker.
    brokers: watch::Receiver<Option<Arc<ConsoleBroker>>>,
    requests: FairLimiter<ShareOwner>,
    updates: FairSlots<ShareOwner>,
}

/// Serves the console until this future is dropped. Each request uses the newest value of `brokers`, which changes when
/// the broker of this process is replaced.
pub async fn serve(
    listener: Box<dyn Listener>,
    brokers: watch::Receiver<Option<Arc<ConsoleBroker>>>,
    options: ConsoleOptions,
) {
    let console = Arc::new(Console {
        router: pages::router().merge(changes::router()).layer(DefaultBodyLimit::max(FORM_BYTES_MAX)),
        options: Arc::new(options),
        brokers,
        requests: FairLimiter::new(REQUESTS_MAX, REQUESTS_MAX / 2),
        updates: FairSlots::new(UPDATES_MAX),
    });
    serve_newest(listener, CONNECTIONS_MAX, |io| serve_connection(Arc::clone(&console), io)).await;
}

async fn serve_connection(console: Arc<Console>, io: BoxedIo) {
    let peer = io.peer().clone();
    let service = service_fn(move |request: hyper::Request<Incoming>| {
        let console = Arc::clone(&console);
        let peer = peer.clone();
        async move { Ok::<_, Infallible>(console.handle_request(&peer, request.map(Body::new)).await) }
    });
    let mut http = auto::Builder::new(TokioExecutor::new());
    http.http1().timer(TokioTimer::new()).header_read_timeout(HEADERS_TIMEOUT);
    http.http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_INTERVAL)
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX);
    if let Err(error) = http.serve_connection(TokioIo::new(io), service).await {
        debug!(%error, "a connection to the console failed");
    }
}

impl Console {
    async fn handle_request(self: Arc<Self>, peer: &Peer, request: Request) -> Response {
        let (parts, body) = request.into_parts();
        let before_login = PageHeader { cluster: self.options.cluster_name.clone(), ..PageHeader::default() };
        let (mut response, header) = match assets::respond(parts.uri.path()) {
            Some(asset) => (asset, before_login),
            None => match self.admit(peer, &parts).await {
                Ok(context) => {
                    let header = context.header();
                    (self.respond(context, parts, body).await, header)
                }
                Err(problem) => (problem.into_response(), before_login),
            },
        };
        render_document(&mut response, &header);
        for (name, value) in HEADERS {
            response.headers_mut().insert(HeaderName::from_static(name), HeaderValue::from_static(value));
        }
        response
    }

    /// Checks where a request comes from, and finds out who sends it.
    async fn admit(&self, peer: &Peer, request: &Parts) -> Result<PageContext, Problem> {
        let host = match request.uri.authority() {
            Some(authority) => authority.as_str(),
            None => request.headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default(),
        };
        cross_site::check_origin(&request.method, &request.headers, host)?;
        let broker = self.brokers.borrow().clone().ok_or_else(Problem::no_broker)?;
        let context = PageContext::new(broker, Arc::clone(&self.options), peer, request).await?;
        if !context.has_logged_in()
            && let Some(allowed) = &self.options.allowed_hosts
        {
            cross_site::check_host(host, allowed)?;
        }
        if !request.method.is_safe() {
            context.check_writable()?;
        }
        Ok(context)
    }

    async fn respond(self: Arc<Self>, context: PageContext, parts: Parts, body: Body) -> Response {
        if parts.method == Method::GET && updates::are_wanted(&parts.headers) {
            return match self.updates.try_acquire(context.caller.share_owner()) {
                Some(place) => updates::respond(self, context, parts.uri, place),
                None => Problem::later("Too many live pages are open.").into_response(),
            };
        }
        self.run(context, Request::from_parts(parts, body)).await
    }

    /// Runs the page's function. If the broker begins to shut down meanwhile, the response says so.
    async fn run(&self, mut context: PageContext, mut request: Request) -> Response {
        let notice = changes::take_notice(&mut context.params);
        let ending = context.api().ending.clone();
        let session = context.session.clone();
        let user = context.caller.share_owner();
        request.extensions_mut().insert(context);
        let page = async {
            let _place = self.requests.acquire(user).await;
            let Ok(mut response) = self.router.clone().oneshot(request).await;
            if let Some((notice, page)) = notice.zip(response.extensions_mut().get_mut::<HtmlPage>()) {
                page.main = html! { p.notice role="status" { (notice) } (page.main) };
            }
            response
        };
        tokio::select! {
            biased;
            () = ending.cancelled() => Problem::no_broker().into_response(),
            // A client can delay the body of its form.
            () = session.ended() => Problem::login_needed("Session expired. Log in again.").into_response(),
            responded = timeout(REQUEST_TIME_MAX, page) => responded.unwrap_or_else(|_| {
                Problem::later(format!("Request timed out after {REQUEST_TIME_MAX:?}.")).into_response()
            }),
        }
    }

    /// Returns the HTML of the page at `uri`, without the head and the menu. `None`: there is no such page.
    pub(crate) async fn render_main(&self, context: &PageContext, uri: &Uri) -> Option<String> {
        let mut request = Request::new(Body::empty());
        *request.uri_mut() = uri.clone();
        let mut response = self.run(context.clone(), request).await;
        response.extensions_mut().remove::<HtmlPage>().map(|page| page.main.into_string())
    }
}

/// Renders the page of a response as an HTML document. Other responses stay as they are.
fn render_document(response: &mut Response, header: &PageHeader) {
    if let Some(page) = response.extensions_mut().remove::<HtmlPage>() {
        let headers = response.headers_mut();
        // The router has set the length of the body that it knew, which was empty.
        headers.remove(CONTENT_LENGTH);
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        *response.body_mut() = Body::from(page.render(header));
    }
}

#[cfg(test)]
mod tests {
    use highwater_env::QueuedListener;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::sync::mpsc;

    use super::*;

    /// Sends a request to a console whose broker has not started yet. Returns the whole response.
    async fn ask(request: &str) -> String {
        let (connections, accepted) = mpsc::unbounded_channel();
        let (_brokers, broker) = watch::channel(None);
        let options = ConsoleOptions {
            cluster_name: Some("production".to_owned()),
            is_read_only: false,
            allowed_hosts: None,
            schemas: crate::examples::no_schemas(),
        };
        let served = tokio::spawn(serve(Box::new(QueuedListener(accepted)), broker, options));
        let (mut client, server) = tokio::io::duplex(64 << 10);
        connections.send(BoxedIo::new(server)).unwrap();
        client.write_all(request.as_bytes()).await.unwrap();
        let mut response = Vec::new();
        let read = tokio::time::timeout(Duration::from_secs(10), client.read_to_end(&mut response)).await;
        read.expect("the console responds, and closes the connection").unwrap();
        served.abort();
        String::from_utf8(response).unwrap()
    }

    fn get(path: &str, headers: &str) -> String {
        format!("GET {path} HTTP/1.1\r\nhost: 127.0.0.1\r\nconnection: close\r\n{headers}\r\n")
    }

    #[tokio::test]
    async fn without_a_broker_there_is_a_page_that_says_so_and_it_has_all_headers() {
        let response = ask(&get("/", "")).await;
        assert!(response.starts_with("HTTP/1.1 503"), "{response}");
        assert!(response.contains("starting or shutting down") && response.contains("<!DOCTYPE html>"), "{response}");
        assert!(response.contains(">production</span>"), "{response}");
        for (name, value) in HEADERS {
            assert!(response.contains(&format!("{name}: {value}")), "{name}: {response}");
        }
    }

    #[tokio::test]
    async fn the_style_sheet_is_served_and_parts_of_other_sites_get_nothing() {
        let response = ask(&get("/assets/console.css?v=1", "")).await;
        assert!(response.starts_with("HTTP/1.1 200") && response.contains("text/css"), "{response}");
        let foreign = "sec-fetch-site: cross-site\r\nsec-fetch-mode: no-cors\r\n";
        assert!(ask(&get("/", foreign)).await.starts_with("HTTP/1.1 403"));
    }
}
