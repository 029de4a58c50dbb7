//! `highwater queue release` and `reject`: an operator decides about one record.

use clap::Args;
use highwater_client::{Intervention, Offset, PartitionId};

use super::require_queue;
use crate::args::{ConfirmArgs, ConnectArgs};
use crate::completion;
use crate::failure::{Failure, Outcome};
use crate::output::print_line;

#[derive(Debug, Args)]
pub struct RecordArgs {
    /// The queue.
    #[arg(add = completion::queues())]
    queue: String,
    /// The record, as `highwater queue describe` names it.
    #[arg(value_parser = parse_record, value_name = "TOPIC/PARTITION@OFFSET")]
    record: (String, PartitionId, Offset),
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

fn parse_record(text: &str) -> Result<(String, PartitionId, Offset), &'static str> {
    let parsed = text.split_once('/').and_then(|(topic, rest)| {
        let (partition, offset) = rest.split_once('@')?;
        let offset = offset.parse().ok().filter(|offset| *offset >= 0)?;
        Some((topic.to_owned(), PartitionId::new(partition.parse().ok()?), Offset::new(offset)))
    });
    parsed.ok_or("must be a topic, a partition and an offset, as in orders/3@17")
}

impl RecordArgs {
    pub async fn run(self, intervention: Intervention) -> Outcome {
        let (queue, (topic, partition, offset)) = (&self.queue, self.record);
        let name = format!("{topic}/{partition}@{offset}");
        let (effect, done) = match intervention {
            Intervention::Release => ("deliver", "released"),
            Intervention::Reject => ("give up on", "rejected"),
        };
        self.confirm
            .ask(&self.connect, &format!("This lets queue {queue} {effect} {name}, even if a worker holds it."))?;
        let admin = self.connect.connect().await?.admin();
        require_queue(&admin, queue).await?;
        // The leader would add the partition to the queue.
        if !admin.describe_queue(queue).await?.iter().any(|of| of.topic.as_str() == topic && of.partition == partition)
        {
            return Err(Failure::failed(format!("queue {queue:?} does not read {topic}/{partition}")));
        }
        admin.intervene_in_queue(queue, &topic, partition, offset, intervention).await?;
        print_line(format!("{name} is {done}"))
    }
}
