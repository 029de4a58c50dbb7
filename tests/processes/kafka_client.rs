//! The crate `kafka-client` connects to a real broker by TLS, and authenticates by each SASL mechanism.

use highwater_env::Env;
use highwater_kafka_client::{Cluster, Config, ErrorKind, Sasl};
use highwater_testkit::NodeId;
use highwater_types::HostPort;

use crate::common::TOPIC;
use crate::security::{SUPER_USER, SecureCluster};

const PASSWORD: &str = "a password, with = and a comma";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_kafka_client_authenticates_over_tls_by_each_mechanism() {
    let secure = SecureCluster::start().await;
    secure.client.admin().set_password(SUPER_USER, PASSWORD).await.unwrap_or_else(|error| panic!("{error}"));
    let env = Env { net: secure.certificates.net(None), ..Env::real() };
    let address = HostPort::new("127.0.0.1", secure.port(NodeId::broker(2)));
    for mechanism in ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"] {
        let ask = async |password: &str| {
            let mechanism = mechanism.parse().expect("a supported mechanism");
            let sasl = Some(Sasl { mechanism, user: SUPER_USER.to_owned(), password: password.to_owned() });
            let cluster = Cluster::new(env.clone(), vec![address.clone()], Config { sasl, ..Config::new("test") });
            cluster.metadata(&[TOPIC]).await
        };
        // Only an authenticated user may describe the topic.
        let metadata = ask(PASSWORD).await.unwrap_or_else(|error| panic!("{mechanism}: {error}"));
        assert_eq!(metadata.topics[TOPIC].as_ref().map(|topic| topic.partitions[&0].leader), Ok(Some(1)));
        let error = ask("wrong").await.expect_err("the password is wrong");
        assert!(
            matches!(error.kind, ErrorKind::Authentication(_)) && !error.may_have_been_sent,
            "{mechanism}: {error}"
        );
    }
}
