//! Two topics that change under load: one is deleted and created again over and over, and one gets more partitions.

use std::sync::Arc;
use std::time::Duration;

use highwater_client::{Client, ErrorCode, NewTopic, StartAt, TopicAlteration};
use tokio::sync::watch;

use super::appends::{Writers, WritersConfig};
use super::readers::{Reader, read_event};
use super::{BackgroundTask, create, retry, sleep_unless_stopped};
use crate::history::{Event, History, life_of};

/// Creates the topic, writes to it, deletes it, and begins again. Each life of the topic has new writers and readers,
/// whose numbers follow the given ones. Once told to stop, leaves the topic in place and returns the number of its
/// life.
///
/// A record of one life must never appear in the next one (T21: topic ids, not names, identify data). So each life
/// has its own name in the history.
///
/// # Errors
/// If the topic can't be created or deleted within `patience`.
pub async fn recreate_repeatedly(
    client: Client,
    history: History,
    topic: NewTopic,
    config: WritersConfig,
    first_reader: u32,
    patience: Duration,
    mut stopping: watch::Receiver<bool>,
) -> super::Fallible<u32> {
    for life in 1.. {
        create(&client, topic.clone(), patience).await?;
        let name = life_of(&config.topic, life);
        let config = WritersConfig {
            first_writer: config.first_writer + (life - 1) * config.writers,
            name: Some(Arc::clone(&name)),
            ..config.clone()
        };
        let writers = Writers::start(&client, &history, &config);
        let reader = BackgroundTask::start(|stopping| {
            follow(client.clone(), history.clone(), first_reader + life, config.topic.clone(), name, stopping)
        });
        let goes_on = sleep_unless_stopped(&mut stopping, Duration::from_secs(4)).await;
        if goes_on {
            history.fault(format!("topic {} is deleted", config.topic));
            let admin = client.admin();
            let delete = || async {
                match admin.delete_topic(&config.topic).await {
                    // An earlier attempt has deleted the topic, and its response was lost.
                    Err(error) if error.code == ErrorCode::UnknownTopic => Ok(()),
                    response => response,
                }
            };
            retry(patience, delete).await?;
        }
        writers.stop().await;
        reader.stop().await;
        if !goes_on {
            return Ok(life);
        }
    }
    Ok(0)
}

/// Reads one life of the topic until told to stop, or until the topic is gone.
async fn follow(
    client: Client,
    history: History,
    reader: u32,
    topic: String,
    name: Arc<str>,
    mut stopping: watch::Receiver<bool>,
) {
    let mut consumer = Reader::of_all(reader).consumer(&client, &history);
    let mut assigned = false;
    while !*stopping.borrow_and_update() {
        let result = if assigned {
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stop| *stop) => return,
                polled = consumer.poll(Duration::from_millis(200)) => polled,
            }
        } else {
            consumer.assign_topic(&topic, StartAt::Beginning).await.map(|()| Vec::new())
        };
        match result {
            Ok(records) => {
                assigned = true;
                records.iter().for_each(|record| history.record(read_event(reader, &name, record)));
            }
            Err(error) if error.is_retriable() => {}
            // The topic was deleted, as it should be.
            Err(error) => {
                history.record(Event::Failed { what: format!("reader {reader} of {name}"), why: error.to_string() });
                return;
            }
        }
    }
}

/// Gives the topic one more partition after each interval, up to `partitions_max`, until told to stop.
pub async fn add_partitions(
    client: Client,
    history: History,
    topic: String,
    partitions_max: u32,
    every: Duration,
    mut stopping: watch::Receiver<bool>,
) {
    while sleep_unless_stopped(&mut stopping, every).await {
        let admin = client.admin();
        let Ok(found) = admin.describe_topic(&topic).await else { continue };
        let more = found.partitions.len() as u32 + 1;
        if more > partitions_max {
            return;
        }
        if let Err(error) = admin.alter_topic(&topic, TopicAlteration::new().partitions(more)).await {
            history.record(Event::Failed { what: format!("give {topic} {more} partitions"), why: error.to_string() });
        }
    }
}
