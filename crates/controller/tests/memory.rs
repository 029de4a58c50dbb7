//! A controller rejects what does not fit into its memory, and goes on working.

#![allow(clippy::unwrap_used)]

mod common;

use bytes::Bytes;
use common::{DEADLINE, LiveBroker, Quorum, create_topic, eventually};
use futures::{StreamExt as _, stream};
use highwater_env::Env;
use highwater_metadata::AdminCommand;
use highwater_metrics::Page;
use highwater_settings::ControllerMemory;
use highwater_types::ErrorCode;
use http_body::Frame;
use http_body_util::StreamBody;
use tonic::body::Body;
use tower::ServiceExt as _;

async fn small_controller() -> (Quorum, LiveBroker) {
    let small = |config: &mut highwater_controller::ControllerConfig| {
        config.memory = ControllerMemory { metadata: 20_000, commands: 60_000 };
    };
    let quorum = Quorum::start_with(1, small, |_| Env::real()).await;
    quorum.active().await;
    let broker = LiveBroker::start(&quorum, 1).await;
    (quorum, broker)
}

fn used(quorum: &Quorum, budget: &str) -> usize {
    let mut page = Page::default();
    quorum.running[&1].scrape().write(&mut page);
    let (page, sample) = (page.to_string(), format!("highwater_memory_used_bytes{{budget=\"{budget}\"}} "));
    page.lines().find_map(|line| line.strip_prefix(&sample)).unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topics_beyond_the_memory_are_rejected_until_one_is_deleted() {
    let (quorum, _broker) = small_controller().await;
    for number in 0..8 {
        quorum.execute(1, &create_topic(&format!("t{number}"), 1)).await.unwrap();
    }
    let error = quorum.execute(1, &create_topic("t8", 1)).await.unwrap_err();
    assert!(error.error_code() == ErrorCode::PolicyViolation && error.message.contains("`metadata`"), "{error:?}");
    assert!((17_500..=20_000).contains(&used(&quorum, "metadata")));
    quorum.execute(1, &AdminCommand::DeleteTopic { name: "t0".to_owned() }).await.unwrap();
    quorum.execute(1, &create_topic("t8", 1)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_count_from_their_header_on_and_small_ones_always_pass() {
    let (quorum, _broker) = small_controller().await;
    let delete = async |name_bytes| {
        let error = quorum.execute(1, &AdminCommand::DeleteTopic { name: "t".repeat(name_bytes) }).await.unwrap_err();
        (error.error_code(), error.message.contains("`commands`"))
    };
    assert_eq!(delete(20_000).await, (ErrorCode::PolicyViolation, true));
    assert_eq!(delete(2000).await, (ErrorCode::UnknownTopic, false));

    // This command of 10,000 bytes never arrives.
    let header = Frame::data(Bytes::from([&[0][..], &10_000_u32.to_be_bytes()].concat()));
    let body = StreamBody::new(stream::iter([Ok::<_, tonic::Status>(header)]).chain(stream::pending()));
    let request = http::Request::post("/highwater.internal.v1.Controller/Execute");
    let request = request.header("content-type", "application/grpc").body(Body::new(body)).unwrap();
    let channel = highwater_env::channel(&Env::real().net, "127.0.0.1", quorum.ports[&1]);
    let _arriving = tokio::spawn(tokio::time::timeout(DEADLINE, channel.oneshot(request)));
    eventually("the charge", || async { (used(&quorum, "commands") == 60_000).then_some(()) }).await;
    assert_eq!(delete(2000).await, (ErrorCode::Throttled, true));
    assert_eq!(delete(10).await, (ErrorCode::UnknownTopic, false));
}
