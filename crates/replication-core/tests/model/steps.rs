//! The steps of a history, and how they follow from a seed.
//!
//! A step does not depend on the state, so any part of a history is a history too. A step that is not possible does
//! nothing. A `broker` is an index from 0, and a `choice` selects one of the candidates, modulo their number.

use highwater_types::{Durability, UncleanElection};

#[derive(Debug, Clone, Copy)]
pub struct Setup {
    pub brokers: usize,
    /// The partition begins on this many brokers, and the first one leads.
    pub replicas: usize,
    pub min_insync: usize,
    pub durability: Durability,
    pub unclean_election: UncleanElection,
    /// The most records in the response to a fetch.
    pub records_max: usize,
    /// After the last step, this broker does not fetch although it is unfenced, if the others can do without it.
    pub silent: Option<usize>,
}

impl Setup {
    pub fn is_sync(&self) -> bool {
        self.durability == Durability::Sync
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Delivery {
    Arrives,
    /// The message arrives now, and stays in flight.
    Repeats,
    Lost,
}

/// A fault that changes a broker's disk. It kills the broker's process first.
#[derive(Debug, Clone, Copy)]
pub enum DiskFault {
    /// The machine loses power after it has written this part of the unsynced records.
    PowerLoss { sixteenths: usize },
    /// The broker gets a new, empty disk.
    Lose,
    /// The partition's directory is removed.
    RemoveLog,
    /// A record is corrupt, so that recovery keeps only this part of the log.
    Corrupt { sixteenths: usize },
    /// A bit flips in the last records of a broker that has crashed, and recovery takes that for a torn write.
    FlipBit { records: usize },
    /// The last backup takes the place of the data directory.
    PutBackBackup,
    /// An empty mount point takes the place of the disk. If that is so already, the disk is mounted again.
    ToggleMount,
}

#[derive(Debug, Clone, Copy)]
pub enum Step {
    /// Appends at one of the brokers that believe to be the leader.
    Append {
        choice: usize,
        count: usize,
        acks_all: bool,
    },
    DeleteRecords {
        choice: usize,
        sixteenths: usize,
    },
    /// Sends a follower's fetch.
    Fetch(usize),
    /// Delivers a follower's fetch and its response, and fsyncs the follower's log, with nothing in between.
    Exchange(usize),
    /// Asks the leader whether a retired log can be deleted.
    AskLeader(usize),
    /// Handles one of the messages in flight.
    Message {
        choice: usize,
        delivery: Delivery,
    },
    /// A leader stops waiting for the responses to its proposals. The proposals may still arrive.
    AbandonProposals {
        choice: usize,
    },
    SessionClosed {
        choice: usize,
        follower: usize,
    },
    Sync {
        broker: usize,
        sixteenths: usize,
    },
    Checkpoint(usize),
    /// Delivers the version of the metadata that is `ahead` versions after the broker's, or the newest.
    Metadata {
        broker: usize,
        ahead: usize,
    },
    /// Passes an older state of the partition to a leader, out of order.
    OldMetadata {
        choice: usize,
        back: usize,
    },
    /// The current process of this broker gets no more metadata, until the next such step or the end of the faults.
    StallMetadata(Option<usize>),
    /// Delivers the broker's reports. The controller unfences the broker if it is ready.
    Heartbeat(usize),
    /// Time passes. Only the leader on `broker` notices it, or every leader.
    Time {
        ms: u64,
        broker: Option<usize>,
    },
    /// Rounds in which all running brokers work undisturbed.
    Calm {
        rounds: usize,
    },
    /// All faults end until the cluster has recovered. Earlier faults excuse nothing after that.
    Recover,
    /// The broker's session times out.
    Fence(usize),
    /// The controller loses the sessions of all brokers. They all hear of it.
    FenceAll,
    /// The broker begins a controlled shutdown.
    Shutdown(usize),
    StopCleanly(usize),
    Crash(usize),
    /// Starts one of the brokers that are down. A `ready` one also gets the metadata, and sends a heartbeat.
    Start {
        choice: usize,
        ready: bool,
    },
    /// Injects the fault at each broker whose bit is set. With `restart`, they are ready again immediately.
    Disk {
        brokers: usize,
        fault: DiskFault,
        restart: bool,
    },
    /// Copies a data directory, also while its broker runs.
    Backup(usize),
    /// All brokers crash and are fenced in turn, `last` after the others.
    CrashAll {
        last: usize,
    },
    /// The timeout of the current election expires.
    TimeOut,
    /// All brokers stop, and the controller starts from a copy that is `back` versions old. `broker` is back first.
    RestoreMetadata {
        back: usize,
        broker: usize,
    },
    /// Makes the broker the preferred leader, and elects it.
    Elect(usize),
    /// Elects the broker. It is the first to hear of it, and appends immediately.
    Failover {
        broker: usize,
        count: usize,
    },
    /// The operator asks for an unclean election, whichever brokers are away.
    ElectUncleanly,
    MinInsync(usize),
    /// Moves the partition to the brokers whose bits are set.
    Move {
        brokers: usize,
    },
    CancelMove,
}

/// SplitMix64. The model has its own generator, so that no update of a library changes what a seed means.
struct Random {
    state: u64,
    brokers: usize,
    /// Only this broker's disk is copied or has faults.
    bad_disk: Option<usize>,
}

impl Random {
    fn below(&mut self, end: usize) -> usize {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.state ^ (self.state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % end as u64) as usize
    }
    fn one_of<T: Copy>(&mut self, values: &[T]) -> T {
        values[self.below(values.len())]
    }
    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }
    fn broker(&mut self) -> usize {
        self.below(self.brokers)
    }
    /// Returns the bits of a set of brokers that is not empty.
    fn broker_set(&mut self) -> usize {
        1 + self.below((1 << self.brokers) - 1)
    }
    fn choice(&mut self) -> usize {
        self.below(60)
    }
    fn sixteenths(&mut self) -> usize {
        self.below(17)
    }
    fn disk_fault(&mut self, fault: DiskFault) -> Step {
        let brokers = if self.one_in(4) { self.broker_set() } else { 1 << self.broker() };
        let bad_disk = self.bad_disk.filter(|_| !matches!(fault, DiskFault::PowerLoss { .. }));
        Step::Disk { brokers: bad_disk.map_or(brokers, |at| 1 << at), fault, restart: self.one_in(2) }
    }
}

/// A kind of step: its weight, and a function that draws one.
type Kind = (usize, fn(&mut Random) -> Step);

/// The kinds that every history has.
const WORK: &[Kind] = &[
    (24, |r| Step::Append { choice: r.choice(), count: 1 + r.below(3), acks_all: r.one_in(2) }),
    (20, |r| Step::Fetch(r.broker())),
    (44, |r| Step::Exchange(r.broker())),
    (10, |r| Step::AskLeader(r.broker())),
    (50, |r| Step::Message { choice: r.choice(), delivery: Delivery::Arrives }),
    (12, |r| Step::Sync { broker: r.broker(), sixteenths: r.one_of(&[16, 16, 11, 5]) }),
    (4, |r| Step::Checkpoint(r.broker())),
    (32, |r| Step::Metadata { broker: r.broker(), ahead: r.one_of(&[1, 1, 2, 3, 1000, 1000, 1000]) }),
    (16, |r| Step::Heartbeat(r.broker())),
    (12, |r| Step::Time { ms: 10 + r.below(1500) as u64, broker: None }),
    (14, |r| Step::Start { choice: r.choice(), ready: !r.one_in(3) }),
    (2, |_| Step::Calm { rounds: 1 }),
];

/// The kinds of which each history draws a subset, as in swarm testing.
const DISTURBANCES: &[Kind] = &[
    (8, |r| Step::Message { choice: r.choice(), delivery: Delivery::Repeats }),
    (6, |r| Step::Message { choice: r.choice(), delivery: Delivery::Lost }),
    (3, |r| Step::AbandonProposals { choice: r.choice() }),
    (2, |r| Step::SessionClosed { choice: r.choice(), follower: r.broker() }),
    (4, |r| Step::OldMetadata { choice: r.choice(), back: r.below(6) }),
    (3, |r| Step::Time { ms: r.one_of(&[100, 2500, 3500, 5000]), broker: Some(r.broker()) }),
    (5, |r| Step::Calm { rounds: 1 + r.below(4) }),
    (1, |_| Step::Recover),
    (3, |r| Step::StallMetadata(r.one_in(2).then(|| r.broker()))),
    (2, |r| Step::DeleteRecords { choice: r.choice(), sixteenths: r.sixteenths() }),
    (5, |r| Step::Fence(r.broker())),
    (1, |r| Step::Shutdown(r.broker())),
    (2, |r| Step::StopCleanly(r.broker())),
    (4, |r| Step::Crash(r.broker())),
    (1, |r| Step::CrashAll { last: r.broker() }),
    (2, |r| Step::Elect(r.broker())),
    (6, |r| Step::Failover { broker: r.broker(), count: r.below(3) }),
    (1, |r| Step::MinInsync(1 + r.below(3))),
    (3, |r| Step::Move { brokers: r.broker_set() }),
    (1, |_| Step::CancelMove),
    (3, |r| {
        let sixteenths = r.one_of(&[0, 0, 8, 16]);
        r.disk_fault(DiskFault::PowerLoss { sixteenths })
    }),
];

/// Like [`DISTURBANCES`], but drawn less often: the more of them a history has, the more is excused.
const BAD_DISKS: &[Kind] = &[
    (1, |r| r.disk_fault(DiskFault::Lose)),
    (1, |r| r.disk_fault(DiskFault::RemoveLog)),
    (5, |r| {
        if r.one_in(2) {
            Step::Backup(r.bad_disk.unwrap_or_else(|| r.broker()))
        } else {
            r.disk_fault(DiskFault::PutBackBackup)
        }
    }),
    (3, |r| r.disk_fault(DiskFault::ToggleMount)),
    (1, |r| {
        let sixteenths = r.below(16);
        r.disk_fault(DiskFault::Corrupt { sixteenths })
    }),
    (2, |r| {
        let records = 1 + r.below(4);
        r.disk_fault(DiskFault::FlipBit { records })
    }),
];

/// The kinds that cause unclean elections.
const UNCLEAN: &[Kind] = &[
    (1, |r| Step::RestoreMetadata { back: 1 + r.below(30), broker: r.broker() }),
    (2, |_| Step::ElectUncleanly),
    (6, |_| Step::TimeOut),
];

/// Returns the history of a seed.
pub fn draw(seed: u64) -> (Setup, Vec<Step>) {
    use UncleanElection::{Balanced, None, Proactive};
    let mut random = Random { state: seed, brokers: 0, bad_disk: Option::None };
    let brokers = random.one_of(&[3, 3, 3, 4, 4, 5]);
    random.brokers = brokers;
    let mut setup = Setup {
        brokers,
        replicas: random.one_of(&[1, 2, 2, 3, 3, 3, brokers, brokers]),
        min_insync: random.one_of(&[1, 1, 2, 2, 2, 2, 3]),
        durability: random.one_of(&[Durability::Sync, Durability::Replicated]),
        unclean_election: random.one_of(&[None, None, None, None, None, Balanced, Balanced, Proactive]),
        records_max: random.one_of(&[2, 4, 16]),
        silent: random.one_in(2).then(|| random.broker()),
    };
    // Half of the histories have the defaults and one bad disk, as the fault model has.
    if random.one_in(2) {
        random.bad_disk = Some(random.below(3));
        setup = Setup { replicas: 3, min_insync: 2, durability: Durability::Sync, unclean_election: None, ..setup };
    }
    // With many faults, few records are committed. With few, the faults seldom overlap.
    let pace = random.one_of(&[1, 1, 2, 3]);
    let mut kinds: Vec<Kind> = WORK.iter().map(|(weight, draw)| (weight * pace, *draw)).collect();
    let rarely = &[0, 0, 0, 1][..];
    let disk_factors = if random.bad_disk.is_some() { &[0, 1] } else { rarely };
    for (table, factors) in [(DISTURBANCES, &[0, 1, 1, 2][..]), (BAD_DISKS, disk_factors), (UNCLEAN, rarely)] {
        kinds.extend(table.iter().map(|(weight, draw)| (weight * random.one_of(factors), *draw)));
    }
    let urn: Vec<_> = kinds.iter().flat_map(|(weight, draw)| std::iter::repeat_n(*draw, *weight)).collect();
    let mut steps = Vec::new();
    for _ in 0..50 + random.below(400) {
        let step = random.one_of(&urn)(&mut random);
        if let Step::Disk { brokers, .. } = step
            && random.one_in(3)
        {
            steps.push(Step::CrashAll { last: brokers.ilog2() as usize });
        }
        if let Step::Backup(at) = step
            && random.bad_disk.is_none()
            && !random.one_in(4)
        {
            steps.push(Step::StopCleanly(at));
        }
        steps.push(step);
        // Random choice alone would hardly ever take the leader away while a broker replaces its log.
        if matches!(step, Step::Disk { restart: true, .. }) && random.one_in(4) {
            steps.push(Step::FenceAll);
        }
    }
    (setup, steps)
}
