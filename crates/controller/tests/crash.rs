//! Tests controllers with power failures and failing disks, on the store for simulations.

#![allow(clippy::unwrap_used)]

mod common;

use std::sync::Arc;
use std::time::Duration;

use common::{DEADLINE, FakeBroker, client_at, create_topic, eventually};
use highwater_controller::{Controller, ControllerConfig, ControllerHandle, MemStore};
use highwater_env::{Env, SeededEntropy};
use highwater_proto::internal::ExecuteRequest;
use highwater_proto::{error_from_status, v1};
use highwater_settings::{ControllerSettings, Voters};
use highwater_types::ControllerId;

async fn start(store: &Arc<MemStore>) -> ControllerHandle {
    let mut config = ControllerConfig::default();
    config.settings = ControllerSettings {
        voters: Voters([(ControllerId::new(1), config.settings.listen.clone())].into()),
        default_replication_factor: 1,
        session_timeout_ms: 500,
        ..config.settings
    };
    let env = Env { entropy: Arc::new(SeededEntropy::new(7)), ..Env::real() };
    let handle = Controller::start(config, env, store.clone()).await.unwrap();
    assert!(tokio::time::timeout(DEADLINE, handle.wait_active(true)).await.expect("active in time"));
    handle
}

async fn create(port: u16, name: &str) -> Result<(), v1::Error> {
    let request = ExecuteRequest { command: highwater_metadata::Command::from(create_topic(name, 0)).to_json().into() };
    client_at(port).execute(request).await.map(drop).map_err(|status| error_from_status(&status))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_power_failure_loses_no_acknowledged_command() {
    let store = Arc::new(MemStore::new(Duration::from_millis(2)));
    let mut responded: Vec<String> = Vec::new();
    for round in 0..4 {
        let handle = start(&store).await;
        let image = handle.image();
        for name in &responded {
            assert!(image.topic_by_name(name).is_some(), "{name} is lost after {round} power cuts");
        }
        // The broker can register only after its previous process was fenced.
        let register = || async { FakeBroker::register(handle.port(), 1, round as u8 + 1).await.ok() };
        let mut broker = eventually("the old incarnation to be fenced", register).await;
        broker.until_unfenced().await;
        let _alive = broker.live_on();
        let port = handle.port();
        let (tell, mut told) = tokio::sync::mpsc::unbounded_channel();
        let writer = tokio::spawn(async move {
            for n in 0..u64::MAX {
                let name = format!("topic-{round}-{n}");
                create(port, &name).await?;
                tell.send(name).unwrap();
            }
            Ok::<_, v1::Error>(())
        });
        // The power fails while topics are still being created.
        for _ in 0..10 + round * 5 {
            let Some(name) = tokio::time::timeout(DEADLINE, told.recv()).await.expect("in time") else {
                panic!("a topic can't be created in round {round}: {:?}", writer.await);
            };
            responded.push(name);
        }
        store.crash(0);
        handle.abort().await;
        let _ = tokio::time::timeout(DEADLINE, writer).await.expect("the writer hears of the end");
        while let Ok(name) = told.try_recv() {
            responded.push(name);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_whose_disk_fails_stops_with_a_reason() {
    let store = Arc::new(MemStore::default());
    let handle = start(&store).await;
    let mut broker = FakeBroker::register(handle.port(), 1, 1).await.unwrap();
    broker.until_unfenced().await;
    let _alive = broker.live_on();
    create(handle.port(), "before").await.unwrap();
    store.fail_writes();
    let error = create(handle.port(), "after").await.unwrap_err();
    assert!(error.outcome_unknown, "{error:?}");
    let reason = tokio::time::timeout(DEADLINE, handle.failed()).await.expect("in time");
    assert!(reason.starts_with("the metadata store failed") && reason.ends_with("simulated I/O error"), "{reason}");
    assert!(!handle.is_active());
    let rejected = eventually("a clear rejection", || async { create(handle.port(), "again").await.err() }).await;
    assert_eq!(rejected.code(), v1::ErrorCode::ControllerNotAvailable);
}
