//! Serves `GET /metrics` in Prometheus' text format. It has a port of its own, so that a firewall can keep clients away
//! from it.
//!
//! **Invariants**
//! - If the settings name a token, a request without it collects no metrics. `GET /healthz` and `GET /readyz` never
//!   need the token, because probes can't keep a secret.
//! - The number of connections is bounded, and so is the time of each. A new connection evicts the oldest
//!   one. So clients that send nothing, or do not read their response, do not keep a scraper waiting.
//! - However many clients ask, the metrics are collected once at a time. Collecting them locks each partition for a
//!   moment.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, WeakShared};
use highwater_broker::BrokerScrape;
use highwater_controller::ControllerScrape;
use highwater_env::{BoxedIo, Listener, Net as _};
use highwater_limits::serve_newest;
use highwater_metrics::{Page, families};
use highwater_tls::TlsNet;
use hyper::body::Incoming;
use hyper::header::{ALLOW, AUTHORIZATION, CONTENT_TYPE, HeaderValue, WWW_AUTHENTICATE};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::sync::watch;
use tracing::debug;

use crate::health::NodeHealth;
use crate::metrics_token::MetricsToken;
use crate::process_stats;

/// Connections that are open at a time.
const CONNECTIONS_MAX: usize = 64;
/// Time within which a request must arrive.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Time after which a connection is closed, whether its client has read the response or not. Prometheus waits for a
/// response for 10 s, if it is not configured otherwise.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(15);

/// The sources of the metrics of this process, and of its probes.
#[derive(Clone, Default)]
pub struct Scrape {
    pub broker: Option<BrokerScrape>,
    pub controller: Option<ControllerScrape>,
    pub tls: Option<Arc<TlsNet>>,
    pub health: NodeHealth,
    /// The budgets of the memory ledger, in bytes.
    pub budgets: Vec<(&'static str, u64)>,
}

impl Scrape {
    /// Collects the current values of all metrics.
    pub async fn render(&self) -> Page {
        let mut page = Page::default();
        page.add(&families::BUILD_INFO, &[env!("CARGO_PKG_VERSION")], 1);
        process_stats::write(&mut page);
        self.budgets.iter().for_each(|(name, bytes)| page.add(&families::MEMORY_BUDGET, &[name], bytes));
        for certificate in self.tls.iter().flat_map(|tls| tls.certificates()) {
            let seconds = u64::try_from(certificate.not_after.get() / 1000).unwrap_or(0);
            page.add(&families::CERTIFICATE_EXPIRY, &[&certificate.name], seconds);
        }
        if let Some(tls) = &self.tls {
            page.add(&families::TLS_RELOAD_REJECTED, &[], u64::from(tls.reload_error().is_some()));
        }
        if let Some(controller) = &self.controller {
            controller.write(&mut page);
        }
        if let Some(broker) = &self.broker {
            broker.write(&mut page).await;
        }
        page
    }
}

/// The text of all metrics that is being collected. Requests that arrive meanwhile share it.
#[derive(Default)]
struct SharedText(Mutex<Option<WeakShared<BoxFuture<'static, String>>>>);

impl SharedText {
    /// Returns the text that is being collected. If there is none, starts `collect`.
    async fn get(&self, collect: impl Future<Output = String> + Send + 'static) -> String {
        let text = {
            let mut running = self.0.lock();
            // A finished text is there for as long as somebody has yet to take it. It is too old for a new request.
            let current = running.as_ref().and_then(WeakShared::upgrade).filter(|text| text.peek().is_none());
            current.unwrap_or_else(|| {
                let text = collect.boxed().shared();
                *running = text.downgrade();
                text
            })
        };
        text.await
    }
}

/// Serves connections until this future is dropped. Each response uses the newest value of `scrapes`, which changes
/// when the broker of this process is replaced. Without a `token`, everybody gets the metrics.
pub async fn serve(listener: Box<dyn Listener>, scrapes: watch::Receiver<Scrape>, token: Option<Arc<MetricsToken>>) {
    let text = Arc::new(SharedText::default());
    serve_newest(listener, CONNECTIONS_MAX, |io| {
        let served = serve_connection(io, scrapes.clone(), Arc::clone(&text), token.clone());
        async move {
            if tokio::time::timeout(CONNECTION_TIME_MAX, served).await.is_err() {
                debug!("closed a scraper's connection: it did not read its response in time");
            }
        }
    })
    .await;
}

/// Responds to one request. A connection for several could be held open by a client that asks again and again.
async fn serve_connection(
    io: BoxedIo,
    scrapes: watch::Receiver<Scrape>,
    text: Arc<SharedText>,
    token: Option<Arc<MetricsToken>>,
) {
    let service = service_fn(move |request: Request<Incoming>| {
        let shown = request.headers().get(AUTHORIZATION).map(HeaderValue::as_bytes).unwrap_or_default();
        let may_read = token.as_ref().is_none_or(|token| token.is_in(shown));
        let scrape = scrapes.borrow().clone();
        let text = Arc::clone(&text);
        async move { Ok::<_, std::convert::Infallible>(respond(&request, may_read, scrape, &text).await) }
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(REQUEST_TIMEOUT).keep_alive(false);
    if let Err(error) = http.serve_connection(TokioIo::new(io), service).await {
        debug!(%error, "a scraper's connection failed");
    }
}

async fn respond(request: &Request<Incoming>, may_read: bool, scrape: Scrape, text: &SharedText) -> Response<String> {
    let (status, kind, body) = match (request.method(), request.uri().path()) {
        (&Method::GET, "/metrics") if !may_read => {
            let why = "send the token of node.metrics_token_file in the header Authorization: Bearer TOKEN\n";
            (StatusCode::UNAUTHORIZED, "text/plain", why.to_owned())
        }
        (&Method::GET, "/metrics") => {
            let collect = async move { scrape.render().await.to_string() };
            (StatusCode::OK, Page::CONTENT_TYPE, text.get(collect).await)
        }
        (&Method::GET, "/healthz") => probe_response(scrape.health.check_live()),
        (&Method::GET, "/readyz") => probe_response(scrape.health.check_ready()),
        (_, "/metrics" | "/healthz" | "/readyz") => {
            (StatusCode::METHOD_NOT_ALLOWED, "text/plain", "GET only\n".to_owned())
        }
        _ => (StatusCode::NOT_FOUND, "text/plain", "the endpoints are /metrics, /healthz and /readyz\n".to_owned()),
    };
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    if status == StatusCode::METHOD_NOT_ALLOWED {
        headers.insert(ALLOW, HeaderValue::from_static("GET"));
    }
    if status == StatusCode::UNAUTHORIZED {
        headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    response
}

fn probe_response(result: Result<(), String>) -> (StatusCode, &'static str, String) {
    match result {
        Ok(()) => (StatusCode::OK, "text/plain", "ok\n".to_owned()),
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, "text/plain", why + "\n"),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use highwater_env::QueuedListener;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
    use tokio::sync::{Semaphore, mpsc};

    use super::*;

    /// Opens a connection with a small buffer, and sends `request`.
    async fn connect(to: &mpsc::UnboundedSender<BoxedIo>, request: &str) -> DuplexStream {
        let (mut client, server) = tokio::io::duplex(256);
        to.send(BoxedIo::new(server)).unwrap();
        client.write_all(request.as_bytes()).await.unwrap();
        client
    }

    /// Serves the metrics of a process without roles, until the test ends.
    fn start(scrape: Scrape, token: Option<MetricsToken>) -> mpsc::UnboundedSender<BoxedIo> {
        let (connections, accepted) = mpsc::unbounded_channel();
        let (_, scrape) = watch::channel(scrape);
        tokio::spawn(serve(Box::new(QueuedListener(accepted)), scrape, token.map(Arc::new)));
        connections
    }

    #[tokio::test(start_paused = true)]
    async fn metrics_need_the_token_and_health_checks_do_not() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "0123456789abcdef\n").unwrap();
        let connections = start(Scrape::default(), Some(MetricsToken::open(file.path()).unwrap()));
        for (path, header, status) in [
            ("/metrics", "authorization: Bearer 0123456789abcdef", 200),
            ("/metrics", "authorization: Bearer 0123456789abcdeF", 401),
            ("/metrics", "authorization: Bearer 0123456789abcde", 401),
            ("/metrics", "authorization: Digest 0123456789abcdef", 401),
            ("/metrics", "host: x", 401),
            ("/healthz", "host: x", 200),
            ("/readyz", "host: x", 200),
        ] {
            let mut client = connect(&connections, &format!("GET {path} HTTP/1.1\r\n{header}\r\n\r\n")).await;
            let mut response = String::new();
            client.read_to_string(&mut response).await.unwrap();
            assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{path}, {header}: {response}");
            assert_eq!(response.contains("highwater_build_info"), (path, status) == ("/metrics", 200), "{response}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn clients_that_hold_their_connections_do_not_keep_a_scraper_from_its_response() {
        let connections = start(Scrape::default(), None);
        const GET: &str = "GET /metrics HTTP/1.1\r\nhost: x\r\n\r\n";
        let mut held = Vec::new();
        for _ in 0..CONNECTIONS_MAX {
            held.push(connect(&connections, "").await);
            // The response does not fit into the buffer, and this client does not read it.
            held.push(connect(&connections, GET).await);
        }
        let mut scraper = connect(&connections, GET).await;
        let mut response = String::new();
        let read = tokio::time::timeout(Duration::from_secs(1), scraper.read_to_string(&mut response)).await;
        read.expect("others had to go").unwrap();
        assert!(response.starts_with("HTTP/1.1 200 OK") && response.contains("highwater_build_info"), "{response}");
    }

    #[tokio::test]
    async fn the_liveness_probe_fails_while_the_runtime_is_stuck() {
        let scrape = Scrape::default();
        scrape.health.report_stuck_worker();
        let connections = start(scrape, None);
        let mut response = String::new();
        connect(&connections, "GET /healthz HTTP/1.1\r\n\r\n").await.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 503"), "{response}");
    }

    #[tokio::test]
    async fn requests_at_the_same_moment_share_one_scrape_and_later_ones_get_a_new_one() {
        let text = SharedText::default();
        let scrapes = Arc::new(AtomicUsize::new(0));
        let may_end = Arc::new(Semaphore::new(0));
        let get = || {
            let scrapes = Arc::clone(&scrapes);
            let may_end = Arc::clone(&may_end);
            text.get(async move {
                let _permit = may_end.acquire().await;
                scrapes.fetch_add(1, Ordering::Relaxed).to_string()
            })
        };
        let (one, two, ()) = tokio::join!(get(), get(), async { may_end.add_permits(1) });
        assert_eq!((&*one, &*two), ("0", "0"));
        assert_eq!(get().await, "1");
    }
}
