//! The choices of a seed before its run begins: the kinds of faults, the shape of the cluster, and the topic configs.
//!
//! Each seed uses a random subset of the kinds, as in swarm testing (Groce et al., ISSTA 2012). A seed with few kinds
//! repeats them until rare states are reached, and a seed with many lets them meet.

use std::collections::BTreeSet;
use std::fmt;

use clap::ValueEnum as _;
use highwater_client::NewTopic;
use highwater_tests::link::Link;
use serde::{Deserialize, Serialize};

use crate::cluster::BROKERS;
use crate::faults::{Kind, NodeFault};
use crate::rng::Rng;
use crate::size::Size;
use crate::workloads::mix::{Mix, Workload};
use crate::workloads::{REPLICAS, TOPICS_WITHOUT_COORDINATORS};

/// The chance of [`Kind::Moves`] and [`Kind::Configs`], whatever the density. They matter together with all other
/// kinds.
const COMMON_PERCENT: u64 = 55;
/// The chance that a seed with disk faults lets them exceed the fault model.
const RECKLESS_PERCENT: u64 = 10;
/// The chance of [`Kind::Bucket`] in a tiered run.
const BUCKET_PERCENT: u64 = 70;
/// The chance of [`Kind::Administration`] in a small run.
const ADMINISTRATION_PERCENT: u64 = 50;
/// The chance of [`Kind::Reconfiguration`].
const RECONFIGURATION_PERCENT: u64 = 30;
/// The chance that a small run has only [`Kind::Lasting`].
const LASTING_PERCENT: u64 = 25;
/// The chance that a small run has [`Kind::Moments`], and at most one other kind.
const MOMENTS_PERCENT: u64 = 15;
/// The chance that nodes are distant, that their links are slow, and that brokers have small budgets. Each is drawn
/// alone.
const SCARCITY_PERCENT: u64 = 10;
/// With this cache, a leader serves all but the newest records from its disk.
const SMALL_CACHE_BYTES: usize = 8 << 10;
/// The chance that a tiered run with drawn faults also has a scenario of tiered storage, which overlaps with them.
const TIER_SCENARIO_PERCENT: u64 = 30;

/// Regressions store these choices. Smaller ones, such as topic configs and the rates of workloads, follow from `seed`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Swarm {
    pub seed: u64,
    pub size: Size,
    /// The workloads that run besides those that always do.
    #[serde(rename = "workloads")]
    pub mix: Mix,
    #[serde(rename = "faults")]
    pub kinds: BTreeSet<Kind>,
    /// The fault of a run with [`Kind::Lasting`].
    pub lasting: Option<NodeFault>,
    /// The scenario that the seed adds to `kinds` if the run is tiered.
    #[serde(skip)]
    pub tier_scenario: Option<Kind>,
    /// Faults may exceed the fault model, as a second bad replica does. In other seeds such a fault is left out.
    pub is_reckless: bool,
    /// The number of brokers that the cluster starts with.
    pub brokers: u32,
    /// The number of data directories of each broker.
    pub data_dirs: usize,
    /// The number of partitions of each internal topic. `None`: the default.
    pub internal_partitions: Option<u32>,
    /// `None`: the default.
    pub checkpoint_interval_ms: Option<u64>,
    /// The size of each broker's cache of batches. `None`: the default, which holds all records of a run.
    pub cache_bytes: Option<usize>,
    /// The size of the journals. All of them wrap during a run, and the smallest are often full.
    pub journal_bytes: u64,
    /// Brokers create all logs as they create thousands: with a placeholder, and without files.
    pub creates_in_bulk: bool,
    /// Brokers open and close their logs as they do with thousands: with a few syncs of the file system.
    pub syncs_together: bool,
    /// Brokers verify all their records every second.
    pub scrubs: bool,
    /// [`Kind::OldDisk`] copies the disks of running brokers. Otherwise it stops them for that.
    pub copies_running_brokers: bool,
    /// The brokers' budgets for produce requests and fetch responses hold only a few batches.
    pub has_small_limits: bool,
    /// The link between any two nodes.
    pub link: Link,
}

/// The values of the fields that a regression's file lacks. Give a new field the value with which runs stay as they
/// were.
impl Default for Swarm {
    fn default() -> Self {
        Self {
            seed: 1,
            size: Size::Small,
            mix: Mix::new(),
            kinds: BTreeSet::new(),
            lasting: None,
            tier_scenario: None,
            is_reckless: false,
            brokers: BROKERS,
            data_dirs: 1,
            internal_partitions: None,
            checkpoint_interval_ms: None,
            cache_bytes: None,
            journal_bytes: 0,
            creates_in_bulk: false,
            syncs_together: false,
            scrubs: false,
            copies_running_brokers: false,
            has_small_limits: false,
            link: Link::default(),
        }
    }
}

/// The drawn settings of a topic.
pub struct TopicShape {
    pub replicas: u32,
    /// The topic has `durability=replicated`.
    pub is_replicated: bool,
    /// The number of bytes of a segment, for topics whose workloads need no certain one.
    pub segment_bytes: u32,
    pub configs: Vec<(&'static str, &'static str)>,
}

impl TopicShape {
    /// Returns the topic with the drawn configs, which replace those that it has.
    pub fn configure(&self, topic: NewTopic) -> NewTopic {
        self.configs.iter().fold(topic, |topic, (key, value)| topic.config(*key, *value))
    }
}

impl Swarm {
    /// Draws a subset of the kinds if `asked` is [`Kind::swarm`], and otherwise takes all that are asked for.
    pub fn draw(seed: u64, size: Size, asked: &BTreeSet<Kind>) -> Self {
        let rng = Rng::new(seed, "swarm");
        let mut kinds = if *asked == Kind::swarm() { draw_kinds(seed, size, &rng) } else { asked.clone() };
        // The guides cover lost disks of controllers only for a quorum that does not change at the same time.
        if kinds.contains(&Kind::ControllerDisks) || kinds.contains(&Kind::Restore) {
            kinds.remove(&Kind::Membership);
        }
        // A restore of the metadata undoes changes of topics and ACLs.
        if kinds.contains(&Kind::Restore) {
            kinds.remove(&Kind::Administration);
            kinds.remove(&Kind::Reconfiguration);
        }
        let has = |kind| kinds.contains(&kind);
        let is_shaped = has(Kind::Configs) || has(Kind::Moves);
        let scarce =
            |what| Some(Rng::new(seed, what)).filter(|rng| *asked == Kind::swarm() && rng.chance(SCARCITY_PERCENT));
        Self {
            seed,
            size,
            mix: Mix::new(),
            lasting: has(Kind::Lasting).then(|| Rng::new(seed, "lasting fault").pick(NodeFault::value_variants())),
            tier_scenario: (*asked == Kind::swarm()).then(|| draw_tier_scenario(seed, &kinds)).flatten(),
            is_reckless: has(Kind::DivergedFromTier)
                || (kinds.iter().any(|kind| kind.harms_disks()) && rng.chance(RECKLESS_PERCENT)),
            brokers: if is_shaped { rng.pick(&[3, 3, 4, 5, 5]) } else { BROKERS },
            data_dirs: if has(Kind::LogMoves) || (is_shaped && rng.chance(15)) { 2 } else { 1 },
            internal_partitions: (*asked == Kind::swarm() || is_shaped || size == Size::Small)
                .then(|| rng.pick(&[1, 2, 3, 5])),
            checkpoint_interval_ms: is_shaped.then(|| rng.pick(&[500, 1_000, 5_000])),
            cache_bytes: (has(Kind::Lasting) && Rng::new(seed, "cache").chance(75)).then_some(SMALL_CACHE_BYTES),
            journal_bytes: rng.pick(&[0, 64 << 10, 256 << 10, 1 << 20, 1 << 20, 2 << 20]),
            creates_in_bulk: Rng::new(seed, "bulk-creation").chance(50),
            syncs_together: Rng::new(seed, "syncs-together").chance(50),
            scrubs: *asked == Kind::swarm() && Rng::new(seed, "scrub").chance(if has(Kind::Bits) { 60 } else { 10 }),
            copies_running_brokers: Rng::new(seed, "snapshots").chance(65),
            has_small_limits: scarce("limits").is_some(),
            link: Link {
                round_trip_ms: scarce("distance").map_or(0, |rng| rng.pick(&[20, 60, 150])),
                megabits_per_second: scarce("bandwidth").map(|rng| rng.pick(&[10, 100])),
            },
            kinds,
        }
    }

    /// Sets the workloads. Adds the scenario of tiered storage if they use a bucket, and otherwise leaves out its
    /// faults.
    pub fn with_mix(mut self, mix: Mix) -> Self {
        if mix.contains(&Workload::Tiered) {
            self.kinds.extend(self.tier_scenario);
            self.is_reckless |= self.has(Kind::DivergedFromTier);
        } else {
            self.kinds.remove(&Kind::Bucket);
        }
        Self { mix, ..self }
    }

    pub fn has(&self, kind: Kind) -> bool {
        self.kinds.contains(&kind)
    }

    /// Returns whether the clients of [`crate::workloads::steady`] run.
    pub fn has_steady_clients(&self) -> bool {
        self.has(Kind::Lasting) || self.has(Kind::Moments)
    }

    /// Returns whether the workload may be drawn.
    pub fn admits(&self, workload: Workload) -> bool {
        match workload {
            // A restore of the metadata undoes changes of topics and ACLs.
            Workload::Permissions => !self.has(Kind::Restore),
            // Each record needs several round trips after the one before it, so the workers could never keep up.
            Workload::OrderedQueue => self.link.round_trip_ms < 50,
            _ => true,
        }
    }

    /// Draws the settings of a topic. The same name gives the same settings.
    pub fn topic(&self, name: &str) -> TopicShape {
        let rng = Rng::new(self.seed, name);
        let mut shape =
            TopicShape { replicas: REPLICAS, is_replicated: false, segment_bytes: 32_768, configs: Vec::new() };
        if !self.has(Kind::Configs) {
            return shape;
        }
        let has_any = |kinds: &[Kind]| kinds.iter().any(|kind| self.has(*kind));
        let loses_disks = self.kinds.iter().any(|kind| kind.destroys_disks())
            || has_any(&[Kind::Scaling, Kind::BucketOutage, Kind::RetryAtTierEnd, Kind::DivergedFromTier]);
        // With one copy in one topic, most faults of disks would have to be left out.
        let needs_copies = !self.is_reckless && (loses_disks || self.kinds.iter().any(|kind| kind.harms_disks()));
        shape.replicas = rng.pick(if needs_copies { &[2, 3, 3][..] } else { &[1, 2, 2, 3, 3] });
        let min_insync = rng.pick(if needs_copies { &["2", "2", "2", "3"] } else { &["1", "2", "2", "3"] });
        shape.segment_bytes = rng.pick(&[32_768, 32_768, 131_072, 4 << 20]);
        shape.configs =
            vec![("min.insync.replicas", min_insync), ("index.interval.bytes", rng.pick(&["1024", "4096"]))];
        if rng.chance(20) {
            shape.configs.push(("segment.ms", "2000"));
        }
        // A loss in a topic of groups or transactions would excuse many checks of them.
        let is_plain = TOPICS_WITHOUT_COORDINATORS.contains(&name);
        let may_lose = loses_disks || has_any(&[Kind::Power, Kind::Disk, Kind::Unmounted]);
        if (is_plain || !may_lose) && rng.chance(40) {
            let policy = if is_plain && rng.chance(25) { "none" } else { "balanced" };
            shape.configs.extend([("durability", "replicated"), ("unclean.leader.election", policy)]);
            shape.is_replicated = true;
        }
        shape
    }
}

fn draw_kinds(seed: u64, size: Size, rng: &Rng) -> BTreeSet<Kind> {
    let mode = Rng::new(seed, "mode").below(100);
    if size == Size::Small && mode < LASTING_PERCENT {
        return [Kind::Lasting].into();
    }
    if size == Size::Small && mode < LASTING_PERCENT + MOMENTS_PERCENT {
        // Among many other faults, the cluster would hardly move on while a node is away.
        let other = rng.pick(&[Kind::Crash, Kind::Network, Kind::Restart, Kind::Moves, Kind::Administration]);
        return [Kind::Moments].into_iter().chain(rng.chance(50).then_some(other)).collect();
    }
    let density = rng.pick(&size.densities());
    let is_common = |kind: &Kind| matches!(kind, Kind::Moves | Kind::Configs);
    loop {
        let is_drawn = |kind: &Kind| rng.chance(if is_common(kind) { COMMON_PERCENT } else { density });
        let mut kinds: BTreeSet<Kind> =
            Kind::swarm().into_iter().filter(|kind| !Kind::INDEPENDENT.contains(kind)).filter(is_drawn).collect();
        if !kinds.iter().all(is_common) {
            kinds.extend(Rng::new(seed, "bucket").chance(BUCKET_PERCENT).then_some(Kind::Bucket));
            // Most large runs keep their topics, for the bugs that need a long history.
            let percent = if size == Size::Small { ADMINISTRATION_PERCENT } else { ADMINISTRATION_PERCENT / 2 };
            let is_administered = Rng::new(seed, "administration").chance(percent);
            kinds.extend(is_administered.then_some(Kind::Administration));
            let is_reconfigured = Rng::new(seed, "reconfiguration").chance(RECONFIGURATION_PERCENT);
            kinds.extend(is_reconfigured.then_some(Kind::Reconfiguration));
            return kinds;
        }
    }
}

fn draw_tier_scenario(seed: u64, kinds: &BTreeSet<Kind>) -> Option<Kind> {
    let rng = Rng::new(seed, "tier scenario");
    let scenario = rng.pick(&[Kind::BucketOutage, Kind::DeposedUploader, Kind::RetryAtTierEnd, Kind::DivergedFromTier]);
    let has_one_faulty_node = kinds.contains(&Kind::Lasting) || kinds.contains(&Kind::Moments);
    (!has_one_faulty_node && rng.chance(TIER_SCENARIO_PERCENT)).then_some(scenario)
}

impl fmt::Display for Swarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kinds: Vec<String> = self.kinds.iter().map(Kind::to_string).collect();
        write!(f, "size {}; faults {}; {} controller(s); ", self.size, kinds.join(","), self.voter_count())?;
        write!(f, "{} brokers with {} data directory(s)", self.brokers, self.data_dirs)?;
        if self.link.round_trip_ms > 0 {
            write!(f, "; {} ms between nodes", self.link.round_trip_ms)?;
        }
        self.link.megabits_per_second.map_or(Ok(()), |rate| write!(f, "; links of {rate} Mbit/s"))?;
        if self.has_small_limits {
            f.write_str("; small limits")?;
        }
        self.lasting.map_or(Ok(()), |fault| write!(f, "; the lasting fault is {fault}"))?;
        if self.is_reckless { f.write_str("; the fault model may be exceeded") } else { Ok(()) }
    }
}
