//! Connects with TLS and a password. Run it with `--features tls`, beside the server of docs/guides/grpc-clients.md.
use highwater_client::{Client, ClientTls};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let tls = ClientTls { ca: Some("tls/cluster-ca.pem".into()), own: None };
    let client =
        Client::builder().bootstrap(["localhost:9492"]).tls(tls).user("admin", "correct-horse").build().await?;
    for topic in client.metadata().topics() {
        println!("topic {}", topic.name);
    }
    Ok(())
}
