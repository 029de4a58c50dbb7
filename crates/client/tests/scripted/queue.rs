//! Tests of the worker of a queue. Each test plays the leaders, request by request.

use std::sync::Arc;
use std::time::Duration;

use highwater_client::{Confirmation, ErrorCode, Outcome, QueueConfig, QueueDelivery, QueueWorker};
use highwater_proto::v1;

use crate::fake::queue::ShareCall;
use crate::fake::{Fake, error, soon, until};

/// Starts two brokers, and a worker on a topic whose partitions have these leaders.
async fn start(leaders: &[u32], prefetch: usize) -> (Arc<Fake>, QueueWorker) {
    let fake = Fake::start(2).await;
    fake.create_topic("t", leaders);
    let client = fake.builder().request_timeout(Duration::from_secs(60)).build().await.unwrap();
    (fake, client.queue_worker(QueueConfig::new("g", ["t"]).prefetch(prefetch)).unwrap())
}

/// Responds to the first fetch with the offsets from 0 on, and receives them.
async fn receive<const N: usize>(fake: &Fake, worker: &QueueWorker) -> [QueueDelivery; N] {
    fake.share_call().await.deliver(&Vec::from_iter(0..N as i64), 1);
    let mut deliveries = Vec::new();
    for _ in 0..N {
        deliveries.push(soon(worker.recv()).await.unwrap());
    }
    deliveries.try_into().unwrap()
}

fn held(call: &ShareCall) -> &[i64] {
    &call.fetch().partitions[0].held_offsets
}

async fn result(confirmation: Confirmation) -> Result<(), (ErrorCode, Outcome)> {
    soon(confirmation).await.map_err(|error| (error.code, error.outcome))
}

#[tokio::test]
async fn decisions_go_out_as_ranges_with_the_next_fetch() {
    let (fake, worker) = start(&[1], 6).await;
    let [a, b, c, d, e, f] = receive(&fake, &worker).await;
    assert_eq!((c.record().value.as_deref(), c.delivery_count(), c.leader_epoch().get()), (Some(&b"2"[..]), 1, 5));
    let accepted = b.accept();
    let renewed = f.renew();
    a.accept();
    c.reject();
    drop(d);
    e.release_after(Duration::from_micros(1500));
    let call = fake.share_call().await;
    assert_eq!(call.acks(), ["5-5 renew", "0-1 accept, 2-2 reject, 3-3 release, 4-4 release 2"]);
    assert_eq!((call.fetch().max_records, held(&call)), (5, &[0, 1, 2, 3, 4, 5][..]));
    call.confirm([None, None]);
    assert_eq!((result(accepted).await, result(renewed).await), (Ok(()), Ok(())));

    // A fetch is waiting, so this one goes alone and immediately.
    let accepted = f.accept();
    let alone = fake.share_call().await;
    assert_eq!((alone.acks(), alone.request.fetch.is_some()), (vec!["5-5 accept".to_owned()], false));
    alone.confirm([None]);
    assert_eq!(result(accepted).await, Ok(()));
    call.deliver(&[], 0);
    assert!(held(&fake.share_call().await).is_empty());
}

#[tokio::test]
async fn one_lost_lock_does_not_fail_the_other_acknowledgements() {
    let (fake, worker) = start(&[1], 2).await;
    let [first, second] = receive(&fake, &worker).await.map(QueueDelivery::accept);
    fake.share_call().await.confirm([Some(error(ErrorCode::InvalidRecordState))]);
    let call = fake.share_call().await;
    assert_eq!(call.acks(), ["0-0 accept", "1-1 accept"]);
    call.confirm([Some(error(ErrorCode::InvalidRecordState)), None]);
    assert_eq!(result(first).await, Err((ErrorCode::InvalidRecordState, Outcome::NotApplied)));
    assert_eq!(result(second).await, Ok(()));
}

#[tokio::test]
async fn an_acknowledgement_whose_stream_broke_is_repeated_in_a_later_session() {
    let (fake, worker) = start(&[1], 2).await;
    let [first, _second] = receive(&fake, &worker).await;
    let accepted = first.accept();
    let lost = fake.share_call().await;
    lost.end_stream();
    let call = fake.share_call().await;
    assert!(call.session > lost.session);
    assert_eq!((call.acks(), held(&call)), (vec!["0-0 accept".to_owned()], &[0, 1][..]));
    call.confirm([Some(error(ErrorCode::InvalidRecordState))]);
    assert_eq!(result(accepted).await, Err((ErrorCode::InvalidRecordState, Outcome::Unknown)));
}

#[tokio::test]
async fn an_acknowledgement_follows_the_leader() {
    let (fake, worker) = start(&[1], 1).await;
    let [accepted] = receive(&fake, &worker).await.map(QueueDelivery::accept);
    let former = fake.share_call().await;
    former.deliver(&[], 0);
    let _waiting = fake.share_call().await;
    let leader = Some(v1::LeaderHint { node_id: 2, leader_epoch: 6, ..Default::default() });
    former.confirm([Some(v1::Error { leader, ..error(ErrorCode::NotLeader) })]);
    // The former leader does not respond to the waiting fetch, so the worker has to end that stream.
    let call = fake.share_call().await;
    assert_eq!((call.broker, call.acks(), held(&call)), (2, vec!["0-0 accept".to_owned()], &[0][..]));
    until("the first session ends", || !fake.lock().queue.sessions.contains(&former.session)).await;
    call.confirm([None]);
    assert_eq!(result(accepted).await, Ok(()));
}

#[tokio::test]
async fn a_former_delivery_is_not_acknowledged_once_the_record_has_come_again() {
    let (fake, worker) = start(&[1], 2).await;
    let [former] = receive(&fake, &worker).await;
    fake.share_call().await.deliver(&[0], 2);
    let again = soon(worker.recv()).await.unwrap();
    assert_eq!(result(former.reject()).await, Err((ErrorCode::InvalidRecordState, Outcome::NotApplied)));
    let call = fake.share_call().await;
    assert_eq!((call.acks().len(), held(&call), again.delivery_count()), (0, &[0][..], 2));
}

#[tokio::test]
async fn a_record_whose_lock_has_expired_is_not_handed_out() {
    let (fake, worker) = start(&[1], 1).await;
    let leader = async {
        let mut call = fake.share_call().await;
        call.lock_ms = 0;
        call.deliver(&[0], 1);
        let call = fake.share_call().await;
        assert!(held(&call).is_empty() && call.acks().is_empty());
        call.deliver(&[1], 1);
    };
    let (delivery, ()) = tokio::join!(soon(worker.recv()), leader);
    assert_eq!(delivery.unwrap().record().offset.get(), 1);
}

#[tokio::test]
async fn leaders_take_turns_within_the_prefetch_limit() {
    let (fake, _worker) = start(&[1, 2], 1).await;
    let mut brokers = Vec::new();
    for _ in 0..4 {
        let call = fake.share_call().await;
        assert_eq!((call.fetch().max_records, fake.lock().queue.requests.len()), (1, 0));
        brokers.push(call.broker);
        call.deliver(&[], 0);
    }
    assert_eq!(brokers, [1, 2, 1, 2]);
}

#[tokio::test]
async fn a_worker_that_was_fenced_joins_again_and_keeps_its_session() {
    let (fake, worker) = start(&[1], 1).await;
    let call = fake.share_call().await;
    fake.lock().queue.on_heartbeat.extend([ErrorCode::NotCoordinator, ErrorCode::FencedMemberEpoch].map(error));
    let joins = || fake.lock().queue.heartbeats.iter().filter(|heartbeat| heartbeat.member_epoch == 0).count();
    until("a second join", || joins() == 2).await;
    call.deliver(&[0], 1);
    assert!(soon(worker.recv()).await.is_ok());
}

#[tokio::test]
async fn rejections_that_last_reach_the_application() {
    let (fake, worker) = start(&[1], 1).await;
    fake.share_call().await.respond(v1::share_response::Result::Error(error(ErrorCode::GroupNotAuthorized)));
    for _ in 0..2 {
        assert_eq!(soon(worker.recv()).await.unwrap_err().code(), ErrorCode::GroupNotAuthorized);
    }
    let (fake, worker) = start(&[1], 1).await;
    fake.lock().queue.on_heartbeat.push_back(error(ErrorCode::GroupIdNotFound));
    assert_eq!(soon(worker.recv()).await.unwrap_err().code(), ErrorCode::GroupIdNotFound);
}

#[tokio::test]
async fn closing_waits_for_acknowledgements_and_then_ends_the_session_and_the_membership() {
    let (fake, worker) = start(&[1], 2).await;
    let [first, second] = receive(&fake, &worker).await;
    let accepted = first.accept();
    let leader = async {
        let call = fake.share_call().await;
        assert_eq!((call.acks().len(), call.request.fetch.is_some(), call.request.close), (1, false, false));
        call.confirm([None]);
        let call = fake.share_call().await;
        assert!(call.request.close && !fake.has_left_queue());
        call.end_stream();
    };
    tokio::join!(soon(worker.close()), leader);
    assert!(fake.has_left_queue());
    assert_eq!(result(accepted).await, Ok(()));
    assert_eq!(result(second.accept()).await, Err((ErrorCode::InvalidRecordState, Outcome::NotApplied)));
}

#[tokio::test]
async fn a_cancelled_disconnect_still_sends_acknowledgements_and_releases_nothing() {
    let (fake, worker) = start(&[1], 2).await;
    let [first, second] = receive(&fake, &worker).await;
    let accepted = first.accept();
    assert_eq!(futures::FutureExt::now_or_never(worker.disconnect()), None);
    drop(second);
    let call = fake.share_call().await;
    assert_eq!(call.acks(), ["0-0 accept"]);
    call.confirm([None]);
    assert_eq!(result(accepted).await, Ok(()));
    until("it has left", || fake.has_left_queue()).await;
}

#[tokio::test]
async fn a_worker_that_is_dropped_sends_nothing_more() {
    let (fake, worker) = start(&[1], 1).await;
    let deliveries: [_; 1] = receive(&fake, &worker).await;
    drop((worker, deliveries));
    until("the stream ends", || fake.lock().queue.sessions.is_empty()).await;
    assert!(fake.lock().queue.requests.is_empty() && !fake.has_left_queue());
}

#[tokio::test]
async fn nothing_is_fetched_while_a_waiting_record_loses_its_lock() {
    let (fake, worker) = start(&[1], 4).await;
    let [long_job] = receive(&fake, &worker).await;
    let mut call = fake.share_call().await;
    call.lock_ms = 0;
    call.deliver(&[1], 1);
    // The second renewal certainly follows the arrival of the record.
    for _ in 0..2 {
        let renewed = long_job.renew();
        let call = fake.share_call().await;
        assert!(call.request.fetch.is_none());
        call.confirm([None]);
        assert_eq!(result(renewed).await, Ok(()));
    }
    assert!(worker.try_recv().unwrap().is_none());
    assert!(fake.share_call().await.request.fetch.is_some());
}
