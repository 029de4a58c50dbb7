//! Deletes records from the front of partitions, and then tries to read them.

use highwater_types::Offset;
use tokio::sync::watch;

use super::front::FrontReader;
use super::sleep_unless_stopped;
use crate::history::Event;

/// Deletes the older half of one partition after the other, until told to stop. After each deletion, `reader` tries
/// to read one of the deleted records.
pub async fn trim(reader: FrontReader, mut stopping: watch::Receiver<bool>) {
    let history = &reader.history;
    let mut turn = 0;
    while sleep_unless_stopped(&mut stopping, reader.every).await {
        let Some((partition, start, end)) = reader.next_partition(&mut turn).await else { continue };
        let before = Offset::new((start.get() + end.get()) / 2);
        history.record(Event::DeleteRecords { partition: partition.clone(), before });
        match reader.client.admin().delete_records(&partition.topic, partition.partition, Some(before)).await {
            Ok(start) => history.record(Event::Deleted { partition: partition.clone(), start }),
            Err(error) => {
                history
                    .record(Event::Failed { what: format!("delete records of {partition}"), why: error.to_string() });
                continue;
            }
        }
        reader.read_before(&partition, before).await;
    }
}
