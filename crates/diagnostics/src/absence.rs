//! Finds out why replicas are not in sync, and says it in words.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use highwater_metadata::{BrokerStatus, MoveThrottle};
use highwater_types::BrokerId;
use highwater_types::units::{format_bytes, size_in_bytes};

use crate::finding::SharedCause;
use crate::scan::{PartitionOfTopic, Scan};
use crate::words::{brokers, by_number, list};

/// A replica whose gap to its leader has not shrunk for this time does not catch up.
const CLOSING_TIME_MAX: Duration = Duration::from_secs(60);
/// A throttle above this multiple of the rate at which producers write to the leader is not what keeps a replica
/// behind.
const THROTTLE_FACTOR_MAX: f64 = 2.0;
/// The throttle for all replicas that are not in sync.
const THROTTLE_SETTING: &str = "broker.move_bytes_per_second_max";

/// The reason for which a replica is absent from the ISR. Reasons with the clearest remedy come first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Absence {
    /// The broker is fenced.
    Down,
    DiskOffline,
    DiskFull,
    /// The copy has corrupt records.
    Corrupt,
    /// The broker reports that it can't use its copy, although its disks are fine.
    Unusable,
    /// The copy is not on the disks that the broker has now.
    Lost,
    /// The copy may lack records since a crash.
    PossiblyTruncated,
    /// The broker has restarted without a clean shutdown, and its log has not been compared with another one yet.
    Unverified,
    /// The metadata lists the broker as unfenced, but it does not respond.
    Unresponsive,
    /// The replica falls behind, and a throttle of its leader explains that.
    Throttled(Throttle),
    FallingBehind,
    CatchingUp,
    Starting,
    ShuttingDown,
    /// No replica can be in sync while the partition has no leader.
    Leaderless,
    Unknown,
}

/// A limit that an operator has set on the rate at which a leader sends old records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Throttle {
    bytes_per_second: u64,
    setting: &'static str,
    leader: BrokerId,
}

impl Throttle {
    pub fn advice(self) -> String {
        let Self { bytes_per_second, setting, leader } = self;
        let how = if setting == THROTTLE_SETTING {
            "and restart that broker"
        } else {
            "with `kafka-configs.sh --entity-type brokers`"
        };
        let rate = format_bytes(bytes_per_second);
        format!("`{setting}` is {rate}/s on broker {leader}, the leader. Raise it well above the produce rate, {how}.")
    }
}

impl Absence {
    /// Says what the brokers do or lack: first for one broker, then for several.
    const fn predicates(self) -> (&'static str, &'static str) {
        match self {
            Self::Down => ("is down", "are down"),
            Self::DiskOffline => ("can't use its disk", "can't use their disks"),
            Self::DiskFull => ("has a full disk", "have full disks"),
            Self::Corrupt => ("has corrupt records", "have corrupt records"),
            Self::Unusable => ("can't use its replica", "can't use their replicas"),
            Self::Lost => ("has lost its replica", "have lost their replicas"),
            Self::PossiblyTruncated => ("may have lost records in a crash", "may have lost records in a crash"),
            Self::Unverified => ("waits to compare logs after a crash", "wait to compare logs after a crash"),
            Self::Unresponsive => ("does not respond", "do not respond"),
            Self::Throttled(_) => {
                ("can't catch up under a replication throttle", "can't catch up under a replication throttle")
            }
            Self::FallingBehind => {
                ("replicates more slowly than producers write", "replicate more slowly than producers write")
            }
            Self::CatchingUp => ("is catching up", "are catching up"),
            Self::Starting => ("is starting", "are starting"),
            Self::ShuttingDown => ("is shutting down", "are shutting down"),
            Self::Leaderless => ("has no leader to follow", "have no leader to follow"),
            Self::Unknown => ("is not in sync for an unknown reason", "are not in sync for an unknown reason"),
        }
    }
}

impl Scan<'_> {
    /// Returns the replicas of a partition that are not in sync, each with the reason.
    pub fn absences(&self, partition: &PartitionOfTopic<'_>) -> Vec<(Absence, BrokerId)> {
        partition.missing_replicas().map(|broker| (self.absence(partition, broker), broker)).collect()
    }

    /// Returns why the replica on `broker` is not in sync.
    pub fn absence(&self, partition: &PartitionOfTopic<'_>, broker: BrokerId) -> Absence {
        match self.report.image.broker(broker).map(|state| state.status()) {
            None | Some(BrokerStatus::Stopped | BrokerStatus::Unreachable) => return Absence::Down,
            Some(BrokerStatus::Starting) => return Absence::Starting,
            Some(BrokerStatus::ShuttingDown) => return Absence::ShuttingDown,
            Some(BrokerStatus::Online) => {}
        }
        let Some(report) = self.report.brokers.get(&broker) else { return Absence::Unresponsive };
        if partition.state.is_unusable(broker) {
            return if report.data_dirs.iter().any(|dir| dir.error.is_some()) {
                Absence::DiskOffline
            } else if report.data_dirs.iter().any(|dir| dir.is_full) {
                Absence::DiskFull
            } else if self.corruption(partition, broker).is_some() {
                Absence::Corrupt
            } else {
                Absence::Unusable
            };
        }
        if partition.state.leader().is_none() {
            return why_not_elected(partition, broker);
        }
        let Some(lagging) = self.lagging.get(&(partition.id_with_topic(), broker)) else { return Absence::Unknown };
        let is_closing = lagging.catch_up_rate.is_none_or(|records| records > 0.0);
        let had_time = lagging.behind_for.is_some_and(|time| time >= CLOSING_TIME_MAX);
        if had_time && !is_closing {
            self.tight_throttle(partition, broker).map_or(Absence::FallingBehind, Absence::Throttled)
        } else {
            Absence::CatchingUp
        }
    }

    /// Returns the lowest throttle for the replica on `broker`, if it is about the produce rate or less.
    fn tight_throttle(&self, partition: &PartitionOfTopic<'_>, broker: BrokerId) -> Option<Throttle> {
        let state = partition.state;
        // No throttle applies while producers wait for the replica.
        let leader =
            state.leader().filter(|_| state.isr.len() >= partition.topic.config().min_insync_replicas as usize)?;
        let of_leader = self.report.brokers.get(&leader)?;
        let configured = of_leader
            .changed_settings
            .get(THROTTLE_SETTING)
            .and_then(|value| value.parse().ok().or_else(|| size_in_bytes(value)));
        let of_moves = [MoveThrottle::Leader, MoveThrottle::Follower]
            .into_iter()
            .filter(|_| state.adding.contains(&broker))
            .map(|throttle| (self.report.image.throttles.effective(leader, throttle), throttle.key()));
        let limits = of_moves.chain([(configured, THROTTLE_SETTING)]);
        let (bytes_per_second, setting) = limits.filter_map(|(rate, setting)| Some((rate?, setting))).min()?;
        let written: f64 = of_leader.topics.values().map(|topic| topic.bytes_in_per_second).sum();
        let is_tight = bytes_per_second as f64 <= THROTTLE_FACTOR_MAX * written;
        is_tight.then_some(Throttle { bytes_per_second, setting, leader })
    }
}

/// Returns why the usable replica on `broker` does not lead a partition that has no leader.
fn why_not_elected(partition: &PartitionOfTopic<'_>, broker: BrokerId) -> Absence {
    let state = partition.state;
    let condition = state.condition(broker);
    if condition.lost.is_some() {
        Absence::Lost
    } else if condition.possibly_truncated {
        Absence::PossiblyTruncated
    } else if state.last_known_elr.contains(&broker) && state.log_search().is_none() {
        Absence::Unverified
    } else {
        Absence::Leaderless
    }
}

/// The brokers that cause one problem, by the reason for which their replicas are not in sync.
#[derive(Debug)]
pub(crate) struct Causes(BTreeMap<Absence, BTreeSet<BrokerId>>);

impl FromIterator<(Absence, BrokerId)> for Causes {
    fn from_iter<I: IntoIterator<Item = (Absence, BrokerId)>>(causes: I) -> Self {
        let mut by_absence: BTreeMap<Absence, BTreeSet<BrokerId>> = BTreeMap::new();
        for (absence, broker) in causes {
            by_absence.entry(absence).or_default().insert(broker);
        }
        Self(by_absence)
    }
}

impl Causes {
    /// Returns all brokers that are a cause.
    pub fn brokers(&self) -> BTreeSet<BrokerId> {
        self.0.values().flatten().copied().collect()
    }

    /// Returns the brokers that are fenced.
    pub fn down(&self) -> BTreeSet<BrokerId> {
        self.0.get(&Absence::Down).cloned().unwrap_or_default()
    }

    /// Returns the cause by which findings are merged.
    pub fn shared(&self) -> SharedCause {
        if self.0.keys().eq([&Absence::Down]) { SharedCause::NodesDown } else { SharedCause::Replicas(self.text()) }
    }

    /// Describes the causes, as in `brokers 2 and 3 are down and broker 4 has a full disk`.
    pub fn text(&self) -> String {
        let clause = |(absence, ids): (&Absence, &BTreeSet<BrokerId>)| {
            let (one, several) = absence.predicates();
            format!("{} {}", brokers(ids), by_number(ids.len(), one, several))
        };
        list(self.0.iter().map(clause))
    }

    /// Says what ends the problem. `is_one_enough`: it ends once one of the brokers that are down is back.
    pub fn advice(&self, is_one_enough: bool) -> String {
        let Some((absence, ids)) = self.0.first_key_value() else {
            return "Check the logs of the brokers.".to_owned();
        };
        let who = brokers(ids);
        match absence {
            Absence::Down if ids.len() == 1 => format!("Start {who} again."),
            Absence::Down if is_one_enough => "Start one of them again.".to_owned(),
            Absence::Down => "Start them again.".to_owned(),
            Absence::DiskOffline => format!("Repair the disk of {who}, and start it again."),
            Absence::DiskFull => format!("Free some disk space on {who}."),
            Absence::Corrupt => format!("Check the disk of {who}."),
            Absence::Unresponsive => format!("Check whether {who} still runs, and check its log."),
            Absence::CatchingUp | Absence::Starting | Absence::ShuttingDown => format!("Wait for {who}."),
            Absence::Throttled(throttle) => throttle.advice(),
            Absence::FallingBehind => format!("Check the disk, the network and the load of {who}."),
            Absence::Unusable
            | Absence::Lost
            | Absence::PossiblyTruncated
            | Absence::Unverified
            | Absence::Leaderless
            | Absence::Unknown => {
                format!("Check the log of {who}.")
            }
        }
    }
}
