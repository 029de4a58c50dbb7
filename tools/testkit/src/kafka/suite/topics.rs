//! The workloads that write and read one topic, without a group.

use highwater_types::Offset;

use super::App;
use super::readers::{POLL, Reader};
use crate::history::{Event, PartitionName};
use crate::kafka::consumer::OffsetReset;
use crate::kafka::producer::workloads::{
    Load, fence_one_another, transact, write, write_table, write_with_new_producers,
};
use crate::workloads::Fallible;

impl App {
    pub(super) async fn appends(&self) -> Fallible<()> {
        let (.., shown) = tokio::join!(
            biased;
            write(self.load(), self.stopping.clone()),
            write_with_new_producers(self.load(), self.stopping.clone()),
            self.visit(false),
            self.follow_and_probe(self.reader(&self.name, self.any_reset(), false), false),
        );
        shown?;
        self.read_whole(&self.name, false).await
    }

    pub(super) async fn transactions(&self) -> Fallible<()> {
        let id = |suffix| format!("{}-{suffix}", self.name).into();
        let (.., shown, transacted) = tokio::join!(
            biased;
            transact(self.load(), id("steady"), self.stopping.clone()),
            fence_one_another(self.load(), id("zombie"), self.stopping.clone()),
            self.visit(self.one_in(2)),
            self.follow_and_probe(self.reader(&self.name, OffsetReset::Earliest, true), false),
            self.probe_transaction(),
        );
        shown.and(transacted)?;
        self.read_whole_twice().await
    }

    pub(super) async fn trims(&self) -> Fallible<()> {
        let (.., shown, purged) = tokio::join!(
            biased;
            self.write_in_bursts(),
            self.follow_and_probe(self.reader(&self.name, self.any_reset(), self.one_in(3)), true),
            self.read_and_purge(),
        );
        shown.and(purged)?;
        self.read_whole(&self.name, false).await
    }

    pub(super) async fn retention(&self) -> Fallible<()> {
        let mut other = self.reader(&self.name, OffsetReset::Latest, false);
        let (.., shown) = tokio::join!(
            biased;
            self.write_in_bursts(),
            self.follow(&mut other, true),
            self.follow_and_probe(self.reader(&self.name, self.any_reset(), self.one_in(3)), true),
        );
        shown?;
        self.read_whole(&self.name, false).await
    }

    pub(super) async fn table(&self) -> Fallible<()> {
        let keyed = Load { has_keys: true, ..self.load() };
        let (.., shown) = tokio::join!(
            biased;
            write_table(self.load(), self.stopping.clone()),
            transact(keyed, format!("{}-steady", self.name).into(), self.stopping.clone()),
            self.try_to_empty(),
            self.visit(true),
            self.follow_and_probe(self.reader(&self.name, OffsetReset::Earliest, true), false),
        );
        shown?;
        self.read_whole_twice().await
    }

    /// Lets `reader` follow the topic until the load ends. Then it shows that the topic takes writes, and that the
    /// reader catches up.
    async fn follow_and_probe(&self, mut reader: Reader, is_slow: bool) -> Fallible<()> {
        self.follow(&mut reader, is_slow).await;
        self.probe().await?;
        self.catch_up(reader).await
    }

    /// Reads the topic whole with both isolation levels.
    async fn read_whole_twice(&self) -> Fallible<()> {
        self.read_whole(&self.name, true).await?;
        self.read_whole(&self.name, false).await
    }

    /// Reads, deletes what it has read, and spends some time on it, as Kafka Streams does with a repartition topic.
    async fn read_and_purge(&self) -> Fallible<()> {
        let mut reader = self.reader(&self.name, OffsetReset::Latest, false);
        let mut purged = vec![0; self.partitions().len()];
        while !self.is_stopping() {
            if !reader.consumer.poll(POLL).await.is_empty() {
                continue;
            }
            for (purged, partition) in purged.iter_mut().zip(0..) {
                let Some(read) = reader.consumer.position(partition).filter(|read| read.offset > *purged) else {
                    continue;
                };
                let before = Offset::new(read.offset);
                self.history().record(Event::DeleteRecords { partition: reader.consumer.name_of(partition), before });
                *purged = self.delete_records(partition, read.offset).await.unwrap_or(*purged);
            }
            self.pause(self.millis(0..3_000)).await;
        }
        self.catch_up(reader).await
    }

    /// Now and then tries to delete all records of a partition, like a tool that empties topics. The history has no
    /// [`Event::DeleteRecords`] for that, because a compacted topic must not lose a record to it.
    async fn try_to_empty(&self) {
        while self.pause(self.millis(3_000..15_000)).await {
            self.delete_records(self.any_partition(), -1).await;
        }
    }

    /// Asks once to delete the records before `before` (-1: the high watermark). Returns the new log start offset.
    async fn delete_records(&self, index: i32, before: i64) -> Option<i64> {
        let partition = PartitionName::new(&self.name, index.unsigned_abs());
        let deleted = self.admin().delete_records(&self.name, index, before).await;
        self.history().record(match &deleted {
            Ok(start) => Event::Deleted { partition, start: Offset::new(*start) },
            Err(error) => Event::Failed { what: format!("delete records of {partition}"), why: error.to_string() },
        });
        deleted.ok()
    }
}
