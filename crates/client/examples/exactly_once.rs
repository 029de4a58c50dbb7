//! Consumes, transforms and produces records exactly once: each record of one topic has one result in the other topic,
//! even if the program or a broker is killed and started again.
//!
//! `cargo run --example exactly_once -- 127.0.0.1:9092 GROUP FROM TO`
use std::collections::BTreeMap;
use std::time::Duration;

use highwater_client::{
    Client, ConsumeError, GroupConfig, IsolationLevel, OffsetToCommit, ProducerRecord, TransactionError,
    TransactionalConfig,
};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut args = std::env::args().skip(1);
    let mut arg = |what| args.next().ok_or(what);
    let servers = arg("which servers?")?;
    let group = arg("which group?")?;
    let from = arg("from which topic?")?;
    let to = arg("to which topic?")?;
    let client = Client::connect(servers).await?;
    let mut config = GroupConfig::new(group).auto_commit(false);
    config.consumer.isolation = IsolationLevel::ReadCommitted;
    let mut consumer = client.group_consumer(config)?;
    consumer.subscribe(from.as_str());
    // Each running instance needs its own transactional id, which stays the same over restarts.
    let id = format!("{from}-to-{to}-{}", std::env::var("INSTANCE").unwrap_or_default());
    let mut producer = client.transactional_producer(TransactionalConfig::new(id)).await?;
    loop {
        let records = consumer.poll(Duration::from_secs(1)).await?;
        let Some(last) = records.last() else { continue };
        println!("{} records up to {}-{} @ {}", records.len(), last.topic, last.partition, last.offset);
        let transaction = producer.begin().await?;
        let mut first_offsets = BTreeMap::new();
        let mut offsets_to_commit = BTreeMap::new();
        for record in &records {
            let mut output =
                ProducerRecord::new(&to).value(record.value.clone().unwrap_or_default().to_ascii_uppercase());
            if let Some(key) = &record.key {
                output = output.key(key.clone());
            }
            // If the record fails, `commit` reports it.
            drop(transaction.send(output).await?);
            let partition = (record.topic.clone(), record.partition);
            first_offsets.entry(partition.clone()).or_insert(record.offset);
            offsets_to_commit.insert(partition, OffsetToCommit::after(record));
        }
        let offsets: Vec<_> = offsets_to_commit.into_values().collect();
        let done = match transaction.send_offsets(&offsets, &consumer.group_metadata()).await {
            Ok(()) => transaction.commit().await,
            Err(error) => transaction.abort().await.and(Err(error)),
        };
        match done {
            Ok(()) => {}
            Err(error @ (TransactionError::Aborted { .. } | TransactionError::Offsets { .. })) => {
                // The transaction was aborted: go back to its first records, and process them again.
                eprintln!("{error}");
                for ((topic, partition), offset) in first_offsets {
                    match consumer.seek(topic.as_str(), partition, offset).await {
                        // The partition belongs to another member now, which begins at the committed offset.
                        Ok(()) | Err(ConsumeError::NotAssigned { .. }) => {}
                        Err(error) => return Err(error.into()),
                    }
                }
            }
            Err(error) => return Err(error.into()),
        }
    }
}
