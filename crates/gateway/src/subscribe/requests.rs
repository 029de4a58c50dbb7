//! The requests of a subscribed stream.

use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

use highwater_client::{GroupConfig, OffsetReset, Subscription};
use highwater_proto::{error_from_status, v1};
use tokio::sync::{Notify, mpsc};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};
use v1::subscribe_request::Request;
use v1::subscribe_response::Response;

use crate::caller::Caller;
use crate::error::{invalid, status};
use crate::responses::Responses;
use crate::service::first_request;
use crate::state::GatewayState;
use crate::subscribe::hand_out::ATTEND_WAIT;
use crate::subscribe::session::SubscriberSession;
use crate::subscribe::{AssignmentListener, SubscribedStream, hand_out};
use crate::{delivery_ids, read, wire};

/// The default of Kafka's `max.poll.interval.ms`.
const PROCESSING_TIMEOUT_DEFAULT: Duration = Duration::from_secs(300);
/// The group's coordinator waits this much longer for a poll than a client may take to release partitions. Then it
/// removes the member.
const POLL_SLACK: Duration = Duration::from_secs(30);
/// Commits of one stream that may wait for their turn. Above this, no more requests are read from it.
const COMMITS_MAX: usize = 64;
/// Results of commits that may wait behind deliveries, while the client is busy. Above this, further commits wait.
const RESULTS_MAX: usize = 4096;

/// Runs a stream from its first request to its end.
pub(crate) async fn subscribe(
    state: Arc<GatewayState>,
    caller: Caller,
    mut requests: Streaming<v1::SubscribeRequest>,
    responses: Responses<v1::SubscribeResponse>,
) {
    let joined = tokio::select! {
        biased;
        () = responses.client_gone() => return,
        joined = join(&state, caller, &mut requests, &responses) => joined,
    };
    let (stream, consumer) = match joined {
        Ok(joined) => joined,
        Err(status) => return responses.end_with(Err(status)),
    };
    tokio::join!(hand_out::hand_out(state, Arc::clone(&stream), consumer), read_requests(stream, requests));
}

async fn join(
    state: &GatewayState,
    caller: Caller,
    requests: &mut Streaming<v1::SubscribeRequest>,
    responses: &Responses<v1::SubscribeResponse>,
) -> Result<(Arc<SubscribedStream>, highwater_client::GroupConsumer), Status> {
    let Some(Request::Join(join)) = first_request(requests).await?.and_then(|first| first.request) else {
        return Err(status(invalid("the first request of a subscribed stream must be a join")));
    };
    caller.check_member(&join.group_id, join.topics.iter().map(String::as_str)).map_err(status)?;
    responses.hold(state.admit_stream(&caller).map_err(status)?);
    let client = state.client_for(&caller).await.map_err(status)?;
    let (config, subscription) = member_config(&join, state).map_err(status)?;
    let mut consumer = client.group_consumer(config).map_err(|error| status(invalid(error.to_string())))?;
    let member_id = consumer.group_metadata().member_id;
    let stream = Arc::new(SubscribedStream {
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
        resume_token: member_id.into(),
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
    let former_member = str::from_utf8(&join.resume_token);
    let former_member = former_member.map_err(|_| invalid("resume_token is not one that Subscribe has returned"))?;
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

/// A request that waits for the commits before it. A release that overtook them would let the partition move without
/// their offsets.
enum OrderedRequest {
    Commit(v1::SubscribeCommit),
    Release(v1::SubscribeRelease),
}

/// Reads requests until the client sends no more. Then waits for the commits that it has asked for, and lets the
/// member leave.
async fn read_requests(stream: Arc<SubscribedStream>, mut requests: Streaming<v1::SubscribeRequest>) {
    let (commits, to_commit) = mpsc::channel(COMMITS_MAX);
    let (results, mut to_send) = mpsc::channel(RESULTS_MAX);
    let committing = async {
        commit_in_order(&stream, to_commit, results).await;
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
        // Dropping this sender at the end lets the committing task end too.
        let commits = commits;
        loop {
            let request = tokio::select! {
                biased;
                () = stream.closing.cancelled() => return,
                request = requests.message() => request,
            };
            let request = match request {
                Ok(Some(request)) => request,
                Ok(None) => return,
                // If the connection broke, nobody receives this error. If a request could not be decoded, the client
                // does.
                Err(status) => return stream.fail(error_from_status(&status)),
            };
            if let Err(error) = handle(&stream, request, &commits).await {
                stream.fail(error);
                return;
            }
        }
    };
    tokio::join!(taking, committing, responding);
}

async fn handle(
    stream: &SubscribedStream,
    request: v1::SubscribeRequest,
    commits: &mpsc::Sender<OrderedRequest>,
) -> Result<(), v1::Error> {
    *stream.waited.lock() = Duration::ZERO;
    match request.request {
        Some(Request::Credit(credit)) => {
            stream.lock().grant(credit.records)?;
            stream.client_progress.notify_one();
        }
        // Sending can't fail, because the receiver lives as long as this task.
        Some(Request::Commit(commit)) => _ = commits.send(OrderedRequest::Commit(commit)).await,
        Some(Request::Release(release)) => _ = commits.send(OrderedRequest::Release(release)).await,
        Some(Request::Join(_)) => return Err(invalid("this stream has already joined; open another one")),
        None => return Err(invalid("the request is empty, or comes from a newer version of the API")),
    }
    Ok(())
}

async fn commit_in_order(
    stream: &SubscribedStream,
    mut commits: mpsc::Receiver<OrderedRequest>,
    results: mpsc::Sender<v1::SubscribeCommitResult>,
) {
    loop {
        let Ok(request) = timeout(ATTEND_WAIT, commits.recv()).await else {
            if stream.lock().has_due_offsets() {
                stream.closing.run_until_cancelled(stream.commit_due_offsets()).await;
            }
            continue;
        };
        let Some(request) = request else { return };
        match request {
            OrderedRequest::Commit(request) => {
                let error = commit(stream, &request).await.err();
                // The receiver lives as long as this sender.
                let _ = results.send(v1::SubscribeCommitResult { commit_id: request.commit_id, error }).await;
            }
            OrderedRequest::Release(release) => match stream.lock().release(release.change_id) {
                Ok(()) => stream.client_progress.notify_one(),
                Err(error) => stream.fail(error),
            },
        }
    }
}

/// Carries out a commit. It also covers the offsets of a failed commit before it.
async fn commit(stream: &SubscribedStream, request: &v1::SubscribeCommit) -> Result<(), v1::Error> {
    let _committing = stream.committing.lock().await;
    stream.check_permissions(request.offsets.iter().map(|offset| offset.topic.as_str()))?;
    let image = stream.client.metadata();
    let commit = stream.lock().begin_commit(request, |name| image.topic(name).map(|topic| topic.id))?;
    stream.client_progress.notify_one();
    stream.commit(&commit.offsets).await?;
    commit.shortfall.map_or(Ok(()), Err)
}
