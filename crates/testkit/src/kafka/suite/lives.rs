//! A topic that is deleted and created again under running clients.
//!
//! Requests that name a topic can reach the next topic of that name, and a consumer can't always notice that it reads
//! another topic. So nothing is promised about single records, and the clients record them in a history of their own.
//! The oracle gets what is promised: no client has a fatal error, no leader confirms a position in the deleted topic
//! that it can tell from its own, and the readers go on in the new topic.

use super::readers::{POLL, Reader};
use super::{App, Workload};
use crate::history::{Event, History, ProgressSignal, ResetCause};
use crate::kafka::Context;
use crate::kafka::consumer::OffsetReset;
use crate::kafka::producer::workloads::{Load, transact, write};
use crate::workloads::Fallible;

impl App {
    pub(super) async fn lives(&self) -> Fallible<()> {
        let clients = Self { context: Context { history: History::new(), ..self.context.clone() }, ..self.clone() };
        let transactions = Load { pause: 2 * self.config().pace, ..clients.load() };
        let (.., shown) = tokio::join!(
            biased;
            write(clients.load(), self.stopping.clone()),
            transact(transactions, format!("{}-steady", self.name).into(), self.stopping.clone()),
            clients.recreate_under_reader(),
        );
        for timed in clients.history().events() {
            if matches!(timed.event, Event::Fatal { .. } | Event::Reset { cause: ResetCause::EpochOfDeletedTopic, .. })
            {
                self.history().record(timed.event);
            }
        }
        shown
    }

    async fn recreate_under_reader(&self) -> Fallible<()> {
        let mut reader = self.reader_of_lives();
        let follow = async {
            while !self.is_stopping() {
                self.poll_or_restart(&mut reader).await;
                if self.one_in(10) {
                    self.pause(self.millis(0..3_000)).await;
                }
            }
        };
        tokio::join!(biased; follow, self.recreate_repeatedly()).1?;
        self.probe().await?;
        let signal = ProgressSignal::CaughtUp { reader: reader.number, topic: reader.topic.clone() };
        let caught_up = async {
            let ends = self.admin().list_offsets(&self.name, OffsetReset::Latest).await?;
            while !reader.has_fetched_to(&ends) {
                self.poll_or_restart(&mut reader).await;
            }
            Ok(())
        };
        self.show(signal, caught_up).await
    }

    fn reader_of_lives(&self) -> Reader {
        let mut reader = self.reader(&self.name, OffsetReset::Earliest, false);
        reader.consumer.expect_deletions();
        reader
    }

    async fn poll_or_restart(&self, reader: &mut Reader) {
        reader.consumer.poll(POLL).await;
        if reader.consumer.needs_restart() {
            *reader = self.reader_of_lives();
        }
    }

    async fn recreate_repeatedly(&self) -> Fallible<()> {
        while self.pause(self.millis(4_000..12_000)).await {
            self.admin().delete_topic(&self.name).await?;
            self.pause(self.millis(0..1_500)).await;
            for topic in Workload::Lives.topics(&self.config().prefix) {
                self.shared.create_topic(&topic).await?;
            }
        }
        Ok(())
    }
}
