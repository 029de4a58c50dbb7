//! The example of docs/guides/rust-workers.md: works on five records of the topic `orders` as a member of a queue.
use highwater_client::{Client, GroupAlteration, QueueConfig};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::connect("127.0.0.1:9092").await?;
    let configs = GroupAlteration::new().set("share.ordering", "key").set("share.auto.offset.reset", "earliest");
    client.admin().alter_group_configs("invoices", configs).await?;

    let worker = client.queue_worker(QueueConfig::new("invoices", ["orders"]))?;
    for _ in 0..5 {
        let delivery = worker.recv().await?;
        let record = delivery.record();
        println!("{}@{}, delivery {}: {:?}", record.partition, record.offset, delivery.delivery_count(), record.value);
        let confirmation = if record.value.is_some() { delivery.accept() } else { delivery.reject() };
        if let Err(error) = confirmation.await {
            eprintln!("the record may come again: {error}");
        }
    }
    worker.close().await;
    Ok(())
}
