//! Tests how the controllers treat a broker that was left behind: its late commands, and revocations that it misses.

#![allow(clippy::unwrap_used)]

mod common;

use common::{DEADLINE, FakeBroker, LiveBroker, Quorum, create_topic};
use highwater_controller::ControllerConfig;
use highwater_env::Env;
use highwater_metadata::{ACCESS_LEASE, AdminCommand, CallOrigin, Command};
use highwater_proto::error_from_status;
use highwater_proto::internal::ExecuteRequest;
use highwater_types::{BrokerEpoch, BrokerId, ErrorCode};
use tokio::time::{Instant, timeout};

/// Starts one controller that fences a silent broker after 1 s.
async fn one_controller() -> Quorum {
    let quick: fn(&mut ControllerConfig) = |config| config.settings.session_timeout_ms = 1_000;
    let quorum = Quorum::start_with(1, quick, |_| Env::real()).await;
    quorum.active().await;
    quorum
}

/// Returns a broker that is unfenced, and sends no heartbeat by itself.
async fn unfenced_broker(quorum: &Quorum, id: u32) -> FakeBroker {
    let mut broker = FakeBroker::register(quorum.ports[&1], id, 1).await.unwrap();
    broker.until_unfenced().await;
    broker
}

async fn wait_until_fenced(quorum: &Quorum, id: u32) {
    let mut images = quorum.running[&1].watch_image();
    timeout(DEADLINE, images.wait_for(|image| !image.is_unfenced(BrokerId::new(id)))).await.unwrap().unwrap();
}

async fn delete_topic(quorum: &Quorum, origin: CallOrigin) -> Result<(), ErrorCode> {
    let command = Command::from(AdminCommand::DeleteTopic { name: "t".to_owned() }).to_json().into();
    let mut request = tonic::Request::new(ExecuteRequest { command });
    request.metadata_mut().insert(CallOrigin::HEADER, origin.to_string().parse().unwrap());
    quorum.client(1).execute(request).await.map(drop).map_err(|status| error_from_status(&status).error_code())
}

/// A revocation that is repeated finds nothing to delete, and has to wait for the brokers all the same.
fn repeated_revocation() -> AdminCommand {
    AdminCommand::DeleteAcls { filters: Vec::new(), must_leave_one: false }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_that_a_broker_has_held_while_it_was_fenced_is_rejected() {
    let quorum = one_controller().await;
    let _healthy = LiveBroker::start(&quorum, 1).await;
    let mut paused = unfenced_broker(&quorum, 2).await;
    let broker_epoch = BrokerEpoch::new(paused.broker_epoch);
    let held = CallOrigin { broker: BrokerId::new(2), broker_epoch, since: paused.image.version };
    wait_until_fenced(&quorum, 2).await;
    quorum.execute(1, &create_topic("t", 1)).await.unwrap();
    assert_eq!(delete_topic(&quorum, held).await, Err(ErrorCode::StaleBrokerEpoch));

    paused.known = quorum.running[&1].image().version.get();
    paused.until_unfenced().await;
    assert_eq!(paused.live_while(delete_topic(&quorum, held)).await, Err(ErrorCode::StaleBrokerEpoch));
    let repeated = CallOrigin { since: paused.image.version, ..held };
    assert_eq!(paused.live_while(delete_topic(&quorum, repeated)).await, Ok(()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revocation_waits_for_the_lease_of_a_fenced_broker() {
    let quorum = one_controller().await;
    let _healthy = [LiveBroker::start(&quorum, 1).await, LiveBroker::start(&quorum, 2).await];
    let _paused = unfenced_broker(&quorum, 3).await;
    let paused_at = Instant::now();
    wait_until_fenced(&quorum, 3).await;
    quorum.execute(1, &repeated_revocation()).await.unwrap();
    assert!(paused_at.elapsed() > ACCESS_LEASE, "{:?}", paused_at.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revocation_that_most_brokers_miss_fails_and_names_them() {
    let quorum = one_controller().await;
    let _healthy = LiveBroker::start(&quorum, 1).await;
    let _cut_off = [unfenced_broker(&quorum, 2).await, unfenced_broker(&quorum, 3).await];
    wait_until_fenced(&quorum, 3).await;
    let error = quorum.execute(1, &repeated_revocation()).await.unwrap_err();
    assert!(error.outcome_unknown && error.message.contains("ACLs: broker 2, broker 3;"), "{error:?}");
}
