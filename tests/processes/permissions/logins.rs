//! Authentication with a password: what a Kafka client can do before it authenticates, how a session ends, and that
//! users survive `kill -9`.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use highwater_client::{AclFilter, ErrorCode, Operation, Permission, QuotaKey};
use highwater_env::channel;
use highwater_proto::v1::metadata_client::MetadataClient;
use highwater_proto::{error_from_status, v1};
use kafka_protocol::messages::{ApiVersionsRequest, MetadataRequest, SaslAuthenticateRequest, SaslHandshakeRequest};
use tokio::time::{sleep, timeout};

use super::table::call_until_ready;
use super::{GuardedCluster, Requirement, USER};
use crate::common::{SOON, TOPIC};
use crate::kafka::Kafka;
use crate::kafka_versions::text;

const PASSWORD: &str = "correct-horse";
const LOGIN_MS_MAX: i64 = 1_000;

/// Starts a cluster whose clients have to authenticate, and gives the user a password.
async fn start(security: &str) -> GuardedCluster {
    let guarded = GuardedCluster::start(&format!("protocols = \"DEFAULT:SASL_SSL\"\n{security}")).await;
    guarded.admin.admin().set_password(USER, PASSWORD).await.unwrap_or_else(|error| panic!("{error}"));
    guarded
}

/// Connects without a certificate.
async fn connect(guarded: &GuardedCluster) -> Kafka {
    Kafka::connect_by(&*guarded.certificates.net(None), guarded.target.port).await
}

fn handshake(mechanism: &str) -> SaslHandshakeRequest {
    SaslHandshakeRequest::default().with_mechanism(text(mechanism))
}

fn plain(password: &str) -> SaslAuthenticateRequest {
    SaslAuthenticateRequest::default().with_auth_bytes(format!("\0{USER}\0{password}").into())
}

fn all_topics() -> MetadataRequest {
    MetadataRequest::default().with_topics(None)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_kafka_client_can_only_log_in_and_has_one_guess_of_a_password_on_each_connection() {
    let guarded = start("").await;

    // The second guess is right, and is sent before the first one has its response.
    let mut kafka = connect(&guarded).await;
    let mut guesses = Vec::new();
    for password in ["wrong", PASSWORD] {
        guesses.extend(kafka.encode(1, &handshake("PLAIN")));
        guesses.extend(kafka.encode(1, &plain(password)));
    }
    kafka.send_bytes(&guesses).await.expect("the broker reads");
    assert_eq!(kafka.receive::<SaslHandshakeRequest>(1, 1).await.error_code, 0);
    assert_eq!(kafka.receive::<SaslAuthenticateRequest>(1, 2).await.error_code, 58);
    assert!(kafka.read_frame().await.is_err(), "the second guess has a response");

    let mut kafka = connect(&guarded).await;
    assert_eq!(kafka.call(0, &ApiVersionsRequest::default()).await.error_code, 0);
    kafka.send(12, &all_topics()).await;
    assert!(kafka.read_frame().await.is_err(), "Metadata gets a response before the login");

    // ApiVersions needs no authentication, so its size is the only reason to reject this request.
    let mut kafka = connect(&guarded).await;
    let large = kafka.encode(3, &ApiVersionsRequest::default().with_client_software_name(text(&"x".repeat(600 << 10))));
    // The broker may close the connection before all of the frame is written.
    let _ = kafka.send_bytes(&large).await;
    assert!(kafka.read_frame().await.is_err(), "a frame of 600 KiB is read before the login");

    let mut kafka = connect(&guarded).await;
    let unknown = kafka.call(1, &handshake("GSSAPI")).await;
    assert_eq!((unknown.error_code, unknown.mechanisms.contains(&text("PLAIN"))), (33, true));
    assert!(kafka.read_frame().await.is_err(), "the connection stays open after an unknown mechanism");

    let mut kafka = connect(&guarded).await;
    assert_eq!(kafka.call(1, &plain(PASSWORD)).await.error_code, 34, "the handshake has to come first");
    assert!(kafka.read_frame().await.is_err(), "the connection stays open after a login out of order");

    let mut kafka = connect(&guarded).await;
    kafka.call(1, &handshake("PLAIN")).await;
    let accepted = kafka.call(1, &plain(PASSWORD)).await;
    assert_eq!((accepted.error_code, accepted.session_lifetime_ms), (0, 0), "by default, a login has no end");

    guarded.admin.admin().set_password(USER, PASSWORD).await.unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(kafka.call(12, &all_topics()).await.brokers.len(), 1, "the same password keeps the session");

    guarded.admin.admin().delete_user(USER).await.unwrap_or_else(|error| panic!("{error}"));
    assert!(kafka.read_frame().await.is_err(), "the idle connection of a deleted user stays open");
    let users = guarded.admin.admin().describe_users().await.unwrap_or_else(|error| panic!("{error}"));
    assert!(users.is_empty(), "a credential of one mechanism is left: {users:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_kafka_connection_is_closed_after_its_session_has_expired() {
    let guarded = start(&format!("max_reauth_ms = {LOGIN_MS_MAX}")).await;
    let mut kafka = connect(&guarded).await;
    kafka.call(1, &handshake("PLAIN")).await;
    let began = std::time::Instant::now();
    assert_eq!(kafka.call(1, &plain(PASSWORD)).await.error_code, 0);
    // Without the expiry, the connection would stay open for `kafka.idle_ms`, which is 10 minutes.
    kafka.read_frame().await.expect_err("the connection is closed");
    assert!(began.elapsed().as_millis() >= LOGIN_MS_MAX.unsigned_abs().into(), "it was closed before the expiry");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_acls_and_quotas_survive_kill_9_and_a_login_ends_after_max_reauth_ms() {
    let mut guarded = start(&format!("max_reauth_ms = {LOGIN_MS_MAX}")).await;
    guarded.add_acl(Permission::Allow, Requirement::topic(Operation::Describe)).await;
    guarded.set_quota(QuotaKey::ProducerByteRate, 1e6).await;
    let stored = async |guarded: &GuardedCluster| {
        let admin = guarded.admin.admin();
        let acls = admin.describe_acls(&AclFilter::ALL).await.unwrap_or_else(|error| panic!("{error}"));
        (acls, admin.describe_quotas().await.unwrap_or_else(|error| panic!("{error}")))
    };
    let before = stored(&guarded).await;
    assert_eq!((before.0.len(), before.1.len()), (1, 1));
    guarded.kill_and_start().await;
    assert_eq!(stored(&guarded).await, before);

    let client = MetadataClient::new(channel(&guarded.certificates.net(None), "127.0.0.1", guarded.target.port));
    let mut updates = call_until_ready(|| async {
        let mut request = tonic::Request::new(v1::WatchMetadataRequest { topics: vec![TOPIC.to_owned()] });
        let login = format!("Basic {}", STANDARD.encode(format!("{USER}:{PASSWORD}")));
        request.metadata_mut().insert("authorization", login.parse().expect("ASCII"));
        client.clone().watch_metadata(request).await
    })
    .await;
    let mut kafka = connect(&guarded).await;
    kafka.call(1, &handshake("PLAIN")).await;
    let accepted = kafka.call(1, &plain(PASSWORD)).await;
    assert_eq!(accepted.error_code, 0);
    assert!((1..=LOGIN_MS_MAX).contains(&accepted.session_lifetime_ms), "{accepted:?}");

    let ended = async {
        // This client does not re-authenticate.
        loop {
            kafka.send(12, &all_topics()).await;
            let Ok(response) = kafka.read_frame().await else { break };
            assert!(String::from_utf8_lossy(&response).contains(TOPIC), "the ACL has no effect");
            sleep(Duration::from_millis(20)).await;
        }
        loop {
            match updates.message().await {
                Ok(update) => assert!(update.is_some(), "the stream must end with an error"),
                Err(status) => break error_from_status(&status),
            }
        }
    };
    let error = timeout(SOON, ended).await.expect("both logins end");
    assert_eq!((error.error_code(), error.message.contains("session has expired")), (ErrorCode::Unavailable, true));
}
