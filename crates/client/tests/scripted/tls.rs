//! Clients whose connections TLS rejects.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use highwater_client::{Client, ClientBuilder, ConnectError, ErrorCode, Outcome};
use highwater_env::{BoxedIo, Env, Listener, ListenerRole, Net, TcpNet, TlsRejection};

use crate::fake::{Fake, soon};

/// With this timeout, only a rejection can end an attempt.
const FOREVER: Duration = Duration::from_secs(3600);

/// A network in which TLS rejects the connections to these addresses.
struct RefusingNet(Vec<String>);

#[async_trait::async_trait]
impl Net for RefusingNet {
    async fn bind(&self, role: ListenerRole<'_>, host: &str, port: u16) -> io::Result<Box<dyn Listener>> {
        TcpNet.bind(role, host, port).await
    }

    async fn connect(&self, host: &str, port: u16) -> io::Result<BoxedIo> {
        let address = format!("{host}:{port}");
        if self.0.contains(&address) {
            let text = format!("the certificate of {address} expired");
            return Err(io::Error::new(io::ErrorKind::InvalidData, TlsRejection(text)));
        }
        TcpNet.connect(host, port).await
    }
}

fn builder(bootstrap: &[String], rejected: &[String]) -> ClientBuilder {
    let env = Env { net: Arc::new(RefusingNet(rejected.to_vec())), ..Env::real() };
    Client::builder().env(env).bootstrap(bootstrap).connect_timeout(FOREVER).request_timeout(FOREVER)
}

fn addresses(fake: &Fake) -> Vec<String> {
    fake.bootstrap().split(',').map(str::to_owned).collect()
}

#[tokio::test]
async fn if_tls_rejects_all_brokers_the_attempt_to_connect_ends_with_the_reasons() {
    let fake = Fake::start(2).await;
    let addresses = addresses(&fake);
    let rejected = soon(builder(&addresses, &addresses).build()).await;
    let Err(ConnectError::Tls { reason }) = rejected else { panic!("TLS must reject the connections") };
    for address in addresses {
        assert!(reason.contains(&format!("the certificate of {address} expired")), "{reason}");
    }
}

#[tokio::test]
async fn if_tls_rejects_one_broker_the_client_uses_the_others() {
    let fake = Fake::start(2).await;
    let addresses = addresses(&fake);
    let client = soon(builder(&addresses, &addresses[..1]).build()).await.unwrap();
    // The first attempt goes to a random broker.
    for _ in 0..10 {
        soon(client.admin().describe_cluster()).await.unwrap();
    }
}

#[tokio::test]
async fn requests_fail_at_once_if_the_certificates_do_not_fit_the_advertised_addresses() {
    let fake = Fake::start(1).await;
    let advertised = addresses(&fake);
    let bootstrap = advertised[0].replace("127.0.0.1", "localhost");
    let client = soon(builder(&[bootstrap], &advertised).build()).await.unwrap();
    let errors = [soon(client.admin().describe_cluster()).await.err(), soon(client.admin().list_groups()).await.err()];
    for error in errors {
        let error = error.expect("TLS must reject the connection");
        assert_eq!((error.code, error.outcome), (ErrorCode::Unavailable, Outcome::NotApplied));
        assert!(error.message.contains(&format!("the certificate of {} expired", advertised[0])), "{error}");
    }
}
