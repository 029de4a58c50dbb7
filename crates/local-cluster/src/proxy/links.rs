//! Impairments of the network, and their combined effect on one direction between two hosts.

use std::fmt;
use std::time::Duration;

use crate::NodeId;

/// The process at one end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Host {
    Node(NodeId),
    /// Any process that is not a node of the cluster.
    Clients,
}

/// The hosts on one side of an impairment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    Node(NodeId),
    /// All nodes, but not the clients.
    Nodes,
    All,
}

impl Side {
    pub fn contains(self, host: Host) -> bool {
        match self {
            Self::Node(node) => host == Host::Node(node),
            Self::Nodes => matches!(host, Host::Node(_)),
            Self::All => true,
        }
    }
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(node) => node.fmt(f),
            Self::Nodes => f.write_str("the other nodes"),
            Self::All => f.write_str("everybody"),
        }
    }
}

/// The effect of an impairment on the bytes that it applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// No bytes pass.
    Cut,
    /// Bytes arrive later by this time, in their order.
    Delay(Duration),
    /// Each connection carries at most this number of bytes a second.
    Throttle(u64),
}

/// An effect on the bytes that go from one side to another. The opposite direction is not affected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Impairment {
    pub from: Side,
    pub to: Side,
    pub effect: Effect,
}

/// The combined effect of all impairments on one direction.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LinkQuality {
    pub is_cut: bool,
    pub delay: Duration,
    pub bytes_per_second: Option<u64>,
}

/// Combines the impairments that apply to bytes from `from` to `to`. Delays add up, and the lowest rate counts.
pub fn combine_effects<'a>(impairments: impl Iterator<Item = &'a Impairment>, from: Host, to: Host) -> LinkQuality {
    let mut quality = LinkQuality::default();
    for impairment in impairments.filter(|impairment| impairment.from.contains(from) && impairment.to.contains(to)) {
        match impairment.effect {
            Effect::Cut => quality.is_cut = true,
            Effect::Delay(delay) => quality.delay += delay,
            Effect::Throttle(rate) => {
                quality.bytes_per_second = Some(quality.bytes_per_second.map_or(rate, |other| other.min(rate)));
            }
        }
    }
    quality
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn impairments_add_up_in_the_direction_that_they_name_and_in_no_other() {
        let one = NodeId::broker(1);
        let two = NodeId::controller(2);
        let all = [
            Impairment { from: Side::Node(one), to: Side::Nodes, effect: Effect::Cut },
            Impairment { from: Side::All, to: Side::Node(two), effect: Effect::Delay(Duration::from_millis(5)) },
            Impairment { from: Side::Node(one), to: Side::All, effect: Effect::Delay(Duration::from_millis(2)) },
            Impairment { from: Side::Nodes, to: Side::All, effect: Effect::Throttle(7) },
            Impairment { from: Side::Nodes, to: Side::All, effect: Effect::Throttle(9) },
        ];
        let of = |from, to| combine_effects(all.iter(), from, to);
        let ms = Duration::from_millis;
        assert_eq!(
            of(Host::Node(one), Host::Node(two)),
            LinkQuality { is_cut: true, delay: ms(7), bytes_per_second: Some(7) }
        );
        assert_eq!(
            of(Host::Node(two), Host::Node(one)),
            LinkQuality { bytes_per_second: Some(7), ..LinkQuality::default() }
        );
        assert_eq!(
            of(Host::Node(one), Host::Clients),
            LinkQuality { delay: ms(2), bytes_per_second: Some(7), ..LinkQuality::default() }
        );
        assert_eq!(of(Host::Clients, Host::Node(one)), LinkQuality::default());
    }
}
