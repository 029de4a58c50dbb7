//! Two pipelines in one group, each on a host that may die and come back. They copy records and commit copies and
//! offsets in one transaction.

use std::collections::BTreeSet;
use std::time::Duration;

use highwater_client::Client;
use highwater_testkit::History;
use highwater_testkit::history::Event;
use highwater_testkit::workloads::grpc_pipeline::GrpcPipeline;
use highwater_testkit::workloads::members::all_have_left;
use highwater_testkit::workloads::pipeline::{self, not_processed, record_offsets, run_pipeline};
use tokio::sync::watch;
use tokio::time::Instant;

use super::load::broker_addresses;
use super::{Fallible, PATIENCE, TOPIC, boxed, connect};
use crate::world::World;

const PIPELINES: u32 = 2;
const GROUP: &str = "totals";
/// The topic that the pipelines write to.
pub const OUT: &str = "totals";

/// The pipelines of the group. Clones share them.
#[derive(Clone)]
pub struct Pipelines(watch::Sender<bool>);

fn host(number: u32) -> String {
    format!("pipeline-{number}")
}

pub fn hosts() -> Vec<String> {
    (1..=PIPELINES).map(host).collect()
}

pub fn copies_event() -> Event {
    pipeline::copies_event(GROUP, TOPIC, OUT)
}

impl Pipelines {
    /// Registers the hosts. If `works` is false, they do nothing. With `has_grpc_client`, the second uses gRPC.
    pub fn start(
        sim: &mut turmoil::Sim<'_>,
        world: &World,
        history: &History,
        works: bool,
        has_grpc_client: bool,
    ) -> Self {
        let stop = watch::Sender::new(false);
        for (name, number) in world.swarm.pipelines().into_iter().zip(1..) {
            let stop = stop.clone();
            let world = world.clone();
            let history = history.clone();
            sim.host(name, move || {
                let stopping = stop.subscribe();
                let world = world.clone();
                let history = history.clone();
                async move {
                    // The host must exist anyway, because faults may name it. turmoil skips a host whose program has
                    // ended.
                    if !works {
                        return Ok(());
                    }
                    let client = connect(&world, &host(number), PATIENCE).await.map_err(boxed)?;
                    if has_grpc_client && number == 2 {
                        let (net, brokers) = (world.env(&host(number)).net, broker_addresses());
                        let pipeline =
                            GrpcPipeline { net, brokers, history: &history, group: GROUP, from: TOPIC, to: OUT };
                        if pipeline.run(stopping.clone()).await.is_ok() {
                            return Ok(());
                        }
                    }
                    run_pipeline(&client, &history, number, GROUP, [TOPIC, OUT], stopping).await;
                    Ok(())
                }
            });
        }
        Self(stop)
    }

    /// Waits until every acknowledged record is processed. Then stops the pipelines, and records the group's committed
    /// offsets.
    pub async fn stop_after_all_is_copied(
        &self,
        client: &Client,
        history: &History,
        patience: Duration,
    ) -> Fallible<()> {
        let deadline = Instant::now() + patience;
        let mut caught_up = BTreeSet::new();
        loop {
            let missing = not_processed(&history.events(), GROUP, [TOPIC, OUT], &caught_up);
            if missing.is_empty() {
                break;
            }
            if Instant::now() >= deadline {
                let what = format!("{} record(s) did not come out, such as {:?}", missing.len(), missing.first());
                return Err(format!("{what}; {}", describe_blockers(client).await).into());
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
            caught_up = pipeline::caught_up(client, GROUP, TOPIC).await.unwrap_or_default();
        }
        self.0.send_replace(true);
        all_have_left(client, GROUP, patience).await?;
        record_offsets(client, history, GROUP, TOPIC, patience).await?;
        Ok(())
    }
}

/// Describes what a stalled pipeline may wait for.
async fn describe_blockers(client: &Client) -> String {
    let admin = client.admin();
    let group = admin.describe_group(GROUP).await;
    let offsets = admin.group_offsets(GROUP).await;
    let transactions = admin.list_transactions().await;
    let hanging = admin.find_hanging_transactions(None, Duration::ZERO).await;
    format!("the group: {group:?}; its offsets: {offsets:?}; transactions: {transactions:?}; hanging: {hanging:?}")
}
