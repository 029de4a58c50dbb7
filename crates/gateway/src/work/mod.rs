//! The call `Work`: each stream is a worker of a queue, with one task.
//!
//! Invariants:
//! - No record is locked without credit, and no lock is renewed unless the client asks for it. A client that states no
//!   credit gets one after each decision.
//! - Only a `WorkLeave` gives the client's records back. After any other end the client may still work on them, so an
//!   ordered queue must keep their locks (Q3). A half-close does not count, because the gRPC library reports a
//!   cancelled call in the same way.

mod deliveries;

use std::sync::Arc;
use std::time::Duration;

use highwater_client::{QueueConfig, QueueDelivery, QueueWorker};
use highwater_proto::{error_from_status, v1};
use highwater_security::QuotaKey;
use tokio::sync::mpsc::Permit;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::{Status, Streaming};
use v1::work_request::Request;

use crate::caller::Caller;
use crate::error::{IntoError as _, ending, invalid, status, unexpected_credit};
use crate::responses::{HEARTBEAT_INTERVAL, Responses};
use crate::service::first_request;
use crate::stalls::StallReporter;
use crate::state::GatewayState;
use crate::work::deliveries::Deliveries;
use crate::{delivery_ids, read};

/// The longest time between two checks of a silent client's permissions and quota.
const ATTEND_WAIT: Duration = Duration::from_millis(200);
/// The most records that may be locked and not sent yet, for a client with a quota. Locked records are sent even if the
/// quota is used up, because they would lose a delivery if their locks expired. So this limits how far a client can
/// exceed its quota.
const UNSENT_WITH_QUOTA_MAX: u64 = 128;
/// After a failure, the stream waits this long for the worker to send its acknowledgements and leave its group.
const DISCONNECT_WAIT: Duration = Duration::from_secs(5);

/// The way in which a client has ended its requests.
enum LastRequest {
    Leave,
    HalfClose,
}

struct WorkStream<'a> {
    state: &'a GatewayState,
    caller: Caller,
    join: v1::WorkJoin,
    responses: &'a Responses<v1::WorkResponse>,
    deliveries: Deliveries,
    /// The client's credit that the worker was not given yet.
    credit: u64,
    /// The credit that the worker was given, and for which no record was sent yet.
    unsent: u64,
}

/// Runs a stream from its first request to its end.
pub(crate) async fn work(
    state: Arc<GatewayState>,
    caller: Caller,
    mut requests: Streaming<v1::WorkRequest>,
    responses: Responses<v1::WorkResponse>,
) {
    let joined = tokio::select! {
        biased;
        () = responses.client_gone() => return,
        joined = join(&state, &caller, &mut requests, &responses) => joined,
    };
    let (join, worker) = match joined {
        Ok(joined) => joined,
        Err(status) => return responses.end_with(Err(status)),
    };
    let memory = state.read_memory.share(caller.share_owner());
    let deliveries = Deliveries::new(state.limits.work_records_max, delivery_ids::base_of(worker.member_id()), memory);
    let credit = join.credit.unwrap_or(0);
    // The stream outlives the worker. Its deliveries would release their records if they were dropped first.
    let mut stream = WorkStream { state: &state, caller, join, responses: &responses, deliveries, credit, unsent: 0 };
    let last = match stream.serve(&worker, &mut requests).await {
        Ok(last) => last,
        Err(error) => {
            responses.end(Err(error));
            // If this takes too long, the worker ends in the background.
            let _ = timeout(DISCONNECT_WAIT, worker.disconnect()).await;
            return;
        }
    };
    let finish = async {
        let end_worker = async {
            match last {
                LastRequest::Leave => {
                    stream.deliveries.refund_all();
                    worker.close().await;
                }
                LastRequest::HalfClose => worker.disconnect().await,
            }
        };
        tokio::select! {
            biased;
            () = end_worker => {}
            never = send_heartbeats(&responses) => never,
        }
        stream.send_last_results().await;
    };
    responses.end(state.ending.run_until_cancelled(finish).await.ok_or_else(ending));
}

async fn join(
    state: &GatewayState,
    caller: &Caller,
    requests: &mut Streaming<v1::WorkRequest>,
    responses: &Responses<v1::WorkResponse>,
) -> Result<(v1::WorkJoin, QueueWorker), Status> {
    let Some(Request::Join(join)) = first_request(requests).await?.and_then(|first| first.request) else {
        return Err(status(invalid("the first request of a work stream must be a join")));
    };
    caller.check_member(&join.group_id, join.topics.iter().map(String::as_str)).map_err(status)?;
    let (slot, client) = state.admit_reader(caller).await.map_err(status)?;
    responses.hold(slot);
    let config = QueueConfig::new(&join.group_id, &join.topics)
        .prefetch(state.limits.work_records_max)
        .prefetch_bytes(state.limits.prefetch_bytes)
        .decompressed_bytes_max(read::consumer_config(&state.limits).decompressed_bytes_max)
        .credit(Some(0))
        .client_id(join.client_id.clone());
    let worker = client.queue_worker(config);
    Ok((join, worker.map_err(|error| status(invalid(error.to_string())))?))
}

impl WorkStream<'_> {
    /// Handles requests and sends responses, until the client ends its requests or the stream fails.
    async fn serve(
        &mut self,
        worker: &QueueWorker,
        requests: &mut Streaming<v1::WorkRequest>,
    ) -> Result<LastRequest, v1::Error> {
        let state = self.state;
        let responses = self.responses;
        let mut attend_at = Instant::now() + ATTEND_WAIT;
        let mut heartbeat_at = Instant::now() + HEARTBEAT_INTERVAL;
        let mut reporter = StallReporter::default();
        let mut stalls = None;
        loop {
            self.pass_on_credit(worker);
            let has_output = self.deliveries.has_results() || stalls.is_some() || heartbeat_at <= Instant::now();
            let may_read = self.deliveries.has_room_for_results();
            tokio::select! {
                biased;
                () = state.ending.cancelled() => return Err(ending()),
                () = sleep_until(attend_at) => {
                    attend_at = Instant::now() + ATTEND_WAIT;
                    self.check_permissions()?;
                    self.deliveries.drop_expired();
                    if self.join.report_stalls {
                        stalls = reporter.next_report(worker.stalled(), worker.assignment_error()).or(stalls.take());
                    }
                }
                () = self.deliveries.wait_for_results() => {}
                // Requests come first, so that those of a client that has just gone are still carried out.
                request = requests.message(), if may_read => {
                    let Some(request) = request.map_err(|status| error_from_status(&status))? else {
                        return Ok(LastRequest::HalfClose);
                    };
                    if let Some(last) = self.handle(request)? {
                        return Ok(last);
                    }
                }
                () = responses.client_gone() => return Err(ending()),
                output = wait_for_output(responses, worker, has_output) => {
                    let (room, first) = output?;
                    heartbeat_at = Instant::now() + HEARTBEAT_INTERVAL;
                    room.send(v1::WorkResponse { stalls: stalls.take(), ..self.next_response(worker, first)? });
                }
            }
        }
    }

    /// Fails if the client may no longer be a member of its group, or may not read one of the topics.
    fn check_permissions(&self) -> Result<(), v1::Error> {
        self.caller.check_member(&self.join.group_id, self.join.topics.iter().map(String::as_str))
    }

    /// Lets the worker lock more records, unless the client has used up its quota.
    fn pass_on_credit(&mut self, worker: &QueueWorker) {
        if self.join.credit.is_none() {
            self.credit = u64::from(self.unsent == 0 && !self.deliveries.awaits_decision());
        }
        if self.credit == 0 {
            return;
        }
        let has_quota = self.caller.has_quota(QuotaKey::ConsumerByteRate);
        let unsent_max = if has_quota { UNSENT_WITH_QUOTA_MAX } else { self.state.limits.work_records_max as u64 };
        let records = self.credit.min(unsent_max.saturating_sub(self.unsent));
        if records > 0 && self.caller.quota_wait(QuotaKey::ConsumerByteRate).is_zero() {
            self.credit -= records;
            self.unsent += records;
            worker.add_credit(records);
        }
    }

    fn handle(&mut self, request: v1::WorkRequest) -> Result<Option<LastRequest>, v1::Error> {
        match request.request {
            Some(Request::Credit(_)) if self.join.credit.is_none() => return Err(unexpected_credit()),
            Some(Request::Credit(credit)) => self.credit = self.credit.saturating_add(credit.records),
            Some(Request::Acknowledge(acknowledge)) => {
                self.check_permissions()?;
                self.deliveries.acknowledge(&acknowledge)?;
            }
            Some(Request::Leave(_)) => return Ok(Some(LastRequest::Leave)),
            Some(Request::Join(_)) => return Err(invalid("this stream has already joined; open another one")),
            None => return Err(invalid("the request is empty, or comes from a newer version of the API")),
        }
        Ok(None)
    }

    /// Returns a response with `first`, with the records that wait behind it, and with the known results.
    fn next_response(
        &mut self,
        worker: &QueueWorker,
        mut first: Option<QueueDelivery>,
    ) -> Result<v1::WorkResponse, v1::Error> {
        self.check_permissions()?;
        let bytes_max = self.state.limits.response_bytes;
        let mut response =
            v1::WorkResponse { deliveries: Vec::new(), results: self.deliveries.take_results(bytes_max), stalls: None };
        let mut bytes = 0;
        // If the worker has failed, the next `recv` reports that.
        while bytes < bytes_max
            && let Some(delivery) = first.take().or_else(|| worker.try_recv().ok().flatten())
        {
            let delivery = self.deliveries.add(delivery);
            bytes += prost::Message::encoded_len(&delivery);
            response.deliveries.push(delivery);
        }
        self.unsent = self.unsent.saturating_sub(response.deliveries.len() as u64);
        self.caller.charge(QuotaKey::ConsumerByteRate, &response);
        Ok(response)
    }

    /// Sends the remaining results. The worker has ended, so all of them are known.
    async fn send_last_results(&mut self) {
        self.deliveries.wait_for_all_results().await;
        while self.deliveries.has_results() {
            let results = self.deliveries.take_results(self.state.limits.response_bytes);
            if self.responses.send(v1::WorkResponse { results, ..Default::default() }).await.is_err() {
                return;
            }
        }
    }
}

/// Keeps a client from taking the wait for a partition's leader for a frozen broker.
async fn send_heartbeats(responses: &Responses<v1::WorkResponse>) -> ! {
    loop {
        sleep(HEARTBEAT_INTERVAL).await;
        if let Some(room) = responses.try_reserve() {
            room.send(v1::WorkResponse::default());
        }
    }
}

/// Waits until a response can be sent. Unless `has_output`, also waits for a record. Dropping
/// the future loses no record.
async fn wait_for_output<'a>(
    responses: &'a Responses<v1::WorkResponse>,
    worker: &QueueWorker,
    has_output: bool,
) -> Result<(Permit<'a, v1::WorkResponse>, Option<QueueDelivery>), v1::Error> {
    // A client that is gone does not get the error.
    let room = responses.reserve().await.map_err(|_| ending())?;
    if has_output {
        return Ok((room, None));
    }
    Ok((room, Some(worker.recv().await.map_err(|error| error.into_error())?)))
}
