//! Tests how controllers treat nodes below the feature level of the cluster, and data directories of other formats.

#![allow(clippy::unwrap_used)]

mod common;

use std::convert::Infallible;
use std::sync::Arc;

use common::{FakeBroker, Quorum, eventually, registration};
use highwater_controller::{Controller, ControllerHandle, MemStore, MetaKey, MetaOp, MetaStore, StartError};
use highwater_env::{Env, ListenerRole};
use highwater_metadata::ClusterImage;
use highwater_proto::internal::raft_client::RaftClient;
use highwater_proto::internal::raft_server::{Raft, RaftServer};
use highwater_proto::internal::{RaftMessage, RegisterBroker};
use highwater_proto::{error_from_status, v1};
use highwater_types::{FeatureLevel, FormatVersion};
use serde_json::json;
use tonic::{Request, Response, Status};

type RpcResult = Result<Response<RaftMessage>, Status>;

/// The identity in a store of 0.6.0 or older.
const PREVIOUS_IDENTITY: &str = r#"{"format_version":1,"controller":1,"cluster_id":""}"#;

/// A controller of an older build that waits to be added. It responds only to the query for which metadata it has.
struct OlderController;

macro_rules! serve_only_log_summary {
    ($($other:ident),*) => {
        #[tonic::async_trait]
        impl Raft for OlderController {
            async fn log_summary(&self, _: Request<RaftMessage>) -> RpcResult {
                let payload = json!({ "last_log_id": null, "cluster_id": "" }).to_string().into();
                Ok(Response::new(RaftMessage { payload, feature_level: 0 }))
            }
            $(async fn $other(&self, _: Request<RaftMessage>) -> RpcResult {
                Err(Status::unimplemented(stringify!($other)))
            })*
        }
    };
}
serve_only_log_summary!(append_entries, vote, install_snapshot, keep_alive, pre_vote, hand_over, confirm_leadership);

/// Starts an [`OlderController`], and returns its address.
async fn start_older_controller() -> v1::Endpoint {
    let listener = Env::real().net.bind(ListenerRole::Nodes, "127.0.0.1", 0).await.unwrap();
    let port = listener.port().into();
    let connections = futures::stream::unfold(listener, |mut listener| async {
        Some((Ok::<_, Infallible>(listener.accept().await.unwrap()), listener))
    });
    tokio::spawn(
        tonic::transport::Server::builder().serve_with_incoming(RaftServer::new(OlderController), connections),
    );
    v1::Endpoint { host: "127.0.0.1".to_owned(), port }
}

/// Asks the controller `to` for a pre-vote and a vote, as controller 3 of a build with this level. The term is over, so
/// the requests change nothing. Returns the errors.
async fn ask_for_votes(quorum: &Quorum, to: u64, level: FeatureLevel) -> Vec<v1::Error> {
    let vote = json!({ "leader_id": { "term": 0, "node_id": 3 }, "committed": false });
    let envelope =
        json!({ "from": 3, "to": to, "cluster": "", "body": { "term": 0, "vote": vote, "last_log_id": null } });
    let message = RaftMessage { payload: envelope.to_string().into(), feature_level: level.get() };
    let mut raft = RaftClient::new(highwater_env::channel(&Env::real().net, "127.0.0.1", quorum.ports[&to]));
    let responses = [raft.pre_vote(message.clone()).await, raft.vote(message).await];
    responses.iter().filter_map(|response| response.as_ref().err()).map(error_from_status).collect()
}

/// Repeats `request` at controllers 1 and 2, until the active one rejects it for good with `reason`.
async fn wait_for_rejection<T>(reason: &str, request: impl AsyncFn(u64) -> Result<T, v1::Error>) {
    let rejected = eventually(reason, || async {
        let errors = [request(1).await.err(), request(2).await.err()];
        errors.into_iter().flatten().find(|error| error.message.contains(reason))
    });
    assert_eq!(rejected.await.code(), v1::ErrorCode::InvalidRequest);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_below_the_level_of_the_cluster_are_rejected() {
    let mut quorum = Quorum::start(3).await;
    let is_member =
        |controller: &ControllerHandle| !controller.is_incomplete() && controller.image().controllers.len() == 3;
    let is_bootstrapped = || async { quorum.running.values().all(is_member).then_some(()) };
    eventually("three controllers that vote", is_bootstrapped).await;
    quorum.kill(3).await;

    // Controller 3 comes back with an older build.
    for id in [1, 2] {
        let rejected = ask_for_votes(&quorum, id, FeatureLevel::new(0)).await;
        assert_eq!(rejected.iter().filter(|error| error.message.contains("newer build")).count(), 2, "{rejected:?}");
        assert_eq!(ask_for_votes(&quorum, id, FeatureLevel::SUPPORTED).await, []);
    }

    let older = v1::AddControllerRequest { controller_id: 4, endpoint: Some(start_older_controller().await) };
    let add =
        async |id| quorum.client(id).add_controller(older.clone()).await.map_err(|error| error_from_status(&error));
    wait_for_rejection("controller 4 supports only level 0", add).await;

    let older = RegisterBroker { feature_level: 0, ..registration(1, 1) };
    let register = async |id| FakeBroker::register_as(quorum.ports[&id], older.clone(), ClusterImage::default()).await;
    wait_for_rejection("broker 1 supports only level 0", register).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_of_an_older_or_a_newer_format_is_rejected_and_left_unchanged() {
    let mut quorum = Quorum::start(1).await;
    quorum.kill(1).await;
    let config = quorum.config_with(1, |_| {});
    let registration = json!({ "type": "broker_registered", "broker": { "feature_level": 4 } });
    let entry = json!({ "payload": { "Normal": { "records": [registration] } } });
    let entry = MetaOp::Put(MetaKey::Log(1), entry.to_string().into());
    let image = json!({ "brokers": { "1": { "feature_level": 4 } } });
    let snapshot = MetaOp::Put(MetaKey::Snapshot, format!("{{}}\n{image}").into());
    for (identity, metadata, advice) in [
        (r#"{"controller":1,"cluster_id":"c"}"#, None, "start with an empty data directory"),
        (PREVIOUS_IDENTITY, Some(entry), "to 0.6.0 first"),
        (PREVIOUS_IDENTITY, Some(snapshot), "to 0.6.0 first"),
        (r#"{"format_version":99,"controller":"in a later format"}"#, None, "start this node with the newer release"),
    ] {
        let store = Arc::new(MemStore::default());
        let mut content = vec![MetaOp::Put(MetaKey::Identity, identity.into())];
        content.extend(metadata);
        store.write(content).await.unwrap();
        let before = store.load().await.unwrap();
        let error = Controller::start(config.clone(), Env::real(), store.clone()).await.err().unwrap();
        assert!(matches!(&error, StartError::Format { path, .. } if *path == config.settings.data_dir), "{error}");
        assert!(error.to_string().contains(advice), "{error}");
        assert_eq!(store.load().await.unwrap(), before);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_of_the_previous_release_gets_the_current_format_version() {
    let mut quorum = Quorum::start(1).await;
    quorum.kill(1).await;
    let store = Arc::new(MemStore::default());
    let members = json!({"log_id": null, "membership": {"configs": [], "nodes": {}}});
    let position = json!({"last_log_id": null, "last_membership": members, "snapshot_id": ""}).to_string().into_bytes();
    let snapshot = [position, b"\n".to_vec(), ClusterImage::default().to_json()].concat();
    let content = [(MetaKey::Identity, PREVIOUS_IDENTITY.into()), (MetaKey::Snapshot, snapshot.into())];
    store.write(content.map(|(key, value)| MetaOp::Put(key, value)).into()).await.unwrap();
    let controller = Controller::start(quorum.config_with(1, |_| {}), Env::real(), store.clone()).await.unwrap();
    let identity: serde_json::Value = serde_json::from_slice(&store.load().await.unwrap().identity.unwrap()).unwrap();
    assert_eq!(identity["format_version"], json!(FormatVersion::CURRENT));
    assert!(!controller.is_incomplete());
    controller.shutdown().await;
}
