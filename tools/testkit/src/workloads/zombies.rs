//! Producers with one transactional id. Each is fenced by the next one in the middle of a transaction, and tries to
//! commit it all the same.

use std::sync::Arc;
use std::time::Duration;

use highwater_client::{Client, TransactionalProducer};
use tokio::sync::watch;

use super::transactors::{TransactionLoad, config};
use super::{PAUSE, sleep_unless_stopped};
use crate::history::{Event, History};

/// Starts one producer after the other, until told to stop. Each is a writer of its own, and their numbers begin with
/// `first_writer`.
pub async fn fence_one_another(
    client: Client,
    history: History,
    producer: Arc<str>,
    first_writer: u32,
    topic: Arc<str>,
    partitions: u32,
    mut stopping: watch::Receiver<bool>,
) {
    let mut before: Option<(TransactionLoad, TransactionalProducer)> = None;
    let mut instance = 0;
    while sleep_unless_stopped(&mut stopping, Duration::from_millis(300)).await {
        let load = TransactionLoad::new(&history, first_writer + instance, &topic, partitions);
        let load = TransactionLoad { producer: Arc::clone(&producer), ..load };
        // The producer before this one has an open transaction while its successor is accepted.
        let mut zombie = before.take();
        let open = match &mut zombie {
            Some((load, producer)) => load.open(producer, instance, 1).await.ok(),
            None => None,
        };
        let let_in = loop {
            match client.transactional_producer(config(&producer)).await {
                Ok(new) => break Some(new),
                // The coordinator is unavailable for a while.
                Err(error) if !error.is_fatal() && !*stopping.borrow() => tokio::time::sleep(PAUSE).await,
                Err(_) => break None,
            }
        };
        if let_in.is_some() {
            instance += 1;
            history.record(Event::LetIn { producer: Arc::clone(&producer), instance });
        }
        if let Some(open) = open {
            // The fenced producer asks for a commit all the same. The oracle checks that it does not get one.
            let _ = open.end(true).await;
        }
        let Some(mut new) = let_in else { return };
        let _ = load.transact(&mut new, instance, 0, true).await;
        before = Some((load, new));
    }
}
