//! Clients that authenticate, and the passwords of users.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use crate::fake::{Fake, soon};
use crate::producer::{quick, record};
use highwater_client::{
    Client, ConnectError, ConsumeError, ConsumerConfig, ErrorCode, Offset, Outcome, ScramMechanism, StartAt,
};
use highwater_env::{BoxedIo, Env, Listener, ListenerRole, Net, TcpNet};
use highwater_proto::{scram_credential, scram_mechanism};

/// Starts a broker with a topic "t". It serves only "alice" with the password "secret".
async fn cluster() -> Arc<Fake> {
    let fake = Fake::start(1).await;
    fake.create_topic("t", &[1]);
    fake.lock().login = Some("Basic YWxpY2U6c2VjcmV0".to_owned());
    fake
}

async fn alice(fake: &Fake) -> Client {
    soon(fake.builder().user("alice", "secret").build()).await.unwrap()
}

#[tokio::test]
async fn every_call_and_stream_carries_the_login() {
    let fake = cluster().await;
    let client = alice(&fake).await;
    let producer = client.producer(quick()).unwrap();
    soon(soon(producer.send(record("v"))).await.unwrap()).await.unwrap();
    let mut consumer = client.consumer(ConsumerConfig::default());
    soon(consumer.assign([("t", 0, StartAt::Beginning)])).await.unwrap();
    assert_eq!(soon(consumer.poll(Duration::from_secs(10))).await.unwrap().len(), 1);
    soon(client.admin().describe_cluster()).await.unwrap();
    soon(client.admin().list_groups()).await.unwrap();
}

/// A network in which every host is this machine.
struct AnyHost {
    encrypts: bool,
}

#[async_trait::async_trait]
impl Net for AnyHost {
    async fn bind(&self, role: ListenerRole<'_>, host: &str, port: u16) -> io::Result<Box<dyn Listener>> {
        TcpNet.bind(role, host, port).await
    }

    async fn connect(&self, _host: &str, port: u16) -> io::Result<BoxedIo> {
        TcpNet.connect("127.0.0.1", port).await
    }

    fn encrypts(&self) -> bool {
        self.encrypts
    }
}

#[tokio::test]
async fn a_password_or_a_token_goes_to_another_machine_only_with_encryption() {
    let fake = cluster().await;
    let remote = |encrypts| {
        let env = Env { net: Arc::new(AnyHost { encrypts }), ..Env::real() };
        let builder = Client::builder().env(env).bootstrap([fake.bootstrap().replace("127.0.0.1", "192.0.2.1")]);
        builder.connect_timeout(Duration::from_secs(3600))
    };
    for builder in [remote(false).user("alice", "secret"), remote(false).token(|| Ok("a.b.c".to_owned()))] {
        let Err(ConnectError::Tls { reason }) = soon(builder.build()).await else { panic!("the secret was sent") };
        assert!(reason.contains("must not be sent to 192.0.2.1"), "{reason}");
    }
    soon(remote(true).user("alice", "secret").build()).await.unwrap();
}

#[tokio::test]
async fn a_rejected_login_ends_the_attempt_to_connect_with_the_message_of_the_broker() {
    let fake = cluster().await;
    for builder in [fake.builder(), fake.builder().user("alice", "wrong")] {
        // With this timeout, only the rejection can end the attempt.
        let rejected = soon(builder.connect_timeout(Duration::from_secs(3600)).build()).await;
        let Err(ConnectError::Rejected { message }) = rejected else { panic!("the login must be rejected") };
        assert_eq!(message, "scripted AuthenticationFailed");
    }
}

#[tokio::test]
async fn once_the_login_is_rejected_everything_fails_without_a_retry() {
    let fake = cluster().await;
    let client = alice(&fake).await;
    fake.lock().login = Some("Basic another".to_owned());

    // An idempotent producer first asks for a producer id, and so never sends the record.
    for (idempotence, attempts) in [(true, 0), (false, 1)] {
        let producer = client.producer(quick().idempotence(idempotence)).unwrap();
        let error = soon(soon(producer.send(record("v"))).await.unwrap()).await.unwrap_err();
        assert_eq!((error.code, error.outcome), (ErrorCode::AuthenticationFailed, Outcome::NotApplied));
        assert_eq!(error.attempts, attempts);
    }

    let mut consumer = client.consumer(ConsumerConfig::default());
    soon(consumer.assign([("t", 0, StartAt::Offset(Offset::new(0)))])).await.unwrap();
    let error = soon(consumer.poll(Duration::from_secs(3600))).await.unwrap_err();
    assert!(matches!(error, ConsumeError::Rejected { code: ErrorCode::AuthenticationFailed, .. }), "{error}");

    let error = soon(client.admin().describe_cluster()).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::AuthenticationFailed);
}

#[tokio::test]
async fn a_new_password_gives_a_credential_for_each_mechanism_and_is_not_sent() {
    let fake = cluster().await;
    let client = alice(&fake).await;
    soon(client.admin().set_password("bob", "opensesame")).await.unwrap();
    let changes = std::mem::take(&mut fake.lock().credential_changes);
    let mut mechanisms = Vec::new();
    let mut salts = Vec::new();
    for change in changes {
        assert_eq!(change.user, "bob");
        let mechanism = scram_mechanism(change.mechanism).unwrap();
        let credential = scram_credential(mechanism, change.credential.unwrap()).unwrap();
        assert!(credential.verify_password(mechanism, "opensesame"));
        mechanisms.push(mechanism);
        salts.push(credential.salt);
    }
    assert_eq!(mechanisms, ScramMechanism::VALUES);
    assert_ne!(salts[0], salts[1]);
    let error = soon(client.admin().set_password("bob", "")).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::InvalidRequest);
}
