//! A group of consumers. Each is a host of its own, which may die and come back. The workers of queues run there too.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use highwater_client::GroupConfig;
use highwater_testkit::History;
use highwater_testkit::history::{Event, FIRST_MEMBER_READER, Subscription};
use highwater_testkit::workloads::members;
use tokio::sync::watch;

use super::queues::Queues;
use super::{Fallible, PARTITIONS, PATIENCE, TOPIC, boxed, connect};
use crate::world::World;

/// A full group has as many members as partitions. If one is dead, another has two partitions.
pub const MEMBERS: u32 = PARTITIONS;
pub const GROUP: &str = "billing";
/// A member's number in the history is its host's number times this, plus how often the host has started.
pub const LIVES: u32 = 100;

/// The group's members. Clones share them.
#[derive(Clone)]
pub struct Members {
    history: History,
    /// How often each host has started.
    lives: Rc<BTreeMap<String, Cell<u32>>>,
    queues: Queues,
    stop: watch::Sender<bool>,
}

pub fn host(number: u32) -> String {
    format!("member-{number}")
}

impl Members {
    /// Registers the hosts. The first member is static: it gets its partitions back if it returns in time.
    pub fn join(sim: &mut turmoil::Sim<'_>, world: &World, history: &History, queues: &Queues) -> Self {
        let lives = (1..=world.swarm.member_count()).map(|number| (host(number), Cell::new(0))).collect();
        let group = Self {
            history: history.clone(),
            lives: Rc::new(lives),
            queues: queues.clone(),
            stop: watch::Sender::new(false),
        };
        for number in 1..=world.swarm.member_count() {
            let group = group.clone();
            let world = world.clone();
            sim.host(host(number), move || {
                let group = group.clone();
                let world = world.clone();
                async move { Box::pin(group.run(&world, number)).await.map_err(boxed) }
            });
        }
        group
    }

    async fn run(self, world: &World, host_number: u32) -> Fallible<()> {
        let host = host(host_number);
        let life = &self.lives[&host];
        life.set(life.get() + 1);
        let number = host_number * LIVES + life.get();
        let config = GroupConfig::new(GROUP).instance_id((host_number == 1).then(|| host.clone()));
        let client = connect(world, &host, PATIENCE).await?;
        let member = members::run_member(&client, self.history.clone(), number, TOPIC, config, self.stop.subscribe());
        tokio::join!(biased; member, self.queues.work(world, &host, host_number));
        Ok(())
    }

    /// Notes the crash of a host in the history: if it is a member, others may be assigned its partitions. Must be
    /// called for every crash.
    pub fn on_crash(&self, host: &str, at: Duration) {
        if let Some(life) = self.lives.get(host) {
            let number = host.rsplit('-').next().and_then(|text| text.parse::<u32>().ok()).unwrap_or_default();
            self.history.record_at(at, Event::MemberGone { member: number * LIVES + life.get() });
        }
    }

    /// Waits until the group has read every acknowledged record, and stops its members.
    pub async fn stop_after_all_is_read(&self, patience: Duration) -> Fallible<()> {
        let readers = FIRST_MEMBER_READER..u32::MAX;
        let subscription = Subscription {
            group: GROUP.into(),
            topic: TOPIC.into(),
            readers,
            starts_at_latest: false,
            leaves_in_order: false,
        };
        members::all_is_read(&self.history, subscription, patience).await?;
        self.stop.send_replace(true);
        Ok(())
    }
}
