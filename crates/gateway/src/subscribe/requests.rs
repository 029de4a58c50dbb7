//! The requests of a subscribed stream.

use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

use highwater_client::{GroupConfig, OffsetReset, Subscription};
use highwater_proto::{error_from_status, v1};
use highwater_security::QuotaKey;
use prost::Message as _;
use tokio::sync::{Notify, mpsc};
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};
use v1::subscribe_request::Request;
use v1::subscribe_response::Response;

use crate::caller::Caller;
use crate::error::{invalid, status};
use crate::request_budget::RequestShare;
use crate::responses::Responses;
use crate::server::REQUEST_BYTES_MAX;
use crate::service::first_request;
use crate::state::GatewayState;
use crate::subscribe::session::SubscriberSession;
use crate::subscribe::transactions::Transactions;
use crate::subscribe::{AssignmentListener, SubscribedStream, hand_out};
use crate::{delivery_ids, read, wire};

/// The default of Kafka's `max.poll.interval.ms`.
const PROCESSING_TIMEOUT_DEFAULT: Duration = Duration::from_secs(300);
/// The group's coordinator waits this much longer for a poll than a client may take to release partitions. Then it
/// removes the member.
const POLL_SLACK: Duration = Duration::from_secs(30);
/// A resume token has at most two member ids.
const RESUME_TOKEN_BYTES_MAX: usize = 128;
/// Results of commits that may wait behind deliveries, while the client is busy. Above this, further commits wait.
const RESULTS_MAX: usize = 4096;

/// Runs a stream from its first request to its end.
pub(crate) async fn subscribe(
    state: Arc<GatewayState>,
    caller: Caller,
    call: tonic::Request<Streaming<v1::SubscribeRequest>>,
    responses: Responses<v1::SubscribeResponse>,
) {
    let mut requests = Requests { share: RequestShare::new(call.extensions(), &caller), stream: call.into_inner() };
    let joined = tokio::select! {
        biased;
        () = responses.client_gone() => return,
        joined = join(&state, caller, &mut requests, &responses) => joined,
    };
    let (stream, consumer) = match joined {
        Ok(joined) => joined,
        Err(status) => return responses.end_with(Err(status)),
    };
    tokio::join!(
        hand_out::hand_out(Arc::clone(&state), Arc::clone(&stream), consumer),
        read_requests(&state, stream, requests)
    );
}

async fn join(
    state: &Arc<GatewayState>,
    caller: Caller,
    requests: &mut Requests,
    responses: &Responses<v1::SubscribeResponse>,
) -> Result<(Arc<SubscribedStream>, highwater_client::GroupConsumer), Status> {
    let first = first_request(&mut requests.stream).await?.unwrap_or_default();
    requests.check_size(state, &first).map_err(status)?;
    let Some(Request::Join(join)) = first.request else {
        return Err(status(invalid("the first request of a subscribed stream must be a join")));
    };
    caller.check_member(&join.group_id, join.topics.iter().map(String::as_str)).map_err(status)?;
    let (slot, client) = state.admit_reader(&caller).await.map_err(status)?;
    responses.hold(slot);
    let (config, subscription) = member_config(&join, state).map_err(status)?;
    let mut consumer = client.group_consumer(config).map_err(|error| status(invalid(error.to_string())))?;
    let member_id = consumer.group_metadata().member_id;
    let (_, inherited) = parse_resume_token(&join.resume_token).map_err(status)?;
    let stream = Arc::new(SubscribedStream {
        transactions: Transactions::new(Arc::clone(state), caller.clone(), inherited, &member_id),
        commits: Default::default(),
        client,
        caller,
        group: join.group_id,
        session: Mutex::new(SubscriberSession::new(join.credit, delivery_ids::base_of(&member_id))),
        committer: consumer.committer(),
        committing: Default::default(),
        client_progress: Notify::new(),
        waited: Mutex::default(),
        closing: CancellationToken::new(),
        commits_done: Default::default(),
        failure: Mutex::new(None),
        responses: responses.clone(),
        member_id,
        processing_timeout: processing_timeout(join.processing_timeout_ms),
        reports_stalls: join.report_stalls,
    });
    consumer.subscribe_with(subscription, AssignmentListener(Arc::clone(&stream)));
    Ok((stream, consumer))
}

fn processing_timeout(ms: u32) -> Duration {
    if ms == 0 { PROCESSING_TIMEOUT_DEFAULT } else { Duration::from_millis(ms.into()) }
}

fn member_config(join: &v1::SubscribeJoin, state: &GatewayState) -> Result<(GroupConfig, Subscription), v1::Error> {
    if join.topics.is_empty() && join.topic_pattern.is_empty() {
        return Err(invalid("a join needs topics, or a pattern of topics"));
    }
    let offset_reset = match v1::OffsetReset::try_from(join.offset_reset) {
        Ok(v1::OffsetReset::Earliest) => OffsetReset::Earliest,
        Ok(v1::OffsetReset::Latest) => OffsetReset::Latest,
        Ok(v1::OffsetReset::Error) => OffsetReset::Error,
        Err(_) => return Err(invalid(format!("offset_reset can't be {}", join.offset_reset))),
    };
    let mut consumer = read::consumer_config(&state.limits);
    consumer.isolation = wire::parse_isolation(join.isolation_level)?;
    let (former_member, _) = parse_resume_token(&join.resume_token)?;
    let config = GroupConfig::new(&join.group_id)
        .instance_id(Some(join.instance_id.clone()).filter(|id| !id.is_empty()))
        .replaces_member(Some(former_member.to_owned()).filter(|id| !id.is_empty()))
        // The client says when to commit.
        .auto_commit(false)
        .offset_reset(offset_reset)
        .max_poll_interval(processing_timeout(join.processing_timeout_ms) + POLL_SLACK)
        .client_id(join.client_id.clone())
        .consumer(consumer);
    let mut subscription = Subscription::topics(join.topics.iter().cloned());
    if !join.topic_pattern.is_empty() {
        subscription = subscription.and_pattern(&join.topic_pattern);
    }
    Ok((config, subscription))
}

/// Returns the former member in a resume token, and the name of its transactions if it had any.
fn parse_resume_token(token: &[u8]) -> Result<(&str, Option<&str>), v1::Error> {
    let is_valid = |token: &&str| token.len() <= RESUME_TOKEN_BYTES_MAX && !token.contains('/');
    let token = str::from_utf8(token).ok().filter(is_valid);
    let token = token.ok_or_else(|| invalid("resume_token is not one that Subscribe has returned"))?;
    Ok(token.split_once(' ').map_or((token, None), |(member, name)| (member, Some(name))))
}

/// Reads requests until the client sends no more. Then waits for the commits that it has asked for, and lets the
/// member leave.
async fn read_requests(state: &GatewayState, stream: Arc<SubscribedStream>, mut requests: Requests) {
    let (results, mut to_send) = mpsc::channel(RESULTS_MAX);
    let committing = async {
        stream.commit_in_order(results).await;
        stream.commits_done.cancel();
        stream.closing.cancel();
    };
    let responding = async {
        while let Some(result) = to_send.recv().await {
            // The commits of a client that is gone are still carried out.
            let _ = stream.responses.send(stream.message(Some(Response::Commit(result)))).await;
        }
    };
    let taking = async {
        let taken = tokio::select! {
            biased;
            () = stream.closing.cancelled() => Ok(()),
            taken = take_requests(state, &stream, &mut requests) => taken,
        };
        // If the connection broke, nobody receives the error. If a request was invalid, the client does.
        taken.unwrap_or_else(|error| stream.fail(error));
        stream.close_commits();
    };
    tokio::join!(taking, committing, responding);
}

async fn take_requests(
    state: &GatewayState,
    stream: &SubscribedStream,
    requests: &mut Requests,
) -> Result<(), v1::Error> {
    while let Some(request) = requests.stream.message().await.map_err(|status| error_from_status(&status))? {
        *stream.waited.lock() = Duration::ZERO;
        requests.check_size(state, &request)?;
        match request.request {
            Some(Request::Credit(credit)) => stream.lock().grant(credit.records)?,
            Some(Request::Commit(commit)) => stream.queue_commit(&commit),
            Some(Request::Transaction(transaction)) => {
                let charge = state.requests.charge_transaction(&mut requests.share, &transaction)?;
                stream.caller.wait_and_charge(QuotaKey::ProducerByteRate, &transaction).await;
                stream.queue_transaction(transaction, charge)?;
            }
            Some(Request::Release(release)) => stream.lock().release(release.change_id)?,
            Some(Request::Join(_)) => return Err(invalid("this stream has already joined; open another one")),
            None => return Err(invalid("the request is empty, or comes from a newer version of the API")),
        }
        stream.client_progress.notify_one();
        stream.wait_for_commit_room().await;
    }
    Ok(())
}

/// The requests of a stream, with the memory that their decoder keeps.
struct Requests {
    stream: Streaming<v1::SubscribeRequest>,
    share: RequestShare,
}

impl Requests {
    /// Fails if a request that publishes nothing is too large. Charges for the decoder's buffer.
    fn check_size(&mut self, state: &GatewayState, request: &v1::SubscribeRequest) -> Result<(), v1::Error> {
        let bytes = match &request.request {
            Some(Request::Transaction(transaction)) => {
                transaction.commit.as_ref().map_or(0, |commit| commit.encoded_len())
            }
            _ => request.encoded_len(),
        };
        if bytes > REQUEST_BYTES_MAX {
            return Err(invalid(format!(
                "the request has {bytes} bytes besides records; the limit is {REQUEST_BYTES_MAX}"
            )));
        }
        state.requests.cover_decoder(&mut self.share)
    }
}
