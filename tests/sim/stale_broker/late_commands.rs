//! A broker is paused with unread admin requests. They must not undo what happens while the broker is fenced.

use std::time::Duration;

use highwater_client::{Acl, Client};
use highwater_testkit::grpc_connection::GrpcConnection;
use highwater_types::{OffsetAt, TopicPartition};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::setup::{Setup, read_permission, write_record};
use crate::machines::node_host;
use crate::script::{Checked, PATIENCE, until};
use crate::workloads::CLIENT;

/// Is deleted and created again during the pause.
const RECREATED: &str = "recreated";
/// Gets its only record during the pause. Delete-records names a topic by its id, so this topic is not recreated.
const LEDGER: &str = "ledger";
/// A request that has failed for its client could still take effect within this time.
const AFTERMATH: Duration = Duration::from_secs(3);

pub async fn check(setup: &Setup) -> Checked {
    let (victim, acl) = (node_host(setup.victim), read_permission(LEDGER));
    let (ledger, connection) = Box::pin(prepare(setup, &acl)).await?;

    setup.cut_off_victim();
    turmoil::hold(victim.as_str(), CLIENT);
    setup.machines.world.connections.stall(&victim, &[CLIENT.to_owned()]);
    let requests = send_requests(&connection, ledger, &acl);
    until("the victim is fenced", || setup.is_victim_fenced()).await?;

    let admin = setup.connect(setup.healthy[0]);
    setup.repeat("delete the topic", || admin.delete_topic(RECREATED)).await?;
    let client = setup.client().await?;
    let recreated = setup.create_topic(&client, RECREATED, &setup.healthy).await?;
    for topic in [RECREATED, LEDGER] {
        write_record(&client, topic).await?;
    }
    setup.repeat("grant the permission", || admin.create_acl(&acl)).await?;
    setup.repeat("revoke the permission", || admin.delete_acl(&acl)).await?;

    turmoil::release(victim.as_str(), CLIENT);
    sleep(setup.rng.millis(200..2_000)).await;
    if requests.iter().any(JoinHandle::is_finished) {
        return Err("a request has ended during the pause, so the run proves nothing".into());
    }
    resume(setup).await?;
    for request in requests {
        setup.log.add(timeout(PATIENCE, request).await.map_err(|_| "a late request has no outcome")??);
    }
    until("the victim is unfenced", || !setup.is_victim_fenced()).await?;
    sleep(AFTERMATH).await;

    let image = setup.machines.image();
    if image.topic(recreated.topic).is_none() {
        return Err("a late request has deleted the new topic".into());
    }
    if image.access.acls.contains(&acl) {
        return Err("a late request has granted the revoked permission".into());
    }
    check_record_is_kept(&client, RECREATED).await?;
    check_record_is_kept(&client, LEDGER).await
}

/// Creates the topics. Returns the partition of [`LEDGER`], and an open connection to the victim.
async fn prepare(setup: &Setup, acl: &Acl) -> Checked<(TopicPartition, GrpcConnection)> {
    let client = setup.client().await?;
    let replicas = [setup.healthy[0], setup.healthy[1], setup.victim];
    setup.create_topic(&client, RECREATED, &replicas).await?;
    let ledger = setup.create_topic(&client, LEDGER, &replicas).await?;
    let connection = setup.connect(setup.victim);
    setup.repeat("grant the permission through the victim", || connection.create_acl(acl)).await?;
    setup.repeat("revoke the permission through the victim", || connection.delete_acl(acl)).await?;
    sleep(setup.rng.millis(0..1_000)).await;
    Ok((ledger, connection))
}

/// Sends the requests that will be late. Each task returns a line for the event log.
fn send_requests(connection: &GrpcConnection, ledger: TopicPartition, acl: &Acl) -> [JoinHandle<String>; 3] {
    let (first, second, third, acl) = (connection.clone(), connection.clone(), connection.clone(), acl.clone());
    [
        tokio::spawn(async move {
            let outcome = first.delete_topic(RECREATED).await;
            format!("the late deletion of the topic: {outcome:?}")
        }),
        tokio::spawn(async move {
            let outcome = second.delete_all_records(ledger).await;
            format!("the late deletion of all records: {outcome:?}")
        }),
        tokio::spawn(async move {
            let outcome = third.create_acl(&acl).await;
            format!("the late grant: {outcome:?}")
        }),
    ]
}

/// Lets the victim reach the other machines, and then read the requests.
///
/// The victim's timers have run, so it rejects commands by itself until it has found a controller again. Bit 2 of the
/// seed therefore chooses whether it reads them only after its return, or races with that.
async fn resume(setup: &Setup) -> Checked {
    setup.reconnect_victim();
    if setup.machines.world.seed() & 4 == 0 {
        until("the victim returns", || !setup.is_victim_fenced()).await?;
    }
    sleep(setup.rng.millis(0..300)).await;
    setup.log.add("the victim reads the late requests");
    setup.machines.world.connections.release(&node_host(setup.victim));
    Ok(())
}

async fn check_record_is_kept(client: &Client, topic: &str) -> Checked {
    for (at, expected) in [(OffsetAt::Earliest, 0), (OffsetAt::Latest, 1)] {
        let listed = client.admin().list_offsets(topic, at).await?;
        let found = listed.into_iter().next().and_then(|(_, found)| found.offset).map(|offset| offset.get());
        if found != Some(expected) {
            return Err(format!("{topic} has lost its new record: offset {expected} is now {found:?}").into());
        }
    }
    Ok(())
}
