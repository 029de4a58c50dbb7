//! A leader is cut off from all nodes, but not from a reader. Once the revocation of the reader's permission has
//! succeeded, no new request may return records.

use std::time::Duration;

use highwater_testkit::grpc_connection::{FetchStream, GrpcConnection};
use highwater_types::TopicPartition;
use tokio::time::{Instant, sleep, timeout};

use super::setup::{READER, Setup, address_of, read_permission, write_record};
use crate::script::{Checked, PATIENCE};
use crate::workloads::CLIENT;
use crate::workloads::permissions::certificate_of;

const TOPIC: &str = "secrets";
/// The reader keeps trying for longer than a lease lasts.
const READ_TIME: Duration = Duration::from_secs(5);

pub async fn check(setup: &Setup) -> Checked {
    let client = setup.client().await?;
    let partition = setup.create_topic(&client, TOPIC, &[setup.victim, setup.healthy[0], setup.healthy[1]]).await?;
    write_record(&client, TOPIC).await?;
    let (admin, acl) = (setup.connect(setup.healthy[0]), read_permission(TOPIC));
    setup.repeat("grant the permission", || admin.create_acl(&acl)).await?;

    let net = setup.machines.world.env_with_certificate(CLIENT, certificate_of(READER)).net;
    let connect = || GrpcConnection::new(&net, &address_of(setup.victim));
    let old_connection = connect();
    let mut old_stream = old_connection.open_fetch_stream().await?;
    sleep(setup.rng.millis(0..1_000)).await;
    setup.cut_off_victim();
    if served_on(&mut old_stream, &old_connection, &connect(), partition).await?.len() < 3 {
        return Err("the victim did not serve the reader right after it was cut off, so the run proves nothing".into());
    }

    sleep(setup.rng.millis(0..2_000)).await;
    setup.repeat("revoke the permission", || admin.delete_acl(&acl)).await?;
    let revoked_at = Instant::now();
    while revoked_at.elapsed() < READ_TIME {
        let after = revoked_at.elapsed();
        let served = served_on(&mut old_stream, &old_connection, &connect(), partition).await?;
        if !served.is_empty() {
            return Err(format!("fetches sent {after:?} after the revocation returned records on {served:?}").into());
        }
        sleep(setup.rng.millis(50..300)).await;
    }
    if !setup.is_victim_fenced() {
        return Err("the victim was not fenced, so the run proves nothing".into());
    }
    Ok(())
}

/// Fetches in three ways at once. Returns those that have returned records.
async fn served_on(
    old_stream: &mut FetchStream,
    old_connection: &GrpcConnection,
    new_connection: &GrpcConnection,
    partition: TopicPartition,
) -> Checked<Vec<&'static str>> {
    let fetches = Box::pin(async {
        tokio::join!(
            old_stream.returns_records(partition),
            new_stream_returns_records(old_connection, partition),
            new_stream_returns_records(new_connection, partition),
        )
    });
    let (first, second, third) = timeout(PATIENCE, fetches).await.map_err(|_| "the victim does not respond")?;
    let ways = [(first, "the old stream"), (second, "the old connection"), (third, "a new connection")];
    Ok(ways.into_iter().filter_map(|(is_served, way)| is_served.then_some(way)).collect())
}

async fn new_stream_returns_records(connection: &GrpcConnection, partition: TopicPartition) -> bool {
    let Ok(mut stream) = connection.open_fetch_stream().await else { return false };
    stream.returns_records(partition).await
}
