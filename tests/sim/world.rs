//! The state that all hosts of a simulation share: the seed, the connections, the clocks, the bucket, and a view of
//! the metadata.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use highwater_env::{CertificateNames, Env, SeededEntropy, WallClock};
use highwater_tests::net::Connections;
use highwater_tier::{BucketFaults, SimulatedBucket};
use highwater_types::TimestampMs;
use tokio::sync::watch;

use crate::committed::CommittedMetadata;
use crate::faults::{BucketFault, Kind};
use crate::node::Node;
use crate::swarm::Swarm;
use crate::tier;

/// Clones are the same world.
#[derive(Clone)]
pub struct World {
    pub swarm: Rc<Swarm>,
    pub connections: Connections,
    pub metadata: CommittedMetadata,
    /// Only the brokers of a tiered run use it.
    pub bucket: SimulatedBucket,
    /// False until the ACLs exist that clients need.
    are_clients_admitted: watch::Sender<bool>,
    /// How far each host's wall clock is off, in milliseconds.
    skews: Rc<RefCell<BTreeMap<String, Arc<AtomicI64>>>>,
    /// The milliseconds that [`World::pass_time`] has added to all wall clocks.
    passed: Arc<AtomicI64>,
}

/// A host's wall clock: simulated time, plus the time that all clocks have skipped, plus the host's error.
struct SimClock {
    passed: Arc<AtomicI64>,
    skew: Arc<AtomicI64>,
}

impl SimClock {
    fn ms_after(&self, elapsed: Duration) -> i64 {
        // An arbitrary start, in 2026.
        let now = 1_790_000_000_000 + elapsed.as_millis() as i64;
        now + self.passed.load(Ordering::Relaxed) + self.skew.load(Ordering::Relaxed)
    }
}

impl WallClock for SimClock {
    fn now_ms(&self) -> i64 {
        self.ms_after(turmoil::sim_elapsed().unwrap_or_default())
    }
}

impl World {
    pub fn new(swarm: Swarm) -> Self {
        let world = Self {
            bucket: SimulatedBucket::new(swarm.seed),
            are_clients_admitted: watch::Sender::new(!swarm.has(Kind::Administration)),
            connections: Connections::with_link(swarm.link),
            swarm: Rc::new(swarm),
            metadata: CommittedMetadata::default(),
            skews: Rc::default(),
            passed: Arc::default(),
        };
        world.set_bucket_faults(&[]);
        world
    }

    /// Replaces the faults that the bucket has.
    pub fn set_bucket_faults(&self, faults: &[BucketFault]) {
        let healthy = BucketFaults { latency: tier::latency(self.seed()), ..BucketFaults::default() };
        self.bucket.set_faults(faults.iter().fold(healthy, |others, fault| fault.added_to(others)));
    }

    pub fn admit_clients(&self) {
        self.are_clients_admitted.send_replace(true);
    }

    pub async fn clients_admitted(&self) {
        // This can't fail, because `self` has the sender.
        let _ = self.are_clients_admitted.subscribe().wait_for(|admitted| *admitted).await;
    }

    pub fn seed(&self) -> u64 {
        self.swarm.seed
    }

    /// The environment of a host from now on. After a restart the host gets other random numbers.
    pub fn env(&self, host: &str) -> Env {
        let life = turmoil::sim_elapsed().unwrap_or_default().as_nanos() as u64;
        let name =
            host.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |h, b| (h ^ u64::from(b)).wrapping_mul(0x0100_0000_01b3));
        Env {
            net: Arc::new(self.connections.net_for(host)),
            clock: Arc::new(self.clock(host)),
            entropy: Arc::new(SeededEntropy::new(self.seed() ^ name ^ life)),
        }
    }

    /// The environment of a program on `host` that shows a certificate of its own. Its random numbers differ from those
    /// of the host's other programs.
    pub fn env_with_certificate(&self, host: &str, certificate: CertificateNames) -> Env {
        let entropy = self.env(&certificate.subject).entropy;
        let net = self.connections.net_for(host).with_certificate(certificate);
        Env { net: Arc::new(net), entropy, ..self.env(host) }
    }

    /// Sets by how many milliseconds the host's wall clock is wrong.
    pub fn set_skew(&self, host: &str, ms: i64) {
        self.skew(host).store(ms, Ordering::Relaxed);
    }

    /// Lets all wall clocks jump ahead together. That stands for a time in which nothing happens, such as a day.
    pub fn pass_time(&self, ms: i64) {
        self.passed.fetch_add(ms, Ordering::Relaxed);
    }

    /// Lets the node's disk date its files by the host's wall clock. Call it before each step of the simulation.
    pub fn set_disk_time(&self, host: &str, node: &Node, elapsed: Duration) {
        if let Some(disk) = node.disk() {
            disk.set_time(TimestampMs::new(self.clock(host).ms_after(elapsed)));
        }
    }

    fn clock(&self, host: &str) -> SimClock {
        SimClock { passed: Arc::clone(&self.passed), skew: self.skew(host) }
    }

    fn skew(&self, host: &str) -> Arc<AtomicI64> {
        Arc::clone(self.skews.borrow_mut().entry(host.to_owned()).or_default())
    }
}
