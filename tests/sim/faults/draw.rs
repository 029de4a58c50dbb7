//! Draws a schedule of faults from a seed.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::ValueEnum as _;
use highwater_env::{Entropy, SeededEntropy};

use super::{Episode, Fault, Kind, Schedule, Way, directed, scaling};
use crate::cluster::{ALL_BROKERS, BROKERS, CONTROLLERS, broker_host, controllers};

/// What a schedule is drawn from. The same plan gives the same schedule.
#[derive(Debug, Clone)]
pub struct Plan {
    pub seed: u64,
    /// The kinds to draw from. A seed uses only some of them.
    pub kinds: BTreeSet<Kind>,
    /// How long faults are injected. All are over by then, except for some scenarios.
    pub lasts: Duration,
    /// Hosts of clients that may be cut off.
    pub clients: Vec<String>,
    /// Hosts of clients that may also die.
    pub members: Vec<String>,
}

/// How long a fault lasts: a minimum, and a random part of less than the second value. In milliseconds.
const LASTS_MS: (u64, u64) = (300, 3_700);
/// The pause between two faults of the same track, in the same form.
const PAUSE_MS: (u64, u64) = (300, 2_700);
/// No fault begins later than this before the end.
const LAST_BEGINS: Duration = Duration::from_secs(5);

impl Plan {
    /// Draws one to three tracks of faults, which overlap each other. So several nodes may be down or unreachable at
    /// the same time, and a partition may have no leader for a while. Bits flip on one broker only, because the
    /// others' copies must be able to heal it.
    pub fn draw(&self) -> Schedule {
        let random = SeededEntropy::new(self.seed.rotate_left(17));
        let others = self.kinds.iter().filter(|kind| **kind != Kind::Scaling);
        let (directed, asked): (Vec<Kind>, Vec<Kind>) = others.partition(|kind| kind.is_directed());
        // A seed does not use every kind, because some kinds hide the effects of others.
        let mut kinds: Vec<Kind> = asked.iter().copied().filter(|_| random.below(10) < 7).collect();
        if kinds.is_empty() {
            kinds = asked;
        }
        let corrupt = 1 + random.below(BROKERS.into()) as u32;
        let tracks = 1 + random.below(3);
        let scaling = scaling::draw(self, corrupt);
        let brokers = (1..=if scaling.is_empty() { BROKERS } else { ALL_BROKERS }).map(broker_host).collect();
        let draw = Draw { random, plan: self, brokers, corrupt: broker_host(corrupt) };
        let mut episodes = directed::draw(self, &directed);
        episodes.push(scaling);
        let has = |kind: &Kind| kinds.contains(kind);
        let nodes: Vec<Kind> = kinds.iter().copied().filter(|kind| !matches!(kind, Kind::Members)).collect();
        for _ in 0..if nodes.is_empty() { 0 } else { tracks } {
            draw.track(&mut episodes, |at, until| {
                let kind = nodes[draw.random.below(nodes.len() as u64) as usize];
                draw.draw_one(kind, at, until)
            });
        }
        if has(&Kind::Members) && !self.members.is_empty() {
            draw.track(&mut episodes, |at, until| draw.member(at, until));
        }
        episodes.retain(|episode| !episode.is_empty());
        episodes.sort_by_key(|episode| episode.first().map(|(at, _)| *at));
        Schedule(episodes)
    }

    /// Returns whether the plan has every kind of fault except the scenarios, as with `--faults all`.
    pub(super) fn is_every_kind_asked(&self) -> bool {
        Kind::value_variants().iter().all(|kind| kind.is_directed() || self.kinds.contains(kind))
    }
}

struct Draw<'a> {
    random: SeededEntropy,
    plan: &'a Plan,
    /// The hosts of brokers, with the spare ones if the run has any.
    brokers: Vec<String>,
    corrupt: String,
}

impl Draw<'_> {
    fn track(&self, episodes: &mut Vec<Episode>, one: impl Fn(Duration, Duration) -> Episode) {
        let mut at = self.millis((500, 3_000));
        while at + LAST_BEGINS < self.plan.lasts {
            let until = at + self.millis(LASTS_MS);
            episodes.push(one(at, until));
            at = until + self.millis(PAUSE_MS);
        }
    }

    fn millis(&self, (low, range): (u64, u64)) -> Duration {
        Duration::from_millis(low + self.random.below(range))
    }

    fn chance(&self, percent: u64) -> bool {
        self.random.below(100) < percent
    }

    fn pick(&self, hosts: &[String]) -> String {
        hosts[self.random.below(hosts.len() as u64) as usize].clone()
    }

    fn node(&self) -> String {
        self.pick(&[self.brokers.clone(), controllers()].concat())
    }

    fn broker(&self) -> String {
        self.pick(&self.brokers)
    }

    /// Draws a node three times out of four, and otherwise a client.
    fn any_host(&self) -> String {
        if self.chance(25) { self.pick(&self.plan.clients) } else { self.node() }
    }

    fn draw_one(&self, kind: Kind, at: Duration, until: Duration) -> Episode {
        match kind {
            Kind::Crash => self.crash(at, until),
            Kind::Power => self.power(at, until),
            Kind::Hang => {
                let host = self.node();
                vec![(at, Fault::Hang { host: host.clone() }), (until, Fault::Resume { host })]
            }
            Kind::Disk => self.disk(at, until),
            Kind::Bits => vec![(at, Fault::FlipBit { host: self.corrupt.clone() })],
            Kind::Network => self.network(at, until),
            Kind::Clock => self.clock(at, until),
            Kind::Restart => self.restart(at),
            Kind::Membership => self.membership(at),
            Kind::Members => self.member(at, until),
            // Scenarios are drawn in `directed`.
            _ => Episode::new(),
        }
    }

    fn crash(&self, at: Duration, until: Duration) -> Episode {
        let power_loss = false;
        match self.random.below(4) {
            0 | 1 => {
                let host = self.node();
                vec![(at, Fault::Crash { host: host.clone(), power_loss }), (until, Fault::Restart { host })]
            }
            2 => self.crash_at_call(at, until, power_loss),
            // All brokers at once, or all controllers.
            _ => {
                let hosts = if self.chance(50) { self.brokers.clone() } else { controllers() };
                self.all(&hosts, at, until, power_loss)
            }
        }
    }

    fn power(&self, at: Duration, until: Duration) -> Episode {
        let power_loss = true;
        match self.random.below(5) {
            0 | 1 => {
                let host = self.node();
                vec![(at, Fault::Crash { host: host.clone(), power_loss }), (until, Fault::Restart { host })]
            }
            2 => self.crash_at_call(at, until, power_loss),
            3 => self.all(&self.brokers, at, until, power_loss),
            _ => self.all(&[self.brokers.clone(), controllers()].concat(), at, until, power_loss),
        }
    }

    /// All hosts crash at once, and come back one by one.
    fn all(&self, hosts: &[String], at: Duration, until: Duration, power_loss: bool) -> Episode {
        let down = hosts.iter().map(|host| (at, Fault::Crash { host: host.clone(), power_loss }));
        let up = hosts.iter().map(|host| (until + self.millis((0, 800)), Fault::Restart { host: host.clone() }));
        down.chain(up).collect()
    }

    /// The broker dies in the middle of its disk operations, and perhaps again while it recovers.
    fn crash_at_call(&self, at: Duration, until: Duration, power_loss: bool) -> Episode {
        let host = self.broker();
        let mut episode = vec![
            (at, Fault::CrashAtCall { host: host.clone(), calls: 1 + self.random.below(400), power_loss }),
            (until, Fault::Restart { host: host.clone() }),
        ];
        if self.chance(50) {
            let again = until + Duration::from_millis(2);
            episode.push((
                again,
                Fault::CrashAtCall { host: host.clone(), calls: 1 + self.random.below(300), power_loss },
            ));
            episode.push((again + self.millis((300, 700)), Fault::Restart { host }));
        }
        episode
    }

    fn disk(&self, at: Duration, until: Duration) -> Episode {
        let host = self.broker();
        let soon = until + Duration::from_millis(100);
        // After a failed sync, data may be in the page cache and not on the device. Only a power loss shows the
        // difference. A process that is merely restarted would find the data in the cache, on any operating system.
        let after = |power_loss| {
            vec![
                (until, Fault::Crash { host: host.clone(), power_loss }),
                (until, Fault::DiskWorks { host: host.clone() }),
                (soon, Fault::Restart { host: host.clone() }),
            ]
        };
        let begins = |fault| vec![(at, fault)];
        match self.random.below(5) {
            0 => vec![(at, Fault::FullDisk { host: host.clone() }), (until, Fault::Space { host })],
            1 => [begins(Fault::FailSyncs { host: host.clone() }), after(true)].concat(),
            2 => [begins(Fault::FailWrites { host: host.clone() }), after(self.chance(50))].concat(),
            3 => [begins(Fault::FailReads { host: host.clone() }), after(self.chance(50))].concat(),
            _ => vec![(at, Fault::SlowDisk { host: host.clone() }), (until, Fault::FastDisk { host })],
        }
    }

    fn network(&self, at: Duration, until: Duration) -> Episode {
        let (a, b) = (self.any_host(), self.node());
        if a == b {
            return self.isolation(a, at, until);
        }
        match self.random.below(10) {
            0 | 1 => self.cut(vec![a], vec![b], at, until),
            2 => self.flapping(&a, &b, at, until),
            3 => self.isolation(b, at, until),
            4 => self.split(at, until),
            5 => vec![(at, Fault::Hold { a: a.clone(), b: b.clone() }), (until, Fault::Release { a, b })],
            6 => {
                let ms = 20 + self.random.below(1_500);
                vec![(at, Fault::Delay { a: a.clone(), b: b.clone(), ms }), (until, Fault::NoDelay { a, b })]
            }
            7 => vec![(at, Fault::Reset { host: a, peer: Some(b) })],
            8 => vec![(at, Fault::Reset { host: b, peer: None })],
            // Connections are reset again and again.
            _ => {
                let mut resets = vec![(at, Fault::Reset { host: b.clone(), peer: None })];
                let mut next = at + self.millis((20, 500));
                while next < until {
                    resets.push((next, Fault::Reset { host: b.clone(), peer: None }));
                    next += self.millis((20, 500));
                }
                resets
            }
        }
    }

    fn way(&self) -> Way {
        if self.chance(60) { Way::Both } else { Way::One }
    }

    fn cut(&self, from: Vec<String>, to: Vec<String>, at: Duration, until: Duration) -> Episode {
        let way = self.way();
        vec![(at, Fault::Cut { from: from.clone(), to: to.clone(), way }), (until, Fault::Heal { from, to, way })]
    }

    /// The link is cut and restored again and again.
    fn flapping(&self, a: &str, b: &str, at: Duration, until: Duration) -> Episode {
        let mut episode = Vec::new();
        let mut at = at;
        while at < until {
            let healed = at + self.millis((30, 600));
            episode.extend(self.cut(vec![a.to_owned()], vec![b.to_owned()], at, healed));
            at = healed + self.millis((30, 600));
        }
        episode
    }

    /// Cuts one host off from all others, in both directions or in one.
    fn isolation(&self, host: String, at: Duration, until: Duration) -> Episode {
        let mut others = [self.brokers.clone(), controllers(), self.plan.clients.clone()].concat();
        others.retain(|other| *other != host);
        let one = vec![host];
        if self.chance(50) { self.cut(one, others, at, until) } else { self.cut(others, one, at, until) }
    }

    /// Splits the nodes into two parts that can't reach each other. Clients reach both.
    fn split(&self, at: Duration, until: Duration) -> Episode {
        let (one, other): (Vec<_>, Vec<_>) =
            [self.brokers.clone(), controllers()].concat().into_iter().partition(|_| self.chance(40));
        if one.is_empty() || other.is_empty() {
            return Episode::new();
        }
        self.cut(one, other, at, until)
    }

    /// The clock jumps several times, forward or back, and is right in the end.
    fn clock(&self, at: Duration, until: Duration) -> Episode {
        let host = self.any_host();
        let mut episode = Vec::new();
        let mut at = at;
        while at < until {
            let range = [2_000, 60_000, 7_200_000][self.random.below(3) as usize];
            let ms = self.random.below(range) as i64 - range as i64 / 2;
            episode.push((at, Fault::Clock { host: host.clone(), ms }));
            at += self.millis((200, 2_000));
        }
        episode.push((until, Fault::Clock { host, ms: 0 }));
        episode
    }

    /// Shuts nodes down and starts them again: one after the other, as in a rolling upgrade, or a single one.
    fn restart(&self, at: Duration) -> Episode {
        let mut hosts = match self.random.below(4) {
            0 => self.brokers.clone(),
            1 => controllers(),
            _ => vec![self.node()],
        };
        let first = self.random.below(hosts.len() as u64) as usize;
        hosts.rotate_left(first);
        let gap = self.millis((200, 3_000));
        hosts.into_iter().zip(0u32..).map(|(host, turn)| (at + gap * turn, Fault::Stop { host })).collect()
    }

    /// Adds the waiting controller to the quorum and removes it again, or removes another controller and adds it
    /// again, or both.
    fn membership(&self, at: Duration) -> Episode {
        let spare = CONTROLLERS + 1;
        let other = 1 + self.random.below(CONTROLLERS);
        let mut changes = match self.random.below(3) {
            0 => vec![Fault::AddController { id: spare }, Fault::RemoveController { id: spare }],
            1 => vec![Fault::RemoveController { id: other }, Fault::AddController { id: other }],
            _ => vec![
                Fault::AddController { id: spare },
                Fault::RemoveController { id: other },
                Fault::AddController { id: other },
                Fault::RemoveController { id: spare },
            ],
        };
        let gap = self.millis((0, 3_000));
        changes.drain(..).zip(0u32..).map(|(change, turn)| (at + gap * turn, change)).collect()
    }

    fn member(&self, at: Duration, until: Duration) -> Episode {
        let host = self.pick(&self.plan.members);
        let broker = self.broker();
        match self.random.below(5) {
            0 | 1 => {
                vec![(at, Fault::Crash { host: host.clone(), power_loss: false }), (until, Fault::Restart { host })]
            }
            2 => self.cut(vec![host], vec![broker], at, until),
            3 => vec![(at, Fault::Reset { host, peer: None })],
            _ => {
                let (a, b) = (host, broker);
                vec![(at, Fault::Hold { a: a.clone(), b: b.clone() }), (until, Fault::Release { a, b })]
            }
        }
    }
}
