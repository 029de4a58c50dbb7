//! Faults of processes, running disks, the network and clocks.

use std::time::Duration;

use super::Script;
use crate::cluster::{BROKERS, broker_host};
use crate::faults::{FAR_AHEAD_MS, Fault, Kind, NodeFault, Way};
use crate::rng::Rng;

impl Script<'_> {
    pub(super) fn crash(&mut self, power_loss: bool) {
        let hosts = match self.rng.below(10) {
            0..5 => vec![self.node()],
            5 | 6 => return self.crash_at_call(power_loss),
            7 => self.brokers(),
            8 if power_loss => self.nodes(),
            8 => self.stage.swarm.controllers(),
            _ => self.replicas_of_focus(),
        };
        self.for_each(&hosts, |host| Fault::Crash { host, power_loss });
        self.at += self.lasts;
        self.start_in_turn(&self.rng.shuffled(hosts), 0..300);
    }

    /// The broker dies in the middle of its disk operations, and perhaps again while it recovers.
    fn crash_at_call(&mut self, power_loss: bool) {
        let host = self.broker();
        let death = |calls: u64| Fault::CrashAtCall { host: host.clone(), calls: 1 + calls, power_loss };
        self.for_a_while(death(self.rng.below(400)), Fault::Restart { host: host.clone() });
        if self.rng.chance(50) {
            self.at += self.lasts + Duration::from_millis(2);
            self.inject(death(self.rng.below(300)));
            self.wait(300..1_000);
            self.inject(Fault::Restart { host });
        }
    }

    pub(super) fn hang(&mut self) {
        let host = self.node();
        self.for_a_while(Fault::Hang { host: host.clone() }, Fault::Resume { host });
    }

    pub(super) fn lasting_fault(&mut self) {
        let Some(fault) = self.stage.swarm.lasting else { return };
        let is_broker = fault.needs_broker() || self.rng.chance(70);
        let host = if is_broker { self.broker() } else { self.controller() };
        let (begin, end) = fault.steps(&host, &self.rng, self.stage);
        // Either end of a broken link may count as the faulty node. A controller can only fence the broker.
        let host = match (fault, &begin[0].1) {
            (NodeFault::OneLink, Fault::Cut { to, .. }) if !is_broker => to[0].clone(),
            _ => host,
        };
        self.for_a_while(Fault::Lasts { host, is_silent: is_broker && fault.is_silent() }, Fault::HasLasted);
        self.steps.extend(begin);
        self.steps.extend(end.into_iter().map(|(after, step)| (self.lasts + after, step)));
    }

    pub(super) fn disk(&mut self) {
        let hosts = self.one_or_all_brokers(20);
        let (failure, power_loss): (fn(String) -> Fault, bool) = match self.rng.below(5) {
            0 => return self.while_running(&hosts, |host| Fault::FullDisk { host }, |host| Fault::Space { host }),
            1 => return self.while_running(&hosts, |host| Fault::SlowDisk { host }, |host| Fault::FastDisk { host }),
            // After a failed sync, data may be in the page cache and not on the device. Only a power loss shows the
            // difference. A process that is merely restarted would find the data in the cache, on any operating system.
            2 => (|host| Fault::FailSyncs { host }, true),
            3 => (|host| Fault::FailWrites { host }, self.rng.chance(50)),
            _ => (|host| Fault::FailReads { host }, self.rng.chance(50)),
        };
        self.for_each(&hosts, failure);
        self.at += self.lasts;
        self.for_each(&hosts, |host| Fault::Crash { host, power_loss });
        self.for_each(&hosts, |host| Fault::DiskWorks { host });
        self.wait(100..200);
        self.start_in_turn(&hosts, 0..300);
    }

    pub(super) fn exhaust_descriptors(&mut self) {
        let hosts = self.one_or_all_brokers(50);
        self.while_running(&hosts, |host| Fault::FewFiles { host }, |host| Fault::ManyFiles { host });
    }

    fn while_running(&mut self, hosts: &[String], begin: fn(String) -> Fault, end: fn(String) -> Fault) {
        hosts.iter().for_each(|host| self.for_a_while(begin(host.clone()), end(host.clone())));
    }

    /// Old segments go bad on the same broker throughout a run, so that its corruption adds up.
    pub(super) fn flip_bits(&mut self) {
        let host = broker_host(1 + Rng::new(self.stage.swarm.seed, "bits").below(BROKERS.into()) as u32);
        match self.rng.below(4) {
            0 => self.inject(Fault::Spoil { host }),
            1 => (0..8).for_each(|_| self.inject(Fault::FlipOldBit { host: host.clone() })),
            2 => self.flip_any_bits(&self.broker()),
            _ => self.outage(Kind::Bits),
        }
    }

    pub(super) fn flip_any_bits(&mut self, host: &str) {
        if self.rng.chance(25) {
            return self.inject(Fault::FlipNewestBits { host: host.to_owned() });
        }
        for _ in 0..self.rng.pick(&[1, 4]) {
            self.inject(Fault::FlipBit { host: host.to_owned(), seed: self.rng.seed() });
        }
    }

    pub(super) fn remove_files(&mut self) {
        self.inject(Fault::RemoveFiles { host: self.broker() });
    }

    pub(super) fn network(&mut self) {
        let a = self.any_host();
        let b = self.node();
        if a == b {
            return self.isolate(a);
        }
        match self.rng.below(11) {
            0 | 1 => self.cut(vec![a], vec![b], self.lasts),
            // The link is cut and restored again and again.
            2 => {
                while self.at < self.lasts {
                    let lasts = self.rng.millis(30..630);
                    self.cut(vec![a.clone()], vec![b.clone()], lasts);
                    self.at += lasts + self.rng.millis(30..630);
                }
            }
            3 | 4 => self.isolate(b),
            // The nodes are split into two parts. Clients reach both.
            5 => {
                let mut one = self.rng.shuffled(self.nodes());
                let other = one.split_off(1 + self.rng.below(one.len() as u64 - 1) as usize);
                self.cut(one, other, self.lasts);
            }
            6 => self.for_a_while(Fault::Hold { a: a.clone(), b: b.clone() }, Fault::Release { a, b }),
            7 => {
                let ms = 20 + self.rng.below(1_500);
                self.for_a_while(Fault::Delay { a: a.clone(), b: b.clone(), ms }, Fault::NoDelay { a, b });
            }
            8 => self.inject(Fault::Reset { host: a, peer: Some(b) }),
            9 => self.inject(Fault::Reset { host: b, peer: None }),
            _ => {
                while self.at < self.lasts {
                    self.inject(Fault::Reset { host: b.clone(), peer: None });
                    self.wait(20..520);
                }
            }
        }
    }

    fn cut(&mut self, from: Vec<String>, to: Vec<String>, lasts: Duration) {
        let way = if self.rng.chance(60) { Way::Both } else { Way::One };
        self.inject(Fault::Cut { from: from.clone(), to: to.clone(), way });
        self.steps.push((self.at + lasts, Fault::Heal { from, to, way }));
    }

    /// Cuts one host off from all brokers, all controllers or everybody, in both directions or in one.
    fn isolate(&mut self, host: String) {
        let mut others = self.rng.pick(&[
            self.brokers(),
            self.stage.swarm.controllers(),
            [self.nodes(), self.stage.swarm.clients()].concat(),
        ]);
        others.retain(|other| *other != host);
        let (from, to) = if self.rng.chance(50) { (vec![host], others) } else { (others, vec![host]) };
        self.cut(from, to, self.lasts);
    }

    /// A clock jumps several times, forward or back, or that of a broker is weeks ahead. It is right in the end.
    pub(super) fn clock(&mut self) {
        if self.rng.chance(40) {
            let host = self.broker();
            return self
                .for_a_while(Fault::Clock { host: host.clone(), ms: FAR_AHEAD_MS }, Fault::Clock { host, ms: 0 });
        }
        let host = self.any_host();
        while self.at < self.lasts {
            let range = self.rng.pick(&[2_000, 60_000, 7_200_000]);
            self.inject(Fault::Clock { host: host.clone(), ms: self.rng.below(range) as i64 - range as i64 / 2 });
            self.wait(200..2_200);
        }
        self.steps.push((self.lasts, Fault::Clock { host, ms: 0 }));
    }

    /// Shuts nodes down and starts them again: one after the other, as in a rolling upgrade, or a single one.
    pub(super) fn rolling_restart(&mut self) {
        let hosts =
            self.rng.pick(&[self.brokers(), self.stage.swarm.controllers(), vec![self.node()], vec![self.node()]]);
        for host in self.rng.shuffled(hosts) {
            self.inject(Fault::Stop { host });
            self.at += self.lasts / 3;
        }
    }

    pub(super) fn member(&mut self) {
        let host = self.rng.pick(&self.stage.swarm.killable_clients());
        let broker = self.broker();
        match self.rng.below(5) {
            0 | 1 => self.for_a_while(Fault::Crash { host: host.clone(), power_loss: false }, Fault::Restart { host }),
            2 => self.cut(vec![host], vec![broker], self.lasts),
            3 => self.inject(Fault::Reset { host, peer: None }),
            _ => self
                .for_a_while(Fault::Hold { a: host.clone(), b: broker.clone() }, Fault::Release { a: host, b: broker }),
        }
    }

    /// The hosts of the focus partition's replicas, or of all brokers if there is no such partition.
    pub(super) fn replicas_of_focus(&self) -> Vec<String> {
        let replicas = self.focus_state().map_or(&self.stage.brokers, |state| &state.replicas);
        replicas.iter().map(|id| broker_host(id.get())).collect()
    }
}
