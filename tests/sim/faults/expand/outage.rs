//! Outages: brokers go down in a random order, something may happen to their disks, and they come back in another
//! order. These are the situations in which it matters which replica has the last committed records.

use std::ops::Range;

use super::Script;
use crate::cluster::DATA_DIRS;
use crate::faults::{Action, Fault, Kind};

impl Script<'_> {
    /// `kind` says what happens to the disks of some of the brokers while they are down.
    pub(super) fn outage(&mut self, kind: Kind) {
        let hosts = match self.rng.below(10) {
            0..3 if kind != Kind::Swapped => vec![self.broker()],
            3 => self.rng.shuffled(self.replicas_of_focus()),
            _ => self.rng.shuffled(self.brokers()),
        };
        // The broker that goes down last has most to lose.
        let mut victims: Vec<String> = hosts.iter().rev().cloned().collect();
        // A wrong mount often comes from a configuration that all brokers share.
        if !self.rng.chance(if kind == Kind::Unmounted { 75 } else { 50 }) {
            victims.truncate(self.rng.pick(&[1, 2]));
        }
        if kind == Kind::OldDisk {
            self.back_up(&victims);
        }
        self.go_down(&hosts);
        self.at += if hosts.len() == 1 { self.lasts } else { self.lasts / 4 };
        match kind {
            Kind::EmptyDisk => self.for_each(&victims, |host| Fault::NewDisk { host }),
            Kind::EmptyDirectories => self.for_each(&victims, |host| Fault::RemoveFiles { host }),
            Kind::OldDisk => self.for_each(&victims, |host| Fault::PutDiskBack { host }),
            Kind::Bits if self.rng.chance(50) => victims.iter().for_each(|host| self.hit_files(host)),
            Kind::Bits => victims.iter().for_each(|host| self.flip_any_bits(host)),
            Kind::Unmounted => return self.run_unmounted(hosts, &victims),
            Kind::Swapped => return self.run_swapped(hosts),
            _ => {}
        }
        self.come_back(hosts);
    }

    fn hit_files(&mut self, host: &str) {
        for _ in 0..self.rng.pick(&[1, 4]) {
            self.inject(Fault::BadFile { host: host.to_owned(), seed: self.rng.seed() });
        }
    }

    /// Copies the disks of brokers, and lets the copies age.
    fn back_up(&mut self, hosts: &[String]) {
        if self.stage.swarm.copies_running_brokers {
            self.for_each(hosts, |host| Fault::CopyDisk { host });
            return self.wait(self.rng.pick(&[0..500, 500..4_000, 6_000..12_000]));
        }
        self.for_each(hosts, |host| Fault::ShutDown { host });
        self.wait(50..400);
        self.for_each(hosts, |host| Fault::CopyDisk { host });
        self.start_in_turn(hosts, 0..50);
        self.wait(self.rng.pick(&[500..4_000, 6_000..12_000, 6_000..12_000]));
    }

    /// Takes the brokers down, simultaneously or one after the other. The operator may move replicas after the first
    /// one.
    pub(super) fn go_down(&mut self, hosts: &[String]) {
        let pause_ms = self.rng.pick(&[0..0, 150..700, 150..700, 150..700]);
        for (index, host) in hosts.iter().enumerate() {
            self.take_down(host);
            self.wait(pause_ms.clone());
            if index == 0 && self.stage.swarm.has(Kind::Moves) && self.rng.chance(50) {
                let lasts = self.lasts;
                let seed = self.rng.seed();
                self.wait(1..200);
                self.inject(Fault::Action(Action { kind: Kind::Moves, lasts, trigger: None, focus: self.focus, seed }));
                self.wait(700..1_500);
            }
        }
    }

    fn come_back(&mut self, hosts: Vec<String>) {
        self.come_back_after(hosts, 700..2_500);
    }

    /// Starts the brokers, which went down in this order. The first one often is alone for `head_start_ms`.
    pub(super) fn come_back_after(&mut self, mut hosts: Vec<String>, head_start_ms: Range<u64>) {
        match self.rng.below(5) {
            0 | 1 => hosts.reverse(),
            2 | 3 => {}
            _ => hosts = self.rng.shuffled(hosts),
        }
        let (first, others) = hosts.split_at(1);
        self.start_in_turn(first, if self.rng.chance(67) { head_start_ms } else { 0..300 });
        self.start_in_turn(others, 0..500);
    }

    /// The victims run on empty mount points for a while, and then get their disks back.
    fn run_unmounted(&mut self, hosts: Vec<String>, victims: &[String]) {
        let used = &DATA_DIRS[..self.stage.swarm.data_dirs];
        let data_dirs = if self.rng.chance(70) { used.to_vec() } else { vec![self.rng.pick(used)] };
        self.for_each(victims, |host| Fault::Unmount { host, data_dirs: data_dirs.clone() });
        self.come_back(hosts);
        self.wait(300..2_500);
        self.for_each(victims, |host| Fault::Crash { host, power_loss: false });
        self.for_each(victims, |host| Fault::Remount { host });
        self.come_back(victims.to_vec());
    }

    /// Two brokers have each other's disks, until somebody notices that they do not start.
    fn run_swapped(&mut self, hosts: Vec<String>) {
        let [.., a, b] = &hosts[..] else { return self.come_back(hosts) };
        let pair = [a.clone(), b.clone()];
        self.inject(Fault::SwapDisks { a: a.clone(), b: b.clone() });
        self.come_back(hosts);
        self.for_each(&pair, |host| Fault::Crash { host, power_loss: false });
        self.inject(Fault::Remount { host: pair[0].clone() });
        self.start_in_turn(&pair, 0..300);
    }
}
