//! The [`PageContext`]: everything that a page needs to respond to a request. It has the broker, the parameters, and
//! the viewer with the viewer's permissions.

use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use highwater_broker::access::{AccessControl, Caller};
use highwater_broker::authentication::Session;
use highwater_broker::{BrokerApi, DEFAULT_LISTENER};
use highwater_client::Client;
use highwater_env::Peer;
use highwater_limits::{FairLimiter, FairPermit, FairSlots, Slot};
use highwater_metadata::TopicState;
use highwater_schema::Schemas;
use highwater_security::{CLUSTER_NAME, Operation, Principal, Relay, ResourceType, ShareOwner};
use highwater_types::{ErrorCode, TimestampMs};
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::timeout;

use crate::history::{self, History, Sample};
use crate::overview::ClusterOverview;
use crate::page::PageHeader;
use crate::params::Params;
use crate::problem::Problem;

/// Timeout for the console's client to connect to the broker in the same process.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout of each request of the console's client.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of viewers for whom records are read at the same time.
const READERS_MAX: usize = 2;
/// The number of downloads at the same time. Each takes up to 64 MiB of memory until the browser has all of it.
const DOWNLOADS_MAX: usize = 4;
/// The time for which a viewer waits for the others who read records.
const READER_WAIT: Duration = Duration::from_secs(3);
/// The text of the page for a viewer who has not logged in.
const LOG_IN: &str = "Log in with your user name and password.";

/// The longest key or value that the console decodes. Decoding can take a hundred times as much memory, in the broker.
pub const DECODED_BYTES_MAX: usize = 1 << 20;

/// The settings of a console.
pub struct ConsoleOptions {
    /// `None`: pages name the cluster by its id.
    pub cluster_name: Option<String>,
    pub is_read_only: bool,
    /// The further names to which the console responds without a login. `None`: all, because browsers check its
    /// certificate.
    pub allowed_hosts: Option<Vec<String>>,
    pub schemas: Arc<Schemas>,
}

/// A broker, as the console of the same process uses it. If the process starts a new broker, the console gets a new
/// `ConsoleBroker`.
pub struct ConsoleBroker {
    pub(crate) api: BrokerApi,
    /// The address on which the broker listens for other nodes.
    nodes_address: String,
    /// The client with which the console reads and writes records, and asks the coordinators of other brokers.
    client: OnceCell<Client>,
    overview: Mutex<Option<Arc<ClusterOverview>>>,
    pub(crate) history: Mutex<History>,
    readers: FairLimiter<ShareOwner>,
    downloads: FairSlots<ShareOwner>,
}

impl ConsoleBroker {
    /// `nodes_address` is the address on which the broker listens for other nodes, as in `127.0.0.1:9091`. The console
    /// connects to it as a node, and calls on behalf of its viewers.
    pub fn new(api: BrokerApi, nodes_address: String) -> Arc<Self> {
        Arc::new(Self {
            api,
            nodes_address,
            client: OnceCell::new(),
            overview: Mutex::default(),
            history: Mutex::default(),
            readers: FairLimiter::new(READERS_MAX, 1),
            downloads: FairSlots::new(DOWNLOADS_MAX),
        })
    }

    /// Returns the overview of the newest report. It is computed once for each report.
    async fn overview(&self) -> Result<Arc<ClusterOverview>, Problem> {
        // The report has everything. Each page leaves out what its viewer may not see.
        let report = self.api.insight.report(&Caller::local()).await?;
        let known = self.overview.lock().clone();
        if let Some(known) = known.filter(|known| Arc::ptr_eq(&known.report, &report)) {
            return Ok(known);
        }
        // This takes some milliseconds if there are thousands of topics. The threads that serve producers go on.
        let made = tokio::task::spawn_blocking(move || Arc::new(ClusterOverview::new(report))).await;
        let overview =
            made.map_err(|error| Problem::later(format!("Failed to summarize the cluster report: {error}")))?;
        *self.overview.lock() = Some(Arc::clone(&overview));
        Ok(overview)
    }

    /// Adds samples to the history while it wants them and the broker runs.
    async fn take_samples(broker: Weak<Self>) {
        let mut ticks = tokio::time::interval(history::INTERVAL);
        loop {
            ticks.tick().await;
            let Some(broker) = broker.upgrade() else { return };
            let overview = timeout(history::INTERVAL, broker.overview()).await.ok().and_then(Result::ok);
            let sample = overview.as_deref().map(Sample::new);
            if !broker.history.lock().add(sample) {
                return;
            }
        }
    }
}

/// A request of a viewer, with the broker that serves it. The [module](self) describes it.
#[derive(Clone)]
pub struct PageContext {
    pub broker: Arc<ConsoleBroker>,
    pub options: Arc<ConsoleOptions>,
    pub params: Params,
    pub caller: Caller,
    pub session: Session,
}

/// The permissions of a viewer to see parts of a cluster.
pub trait ViewerPermissions {
    /// Returns whether the viewer may see brokers, controllers, events and what is wrong.
    fn sees_cluster(&self) -> bool;
    fn sees_topic(&self, name: &str) -> bool;
    fn sees_group(&self, id: &str) -> bool;
}

impl ViewerPermissions for PageContext {
    fn sees_cluster(&self) -> bool {
        self.access().allows(&self.caller, Operation::Describe, ResourceType::Cluster, CLUSTER_NAME)
    }

    fn sees_topic(&self, name: &str) -> bool {
        self.access().allows(&self.caller, Operation::Describe, ResourceType::Topic, name)
    }

    fn sees_group(&self, id: &str) -> bool {
        self.sees_cluster() || self.access().allows(&self.caller, Operation::Describe, ResourceType::Group, id)
    }
}

impl PageContext {
    /// Finds out who sends a request. Fails if the viewer has to log in first.
    pub async fn new(
        broker: Arc<ConsoleBroker>,
        options: Arc<ConsoleOptions>,
        peer: &Peer,
        request: &Parts,
    ) -> Result<Self, Problem> {
        // Only the metadata tells whether the cluster has users or ACLs.
        let since = broker.api.link.known_image().await?.version;
        let authentication = &broker.api.authentication;
        // The console is protected in the same way as `broker.listen`.
        let may_log_in = authentication.may_send_password(DEFAULT_LISTENER, peer);
        let authorization = request.headers.get(AUTHORIZATION);
        let identified = authentication.by_http_header(DEFAULT_LISTENER, peer, authorization).await;
        let session = identified.map_err(|error| match error.code {
            // The error is for programs. It names HTTP headers.
            ErrorCode::AuthenticationFailed if may_log_in && authorization.is_none() => Problem::login_needed(LOG_IN),
            ErrorCode::AuthenticationFailed if may_log_in => Problem::login_needed(error.message),
            _ => error.into(),
        })?;
        let caller = Caller {
            principal: session.principal().clone(),
            listener: Relay::Console.name().into(),
            address: peer.address,
            client_id: "".into(),
            is_node: false,
            is_forwarding_broker: false,
            relay: None,
            since: Some(since),
        };
        let params = Params::parse(request.uri.query().unwrap_or_default().as_bytes());
        let context = Self { broker, options, params, caller, session };
        if !context.has_logged_in() && (request.uri.path() == "/login" || context.sees_nothing()) {
            return Err(if may_log_in {
                Problem::login_needed(LOG_IN)
            } else {
                Problem::not_allowed(
                    "Authentication is required, and passwords are not accepted without TLS. Open the console over \
                     HTTPS, or on the broker's host.",
                )
            });
        }
        Ok(context)
    }

    pub fn has_logged_in(&self) -> bool {
        self.caller.principal != Principal::anonymous()
    }

    fn sees_nothing(&self) -> bool {
        let access = self.access();
        let sees_any = |resource| access.allows_any(&self.caller, Operation::Describe, resource);
        access.is_enabled()
            && ![ResourceType::Cluster, ResourceType::Topic, ResourceType::Group].into_iter().any(sees_any)
    }

    pub fn header(&self) -> PageHeader {
        let cluster = self.options.cluster_name.clone().unwrap_or_else(|| self.api().image().cluster_id.clone());
        PageHeader {
            cluster: Some(cluster),
            is_read_only: self.options.is_read_only,
            user: self.has_logged_in().then(|| self.caller.principal.name().to_owned()),
            offers_login: self.access().is_enabled(),
            has_mirrors: !self.api().image().mirrors.is_empty(),
        }
    }

    /// Fails if the console is read-only.
    pub fn check_writable(&self) -> Result<(), Problem> {
        if self.options.is_read_only {
            return Err(Problem::not_allowed("This console is read-only (`console.read_only`)."));
        }
        Ok(())
    }

    /// Returns whether a page should offer a change that needs this permission.
    pub fn may_change(&self, operation: Operation, resource: ResourceType, name: &str) -> bool {
        !self.options.is_read_only && self.access().allows(&self.caller, operation, resource, name)
    }

    /// Returns whether a page should offer a change that needs this permission on a topic that the viewer chooses.
    pub fn may_change_any_topic(&self, operation: Operation) -> bool {
        !self.options.is_read_only && self.access().allows_any(&self.caller, operation, ResourceType::Topic)
    }

    /// Returns a topic of the newest metadata. Check the viewer's permissions first: the error shows whether it exists.
    pub fn topic(&self, name: &str) -> Result<Arc<TopicState>, Problem> {
        let topic = self.api().image().topic_by_name(name).cloned();
        topic.ok_or_else(|| Problem::not_found(format!("Topic `{name}` does not exist.")))
    }

    pub fn now(&self) -> TimestampMs {
        TimestampMs::new(self.broker.api.env.clock.now_ms())
    }

    pub fn api(&self) -> &BrokerApi {
        &self.broker.api
    }

    pub fn access(&self) -> &AccessControl {
        self.broker.api.admin.access()
    }

    pub async fn overview(&self) -> Result<Arc<ClusterOverview>, Problem> {
        if self.broker.history.lock().on_view() {
            tokio::spawn(ConsoleBroker::take_samples(Arc::downgrade(&self.broker)));
        }
        self.broker.overview().await
    }

    /// Returns a client of the cluster that has the viewer's permissions.
    pub async fn client(&self) -> Result<Client, Problem> {
        let connect = || {
            let client = Client::builder().bootstrap([&self.broker.nodes_address]).env(self.broker.api.env.clone());
            client.connect_timeout(CONNECT_TIMEOUT).request_timeout(CLIENT_TIMEOUT).build()
        };
        let node = self.broker.client.get_or_try_init(connect).await?;
        Ok(node.on_behalf_of(Relay::Console, self.caller.identity(), self.api().access.clone()))
    }

    /// Waits until few enough other viewers read records. The permit makes them wait for this viewer until it is
    /// dropped.
    pub async fn wait_to_read(&self) -> Result<FairPermit, Problem> {
        let permit = timeout(READER_WAIT, self.broker.readers.acquire(self.caller.share_owner())).await;
        permit.map_err(|_| Problem::later("Too many concurrent reads. Try again in a moment."))
    }

    /// Takes a slot for a download. Fails if the viewer has its share of them.
    pub fn begin_download(&self) -> Result<Slot<ShareOwner>, Problem> {
        let slot = self.broker.downloads.try_acquire(self.caller.share_owner());
        slot.ok_or_else(|| Problem::later("Too many concurrent downloads. Try again later."))
    }
}
