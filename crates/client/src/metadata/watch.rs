//! Keeps the metadata image up to date with one WatchMetadata stream, to any broker that responds.
//!
//! Invariant: the image outlives the stream. When a stream ends or its broker is silent, another broker continues the
//! image. That broker may lag behind: the image ignores its updates until they are newer.

use highwater_types::HostPort;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

use highwater_env::{Env, RejectionWatch, TlsRejection};
use highwater_proto::{MESSAGE_SIZE_MAX, error_from_status, v1};
use highwater_types::{ErrorCode, innermost_cause};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tonic::{Status, Streaming};
use v1::metadata_client::MetadataClient;

use crate::ConnectError;
use crate::connector::Connector;
use crate::metadata::ClusterMetadata;

/// A stream is kept for at least this long, even if its metadata seems to be stale.
const STREAM_AGE_MIN: Duration = Duration::from_secs(1);
/// The time for which a broker may be silent until its first update is complete.
const SILENCE_MAX: Duration = Duration::from_secs(3);
const RETRY_WAIT: Duration = Duration::from_millis(50);
const RETRY_WAIT_MAX: Duration = Duration::from_secs(1);

/// Follows the cluster's metadata until the task is aborted.
///
/// - `image` gets every update.
/// - `unreachable` says which addresses were tried, while no broker can be reached.
/// - `rejected` gets the error if a broker rejects the client's credentials, or if the TLS handshake fails with
///   all brokers.
/// - `failures` keeps the last error of each address.
/// - `stale` fires when requests keep failing because of what the metadata says. The broker that sends it may be cut
///   off from the controllers, so the stream moves to another broker.
pub(crate) async fn follow_metadata(
    connector: Connector,
    bootstrap: Vec<HostPort>,
    image: watch::Sender<Arc<ClusterMetadata>>,
    unreachable: watch::Sender<Option<String>>,
    rejected: watch::Sender<Option<ConnectError>>,
    failures: Arc<Mutex<Vec<(HostPort, String)>>>,
    stale: Arc<Notify>,
) {
    let mut next_address = connector.env.entropy.below(bootstrap.len() as u64) as usize;
    let mut failed_in_a_row = 0u32;
    // The errors of the latest consecutive attempts that failed in the TLS handshake.
    let mut tls_rejections: Vec<String> = Vec::new();
    let mut suspected = None;
    loop {
        let addresses = candidate_addresses(&bootstrap, &image.borrow());
        let address = addresses[next_address % addresses.len()].clone();
        next_address = next_address.wrapping_add(1);
        let opened = tokio::select! {
            biased;
            opened = open_stream(&connector, &address) => opened,
            never = follow_suspected(&mut suspected, &image) => match never {},
        };
        match opened {
            Ok((first, mut stream)) => {
                suspected = None;
                apply_update(&image, &first);
                failed_in_a_row = 0;
                tls_rejections.clear();
                unreachable.send_if_modified(|unreachable| unreachable.take().is_some());
                let opened = Instant::now();
                let is_stale = async {
                    loop {
                        stale.notified().await;
                        if opened.elapsed() >= STREAM_AGE_MIN {
                            break;
                        }
                    }
                };
                tokio::select! {
                    biased;
                    result = stream.follow(&image) => if let Err(status) = result {
                        tracing::debug!(%address, %status, "the metadata stream failed; trying another broker");
                    },
                    () = is_stale => suspected = Some(stream),
                }
            }
            Err((status, tls_rejection)) => {
                tracing::debug!(%address, %status, "could not get metadata from this broker");
                let error = error_from_status(&status);
                if error.error_code() == ErrorCode::AuthenticationFailed {
                    rejected.send_replace(Some(ConnectError::Rejected { message: error.message }));
                }
                let reason = tls_rejection.as_ref().map_or_else(|| describe_status(&status), ToString::to_string);
                if let Some(rejection) = rejection_by_all(&mut tls_rejections, tls_rejection, addresses.len()) {
                    rejected.send_replace(Some(rejection));
                }
                let mut failures = failures.lock();
                failures.retain(|(known, _)| *known != address);
                failures.push((address, reason));
                failed_in_a_row += 1;
                if failed_in_a_row as usize >= addresses.len() {
                    let is_first = |unreachable: &mut Option<String>| {
                        let is_first = unreachable.is_none();
                        unreachable.get_or_insert_with(|| describe_failures(&addresses, &failures));
                        is_first
                    };
                    unreachable.send_if_modified(is_first);
                }
            }
        }
        // All addresses are tried once without a pause. The pause then doubles with each further round.
        let round = failed_in_a_row / addresses.len().max(1) as u32;
        let pause = if round == 0 { Duration::ZERO } else { RETRY_WAIT * 2u32.saturating_pow(round - 1).min(64) };
        sleep(pause.min(RETRY_WAIT_MAX).max(Duration::from_millis(1))).await;
    }
}

/// A WatchMetadata stream.
struct UpdateStream {
    messages: Streaming<v1::MetadataUpdate>,
    /// The messages of an update that is not complete yet.
    partial: Option<v1::MetadataUpdate>,
}

impl UpdateStream {
    /// Adds a message to its update. Returns the update if it is complete.
    fn assemble(&mut self, message: v1::MetadataUpdate) -> Option<v1::MetadataUpdate> {
        match &mut self.partial {
            Some(partial) => partial.append(message),
            None => self.partial = Some(message),
        }
        self.partial.take_if(|update| !update.has_more)
    }

    /// Applies the updates to `image` until the stream ends. Cancel safe.
    async fn follow(&mut self, image: &watch::Sender<Arc<ClusterMetadata>>) -> Result<(), Status> {
        while let Some(message) = self.messages.message().await? {
            self.assemble(message).inspect(|update| apply_update(image, update));
        }
        Ok(())
    }
}

/// Goes on with a stream that seems stale, while another one is opened. It may be about to name the new leaders, and
/// the first update of the other one takes long in a large cluster.
async fn follow_suspected(stream: &mut Option<UpdateStream>, image: &watch::Sender<Arc<ClusterMetadata>>) -> ! {
    if let Some(open) = stream {
        let _ = open.follow(image).await;
        *stream = None;
    }
    std::future::pending().await
}

/// Adds the rejection of the last attempt to those before it. Returns an error once TLS has rejected the connections to
/// all `addresses`, one after the other. Each broker has a certificate of its own, so one rejection says nothing about
/// the others.
fn rejection_by_all(earlier: &mut Vec<String>, last: Option<TlsRejection>, addresses: usize) -> Option<ConnectError> {
    match last {
        Some(TlsRejection(reason)) => earlier.push(reason),
        None => earlier.clear(),
    }
    let is_by_all = !earlier.is_empty() && earlier.len() >= addresses;
    is_by_all.then(|| ConnectError::Tls { reason: std::mem::take(earlier).join("; ") })
}

/// Lists the addresses, each with the reason why it failed.
pub(crate) fn describe_failures(addresses: &[HostPort], failures: &[(HostPort, String)]) -> String {
    let one = |address: &HostPort| match failures.iter().find(|(failed, _)| failed == address) {
        Some((_, reason)) => format!("{address} ({reason})"),
        None => format!("{address} (no response)"),
    };
    addresses.iter().map(one).collect::<Vec<_>>().join(", ")
}

/// Returns the bootstrap addresses and those of all unfenced brokers, each once.
fn candidate_addresses(bootstrap: &[HostPort], image: &ClusterMetadata) -> Vec<HostPort> {
    let known = image.brokers().filter(|broker| !broker.fenced).map(|broker| &broker.address);
    let mut all = bootstrap.to_vec();
    all.extend(known.filter(|address| !bootstrap.contains(address)).cloned());
    all
}

/// A metadata stream, with its first update.
type OpenedStream = (v1::MetadataUpdate, UpdateStream);

/// Opens a metadata stream to one broker, and waits for the first update. Fails with the status of the call and, if TLS
/// is the cause, with its rejection.
async fn open_stream(
    connector: &Connector,
    address: &HostPort,
) -> Result<OpenedStream, (Status, Option<TlsRejection>)> {
    let net = RejectionWatch::new(Arc::clone(&connector.env.net));
    let env = Env { net: Arc::new(net.clone()), ..connector.env.clone() };
    let connector = Connector { env, ..connector.clone() };
    // The stream has a connection of its own. A connection that is stuck with data must not hold up the news of a new
    // leader.
    let channel = connector.channel(address).tracking();
    let opening = async {
        let mut client = MetadataClient::new(channel.clone()).max_decoding_message_size(MESSAGE_SIZE_MAX);
        let messages = client.watch_metadata(v1::WatchMetadataRequest::default()).await?.into_inner();
        let mut stream = UpdateStream { messages, partial: None };
        loop {
            let message = stream.messages.message().await?;
            let message = message.ok_or_else(|| Status::unavailable("the broker has no metadata yet"))?;
            if let Some(first) = stream.assemble(message) {
                return Ok((first, stream));
            }
        }
    };
    let deadline = || channel.last_arrival() + SILENCE_MAX;
    let silence = async {
        while Instant::now() < deadline() {
            sleep_until(deadline()).await;
        }
        Status::deadline_exceeded(format!("no response within {SILENCE_MAX:?}"))
    };
    let opened = tokio::select! {
        biased;
        opened = opening => opened,
        status = silence => Err(status),
    };
    opened.map_err(|status| (status, net.rejection().cloned()))
}

fn apply_update(image: &watch::Sender<Arc<ClusterMetadata>>, update: &v1::MetadataUpdate) {
    image.send_if_modified(|image| match image.with_update(update) {
        Some(next) => {
            *image = Arc::new(next);
            true
        }
        None => false,
    });
}

/// Returns the reason why a broker did not respond.
fn describe_status(status: &Status) -> String {
    let text = std::error::Error::source(status).map_or_else(|| status.message().to_owned(), innermost_cause);
    match status.code() {
        tonic::Code::Unimplemented => "this is not a Highwater broker".to_owned(),
        code if text.is_empty() => code.to_string(),
        _ => text,
    }
}
