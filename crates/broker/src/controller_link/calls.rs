//! Calls to the active controller, outside of the broker's session with it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use highwater_limits::LogLimiter;
use highwater_metadata::{CallOrigin, ClusterImage, Command, CommandResponse, NodeCommand};
use highwater_proto::internal::controller_client::ControllerClient;
use highwater_proto::internal::{
    DescribeQuorumRequest, DescribeQuorumResponse, DescribeSilentRequest, DescribeSilentResponse, ExecuteRequest,
};
use highwater_proto::{MESSAGE_SIZE_MAX, request_error, v1};
use highwater_replica::NewestVersion;
use highwater_types::{ControllerId, ErrorCode, HostPort, MetadataVersion, RequestError};
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::{ClusterLink, LinkContext, LinkMetrics, LinkStatus};
use crate::caller::Caller;

pub(super) type Client = ControllerClient<Channel>;

/// Timeout for a command, until this broker's own metadata shows its effect.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for adding or removing a controller. A new controller has to catch up first.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for which a client's question waits while this broker has no metadata yet.
const FIRST_IMAGE_TIMEOUT: Duration = Duration::from_secs(5);
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Time without an active controller after which the quorum counts as lost. An election takes less.
const ELECTION_MAX: Duration = Duration::from_secs(5);
/// Timeout for a node to report whether it is running.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which a call still waits for a controller after another one has become active. A controller that has handed
/// over in order responds within it.
const REPLACED_GRACE: Duration = Duration::from_millis(500);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

pub(super) fn client(channel: Channel) -> Client {
    ControllerClient::new(channel)
        .max_decoding_message_size(MESSAGE_SIZE_MAX)
        .max_encoding_message_size(MESSAGE_SIZE_MAX)
}

impl LinkContext {
    /// Calls the active controller. Repeats the call until `timeout`, as long as it surely had no effect.
    pub(super) async fn call<T, Reply>(
        &self,
        timeout: Duration,
        ask: impl Fn(Client) -> Reply,
    ) -> Result<T, RequestError>
    where
        Reply: Future<Output = Result<Response<T>, Status>>,
    {
        let deadline = Instant::now() + timeout;
        let mut status = self.status.subscribe();
        loop {
            let (active, no_controller_since) = {
                let status = status.borrow_and_update();
                (status.active.clone(), status.no_controller_since)
            };
            let Some(active) = active else {
                // An election ends within [`ELECTION_MAX`]. If there is still no controller, the caller gets an error
                // now. A client that waited until its own timeout would blame this broker.
                let patience = no_controller_since.map_or(deadline, |since| deadline.min(since + ELECTION_MAX));
                tokio::select! {
                    biased;
                    () = self.cancel.cancelled() => return Err(shutting_down()),
                    changed = tokio::time::timeout_at(patience, status.changed()) => match changed {
                        Ok(Ok(())) => continue,
                        _ => return Err(self.no_controller(no_controller_since)),
                    }
                }
            };
            let replaced = async {
                let is_other = |status: &LinkStatus| status.active.as_ref().is_some_and(|now| *now != active);
                drop(self.status.subscribe().wait_for(is_other).await);
                tokio::time::sleep(REPLACED_GRACE).await;
            };
            let result = tokio::select! {
                biased;
                () = self.cancel.cancelled() => return Err(shutting_down()),
                result = tokio::time::timeout_at(deadline, ask(client(self.peers.channel(&active)))) => result,
                () = replaced => {
                    let message = format!(
                        "the controller at {active} has not responded, and another one is active now; the request may \
                         or may not have taken effect"
                    );
                    return Err(RequestError::new(ErrorCode::RequestTimedOut, message));
                }
            };
            let error = match result {
                Ok(Ok(response)) => return Ok(response.into_inner()),
                Ok(Err(status)) => request_error(&status),
                Err(_) => {
                    let message = format!("the controller at {active} did not respond within {timeout:?}");
                    return Err(RequestError::new(ErrorCode::RequestTimedOut, message));
                }
            };
            let is_elsewhere = matches!(error.code, ErrorCode::NotController | ErrorCode::ControllerNotAvailable);
            if !is_elsewhere || Instant::now() + RETRY_PAUSE >= deadline {
                return Err(error);
            }
            // The session with the controllers may have found the active one meanwhile.
            let _ = tokio::time::timeout(RETRY_PAUSE, status.changed()).await;
        }
    }

    /// Returns the error for a call that found no active controller since `since`.
    fn no_controller(&self, since: Option<Instant>) -> RequestError {
        let seconds = since.map_or(0, |since| since.elapsed().as_secs());
        let controllers = self.image().controllers.len().max(1);
        let message = format!(
            "there is no quorum of controllers: this broker has found no active controller for {seconds} s; at least \
             {} of {controllers} controllers must run",
            controllers / 2 + 1
        );
        RequestError::new(ErrorCode::ControllerNotAvailable, message)
    }
}

fn shutting_down() -> RequestError {
    RequestError::new(ErrorCode::BrokerShuttingDown, "this broker is shutting down; try another one")
}

/// Returns the error for a client whose request the controller has rejected. If this broker was left behind, the client
/// can repeat the request.
fn for_client(error: RequestError) -> RequestError {
    match error.code {
        ErrorCode::StaleBrokerEpoch => RequestError::new(ErrorCode::ControllerNotAvailable, error.message),
        _ => error,
    }
}

impl ClusterLink {
    /// Returns a call that names this process as its origin. `since`: see [`Caller::since`].
    pub(crate) fn with_origin<T>(&self, message: T, since: Option<MetadataVersion>) -> Request<T> {
        let since = since.unwrap_or_else(|| self.image().version);
        let origin = CallOrigin { broker: self.broker(), broker_epoch: self.broker_epoch(), since };
        let mut request = Request::new(message);
        let header = origin.to_string().parse().expect("numbers and spaces are valid in a header");
        request.metadata_mut().insert(CallOrigin::HEADER, header);
        request
    }

    /// Returns a function that makes the call for `caller`, once for each attempt.
    fn calls_for<T: Clone>(&self, caller: &Caller, message: T) -> impl Fn() -> Request<T> {
        let since = caller.since.unwrap_or_else(|| self.image().version);
        move || self.with_origin(message.clone(), Some(since))
    }

    /// Has the active controller carry out `command`. Waits until this broker's own metadata shows the effect, so that
    /// the next client that asks here sees it.
    pub async fn execute(
        &self,
        command: impl Into<Command>,
    ) -> Result<(CommandResponse, MetadataVersion), RequestError> {
        let request = ExecuteRequest { command: command.into().to_json().into() };
        self.send_command(|| Request::new(request.clone())).await
    }

    /// Does the same as [`Self::execute`] for a client. Fails if this broker was fenced while it held the request.
    pub async fn execute_for(&self, caller: &Caller, command: Command) -> Result<CommandResponse, RequestError> {
        let request = ExecuteRequest { command: command.to_json().into() };
        let sent = self.send_command(self.calls_for(caller, request)).await;
        sent.map(|(response, _)| response).map_err(for_client)
    }

    /// Fails if this broker was fenced while it held the request of `caller`, or if the controllers can't tell.
    pub(crate) async fn confirm_request(&self, caller: &Caller) -> Result<(), RequestError> {
        self.execute_for(caller, self.confirmation().into()).await.map(drop)
    }

    /// Waits until this broker has all metadata that was committed before this call. The caller sets a timeout.
    pub(crate) async fn catch_up(&self) -> Result<(), RequestError> {
        let (_, version) = self.execute(self.confirmation()).await?;
        let mut images = self.subscribe();
        images.wait_for(|image| image.version >= version).await.map(drop).map_err(|_| shutting_down())
    }

    fn confirmation(&self) -> NodeCommand {
        NodeCommand::ConfirmMetadata { broker: self.broker(), broker_epoch: self.broker_epoch() }
    }

    async fn send_command(
        &self,
        request: impl Fn() -> Request<ExecuteRequest>,
    ) -> Result<(CommandResponse, MetadataVersion), RequestError> {
        let deadline = Instant::now() + COMMAND_TIMEOUT;
        LinkMetrics::add(&self.shared.metrics.commands, 1);
        let ask = |mut client: Client| {
            let request = request();
            async move { client.execute(request).await }
        };
        let response = self.shared.call(COMMAND_TIMEOUT, ask).await?;
        let version = MetadataVersion::new(response.version);
        let response = CommandResponse::from_json(&response.response).map_err(|error| {
            // The command took effect, although its response can't be read.
            RequestError::new(ErrorCode::Internal, format!("the controller's response is malformed: {error}"))
        })?;
        // The command has succeeded, even if this broker's metadata is late.
        let _ = tokio::time::timeout_at(deadline, self.reached(version)).await;
        Ok((response, version))
    }

    /// Returns the call by which replicas confirm their metadata before they delete records.
    pub(crate) fn newest_version(&self) -> NewestVersion {
        let shared = (self.clone(), Arc::new(LogLimiter::every(Duration::from_secs(60))));
        Box::new(move || {
            let (link, warnings) = shared.clone();
            Box::pin(async move {
                let confirmed = link.execute(link.confirmation()).await;
                if let Err(error) = &confirmed
                    && warnings.admit().is_some()
                {
                    tracing::warn!(
                        reason = error.message,
                        "retention and compaction are paused until the controllers confirm the topic configs"
                    );
                }
                confirmed.ok().map(|(_, version)| version)
            })
        })
    }

    /// Resolves once this broker's metadata has this version or a newer one, or the link is closed.
    pub async fn reached(&self, version: MetadataVersion) {
        let mut images = self.subscribe();
        let reached = async { _ = images.wait_for(|image| image.version >= version).await };
        tokio::select! {
            biased;
            () = self.shared.cancel.cancelled() => {}
            () = reached => {}
        }
    }

    /// Returns the metadata, once this broker has received some. Without metadata, the broker would call every topic
    /// unknown (T48).
    pub async fn known_image(&self) -> Result<Arc<ClusterImage>, RequestError> {
        const FIRST: MetadataVersion = MetadataVersion::new(1);
        let _ = tokio::time::timeout(FIRST_IMAGE_TIMEOUT, self.reached(FIRST)).await;
        Some(self.image()).filter(|image| image.version >= FIRST).ok_or_else(|| {
            RequestError::new(
                ErrorCode::ControllerNotAvailable,
                "this broker has not heard from a controller yet; try again",
            )
        })
    }

    /// Returns metadata with at least one unfenced broker, for clients that look for brokers. If this broker has
    /// just started, waits for a while until it is unfenced itself.
    ///
    /// After a restart of all brokers, each of them is fenced in the first metadata. A client that is told of no
    /// broker has none left to ask: librdkafka then forgets every address for good (its issue 5301).
    pub async fn image_with_brokers(&self) -> Result<Arc<ClusterImage>, RequestError> {
        let deadline = Instant::now() + FIRST_IMAGE_TIMEOUT;
        if !self.shared.has_served.load(Ordering::Relaxed)
            && tokio::time::timeout_at(deadline, self.unfenced()).await.unwrap_or(false)
        {
            self.shared.has_served.store(true, Ordering::Relaxed);
        }
        let has_brokers = |image: &Arc<ClusterImage>| image.brokers.values().any(|broker| !broker.fenced);
        let mut images = self.subscribe();
        let found = tokio::select! {
            biased;
            found = tokio::time::timeout_at(deadline, images.wait_for(has_brokers)) => match found {
                Ok(Ok(image)) => Some(Arc::clone(&image)),
                _ => None,
            },
            () = self.shared.cancel.cancelled() => None,
        };
        found.ok_or_else(|| RequestError::new(ErrorCode::ControllerNotAvailable, "no broker is online yet; try again"))
    }

    pub async fn describe_quorum(&self) -> Result<DescribeQuorumResponse, RequestError> {
        let ask = |mut client: Client| async move { client.describe_quorum(DescribeQuorumRequest {}).await };
        self.shared.call(DESCRIBE_TIMEOUT, ask).await
    }

    /// Asks the controller at `endpoint` which other controllers do not respond to it. `None`: it does not respond
    /// itself.
    pub async fn describe_silent(&self, endpoint: &HostPort) -> Option<DescribeSilentResponse> {
        let mut client = client(self.shared.peers.channel(endpoint));
        let response = tokio::time::timeout(PROBE_TIMEOUT, client.describe_silent(DescribeSilentRequest {})).await;
        Some(response.ok()?.ok()?.into_inner())
    }

    pub async fn add_controller(
        &self,
        caller: &Caller,
        id: ControllerId,
        endpoint: HostPort,
    ) -> Result<(), RequestError> {
        let endpoint = v1::Endpoint::from(&endpoint);
        let request = v1::AddControllerRequest { controller_id: id.get(), endpoint: Some(endpoint) };
        let request = self.calls_for(caller, request);
        let ask = |mut client: Client| {
            let request = request();
            async move { client.add_controller(request).await }
        };
        self.shared.call(MEMBERSHIP_TIMEOUT, ask).await.map(drop).map_err(for_client)
    }

    pub async fn remove_controller(&self, caller: &Caller, id: ControllerId) -> Result<(), RequestError> {
        let request = self.calls_for(caller, v1::RemoveControllerRequest { controller_id: id.get() });
        let ask = |mut client: Client| {
            let request = request();
            async move { client.remove_controller(request).await }
        };
        self.shared.call(MEMBERSHIP_TIMEOUT, ask).await.map(drop).map_err(for_client)
    }
}
