//! The faults of a single node that last, or that are aimed at a moment. No fault here cuts a node off from clients.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use super::expand::Stage;
use super::{Episode, Fault, Way};
use crate::cluster::broker_host;
use crate::rng::Rng;
use crate::workloads::reconfiguration::Reconfiguration;

/// A node has usually caught up this long after the end of its fault.
const CAUGHT_UP_AFTER: Duration = Duration::from_millis(2_500);

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NodeFault {
    /// The process is killed.
    Dead,
    /// The machine has no power, so its connections are not closed.
    PoweredOff,
    /// The process is paused.
    Paused,
    /// Messages to and from other nodes take up to seconds.
    SlowNetwork,
    /// Each fsync of a broker takes up to seconds.
    SlowDisk,
    /// Calls to the disk do not return.
    StalledDisk,
    /// All reads of a broker's disk fail with EIO.
    UnreadableDisk,
    /// Single blocks in the segments of a broker fail with EIO, until the broker replaces those files.
    BadBlocks,
    /// The node is cut off from all other nodes.
    Isolated,
    /// The node is cut off from the controllers.
    NoControllers,
    /// The node is cut off from the brokers.
    NoBrokers,
    /// The node is cut off from one broker.
    OneLink,
    /// The node receives nothing from other nodes.
    Deaf,
    /// Other nodes receive nothing from the node.
    Mute,
    /// The node's open connections deliver nothing to it, and new ones work. This is never the lasting fault.
    #[value(skip)]
    StalledConnections,
}

impl NodeFault {
    /// Returns whether only their own timeouts tell clients that a broker has this fault.
    pub fn is_silent(self) -> bool {
        matches!(self, Self::PoweredOff | Self::Paused)
    }

    /// Returns whether the fault needs a simulated disk. Controllers have a store in memory instead.
    pub fn needs_broker(self) -> bool {
        matches!(self, Self::SlowDisk | Self::UnreadableDisk | Self::BadBlocks)
    }

    /// Returns the steps that begin the fault, and those that end it. An administrator changes configs during the
    /// fault, and gives the node its leaderships back afterwards. That shows what the node has done in the meantime.
    pub fn steps(self, host: &str, rng: &Rng, stage: &Stage<'_>) -> (Episode, Episode) {
        let at_once = |faults: Vec<Fault>| faults.into_iter().map(|fault| (Duration::ZERO, fault)).collect::<Episode>();
        let (begin, end) = self.faults(host, rng, stage);
        let (mut begin, mut end) = (at_once(begin), at_once(end));
        begin.push((rng.millis(0..4_000), Fault::Reconfigure(Reconfiguration::draw(rng))));
        end.push((CAUGHT_UP_AFTER, Fault::Reconfigure(Reconfiguration::ElectPreferredLeaders)));
        (begin, end)
    }

    fn faults(self, name: &str, rng: &Rng, stage: &Stage<'_>) -> (Vec<Fault>, Vec<Fault>) {
        let host = || name.to_owned();
        let brokers: Vec<_> =
            stage.brokers.iter().map(|id| broker_host(id.get())).filter(|other| other != name).collect();
        let controllers: Vec<_> = stage.swarm.controllers().into_iter().filter(|other| other != name).collect();
        let nodes = [brokers.clone(), controllers.clone()].concat();
        let (begin, end) = match self {
            Self::Dead | Self::PoweredOff => {
                (Fault::Crash { host: host(), power_loss: self == Self::PoweredOff }, Fault::Restart { host: host() })
            }
            Self::Paused => (Fault::Pause { host: host() }, Fault::Resume { host: host() }),
            Self::SlowNetwork => {
                let ms = rng.pick(&[1_000, 3_000, 10_000]);
                let delay = |b: String| (Fault::Delay { a: host(), b: b.clone(), ms }, Fault::NoDelay { a: host(), b });
                return nodes.into_iter().map(delay).unzip();
            }
            Self::SlowDisk => {
                let ms = rng.pick(&[500, 2_000, 8_000]);
                (Fault::SlowSyncs { host: host(), ms }, Fault::FastDisk { host: host() })
            }
            Self::StalledDisk => {
                let stall = |is_stalled| Fault::StallDisk { host: host(), is_stalled };
                (stall(true), stall(false))
            }
            Self::UnreadableDisk => {
                let kill = Fault::Crash { host: host(), power_loss: false };
                let repair = vec![kill, Fault::DiskWorks { host: host() }, Fault::Restart { host: host() }];
                return (vec![Fault::FailReads { host: host() }], repair);
            }
            Self::BadBlocks => return (vec![Fault::BadBlocks { host: host(), seed: rng.seed() }], Vec::new()),
            Self::Isolated => cut(vec![host()], nodes, Way::Both),
            Self::NoControllers => cut(vec![host()], controllers, Way::Both),
            Self::NoBrokers => cut(vec![host()], brokers, Way::Both),
            Self::OneLink => cut(vec![host()], vec![rng.pick(&brokers)], Way::Both),
            Self::Deaf => cut(nodes, vec![host()], Way::One),
            Self::Mute => cut(vec![host()], nodes, Way::One),
            Self::StalledConnections => {
                let peers = if rng.chance(75) { stage.swarm.clients() } else { nodes };
                (Fault::StallConnections { host: host(), peers }, Fault::ReleaseConnections { host: host() })
            }
        };
        (vec![begin], vec![end])
    }
}

fn cut(from: Vec<String>, to: Vec<String>, way: Way) -> (Fault, Fault) {
    (Fault::Cut { from: from.clone(), to: to.clone(), way }, Fault::Heal { from, to, way })
}

impl fmt::Display for NodeFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.to_possible_value() {
            Some(value) => f.write_str(value.get_name()),
            None => write!(f, "{self:?}"),
        }
    }
}
