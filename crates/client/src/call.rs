//! Calls to brokers, with retries: to any broker, to all of them, or to a partition's leader.

use std::future::Future;
use std::io;
use std::time::Duration;

use highwater_env::TlsRejection;
use highwater_limits::Backoff;
use highwater_proto::{MESSAGE_SIZE_MAX, v1};
use highwater_types::{BrokerId, ErrorCode, Outcome, PartitionId};
use tokio::time::{Instant, sleep, timeout_at};
use tonic::{Response, Status};
use v1::coordinator_client::CoordinatorClient;
use v1::queues_client::QueuesClient;

use crate::client::ClientInner;
use crate::connector::BrokerChannel;
use crate::deadline::from_now;
use crate::{AdminError, ClusterMetadata};

/// The timeout of one attempt at one broker. The rest of the deadline is for attempts at other brokers.
pub(crate) const ATTEMPT_WAIT: Duration = Duration::from_secs(10);

/// The failure of one attempt at one broker.
struct AttemptError {
    error: AdminError,
    /// TLS has rejected the connection, and does so until somebody changes a certificate or a configuration.
    is_tls_rejection: bool,
}

/// Calls one broker after the other until one of them succeeds. Gives up after an error that is not retriable or that
/// `may_retry` rejects, once TLS has rejected the connections to all brokers, and at the deadline.
pub(crate) async fn call_any_broker<T, F, Fut>(
    client: &ClientInner,
    what: &str,
    deadline: Instant,
    send: F,
    may_retry: impl Fn(&AdminError) -> bool,
) -> Result<T, AdminError>
where
    F: Fn(BrokerChannel) -> Fut,
    Fut: Future<Output = Result<Response<T>, Status>>,
{
    call_any_broker_with(client, what, deadline, || attempt_deadline(deadline), send, may_retry).await
}

/// Returns the deadline of an attempt that begins now.
fn attempt_deadline(deadline: Instant) -> Instant {
    deadline.min(Instant::now() + ATTEMPT_WAIT)
}

/// Returns a random position in [`callable_brokers`], if possible that of a broker which leads a partition. A broker
/// that is slow or has a broken link stays unfenced, but loses its partitions. A call to it could wait for its timeout.
fn first_choice(client: &ClientInner) -> usize {
    let image = client.image();
    let brokers = callable_brokers(client);
    let random = client.env.entropy.next_u64() as usize % brokers.len().max(1);
    let leaders = || image.topics().flat_map(|topic| &topic.partitions).filter_map(|partition| partition.leader);
    (random..brokers.len()).chain(0..random).find(|at| leaders().any(|id| id == brokers[*at])).unwrap_or(random)
}

/// Does the same as [`call_any_broker`]. Each attempt lasts until the result of `attempt_deadline`.
pub(crate) async fn call_any_broker_with<T, Fut: Future<Output = Result<Response<T>, Status>>>(
    client: &ClientInner,
    what: &str,
    deadline: Instant,
    attempt_deadline: impl Fn() -> Instant,
    send: impl Fn(BrokerChannel) -> Fut,
    may_retry: impl Fn(&AdminError) -> bool,
) -> Result<T, AdminError> {
    let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));
    let mut next_broker = first_choice(client);
    let mut last = AdminError::new(what, ErrorCode::Unavailable, "no broker is known");
    last.outcome = Outcome::NotApplied;
    let began = Instant::now();
    // Counts the latest consecutive attempts that failed in the TLS handshake.
    let mut tls_rejections = 0;
    loop {
        let brokers = callable_brokers(client);
        if !brokers.is_empty() {
            let broker = brokers[next_broker % brokers.len()];
            next_broker = next_broker.wrapping_add(1);
            if let Some(channel) = client.channel(broker) {
                let AttemptError { error, is_tls_rejection } =
                    match try_broker(client, what, broker, attempt_deadline(), send(channel)).await {
                        Ok(response) => return Ok(response),
                        Err(failed) => failed,
                    };
                if !error.code.is_retriable() || !may_retry(&error) {
                    return Err(error);
                }
                // A broker's rejection says more than a failed connection to another broker. So a failed connection
                // does not replace it as the error to return.
                if error.code != ErrorCode::Unavailable || last.code == ErrorCode::Unavailable {
                    last = error;
                }
                // Each broker has a certificate of its own, so the others are tried as well.
                tls_rejections = if is_tls_rejection { tls_rejections + 1 } else { 0 };
                if tls_rejections >= brokers.len() {
                    return Err(last);
                }
            }
        }
        let pause = backoff.next(&*client.env.entropy);
        if Instant::now() + pause >= deadline {
            return Err(last);
        }
        client.rejection_log.record(began, &last);
        sleep(pause).await;
    }
}

/// Calls every broker that is alive. Only for requests that change nothing.
pub(crate) async fn call_all_brokers<T, F, Fut>(
    client: &ClientInner,
    what: &str,
    send: F,
) -> Result<Vec<(BrokerId, T)>, AdminError>
where
    F: Fn(BrokerChannel) -> Fut,
    Fut: Future<Output = Result<Response<T>, Status>>,
{
    let deadline = from_now(client.request_timeout);
    // Leaves out a broker that dies meanwhile: its groups and transactions move to other brokers.
    let one = |broker| {
        let while_alive = move || callable_brokers(client).contains(&broker).then_some(broker);
        let send = &send;
        async move {
            let response = call_target(client, what, deadline, while_alive, send).await?;
            Ok::<_, AdminError>(response.map(|response| (broker, response)))
        }
    };
    let responses = futures::future::try_join_all(callable_brokers(client).into_iter().map(one)).await;
    let responses = responses.map_err(AdminError::without_effect)?;
    Ok(responses.into_iter().flatten().collect())
}

/// Does the same as [`call_all_brokers`] for the coordinators that the internal `topic` has. Fails if one of its
/// partitions stays without a leader, because the responses would be incomplete. A client that may not see the topic
/// can't tell.
pub(crate) async fn call_all_coordinators<T, F, Fut>(
    client: &ClientInner,
    what: &str,
    topic: &str,
    send: F,
) -> Result<Vec<(BrokerId, T)>, AdminError>
where
    F: Fn(BrokerChannel) -> Fut,
    Fut: Future<Output = Result<Response<T>, Status>>,
{
    let deadline = from_now(client.request_timeout);
    let leaders = |image: &ClusterMetadata| -> Vec<Option<BrokerId>> {
        image.topic(topic).iter().flat_map(|topic| &topic.partitions).map(|partition| partition.leader).collect()
    };
    while Instant::now() < deadline {
        let have_leaders = client.image_when(|image| !leaders(image).contains(&None));
        let Ok(before) = timeout_at(deadline, have_leaders).await else { break };
        let responses = call_all_brokers(client, what, &send).await?;
        // A new coordinator may have responded before it took over.
        if leaders(&before) == leaders(&client.image()) {
            return Ok(responses);
        }
    }
    let why = format!("a partition of {topic} has no stable leader, so the list would be incomplete");
    Err(AdminError::new(what, ErrorCode::CoordinatorNotAvailable, why).without_effect())
}

/// Calls the leader of a partition, and the next leader if leadership moves. Only for requests that can be repeated
/// without harm.
pub(crate) async fn call_leader<T, F, Fut>(
    client: &ClientInner,
    what: &str,
    topic: &str,
    partition: PartitionId,
    send: F,
) -> Result<T, AdminError>
where
    F: Fn(BrokerChannel) -> Fut,
    Fut: Future<Output = Result<Response<T>, Status>>,
{
    let deadline = from_now(client.request_timeout);
    let has_leader =
        client.image_when(|image| image.topic(topic).and_then(|t| t.partition(partition)?.leader).is_some());
    let no_leader = || AdminError::new(what, ErrorCode::LeaderNotAvailable, "the partition has no leader now");
    timeout_at(deadline, has_leader).await.map_err(|_| no_leader())?;
    let leader = || client.image().topic(topic)?.partition(partition)?.leader;
    call_target(client, what, deadline, leader, &send).await?.ok_or_else(no_leader)
}

/// Calls the broker that `target` returns, and retries while that may help. `target` is evaluated before each attempt.
/// Returns `None` once there is no target, or its address is not known.
async fn call_target<T, F, Fut>(
    client: &ClientInner,
    what: &str,
    deadline: Instant,
    target: impl Fn() -> Option<BrokerId>,
    send: &F,
) -> Result<Option<T>, AdminError>
where
    F: Fn(BrokerChannel) -> Fut,
    Fut: Future<Output = Result<Response<T>, Status>>,
{
    let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));
    let began = Instant::now();
    loop {
        let Some(broker) = target() else { return Ok(None) };
        let Some(channel) = client.channel(broker) else { return Ok(None) };
        let AttemptError { error, is_tls_rejection } =
            match try_broker(client, what, broker, attempt_deadline(deadline), send(channel)).await {
                Ok(response) => return Ok(Some(response)),
                Err(failed) => failed,
            };
        let pause = backoff.next(&*client.env.entropy);
        if is_tls_rejection || !error.is_retriable() || Instant::now() + pause >= deadline {
            return Err(error);
        }
        client.rejection_log.record(began, &error);
        sleep(pause).await;
    }
}

/// Makes one attempt at one broker, for [`ATTEMPT_WAIT`] at most.
pub(crate) async fn call_broker_once<T>(
    client: &ClientInner,
    what: &str,
    broker: BrokerId,
    deadline: Instant,
    request: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, AdminError> {
    try_broker(client, what, broker, attempt_deadline(deadline), request).await.map_err(|failed| failed.error)
}

/// Makes one attempt until `deadline`. The error also tells whether TLS has rejected the connection.
async fn try_broker<T>(
    client: &ClientInner,
    what: &str,
    broker: BrokerId,
    deadline: Instant,
    request: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, AttemptError> {
    match timeout_at(deadline, request).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => {
            Err(explain_connection_error(client, broker, AdminError::from_status(what, &status), &status))
        }
        Err(_) => {
            let message = format!("broker {broker} did not respond in time");
            let error = AdminError::new(what, ErrorCode::RequestTimedOut, message);
            Err(AttemptError { error, is_tls_rejection: false })
        }
    }
}

pub(crate) fn coordinator_client(channel: BrokerChannel) -> CoordinatorClient<BrokerChannel> {
    CoordinatorClient::new(channel).max_decoding_message_size(MESSAGE_SIZE_MAX)
}

pub(crate) fn queues_client(channel: BrokerChannel) -> QueuesClient<BrokerChannel> {
    QueuesClient::new(channel).max_decoding_message_size(MESSAGE_SIZE_MAX)
}

/// Returns the brokers that may respond: the unfenced ones, or all of them if every broker is fenced.
pub(crate) fn callable_brokers(client: &ClientInner) -> Vec<BrokerId> {
    let image = client.image();
    let alive: Vec<_> = image.brokers().filter(|broker| !broker.fenced).map(|broker| broker.id).collect();
    if alive.is_empty() { image.brokers().map(|broker| broker.id).collect() } else { alive }
}

/// Improves the error of a call for which no connection was made: the message names the broker's address. Such a call
/// was never sent, so it has changed nothing.
fn explain_connection_error(
    client: &ClientInner,
    broker: BrokerId,
    mut error: AdminError,
    status: &Status,
) -> AttemptError {
    let mut is_tls_rejection = false;
    let mut source = std::error::Error::source(status);
    while let Some(cause) = source {
        source = cause.source();
        let Some(io) = cause.downcast_ref::<io::Error>() else { continue };
        if TlsRejection::find(io).is_some() {
            // The error's message already describes the TLS failure, and names the broker's address.
            error.outcome = Outcome::NotApplied;
            is_tls_rejection = true;
            continue;
        }
        let advice = match io.kind() {
            io::ErrorKind::ConnectionRefused => "",
            // `highwater_env` reports a host name that can't be resolved as `NotFound`.
            io::ErrorKind::NotFound => "; it is the address that the broker advertises (broker.advertised)",
            _ => continue,
        };
        error.outcome = Outcome::NotApplied;
        if let Some(known) = client.image().broker(broker) {
            error.message = format!("broker {broker} can't be reached at {}: {io}{advice}", known.address);
        }
    }
    AttemptError { error, is_tls_rejection }
}
