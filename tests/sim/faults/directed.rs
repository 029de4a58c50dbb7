//! Scenarios: sequences of faults that random choice hardly ever produces. Each tests one rule of replication,
//! storage or the quorum.
//!
//! The steps of a scenario are fixed. The seed decides which brokers it hits, and the exact times. Each broker leads
//! some partition, so the broker that a scenario calls the leader does lead one.
//!
//! A run fails if it leaves out a step of a scenario that `--faults` names.

mod bad_disk;
mod brokers;
mod quorum;
mod tiers;

use std::time::Duration;

use highwater_env::{Entropy, SeededEntropy};

use super::{Episode, Fault, Kind, Plan, Way};
use crate::cluster::{broker_host, brokers};

/// The pause before each scenario: a minimum, and a random part of less than the second value. In milliseconds.
const PAUSE_MS: (u64, u64) = (800, 700);
/// The usual maximum duration of a scenario. If a scenario takes longer, the load continues until it ends.
const LASTS_MAX: Duration = Duration::from_secs(11);

/// Draws scenarios of these kinds one after the other, for as long as there is time. At least one is drawn.
pub fn draw(plan: &Plan, kinds: &[Kind]) -> Vec<Episode> {
    let random = SeededEntropy::new(plan.swarm.seed.rotate_left(23) ^ 0x6469_7265_6374);
    let clients = plan.swarm.clients();
    let controllers = plan.swarm.controllers();
    let mut episodes = Vec::new();
    let mut at = Duration::ZERO;
    while !kinds.is_empty() && (episodes.is_empty() || at + LASTS_MAX < plan.lasts) {
        let kind = kinds[random.below(kinds.len() as u64) as usize];
        let mut scenario =
            Scenario { random: &random, clients: &clients, controllers: &controllers, at, episode: Episode::new() };
        scenario.wait(PAUSE_MS);
        scenario.play(kind);
        at = scenario.at;
        episodes.push(scenario.episode);
    }
    episodes
}

/// A scenario that is being written: its faults so far, and the time of the next one.
struct Scenario<'a> {
    random: &'a SeededEntropy,
    clients: &'a [String],
    controllers: &'a [String],
    at: Duration,
    episode: Episode,
}

impl Scenario<'_> {
    fn play(&mut self, kind: Kind) {
        match kind {
            Kind::LeftBehind => self.left_behind(),
            Kind::Rejoin => self.rejoin(),
            Kind::Stale => self.stale(),
            Kind::Shrink => self.shrink(),
            Kind::Cascade => self.cascade(),
            Kind::StaleEpochCache => self.stale_epoch_cache(),
            Kind::Deposed => self.deposed(),
            Kind::PowerLossDuringFsync => self.power_loss_during_fsync(),
            Kind::ControllersRestart => self.controllers_restart(),
            Kind::DoubleVote => self.double_vote(),
            Kind::Absent => self.absent(),
            Kind::BitRot => self.bit_rot(48, |host| Fault::FlipOldBit { host }),
            Kind::CorruptSegments => self.bit_rot(3, |host| Fault::Spoil { host }),
            Kind::SnapshotReturnsFirst => self.snapshot_returns_first(),
            Kind::CorruptReturnsFirst => self.corrupt_returns_first(),
            Kind::Wiped => self.wiped(),
            Kind::Cancelled => self.cancelled(),
            Kind::Returned => self.returned(),
            Kind::BucketOutage => self.bucket_outage(),
            Kind::DeposedUploader => self.deposed_uploader(),
            Kind::RetryAtTierEnd => self.retry_at_tier_end(),
            Kind::DivergedFromTier => self.diverged_from_tier(),
            // `draw` handles the kinds that are not scenarios.
            _ => {}
        }
    }

    /// Leaves alive only the replica that lacks committed records. It is cut off while the others commit more, and
    /// then both of them die. It must not lead (T17), because it would lose those records.
    fn left_behind(&mut self) {
        let [leader, follower, behind] = self.shuffled_brokers();
        let others = [leader, follower];
        self.drop_from_isr(&behind, &others);
        self.wait((500, 1_500));
        self.kill(&others);
        self.release(&behind, &others);
        self.wait((1_500, 1_500));
        self.start(&others);
        self.wait((1_000, 1_000));
    }

    /// A replica comes back, and the others die at that moment. There are two variants.
    ///
    /// In the first, the replica has asked for the records that it lacks, and has no space to store them. In the
    /// second, it is in the ISR already, but the leader has not heard so. This tests that the high watermark waits
    /// for the maximal ISR (T11), which has all members of the committed ISR and of the proposed one.
    ///
    /// Example: the ISR is {1, 2}, and broker 1 leads. Broker 3 has caught up to offset 100, and broker 1 proposes
    /// {1, 2, 3}. The controllers accept, but their response is lost. Then broker 3 is cut off. Records from offset 100
    /// on must not be committed with brokers 1 and 2 alone. If these two die now, broker 3 leads, and it has the
    /// records below 100 only.
    fn rejoin(&mut self) {
        let [leader, follower, behind] = self.shuffled_brokers();
        let others = [leader.clone(), follower];
        self.drop_from_isr(&behind, &others);
        self.wait((500, 1_000));
        if self.chance(50) {
            self.inject(Fault::FullDisk { host: behind.clone() });
            self.release(&behind, &others);
            self.wait((300, 700));
            self.kill(&others);
            self.inject(Fault::Space { host: behind });
        } else {
            let leader = [leader];
            let one = [behind.clone()];
            self.cut(self.controllers, &leader, Way::One);
            self.wait((30, 50));
            self.release(&behind, &others);
            self.wait((200, 300));
            self.cut(&one, &others, Way::Both);
            self.wait((400, 600));
            self.kill(&others);
            self.heal(&one, &others, Way::Both);
            self.heal(self.controllers, &leader, Way::One);
        }
        self.wait((1_500, 1_500));
        self.start(&others);
        self.wait((1_000, 1_000));
    }

    /// A leader's proposal to add a replica to the ISR is delayed on its way to the controllers. It must not be
    /// accepted any more when it arrives. Then the brokers die that have all records.
    ///
    /// There are two variants. In the first, the replica has restarted with an empty disk, which its new broker epoch
    /// tells (T8). In the second, another broker leads and has written records that the replica lacks, which the
    /// partition epoch tells (T13).
    fn stale(&mut self) {
        let [leader, follower, behind] = self.shuffled_brokers();
        let others = [leader.clone(), follower.clone()];
        let one = [behind.clone()];
        self.drop_from_isr(&behind, &others);
        self.wait((500, 500));
        self.hold(&leader, self.controllers);
        self.wait((30, 50));
        self.release(&behind, &others);
        self.wait((200, 300));
        let gone = if self.chance(50) {
            self.kill(&one);
            self.inject(Fault::NewDisk { host: behind.clone() });
            self.hold(&behind, &others);
            self.wait((100, 100));
            self.start(&one);
            self.wait((500, 200));
            self.release(&leader, self.controllers);
            self.wait((100, 400));
            self.kill(&others);
            self.release(&behind, &others);
            others
        } else {
            let leader = [leader];
            let successors = [follower, behind];
            self.cut(&leader, &successors, Way::Both);
            self.wait((4_000, 700));
            self.release(&leader[0], self.controllers);
            self.wait((100, 400));
            self.kill(&successors);
            self.heal(&leader, &successors, Way::Both);
            successors
        };
        self.wait((1_500, 1_500));
        self.start(&gone);
        self.wait((1_000, 1_000));
    }

    /// The followers die one after the other, the second one while it lacks records of the leader. Then the leader
    /// dies too, and the second follower is back first.
    ///
    /// The leader must not commit records while it is alone, with `min.insync.replicas=2` (T14). Otherwise they are
    /// lost when the second follower leads.
    fn shrink(&mut self) {
        let [leader, second, first] = self.shuffled_brokers().map(|host| [host]);
        self.kill(&first);
        self.wait((300, 500));
        self.cut(&leader, &second, Way::Both);
        self.wait((300, 500));
        self.kill(&second);
        self.heal(&leader, &second, Way::Both);
        self.wait((800, 700));
        self.kill(&leader);
        self.wait((300, 500));
        self.start(&second);
        self.wait((1_000, 1_000));
        self.start(&leader);
        self.start(&first);
        self.wait((1_000, 1_000));
    }

    /// Leaders die one after the other. When they come back, each must truncate its log where it diverges from that of
    /// the leader, by leader epoch (T1, T2).
    ///
    /// Example: broker 1 leads in epoch 1 and writes the offsets 0 to 9. Broker 2 has all of them, and broker 3 only
    /// 0 to 7. Broker 1 dies. Broker 2 leads in epoch 2, writes 10 and 11, and dies. Broker 3 leads in epoch 3 and
    /// writes 8 to 14. Now broker 2 comes back with log end offset 12. Offsets 8 to 11 are other records in its log
    /// than in the leader's, so it must truncate its log at 8. No comparison of offsets or high watermarks shows that,
    /// only the leader epochs do.
    ///
    /// In half of the runs no client reaches the third broker, so its epoch has no records.
    fn cascade(&mut self) {
        let [first, second, third] = self.shuffled_brokers().map(|host| [host]);
        let unreached = self.chance(50);
        self.cut(&second, &third, Way::Both);
        self.wait((50, 150));
        self.cut(&first, &third, Way::One);
        self.wait((100, 300));
        self.kill(&first);
        self.heal(&first, &third, Way::One);
        self.wait((800, 700));
        self.kill(&second);
        if unreached {
            self.cut(self.clients, &third, Way::Both);
        }
        self.heal(&second, &third, Way::Both);
        self.wait((400, 400));
        self.start(&second);
        self.wait((700, 800));
        if !unreached {
            self.start(&first);
            self.wait((700, 800));
        }
        self.kill(&third);
        if unreached {
            self.heal(self.clients, &third, Way::Both);
            self.start(&first);
        }
        self.wait((1_000, 1_000));
        self.start(&third);
        self.wait((1_000, 500));
        self.kill(&second);
        self.wait((1_000, 500));
        self.start(&second);
        self.wait((500, 500));
    }

    /// Tests that a broker truncates its list of leader epochs together with its log (T3).
    ///
    /// The first and the second broker each lead for one epoch, and write records that the third one lacks. Then the
    /// third leads. The second comes back, truncates these records, and stores others in their place. Then the second
    /// leads, and the first comes back, which still has all of its records. The second must tell it where their logs
    /// diverge. With epochs left over from the records that it has truncated, it would name an offset that is too high.
    fn stale_epoch_cache(&mut self) {
        let [first, second, third] = self.shuffled_brokers().map(|host| [host]);
        let both = [first[0].clone(), second[0].clone()];
        self.cut(&both, &third, Way::Both);
        self.wait((150, 250));
        self.kill(&first);
        self.wait((800, 500));
        self.kill(&second);
        self.heal(&both, &third, Way::Both);
        self.wait((500, 500));
        self.start(&second);
        self.wait((2_000, 1_000));
        self.kill(&third);
        self.wait((500, 300));
        self.start(&first);
        self.wait((1_500, 1_000));
        self.kill(&second);
        self.start(&third);
        self.wait((1_500, 500));
        self.start(&second);
        self.wait((500, 500));
    }

    /// A leader has records that are not committed, and loses its leadership: it dies, is told to stop, or is cut off
    /// from the controllers. It comes back, and leads again when its followers die. So these records may be committed
    /// after all, and producers that waited must have been told that the outcome is unknown (T15, T25).
    ///
    /// Usually both followers lack the records. In one variant one follower has them, and no client reaches it for a
    /// while.
    fn deposed(&mut self) {
        let [leader, successor, other] = self.shuffled_brokers();
        let leader = [leader];
        let followers = [successor, other];
        let way = self.random.below(4);
        let (has, lacks) = followers.split_at(usize::from(way == 0));
        self.cut(&leader, lacks, Way::Both);
        if way == 0 {
            self.cut(self.clients, has, Way::Both);
            // Open connections are reset, so that a new leader can't respond on them either.
            for client in self.clients {
                self.inject(Fault::Reset { host: has[0].clone(), peer: Some(client.clone()) });
            }
        }
        self.wait((200, 300));
        match way {
            0 => {
                self.inject(Fault::Stop { host: leader[0].clone() });
                self.wait((2_500, 500));
                self.heal(self.clients, has, Way::Both);
            }
            1 => {
                self.inject(Fault::Stop { host: leader[0].clone() });
                self.wait((600, 600));
            }
            2 => {
                self.kill(&leader);
                self.wait((500, 500));
                self.start(&leader);
            }
            _ => {
                self.cut(&leader, self.controllers, Way::Both);
                self.wait((3_300, 700));
                self.heal(&leader, self.controllers, Way::Both);
                self.wait((200, 300));
            }
        }
        self.heal(&leader, lacks, Way::Both);
        self.wait((1_500, 1_000));
        self.kill(&followers);
        self.wait((1_000, 1_000));
        self.start(&followers);
        self.wait((1_000, 1_000));
    }

    /// A replica is away for long enough that a topic is deleted and created again, or that a log is compacted. Then
    /// the others die one after the other, and this replica leads.
    fn absent(&mut self) {
        let [absent, one, other] = self.shuffled_brokers().map(|host| [host]);
        self.kill(&absent);
        self.wait(if self.chance(50) { (3_300, 1_000) } else { (11_000, 1_000) });
        self.start(&absent);
        self.wait((1_000, 500));
        self.kill(&one);
        self.wait((400, 400));
        self.kill(&other);
        self.wait((300, 300));
        self.start(&one);
        self.start(&other);
    }

    /// All brokers lose power while their disks are slow or fail to sync, perhaps with the controllers. Nothing that
    /// was acknowledged may be missing (T43, T44).
    fn power_loss_during_fsync(&mut self) {
        let fails = self.chance(50);
        let all = if self.chance(50) { brokers() } else { [&brokers(), self.controllers].concat() };
        for host in brokers() {
            self.inject(if fails { Fault::FailSyncs { host } } else { Fault::SlowDisk { host } });
        }
        self.wait((300, 700));
        for host in all.clone() {
            self.inject(Fault::Crash { host, power_loss: true });
        }
        for host in brokers() {
            self.inject(if fails { Fault::DiskWorks { host } } else { Fault::FastDisk { host } });
        }
        for host in all {
            self.wait((100, 200));
            self.inject(Fault::Restart { host });
        }
        self.wait((1_500, 1_000));
    }

    /// Takes a replica out of the ISR: restarts it, and holds back its messages to and from the others. It is up
    /// again, but can't catch up until the messages are released.
    fn drop_from_isr(&mut self, behind: &str, others: &[String]) {
        let one = [behind.to_owned()];
        self.kill(&one);
        self.hold(behind, others);
        self.wait((300, 300));
        self.start(&one);
        self.wait((500, 500));
    }

    /// The brokers in random order.
    fn shuffled_brokers(&self) -> [String; 3] {
        self.shuffled_ids().map(broker_host)
    }

    fn chance(&self, percent: u64) -> bool {
        self.random.below(100) < percent
    }

    fn wait(&mut self, (low, range): (u64, u64)) {
        self.at += Duration::from_millis(low + self.random.below(range));
    }

    fn inject(&mut self, fault: Fault) {
        self.episode.push((self.at, fault));
    }

    fn kill(&mut self, hosts: &[String]) {
        hosts.iter().for_each(|host| self.inject(Fault::Crash { host: host.clone(), power_loss: false }));
    }

    fn start(&mut self, hosts: &[String]) {
        hosts.iter().for_each(|host| self.inject(Fault::Restart { host: host.clone() }));
    }

    /// Holds back all messages between `a` and the others. None is lost.
    fn hold(&mut self, a: &str, others: &[String]) {
        others.iter().for_each(|b| self.inject(Fault::Hold { a: a.to_owned(), b: b.clone() }));
    }

    fn release(&mut self, a: &str, others: &[String]) {
        others.iter().for_each(|b| self.inject(Fault::Release { a: a.to_owned(), b: b.clone() }));
    }

    fn cut(&mut self, from: &[String], to: &[String], way: Way) {
        self.inject(Fault::Cut { from: from.to_vec(), to: to.to_vec(), way });
    }

    fn heal(&mut self, from: &[String], to: &[String], way: Way) {
        self.inject(Fault::Heal { from: from.to_vec(), to: to.to_vec(), way });
    }
}
