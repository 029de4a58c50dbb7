//! A topic that is deleted and created again under running clients, for clusters in which no fault does that.
//!
//! Requests that name a topic can reach the next topic of that name, and a consumer can't always notice that it reads
//! another topic. So nothing is promised about single records, and the clients record them in a history of their own.
//! The oracle gets what is promised: no client has a fatal error, no leader confirms a position in the deleted topic
//! that it can tell from its own, and the readers go on in the new topic.

use super::readers::POLL;
use super::{App, Workload};
use crate::history::{Event, History, ResetCause};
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
            if matches!(
                timed.event,
                Event::TopicWithdrawn { .. }
                    | Event::Fatal { .. }
                    | Event::Reset { cause: ResetCause::EpochOfDeletedTopic, .. }
            ) {
                self.history().record(timed.event);
            }
        }
        shown
    }

    async fn recreate_under_reader(&self) -> Fallible<()> {
        let mut reader = self.reader(&self.name, OffsetReset::Earliest, false);
        let follow = async {
            while !self.is_stopping() {
                reader.consumer.poll(POLL).await;
                if self.one_in(10) {
                    self.pause(self.millis(0..3_000)).await;
                }
            }
        };
        tokio::join!(biased; follow, self.recreate_repeatedly()).1?;
        self.probe().await?;
        self.catch_up(reader).await
    }

    async fn recreate_repeatedly(&self) -> Fallible<()> {
        while self.pause(self.millis(4_000..12_000)).await {
            self.history().record(Event::TopicWithdrawn { topic: self.name.clone() });
            self.admin().delete_topic(&self.name).await?;
            self.history().record(Event::TopicDeleted { topic: self.name.clone() });
            self.pause(self.millis(0..1_500)).await;
            for topic in Workload::Lives.topics(&self.config().prefix) {
                self.shared.create_topic(&topic).await?;
            }
        }
        Ok(())
    }
}
