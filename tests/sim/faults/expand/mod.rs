//! Turns an action into its steps. Targets are chosen by the roles that they have when the action begins.

mod controllers;
mod moves;
mod nodes;
mod outage;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use highwater_metadata::{ClusterImage, PartitionState};
use highwater_types::{BrokerId, TopicPartition, is_internal_topic};

use super::{Action, BucketFault, Episode, Fault, Kind};
use crate::administration::TopicChange;
use crate::cluster::broker_host;
use crate::rng::Rng;
use crate::swarm::Swarm;
use crate::workloads::reconfiguration::Reconfiguration;
use crate::workloads::steady::STEADY;

/// The state of the cluster when an action begins.
pub struct Stage<'a> {
    pub swarm: &'a Swarm,
    pub image: Arc<ClusterImage>,
    /// The brokers that belong to the cluster. There is at least one.
    pub brokers: Vec<BrokerId>,
    /// The brokers that faults keep down.
    pub down: Vec<BrokerId>,
    /// The host of the active controller.
    pub active_controller: Option<String>,
}

/// Returns the steps of the action. Their times count from its beginning.
pub fn expand(action: &Action, stage: &Stage<'_>) -> Episode {
    let rng = Rng::new(action.seed, "steps");
    let focus = action.focus.or_else(|| draw_focus(&rng, &stage.image));
    let mut script = Script { rng, stage, focus, lasts: action.lasts, at: Duration::ZERO, steps: Episode::new() };
    match action.kind {
        Kind::Crash => script.crash(false),
        Kind::Power => script.crash(true),
        Kind::Hang => script.hang(),
        Kind::Disk => script.disk(),
        Kind::Bits => script.flip_bits(),
        Kind::Network => script.network(),
        Kind::Clock => script.clock(),
        Kind::Restart => script.rolling_restart(),
        Kind::Members => script.member(),
        Kind::Descriptors => script.exhaust_descriptors(),
        Kind::RemovedFiles => script.remove_files(),
        Kind::Outage | Kind::EmptyDisk | Kind::EmptyDirectories | Kind::OldDisk | Kind::Unmounted | Kind::Swapped => {
            script.outage(action.kind);
        }
        Kind::Membership => script.change_quorum(),
        Kind::ControllerDisks => script.lose_controller_disks(),
        Kind::Restore => script.restore_metadata(),
        Kind::Moves => script.move_replicas(),
        Kind::LogMoves => script.move_logs(),
        Kind::Administration => {
            let topics =
                stage.image.topics.values().map(|topic| topic.name.to_string()).filter(|name| !is_internal_topic(name));
            // The steady clients do not expect to lose their topics.
            let topics = topics.filter(|name| !name.starts_with(STEADY));
            if let Some(topic) = script.rng.shuffled(topics).pop() {
                script.inject(Fault::ChangeTopic {
                    topic,
                    change: TopicChange::draw(&script.rng),
                    lasts: action.lasts,
                });
            }
        }
        Kind::Reconfiguration => script.inject(Fault::Reconfigure(Reconfiguration::draw(&script.rng))),
        Kind::Lasting => script.lasting_fault(),
        Kind::Bucket => {
            let fault = script.rng.pick(&BucketFault::ALL);
            script.for_a_while(Fault::Bucket(fault), Fault::BucketRecovers(fault));
        }
        kind => unreachable!("{kind} is not drawn as an action"),
    }
    script.steps
}

/// Draws a partition, mostly one that clients write to.
fn draw_focus(rng: &Rng, image: &ClusterImage) -> Option<TopicPartition> {
    let wants_internal = rng.chance(20);
    let topics = image.topics.values().filter(|topic| is_internal_topic(topic.name.as_str()) == wants_internal);
    rng.shuffled(topics.flat_map(|topic| topic.iter().map(|(partition, _)| partition))).pop()
}

/// An action whose steps are being written.
struct Script<'a> {
    rng: Rng,
    stage: &'a Stage<'a>,
    focus: Option<TopicPartition>,
    lasts: Duration,
    /// The time of the next step.
    at: Duration,
    steps: Episode,
}

impl Script<'_> {
    fn inject(&mut self, fault: Fault) {
        self.steps.push((self.at, fault));
    }

    fn wait(&mut self, millis: Range<u64>) {
        self.at += self.rng.millis(millis);
    }

    /// Injects a fault, and its end after the action's time.
    fn for_a_while(&mut self, begin: Fault, end: Fault) {
        self.inject(begin);
        self.steps.push((self.at + self.lasts, end));
    }

    /// Injects a fault for each host.
    fn for_each(&mut self, hosts: &[String], fault: impl Fn(String) -> Fault) {
        hosts.iter().for_each(|host| self.inject(fault(host.clone())));
    }

    /// Kills the host, or cuts its power if the seed has power losses, or shuts it down.
    fn take_down(&mut self, host: &str) {
        let host = host.to_owned();
        let power_loss = self.stage.swarm.has(Kind::Power) && self.rng.chance(30);
        self.inject(if self.rng.chance(20) { Fault::ShutDown { host } } else { Fault::Crash { host, power_loss } });
    }

    /// Starts the hosts in this order, with pauses in between.
    fn start_in_turn(&mut self, hosts: &[String], pause_ms: Range<u64>) {
        for host in hosts {
            self.inject(Fault::Restart { host: host.clone() });
            self.wait(pause_ms.clone());
        }
    }

    fn focus_state(&self) -> Option<&PartitionState> {
        self.stage.image.partition(self.focus?)
    }

    fn brokers(&self) -> Vec<String> {
        self.stage.brokers.iter().map(|id| broker_host(id.get())).collect()
    }

    fn nodes(&self) -> Vec<String> {
        [self.brokers(), self.stage.swarm.controllers()].concat()
    }

    /// Draws a role in the focus partition, and a broker that has it.
    fn broker(&self) -> String {
        let mut roles = vec![self.stage.brokers.clone()];
        if let Some(state) = self.focus_state() {
            let outside_isr = state.replicas.iter().copied().filter(|id| !state.isr.contains(id)).collect();
            let followers = state.isr.iter().copied().filter(|id| state.leader() != Some(*id)).collect();
            let leader = Vec::from_iter(state.leader());
            roles.extend([leader.clone(), leader, followers, outside_isr]);
            roles.extend([&state.elr, &state.adding, &state.removing].map(Vec::clone));
        }
        roles.retain(|brokers| !brokers.is_empty());
        broker_host(self.rng.pick(&self.rng.pick(&roles)).get())
    }

    /// Draws a controller, which is the active one in at least half of the cases.
    fn controller(&self) -> String {
        let active = self.stage.active_controller.clone().filter(|_| self.rng.chance(50));
        active.unwrap_or_else(|| self.rng.pick(&self.stage.swarm.controllers()))
    }

    fn node(&self) -> String {
        if self.rng.chance(60) { self.broker() } else { self.controller() }
    }

    /// Draws a node three times out of four, and otherwise a client.
    fn any_host(&self) -> String {
        if self.rng.chance(25) { self.rng.pick(&self.stage.swarm.clients()) } else { self.node() }
    }

    /// Draws one broker, or with this chance all of them.
    fn one_or_all_brokers(&self, percent: u64) -> Vec<String> {
        if self.rng.chance(percent) { self.rng.shuffled(self.brokers()) } else { vec![self.broker()] }
    }
}
