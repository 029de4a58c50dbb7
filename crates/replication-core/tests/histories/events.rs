//! The events of a history.

use proptest::prelude::*;

/// An event. Its numbers select one of the existing nodes or messages, modulo their count.
#[derive(Debug, Clone, Copy)]
pub enum Event {
    /// Appends at a replica that believes to be the leader.
    Append {
        node: u8,
        records: u8,
    },
    /// Writes the replica's whole log to its disk.
    Sync {
        node: u8,
    },
    /// Sends a follower's fetch.
    Fetch {
        node: u8,
    },
    Deliver {
        message: u8,
    },
    /// Delivers a message that will arrive once more later.
    Repeat {
        message: u8,
    },
    Lose {
        message: u8,
    },
    /// Delivers the next versions of the metadata to a node.
    Metadata {
        node: u8,
        images: u8,
    },
    Crash {
        node: u8,
    },
    StopClean {
        node: u8,
    },
    Start {
        node: u8,
    },
    /// The controller believes that the broker is dead.
    Fence {
        node: u8,
    },
    Unfence {
        node: u8,
    },
    Tick {
        node: u8,
        ms: u16,
    },
    MinInsync {
        replicas: u8,
    },
    CloseSession {
        leader: u8,
        follower: u8,
    },
    /// A few rounds of undisturbed replication.
    Calm {
        rounds: u8,
    },
}

pub fn event() -> impl Strategy<Value = Event> {
    let any = || any::<u8>();
    prop_oneof![
        12 => (any(), 1..4_u8).prop_map(|(node, records)| Event::Append { node, records }),
        10 => any().prop_map(|node| Event::Sync { node }),
        20 => any().prop_map(|node| Event::Fetch { node }),
        40 => any().prop_map(|message| Event::Deliver { message }),
        4 => any().prop_map(|message| Event::Repeat { message }),
        4 => any().prop_map(|message| Event::Lose { message }),
        20 => (any(), 1..4_u8).prop_map(|(node, images)| Event::Metadata { node, images }),
        2 => any().prop_map(|node| Event::Crash { node }),
        1 => any().prop_map(|node| Event::StopClean { node }),
        5 => any().prop_map(|node| Event::Start { node }),
        3 => any().prop_map(|node| Event::Fence { node }),
        5 => any().prop_map(|node| Event::Unfence { node }),
        8 => (any(), prop_oneof![1..300_u16, 8_000..12_000_u16]).prop_map(|(node, ms)| Event::Tick { node, ms }),
        1 => (1..4_u8).prop_map(|replicas| Event::MinInsync { replicas }),
        2 => (any(), any()).prop_map(|(leader, follower)| Event::CloseSession { leader, follower }),
        3 => (1..3_u8).prop_map(|rounds| Event::Calm { rounds }),
    ]
}
