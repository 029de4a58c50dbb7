//! The stream to the active controller: finds the controller, registers, processes messages, and starts over when the
//! stream ends.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use highwater_metadata::{BrokerDisks, BrokerTraffic, ClusterImage, Record};
use highwater_proto::internal::broker_message::Message as ToController;
use highwater_proto::internal::controller_message::Message as FromController;
use highwater_proto::internal::{BrokerMessage, ControllerMessage, MetadataDelta, Registered};
use highwater_proto::{DeltaAssembler, request_error};
use highwater_replica::StatedTime;
use highwater_types::{BrokerEpoch, BrokerId, ErrorCode, HostPort, MetadataVersion, RequestError};
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::candidates::Candidates;
use super::{LinkContext, LinkFatal, LinkMetrics, TopicDefaults, calls, convert};

/// Timeout for one controller to accept the registration. Doubles in each round, in case all controllers are slow.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(1);
const REGISTER_TIMEOUT_MAX: Duration = Duration::from_secs(4);
/// Pause after a round in which no controller accepted. It is short because elections are: the broker should find the
/// new active controller soon.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(300);
/// Time without a session after which the log says why there is none, and again after each further such time. An
/// election takes less.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// Time for which another process may have this broker's id. If that process is dead, the controllers fence it after
/// `controller.session_timeout_ms` (3 s by default), and then accept this one.
const DUPLICATE_ID_MAX: Duration = Duration::from_secs(30);
/// If a session ends sooner than this, the next one waits for a moment.
const SESSION_MIN: Duration = Duration::from_millis(100);
/// Number of messages that may wait for a controller which does not read.
const OUTBOUND_LENGTH: usize = 8;

/// An open stream to the active controller, on which this broker is registered.
struct ControllerSession {
    endpoint: HostPort,
    outbound: mpsc::Sender<BrokerMessage>,
    inbound: Streaming<ControllerMessage>,
    pieces: DeltaAssembler,
    heartbeat_interval: Duration,
    /// Time without any message after which the controller counts as gone.
    silence_max: Duration,
    /// The newest metadata version that the controllers had when they accepted the registration.
    version_at_registration: MetadataVersion,
    /// Metadata on the way to [`version_at_registration`](Self::version_at_registration). It is not published yet.
    catching_up: Option<ClusterImage>,
    /// The disks of this broker, as the controller was told last.
    reported_disks: Option<Arc<BrokerDisks>>,
    /// The traffic of this broker, as the controller was told last.
    reported_traffic: Option<Arc<BrokerTraffic>>,
}

/// Why a session ended.
enum SessionEnd {
    /// The link was closed.
    Closed,
    /// The stream broke, or the controller sent an error.
    Lost(Option<RequestError>),
    /// No message arrived in time. The stream stays open until there is another one: the controller may be alive, and
    /// would take a closed stream for a dead broker.
    Silent,
    /// The controller sent metadata that does not fit the current image.
    Confused(String),
}

/// Keeps one session open, with one controller after the other, until the link is closed.
pub(super) async fn run(shared: Arc<LinkContext>) {
    let cancel = shared.cancel.clone();
    tokio::select! {
        biased;
        () = cancel.cancelled() => {}
        fatal = stay_connected(&shared) => {
            tracing::error!(
                broker = %shared.config.broker, %fatal,
                "this process can't continue as this broker; its link to the controllers has ended"
            );
            shared.status.send_modify(|status| status.fatal = Some(fatal));
        }
    }
    shared.status.send_modify(|status| status.lose_controller());
}

/// Opens sessions one after the other. Returns when an error can't be repaired.
async fn stay_connected(shared: &LinkContext) -> LinkFatal {
    let mut candidates = Candidates::new(&shared.config.controllers);
    let mut from_snapshot = false;
    let mut silent = None;
    loop {
        let mut session = match connect(shared, &mut candidates, from_snapshot).await {
            Ok(session) => session,
            Err(fatal) => return fatal,
        };
        // There is a new stream, so the one to the silent controller can be closed.
        drop(silent.take());
        from_snapshot = false;
        LinkMetrics::add(&shared.metrics.sessions, 1);
        let endpoint = session.endpoint.clone();
        tracing::info!(broker = %shared.config.broker, controller = %endpoint, "registered with the active controller");
        shared.status.send_modify(|status| status.active = Some(endpoint.clone()));
        session.end_outage_if_caught_up(shared);
        let opened = Instant::now();
        let end = session.run(shared).await;
        shared.status.send_modify(|status| status.lose_controller());
        match end {
            SessionEnd::Closed => std::future::pending().await,
            SessionEnd::Lost(error) => {
                if let Some(error) = error {
                    tracing::info!(controller = %endpoint, reason = error.message, "the controller ended the stream");
                    if error.code == ErrorCode::StaleBrokerEpoch {
                        return LinkFatal::Superseded(error.message);
                    }
                    if let Some(hint) = convert::controller_hint(&error) {
                        candidates.hint(hint);
                    }
                } else {
                    tracing::info!(controller = %endpoint, "the stream to the controller broke");
                }
            }
            SessionEnd::Silent => {
                tracing::warn!(
                    controller = %endpoint,
                    "the active controller has sent nothing for too long; looking for another one"
                );
                silent = Some(session);
            }
            SessionEnd::Confused(why) => {
                tracing::error!(
                    controller = %endpoint, why,
                    "the controller sent metadata that does not fit this broker's; asking for a complete snapshot"
                );
                from_snapshot = true;
                candidates.hint(endpoint);
            }
        }
        if opened.elapsed() < SESSION_MIN {
            tokio::time::sleep(SESSION_MIN / 2).await;
        }
    }
}

/// Tries controllers until one accepts the registration.
async fn connect(
    shared: &LinkContext,
    candidates: &mut Candidates,
    from_snapshot: bool,
) -> Result<ControllerSession, LinkFatal> {
    let mut pause = PAUSE_MIN;
    let mut timeout = REGISTER_TIMEOUT;
    let mut duplicate_id = DuplicateId::default();
    let mut last_warning = None;
    let mut warned = Instant::now();
    loop {
        let mut rejections = Vec::new();
        let mut id_is_taken = false;
        candidates.learn(&shared.image.borrow());
        candidates.begin_round();
        while let Some(endpoint) = candidates.next() {
            let opened = tokio::time::timeout(timeout, register_with(shared, &endpoint, from_snapshot)).await;
            let error = match opened {
                Ok(Ok(session)) => return Ok(session),
                Ok(Err(error)) => error,
                Err(_) => {
                    RequestError::new(ErrorCode::Unavailable, format!("no response from {endpoint} within {timeout:?}"))
                }
            };
            if let Some(fatal) = as_fatal(shared, &error) {
                return Err(fatal);
            }
            if let Some(hint) = convert::controller_hint(&error) {
                candidates.hint(hint);
            }
            tracing::debug!(
                controller = %endpoint, reason = error.message,
                "this controller did not accept the broker's registration"
            );
            id_is_taken |= error.code == ErrorCode::DuplicateBrokerRegistration;
            // These need somebody to act, unless the other process with the same id has just ended.
            let is_rejection =
                matches!(error.code, ErrorCode::DuplicateBrokerRegistration | ErrorCode::ClusterNotAuthorized);
            if is_rejection && last_warning.as_ref() != Some(&error.message) {
                tracing::warn!(reason = error.message, "the controllers do not accept this broker yet; trying again");
                last_warning = Some(error.message.clone());
            }
            rejections.push(format!("{endpoint}: {}", error.message));
        }
        duplicate_id.check_round(id_is_taken, shared.config.broker)?;
        if warned.elapsed() >= WARNING_INTERVAL {
            warned = Instant::now();
            tracing::warn!(
                broker = %shared.config.broker, controllers = rejections.join("; "),
                "this broker is not registered, because no controller accepts it; trying again"
            );
        }
        // A random pause between half and all of `pause` keeps brokers from registering at the same moment.
        let jitter = shared.env.entropy.below(pause.as_micros() as u64 / 2);
        tokio::time::sleep(pause / 2 + Duration::from_micros(jitter)).await;
        pause = (pause * 2).min(PAUSE_MAX);
        timeout = (timeout * 2).min(REGISTER_TIMEOUT_MAX);
    }
}

/// Measures for how long another process has had this broker's id.
#[derive(Default)]
struct DuplicateId {
    /// The end of the first round in which a controller rejected the broker for this reason. Every round since then has
    /// ended in the same way.
    since: Option<Instant>,
}

impl DuplicateId {
    /// Notes whether a controller said in the last round that the id is taken. Fails if that has gone on for
    /// [`DUPLICATE_ID_MAX`].
    ///
    /// A round without this response restarts the timer. There may have been an election, and a new active controller
    /// waits for a whole session timeout before it fences a dead process.
    fn check_round(&mut self, is_taken: bool, broker: BrokerId) -> Result<(), LinkFatal> {
        if !is_taken {
            self.since = None;
            return Ok(());
        }
        let since = *self.since.get_or_insert_with(Instant::now);
        if since.elapsed() < DUPLICATE_ID_MAX {
            return Ok(());
        }
        Err(LinkFatal::Rejected(format!(
            "another process is registered as broker {broker}, and has kept that id for {DUPLICATE_ID_MAX:?}; set \
             another broker.id for this process, or stop the other one and start this one again"
        )))
    }
}

/// Returns the error as fatal if it does not help to try again.
fn as_fatal(shared: &LinkContext, error: &RequestError) -> Option<LinkFatal> {
    let was_registered = shared.status.borrow().broker_epoch.is_some();
    match error.code {
        ErrorCode::DuplicateBrokerRegistration if was_registered => Some(LinkFatal::Superseded(error.message.clone())),
        ErrorCode::StaleBrokerEpoch => Some(LinkFatal::Superseded(error.message.clone())),
        ErrorCode::InvalidRequest => Some(LinkFatal::Rejected(error.message.clone())),
        ErrorCode::LogTruncated => Some(LinkFatal::OtherMetadata(error.message.clone())),
        _ => None,
    }
}

/// Opens a stream to the controller at `endpoint`, and registers there.
async fn register_with(
    shared: &LinkContext,
    endpoint: &HostPort,
    from_snapshot: bool,
) -> Result<ControllerSession, RequestError> {
    let (outbound, messages) = mpsc::channel(OUTBOUND_LENGTH);
    let register = ToController::Register(convert::registration(shared, from_snapshot));
    // Can't fail: the channel was made above, and has room for one message.
    let _ = outbound.try_send(BrokerMessage { message: Some(register) });
    let mut client = calls::client(shared.session_peers.channel(endpoint));
    let response = client.broker_session(ReceiverStream::new(messages)).await;
    let mut inbound = response.map_err(|status| registration_error(&status))?.into_inner();
    let first = inbound.message().await.map_err(|status| request_error(&status))?;
    let registered = match first.and_then(|message| message.message) {
        Some(FromController::Registered(registered)) => registered,
        Some(FromController::Error(error)) => return Err(error.into()),
        _ => {
            let message = format!("{endpoint} did not respond to a registration as a controller does");
            return Err(RequestError::new(ErrorCode::Unavailable, message));
        }
    };
    accept_registration(shared, &registered)?;
    let timeout = Duration::from_millis(registered.session_timeout_ms.max(100).into());
    let heartbeat_interval = Duration::from_millis(registered.heartbeat_interval_ms.max(1).into()).min(timeout / 3);
    let silence_max = (timeout / 2).max(heartbeat_interval * 2);
    Ok(ControllerSession {
        endpoint: endpoint.clone(),
        outbound,
        inbound,
        pieces: DeltaAssembler::default(),
        heartbeat_interval,
        silence_max,
        version_at_registration: MetadataVersion::new(registered.metadata_version),
        catching_up: None,
        reported_disks: None,
        reported_traffic: None,
    })
}

/// Returns why a node rejected a registration. Only controllers know that request, so the node may be a broker.
fn registration_error(status: &Status) -> RequestError {
    let mut error = request_error(status);
    if error.code == ErrorCode::Unsupported {
        error.message.push_str(
            ". It may also be a broker: broker.controllers needs the address that a controller has in \
             controller.listen",
        );
    }
    error
}

/// Takes the broker epoch and the cluster id from the first registration. Fails if a later registration has others,
/// because both hold for the life of the process.
fn accept_registration(shared: &LinkContext, registered: &Registered) -> Result<(), RequestError> {
    let epoch = BrokerEpoch::new(registered.broker_epoch);
    let mut clash = None;
    shared.status.send_if_modified(|status| {
        let before = status.clone();
        if let Some(current) = status.broker_epoch.filter(|current| *current != epoch) {
            let message = format!("the controllers gave broker epoch {epoch}, and this process has {current}");
            clash = Some(RequestError::new(ErrorCode::StaleBrokerEpoch, message));
            return false;
        }
        if let Some(current) = status.cluster_id.as_ref().filter(|current| **current != registered.cluster_id) {
            let message =
                format!("this broker belongs to cluster {current}, and the controllers to {}", registered.cluster_id);
            clash = Some(RequestError::new(ErrorCode::InvalidRequest, message));
            return false;
        }
        status.broker_epoch = Some(epoch);
        status.cluster_id = Some(registered.cluster_id.clone());
        let partitions = registered.default_partitions;
        let replication_factor = registered.default_replication_factor;
        status.topic_defaults = (partitions > 0).then_some(TopicDefaults { partitions, replication_factor });
        *status != before
    });
    clash.map_or(Ok(()), Err)
}

impl ControllerSession {
    /// A registration alone does not end an outage: a link may pass small packets, and drop the metadata.
    fn end_outage_if_caught_up(&self, shared: &LinkContext) {
        if shared.image().version >= self.version_at_registration {
            shared.status.send_if_modified(|status| status.no_controller_since.take().is_some());
        }
    }

    async fn run(&mut self, shared: &LinkContext) -> SessionEnd {
        let mut heartbeats = tokio::time::interval(self.heartbeat_interval);
        heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut heard = Instant::now();
        loop {
            tokio::select! {
                biased;
                () = shared.cancel.cancelled() => return SessionEnd::Closed,
                // Comes first, so that a long series of messages does not hold up the heartbeats.
                _ = heartbeats.tick() => {
                    if shared.is_worker_blocked() {
                        // The controller owes no response. A new registration would renew the session that is to
                        // expire.
                        heard = Instant::now();
                    }
                    self.send_heartbeat(shared);
                }
                message = self.inbound.message() => {
                    let message = match message {
                        // A newer version of the controller may send messages that this broker does not know.
                        Ok(Some(ControllerMessage { message })) => message,
                        Ok(None) => return SessionEnd::Lost(None),
                        Err(status) => return SessionEnd::Lost(Some(request_error(&status))),
                    };
                    if let Some(Err(end)) = message.map(|message| self.on_message(shared, message)) {
                        return end;
                    }
                    heard = Instant::now();
                }
                () = shared.wake.notified() => self.send_heartbeat(shared),
                () = tokio::time::sleep_until(heard + self.silence_max) => return SessionEnd::Silent,
            }
        }
    }

    /// Sends a heartbeat. Skips it if a worker thread is blocked, or if the controller does not read.
    fn send_heartbeat(&mut self, shared: &LinkContext) {
        if shared.is_worker_blocked() {
            return;
        }
        let image = shared.image();
        let (mut heartbeat, disks, traffic) = shared.report(|report| {
            (report.heartbeat(&image, shared.config.broker), report.disks.clone(), report.traffic.clone())
        });
        heartbeat.time_ms = shared.env.clock.now_ms();
        heartbeat.internal_replication_factor = shared.config.internal_replication_factor;
        let disks = find_news(disks, self.reported_disks.as_deref(), BrokerDisks::differs_much_from);
        let traffic = find_news(traffic, self.reported_traffic.as_deref(), BrokerTraffic::differs_much_from);
        heartbeat.disks = disks.as_deref().map(convert::disks_to_wire);
        heartbeat.traffic = traffic.as_deref().map(convert::traffic_to_wire);
        let message = BrokerMessage { message: Some(ToController::Heartbeat(heartbeat)) };
        // If the stream is closed, the next read says why.
        if self.outbound.try_send(message).is_ok() {
            self.reported_disks = disks.or(self.reported_disks.take());
            self.reported_traffic = traffic.or(self.reported_traffic.take());
        }
    }

    fn on_message(&mut self, shared: &LinkContext, message: FromController) -> Result<(), SessionEnd> {
        match message {
            FromController::Delta(piece) => match self.pieces.add(piece) {
                Some(delta) => self.on_delta(shared, &delta).map_err(SessionEnd::Confused),
                None => Ok(()),
            },
            FromController::Heartbeat(ack) => {
                shared.is_blamed.store(ack.isolated, Ordering::Relaxed);
                let wall_ms = shared.env.clock.now_ms();
                let stated = (ack.cluster_time_ms > 0).then_some(StatedTime {
                    earliest_ms: ack.cluster_time_ms,
                    // A controller of 0.7.0 states no later bound.
                    latest_ms: if ack.cluster_time_latest_ms > 0 { ack.cluster_time_latest_ms } else { wall_ms },
                    is_confirmed: ack.cluster_time_confirmed,
                });
                shared.config.cluster_time.set_from_heartbeat(stated, wall_ms);
                if ack.controlled_shutdown_complete {
                    shared.status.send_if_modified(|status| !std::mem::replace(&mut status.shutdown_complete, true));
                }
                Ok(())
            }
            FromController::Error(error) => Err(SessionEnd::Lost(Some(error.into()))),
            FromController::Registered(_) => Ok(()),
        }
    }

    /// Applies a metadata delta. Publishes the image only once it is as new as the registration (T48).
    ///
    /// Example: the controllers have version 900 when this broker registers. It replays versions 1 to 900, in several
    /// deltas. At version 500, a topic still exists that was deleted in version 700. A client must not be told of that
    /// topic, so version 900 is the first one that is published.
    fn on_delta(&mut self, shared: &LinkContext, delta: &MetadataDelta) -> Result<(), String> {
        let image = match self.catching_up.take() {
            Some(image) => replay_delta(&image, delta)?,
            None => replay_delta(&shared.image(), delta)?,
        };
        let counter = if delta.snapshot.is_empty() { &shared.metrics.deltas } else { &shared.metrics.snapshots };
        LinkMetrics::add(counter, 1);
        if image.version < self.version_at_registration {
            self.catching_up = Some(image);
            return Ok(());
        }
        let was_fenced = shared.is_fenced();
        shared.image.send_replace(Arc::new(image));
        self.end_outage_if_caught_up(shared);
        if was_fenced != shared.is_fenced() {
            tracing::info!(
                broker = %shared.config.broker, fenced = !was_fenced,
                "the controllers have fenced or unfenced this broker"
            );
        }
        Ok(())
    }
}

/// Returns the current report if the controller knows none, or one that differs much.
fn find_news<T>(current: Option<Arc<T>>, stated: Option<&T>, differs: impl Fn(&T, &T) -> bool) -> Option<Arc<T>> {
    current.filter(|current| stated.is_none_or(|stated| differs(current, stated)))
}

/// Returns the image after `delta`. A delta must continue from the current version, or begin at version 0. A snapshot
/// must not be older than the current version.
fn replay_delta(current: &ClusterImage, delta: &MetadataDelta) -> Result<ClusterImage, String> {
    if !delta.snapshot.is_empty() {
        let image = ClusterImage::from_json(&delta.snapshot).map_err(|error| error.to_string())?;
        if image.version < current.version {
            return Err(format!(
                "the snapshot has metadata version {}, and this broker has the newer version {}",
                image.version, current.version
            ));
        }
        return Ok(image);
    }
    let is_from_scratch = delta.from_version == 0;
    if !is_from_scratch && delta.from_version != current.version.get() {
        return Err(format!(
            "the delta continues from metadata version {}, and this broker has version {}",
            delta.from_version, current.version
        ));
    }
    let mut image = if is_from_scratch { ClusterImage::default() } else { current.clone() };
    for record in &delta.records {
        let record = Record::from_json(record).map_err(|error| error.to_string())?;
        image.replay(&record).map_err(|error| error.to_string())?;
    }
    if image.version != MetadataVersion::new(delta.to_version) {
        return Err(format!(
            "the delta should lead to metadata version {}, and leads to {}",
            delta.to_version, image.version
        ));
    }
    Ok(image)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_broker_gives_up_if_another_process_keeps_its_id_without_a_break() {
        let broker = BrokerId::new(2);
        let mut duplicate_id = DuplicateId::default();
        let second = Duration::from_secs(1);
        for is_taken in [true, false, true] {
            assert_eq!(duplicate_id.check_round(is_taken, broker), Ok(()));
            tokio::time::advance(DUPLICATE_ID_MAX - second).await;
        }
        assert_eq!(duplicate_id.check_round(true, broker), Ok(()));
        tokio::time::advance(second).await;
        let fatal = duplicate_id.check_round(true, broker).unwrap_err().to_string();
        assert!(fatal.contains("registered as broker 2") && fatal.contains("another broker.id"), "{fatal}");
    }

    #[test]
    fn a_node_that_is_no_controller_is_rejected_with_the_setting_that_names_it() {
        let error = registration_error(&Status::unimplemented(""));
        for part in ["broker.controllers", "controller.listen"] {
            assert!(error.message.contains(part), "{part} in {}", error.message);
        }
    }
}
