//! An operator deletes a topic by mistake and restores it, while its producer keeps running.

use std::time::Duration;

use highwater_client::{Admin, Client, ProducerConfig, ProducerRecord, RestoreOptions};
use highwater_testkit::history::Undeleted;
use highwater_testkit::workloads::PAUSE;
use highwater_types::Offset;
use tokio::time::sleep;

use crate::rng::Rng;
use crate::workloads::Fallible;

/// Returns what the producer of partition 0 has seen.
pub(super) async fn under_load(client: &Client, topic: &str, seed: u64) -> Fallible<Undeleted> {
    let rng = Rng::new(seed, "undelete");
    let producer = client.producer(ProducerConfig::default())?;
    let send = async || -> Fallible<Option<Offset>> {
        Ok(producer
            .send(ProducerRecord::new(topic).partition(0_u32).key("undeleted").value("yes"))
            .await?
            .await?
            .offset)
    };
    let mut flushed = Offset::ZERO;
    // Brokers remember five batches. The first new one has the sequence number of one of them, or of an older one.
    for _ in 0..rng.pick(&[1, 3, 8]) {
        flushed = send().await?.ok_or("a record has no offset")?.next();
    }
    let pause = rng.pick(&[PAUSE, Duration::from_secs(3600)]);
    let keep_sending = async {
        loop {
            sleep(pause).await;
            // The topic may be deleted at this moment.
            let _ = send().await;
        }
    };
    let admin = client.admin();
    let restored_end = tokio::select! {
        biased;
        restored = delete_and_restore(&admin, topic, rng.millis(0..1_000)) => restored?,
        never = keep_sending => never,
    };
    // The producer may still take the topic for deleted, and fails its records then.
    let mut acknowledged = Vec::new();
    while acknowledged.len() < 3 {
        acknowledged.extend(send().await.ok());
        sleep(PAUSE).await;
    }
    Ok(Undeleted { flushed, restored_end, acknowledged })
}

/// Returns the restored end of partition 0.
async fn delete_and_restore(admin: &Admin, topic: &str, absent_for: Duration) -> Fallible<Offset> {
    let id = admin.describe_topic(topic).await?.id.to_string();
    let mut pending = admin.begin_flush(&[topic.to_owned()]).await?.pending;
    while !pending.is_empty() {
        sleep(PAUSE).await;
        pending = admin.continue_flush(pending).await?;
    }
    admin.delete_topic(topic).await?;
    sleep(absent_for).await;
    let options = RestoreOptions { own: true, ..RestoreOptions::default() };
    Ok(admin.restore_topic(&id, Some(topic), &options).await?.partitions[0].end)
}
